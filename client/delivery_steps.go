package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// This file has the requests about steps. Handlers use them through package step.

// StepKind says what a step is, and StepState how far it has come. Package protocol lists their values.
type (
	StepKind  = protocol.StepKind
	StepState = protocol.StepState
)

// ErrSuspended is the error of a step that must wait. A handler that returns it, or wraps it, suspends its job: the lease
// ends without counting as an attempt, and the job is delivered again when the step can continue.
var ErrSuspended = errors.New("leasemq: the job is suspended")

// Step is a stored step of a job, one of its awaited children, or a signal. A lost step may have no name.
type Step struct {
	Kind    StepKind
	State   StepState
	Name    string
	Key     string // tells an awaited child from its siblings
	Awaited bool   // it is the latest step that the job has waited for
	AddedAt time.Time
	// Duration is how long a function has run, the length of a sleep, or a time-out. For a child that is done, it is the
	// time until its ack.
	Duration time.Duration
	Left     time.Duration // of the sleep or the time-out of an open step; 0 if there is none

	// These fields describe a child. Topic is empty if it was deleted.
	ID     MessageID
	Topic  string
	Queue  int
	Offset uint64
	Ending Ending

	// HasValue says that Value is a saved value, a signal, or the result of a child. For a child that has failed and for a
	// lost step, Value is the reason as text.
	HasValue   bool
	Value      []byte
	ValueBytes int // the length of the whole value, if Value was cut
}

// JobSteps are the steps of a job, in the order in which they were stored.
type JobSteps struct {
	Steps []Step
	Full  bool // the job has reached its limit of steps or of saved bytes
}

// StepsOptions select the steps for Client.ListSteps.
type StepsOptions struct {
	Group, Topic string
	Queue        int
	Offset       uint64
	Name         string // only the step with this name, its children and its signal; empty: all
	// MaxValueBytes cuts each value to that length. With 0, values are whole.
	MaxValueBytes int
}

// ListSteps returns the steps of an open or dead job. A job that has finished has none. The user needs the right to look
// at the group and the topic.
//
// Errors: ErrGroupNotFound, ErrTopicNotFound; ErrUnsupported if the broker is too old for steps.
func (c *Client) ListSteps(ctx context.Context, o StepsOptions) (JobSteps, error) {
	if o.Queue < 0 || o.Queue >= protocol.MaxQueuesPerTopic || o.MaxValueBytes < 0 {
		return JobSteps{}, invalid(protocol.OpListSteps, "invalid queue %d or value size %d", o.Queue, o.MaxValueBytes)
	}
	return c.listSteps(ctx, &protocol.ListStepsRequest{
		Group: o.Group, Topic: o.Topic, Queue: uint16(o.Queue), Offset: o.Offset, Name: o.Name,
		MaxValueBytes: uint32(min(cmp.Or(o.MaxValueBytes, protocol.MaxStepValueBytes), protocol.MaxStepValueBytes)),
	})
}

// ListSteps is Client.ListSteps for the holder of a job. name is as in StepsOptions.
//
// Errors: those of SaveCheckpoint; ErrTooLarge if the results of its children have filled the job far beyond its limit.
func (d *Delivery) ListSteps(ctx context.Context, name string) (JobSteps, error) {
	if d.turn == nil && d.session == nil {
		return d.offline.listSteps(name), nil
	}
	held, err := d.heldForSteps(protocol.OpListSteps)
	if err != nil {
		return JobSteps{}, err
	}
	return held.session.client.listSteps(ctx, &protocol.ListStepsRequest{
		Group: held.session.group, Topic: d.Topic, Queue: uint16(d.Queue), Offset: d.Offset, Name: name,
		MaxValueBytes: protocol.MaxStepValueBytes, Receipt: held.Receipt,
	})
}

func (c *Client) listSteps(ctx context.Context, r *protocol.ListStepsRequest) (list JobSteps, err error) {
	if err := r.Validate(); err != nil {
		return list, refused(protocol.OpListSteps, err)
	}
	for {
		var a protocol.ListStepsAnswer
		if err := c.link.roundTripAliased(ctx, protocol.OpListSteps, r, &a); err != nil {
			return JobSteps{}, err
		}
		if len(r.Receipt) > 0 && a.Bytes > 2*protocol.MaxJobStepBytes { // a worker keeps all values in memory
			return JobSteps{}, &StatusError{Op: protocol.OpListSteps, Status: protocol.TooLarge, Message: protocol.JobIsFull}
		}
		list.Full, list.Steps = a.Full, slices.Grow(list.Steps, len(a.Rows))
		for i := range a.Rows {
			list.Steps = append(list.Steps, stepOf(&a.Rows[i]))
		}
		if a.Next <= r.From {
			return list, nil
		}
		r.From = a.Next
	}
}

func stepOf(x *protocol.StepRow) Step {
	s := Step{
		Kind: x.Kind, State: x.State, Name: x.Name, Key: x.Key, Awaited: x.Awaited,
		Duration: time.Duration(x.Ms) * time.Millisecond, Left: time.Duration(x.LeftMs) * time.Millisecond,
		ID: x.MessageID, Topic: x.Topic, Queue: int(x.Queue), Offset: x.Offset, Ending: endingName(x.Ending),
		HasValue: x.HasValue, Value: x.Value, ValueBytes: int(x.ValueBytes),
	}
	if x.AddedMs != 0 {
		s.AddedAt = time.UnixMilli(int64(x.AddedMs))
	}
	return s
}

