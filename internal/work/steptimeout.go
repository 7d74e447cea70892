package work

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/steps/attempt"
)

// stepTimers keeps the time of the functions of one job that their process cannot interrupt. A function that exceeds its
// time-out cancels the whole job, as the time-out of a task does. Its try counts when the job has stopped.
type stepTimers struct {
	ctx    context.Context // the job's
	cancel context.CancelCauseFunc

	mu       sync.Mutex
	running  map[string]*time.Timer
	overdue  *stepLine // the begin line of the function that has cancelled the job
	reported bool      // the process has sent save or fail for that function after all
}

// begin starts the timer of a begin line whose function will run.
func (t *stepTimers) begin(line *stepLine) {
	timeout := fromMs(line.TimeoutMs)
	if timeout == 0 || !line.SavesFailure {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running == nil {
		t.running = map[string]*time.Timer{}
	}
	t.running[line.Name] = time.AfterFunc(timeout, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.running[line.Name] != nil && t.ctx.Err() == nil {
			t.overdue = line
			t.cancel(fmt.Errorf("%w of %v for step %q", errTimeout, timeout, line.Name))
		}
	})
}

// end stops the timer of a function if the line ends it.
func (t *stepTimers) end(line *stepLine) {
	t.mu.Lock()
	defer t.mu.Unlock()
	hasResult := line.Op == "save" || line.Op == "fail"
	if timer := t.running[line.Name]; timer != nil && (hasResult || line.Op == "abandon") {
		timer.Stop()
		delete(t.running, line.Name)
		t.reported = t.reported || hasResult && t.overdue != nil && t.overdue.Name == line.Name
	}
}

// finish returns the error for Attempt.Finish, given the outcome of the job's process. After the last try of an overdue
// function, it releases the job, whose next attempt then finds the saved failure.
func (t *stepTimers) finish(a *attempt.Attempt, outcome error) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, timer := range t.running {
		timer.Stop()
	}
	if t.overdue == nil || !attempt.IsFailure(outcome) || errors.As(outcome, new(client.ErrReject)) {
		return outcome
	}
	if !t.reported {
		try := attempt.FailedTry{Ran: fromMs(t.overdue.TimeoutMs), SavesFailure: true, Retries: t.overdue.Retries}
		try.RunError = attempt.TimeoutError(try.Ran)
		try.Err = errors.New(try.Text)
		_ = a.Fail(t.overdue.Name, try) // if a retry is left, its pause overrides the release
	}
	return errRelease
}
