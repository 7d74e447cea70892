package main

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// overdueScript runs up to three jobs. It appends its input to "lines", ignores every cancellation, and writes the line
// that the test puts into "answer". A process that replaces it finishes every job at once.
const overdueScript = `echo >>starts; ready ',"subscriptions":[{"concurrency":3,"timeouts_ms":{"slow":500}}]'
	if [ -e lines ]; then while next; do echo "$line" >>later; say done; done; fi
	(until [ -s answer ]; do sleep 0.02; done; cat answer >&4) &
	while next; do echo "$line" >>lines; done`

// overdueTest is a worker whose job 1 is wanted, and whose job 2 is overdue.
type overdueTest struct {
	*workTest
	worker             *workProcess
	bystander, stopped client.SendResult
}

func newOverdueTest(w *workTest, stopped client.Message, flags ...string) *overdueTest {
	w.Helper()
	return newOverdueTestOf(overdueScript, w, stopped, flags...)
}

func newOverdueTestOf(script string, w *workTest, stopped client.Message, flags ...string) *overdueTest {
	w.Helper()
	o := &overdueTest{workTest: w, bystander: w.sendText("bystander")}
	o.worker = w.start(script, append([]string{"--persistent", "--kill-after", "100ms"}, flags...)...)
	w.awaitLines("lines", 1)
	o.stopped = w.send(stopped)
	if w.awaitLines("lines", 2); stopped.Tag != "slow" {
		at(w.T, w.broker, "", "message", "cancel", o.stopped.ID.String())
	}
	if got := w.awaitLines("lines", 4)[3]; got != `{"type":"interrupt","job":2}` {
		w.Fatalf("the line after the cancel line is %s", got)
	}
	return o
}

func (o *overdueTest) answer(line string) {
	o.Helper()
	o.writeFile("answer", line+"\n", 0o644)
}

// wantRunAgain waits until the second process gets a job, which must have that many failures.
func (o *overdueTest) wantRunAgain(sent client.SendResult, failures float64) {
	o.Helper()
	for n := 1; ; n++ {
		if job := object(o.T, o.awaitLines("later", n)[n-1]); job["id"] == sent.ID.String() {
			if job["failures"] != failures {
				o.Errorf("the job has %v failures, want %v", job["failures"], failures)
			}
			return
		}
	}
}

func TestWorkEndsAProcessWhenOnlyStoppedJobsRemain(t *testing.T) {
	t.Parallel()
	for name, stopped := range map[string]client.Message{"cancelled": {}, "timeout": {Tag: "slow"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOverdueTest(newWorkTest(t), stopped)
			next := o.sendText("next")
			o.wantFile("starts", "\n")
			o.answer(`{"type":"done","job":1}`)
			o.wantRunAgain(next, 0)
			if name == "timeout" {
				o.wantRunAgain(o.stopped, 1)
			}
			o.await("the end of all jobs", func() bool { return o.backlog().Open == 0 })
			if strings.Contains(o.file("later"), "bystander") || strings.Contains(o.file("lines"), "next") {
				t.Errorf("the first process got\n%sand the second\n%s", o.file("lines"), o.file("later"))
			}
		})
	}
}

func TestWorkResumesAProcessWhoseOverdueJobEnds(t *testing.T) {
	t.Parallel()
	o := newOverdueTest(newWorkTest(t), client.Message{})
	// The pop that is waiting gets this job, which must reach another worker as if it had never been delivered.
	o.sendText("for another worker")
	other := o.start("echo $LEASEMQ_JOB_ATTEMPT >>other")
	if attempt := o.awaitLines("other", 1)[0]; attempt != "1" {
		t.Errorf("the other worker got attempt %s", attempt)
	}
	other.cmd.Process.Signal(syscall.SIGTERM)
	other.wantExit(exitOK)

	o.sendText("next")
	o.answer(`{"type":"fail","job":2}`)
	if job := object(t, o.awaitLines("lines", 5)[4]); job["body"] != "next" {
		t.Errorf("the process got %v", job)
	}
	o.wantFile("starts", "\n")
}

func TestWorkLimitsTheWaitForOtherJobs(t *testing.T) {
	t.Parallel()
	t.Run("maximum", func(t *testing.T) {
		t.Parallel()
		w, began := newWorkTest(t), time.Now()
		o := newOverdueTest(w, client.Message{}, "--max-kill-wait", "1s")
		o.wantRunAgain(o.bystander, 0)
		if took := time.Since(began); took < time.Second {
			t.Errorf("the process was replaced after %v", took)
		}
	})
	t.Run("lost lease", func(t *testing.T) {
		t.Parallel()
		o := newOverdueTest(newWorkTest(t), client.Message{Tag: "slow"})
		at(t, o.broker, "", "lease", "release", "--group", "g", o.stopped.ID.String())
		o.wantRunAgain(o.bystander, 0)
	})
	t.Run("shutdown", func(t *testing.T) {
		t.Parallel()
		o := newOverdueTest(newWorkTest(t), client.Message{}, "--finish-within", "1s")
		o.worker.cmd.Process.Signal(syscall.SIGTERM)
		o.worker.wantExit(exitOK)
		if lines := o.file("lines"); !strings.Contains(lines, `"job":1,"cause":"shutdown"`) {
			t.Errorf("the other job was not told of the shutdown:\n%s", lines)
		}
	})
}

func TestWorkHoldsTheKeyOfAnOverdueJobBeyondItsLease(t *testing.T) {
	t.Parallel()
	w := newWorkTest(t, "--ordered", "--invisible", "3s")
	o := newOverdueTest(w, client.Message{OrderKey: "chat"})
	w.send(client.Message{OrderKey: "chat", Body: []byte("next")})
	w.start("cat >>other; echo >>other")
	w.await("the end of the cancelled job's lease", func() bool { return w.backlog().Leased == 1 })
	w.sendText("without a key") // it is younger, so it runs first only if the key is busy
	if got := w.awaitLines("other", 1); got[0] != "without a key" || len(got) > 1 {
		t.Errorf("the other worker got %q", got)
	}
	o.wantFile("starts", "\n")
	o.answer(`{"type":"fail","job":2}`)
	w.await("the next job of the key", func() bool { return strings.Contains(w.file("other")+w.file("lines"), "next") })
}

// An overdue job that blocks an event loop makes the other jobs exceed their timeouts too. The timeout here is that of
// a step, because the test decides when a step begins.
func TestWorkDoesNotChargeATimeoutBehindAnOverdueJob(t *testing.T) {
	t.Parallel()
	script := strings.Replace(overdueScript, `"concurrency":3`, `"concurrency":3,"steps":true,"step_recovery":true`, 1)
	o := newOverdueTestOf(script, newWorkTest(t), client.Message{})
	o.answer(`{"type":"step","job":1,"request":1,"op":"begin","name":"blocked","saves_failure":true,"timeout_ms":1}`)
	o.wantRunAgain(o.bystander, 0)
	o.await("the timeout in the log", func() bool { return strings.Contains(o.worker.stderr(), "exceeded its timeout") })
}
