package main

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestWorkExitCodes(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "2")
	w.sendText("0")
	failed, rejected, postponed := w.sendText("3"), w.sendText("65"), w.sendText("75")
	p := w.start(`code=$(cat); echo "$code" >>runs; echo "reason $code" >&2; exit "$code"`, "--postpone", "1h")
	w.await("all outcomes", func() bool { b := w.backlog(); return b.Dead == 2 && b.Open == 1 && b.Waiting == 1 })
	p.cmd.Process.Signal(syscall.SIGTERM)
	p.wantExit(exitOK)

	if runs := slices.Sorted(slices.Values(w.awaitLines("runs", 5))); strings.Join(runs, " ") != "0 3 3 65 75" {
		t.Errorf("the command ran for %v", runs)
	}
	w.wantDead(failed, client.AttemptFailed, "exit status 3: reason 3")
	w.wantDead(rejected, client.AttemptRejected, "exit status 65: reason 65")
	if attempts := w.attempts(postponed); len(attempts) > 0 {
		t.Errorf("the postponed job was charged: %+v", attempts)
	}
	if !strings.Contains(p.stderr(), "\nreason 3\n") {
		t.Error("the command's standard error is not forwarded")
	}
}

func TestWorkPassesMessagesAsData(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	const hostile = "$(touch injected) `touch injected`;\n'\"\xff"
	sent := w.send(client.Message{
		Key: "a\x00b", OrderKey: hostile, Tag: "two\nlines", Body: []byte(hostile),
		Properties: []client.Property{{Name: "a", Value: "x\x00"}, {Name: "a", Value: "second"}, {Name: "b", Value: "\xff"}},
	})
	w.drain(`cat >body; echo $# >arguments
		for name in ID TOPIC GROUP ATTEMPT TOKEN KEY KEY_BASE64 ORDER_KEY TAG PROPERTIES PROPERTIES_BASE64; do
			printenv LEASEMQ_JOB_$name >$name || echo unset >$name
		done`)
	w.wantFile("body", hostile)
	for name, want := range map[string]string{
		"arguments": "0", "ID": sent.ID.String(), "TOPIC": "t", "GROUP": "g", "ATTEMPT": "1",
		"KEY": "unset", "KEY_BASE64": "YQBi", "ORDER_KEY": hostile, "TAG": "two\nlines",
		"PROPERTIES": `{"a":"x\u0000"}`, "PROPERTIES_BASE64": `{"Yg==":"/w=="}`,
	} {
		w.wantFile(name, want+"\n")
	}
	if token, err := strconv.ParseInt(strings.TrimSpace(w.file("TOKEN")), 10, 64); err != nil || token <= 0 {
		t.Errorf("token %d: %v", token, err)
	}
	if _, err := os.Stat(filepath.Join(w.dir, "injected")); err == nil {
		t.Error("a shell has read the message")
	}
}

func largestBody() []byte {
	body := make([]byte, 4<<20)
	rand.NewChaCha8([32]byte{}).Read(body)
	return body
}

func TestWorkLargeBinaryBody(t *testing.T) {
	t.Parallel()
	w, body := newWorkTest(t, "--max-failures", "1"), largestBody()
	w.send(client.Message{Body: body})
	w.drain("cat >body")
	w.wantFile("body", string(body))

	w.send(client.Message{Body: body})
	w.drain("exit 0") // never reads its input

	w.send(client.Message{Key: "a\x00\n", Tag: "\xff", Body: body})
	w.drain(`ready; head -n 1 <&3 >line; job=1; say done; next`, "--persistent")
	line := object(t, w.file("line"))
	got, err := base64.StdEncoding.DecodeString(fmt.Sprint(line["body_base64"]))
	if err != nil || !bytes.Equal(got, body) || line["key"] != "a\x00\n" || line["tag_base64"] != "/w==" {
		t.Errorf("the job line has %d bytes of body, key %q and tag %v: %v", len(got), line["key"], line["tag_base64"], err)
	}
	if b := w.backlog(); b.Settled != 3 || b.Dead != 0 {
		t.Errorf("backlog: %+v", b)
	}
}

