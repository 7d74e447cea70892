package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// This file has the requests about steps. Handlers use them through package step.

// ErrSuspended is the error of a step that must wait. A handler that returns it, or wraps it, suspends its job: the lease
// ends without counting as an attempt, and the job is delivered again when the step can continue.
var ErrSuspended = errors.New("leasemq: the job is suspended")

// Step is a stored step of a job, one of its awaited children, or a signal. A lost or expired step may have no name.
type Step struct {
	Kind  StepKind
	State StepState
	Name  string
	// Key tells an awaited child from its siblings, and a signal from others of its name. For a failed function, it is the
	// name of the error's type. For a wait, see SignalName.
	Key     string
	Awaited bool // it is among the steps that the job has last waited for
	AddedAt time.Time
	EndedAt time.Time // zero while the step is open, and if the time is unknown
	// Duration is how long a function has run, the length of a sleep, or a time-out. For a child that is done, it is the
	// time until its ack.
	Duration time.Duration
	// Left is what remains of the sleep or the time-out of an open step, or the time until the next try of a function.
	Left     time.Duration
	Failures int // the failed tries of a function that will be tried again; 0 if they are unknown

	Uncaught bool // the job has not handled this step's failure, time-out or mistyped signal
	KeepOpen bool // the job accepts the signal of this wait after its time-out too
	Unread   bool // no wait has taken this signal

	// These fields describe a child. Topic is empty if it was deleted.
	ID     MessageID
	Topic  string
	Queue  int
	Offset uint64
	Ending Ending

	// HasValue says that Value is a saved value, the result of a child, a signal, or the signal that a wait has read. For a
	// failure and for a lost step, Value is the reason as text.
	HasValue   bool
	Value      []byte
	ValueBytes int // the length of the whole value, if Value was cut
}

// SignalName returns the name of the signal that a wait takes.
func (s *Step) SignalName() string { return cmp.Or(s.Key, s.Name) }

// JobSteps are the steps of a job, in the order in which they were stored.
type JobSteps struct {
	Steps    []Step
	Full     bool // the job has reached its limit of steps or of saved bytes
	Finished bool // the job has finished, and Steps are as they were then
	Rewinds  int  // how many of Steps record a retry from a step

	outputs []protocol.StepOutput // of each step, for the holder of the job; a broker of 0.12 lists none
}

// StepsOptions select the steps for Client.ListSteps.
type StepsOptions struct {
	Group, Topic string
	Queue        int
	Offset       uint64
	Name         string // only the step with this name, its children and the signals of that name; empty: all
	// MaxValueBytes cuts each value to that length. With 0, values are whole.
	MaxValueBytes int
	// Forgotten selects instead what admin.RetryFromStep would forget for the step Name.
	Forgotten bool
	// Job, if set, replaces Group, Topic, Queue and Offset. The job and its group are found as by Client.Signal.
	// A job that has not started has no steps.
	Job JobRef
}

// ListSteps returns the steps of a job. They stay for up to 24 hours after it has finished. The user needs the right to
// look at the group and the topic.
//
// Errors: ErrGroupNotFound; ErrTopicNotFound; ErrMessageNotFound, also if o.Job.Tag cannot be checked any more; ErrInvalid
// if several groups could be meant.
func (c *Client) ListSteps(ctx context.Context, o StepsOptions) (JobSteps, error) {
	if o.Job != (JobRef{}) {
		m, group, err := c.findJobWithSteps(ctx, protocol.OpListSteps, o.Job)
		if err != nil || group == "" {
			return JobSteps{}, err
		}
		o.Group, o.Topic, o.Queue, o.Offset = group, m.Topic, m.Queue, m.Offset
	}
	if o.Queue < 0 || o.Queue >= protocol.MaxQueuesPerTopic || o.MaxValueBytes < 0 {
		return JobSteps{}, invalid(protocol.OpListSteps, "invalid queue %d or value size %d", o.Queue, o.MaxValueBytes)
	}
	list, _, err := c.listSteps(ctx, &protocol.ListStepsRequest{
		Group: o.Group, Topic: o.Topic, Queue: uint16(o.Queue), Offset: o.Offset, Name: o.Name, Forgotten: o.Forgotten,
		MaxValueBytes: uint32(min(cmp.Or(o.MaxValueBytes, protocol.MaxStepValueBytes), protocol.MaxStepValueBytes)),
	})
	return list, err
}

