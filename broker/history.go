package broker

import (
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/history"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// showAttempts tells how attempts at a message have ended. It reads the log, so a worker does it.
func (e *section) showAttempts(o *op, r *protocol.ShowAttemptsRequest) {
	sub, ok := e.subscription(o, r.Group, r.Topic)
	if !ok || !e.hasQueue(o, &sub, r.Queue) {
		return
	}
	m := history.Message{Sub: sub.ID, Queue: r.Queue, Offset: r.Offset}
	e.answerReading(o, func() (protocol.Body, error) {
		attempts, checkpoint, err := e.historyOf(m)
		a := &protocol.ShowAttemptsAnswer{Checkpoint: checkpoint}
		for i := range attempts {
			x := &attempts[i]
			a.Attempts = append(a.Attempts, protocol.Attempt{
				End: protocol.AttemptEnd(x.End), Number: x.Number, RanMs: x.RanMs, EndedMs: uint64(e.delay.ShownMs(x.EndedMs)),
				Session: x.Session, ConsumerID: string(x.Consumer), Error: string(x.Error),
			})
		}
		return a, err
	})
}

// historyOf reads what is kept of a message that is not settled. What was moved meanwhile is looked for again.
func (e *Engine) historyOf(m history.Message) (attempts []codec.Attempt, checkpoint []byte, err error) {
	reader := history.Reader{Log: e.log}
	for range 3 {
		note := func() (n lease.Note) {
			sec := e.enter()
			defer sec.leave()
			if slot, ok := sec.State.Leases.SlotOf(m.Sub); ok {
				n = sec.State.Leases.NoteAt(slot, m.Queue, m.Offset)
			}
			return n
		}()
		var noCheckpoint error
		attempts, err = reader.Newest(m, note.Newest, codec.MaxAttempts)
		checkpoint, noCheckpoint = reader.Checkpoint(note.Checkpoint)
		err = errors.Join(err, noCheckpoint)
		if !errors.Is(err, mmaplog.ErrRemoved) {
			break
		}
	}
	if errors.Is(err, mmaplog.ErrRemoved) { // a hard limit of the log took it
		err = nil
	}
	return attempts, checkpoint, err
}

// subscription finds the subscription that a request names, or refuses the request.
func (e *section) subscription(o *op, group, topic string) (sub lease.Sub, ok bool) {
	g, ok := e.State.Sessions.GroupNamed(group)
	if !ok {
		o.refuse(protocol.GroupNotFound, 0, "no group "+group)
		return sub, false
	}
	slot, ok := e.State.Topics.Named(topic)
	if !ok {
		o.refuse(protocol.TopicNotFound, 0, "no topic "+topic)
		return sub, false
	}
	if sub, ok = e.State.Leases.Find(g.ID, e.State.Topics.At(slot).ID); !ok {
		o.refuse(protocol.TopicNotFound, 0, "the group "+group+" does not read the topic "+topic)
	}
	return sub, ok
}

// hasQueue tells whether a subscription has a queue, or refuses the request.
func (e *section) hasQueue(o *op, sub *lease.Sub, queue uint16) bool {
	n := e.State.Leases.Queues(sub.Slot)
	if int(queue) >= n {
		o.refuse(protocol.Invalid, uint64(n-1), noQueue(int(queue), n))
	}
	return int(queue) < n
}

// answerReading has a worker make the body of an answer that takes reading the log.
func (e *section) answerReading(o *op, read func() (protocol.Body, error)) {
	e.answerReadingWith(o, &e.peeks, read)
}

// answerReadingWith is answerReading with other workers. Without a body the answer is empty.
func (e *section) answerReadingWith(o *op, w *workers, read func() (protocol.Body, error)) {
	if !o.beginLookup() {
		return
	}
	c, code, request := o.conn, o.code, o.request
	e.answerFrom(o, w, func() ([]byte, uint64) {
		defer c.peeks.Add(-1)
		if c.gone.Load() {
			return nil, 0
		}
		body, err := read()
		gate := e.log.Appended() // it may have come upon what is newer than the request
		if refused, ok := errors.AsType[*protocol.RequestError](err); ok {
			status, why := protocol.Refusal(refused)
			return appendError(nil, code, request, status, &why), gate
		}
		if err != nil {
			return appendError(nil, code, request, protocol.Unreadable, &protocol.ErrorBody{Message: err.Error()}), gate
		}
		frame := protocol.BeginFrame(nil, protocol.Header{Opcode: code, Flags: protocol.FlagAnswer, RequestID: request})
		if body != nil {
			frame = body.Append(frame)
		}
		protocol.EndFrame(frame, 0)
		return frame, gate
	})
}
