package attempt

import (
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// This file tells the delivery which step its output belongs to. Package client keeps the output itself.

// Caller is what the stack of a goroutine shows about the code that it runs.
type Caller struct {
	IsJobCode  bool // the handler's own function, or a branch of a parallel
	IsFunction bool // the function of a step
	Mark       int  // with IsFunction: the Call.Mark of that step
}

// FollowOutput makes client.Delivery.Emit find the step of its caller, which inspect describes.
func (c *Call) FollowOutput(inspect func() Caller) {
	a := c.Attempt
	a.followsOutput.Do(func() {
		clienthook.Of(a.d).StepOutput().FindEmitterWith(func() clienthook.Emitter { return a.findEmitter(inspect) })
	})
}

// Mark returns a number that tells the running function of the step from the others. It is 0 in the handler's own
// goroutine.
func (c *Call) Mark() int {
	if !c.inGoroutine {
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.markLocked()
}

func (c *Call) markLocked() int {
	if !c.inGoroutine {
		return 0
	}
	return c.calls[c.name] + 1
}

// findEmitter returns the step whose function is calling. A goroutine that the application has started does not show for
// whom it works. It belongs to the only running function, unless the job's code runs its steps in such goroutines too.
func (a *Attempt) findEmitter(inspect func() Caller) (by clienthook.Emitter) {
	a.mu.Lock()
	defer a.mu.Unlock()
	var only *Call
	if len(a.functions) == 1 {
		for only = range a.functions {
		}
	}
	switch {
	case len(a.functions) == 0:
		return by
	case only != nil && !only.inGoroutine:
		return clienthook.Emitter{Step: only.name}
	}
	switch caller := inspect(); {
	case caller.IsFunction:
		for c := range a.functions {
			if c.markLocked() == caller.Mark {
				by.Step = c.name
			}
		}
	case caller.IsJobCode:
	case only != nil && only.parent != nil:
		by.Step = only.name
	default:
		for c := range a.functions {
			by.Candidates = append(by.Candidates, c.name)
		}
	}
	return by
}

// finishOutput completes the output of an attempt that has the given outcome.
func (a *Attempt) finishOutput(outcome error) {
	mayBeLast := !a.IsInterrupted() && (outcome == nil || IsFailure(outcome))
	clienthook.Of(a.d).StepOutput().Finish(a.ctx, mayBeLast)
}
