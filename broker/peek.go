package broker

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/state"
)

// peek reads messages without leases. Only committed ones can be seen. What there is to read is decided
// in the section, the reading is a worker's: nobody who peeks is in a hurry.
func (e *section) peek(o *op, r *protocol.PeekRequest) {
	slot, ok := e.State.Topics.Named(r.Topic)
	if !ok {
		o.refuse(protocol.TopicNotFound, 0, "no topic "+r.Topic)
		return
	}
	if r.Queue >= e.State.Topics.At(slot).Queues {
		o.refuse(protocol.Invalid, uint64(e.State.Topics.At(slot).Queues-1), noQueue(int(r.Queue), int(e.State.Topics.At(slot).Queues)))
		return
	}
	e.dispatchTo(e.journal.Stable())
	visible := e.queueRun[e.State.Topics.QueuesOf(slot)[r.Queue]].visible
	topicID := e.State.Topics.At(slot).ID
	begin := e.State.Topics.Queue(e.State.Topics.QueuesOf(slot)[r.Queue]).Begin
	if !o.beginLookup() {
		return
	}
	code, request, gate, c := o.code, o.request, e.log.Appended(), o.conn
	most, maxBytes := int(r.Max), c.peekBytes()
	queue, offset := r.Queue, max(r.Offset, begin)
	if offset >= visible {
		maxBytes = 0 // it only asks whether the topic is there, as consumers do
	}
	e.answerOfSize(o, &e.peeks, maxBytes, func() ([]byte, uint64) {
		defer c.peeks.Add(-1)
		if c.gone.Load() {
			return nil, 0
		}
		return e.readPeek(code, request, topicID, queue, offset, begin, visible, most, maxBytes), gate
	})
}

// peekBytes is the most bytes of records that an answer to PEEK has, unless one alone has more.
func (c *connState) peekBytes() int {
	if c.congested() {
		return c.congestedBytes()
	}
	return protocol.MaxPopBytes
}

// beginLookup counts o among the lookups of its connection, or refuses it as one too many. Its worker counts it out.
func (o *op) beginLookup() bool {
	if o.conn.peeks.Load() >= protocol.MaxLookups {
		o.refuse(protocol.LimitExceeded, protocol.MaxLookups, "PEEKs and other lookups of the connection that are not answered yet")
		return false
	}
	o.conn.peeks.Add(1)
	return true
}

// answerFrom has a worker make the answer of an op, which waits for its gate. Without a frame there is none; nor when the engine stops, which may have cut it
// short.
func (e *Engine) answerFrom(o *op, w *workers, answer func() (frame []byte, gate uint64)) {
	most := 0
	if o.code == protocol.OpReadBackup {
		most = protocol.MaxBackupBytes
	}
	e.answerOfSize(o, w, most, answer)
}

// answerOfSize is answerFrom for an answer of about most bytes, which count as kept from now on.
func (e *Engine) answerOfSize(o *op, w *workers, most int, answer func() (frame []byte, gate uint64)) {
	r, c := o.call, o.conn
	o.parked = true
	c.keep(most)
	w.add(c, func() {
		frame, gate := answer()
		if frame == nil || c.gone.Load() || e.ctx.Err() != nil {
			e.noteAction(&r, frame)
			return
		}
		l := c.loop
		l.put(inboxItem{call: func() {
			if c.closed {
				l.endUnread(c, &r, func() []byte { return frame })
				return
			}
			c.keep(len(frame) - most)
			l.frameReady(parkedAnswer{call: r, gate: gate, conn: c, frame: frame})
		}})
		l.wake()
	})
}