// listSteps is Client.ListSteps for the holder of a job. name is as in StepsOptions. The list may omit
// repeated signals that no wait has read. Afterwards, the failed tries of steps no longer count for LimitRetries.
//
// Errors: those of SaveCheckpoint; ErrTooLarge if the results of its children have filled the job far beyond its limit.
func (d *Delivery) listSteps(ctx context.Context, name string) (list JobSteps, tries clienthook.StepTries, err error) {
	if d.turn == nil && d.session == nil {
		list, tries = d.offline.listSteps(name)
	} else if held, heldErr := d.heldForSteps(protocol.OpListSteps); heldErr != nil {
		err = heldErr
	} else {
		list, tries, err = held.session.client.listSteps(ctx, &protocol.ListStepsRequest{
			Group: held.session.group, Topic: d.Topic, Queue: uint16(d.Queue), Offset: d.Offset, Name: name,
			MaxValueBytes: protocol.MaxStepValueBytes, Receipt: held.Receipt,
		})
	}
	if err == nil {
		d.noteStoredOutputs(list.Steps, list.outputs, name == "")
	}
	if name == "" && tries.Excused > 0 {
		d.ensureReply().excusedFailures.Store(int32(tries.Excused))
	}
	return list, tries, err
}

func (c *Client) listSteps(ctx context.Context, r *protocol.ListStepsRequest) (list JobSteps, tries clienthook.StepTries, err error) {
	if err := r.Validate(); err != nil {
		return list, tries, refused(protocol.OpListSteps, err)
	}
	for r.WithTries = true; ; {
		var a protocol.ListStepsAnswer
		x := c.link.newCall(protocol.OpListSteps, 0, 1<<minFrameClass)
		x.frame.b, x.version3Bytes = r.Append(x.frame.b), r.WithTriesBytes()
		if err := c.link.doAliased(ctx, x, &a); err != nil {
			return JobSteps{}, tries, err
		}
		if len(r.Receipt) > 0 && a.Bytes > 2*protocol.MaxJobStepBytes { // a worker keeps all values in memory
			return JobSteps{}, tries, &StatusError{Op: Op(protocol.OpListSteps), Status: StatusTooLarge, Message: protocol.JobIsFull}
		}
		if len(a.Tries) > 0 {
			tries = clienthook.StepTries{AreCounted: true, Excused: int(a.Excused)}
		}
		if list.addPage(&a); a.Next <= r.From {
			return list, tries, nil
		}
		r.From = a.Next
	}
}

func (list *JobSteps) addPage(a *protocol.ListStepsAnswer) {
	list.Full, list.Finished, list.Steps = a.Full, a.Finished, slices.Grow(list.Steps, len(a.Rows))
	list.outputs = append(list.outputs, a.Outputs...)
	for i := range a.Rows {
		s := stepOf(&a.Rows[i])
		if i < len(a.Details) {
			x := &a.Details[i]
			if s.Uncaught, s.KeepOpen, s.Unread = x.Uncaught, x.KeepOpen, x.Unread; x.EndedMs != 0 {
				s.EndedAt = time.UnixMilli(int64(x.EndedMs))
			}
		}
		if i < len(a.Tries) && a.Tries[i].Failures > 0 {
			s.Failures, s.Left = int(a.Tries[i].Failures), time.Duration(a.Tries[i].RetryInMs)*time.Millisecond
		}
		if s.Kind == StepRewind {
			list.Rewinds++
		}
		list.Steps = append(list.Steps, s)
	}
}

func stepOf(x *protocol.StepRow) Step {
	s := Step{
		Kind: StepKind(x.Kind), State: StepState(x.State), Name: x.Name, Key: x.Key, Awaited: x.Awaited,
		Duration: time.Duration(x.Ms) * time.Millisecond, Left: time.Duration(x.LeftMs) * time.Millisecond,
		ID: x.MessageID, Topic: x.Topic, Queue: int(x.Queue), Offset: x.Offset, Ending: endingName(x.Ending),
		HasValue: x.HasValue, Value: x.Value, ValueBytes: int(x.ValueBytes),
	}
	if x.AddedMs != 0 {
		s.AddedAt = time.UnixMilli(int64(x.AddedMs))
	}
	return s
}