func TestWorkRefusesBadCommandLines(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("x")
	for says, args := range map[string][]string{
		"executable file not found":    {"no-such-command"},
		"no such file":                 {"./no-such-file"},
		"permission denied":            {w.writeFile("plain", "#!/bin/sh\n", 0o644)},
		"is a directory":               {w.dir},
		`interpreter "/bin/sh\r"`:      {w.writeFile("crlf", "#!/bin/sh\r\n", 0o755)},
		`"no-such-node", which is not`: {w.writeFile("env", "#!/usr/bin/env no-such-node\n", 0o755)},
		`"no-such-deno", which is not`: {w.writeFile("split", "#!/usr/bin/env -S A=b no-such-deno run\n", 0o755)},
		"the first line of " + w.dir:   {w.writeFile("nested", "#!"+w.dir+"/env\n", 0o755)},
		"a command is required":        {},
		"between 1 and":                {"--workers", "0", "true"},
		"must be greater than 0":       {"--kill-after", "0", "true"},
		"the time must be at least 1s": {"--finish-within", "0", "true"},
		"it is one of jobs, events":    {"--profile", "fast", "true"},
		"write ./work_test.go":         {"work_test.go"},
	} {
		fails(t, exitUsage, says, append([]string{"work", "--addr", w.broker.Addr, "--topic", "t", "--group", "g"}, args...)...)
	}
	fails(t, exitUsage, "must come before the command", "work", "true", "--topic", "t", "--group", "g")
	w.drain("echo $LEASEMQ_JOB_ATTEMPT >attempt")
	w.wantFile("attempt", "1\n")
}

func TestWorkDoesNotChargeForACommandThatCannotStart(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	sent := w.sendText("x")
	p := w.startArgs("work", "--topic", "t", "--group", "g", w.writeFile("script", "exit 0\n", 0o755))
	p.wantExit(exitError)
	if attempts := w.attempts(sent); !strings.Contains(p.stderr(), "#!/bin/sh") || len(attempts) > 0 {
		t.Errorf("attempts: %+v", attempts)
	}
}

func TestWorkKeepsOnlyTheEndOfAFlood(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "ps")
	w := newWorkTest(t, "--max-failures", "1")
	sent := w.sendText("x")
	p := w.start(`ps -o rss= -p $PPID >rss; dd if=/dev/zero bs=1048576 count=100 >&2 2>/dev/null; ps -o rss= -p $PPID >>rss
		printf '\nthe last words\n' >&2; exit 1`, "--until-empty")
	// The time for the whole flood depends on the machine, so only the time for each part is limited.
	for mib := int64(1); mib <= 100; mib++ {
		w.await(fmt.Sprintf("%d MiB of output", mib), func() bool { return p.logged.Load() >= mib<<20 })
	}
	p.wantExit(exitOK)
	w.wantDead(sent, client.AttemptFailed, "exit status 1: the last words")
	var beforeKiB, afterKiB int
	if _, err := fmt.Sscan(w.file("rss"), &beforeKiB, &afterKiB); err != nil || afterKiB-beforeKiB > 50<<10 {
		t.Errorf("100 MiB of output took the worker from %d KiB to %d KiB: %v", beforeKiB, afterKiB, err)
	}
}

func TestWorkKillsWhatACommandLeavesBehind(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	life := w.lifeline()
	w.sendText("x")
	w.start(holdLifeline + "sleep 600 & exit 0")
	life.awaitStart()
	life.awaitEnd()
	w.await("the ack", func() bool { return w.backlog().Settled == 1 })
}

