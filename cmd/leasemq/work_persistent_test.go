package main

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestWorkPersistentOutcomes(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1", "--heartbeat", "100ms")
	sent := map[string]client.SendResult{}
	for _, body := range []string{"done", "duplicate", "fail", "reject", "postpone", "checkpoint", "progress"} {
		sent[body] = w.sendText(body)
	}
	w.start(`echo $LEASEMQ_WORK_INDEX >>starts; echo "not JSON"; ready; while next; do case $line in
		*'"checkpoint_base64":"/wA="'*) say done;;
		*'"body":"checkpoint"'*) say checkpoint ',"data_base64":"/wA="'; next; echo "$line" >saved; say postpone;;
		*'"body":"progress"'*) say progress ',"note":"page 7"'; until [ -e go ]; do sleep 0.02; done; say done;;
		*) type=${line##*:\"}; say "${type%\"\}}" ',"error":"why","delay_ms":3600000';;
		esac; done`, "--persistent")
	w.await("the progress note", func() bool {
		return strings.Contains(at(t, w.broker, "", "lease", "list", "--group", "g").stdout, "page 7")
	})
	w.writeFile("go", "", 0o644)
	w.await("all outcomes", func() bool { b := w.backlog(); return b.Dead == 2 && b.Open == 1 && b.Waiting == 1 })
	w.wantDead(sent["fail"], client.AttemptFailed, "why")
	w.wantDead(sent["reject"], client.AttemptRejected, "why")
	w.wantFile("saved", `{"type":"saved","job":6}`+"\n")
	w.wantFile("starts", "0\n")
}

func TestWorkPersistentStartFailuresChargeNoMessage(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"before ready": "",
		"after ready":  "ready; sleep 0.2;",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t, "--max-failures", "1")
			w.sendText("x")
			began := time.Now()
			p := w.start("echo >>starts;"+script+"echo 'no such model' >&2; exit 7", "--persistent")
			p.wantExit(exitError)
			if !strings.Contains(p.stderr(), "failed to start 5 times in a row; the last time: exit status 7: no such model") {
				t.Error("the error does not say why")
			}
			if took := time.Since(began); took < 3750*time.Millisecond {
				t.Errorf("five starts within %v have not backed off", took)
			}
			w.wantFile("starts", "\n\n\n\n\n")
			w.drain("echo $LEASEMQ_JOB_FAILURES >failures")
			w.wantFile("failures", "0\n")
		})
	}
}

func TestWorkPersistentProcessThatMisbehavesIsReplaced(t *testing.T) {
	t.Parallel()
	for says, misdeed := range map[string]string{
		`"{oops"`:                    `echo '{oops' >&4`,
		`the type "ack" is unknown`:  `say ack`,
		"there is no job 9":          `job=9; say done`,
		"already ready":              `ready`,
		"longer than 2097152 bytes":  `cat /dev/zero >&4`,
		"closed descriptor 4":        `exec 4>&-`,
		"signal: killed: last words": `echo last words >&2; sleep 600 & kill -9 $$`,
	} {
		t.Run(says, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t, "--max-failures", "1")
			bad := w.sendText("bad")
			w.sendText("good")
			w.drain(`ready; while next; do case $line in *'"bad"'*) `+misdeed+`; sleep 600;; *) say done;; esac; done`,
				"--persistent", "--kill-after", "1s")
			w.wantDead(bad, client.AttemptFailed, says)
			if b := w.backlog(); b.Dead != 1 {
				t.Errorf("backlog: %+v", b)
			}
		})
	}
}

func TestWorkPersistentCrashIsNotExplainedByAnEarlierJob(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	w.sendText("first")
	p := w.start(`ready; next; say done; echo "ValueError: of the first job" >&2; next; echo "last words" >&2; exit 9`, "--persistent")
	w.await("the first job", func() bool { return strings.Contains(p.stderr(), "of the first job") })
	second := w.sendText("second")
	w.await("the crash", func() bool { return w.backlog().Dead == 1 })
	w.wantDead(second, client.AttemptFailed, "exit status 9: last words")
}

func TestWorkPersistentProcessThatNeverReads(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	sent := w.send(client.Message{Body: largestBody()})
	w.drain("ready; sleep 600", "--persistent", "--progress-timeout", "200ms", "--kill-after", "200ms")
	w.wantDead(sent, client.AttemptFailed, "no progress")
}