// changeSteps changes the steps of the job, and returns their states. full is as in JobSteps. The changes are applied in
// order, and are as durable as an ack. After an error, some of them may have taken effect, and all are safe to repeat. A
// child's topic is created if the user may do that.
//
// A new step counts as progress, and resets the job's failures for LimitRetries and IsLastAttempt.
// protocol.RestoreFailures makes Delivery.Failures count again.
//
// Errors: those of SaveCheckpoint and of Producer.Send.
func (d *Delivery) changeSteps(ctx context.Context, changes []stepChange) (results []protocol.StepResult, full bool, err error) {
	if d.turn == nil && d.session == nil {
		return d.changeStepsOffline(changes)
	}
	held, err := d.heldForSteps(protocol.OpStep)
	if err != nil {
		return nil, false, err
	}
	s := held.session
	changes = d.attachOutputs(changes, s.client.link.limits.Load().body)
	entries, err := s.client.stepEntries(d, changes)
	if d.beginAcksForSave(s) {
		defer s.client.link.wakeWriter()
	}
	for len(entries) > 0 && err == nil {
		n := 1
		for room := protocol.MaxBatchDataBytes - len(entries[0].Data); n < min(len(entries), protocol.MaxStepEntries); n++ {
			if room -= len(entries[n].Data); room < 0 {
				break
			}
		}
		var a protocol.StepAnswer
		request := &protocol.StepRequest{Session: s.id, Entries: entries[:n], Receipt: held.Receipt}
		request.InheritedKeys = d.inheritedKeys(changes[len(changes)-len(entries):][:n])
		err = s.askForSteps(ctx, request, changes[0].Output, &a)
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
	if d.run != nil {
		d.run.noteOutput(d) // it restarts ProgressTimeout, and keeps the handler's note
	}
	d.noteSteps(changes)
	d.noteSavedOutputs(changes, results)
	return results, full, nil
}

// noteSteps follows the broker in resetting the job's failures. It cannot rely on protocol.StepResult.Added, because
// that is false if the request had to be repeated.
func (d *Delivery) noteSteps(changes []stepChange) {
	for _, x := range changes {
		if x.Op.AddsStep() || x.Op == protocol.RestoreFailures {
			d.hasNewStep.Store(x.Op.AddsStep())
		}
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

func (c *Client) stepEntries(d *Delivery, changes []stepChange) ([]protocol.StepEntry, error) {
	entries := make([]protocol.StepEntry, len(changes))
	var encoder *Producer
	for i, x := range changes {
		e := &entries[i]
		*e = protocol.StepEntry{Op: x.Op, Name: x.Name, Key: x.Key, Ms: uint64(max(x.Duration, 0).Milliseconds()), Data: x.Value}
		if x.Duration%time.Millisecond > 0 {
			e.Ms++
		}
		if x.Op == protocol.RestoreFailures {
			e.Ms = uint64(d.Failures)
		}
		if x.Child != nil {
			if encoder == nil {
				encoder = &Producer{link: c.link, encodesChildren: true}
				encoder.compressor.init(CompressZstd, 0)
			}
			var err error
			if e.Data, err = encoder.encodeChild(x.Child); err != nil {
				return nil, err
			}
			if e.Topic, e.Ms = x.Child.Topic, 0; x.InheritPriority {
				e.Ms = uint64(d.Priority())
			}
		}
		if err := e.Validate(); err != nil {
			return nil, refused(protocol.OpStep, err)
		}
	}
	return entries, nil
}

// inheritedKeys returns protocol.StepRequest.InheritedKeys for changes. Only the broker knows whether the group's rules
// let a child inherit.
func (d *Delivery) inheritedKeys(changes []stepChange) (keys []string) {
	key := d.OrderKey()
	for i, x := range changes {
		if key != "" && x.InheritOrderKey && x.Child.Topic == d.Topic {
			if keys == nil {
				keys = make([]string, len(changes))
			}
			keys[i] = key
		}
	}
	return keys
}

func (p *Producer) encodeChild(m *Message) ([]byte, error) {
	queue, err := m.queue()
	if err != nil || queue != protocol.AnyQueue || m.UniqueKey != "" || m.Delay != 0 || m.DelayLevel != 0 || !m.DeliverAt.IsZero() {
		return nil, invalid(protocol.OpStep, "a child cannot have a delay, a unique key or a queue: "+
			"its step already sends it only once, and the parent can sleep before that step")
	}
	var x codec.Message
	if err := p.stored(&x, m.Topic, m, new(compressionBuffer)); err != nil {
		return nil, err
	}
	payload, err := x.Append(nil)
	if err != nil {
		return nil, refused(protocol.OpStep, err)
	}
	return payload, nil
}

// forceOutcome makes a Consumer treat this attempt as if its handler had returned err, whatever it does return. It is for
// libraries whose errors a handler or middleware must not be able to swallow. The latest call counts, and err must not
// be nil.
func (d *Delivery) forceOutcome(err error) {
	r := d.ensureReply()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forced = err
}

// forcedOutcome returns the error of forceOutcome, or nil.
func (d *Delivery) forcedOutcome() error {
	r := d.reply.Load()
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.forced
}

func (d *Delivery) followLastTries(isLastTry func() (isLast, ok bool)) {
	r := d.ensureReply()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.isLastTry = isLastTry
}

// isLastTry reports whether the running steps have no retry left. ok is false if no step is running.
func (d *Delivery) isLastTry() (isLast, ok bool) {
	r := d.reply.Load()
	if r == nil {
		return false, false
	}
	r.mu.Lock()
	isLastTry := r.isLastTry
	r.mu.Unlock()
	if isLastTry == nil {
		return false, false
	}
	return isLastTry()
}