// The scripts ignore the cancel line and SIGTERM, and have a descendant that does the same.
func TestWorkCancelStopsStubbornProcesses(t *testing.T) {
	t.Parallel()
	const killAfter = 300 * time.Millisecond
	const stubborn = `exec 9>lifeline; trap '' TERM; sleep 600 & ` + holdLifeline + "wait"
	for flag, mode := range map[string]struct {
		script string
		grace  time.Duration
	}{
		"--workers=1":  {stubborn, killAfter},
		"--persistent": {"ready; next;" + stubborn, 2 * killAfter}, // after the cancel line, and after SIGTERM
	} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t)
			life, sent := w.lifeline(), w.sendText("x")
			w.start(mode.script, flag, "--kill-after", killAfter.String())

			// A trap might not get to run before SIGKILL. The exit status of another process in the group shows
			// which signal came first.
			witness := exec.CommandContext(within(t), "sleep", "600")
			witness.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: life.awaitStart()}
			if err := witness.Start(); err != nil {
				t.Fatal(err)
			}

			began := time.Now()
			at(t, w.broker, "", "message", "cancel", sent.ID.String())
			life.awaitEnd()
			if took := time.Since(began); took < mode.grace {
				t.Errorf("the processes were killed after %v, want at least %v", took, mode.grace)
			}
			if err := witness.Wait(); fmt.Sprint(err) != "signal: terminated" {
				t.Errorf("the witness ended with %v, want SIGTERM", err)
			}
		})
	}
}

func TestWorkCancelBeginsWithALine(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	sent := w.sendText("x")
	w.start(`ready; next; echo >started; next; echo "$line" | cut -d, -f1,3 >cancel; sleep 600`,
		"--persistent", "--kill-after", "5m")
	w.awaitLines("started", 1)
	at(t, w.broker, "", "message", "cancel", sent.ID.String())
	w.awaitLines("cancel", 1)
	w.wantFile("cancel", `{"type":"cancel","cause":"cancelled"`+"\n")
}

func TestWorkStopsAJobThatLosesItsLease(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	life, sent := w.lifeline(), w.sendText("x")
	w.start(`[ $LEASEMQ_JOB_ATTEMPT = 1 ] || exit 0;` + holdLifeline + "sleep 600")
	life.awaitStart()
	at(t, w.broker, "", "lease", "release", "--group", "g", sent.ID.String())
	life.awaitEnd()
	w.await("the second attempt", func() bool { return w.backlog().Settled == 1 })
}

func TestWorkShutdownLetsAJobFinish(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("x")
	// The pause gives a worker that stops its jobs too early the time to do so.
	w.start(`kill $PPID; sleep 0.5`, "--finish-within", "5m").wantExit(exitOK)
	if b := w.backlog(); b.Settled != 1 {
		t.Errorf("backlog: %+v", b)
	}
}

func TestWorkShutdownReleasesAJobThatTakesTooLong(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	sent := w.sendText("x")
	w.start(`trap 'exit 0' TERM; kill $PPID; while :; do sleep 0.02; done`, "--finish-within", "1s").wantExit(exitOK)
	// The job has exited with 0 after SIGTERM. It must be neither acked nor charged.
	if b := w.backlog(); b.Ready != 1 || len(w.attempts(sent)) > 0 {
		t.Errorf("backlog %+v, attempts %+v", b, w.attempts(sent))
	}
}

func TestWorkUnderNohupSurvivesAHangup(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	w.sendText("first")
	w.sendText("second")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	w.startCommand(exec.Command("nohup", self, "work", "--topic", "t", "--group", "g", "--until-empty",
		"sh", "-c", "kill -HUP $PPID $$")).wantExit(exitOK)
	if b := w.backlog(); b.Settled != 2 || b.Dead != 0 {
		t.Errorf("backlog: %+v", b)
	}
}

func TestWorkCheckpointReachesTheNextAttempt(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("x")
	w.drain(`echo "[$LEASEMQ_JOB_CHECKPOINT]" >>seen
		echo "{\"type\":\"checkpoint\",\"data\":\"frame $LEASEMQ_JOB_ATTEMPT\"}" >&4; [ $LEASEMQ_JOB_FAILURES = 2 ]`)
	w.wantFile("seen", "[]\n[frame 1]\n[frame 2]\n")
}

// The lease and the session outlast the test, so only the closed connection can explain the hand-over.
func TestWorkKilledLeavesNoOrphanAndHandsOver(t *testing.T) {
	t.Parallel()
	const busy = `exec 9>lifeline; sleep 600 & ` + holdLifeline + "echo at work >&2; wait"
	for flag, script := range map[string]string{"--workers=1": busy, "--persistent": "ready; next;" + busy} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t)
			life := w.lifeline()
			w.sendText("x")
			victim := w.start(script, flag)
			life.awaitStart()
			if runtime.GOOS != "linux" { // the worker forwards output only after it has told the guard about the child
				w.await("the child's output", func() bool { return strings.Contains(victim.stderr(), "at work") })
			}
			heir := w.start("echo $LEASEMQ_JOB_ATTEMPT >attempt", "--until-empty")
			victim.kill()
			life.awaitEnd()
			heir.wantExit(exitOK)
			w.wantFile("attempt", "2\n")
		})
	}
}

