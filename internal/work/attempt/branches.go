package attempt

import (
	"errors"

	"github.com/leasemq/leasemq/client"
)

// Branch calls steps. It is the job's own function, or one branch of a parallel. The goroutines or threads that the job's
// code starts by itself belong to the branch that has started them.
//
// A pause in a branch of a parallel stops only that branch, so what the others do does not depend on which is faster.
type Branch struct {
	*Attempt
	parent *Branch // nil for the job's own function

	// Attempt.mu guards these fields.
	paused   error
	isJoined bool
	numCalls int // the steps in progress, including those of nested branches
}

// NewBranch returns a branch of a parallel that b runs.
func (b *Branch) NewBranch() *Branch { return &Branch{Attempt: b.Attempt, parent: b} }

// owner returns b, or the branch that has taken its place after Join. The caller holds b.mu.
func (b *Branch) owner() *Branch {
	for b.isJoined {
		b = b.parent
	}
	return b
}

// isWithin reports whether b is outer, or is nested in it. The caller holds b.mu.
func (b *Branch) isWithin(outer *Branch) bool {
	for ; b != nil; b = b.parent {
		if b == outer {
			return true
		}
	}
	return false
}

// pauseOfBranch returns the pause that has stopped b or a parallel around it, or nil. The caller holds b.mu.
func (b *Branch) pauseOfBranch() error {
	for ; b.parent != nil; b = b.parent {
		if b.paused != nil {
			return b.paused
		}
	}
	return nil
}

// IsPausedAlone reports whether a pause has stopped the branch, but not the attempt.
func (b *Branch) IsPausedAlone() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.stopped == nil && b.pauseOfBranch() != nil
}

// Join ends a parallel whose branches have returned. If one of them has paused, b pauses too, and Join returns the reason.
// Otherwise it returns other: nil, or a branch's error that is not the failure of a step.
func (b *Branch) Join(branches []*Branch, other error) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	var why error
	for _, branch := range branches {
		branch.isJoined, why = true, moreUrgent(why, branch.paused)
	}
	switch {
	case b.stopped != nil:
		return b.stopped
	case why == nil && b.pauseOfBranch() != nil: // it has kept the branches from their steps
		return b.pauseOfBranch()
	case why == nil:
		return other
	case errors.Is(why, client.ErrSuspended): // the job may be waiting for what the other branch was meant to do
		why = moreUrgent(why, other)
	}
	return b.pause(why)
}

// Postpone lets a postponement override the suspension of a branch. It may have cut another branch short, and the job may be
// waiting for what that branch was meant to do.
func (a *Attempt) Postpone(why error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.Root.paused == nil && errors.Is(a.pausing, client.ErrSuspended) {
		a.pausing = why
	}
}

// moreUrgent returns the pause that decides the outcome of an attempt. A suspension would delay the other branches, and
// only a failure counts a try.
func moreUrgent(first, second error) error {
	if urgency(second) > urgency(first) {
		return second
	}
	return first
}

func urgency(pause error) int {
	switch {
	case errors.Is(pause, ErrRetrying):
		return 4
	case IsFailure(pause):
		return 3
	case errors.As(pause, new(client.ErrPostpone)):
		return 2
	case errors.Is(pause, client.ErrSuspended):
		return 1
	}
	return 0
}
