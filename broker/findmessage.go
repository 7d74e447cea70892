package broker

import (
	"errors"
	"sync/atomic"

	"github.com/leasemq/leasemq/access"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/dedup"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/scheduler"
	"github.com/leasemq/leasemq/state"
)

// FIND_MESSAGE. An id names the position in the log at which its message was born. What is read there may as well be
// the inside of a body, in which a sender can put a record of its own. So it counts only if the index of the queue
// that it names points back to it, or the scheduler's index does. When that part of the log was deleted, the copies
// of messages that were still needed are looked through.

// findMessage answers what became of a message.
func (e *section) findMessage(o *op, r *protocol.FindMessageRequest) {
	user := o.user
	e.findThen(o, r, &protocol.FindMessageAnswer{}, func(id codec.MessageID, found *foundMessage) (protocol.Body, uint64) {
		return e.tellFound(id, found, user)
	})
}

// findThen finds a message and has then make the answer, which depends on everything below gate. It reads the log, so a
// worker does it. unknown is the answer for a unique key that the topic does not remember.
func (e *section) findThen(o *op, r *protocol.FindMessageRequest, unknown protocol.Body, then func(codec.MessageID, *foundMessage) (a protocol.Body, gate uint64)) {
	id, handle, known := codec.MessageID(r.MessageID), codec.DelayHandle(r.Handle), (*foundMessage)(nil)
	if len(r.UniqueKey) > 0 {
		slot, ok := e.State.Topics.Named(r.Topic)
		if !ok {
			o.refuse(protocol.TopicNotFound, 0, "no topic "+r.Topic)
			return
		}
		verdict, at := e.State.Stored.CheckKey(e.State.Topics.At(slot).ID, dedup.Hash(r.UniqueKey), e.StampMs())
		if verdict != dedup.Duplicate {
			o.body = unknown.Append(o.body[:0])
			return
		}
		id = at.ID
		if at.Queue&state.PlaceDelayed != 0 {
			handle = codec.DelayHandle(at.Offset)
		} else {
			known = &foundMessage{MessageName: state.MessageName{Topic: e.State.Topics.At(slot).ID, Queue: at.Queue, Offset: at.Offset}}
		}
	}
	if !o.beginLookup() {
		return
	}
	code, request, c := o.code, o.request, o.conn
	e.answerFrom(o, &e.finds, func() ([]byte, uint64) {
		defer c.peeks.Add(-1)
		found, err := foundMessage{}, error(nil)
		if known != nil {
			found, err = e.findAt(*known)
		} else {
			found, err = e.find(id, handle, &c.gone)
		}
		if errors.Is(err, mmaplog.ErrRemoved) { // a moment ago
			found, err = foundMessage{}, nil
		}
		if err != nil {
			status := protocol.Unreadable
			if errors.Is(err, scheduler.ErrSearchLimit) {
				status = protocol.LimitExceeded
			}
			return appendError(nil, code, request, status, &protocol.ErrorBody{Message: err.Error()}), e.log.Appended()
		}
		a, gate := then(id, &found)
		frame := protocol.BeginFrame(nil, protocol.Header{Opcode: code, Flags: protocol.FlagAnswer, RequestID: request})
		frame = a.Append(frame)
		protocol.EndFrame(frame, 0)
		return frame, gate
	})
}

// foundMessage is where a message is.
type foundMessage struct {
	state.MessageName
	state   protocol.MessageState
	tagHash uint64
	bornMs  int64
	dueMs   uint64            // by the wall clock, while it is delayed
	handle  codec.DelayHandle // while it is delayed
}