func TestWorkLosesNothingWhenEverythingIsKilled(t *testing.T) {
	t.Parallel()
	const jobs = 400
	w := newWorkTest(t, "--max-session-losses", "-1", "--heartbeats", "realtime", "--session-timeout", "3s")
	var bodies strings.Builder
	for i := range jobs {
		fmt.Fprintf(&bodies, "%d\n", i)
	}
	at(t, w.broker, bodies.String(), "send", "--topic", "t")
	life := w.lifeline()
	// The test raises the limit step by step, so that every kill happens while jobs are left.
	const handle = `until [ -e limit$((n / 100)) ]; do sleep 0.02; done; echo $n >>done;`
	persistent := holdLifeline + `ready; while next; do case $line in *'"body"'*) ;; *) continue;; esac
		n=${line##*:\"}; n=${n%\"\}};` + handle + `say done; done`
	perMessage := `exec 9>lifeline; n=$(cat);` + handle
	workers := []*workProcess{w.start(persistent, "--persistent"), w.start(perMessage, "--workers", "2")}
	child := life.awaitStart()
	for step, kill := range []func(){
		func() { syscall.Kill(child, syscall.SIGKILL) },
		func() { workers[1].kill(); workers[1] = w.start(perMessage, "--workers", "2") },
		func() { w.broker = restart(t, w.broker) },
		func() { workers[0].kill(); workers[0] = w.start(persistent, "--persistent") },
	} {
		w.writeFile(fmt.Sprint("limit", step), "", 0o644)
		w.awaitLines("done", 100*step+20)
		kill()
	}
	w.client = dial(t, w.broker)
	w.await("all jobs", func() bool { return w.backlog().Settled == jobs })
	done := slices.Compact(slices.Sorted(slices.Values(w.awaitLines("done", jobs))))
	if b := w.backlog(); len(done) != jobs || b.Dead > 0 {
		t.Errorf("%d of %d jobs ran; backlog %+v", len(done), jobs, b)
	}
	for _, p := range workers {
		p.kill()
	}
	life.awaitEnd()
}

// A child outlives a killed worker for a moment. The reader in this test leaves the process group to prolong that moment.
func TestWorkNeverPassesPartOfABody(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("setsid"); err != nil {
		t.Skip("needs setsid")
	}
	w := newWorkTest(t)
	w.sendText(strings.Repeat("x", 1<<20))
	p := w.start(`setsid sh -c 'echo >started; until [ -e killed ] || [ ! -e started ]; do sleep 0.02; done; wc -c >size'; exit`)
	w.awaitLines("started", 1)
	p.cmd.Process.Kill()
	w.await("the end of the worker", func() bool { return p.cmd.Process.Signal(syscall.Signal(0)) != nil })
	w.writeFile("killed", "", 0o644)
	if size := strings.TrimSpace(w.awaitLines("size", 1)[0]); size != "1048576" {
		t.Errorf("the child read %s of 1048576 bytes", size)
	}
}

// The examples in the manual run as they are written.
func TestWorkExamplesInTheManual(t *testing.T) {
	t.Parallel()
	for page, want := range map[string]string{
		"other-languages.md":         "HELLO",
		"reference/work-protocol.md": "handled job 1",
	} {
		self, err := os.Executable()
		if err != nil {
			t.Fatal(err)
		}
		w := newWorkTest(t)
		if err := os.Symlink(self, filepath.Join(w.dir, "leasemq")); err != nil {
			t.Fatal(err)
		}
		example := codeBlocks(read(t, "../../docs/"+page), "sh")[0]
		w.sendText("x")
		w.drain(`PATH=$PWD:$PATH sh -e ` + w.writeFile("example", example, 0o644) + ` >output </dev/null`)
		if output := w.file("output"); !strings.Contains(output, want) {
			t.Errorf("the example of %s printed %q, want %q", page, output, want)
		}
	}
}

