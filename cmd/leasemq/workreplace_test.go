package main

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/client"
)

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
	needProgram(t, "python3")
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

func TestWorkStatedRules(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "7")
	p := w.drain(`ready ',"subscriptions":[{"group":"new"},{"group":"g","rules":{"max-failures":3,"invisible":"60m","ordered":false}},`+
		`{"topic":"u","group":"new","rules":{"max_failures":3,"ordered":true,"max_total":"90000ms"}}]'; next`,
		"--persistent", "--workers", "2")
	created, err := w.client.GroupRules(within(t), "new")
	if err != nil || created.MaxFailures != 3 || !created.Ordered || created.MaxTotalMs != 90_000 || created.MaxExpiries != 5 {
		t.Errorf("the new group has %+v: %v", created, err)
	}
	if kept, err := w.client.GroupRules(within(t), "g"); err != nil || kept.MaxFailures != 7 {
		t.Errorf("the existing group has %+v: %v", kept, err)
	}
	if log := p.stderr(); strings.Count(log, "keeps its rule") != 1 || !strings.Contains(log, "rule=max-failures value=7 stated=3") {
		t.Error("the log must have exactly one warning, about max-failures")
	}
}

func TestWorkRefusesBadRules(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	for says, rules := range map[string]string{
		"did you mean max-failures?":            `{"max_failure":3}`,
		`"assigned" is not a rule`:              `{"assigned":true}`,
		`invalid value "90" for the rule hold`:  `{"hold":90}`,
		`invalid value "[1]" for the rule hold`: `{"hold":[1]}`,
		"max-failures cannot be 0":              `{"max_failures":0}`,
		"group new: ":                           `{"invisible":"1h","max_invisible":"1m"}`,
		"max-failures is stated as both":        `{"max_failures":1,"max-failures":2}`,
	} {
		p := w.start(fmt.Sprintf(`ready ',"subscriptions":[{"group":"new","rules":%s}]'; next`, rules), "--persistent")
		p.wantExit(exitError)
		if log := p.stderr(); !strings.Contains(log, says) || strings.Contains(log, "restarted") {
			t.Errorf("%s: the log does not say %q at once:\n%s", rules, says, log)
		}
	}
	if _, err := w.client.GroupRules(within(t), "new"); err == nil {
		t.Error("the group was created without its rules")
	}
}
