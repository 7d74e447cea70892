package node

import (
	"cmp"
	"errors"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// A message id contains the log position of the message's first record, or of its row in a block. A forged id can point
// into a body in which a producer has embedded a fake record, so a record counts only if the queue index or the delay
// index points back to it. If that part of the log was deleted, the copies that retention has made are searched.

// FindMessageThen has a worker find a message and call then, without the lock, to build the answer. unknown is the
// answer for a unique key that the topic does not remember.
func (rd *Reader) FindMessageThen(o *request.Request, r *protocol.FindMessageRequest, unknown protocol.Body, then func(codec.MessageID, *FoundMessage) (protocol.Body, error)) {
	id, hint := codec.MessageID(r.MessageID), FoundMessage{Handle: codec.DelayHandle(r.Handle)}
	if len(r.UniqueKey) > 0 {
		slot, ok := rd.Topic(o, r.Topic)
		if !ok {
			return
		}
		if id, hint, ok = rd.MessageOfKey(rd.State.Topics.At(slot).ID, r.UniqueKey); !ok {
			o.Reply(unknown)
			return
		}
	}
	l := &Lookup{ID: id, Client: o.Client, Found: hint}
	_, position := id.Birth()
	op := o.Code
	o.Client.Defer(o, request.Job{
		Workers: &rd.FindWorkers,
		Lane:    1 + uint32(position/rd.Journal.SegmentBytes()),
		Prepare: func(resume func()) bool { return rd.Locate(l, resume) },
		Answer: func() (protocol.Body, error) {
			if l.Err != nil {
				return nil, refusalOfSearch(op, l.Err)
			}
			return then(id, &l.Found)
		},
	})
}

// refusalOfSearch returns the answer to a request whose search has failed with err. FIND_MESSAGE reports the limit of
// the search as LIMIT_EXCEEDED, because released clients then look for the message elsewhere.
func refusalOfSearch(op protocol.Opcode, err error) error {
	if why, ok := errors.AsType[*protocol.RequestError](err); ok && why.Status == protocol.HandleNotFound && op == protocol.OpFindMessage {
		return request.Refusal(protocol.LimitExceeded, 0, why.Message)
	}
	return err
}

// FoundMessage is the result of a search for a message.
type FoundMessage struct {
	state.MessageName
	State   protocol.MessageState
	tagHash uint64
	BornMs  int64
	DueMs   uint64            // by the wall clock, while it is delayed
	Handle  codec.DelayHandle // while it is delayed
	// Trimmed is set, with the state MessageUnknown, if the record names a place that its queue no longer has. Nothing
	// can confirm such a record, so it may be forged.
	Trimmed bool
	// Replaced is set, with the state MessageTakenBack, if the message is known to have been replaced.
	Replaced bool
}

// HasTag reports whether the message has a tag.
func (m *FoundMessage) HasTag(tag string) bool { return m.tagHash == codec.TagHash(tag) }

// findBriefly sets the result of l, or returns false if that needs a scan. It and the functions below run without the
// lock.
func (rd *Reader) findBriefly(l *Lookup) (done bool) {
	if l.Found.State != protocol.MessageQueued && rd.OriginIsDeleted(l.ID) {
		if m, ok := rd.placeOfJobWithSteps(l.ID); ok {
			l.Found = FoundMessage{State: protocol.MessageQueued, MessageName: m}
		}
	}
	if l.Found.State == protocol.MessageQueued {
		switch head, err := rd.Messages.Head(l.Found.MessageName, consumequeue.Entry{}, 0); {
		case err == nil:
			l.Found.tagHash, l.Found.BornMs, l.Err = head.Entry.TagHash, head.Header.Born(), nil
			return true
		case errors.Is(err, stored.ErrGone): // its record may still be there, and tell where it was
			if l.Found, _, _ = rd.findAtOrigin(l.ID); !l.Found.Trimmed {
				l.Found = FoundMessage{}
			}
			l.Err = nil
			return true
		case stored.AwaitsRepair(err): // its id may still lead to its record
			l.skipped = err
		default:
			l.Err = err
			return true
		}
	}
	if rd.OriginIsDeleted(l.ID) {
		return false
	}
	found, delayed, err := rd.findAtOrigin(l.ID)
	if delayed {
		q := scheduler.Query{ID: l.ID, Handle: l.Found.Handle}
		if !rd.node.Delays.SearchBriefly(rd.Ctx, &q) {
			return false
		}
		found, err = rd.foundDelayed(&q)
	}
	if errors.Is(err, mmaplog.ErrRemoved) { // retention may just have copied the message
		return false
	}
	if l.Found, l.Err = found, err; err == nil && found.State == protocol.MessageUnknown {
		l.Err = l.skipped
	}
	return true
}

// OriginIsDeleted reports whether retention has deleted the first record of a message.
func (rd *Reader) OriginIsDeleted(id codec.MessageID) bool {
	_, position := id.Birth()
	return position < rd.Log.First()
}

// findAtOrigin reads the first record of a message. If that is a DELAYED record, it only sets delayed.
func (rd *Reader) findAtOrigin(id codec.MessageID) (found FoundMessage, delayed bool, err error) {
	_, position := id.Birth()
	var raw [codec.HeaderBytes + max(codec.MessageAssignedBytes, codec.DelayedAssignedBytes)]byte
	end := rd.Log.Appended()
	if position%codec.Align != 0 || position >= end {
		return found, false, nil
	}
	head := raw[:min(uint64(len(raw)), end-position, rd.Log.SegmentEnd(position)-position)]
	if err := rd.Messages.HeadAt(head, position); err != nil {
		return found, false, err
	}
	h := codec.ParseHeader(raw[:])
	if h.Position == position && h.Type == codec.TypeDelayed {
		return found, codec.ParseDelayedPlace(raw[codec.HeaderBytes:]).ID == id, nil
	}
	p := codec.ParseMessagePlace(raw[codec.HeaderBytes:])
	if h.Position != position || h.Type != codec.TypeMessage || p.ID != id {
		member, err := rd.Messages.MemberAt(position)
		if member == nil {
			return found, false, err
		}
		h, p = codec.ParseHeader(member), codec.ParseMessagePlace(member[codec.HeaderBytes:])
	}
	if p.ID != id {
		return found, false, nil
	}
	name := state.MessageName{Topic: p.Topic, Queue: p.Queue, Offset: p.Offset}
	found, err = rd.confirm(FoundMessage{MessageName: name, tagHash: p.TagHash, BornMs: h.Born()}, id, position)
	return found, false, err
}

// findDelayed searches all delayed messages and their deliveries.
func (rd *Reader) findDelayed(lookups []*Lookup) {
	queries := make([]*scheduler.Query, len(lookups))
	for i, l := range lookups {
		queries[i] = &scheduler.Query{ID: l.ID, Handle: l.Found.Handle}
	}
	rd.node.Delays.SearchAll(rd.Ctx, queries)
	for i, l := range lookups {
		l.Found, l.Err = rd.foundDelayed(queries[i])
	}
}

// foundDelayed converts the result of a search for a delayed message.
func (rd *Reader) foundDelayed(q *scheduler.Query) (found FoundMessage, err error) {
	if q.Err != nil {
		return found, q.Err
	}
	w, p := &q.Found, &q.Found.Place
	found = FoundMessage{MessageName: state.MessageName{Topic: p.Topic, Queue: p.Queue, Offset: w.Offset}, tagHash: p.TagHash, BornMs: w.BornMs}
	switch w.Status {
	case protocol.OK:
		found.State, found.DueMs, found.Handle = protocol.MessageDelayed, uint64(w.DueMs), p.Handle()
	case protocol.NotPending:
		found.State, found.Replaced = protocol.MessageTakenBack, w.Replaced
	case protocol.AlreadyDelivered:
		return rd.confirm(found, q.ID, w.Position)
	default:
		return FoundMessage{}, nil
	}
	return found, nil
}

// confirm returns m with the state MessageQueued if the queue index has it at a log position. If the topic's limits
// removed the message while it was leased, its copy is checked instead. A lost or wrong entry refutes nothing, and a
// producer cannot foresee it, so the record counts until the entry is repaired.
func (rd *Reader) confirm(m FoundMessage, id codec.MessageID, position uint64) (FoundMessage, error) {
	var entry [1]consumequeue.Entry
	n, err := rd.Index.Read(m.Topic, m.Queue, m.Offset, entry[:])
	if _, removed := errors.AsType[*consumequeue.RemovedError](err); removed {
		head, err := rd.Messages.Head(m.MessageName, consumequeue.Entry{}, 0)
		if err != nil && !errors.Is(err, stored.ErrGone) {
			return FoundMessage{}, err
		}
		if err != nil || head.ID() != id {
			m.Trimmed = true
			return m, nil
		}
	} else if n != 1 {
		return FoundMessage{}, err
	} else if entry[0].Written() && entry[0].Position != position { // either the id is forged or the entry is wrong
		switch head, err := rd.Messages.Head(m.MessageName, entry[0], 0); {
		case err == nil && head.ID() == id: // a copy confirms the record
		case !errors.Is(err, stored.ErrLater):
			return FoundMessage{}, nil
		case !stored.AwaitsRepair(err):
			return FoundMessage{}, err
		}
	}
	m.State = protocol.MessageQueued
	return m, nil
}

// copiesPage is how many copies one hold of the lock looks up.
const copiesPage = 1000

// maxFailedCopies ends a search during an outage of the disk, in which every read would ask the other nodes.
const maxFailedCopies = 100

// findAmongCopies searches the copies that retention has made, and returns the lookups that it has not answered.
func (rd *Reader) findAmongCopies(lookups []*Lookup) (rest []*Lookup) {
	open := map[codec.MessageID][]*Lookup{}
	for _, l := range lookups {
		if rd.OriginIsDeleted(l.ID) {
			open[l.ID] = append(open[l.ID], l)
		} else {
			rest = append(rest, l)
		}
	}
	var skipped error
	failures := 0
	for from := uint64(0); len(open) > 0 && rd.Ctx.Err() == nil; {
		page := func() []state.CopiedMessage {
			rd.Lock()
			defer rd.Unlock()
			return rd.State.Topics.CopiesFrom(from, copiesPage)
		}()
		// A message that is copied again meanwhile is followed by Head, or appears in a later page.
		for _, m := range page {
			from = m.Entry.Position + 1
			if failures == maxFailedCopies {
				break
			}
			head, err := rd.Messages.Head(m.MessageName, m.Entry, 0)
			if errors.Is(err, stored.ErrLater) {
				skipped = err
				failures++
			}
			if err != nil {
				continue
			}
			for _, l := range open[head.ID()] {
				l.Found = FoundMessage{MessageName: m.MessageName, State: protocol.MessageQueued, tagHash: head.Entry.TagHash, BornMs: head.Header.Born()}
				l.Err = nil
			}
			delete(open, head.ID())
		}
		if len(page) < copiesPage || failures == maxFailedCopies {
			break
		}
	}
	for _, same := range open {
		for _, l := range same {
			l.skipped = cmp.Or(skipped, l.skipped)
		}
		rest = append(rest, same...)
	}
	return rest
}
