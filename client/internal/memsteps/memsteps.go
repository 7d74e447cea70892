// Package memsteps keeps the steps of one job in memory. It stands in for the broker in clienttest and tasktest.
package memsteps

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/jsonvalue"
	"github.com/leasemq/leasemq/protocol"
)

// Clock is the time of sleeps and time-outs, since the start of a test. Only AdvanceTo moves it.
type Clock struct {
	mu  sync.Mutex
	now time.Duration
}

// AdvanceTo sets the clock to t, unless it is later already. It returns the time.
func (c *Clock) AdvanceTo(t time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = max(c.now, t)
	return c.now
}

func (c *Clock) time() time.Duration { return c.AdvanceTo(0) }

// Children holds the jobs that steps send.
type Children interface {
	Send(*client.Message) (client.MessageID, error)
	// End is like client.Client.Wait, but returns an empty Ending for a job that is open.
	End(client.MessageID) (client.JobEnd, error)
	// Cancel cancels a job that is open or dead.
	Cancel(client.MessageID)
}

// Store holds the steps of one job. It is safe for concurrent use.
type Store struct {
	Clock    *Clock
	Priority client.Priority // the job's, which its children can inherit
	// Topic and OrderKey are the job's. The key is empty unless the group lets children inherit it.
	Topic, OrderKey string
	children        Children

	mu                              sync.Mutex
	rows                            []*row
	byKey                           map[rowKey]*row
	awaited                         []*row // in the latest attempt
	retries                         retries
	steps, childRows, signals, size int
}

type rowKey struct {
	kind      protocol.StepKind
	name, key string
}

type row struct {
	client.Step
	deadline time.Duration // 0: none
	children []*row
	output   protocol.StepOutput
}

// New returns a store without steps.
func New(clock *Clock, children Children) *Store { return &Store{Clock: clock, children: children} }

// HasSteps is the value for client.Delivery.HasSteps.
func (s *Store) HasSteps() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.steps > 0 || len(s.retries.failures) > 0
}

// BeginAttempt forgets which steps the job has waited for.
func (s *Store) BeginAttempt() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaited, s.retries.isScheduled = nil, false
}

func (s *Store) isFull() bool {
	return s.steps >= protocol.MaxJobSteps || s.size >= protocol.MaxJobStepBytes
}

// List returns the steps, without the failures that are not final.
func (s *Store) List(name string) (list client.JobSteps) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.rows {
		if name == "" || r.Name == name {
			s.refresh(r)
			list.Steps = append(list.Steps, r.Step)
		}
	}
	list.Full = s.isFull()
	return list
}

// refresh updates the state of an open step. It saves no time-out.
func (s *Store) refresh(r *row) {
	if r.State != client.StepOpen {
		return
	}
	switch r.Kind {
	case client.StepSleep:
		if r.deadline <= s.Clock.time() {
			r.State = client.StepDone
		}
	case client.StepWait:
		if i := slices.IndexFunc(s.rows, func(x *row) bool { return x.Unread && x.Name == r.SignalName() }); i >= 0 {
			r.State, r.Value, r.HasValue, s.rows[i].Unread = client.StepDone, s.rows[i].Value, true, false
		}
	case client.StepGather:
		if len(s.openChildren(r)) == 0 {
			r.State = client.StepDone
		}
	case client.StepChild:
		end, err := s.children.End(r.ID)
		switch r.Ending = end.Ending; {
		case err != nil:
			r.State, r.Value = client.StepLost, []byte(err.Error())
		case end.Ending == client.EndingDone:
			r.State, r.Value, r.HasValue = client.StepDone, end.Result, end.HasResult
			s.size += len(end.Result)
		case end.Ending != "":
			r.State, r.Value = client.StepFailed, []byte(end.Error)
		}
	}
}

func (s *Store) openChildren(gather *row) (open []*row) {
	for _, c := range gather.children {
		if s.refresh(c); c.State == client.StepOpen {
			open = append(open, c)
		}
	}
	return open
}

func (s *Store) isOverdue(r *row) bool {
	return r.State == client.StepOpen && r.deadline != 0 && r.deadline <= s.Clock.time()
}

var kindOfOp = [...]protocol.StepKind{
	protocol.SaveValue: protocol.StepRun, protocol.StartSleep: protocol.StepSleep, protocol.AwaitSignal: protocol.StepWait,
	protocol.SendChild: protocol.StepSend, protocol.BeginGather: protocol.StepGather, protocol.AddChild: protocol.StepChild,
	protocol.AwaitChildren: protocol.StepGather, protocol.CloseChild: protocol.StepChild,
	protocol.SaveFailure: protocol.StepRun, protocol.AwaitSignalKeepOpen: protocol.StepWait,
}