// StepChange is one operation of Delivery.ChangeSteps. protocol.StepOp says which fields it uses.
type StepChange struct {
	Op        protocol.StepOp
	Name, Key string
	Duration  time.Duration // rounded up to milliseconds
	Value     []byte
	Child     *Message // without a delay, a unique key or a queue
}

// ChangeSteps changes the steps of the job, and returns their states. full is as in JobSteps. The changes are applied in
// order, and are as durable as an ack. After an error, some of them may have taken effect, and all are safe to repeat. A
// child's topic is created if the user may do that.
//
// A new step counts as progress, and resets the job's failures for LimitRetries and IsLastAttempt.
//
// Errors: those of SaveCheckpoint and of Producer.Send.
func (d *Delivery) ChangeSteps(ctx context.Context, changes []StepChange) (results []protocol.StepResult, full bool, err error) {
	if d.turn == nil && d.session == nil {
		return d.changeStepsOffline(changes)
	}
	held, err := d.heldForSteps(protocol.OpStep)
	if err != nil {
		return nil, false, err
	}
	s := held.session
	entries, err := s.client.stepEntries(changes)
	for len(entries) > 0 && err == nil {
		n := 1
		for room := protocol.MaxBatchDataBytes - len(entries[0].Data); n < min(len(entries), protocol.MaxStepEntries); n++ {
			if room -= len(entries[n].Data); room < 0 {
				break
			}
		}
		var a protocol.StepAnswer
		err = s.client.link.roundTrip(ctx, protocol.OpStep, protocol.FlagCreate,
			&protocol.StepRequest{Session: s.id, Entries: entries[:n], Receipt: held.Receipt}, &a)
		if err == nil && len(a.Results) != n {
			err = fmt.Errorf("leasemq: invalid answer from the broker: %d results for %d entries", len(a.Results), n)
		}
		results, full, entries = append(results, a.Results...), a.Full, entries[n:]
	}
	if err != nil {
		if s.endIfLost(err); leaseOver(err) {
			held.forget()
		}
		return nil, false, err
	}
	d.noteActive()
	d.noteSteps(changes)
	return results, full, nil
}

// noteSteps follows the broker in resetting the job's failures. It cannot rely on protocol.StepResult.Added, because
// that is false if the request had to be repeated.
func (d *Delivery) noteSteps(changes []StepChange) {
	if slices.ContainsFunc(changes, func(x StepChange) bool { return x.Op <= protocol.AddChild }) {
		d.hasNewStep.Store(true)
	}
}

// heldForSteps returns the delivery that has the job's current lease.
func (d *Delivery) heldForSteps(op protocol.Opcode) (*Delivery, error) {
	if d.turn != nil {
		return nil, notLeased(op)
	}
	held := d.held()
	return held, held.session.Err()
}

func (c *Client) stepEntries(changes []StepChange) ([]protocol.StepEntry, error) {
	entries := make([]protocol.StepEntry, len(changes))
	var encoder *Producer
	for i, x := range changes {
		e := &entries[i]
		*e = protocol.StepEntry{Op: x.Op, Name: x.Name, Key: x.Key, Ms: uint64(max(x.Duration, 0).Milliseconds()), Data: x.Value}
		if x.Duration%time.Millisecond > 0 {
			e.Ms++
		}
		if x.Child != nil {
			if encoder == nil {
				encoder = &Producer{link: c.link, compression: codec.Zstd, compressAbove: defaultCompressAbove}
			}
			var err error
			if e.Data, err = encoder.encodeChild(x.Child); err != nil {
				return nil, err
			}
			e.Topic = x.Child.Topic
		}
		if err := e.Validate(); err != nil {
			return nil, refused(protocol.OpStep, err)
		}
	}
	return entries, nil
}

func (p *Producer) encodeChild(m *Message) ([]byte, error) {
	queue, err := m.queue()
	if err != nil || queue != protocol.AnyQueue || m.UniqueKey != "" || m.Delay != 0 || m.DelayLevel != 0 || !m.DeliverAt.IsZero() {
		return nil, invalid(protocol.OpStep, "a child cannot have a delay, a unique key or a queue: "+
			"its step already sends it only once, and the parent can sleep before that step")
	}
	var x codec.Message
	if err := p.stored(&x, m); err != nil {
		return nil, err
	}
	payload, err := x.Append(nil)
	if err != nil {
		return nil, refused(protocol.OpStep, err)
	}
	return payload, nil
}

// ForceOutcome makes a Consumer treat this attempt as if its handler had returned err, whatever it does return. It is for
// libraries whose errors a handler or middleware must not be able to swallow. Only the first call counts, and err must not
// be nil.
func (d *Delivery) ForceOutcome(err error) {
	r := d.ensureReply()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.forced == nil {
		r.forced = err
	}
}

// forcedOutcome returns the error of ForceOutcome, or nil.
func (d *Delivery) forcedOutcome() error {
	r := d.reply.Load()
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.forced
}