func TestWorkPersistentProcessThatNeverReadsItsReplies(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("x")
	p := w.start(`ready; next; say done; yes '{"type":"checkpoint","job":1}' | head -n 300000 >&4`, "--persistent")
	w.await("the restart", func() bool { return strings.Contains(p.stderr(), "will be restarted") })
	if !strings.Contains(p.stderr(), "has not read the replies") {
		t.Error("the replies were queued without a limit")
	}
}

func TestWorkPersistentBystanderIsNotCharged(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	cancelled := w.sendText("cancelled")
	w.sendText("bystander")
	p := w.start(`ready ',"concurrency":2'; if [ -e both ]; then next; echo "$line" >again; say done; next; fi
		next; next; echo >both; sleep 600`, "--persistent", "--kill-after", "200ms", "--max-kill-wait", "0", "--until-empty")
	w.awaitLines("both", 1)
	at(t, w.broker, "", "message", "cancel", cancelled.ID.String())
	p.wantExit(exitOK)
	if again := object(t, w.file("again")); again["body"] != "bystander" || again["failures"] != 0.0 {
		t.Errorf("the second process got %v", again)
	}
}

func TestWorkPersistentSubscriptions(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("first")
	// The job of topic t sends one to topic u, which --until-empty must wait for.
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	script := persistentPrelude + `ready ',"subscriptions":[{"topic":"u","group":"h"},{"topic":"t","group":"g"}]'
		while next; do echo "$line" | cut -d, -f4,5 >>seen
		case $line in *first*) "$0" send --topic u second;; esac; say done; done`
	w.startArgs("work", "--persistent", "--until-empty", "sh", "-c", script, self).wantExit(exitOK)
	w.wantFile("seen", `"topic":"t","group":"g"`+"\n"+`"topic":"u","group":"h"`+"\n")
}

// The script holds its jobs until it has four, so that the first two crashes interrupt all of them. From its third start
// on, it answers each job at once.
func TestWorkCrashKillsOnlyTheGuiltyJob(t *testing.T) {
	t.Parallel()
	const script = `echo >>starts; ready ',"concurrency":4'
		crash() { echo 'out of memory' >&2; kill -9 $$; }
		if [ $(wc -l <starts) -le 2 ]; then next; next; next; next; crash; fi
		while next; do case $line in *guilty*) crash;; esac; echo "$line" >>done; say done; done`
	for name, c := range map[string]struct {
		rules []string
		end   client.AttemptEnd
	}{
		"limit on session losses": {[]string{"--max-failures", "2"}, client.AttemptRejected},
		"limit on failures":       {[]string{"--max-failures", "1", "--max-session-losses", "-1"}, client.AttemptFailed},
		"ordered":                 {[]string{"--ordered"}, client.AttemptRejected},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t, c.rules...)
			guilty := w.send(client.Message{OrderKey: "g", Body: []byte("guilty")})
			for _, key := range []string{"a", "b", "c"} {
				w.send(client.Message{OrderKey: key, Body: []byte("innocent")})
			}
			w.drain(script, "--persistent")
			w.wantDead(guilty, c.end, "signal: killed: out of memory")
			if b, done := w.backlog(), w.file("done"); b.Dead != 1 || strings.Count(done, `"failures":0`) != 3 {
				t.Errorf("backlog %+v, finished jobs:\n%s", b, done)
			}
		})
	}
}

func TestWorkMaxJobs(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	at(t, w.broker, strings.Repeat("x\n", 7), "send", "--topic", "t")
	p := w.drain(`trap 'echo $n >>counts' EXIT; n=0; ready
		while next; do n=$((n + 1)); echo "$line" >>jobs; say done; done`, "--persistent", "--max-jobs", "3")
	w.wantFile("counts", "3\n3\n1\n")
	if jobs := w.file("jobs"); strings.Count(jobs, `"attempt":1,`) != 7 || strings.Contains(p.stderr(), "has exited") {
		t.Errorf("the replacement has cost attempts, or was logged as a crash:\n%s", jobs)
	}
}

func TestWorkReplacementDoesNotCancelALongJob(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("x")
	w.drain(`ready; next; sleep 1.5; say done; read -r line <&3; echo "$line" >>after`,
		"--persistent", "--max-jobs", "1", "--finish-within", "1s")
	if after := w.file("after"); !strings.HasPrefix(after, `{"type":"stop"}`) {
		t.Errorf("the job was followed by %s", after)
	}
}