func TestWorkFailsAnAttemptAtTheTimeoutOfItsTag(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	stops := w.send(client.Message{Tag: "slow", Body: []byte("stops")})
	hangs := w.send(client.Message{Tag: "slow", Body: []byte("hangs")})
	stuck := w.send(client.Message{Tag: "slow", Body: []byte("stuck")})
	w.drain(`ready ',"subscriptions":[{"timeouts_ms":{"slow":50}}]'
		while next; do case $line in
			*stuck*) say stack ',"file":"a.sh","line":7,"traceback":"in sleep"'; exec sleep 1000;;
			*hangs*) exec sleep 1000;;
			*) next; echo "$line" >cancel; say fail ',"error":"stopped"';;
		esac; done`, "--persistent", "--kill-after", "1s")
	w.wantFile("cancel", `{"type":"cancel","job":1,"cause":"timeout","error":"the attempt exceeded its timeout of 50ms","timed_out":true}`+"\n")
	w.wantDead(stops, client.AttemptFailed, "stopped")
	w.wantDead(hangs, client.AttemptFailed, "the attempt exceeded its timeout of 50ms")
	w.wantDead(stuck, client.AttemptFailed, "the attempt exceeded its timeout of 50ms [at a.sh:7]")
}

func TestWorkTellsAJobThatItsAttemptIsTheLast(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "3")
	w.sendText("x")
	w.drain(`echo "${LEASEMQ_JOB_LAST_ATTEMPT-no}" >>per-message; exit 1`)
	w.wantFile("per-message", "no\nno\ntrue\n")

	w.send(client.Message{Tag: "twice"})
	p := w.drain(`ready ',"subscriptions":[{"retries":{"twice":1}}]'
		while next; do case $line in *'"last_attempt":true'*) echo true;; *) echo no;; esac >>persistent; say fail; done`, "--persistent")
	w.wantFile("persistent", "no\ntrue\n")
	if log := p.stderr(); !strings.Contains(log, "no retries left") || strings.Contains(log, "rejected") {
		t.Error("the log should say that the job has used up its retries")
	}
}

func TestWorkSaysWhatItsShutdownWaitsFor(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("x")
	p := w.start(`echo >started; until [ -e go ]; do sleep 0.02; done`, "--finish-within", "1h")
	w.awaitLines("started", 1)
	p.cmd.Process.Signal(os.Interrupt)
	w.await("the log", func() bool {
		return strings.Contains(p.stderr(), `jobs=1 at_most=1h0m0s hint="to stop now, press Ctrl-C again`)
	})
	w.writeFile("go", "", 0o600)
	p.wantExit(exitOK)
}

// The script ignores the cancel line and SIGTERM, as a hung Python thread does.
func TestWorkNeverStartsAJobThatItIsStillRunning(t *testing.T) {
	t.Parallel()
	const hang = `trap '' TERM; echo $$ >>starts; until [ -e free ]; do sleep 0.05; done;`
	for name, mode := range map[string]struct {
		script string
		flags  []string
	}{
		"one process per message": {hang, []string{"--workers=2"}},
		"two persistent processes": {
			"ready; while next; do case $line in *'\"type\":\"job\"'*) " + hang + " say done;; esac; done",
			[]string{"--workers=2", "--persistent"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t)
			sent := w.sendText("x")
			p := w.start(mode.script, append(mode.flags, "--kill-after", "5m")...)
			w.awaitLines("starts", 1)
			at(t, w.broker, "", "lease", "release", "--group", "g", sent.ID.String())
			starts := func() int { return strings.Count(w.file("starts"), "\n") }
			w.await("the next delivery", func() bool {
				for l, err := range admin.Leases(within(t), w.client, "g", admin.LeaseQuery{}) {
					if err == nil && strings.Contains(l.Progress, "earlier attempt") {
						return true
					}
				}
				return starts() > 1 || strings.Contains(p.stderr(), "it is not started")
			})
			if n := starts(); n != 1 {
				t.Errorf("the job runs %d times at once", n)
			}
			w.writeFile("free", "", 0o600)
			w.await("the second attempt", func() bool { return w.backlog().Settled == 1 })
		})
	}
}
