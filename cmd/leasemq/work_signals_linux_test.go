package main

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// startWith is start with attributes for the worker's process.
func (w *workTest) startWith(attributes *syscall.SysProcAttr, script string, flags ...string) *workProcess {
	w.Helper()
	cmd := w.command(script, flags...)
	cmd.SysProcAttr = attributes
	return w.startCommand(cmd)
}

// awaitStopped waits until a process is stopped by a signal, or until it is not.
func (w *workTest) awaitStopped(pid int, want bool) {
	w.Helper()
	w.await(fmt.Sprintf("stopped=%v for process %d", want, pid), func() bool {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		return strings.Contains(string(status), "(stopped)") == want
	})
}

func TestWorkAsProcessOneReapsOrphans(t *testing.T) {
	t.Parallel()
	container := &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWPID,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	probe := exec.Command("true")
	if probe.SysProcAttr = container; probe.Run() != nil {
		t.Skip("needs user namespaces")
	}
	w := newWorkTest(t, "--max-failures", "1")
	at(t, w.broker, strings.Repeat("0\n3\n", 10), "send", "--topic", "t")
	// A zombie accepts signals, so each job ends only when its orphan has been reaped.
	w.startWith(container, `[ $PPID = 1 ] || exit 1; orphan=$(true & echo $!)
		while kill -0 $orphan 2>/dev/null; do sleep 0.02; done; exit $(cat)`, "--workers", "4", "--until-empty").wantExit(exitOK)
	if b := w.backlog(); b.Dead != 10 {
		t.Errorf("some exit codes were lost: %+v", b)
	}
}

func TestWorkCtrlZSuspendsTheJobs(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--max-failures", "1")
	life := w.lifeline()
	w.sendText("x")
	p := w.startWith(&syscall.SysProcAttr{Setpgid: true}, "sleep 600 &"+holdLifeline+"wait")
	job := life.awaitStart()
	for range 2 {
		p.cmd.Process.Signal(syscall.SIGTSTP)
		w.awaitStopped(job, true)
		w.awaitStopped(p.cmd.Process.Pid, true)
		p.cmd.Process.Signal(syscall.SIGCONT)
		w.awaitStopped(job, false)
	}
	if b := w.backlog(); b.Leased != 1 {
		t.Errorf("the job has not survived: %+v", b)
	}
}

func TestWorkSuspendedBeyondItsSessionLeavesNoJobRunning(t *testing.T) {
	t.Parallel()
	const busy = `[ ! -e again ] || { echo "$LEASEMQ_JOB_FAILURES" >>failures; exit 0; };` + holdLifeline +
		`echo '{"type":"progress","note":"page 7"}' >&4; sleep 600`
	for _, signal := range []syscall.Signal{syscall.SIGTSTP, syscall.SIGSTOP} {
		t.Run(signal.String(), func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t, "--heartbeat", "200ms", "--session-timeout", "2s", "--max-session-losses", "-1")
			life := w.lifeline()
			w.sendText("x")
			p := w.startWith(&syscall.SysProcAttr{Setpgid: true}, busy, "--until-empty")
			life.awaitStart()
			// The worker reads a job's reports only after it has told the guard about the lease.
			w.await("the progress note", func() bool {
				return strings.Contains(at(t, w.broker, "", "lease", "list", "--group", "g").stdout, "page 7")
			})
			w.writeFile("again", "", 0o644)
			p.cmd.Process.Signal(signal)
			life.awaitEnd()
			p.cmd.Process.Signal(syscall.SIGCONT)
			p.wantExit(exitOK)
			if failures := w.awaitLines("failures", 1); failures[0] != "0" {
				t.Errorf("the retry saw %s failures", failures[0])
			}
		})
	}
}

// A service manager signals all processes, and the worker's parent then forwards its own signal.
func TestWorkSurvivesACopyOfItsSignal(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("x")
	p := w.start(`echo >started; until [ -e go ]; do sleep 0.02; done`)
	w.awaitLines("started", 1)
	began := time.Now()
	for time.Since(began) < repeatedSignalTime/5 {
		p.cmd.Process.Signal(syscall.SIGTERM)
		time.Sleep(time.Millisecond)
	}
	if time.Since(began) >= repeatedSignalTime {
		t.Skip("the machine was too slow to send the signals at the same time")
	}
	w.writeFile("go", "", 0o644)
	p.wantExit(exitOK)
	if b := w.backlog(); b.Settled != 1 {
		t.Errorf("backlog: %+v", b)
	}
}

func TestWorkSignalToAllProcessesChargesNoJob(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ script, flag string }{
		"exit code 143": {`kill $PPID; exit 143`, "--workers=1"},
		"persistent":    {`ready; next; kill $PPID; exit 143`, "--persistent"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t, "--max-failures", "1")
			w.sendText("x")
			w.start(c.script, c.flag).wantExit(exitOK)
			if b := w.backlog(); b.Ready != 1 {
				t.Errorf("backlog: %+v", b)
			}
		})
	}
}