// find looks for a message by its id, and by its handle if it was delayed and that is known.
func (e *Engine) find(id codec.MessageID, handle codec.DelayHandle, gone *atomic.Bool) (found foundMessage, err error) {
	_, position := id.Birth()
	if position < e.log.First() {
		if found, err = e.findAmongCopies(id, gone); err != nil || found.state != protocol.MessageUnknown {
			return found, err
		}
		return e.findDelayed(id, handle)
	}
	var raw [codec.HeaderBytes + max(codec.MessageAssignedBytes, codec.DelayedAssignedBytes)]byte
	end := e.log.Appended()
	if position%codec.Align != 0 || position >= end || end-position < codec.HeaderBytes+codec.MessageAssignedBytes {
		return found, nil
	}
	if err := e.log.ReadAt(raw[:min(uint64(len(raw)), end-position)], position); err != nil {
		return found, err
	}
	h := codec.ParseHeader(raw[:])
	if h.Position != position {
		return found, nil
	}
	found.bornMs = h.Born()
	switch h.Type {
	case codec.TypeMessage:
		p := codec.ParseMessagePlace(raw[codec.HeaderBytes:])
		if p.ID != id {
			return foundMessage{}, nil
		}
		found.MessageName, found.tagHash = state.MessageName{Topic: p.Topic, Queue: p.Queue, Offset: p.Offset}, p.TagHash
	case codec.TypeDelayed:
		if codec.ParseDelayedPlace(raw[codec.HeaderBytes:]).ID != id {
			return foundMessage{}, nil
		}
		return e.findDelayed(id, handle)
	default:
		return foundMessage{}, nil
	}
	if ok, err := e.pointsTo(found.MessageName, id, position); !ok {
		return foundMessage{}, err
	}
	found.state = protocol.MessageQueued
	return found, nil
}

// findDelayed looks for a message that was delayed.
func (e *Engine) findDelayed(id codec.MessageID, handle codec.DelayHandle) (found foundMessage, err error) {
	w, err := e.delays.Search(e.ctx, id, handle)
	if err != nil {
		return found, err
	}
	p := &w.Place
	found = foundMessage{MessageName: state.MessageName{Topic: p.Topic, Queue: p.Queue, Offset: w.Offset}, tagHash: p.TagHash, bornMs: w.BornMs}
	switch w.Status {
	case protocol.OK:
		found.state, found.dueMs, found.handle = protocol.MessageDelayed, uint64(w.DueMs), p.Handle()
	case protocol.NotPending:
		found.state = protocol.MessageTakenBack
	case protocol.AlreadyDelivered:
		if ok, err := e.pointsTo(found.MessageName, id, w.Position); !ok {
			return foundMessage{}, err
		}
		found.state = protocol.MessageQueued
	default:
		return foundMessage{}, nil
	}
	return found, nil
}

// pointsTo tells whether the index of a queue has a message at a position of the log. One that the limits of its topic
// have removed while somebody held it has a copy instead.
func (e *Engine) pointsTo(m state.MessageName, id codec.MessageID, position uint64) (bool, error) {
	var entry [1]consumequeue.Entry
	n, err := e.index.Read(m.Topic, m.Queue, m.Offset, entry[:])
	if _, removed := errors.AsType[*consumequeue.RemovedError](err); removed {
		at, copied := e.copyOf(m.Topic, m.Queue, m.Offset)
		var raw [codec.HeaderBytes + codec.MessageAssignedBytes]byte
		return copied && e.log.ReadAt(raw[:], at.Position) == nil && codec.ParseMessagePlace(raw[codec.HeaderBytes:]).ID == id, nil
	}
	return n == 1 && entry[0].Position == position, err
}

// copiesPage is how many copies one hold of the lock looks up.
const copiesPage = 1000

// findAt completes what is known of a message that has its place in a queue.
func (e *Engine) findAt(found foundMessage) (foundMessage, error) {
	entry, copied := e.copyOf(found.Topic, found.Queue, found.Offset)
	if !copied {
		var one [1]consumequeue.Entry
		n, err := e.index.Read(found.Topic, found.Queue, found.Offset, one[:])
		if _, removed := errors.AsType[*consumequeue.RemovedError](err); removed || err == nil && n == 0 {
			return foundMessage{}, nil
		}
		if err != nil {
			return found, err
		}
		entry = one[0]
	}
	h, err := e.log.ReadHeader(entry.Position)
	if err != nil {
		return found, err
	}
	found.state, found.tagHash, found.bornMs = protocol.MessageQueued, entry.TagHash, h.Born()
	return found, nil
}

