package steps

import (
	"cmp"
	"errors"

	"github.com/leasemq/leasemq/broker/internal/leader/waits"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// page builds one answer to LIST_STEPS. The states are read under the lock, and a worker adds the names and values.
type page struct {
	*Steps
	answer   protocol.ListStepsAnswer
	sources  []source // for each row of the answer
	maxBytes int      // of one value
	reader   history.Reader
	denied   error // why the outcome of some child is hidden

	forHolder   bool
	hasRecovery bool // the client has protocol.FeatureStepRecovery
	withTries   bool
	finished    bool

	withOutput bool
	hasEmitted bool // the job is known to have had output
}

// source says where the rest of a row is.
type source struct {
	steptable.Records
	signal  steptable.Records // that a wait has read
	endedMs int64
	dead    history.Message // the child, if it is dead
	hidden  bool            // the user may not learn the outcome of the child
}

// List decides a LIST_STEPS.
func (ss *Steps) List(o *request.Request, r *protocol.ListStepsRequest) {
	if !o.Require(request.LookAtTopic(r.Topic)) {
		return
	}
	sub, ok := ss.Subscription(o, r.Group, r.Topic)
	job := codec.JobPlace{Sub: sub.ID, Queue: r.Queue, Offset: r.Offset}
	if !ok || len(r.Receipt) > 0 && !ss.isHeld(o, job, r.Receipt) {
		return
	}
	awaits := ss.table.Awaits(job)
	switch {
	case r.WithTries && o.Version < 3:
		o.Refuse(protocol.Invalid, 0, "the tries of steps need version 3 of the protocol")
		return
	case len(r.Receipt) > 0 && !r.WithTries && awaits.IsSeveral && ss.table.AwaitsOverlap(job):
		o.Refused(errAwaitsSeveral) // the worker postpones the job, which it would reject later
		return
	}
	usage := ss.table.Usage(job)
	p := &page{
		Steps: ss, answer: protocol.ListStepsAnswer{Full: usage.IsFull(), Bytes: usage.Bytes},
		maxBytes:  int(min(r.MaxValueBytes, protocol.MaxStepValueBytes)),
		reader:    history.Reader{Log: ss.Log, ReadAt: ss.Messages.ReadLog},
		forHolder: len(r.Receipt) > 0, hasRecovery: hasRecovery(o.Features),
		withTries: r.WithTries && hasRecovery(o.Features) && ss.Journal.Format() >= triesFormat,
	}
	p.prepareOutputs(r, job)
	nowMs, bytes := ss.DelayNowMs(), 0
	visit := func(s *steptable.Step) bool {
		size := s.Bytes + s.Signal.Bytes // the whole records are read, even if the value is cut
		if n := len(p.sources); n == protocol.MaxStepEntries || n > 0 && bytes+size > protocol.MaxPopBytes {
			return false
		}
		if !p.omits(s) {
			bytes += size
			p.add(s, o.User, nowMs)
		}
		return true
	}
	q := steptable.Query{Name: r.Name, Forgotten: r.Forgotten, From: r.From}
	if p.finished = p.hasRecovery && !p.forHolder && ss.table.HasFinished(job); p.finished {
		p.answer.Next = ss.table.ListFinished(job, q, visit)
	} else {
		p.answer.Next = ss.table.List(job, q, nowMs, visit)
	}
	if ss.EntriesHandled += len(p.sources); len(p.answer.Tries) > 0 {
		p.answer.Excused = awaits.Excused
	}
	if p.forHolder && o.Refused(p.denied) { // the job must not continue as if a child had returned nothing
		return
	}
	o.Client.Defer(o, request.Job{Workers: &ss.Workers, Lane: sub.Group, Bytes: bytes, Answer: p.fill})
}

// isHeld reports whether a receipt is that of a job's current lease, and refuses the request if not. A former holder
// must not learn that a job has no steps, which may be so because the job has finished.
func (ss *Steps) isHeld(o *request.Request, job codec.JobPlace, receipt []byte) bool {
	var r lease.Receipt
	if !ss.Key.Parse(receipt, &r) || r.Queue != job.Queue || r.Offset != job.Offset {
		o.Refuse(protocol.InvalidReceipt, 0, "the receipt is not that of the job")
		return false
	}
	v := lease.Verdict{Status: protocol.Stale, Reason: protocol.ReasonReset}
	if r.Sub == job.Sub {
		v = ss.State.Leases.CheckHeld(&r)
	}
	if !v.Apply {
		RefuseLease(o, v.Status, v.Reason)
	}
	return v.Apply
}

// RefuseLease refuses a request about steps whose lease is no longer valid.
func RefuseLease(o *request.Request, status protocol.Status, reason protocol.Reason) {
	o.Refuse(status, 0, "the job is no longer leased with this receipt")
	o.Why.Reason = reason
}

// omits reports whether the page leaves a step out. Workers of 0.6 pair waits and signals by name, so the holder of a job
// gets no unread signal that it could take for the value of a wait.
func (p *page) omits(s *steptable.Step) bool {
	return p.forHolder && (s.IsNote() && !p.withTries || s.Unread && !s.Early)
}

func (p *page) add(s *steptable.Step, user *access.User, nowMs int64) {
	row := protocol.StepRow{
		Kind: s.Kind, State: s.State, Awaited: s.Awaited, MessageID: s.ChildID, Queue: s.Child.Queue, Offset: s.Child.Offset,
		Ending: s.Ending,
	}
	if s.State == protocol.StepOpen && s.DeadlineMs != 0 {
		row.LeftMs = uint64(max(s.DeadlineMs-nowMs, 1))
	}
	if p.withTries {
		var tries protocol.StepTries
		if s.IsNote() {
			tries = protocol.StepTries{Failures: s.Failures, RetryInMs: uint64(max(s.DeadlineMs-nowMs, 0))}
		}
		p.answer.Tries = append(p.answer.Tries, tries)
	}
	from := source{Records: s.Records, endedMs: s.EndedMs}
	if p.hasRecovery {
		from.signal = s.Signal
		p.answer.Details = append(p.answer.Details, protocol.StepDetail{Uncaught: s.Uncaught, KeepOpen: s.KeepOpen, Unread: s.Unread})
		p.answer.Finished = p.finished
	}
	if slot, ok := p.State.Topics.WithID(s.Child.Topic); ok {
		row.Topic = p.State.Topics.Name(slot)
	}
	if s.Kind == protocol.StepChild && row.Topic != "" {
		if err := checkRightsToAwait(user, row.Topic); err != nil {
			from.hidden, p.denied = true, err
		}
	}
	if s.State == protocol.StepFailed && s.Ending == protocol.EndingDead {
		sub, _ := p.State.OwnSubscription(s.Child.Topic)
		from.dead = history.Message{Sub: sub.ID, Queue: s.Child.Queue, Offset: s.Child.Offset}
	}
	p.answer.Rows, p.sources = append(p.answer.Rows, row), append(p.sources, from)
}

// fill completes the rows from the log. It runs without the lock.
func (p *page) fill() (protocol.Body, error) {
	for i := range p.sources {
		row, from := &p.answer.Rows[i], &p.sources[i]
		if err := p.fillRow(row, from); err != nil {
			return nil, err
		}
		row.ValueBytes, row.Value = uint32(len(row.Value)), row.Value[:min(len(row.Value), p.maxBytes)]
		if p.hasRecovery && from.endedMs != 0 {
			p.answer.Details[i].EndedMs = uint64(p.Delay.ShownMs(from.endedMs))
		}
	}
	return &p.answer, nil
}

// fillRow completes a row and from.endedMs. It returns an error only if the step may be readable later.
func (p *page) fillRow(row *protocol.StepRow, from *source) error {
	rec, err := p.read(from.Records)
	p.addOutput(row, &rec)
	row.Name, row.Key, row.Ms, row.Value = string(rec.Name), string(rec.Key), uint64(rec.Ms), rec.Value
	if row.Kind == protocol.StepChild || row.Kind == protocol.StepSend {
		row.Ms = 0 // it may be codec.ChildSharesKey
	}
	if rec.AddedMs != 0 {
		row.AddedMs = uint64(p.Delay.ShownMs(rec.AddedMs))
	}
	if err == nil && from.signal.Position != 0 {
		var signal codec.Step
		signal, err = p.read(from.signal)
		row.HasValue, row.Value, from.endedMs = err == nil, signal.Value, max(signal.AddedMs, rec.AddedMs)
	}
	switch _, temporary := errors.AsType[*protocol.TemporaryError](err); {
	case temporary:
		return err
	case row.Kind == protocol.StepChild && (err == nil || row.State == protocol.StepClosed && row.Name != ""):
		p.fillChild(row, from, &rec) // a failure matters more than its reason
	case p.finished && errors.Is(err, mmaplog.ErrRemoved):
		row.State, row.Value = protocol.StepExpired, nil
	case err != nil:
		row.State, row.Value = protocol.StepLost, []byte("its record is damaged, or was deleted by the log's hard limit")
	case row.Kind == protocol.StepRun, row.Kind == protocol.StepSignal:
		row.HasValue, from.endedMs = row.State == protocol.StepDone, rec.AddedMs
		if row.Kind == protocol.StepRun && !p.forHolder { // a replay needs the order in which the steps were stored
			from.endedMs = cmp.Or(rec.FailedMs(), rec.AddedMs)
		}
	case row.State == protocol.StepDone:
		from.endedMs = cmp.Or(from.endedMs, rec.AddedMs)
	}
	return nil
}

// read is like node.Reader.ReadStep. Retention does not move the steps of a finished job, and their loss is no failure.
func (p *page) read(at steptable.Records) (codec.Step, error) {
	if !p.finished {
		return p.ReadStep(&p.reader, at)
	}
	rec, err := p.reader.Step(at.Position, at.Result)
	if errors.Is(err, mmaplog.ErrRestorePending) || errors.Is(err, mmaplog.ErrClosed) {
		err = node.UnreadableNow(err)
	}
	return rec, err
}

func (p *page) fillChild(row *protocol.StepRow, from *source, rec *codec.Step) {
	switch {
	case from.hidden && row.State != protocol.StepOpen:
		row.Value = []byte(request.HiddenText)
	case row.State == protocol.StepDone:
		row.HasValue = rec.ResultKind == codec.ResultStored
		if rec.ResultKind == codec.ResultLost {
			row.State = protocol.StepLost
		}
	case row.State == protocol.StepClosed && from.Result == 0:
		row.Value = []byte("no worker had read its topic by its start deadline")
	case row.State == protocol.StepFailed:
		var h node.History
		if from.dead.Sub != 0 {
			h, _ = p.HistoryOf(from.dead) // the failure matters more than its reason
		}
		if row.Value = []byte(waits.ReasonOf(row.Ending, h.Attempts)); len(h.Attempts) > 0 {
			from.endedMs = h.Attempts[0].EndedMs
		}
	}
	if row.Ending == protocol.EndingDone {
		row.Ms = uint64(max(from.endedMs-rec.AddedMs, 0))
	}
}
