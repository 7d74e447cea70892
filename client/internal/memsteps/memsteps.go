// Package memsteps keeps the steps of one job in memory. It stands in for the broker in clienttest and tasktest.
package memsteps

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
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
	children Children

	mu                     sync.Mutex
	rows                   []*row
	byKey                  map[rowKey]*row
	awaited                *row // in the latest attempt
	steps, childRows, size int
}

type rowKey struct {
	kind      protocol.StepKind
	name, key string
}

type row struct {
	client.Step
	deadline time.Duration // 0: none
	children []*row
}

// New returns a store without steps.
func New(clock *Clock, children Children) *Store { return &Store{Clock: clock, children: children} }

// HasSteps is the value for client.Delivery.HasSteps.
func (s *Store) HasSteps() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.steps > 0
}

// BeginAttempt forgets which step the job has waited for.
func (s *Store) BeginAttempt() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaited = nil
}

func (s *Store) isFull() bool {
	return s.steps >= protocol.MaxJobSteps || s.size >= protocol.MaxJobStepBytes
}

// List implements client.Delivery.ListSteps.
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

// refresh updates the state of an open step. Only the job itself saves a time-out.
func (s *Store) refresh(r *row) {
	if r.State != protocol.StepOpen {
		return
	}
	switch r.Kind {
	case protocol.StepSleep:
		if r.deadline <= s.Clock.time() {
			r.State = protocol.StepDone
		}
	case protocol.StepWait:
		if s.byKey[rowKey{protocol.StepSignal, r.Name, ""}] != nil {
			r.State = protocol.StepDone
		}
	case protocol.StepGather:
		if len(s.openChildren(r)) == 0 {
			r.State = protocol.StepDone
		}
	case protocol.StepChild:
		end, err := s.children.End(r.ID)
		switch r.Ending = end.Ending; {
		case err != nil:
			r.State, r.Value = protocol.StepLost, []byte(err.Error())
		case end.Ending == client.EndingDone:
			r.State, r.Value, r.HasValue = protocol.StepDone, end.Result, end.HasResult
			s.size += len(end.Result)
		case end.Ending != "":
			r.State, r.Value = protocol.StepFailed, []byte(end.Error)
		}
	}
}

func (s *Store) openChildren(gather *row) (open []*row) {
	for _, c := range gather.children {
		if s.refresh(c); c.State == protocol.StepOpen {
			open = append(open, c)
		}
	}
	return open
}

func (s *Store) isOverdue(r *row) bool {
	return r.State == protocol.StepOpen && r.deadline != 0 && r.deadline <= s.Clock.time()
}

var kindOfOp = [...]protocol.StepKind{
	protocol.SaveValue: protocol.StepRun, protocol.StartSleep: protocol.StepSleep, protocol.AwaitSignal: protocol.StepWait,
	protocol.SendChild: protocol.StepSend, protocol.BeginGather: protocol.StepGather, protocol.AddChild: protocol.StepChild,
	protocol.AwaitChildren: protocol.StepGather, protocol.CloseChild: protocol.StepChild,
}

// Change implements client.Delivery.ChangeSteps for valid changes.
func (s *Store) Change(changes []client.StepChange) (results []protocol.StepResult, full bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, x := range changes {
		key := rowKey{kindOfOp[x.Op], x.Name, x.Key}
		r, exists := s.byKey[key]
		if !exists {
			if r, err = s.add(key, x); err != nil {
				return nil, false, err
			}
		}
		switch x.Op {
		case protocol.StartSleep, protocol.AwaitSignal, protocol.AwaitChildren:
			if s.refresh(r); s.isOverdue(r) {
				s.cancelChildren(r, protocol.StepTimedOut)
				r.State = protocol.StepTimedOut
			}
			if r.State == protocol.StepOpen {
				s.awaited = r
			}
		case protocol.CloseChild:
			if r.State == protocol.StepFailed {
				s.children.Cancel(r.ID)
				r.State = protocol.StepClosed
			}
		}
		results = append(results, protocol.StepResult{State: r.State, Added: !exists, MessageID: r.ID})
	}
	return results, s.isFull(), nil
}

func (s *Store) add(key rowKey, x client.StepChange) (r *row, err error) {
	gather := s.byKey[rowKey{protocol.StepGather, x.Name, ""}]
	switch {
	case x.Op > protocol.AddChild, x.Op == protocol.AddChild && gather == nil:
		return nil, fmt.Errorf("%w: the job has no such step %q", client.ErrInvalid, x.Name)
	case x.Op == protocol.AddChild && s.childRows == protocol.MaxJobChildren:
		return nil, fmt.Errorf("%w: the job has awaited %d children, which is the limit", client.ErrTooLarge, s.childRows)
	}
	var id client.MessageID
	if x.Child != nil {
		if id, err = s.children.Send(x.Child); err != nil {
			return nil, err
		}
	}
	r = s.insert(key, x.Value)
	r.ID, r.Duration = id, x.Duration
	if x.Op != protocol.SaveValue && x.Op != protocol.SendChild {
		r.State, r.HasValue = protocol.StepOpen, false
		if x.Duration > 0 {
			r.deadline = s.Clock.time() + x.Duration
		}
	}
	if x.Op == protocol.AddChild {
		gather.children, gather.State = append(gather.children, r), protocol.StepOpen
		s.childRows++
	} else {
		s.steps++
	}
	return r, nil
}

func (s *Store) insert(key rowKey, value []byte) *row {
	r := &row{Step: client.Step{
		Kind: key.kind, Name: key.name, Key: key.key, State: protocol.StepDone, HasValue: true, Value: slices.Clone(value),
	}}
	if s.byKey == nil {
		s.byKey = map[rowKey]*row{}
	}
	s.rows, s.byKey[key], s.size = append(s.rows, r), r, s.size+len(value)
	return r
}

func (s *Store) cancelChildren(gather *row, state protocol.StepState) {
	for _, c := range gather.children {
		if s.refresh(c); c.State == protocol.StepOpen || c.State == protocol.StepFailed {
			s.children.Cancel(c.ID)
			c.State, c.Value = state, nil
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

// Signal implements client.Client.Signal for a job that is open or dead.
func (s *Store) Signal(name string, value []byte) (duplicate bool, err error) {
	if err := protocol.CheckStepName(name); err != nil {
		return false, fmt.Errorf("%w: %w", client.ErrInvalid, err)
	}
	if len(value) > protocol.MaxStepValueBytes {
		return false, fmt.Errorf("%w: the signal has %d bytes, but the limit is %d", client.ErrTooLarge, len(value), protocol.MaxStepValueBytes)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	key := rowKey{protocol.StepSignal, name, ""}
	if s.byKey[key] != nil {
		return true, nil
	}
	if wait := s.byKey[rowKey{protocol.StepWait, name, ""}]; wait != nil && wait.State == protocol.StepTimedOut {
		return false, client.ErrSignalTooLate
	}
	s.insert(key, value)
	return false, nil
}

// Waiting describes the step that has suspended a job.
type Waiting struct {
	Name     string // empty if no step of the latest attempt has waited
	IsOver   bool   // the job can resume
	Deadline time.Duration
	Children []client.MessageID // those that are open
}

// Waiting returns what the latest attempt waits for.
func (s *Store) Waiting() Waiting {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := cmp.Or(s.awaited, new(row))
	s.refresh(r)
	w := Waiting{Name: r.Name, IsOver: r.State != protocol.StepOpen || s.isOverdue(r), Deadline: r.deadline}
	for _, c := range s.openChildren(r) {
		w.Children = append(w.Children, c.ID)
	}
	return w
}