// findAmongCopies looks for a message among those that were copied forward, as long as somebody waits for the answer.
func (e *Engine) findAmongCopies(id codec.MessageID, gone *atomic.Bool) (found foundMessage, err error) {
	var raw [codec.HeaderBytes + codec.MessageAssignedBytes]byte
	for from := uint64(0); e.ctx.Err() == nil && !gone.Load(); {
		page := func() []state.CopiedMessage {
			sec := e.enter()
			defer sec.leave()
			return sec.State.Topics.CopiesFrom(from, copiesPage)
		}()
		for _, m := range page {
			from = m.Entry.Position + 1
			if err := e.log.ReadAt(raw[:], m.Entry.Position); err != nil {
				continue // it was copied again: the new copy lies further on
			}
			h := codec.ParseHeader(raw[:])
			if p := codec.ParseMessagePlace(raw[codec.HeaderBytes:]); h.Position == m.Entry.Position && p.ID == id {
				return foundMessage{MessageName: m.MessageName, state: protocol.MessageQueued, tagHash: p.TagHash, bornMs: h.Born()}, nil
			}
		}
		if len(page) < copiesPage {
			break
		}
	}
	return found, nil
}

// tellFound says what each group does with a message, as far as a user may see it. The answer depends on everything
// below gate.
func (e *Engine) tellFound(id codec.MessageID, found *foundMessage, user *access.User) (_ protocol.Body, gate uint64) {
	sec := e.enter()
	defer sec.leave()
	a := &protocol.FindMessageAnswer{}
	gate = e.log.Appended()
	topicSlot, ok := sec.State.Topics.WithID(found.Topic)
	if found.state == protocol.MessageUnknown || !ok || !sees(user, protocol.NamesOfTopics, sec.State.Topics.Name(topicSlot)) {
		return a, gate
	}
	*a = protocol.FindMessageAnswer{
		State: found.state, MessageID: id, Topic: sec.State.Topics.Name(topicSlot), Queue: found.Queue, Offset: found.Offset,
		BornMs: uint64(e.delay.ShownMs(found.bornMs)), DueMs: found.dueMs, Handle: uint64(found.handle),
	}
	if found.state != protocol.MessageQueued {
		return a, gate
	}
	nowMs := e.lease.Fine(e.clock.Mono())
	for _, slot := range sec.State.Leases.SubsOf(found.Topic) {
		if x := sec.inGroup(slot, found, nowMs); sees(user, protocol.NamesOfGroups, x.Group) {
			a.Groups = append(a.Groups, x)
		}
	}
	return a, gate
}

// inGroup says what the group of a subscription does with a message.
func (e *section) inGroup(slot uint32, found *foundMessage, nowMs int64) protocol.MessageInGroup {
	l := e.State.Leases.Look(slot, found.Queue, found.Offset)
	x := protocol.MessageInGroup{
		Group: e.State.Sessions.GroupName(e.State.Leases.At(slot).Group), Attempt: uint32(l.Attempts),
		Failures: l.Failures, Expiries: l.Expiries, SessionLosses: l.Losses,
	}
	if g, ok := e.State.Sessions.GroupByID(e.State.Leases.At(slot).Group); ok {
		x.PausedMs = e.pauseLeft(&g.Rules.GroupRules)
	}
	if l.Known {
		x.SinceMs = uint64(max(nowMs-l.SinceMs, 0))
	}
	switch l.Progress {
	case lease.Leased:
		x.State, x.LeftMs = protocol.GroupRunning, uint64(max(l.AtMs-nowMs, 0))
		x.Session = e.State.Sessions.SessionAt(l.Holder).ID
		x.ConsumerID, _ = e.State.Sessions.Names(l.Holder)
		x.Progress, x.ProgressMs = e.progressOf(heldMessage{x.Session, l.Token, found.Queue, found.Offset}, nowMs)
	case lease.Waiting:
		x.State, x.LeftMs = protocol.GroupWaiting, uint64(max(l.AtMs-nowMs, 0))
	case lease.Passed:
		x.State = protocol.GroupDropped
	case lease.Dead:
		x.State = protocol.GroupDead
	case lease.Settled:
		x.State = protocol.GroupSettled
	default:
		x.State = protocol.GroupWaiting
	}
	if l.Progress == lease.Settled && !l.Known && found.Offset < e.State.Leases.Position(slot, found.Queue).Start {
		x.State = protocol.GroupSkipped
	}
	if (l.Progress == lease.Settled || l.Progress == lease.NotReached) && l.Attempts == 0 && !e.State.Leases.Accepts(slot, found.tagHash) {
		x.State = protocol.GroupSkipped
	}
	return x
}
