package attempt

import (
	"errors"

	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// ErrRestart is matched by the outcome of an attempt that RestartIfAsked has stopped.
var ErrRestart = errors.New("tasktest starts the job again after a saved step")

// RestartIfAsked follows the save of a function's value under Handle. If a test queue has asked for it, it stops the attempt
// as a graceful shutdown does, and returns the reason.
//
// It lets the attempt go on while another step is in progress, because that step may be waiting for the caller. It also does
// while a failure or a pause has yet to decide the outcome, which a restart would change.
func (a *Attempt) RestartIfAsked() error {
	if !clienthook.Of(a.d).StepSupport().Restarts {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	isBusy := a.running > 0 || len(a.waiting) > 0
	isEnding := a.isOver() || a.pausing != nil || a.panicked != nil || a.cancelled != "" || a.IsInterrupted()
	if isBusy || isEnding || len(a.failures.unhandled) > 0 {
		return nil
	}
	return a.Root.pause(&postponedError{ErrRestart, 0})
}