func TestWorkShutdownCancelsTheJobOfARetiringProcess(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	w.sendText("x")
	p := w.start(`ready; next; echo '{"type":"retire"}' >&4; next; echo "$line" >cancel; say fail; next`,
		"--persistent", "--finish-within", "1s", "--kill-after", "5m")
	w.await("the retirement", func() bool { return strings.Contains(p.stderr(), "will be replaced") })
	p.cmd.Process.Signal(syscall.SIGTERM)
	p.wantExit(exitOK)
	if b := w.backlog(); b.Ready != 1 || !strings.Contains(w.file("cancel"), `"cause":"shutdown"`) {
		t.Errorf("backlog %+v after %s", b, w.file("cancel"))
	}
}

// The memory belongs to a grandchild, as it does under a launcher.
func TestWorkMaxMemory(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	for _, body := range []string{"small", "leak", "small"} {
		w.sendText(body)
	}
	w.drain(`{ until [ -e leak ]; do sleep 0.02; done; exec dd if=/dev/zero bs=41943040 count=1; } |
			{ head -c 1 >leaked; sleep 600; } &
		n=0; trap 'echo $n >>counts' EXIT; ready
		while next; do n=$((n + 1))
			case $line in *leak*) echo >leak; until [ -s leaked ]; do sleep 0.02; done; rm leak;; esac; say done
		done`,
		"--persistent", "--max-memory", "30MiB")
	w.wantFile("counts", "2\n1\n")
}

// Five processes share 40 MiB. The third job makes each of them write to its copy.
func TestWorkMaxMemoryCountsSharedPagesOnce(t *testing.T) {
	t.Parallel()
	testsize.NeedPrograms(t, "python3")
	if runtime.GOOS != "linux" {
		t.Skip("only Linux reports shared pages")
	}
	w := newWorkTest(t)
	w.start("exec python3 "+w.writeFile("worker.py", `
import json, os
model = bytearray(b"m") * (40 << 20)
(start, signal), (wait, done) = os.pipe(), os.pipe()
for _ in range(4):
    if os.fork() == 0:
        os.read(start, 1)
        model[::4096] = b"w" * (len(model) // 4096)
        os.write(done, b".")
        os.read(os.pipe()[0], 1)
os.write(4, b'{"type":"ready"}\n')
for line in map(json.loads, open(3)):
    if line["type"] != "job":
        break
    if line["body"] == "write":
        for _ in range(4):
            os.write(signal, b".")
            os.read(wait, 1)
    with open("pids", "a") as pids:
        print(os.getpid(), file=pids)
    os.write(4, b'{"type":"done","job":%d}\n' % line["job"])
`, 0o644), "--persistent", "--max-memory", "120MiB")
	jobs := 0
	run := func(body string) (pid string) {
		w.sendText(body)
		jobs++
		return w.awaitLines("pids", jobs)[jobs-1]
	}
	first := run("read")
	if second, third := run("read"), run("write"); second != first || third != first {
		t.Fatalf("the jobs ran in the processes %s, %s and %s", first, second, third)
	}
	w.await("a new process", func() bool { return run("read") != first })
}

func TestWorkRefusesBadLimits(t *testing.T) {
	t.Parallel()
	for says, flags := range map[string][]string{
		"need --persistent":    {"--max-jobs", "5"},
		"must not be negative": {"--persistent", "--max-jobs", "-1"},
		"it needs a unit":      {"--persistent", "--max-memory", "512"},
	} {
		fails(t, exitUsage, says, append(append([]string{"work", "--topic", "t", "--group", "g"}, flags...), "true")...)
	}
}

func TestWorkLogsASlowShutdown(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	p := w.drain(`trap 'echo >term' TERM; ready ',"catches_sigterm":true'; sleep 600 & wait`, "--persistent", "--kill-after", "200ms")
	if !strings.Contains(p.stderr(), "has not exited in time after the stop line") {
		t.Error("the log does not say why the process was terminated")
	}
	if _, err := os.Stat(filepath.Join(w.dir, "term")); err == nil {
		t.Error("a process that catches SIGTERM was sent SIGTERM")
	}
}
