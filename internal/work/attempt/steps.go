package attempt

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/repair"
	"github.com/leasemq/leasemq/protocol"
)

// Unless a method says otherwise, its error has stopped the attempt, and the job's code should return it.

// Sleep returns nil if the time d has passed since the step first began. Otherwise it suspends the job.
func (b *Branch) Sleep(name string, d time.Duration) error {
	defer b.leave(name)
	s, err := b.enter(name, protocol.StepSleep, false)
	if err != nil {
		return err
	}
	_, err = b.await(s, plumbing.StepChange{Op: protocol.StartSleep, Name: name, Duration: d})
	return err
}

// await returns the state of a step that has ended, and otherwise suspends the job. s may be nil.
func (b *Branch) await(s *savedStep, changes ...plumbing.StepChange) (protocol.StepState, error) {
	if s != nil && s.State != client.StepOpen {
		return protocol.StepState(s.State), nil
	}
	if b.isStillOpen(s) {
		return 0, b.suspend(s.Name, false)
	}
	results, err := b.change(changes...)
	if err != nil {
		return 0, err
	}
	if state := results[len(results)-1].State; state != protocol.StepOpen {
		return state, nil
	}
	return 0, b.suspend(changes[0].Name, true)
}

// Signal describes what a step waits for.
type Signal struct {
	Name     string        // default: the name of the step
	Timeout  time.Duration // from when the step first began; 0 means none
	KeepOpen bool          // signals with the name are still accepted after the time-out
}

// Wait returns the value of the oldest unread signal with a name, or suspends the job until there is one.
func (b *Branch) Wait(name string, signal Signal) (value []byte, timedOut bool, err error) {
	change := plumbing.StepChange{Op: protocol.AwaitSignal, Name: name, Duration: signal.Timeout}
	if signal.Name != name {
		change.Key = signal.Name
	}
	if signal.KeepOpen {
		change.Op = protocol.AwaitSignalKeepOpen
	}
	defer b.leave(name)
	s, err := b.enter(name, protocol.StepWait, false)
	if err != nil {
		return nil, false, err
	}
	switch state, err := b.await(s, change); {
	case err != nil:
		return nil, false, err
	case state == protocol.StepTimedOut:
		b.mu.Lock()
		defer b.mu.Unlock()
		f := &failure{step: name, kind: timedOutStep, signal: cmp.Or(signal.Name, name)}
		if b.failures.add(f); s == nil {
			delete(b.failures.answered, f.signal)
		}
		return nil, true, nil
	case s == nil || !s.HasValue:
		if s, err = b.reload(name); err != nil {
			return nil, false, err
		}
	}
	return s.Value, false, nil
}

// Send sends a child that the job does not await, unless the step has sent one before, and returns the child's id.
func (b *Branch) Send(name string, child Child) (client.MessageID, error) {
	s, err := b.enter(name, protocol.StepSend, false)
	if err != nil {
		return client.MessageID{}, err
	}
	if s != nil {
		return s.ID, nil
	}
	child.Key = ""
	results, err := b.change(b.sending(protocol.SendChild, name, child))
	if err != nil {
		return client.MessageID{}, err
	}
	return results[0].MessageID, nil
}

// maxListedBytes is the size of the largest value that ListSaved returns.
const maxListedBytes = 1024

// ListSaved returns steps that are done and have a small value, so that the caller can replay them by itself: sleeps
// and runs without output, and with ReportsFailures also waits, sends, and the only child of a gather, if it has the
// empty key. It returns each step only once.
func (a *Attempt) ListSaved() (list []client.Step, err error) {
	a.entering.Lock()
	defer a.entering.Unlock()
	if err := a.load(); err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for name, s := range a.saved {
		x := &s.Step
		if only := s.children[""]; only != nil && len(s.children) == 1 && s.State == client.StepDone {
			x = only
		}
		hasListedKind := x.Kind == client.StepRun || x.Kind == client.StepSleep || a.ReportsFailures && x.Kind != client.StepGather
		if hasListedKind && x.State == client.StepDone && len(x.Value) <= maxListedBytes &&
			!clienthook.Of(a.d).StepOutput().NeedsReplay(name) {
			list, a.replayed[name] = append(list, *x), s
			delete(a.saved, name)
		}
	}
	return list, a.stopped
}

// Outline tells a caller of ListSaved what it needs to order its own branches: the stored steps that the list has
// omitted, and those that the job's code should reach before a parallel branch starts a new step.
func (a *Attempt) Outline() (unlisted, replayFirst []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Sorted(maps.Keys(a.saved)), a.failures.replayFirst
}

// Order returns the stored steps that are not open. A failure should reach the job's code only after the steps before it
// have been replayed. hasSavedFailure reports whether one of them is a function that has failed, and mayBePlain whether
// such a failure has RunError.MayBePlain.
func (a *Attempt) Order() (names []string, hasSavedFailure, mayBePlain bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.failures.order, a.failures.hasSavedRun, a.failures.mayBePlain
}