// The scripts signal the processes in the place of a service manager, and exit before the worker can have reacted.
func TestWorkReleasesJobsThatEndWithASignalToAllProcesses(t *testing.T) {
	t.Parallel()
	const broadcast = "kill $PPID $LEASEMQ_WORK_GUARD;"
	const awaitShutdown = "until [ -e stopping ]; do sleep 0.01; done;"
	for name, c := range map[string]struct{ script, flag string }{
		"exit code 0":        {`trap 'exit 0' TERM; kill $PPID $LEASEMQ_WORK_GUARD $$; sleep 600`, "--workers=1"},
		"exit code 1":        {broadcast + "exit 1", "--workers=1"},
		"exit code 65":       {broadcast + "exit 65", "--workers=1"},
		"SIGINT":             {"kill -INT $PPID $LEASEMQ_WORK_GUARD", "--workers=1"},
		"a slow cleanup":     {broadcast + awaitShutdown + "exit 0", "--workers=1"},
		"persistent, exit":   {"ready; next;" + broadcast + "exit 1", "--persistent"},
		"persistent, fail":   {"ready; next;" + broadcast + "say fail; next", "--persistent"},
		"persistent, reject": {"ready; next;" + broadcast + "say reject; next", "--persistent"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t, "--max-failures", "1")
			sent := w.sendText("x")
			p := w.start(c.script, c.flag)
			if strings.Contains(c.script, awaitShutdown) {
				w.await("the shutdown", func() bool { return strings.Contains(p.stderr(), "shutting down") })
				w.writeFile("stopping", "", 0o644)
			}
			p.wantExit(exitOK)
			if b := w.backlog(); b.Ready != 1 || len(w.attempts(sent)) > 0 {
				t.Errorf("the job was not released: %+v", b)
			}
		})
	}
}

// systemd stops a unit as soon as the kernel picks one of its processes for lack of memory. That process can take longer
// to die than the signal takes to arrive.
func TestWorkChargesAJobThatIsKilledBesideASignalToAllProcesses(t *testing.T) {
	t.Parallel()
	const broadcast = "kill $PPID $LEASEMQ_WORK_GUARD;"
	for name, c := range map[string]struct{ script, flag, says string }{
		"per message":    {broadcast + "kill -9 $$", "--workers=1", "signal: killed"},
		"behind a shell": {broadcast + "sh -c 'kill -9 $$'; exit", "--workers=1", "exit status 137"},
		"persistent":     {"ready; next;" + broadcast + "kill -9 $$", "--persistent", "signal: killed"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t, "--max-failures", "1")
			sent := w.sendText("x")
			w.start(c.script, c.flag).wantExit(exitOK)
			w.wantDead(sent, client.AttemptFailed, c.says)
		})
	}
}

func TestWorkKeepsOutcomesThatASignalCannotHaveCaused(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		script, flag string
		wantDead     bool
	}{
		"only the guard is signalled":  {"kill $LEASEMQ_WORK_GUARD", "--until-empty", false},
		"only the worker is signalled": {"kill $PPID; exit 1", "--workers=1", true},
		"a done line":                  {"ready; next; kill $PPID $LEASEMQ_WORK_GUARD; say done; next", "--persistent", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t, "--max-failures", "1")
			w.sendText("x")
			w.start(c.script, c.flag).wantExit(exitOK)
			if b := w.backlog(); b.Open != 0 || (b.Dead == 1) != c.wantDead {
				t.Errorf("backlog: %+v", b)
			}
		})
	}
}

// "pkill leasemq" signals no job, so it must not signal the guard either.
func TestWorkGuardLacksTheNameOfTheProgram(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t)
	w.sendText("x")
	w.drain("cat /proc/$LEASEMQ_WORK_GUARD/comm /proc/$LEASEMQ_WORK_GUARD/cmdline >names")
	if names := w.file("names"); names == "" || strings.Contains(names, "leasemq") {
		t.Errorf("the guard's name and command line are %q", names)
	}
}

// --kill-after outlasts the test, so only the end of the lease can explain the kill.
func TestWorkStuckJobEndsWithItsLease(t *testing.T) {
	t.Parallel()
	const stuck = `[ ! -e ran ] || exit 0; trap '' TERM;` + holdLifeline + "echo >ran; sleep 600"
	for flag, script := range map[string]string{"--workers=1": stuck, "--persistent": "ready; next;" + stuck} {
		t.Run("max total "+flag, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t, "--invisible", "2s", "--max-total", "2s")
			life := w.lifeline()
			w.sendText("x")
			w.start(script, flag, "--kill-after", "1h")
			life.awaitStart()
			life.awaitEnd()
		})
		t.Run("silent broker "+flag, func(t *testing.T) {
			t.Parallel()
			w := newWorkTest(t, "--heartbeat", "200ms", "--session-timeout", "2s")
			life := w.lifeline()
			w.sendText("x")
			w.start(script, flag, "--kill-after", "1h")
			life.awaitStart()
			w.broker.Signal(syscall.SIGSTOP)
			defer w.broker.Signal(syscall.SIGCONT)
			life.awaitEnd()
		})
	}
}