// Change applies valid changes as the broker does.
func (s *Store) Change(changes []plumbing.StepChange) (results []protocol.StepResult, full bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, x := range changes {
		switch x.Op {
		case protocol.ScheduleRetry:
			s.retries.schedule(x.Name, int(x.Value[0]))
			results = append(results, protocol.StepResult{State: protocol.StepFailed, Added: true})
			continue
		case protocol.AwaitOnly, protocol.AwaitAlso:
			results = append(results, s.await(x))
			continue
		case protocol.NoteFailure, protocol.MarkUncaught, protocol.RestoreFailures: // a test has no operator
			results = append(results, protocol.StepResult{State: protocol.StepDone})
			continue
		}
		key := rowKey{kind: kindOfOp[x.Op], name: x.Name}
		if key.kind == protocol.StepChild {
			key.key = x.Key
		}
		r, exists := s.byKey[key]
		if !exists {
			if r, err = s.add(key, x); err != nil {
				return nil, false, err
			}
			s.retries.noteNewStep(x.Name)
		}
		switch x.Op {
		case protocol.StartSleep, protocol.AwaitSignal, protocol.AwaitSignalKeepOpen, protocol.AwaitChildren:
			if s.refresh(r); s.isOverdue(r) {
				s.cancelChildren(r, protocol.StepTimedOut)
				r.State = client.StepTimedOut
			}
			if r.State == client.StepOpen {
				s.awaited = append(s.awaited, r)
			}
		case protocol.CloseChild:
			if r.State == client.StepFailed {
				s.children.Cancel(r.ID)
				r.State = client.StepClosed
			}
		}
		results = append(results, protocol.StepResult{State: protocol.StepState(r.State), Added: !exists, MessageID: r.ID})
	}
	return results, s.isFull(), nil
}

func (s *Store) add(key rowKey, x plumbing.StepChange) (r *row, err error) {
	gather := s.byKey[rowKey{protocol.StepGather, x.Name, ""}]
	switch {
	case !x.Op.AddsStep(), x.Op == protocol.AddChild && gather == nil:
		return nil, fmt.Errorf("%w: the job has no such step %q", client.ErrInvalid, x.Name)
	case x.Op == protocol.AddChild && s.childRows == protocol.MaxJobChildren:
		return nil, fmt.Errorf("%w: the job has awaited %d children, which is the limit", client.ErrTooLarge, s.childRows)
	}
	var id client.MessageID
	if x.Child != nil {
		child := *x.Child
		if x.InheritPriority && child.OrderKey == "" {
			child.Priority = s.Priority
		}
		if x.InheritOrderKey && child.Topic == s.Topic {
			child.OrderKey = s.OrderKey
		}
		if id, err = s.children.Send(&child); err != nil {
			return nil, err
		}
	}
	r = s.insert(key, x.Value)
	r.output = x.Output
	r.ID, r.Key, r.Duration, r.KeepOpen = id, x.Key, x.Duration, x.Op == protocol.AwaitSignalKeepOpen
	if x.Op == protocol.SaveFailure {
		r.State, r.HasValue = client.StepClosed, false
	} else if x.Op != protocol.SaveValue && x.Op != protocol.SendChild {
		r.State, r.HasValue = client.StepOpen, false
		if x.Duration > 0 {
			r.deadline = s.Clock.time() + x.Duration
		}
	}
	if x.Op == protocol.AddChild {
		gather.children, gather.State = append(gather.children, r), client.StepOpen
		s.childRows++
	} else {
		s.steps++
	}
	return r, nil
}

func (s *Store) insert(key rowKey, value []byte) *row {
	r := &row{Step: client.Step{
		Kind: client.StepKind(key.kind), Name: key.name, Key: key.key, State: client.StepDone, HasValue: true, Value: slices.Clone(value),
	}}
	if s.byKey == nil {
		s.byKey = map[rowKey]*row{}
	}
	s.rows, s.byKey[key], s.size = append(s.rows, r), r, s.size+len(value)
	return r
}

func (s *Store) cancelChildren(gather *row, state protocol.StepState) {
	for _, c := range gather.children {
		if s.refresh(c); c.State == client.StepOpen || c.State == client.StepFailed {
			s.children.Cancel(c.ID)
			c.State = client.StepState(state)
		}
	}
}

// CancelChildren cancels the open and the dead children of a job that has finished.
func (s *Store) CancelChildren() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.rows {
		s.cancelChildren(r, protocol.StepClosed)
	}
}

// Signal implements client.Client.SignalWithKey for a job that is open or dead.
func (s *Store) Signal(name, signalKey string, value []byte) (duplicate bool, err error) {
	if err := protocol.CheckStepName(name); err != nil {
		return false, fmt.Errorf("%w: %w", client.ErrInvalid, err)
	}
	if len(signalKey) > protocol.MaxFieldBytes {
		return false, fmt.Errorf("%w: the signal's key has more than %d bytes", client.ErrInvalid, protocol.MaxFieldBytes)
	}
	if len(value) > protocol.MaxStepValueBytes {
		return false, fmt.Errorf("%w: the signal has %d bytes, but the limit is %d", client.ErrTooLarge, len(value), protocol.MaxStepValueBytes)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	key := rowKey{protocol.StepSignal, name, signalKey}
	if earlier := s.byKey[key]; earlier != nil && !jsonvalue.Equal(earlier.Value, value) {
		return true, client.ErrSignalDiffers
	} else if earlier != nil {
		return true, nil
	}
	wait := new(row)
	for _, r := range s.rows {
		if r.Kind == client.StepWait && r.SignalName() == name {
			wait = r
		}
	}
	if s.isOverdue(wait) {
		wait.State = client.StepTimedOut
	}
	if wait.State == client.StepTimedOut && !wait.KeepOpen {
		return false, client.ErrSignalTooLate
	}
	if s.signals == protocol.MaxJobSteps/10 {
		return false, fmt.Errorf("%w: the job has %d signals, which is the limit", client.ErrTooLarge, s.signals)
	}
	s.signals++
	s.insert(key, value).Unread = true
	s.refresh(wait)
	return false, nil
}