// readPeek makes the answer of a PEEK. Where everything that was asked for went with an old segment it looks further: an answer without a
// message says that there is none up to the end.
func (e *Engine) readPeek(code protocol.Opcode, request uint64, topic uint32, q uint16, offset, begin, visible uint64, most, maxBytes int) []byte {
	a := protocol.PeekAnswer{Begin: begin, End: max(begin, visible)}
	entries := make([]consumequeue.Entry, most)
	for more := true; more && offset < visible && len(a.Rows) == 0 && e.ctx.Err() == nil; {
		n, err := e.index.Read(topic, q, offset, entries[:min(uint64(most), visible-offset)])
		if removed, ok := errors.AsType[*consumequeue.RemovedError](err); ok && removed.Begin > offset {
			offset, a.Begin = removed.Begin, removed.Begin
			continue
		}
		if err != nil {
			return appendError(nil, code, request, protocol.Unreadable, &protocol.ErrorBody{Message: err.Error()})
		}
		more = n > 0
		if a.Records == nil {
			a.Records = make([]byte, 0, answerBytes(entries[:n], maxBytes))
		}
		for i := 0; i < n && more; i++ {
			if more, err = e.peekOne(&a, topic, q, offset+uint64(i), entries[i], maxBytes); err != nil {
				return appendError(nil, code, request, protocol.Unreadable, &protocol.ErrorBody{
					Message: fmt.Sprintf("offset %d: %v", offset+uint64(i), err), Detail: offset + uint64(i),
				})
			}
		}
		offset += uint64(n)
	}
	a.End = max(a.End, a.Begin)
	frame := make([]byte, 0, protocol.HeaderBytes+peekHeadBytes+8*len(a.Rows)+len(a.Records))
	frame = protocol.BeginFrame(frame, protocol.Header{Opcode: code, Flags: protocol.FlagAnswer, RequestID: request})
	frame = a.Append(frame)
	protocol.EndFrame(frame, 0)
	return frame
}

// peekHeadBytes has room for what an answer to PEEK has beside its rows and records.
const peekHeadBytes = 64

// answerBytes is how many bytes of records a PEEK answers with at most when these entries are next.
func answerBytes(entries []consumequeue.Entry, maxBytes int) (n int) {
	for i := range entries {
		size := codec.Padded(int(entries[i].Size))
		if n > 0 && n+size > maxBytes {
			break
		}
		n += size
	}
	return n
}

// errIndexLost says that a PEEK has met a hole.
var errIndexLost = errors.New("the queue index has lost it; it is being mended from the log")

// peekOne adds a message to the answer of a PEEK, if it is there. more is false when the answer is full.
func (e *Engine) peekOne(a *protocol.PeekAnswer, topic uint32, q uint16, offset uint64, entry consumequeue.Entry, maxBytes int) (more bool, err error) {
	if !e.sound(entry) {
		return false, errIndexLost
	}
	m := state.MessageName{Topic: topic, Queue: q, Offset: offset}
	if entry.Position < e.log.First() {
		at, copied := e.copyOf(topic, q, offset)
		if copied {
			entry = at
		} else if state.WasDelayed(entry, m) {
			return true, nil
		}
	}
	size, at := codec.Padded(int(entry.Size)), len(a.Records)
	if len(a.Rows) > 0 && at+size > maxBytes {
		return false, nil
	}
	a.Records = append(a.Records, make([]byte, size)...)
	err = e.log.ReadAt(a.Records[at:], entry.Position)
	if errors.Is(err, mmaplog.ErrRemoved) { // just now
		a.Records = a.Records[:at]
		if _, copied := e.copyOf(topic, q, offset); copied || state.WasDelayed(entry, m) {
			return e.peekOne(a, topic, q, offset, entry, maxBytes)
		}
		a.Begin = offset + 1
		return true, nil
	}
	if err != nil {
		return false, err
	}
	record := a.Records[at : at+int(entry.Size)]
	h, _, _, err := codec.ReadRecord(record)
	if err != nil {
		return false, err
	}
	if h.Position != entry.Position || !state.IsRecordOf(record, h.Type, m, entry.Flags) {
		return false, errors.New("the index names another record")
	}
	skip := 0
	if entry.Flags&delay.QueueEntryFlag != 0 {
		skip = codec.Delivered(a.Records[at:], offset)
	}
	e.showWallTime(a.Records[at+skip:])
	a.Rows = append(a.Rows, protocol.RecordRange{Offset: uint32(at + skip), Length: entry.Size - uint32(skip)})
	return true, nil
}

// copyOf is where the copy of a message lies. Not for the section.
func (e *Engine) copyOf(topic uint32, q uint16, offset uint64) (entry consumequeue.Entry, ok bool) {
	sec := e.enter()
	defer sec.leave()
	slot, ok := sec.State.Topics.QueueSlot(topic, q)
	if !ok {
		return entry, false
	}
	return sec.State.Topics.CopyAt(slot, offset)
}
