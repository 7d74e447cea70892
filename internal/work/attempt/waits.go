package attempt

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// This file follows the steps that must wait, and tells the broker which of them can resume the job.

// waitingStep is a sleep, a wait or a gather that has begun and has not returned.
type waitingStep struct {
	branch *Branch
	kind   protocol.StepKind
}

// awaitedStep is a sleep, a wait, a gather or a retry that has paused its branch.
type awaitedStep struct {
	kind protocol.StepKind
	// isRequested says that a request of this attempt has made the job await the step. The next such request replaces it.
	isRequested bool
}

// noteWaiting begins a step that may suspend the job. Within one branch, only gathers may overlap: nothing shows whether the
// code waits for all of its goroutines or threads, or races them. The caller holds b.mu.
func (b *Branch) noteWaiting(name string, kind protocol.StepKind) error {
	for other, x := range b.waiting {
		if x.branch == b && (kind != protocol.StepGather || x.kind != protocol.StepGather) {
			return b.stopLocked(mistake("steps %q and %q wait at the same time: give each a branch of parallel, or, to wait for the "+
				"first of several events, let each send the same signal to one wait", other, name))
		}
	}
	b.waiting[name] = waitingStep{b, kind}
	return nil
}

// leave ends a step that may suspend the job.
func (a *Attempt) leave(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.waiting, name)
	a.changed.Broadcast()
}

// isStillOpen reports whether a replay may suspend the branch for the stored step s without asking the broker again. A job
// with many branches then needs no request for each of them.
func (b *Branch) isStillOpen(s *savedStep) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.parent != nil && s != nil && s.State == client.StepOpen && !b.tries.areShared &&
		(s.Left == 0 || !b.tries.hasPassed(s.Left))
}

// suspend pauses the branch for a sleep, a wait or a gather.
func (b *Branch) suspend(name string, isRequested bool) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.noteAwaited(name, awaitedStep{b.waiting[name].kind, isRequested})
	if err := b.pause(client.ErrSuspended); err != ErrPausing {
		return err
	}
	b.numSuspending++
	b.awaitIdle()
	b.numSuspending--
	return b.stopLocked(b.pausing)
}

// noteAwaited needs a.mu.
func (a *Attempt) noteAwaited(name string, s awaitedStep) {
	if a.awaited == nil {
		a.awaited = map[string]awaitedStep{}
	}
	a.awaited[name] = s
}

// nameAwaited tells the broker which steps the job awaits, if its outcome lets it wait for them. It returns that outcome,
// or a postponement if the broker could miss the end of one of those steps.
func (a *Attempt) nameAwaited(outcome error) error {
	isSuspended := errors.Is(outcome, client.ErrSuspended)
	a.mu.Lock()
	awaited, hasScheduled := maps.Clone(a.awaited), a.tries.hasScheduled
	a.mu.Unlock()
	isRetrying := hasScheduled && IsFailure(outcome) && !isRejection(outcome)
	if !isSuspended && !isRetrying {
		if outcome != nil && !hasScheduled { // the job must go on awaiting a retry of this lease
			a.nameOpenWaits(awaited)
		}
		return outcome
	}
	names := slices.Sorted(maps.Keys(awaited))
	if len(names) == 0 || len(names) == 1 && awaited[names[0]].isRequested {
		return outcome
	}
	areAllGathers := !slices.ContainsFunc(names, func(name string) bool { return awaited[name].kind != protocol.StepGather })

	ctx, release := a.requestContext()
	defer release()
	_, _, err := clienthook.Of(a.d).ChangeSteps(ctx, awaitAll(names))
	switch {
	case err == nil, needsUpgrade(err) && areAllGathers: // the job needs all of their children anyway
		return outcome
	case needsUpgrade(err):
		outcome = postponed(errors.New("the job waits for several steps, which it must poll until its broker is upgraded to 0.13"))
	default:
		outcome = outcomeOf(fmt.Errorf("step %q: %w", names[0], err))
	}
	clienthook.Of(a.d).ForceOutcome(outcome)
	return outcome
}

// nameOpenWaits keeps a job with several open waits from workers of 0.12, which would reject it, although the attempt ends
// for another reason. It omits the retries, because the broker would excuse the job's failure for them.
func (a *Attempt) nameOpenWaits(awaited map[string]awaitedStep) {
	maps.DeleteFunc(awaited, func(_ string, s awaitedStep) bool { return s.kind == protocol.StepRun })
	if len(awaited) > 1 {
		a.tryChange(awaitAll(slices.Sorted(maps.Keys(awaited))))
	}
}

// awaitAll returns the changes that make a job await exactly these steps, of which there is at least one.
func awaitAll(names []string) []plumbing.StepChange {
	changes := make([]plumbing.StepChange, len(names))
	for i, name := range names {
		changes[i] = plumbing.StepChange{Op: protocol.AwaitAlso, Name: name}
	}
	changes[0].Op = protocol.AwaitOnly
	return changes
}

// needsUpgrade reports whether a change was refused because some node of the cluster is still of 0.12. Such a node names the
// last operation that it knows.
func needsUpgrade(err error) bool {
	refusal, ok := errors.AsType[*client.StatusError](err)
	return ok && (refusal.Status == client.StatusUnsupported ||
		refusal.Status == client.StatusInvalid && refusal.Detail == uint64(protocol.RestoreFailures))
}
