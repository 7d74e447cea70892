package work

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/worktime"
	"github.com/leasemq/leasemq/internal/work/attempt"
)

// stepTimers keeps the time of the functions of one job that their process cannot interrupt. A function that exceeds its
// time-out cancels the whole job, as the time-out of a task does. Its try counts when the job has stopped.
//
// The cancellation waits for the job's other functions, which would otherwise run again. No new one starts meanwhile.
type stepTimers struct {
	ctx               context.Context // the job's
	cancel            context.CancelCauseFunc
	shouldStopWaiting func(began time.Time, late *stepLine) bool

	mu        sync.Mutex
	running   map[string]*stepTimer // nil for a function without a time-out
	delayed   map[string]*stepLine  // the begin lines that wait for the late functions
	late      []*stepLine           // the begin lines of the running functions that have exceeded their time-out
	lateEnded chan struct{}         // closed when late becomes empty
	// overdue has those that were late when the job was cancelled, unless the process has sent save or fail after all.
	overdue      []*stepLine
	hasCancelled bool
}

// stepTimer keeps the time of one function.
type stepTimer struct {
	*worktime.Timer
	limit *worktime.Limit
}

// pause stops the time of a running function until resume is called.
func (t *stepTimers) pause(name string) (resume func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if timer := t.running[name]; timer != nil {
		return timer.limit.Pause()
	}
	return func() {}
}

// begin notes a begin line whose function will run. If it returns false, the caller must call awaitOverdue.
func (t *stepTimers) begin(line *stepLine) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running == nil {
		t.running, t.delayed = map[string]*stepTimer{}, map[string]*stepLine{}
	}
	if line.Request != 0 && (len(t.late) > 0 || t.hasCancelled) {
		t.delayed[line.Name] = line
		return false
	}
	t.start(line)
	return true
}

// start needs t.mu.
func (t *stepTimers) start(line *stepLine) {
	var timer *stepTimer
	if timeout := fromMs(line.TimeoutMs); timeout > 0 && line.SavesFailure {
		timer = &stepTimer{limit: worktime.NewLimit(timeout)}
		timer.Timer = worktime.At(timer.limit.End, func() {
			t.mu.Lock()
			defer t.mu.Unlock()
			if t.running[line.Name] != timer {
				return
			}
			if t.late = append(t.late, line); len(t.late) == 1 {
				t.lateEnded = make(chan struct{})
				go t.cancelIfOthersStall(line, t.lateEnded)
			}
			t.cancelIfAllAreLate()
		})
	}
	t.running[line.Name] = timer
}

// cancelIfAllAreLate needs t.mu.
func (t *stepTimers) cancelIfAllAreLate() {
	if len(t.late) == len(t.running) {
		t.cancelIfAnyIsLate()
	}
}

// cancelIfOthersStall limits the wait for the job's other functions, which may depend on a late one.
func (t *stepTimers) cancelIfOthersStall(late *stepLine, lateEnded <-chan struct{}) {
	for began := time.Now(); !t.shouldStopWaiting(began, late); {
		select {
		case <-time.After(attempt.WaitCheckInterval):
		case <-lateEnded:
			return
		case <-t.ctx.Done():
			return
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cancelIfAnyIsLate()
}

// cancelIfAnyIsLate needs t.mu.
func (t *stepTimers) cancelIfAnyIsLate() {
	if len(t.late) > 0 && t.ctx.Err() == nil {
		t.overdue, t.hasCancelled = slices.Clone(t.late), true
		t.cancel(fmt.Errorf("%w of %v for step %q", errTimeout, fromMs(t.late[0].TimeoutMs), t.late[0].Name))
	}
}

// awaitOverdue returns nil when the late functions have returned after all, and an error when the job is cancelled.
func (t *stepTimers) awaitOverdue(line *stepLine) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for len(t.late) > 0 && t.ctx.Err() == nil {
		ended := t.lateEnded
		t.mu.Unlock()
		select {
		case <-ended:
		case <-t.ctx.Done():
		}
		t.mu.Lock()
	}
	if t.ctx.Err() != nil {
		return context.Cause(t.ctx)
	}
	if t.delayed[line.Name] == line { // otherwise the process has abandoned it
		t.start(line)
	}
	return nil
}

// end notes that a function has ended, if the line says so.
func (t *stepTimers) end(line *stepLine) {
	hasResult := line.Op == "save" || line.Op == "fail"
	if !hasResult && line.Op != "abandon" {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if timer := t.running[line.Name]; timer != nil {
		timer.Stop()
	}
	isEnded := func(l *stepLine) bool { return l.Name == line.Name }
	if hasResult {
		t.overdue = slices.DeleteFunc(t.overdue, isEnded)
	}
	delete(t.running, line.Name)
	delete(t.delayed, line.Name)
	if i := slices.IndexFunc(t.late, isEnded); i >= 0 {
		if t.late = slices.Delete(t.late, i, i+1); len(t.late) == 0 {
			close(t.lateEnded)
		}
	}
	t.cancelIfAllAreLate()
}

// finish returns the error for Attempt.Finish, given the outcome of the job's process. After the last try of an overdue
// function, it releases the job, whose next attempt then finds the saved failure.
func (t *stepTimers) finish(a *attempt.Branch, outcome error) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, timer := range t.running {
		if timer != nil {
			timer.Stop()
		}
	}
	if !t.hasCancelled || !attempt.IsFailure(outcome) || errors.As(outcome, new(client.ErrReject)) {
		return outcome
	}
	for _, line := range t.overdue {
		try := attempt.FailedTry{Ran: fromMs(line.TimeoutMs), SavesFailure: true, Retries: line.Retries}
		try.RunError = attempt.TimeoutError(try.Ran)
		try.Err = errors.New(try.Text)
		_ = a.Fail(line.Name, try) // if a retry is left, its pause overrides the release
	}
	return errRelease
}
