package attempt

import (
	"bytes"
	"fmt"
	"runtime"
	"slices"

	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// This file saves the failure of a plain step, which has no tries of its own, when the job's code goes on to another step.
// That step may be a compensation, so the failed function must not run again.
//
// A step of an unrelated branch saves nothing, because the failure may still be on its way to a retry of the job.

// plainFailures is guarded by Attempt.mu.
type plainFailures struct {
	pending []*pendingFailure
	spent   map[string]bool // the steps whose failure is pending or saved
}

// pendingFailure is a failure that the next step of its branch will save.
type pendingFailure struct {
	*failure
	save       plumbing.StepChange
	followedBy []string

	goroutine string // empty for the handler's
	// isBesideOtherSide says that a step was in progress in the handler's goroutine if the failure is in a branch, or the reverse.
	isBesideOtherSide bool
}

func (p *plainFailures) spend(step string) {
	if p.spent == nil {
		p.spent = map[string]bool{}
	}
	p.spent[step] = true
}

// notePlainFailure needs a.mu.
func (a *Attempt) notePlainFailure(f *failure, inBranch bool) {
	p := &pendingFailure{failure: f, save: f.changes[0], isBesideOtherSide: a.branches.numInBranches > 0}
	if inBranch {
		p.goroutine, p.isBesideOtherSide = goroutineID(), a.branches.numBusy > a.branches.numInBranches
	}
	p.save.Op = protocol.SaveFailure
	a.plain.pending = slices.DeleteFunc(a.plain.pending, func(old *pendingFailure) bool { return old.step == f.step })
	a.plain.pending = append(a.plain.pending, p)
	a.plain.spend(f.step)
}

// noteCall finds the failures that the calling goroutine knows of: its own, and those that cross between the handler's
// goroutine and a branch while the receiving side has no step in progress.
func (p *plainFailures) noteCall(step string, inBranch bool) {
	goroutine := ""
	if inBranch && len(p.pending) > 0 {
		goroutine = goroutineID()
	}
	for _, f := range p.pending {
		if f.goroutine == goroutine || (f.goroutine == "" || goroutine == "") && !f.isBesideOtherSide {
			f.followedBy = append(f.followedBy, step)
		}
	}
}

func (p *plainFailures) follow(failed, next string) {
	for _, f := range p.pending {
		if f.step == failed {
			f.followedBy = append(f.followedBy, next)
		}
	}
}

// goroutineID reads the first line of a stack trace, because the steps of different goroutines can share one context.
func goroutineID() string {
	var trace [40]byte
	id, _, _ := bytes.Cut(trace[:runtime.Stack(trace[:], false)], []byte(" ["))
	return string(id)
}

// NameOfCall returns the name under which the next call of a plain step is stored. After a failure, the code may call the
// step again. That call is a step of its own, so that a replay repeats the same sequence.
func (a *Attempt) NameOfCall(name string) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	previous, next := "", name
	for n := 2; a.plain.spent[next]; n++ {
		previous, next = next, fmt.Sprintf("%s (call %d)", name, n)
	}
	a.plain.follow(previous, next)
	return next
}

// NotePlainReplay tells NameOfCall that a plain step has returned its saved failure.
func (a *Attempt) NotePlainReplay(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.plain.spend(name)
}

// saveFollowed saves the failures that the step next follows. If that step is not new, an earlier attempt has got past them
// without a saved failure. The job then continues as it has begun, and saveFollowed returns their names. The caller holds
// a.entering.
func (a *Attempt) saveFollowed(next string, isNew bool) (unsaved []string, err error) {
	var changes []plumbing.StepChange
	a.mu.Lock()
	a.plain.pending = slices.DeleteFunc(a.plain.pending, func(f *pendingFailure) bool {
		switch {
		case a.stopped != nil || !slices.Contains(f.followedBy, next):
			return false
		case isNew:
			changes, f.changes, f.isSaved = append(changes, f.save), nil, true
		default:
			unsaved = append(unsaved, f.step)
			delete(a.plain.spent, f.step)
		}
		return true
	})
	a.mu.Unlock()
	if len(changes) > 0 {
		_, err = a.change(changes...)
	}
	return unsaved, err
}
