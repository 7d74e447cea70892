package node

import (
	"errors"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/state"
)

// A message id contains the log position of the message's first record. A forged id can point into a body in which a
// producer has embedded a fake record, so a record counts only if the queue index or the delay index points back to it.
// If that part of the log was deleted, the copies that retention has made are searched.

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
	client, login, needs := o.Client, o.Client.Login(), o.Needs
	o.Lookup(&rd.FindWorkers, func() (protocol.Body, error) {
		found, err := rd.Locate(id, hint, client)
		if err != nil {
			return nil, err
		}
		if err := login.Check(needs); err != nil { // the user may have lost the right during a long search
			return nil, err
		}
		return then(id, &found)
	})
}

// FoundMessage is the result of a search for a message.
type FoundMessage struct {
	state.MessageName
	State   protocol.MessageState
	tagHash uint64
	BornMs  int64
	DueMs   uint64            // by the wall clock, while it is delayed
	Handle  codec.DelayHandle // while it is delayed
}

// find searches for a message by its id, and by its delay handle if that is known. It and the functions below run
// without the lock.
func (rd *Reader) find(id codec.MessageID, handle codec.DelayHandle, client request.Client) (found FoundMessage, err error) {
	_, position := id.Birth()
	if position < rd.Log.First() {
		if found, err = rd.findAmongCopies(id, client); err != nil || found.State != protocol.MessageUnknown {
			return found, err
		}
		return rd.findDelayed(id, handle)
	}
	var raw [codec.HeaderBytes + max(codec.MessageAssignedBytes, codec.DelayedAssignedBytes)]byte
	end := rd.Log.Appended()
	if position%codec.Align != 0 || position >= end || end-position < codec.HeaderBytes+codec.MessageAssignedBytes {
		return found, nil
	}
	if err := rd.Log.ReadAt(raw[:min(uint64(len(raw)), end-position)], position); err != nil {
		return found, err
	}
	h := codec.ParseHeader(raw[:])
	if h.Position != position {
		return found, nil
	}
	found.BornMs = h.Born()
	switch h.Type {
	case codec.TypeMessage:
		p := codec.ParseMessagePlace(raw[codec.HeaderBytes:])
		if p.ID != id {
			return FoundMessage{}, nil
		}
		found.MessageName, found.tagHash = state.MessageName{Topic: p.Topic, Queue: p.Queue, Offset: p.Offset}, p.TagHash
	case codec.TypeDelayed:
		if codec.ParseDelayedPlace(raw[codec.HeaderBytes:]).ID != id {
			return FoundMessage{}, nil
		}
		return rd.findDelayed(id, handle)
	default:
		return FoundMessage{}, nil
	}
	if ok, err := rd.pointsTo(found.MessageName, id, position); !ok {
		return FoundMessage{}, err
	}
	found.State = protocol.MessageQueued
	return found, nil
}

// findDelayed searches the delay index for a message.
func (rd *Reader) findDelayed(id codec.MessageID, handle codec.DelayHandle) (found FoundMessage, err error) {
	w, err := rd.node.Delays.Search(rd.Ctx, id, handle)
	if err != nil {
		return found, err
	}
	p := &w.Place
	found = FoundMessage{MessageName: state.MessageName{Topic: p.Topic, Queue: p.Queue, Offset: w.Offset}, tagHash: p.TagHash, BornMs: w.BornMs}
	switch w.Status {
	case protocol.OK:
		found.State, found.DueMs, found.Handle = protocol.MessageDelayed, uint64(w.DueMs), p.Handle()
	case protocol.NotPending:
		found.State = protocol.MessageTakenBack
	case protocol.AlreadyDelivered:
		if ok, err := rd.pointsTo(found.MessageName, id, w.Position); !ok {
			return FoundMessage{}, err
		}
		found.State = protocol.MessageQueued
	default:
		return FoundMessage{}, nil
	}
	return found, nil
}

// pointsTo reports whether the queue index has the message at a log position. If the topic's limits removed the message
// while it was leased, its copy is checked instead.
func (rd *Reader) pointsTo(m state.MessageName, id codec.MessageID, position uint64) (bool, error) {
	var entry [1]consumequeue.Entry
	n, err := rd.Index.Read(m.Topic, m.Queue, m.Offset, entry[:])
	if _, removed := errors.AsType[*consumequeue.RemovedError](err); removed {
		at, copied := rd.CopyOf(m.Topic, m.Queue, m.Offset)
		var raw [codec.HeaderBytes + codec.MessageAssignedBytes]byte
		return copied && rd.Log.ReadAt(raw[:], at.Position) == nil && codec.ParseMessagePlace(raw[codec.HeaderBytes:]).ID == id, nil
	}
	return n == 1 && entry[0].Position == position, err
}

// copiesPage is how many copies one hold of the lock looks up.
const copiesPage = 1000

// findAt completes found, whose queue and offset are known.
func (rd *Reader) findAt(found FoundMessage) (FoundMessage, error) {
	entry, copied := rd.CopyOf(found.Topic, found.Queue, found.Offset)
	if !copied {
		var one [1]consumequeue.Entry
		n, err := rd.Index.Read(found.Topic, found.Queue, found.Offset, one[:])
		if _, removed := errors.AsType[*consumequeue.RemovedError](err); removed || err == nil && n == 0 {
			return FoundMessage{}, nil
		}
		if err != nil {
			return found, err
		}
		entry = one[0]
	}
	h, err := rd.Log.ReadHeader(entry.Position)
	if err != nil {
		return found, err
	}
	found.State, found.tagHash, found.BornMs = protocol.MessageQueued, entry.TagHash, h.Born()
	return found, nil
}

// findAmongCopies searches the copies that retention has made. It gives up when the client disconnects.
func (rd *Reader) findAmongCopies(id codec.MessageID, client request.Client) (found FoundMessage, err error) {
	var raw [codec.HeaderBytes + codec.MessageAssignedBytes]byte
	for from := uint64(0); rd.Ctx.Err() == nil && !client.Gone(); {
		page := func() []state.CopiedMessage {
			rd.Lock()
			defer rd.Unlock()
			return rd.State.Topics.CopiesFrom(from, copiesPage)
		}()
		for _, m := range page {
			from = m.Entry.Position + 1
			if err := rd.Log.ReadAt(raw[:], m.Entry.Position); err != nil {
				continue // the message was copied again, and the new copy comes later
			}
			h := codec.ParseHeader(raw[:])
			if p := codec.ParseMessagePlace(raw[codec.HeaderBytes:]); h.Position == m.Entry.Position && p.ID == id {
				return FoundMessage{MessageName: m.MessageName, State: protocol.MessageQueued, tagHash: p.TagHash, BornMs: h.Born()}, nil
			}
		}
		if len(page) < copiesPage {
			break
		}
	}
	return found, nil
}