// SentKeys returns the keys of the children that the step with a name has sent in earlier attempts, without beginning the
// step. The child of Send has the empty key. Send and Gather ignore the messages of these children.
func (a *Attempt) SentKeys(name string) ([]string, error) {
	a.entering.Lock()
	defer a.entering.Unlock()
	if err := a.load(); err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	switch s := cmp.Or(a.saved[name], a.replayed[name]); {
	case s == nil:
		return nil, a.stopped
	case s.Kind == client.StepSend:
		return []string{""}, a.stopped
	default:
		return slices.Sorted(maps.Keys(s.children)), a.stopped
	}
}

// Child is a job that a step sends.
type Child struct {
	Key     string // at most 255 bytes, and unique within the step
	Message *client.Message
	// InheritsPriority says that neither the child nor its task states a priority.
	InheritsPriority bool
	// InheritsOrderKey says the same about an order key, even the empty one.
	InheritsOrderKey bool
}

func (a *Attempt) sending(op protocol.StepOp, name string, c Child) plumbing.StepChange {
	return plumbing.StepChange{
		Op: op, Name: name, Key: c.Key, Child: a.childOf(c.Message, name, c.Key),
		InheritPriority: c.InheritsPriority, InheritOrderKey: c.InheritsOrderKey,
	}
}

// Gather sends each child whose key the step has not sent before, and suspends the job until all children of the step
// have ended. timeout is as in Signal. Gather returns the children in the order given, each with the state
// protocol.StepDone, StepFailed, StepClosed or, if timedOut is set, StepTimedOut.
//
// A failure becomes final when the job begins another step or succeeds.
func (b *Branch) Gather(name string, children []Child, timeout time.Duration) (ended []client.Step, timedOut bool, err error) {
	defer b.leave(name)
	s, err := b.enter(name, protocol.StepGather, b.ReportsFailures)
	if err != nil {
		return nil, false, err
	}
	if len(children) == 0 {
		return nil, false, nil
	}
	changes, err := b.unsent(name, s, children, timeout)
	if err != nil {
		return nil, false, err
	}
	if len(changes) == 0 && b.isStillOpen(s) {
		return nil, false, b.suspend(name, false)
	}
	if len(changes) > 0 || s.State == client.StepOpen {
		if _, err = b.await(nil, append(changes, plumbing.StepChange{Op: protocol.AwaitChildren, Name: name})...); err != nil {
			return nil, false, err
		}
		if s, err = b.reload(name); err != nil {
			return nil, false, err
		}
	}
	f := &failure{step: name, kind: deadChildren}
	ended = make([]client.Step, len(children))
	for i, c := range children {
		ended[i] = client.Step{Kind: client.StepChild, Name: name, Key: c.Key, State: client.StepTimedOut}
		if stored := s.children[c.Key]; stored != nil {
			ended[i] = *stored
		}
		switch x := &ended[i]; x.State {
		case client.StepOpen: // it was retried while the steps were read
			return nil, false, b.suspend(name, true)
		case client.StepFailed:
			x.Value = bytes.ToValidUTF8(x.Value[:min(len(x.Value), protocol.MaxFieldBytes)], nil)
			f.changes = append(f.changes, plumbing.StepChange{Op: protocol.CloseChild, Name: name, Key: c.Key, Value: x.Value})
			if x.Ending != client.EndingDead {
				f.kind = goneChildren
			} else if repair.Read(string(x.Value)).NeedsMoreThanRetry() {
				f.child = x.ID
			}
		case client.StepClosed:
			if f.kind = goneChildren; s.State == client.StepTimedOut { // the time-out has cancelled a dead child
				x.State = client.StepTimedOut
			}
		}
	}
	if timedOut = s.State == client.StepTimedOut; timedOut {
		f.kind = timedOutStep
	}
	if slices.ContainsFunc(ended, func(x client.Step) bool { return x.State != client.StepDone }) {
		b.addFailure(f)
	}
	return ended, timedOut, nil
}

// unsent returns the changes that add the step s, which may be nil, and the children that it lacks.
func (a *Attempt) unsent(name string, s *savedStep, children []Child, timeout time.Duration) (changes []plumbing.StepChange, err error) {
	if len(children) > protocol.MaxJobChildren {
		return nil, a.Reject("step %q has %d children, but the limit is %d: let each child do more, or gather in two levels",
			name, len(children), protocol.MaxJobChildren)
	}
	s = cmp.Or(s, new(savedStep))
	keys := make(map[string]bool, len(children))
	for _, c := range children {
		if keys[c.Key] {
			return nil, a.Reject("two children of step %q have the key %q: give each its own", name, c.Key)
		}
		if keys[c.Key] = true; s.children[c.Key] == nil && s.State != client.StepTimedOut {
			changes = append(changes, a.sending(protocol.AddChild, name, c))
		}
	}
	if len(changes) > 0 { // a step that a retry has reopened takes the time-out of the current code
		changes = slices.Insert(changes, 0, plumbing.StepChange{Op: protocol.BeginGather, Name: name, Duration: timeout})
	}
	return changes, nil
}
