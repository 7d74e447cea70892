package query

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/protocol"
)

// peek answers with stable messages without leasing them. The range is fixed under the lock, and a worker reads it.
func (qs *Queries) peek(o *request.Request, r *protocol.PeekRequest) {
	slot, ok := qs.Topic(o, r.Topic)
	if !ok || !node.HasQueue(o, int(r.Queue), int(qs.State.Topics.At(slot).Queues)) {
		return
	}
	qs.Dispatch()
	visible := qs.VisibleEnd(qs.State.Topics.QueuesOf(slot)[r.Queue])
	topicID := qs.State.Topics.At(slot).ID
	begin := qs.State.Topics.Queue(qs.State.Topics.QueuesOf(slot)[r.Queue]).Begin
	maxBytes, offset := o.Client.MaxAnswerBytes(), max(r.Offset, begin)
	mayBeCopy := r.Max == 1 && r.Offset < begin
	if offset >= visible && !mayBeCopy { // senders and consumers use this to check that a topic exists, which must not wait for the disk
		o.Reply(&protocol.PeekAnswer{Begin: begin, End: max(begin, visible)})
		return
	}
	o.Client.Defer(o, request.Job{Workers: &qs.PeekWorkers, Lane: topicID, Bytes: maxBytes, Answer: func() (protocol.Body, error) {
		if mayBeCopy { // an old job that retention has kept lies below the beginning of its queue
			if entry, copied := qs.CopyOf(topicID, r.Queue, r.Offset); copied {
				var a protocol.PeekAnswer
				if _, err := qs.peekOne(&a, topicID, r.Queue, r.Offset, entry, maxBytes); err == nil && len(a.Rows) > 0 {
					a.Begin, a.End = begin, max(begin, visible)
					return &a, nil
				}
			}
		}
		return qs.readPeek(topicID, r.Queue, offset, begin, visible, int(r.Max), maxBytes)
	}})
}

// readPeek builds the answer to a PEEK, without the lock. It continues past deleted messages, because an empty answer
// tells the client that there are no more.
func (qs *Queries) readPeek(topic uint32, q uint16, offset, begin, visible uint64, most, maxBytes int) (protocol.Body, error) {
	a := protocol.PeekAnswer{Begin: begin, End: max(begin, visible)}
	entries := make([]consumequeue.Entry, most)
	for more := true; more && offset < visible && len(a.Rows) == 0 && qs.Ctx.Err() == nil; {
		n, err := qs.Index.Read(topic, q, offset, entries[:min(uint64(most), visible-offset)])
		if removed, ok := errors.AsType[*consumequeue.RemovedError](err); ok && removed.Begin > offset {
			offset, a.Begin = removed.Begin, removed.Begin
			continue
		}
		if err != nil {
			return nil, node.UnreadableNow(err)
		}
		more = n > 0
		if a.Records == nil {
			a.Records = make([]byte, 0, answerBytes(entries[:n], maxBytes))
		}
		for i := 0; i < n && more; i++ {
			if more, err = qs.peekOne(&a, topic, q, offset+uint64(i), entries[i], maxBytes); err != nil {
				at := offset + uint64(i)
				return nil, node.UnreadableAt(fmt.Sprint("offset ", at), at, err)
			}
		}
		offset += uint64(n)
	}
	a.End = max(a.End, a.Begin)
	return &a, nil
}

// answerBytes returns the most record bytes that a PEEK of these entries answers with.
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

// peekOne adds a message to the answer of a PEEK, unless it was deleted. more is false if the answer is full.
func (qs *Queries) peekOne(a *protocol.PeekAnswer, topic uint32, q uint16, offset uint64, entry consumequeue.Entry, maxBytes int) (more bool, err error) {
	name, at := state.MessageName{Topic: topic, Queue: q, Offset: offset}, len(a.Records)
	isFull := func(entry consumequeue.Entry) bool {
		return len(a.Rows) > 0 && at+codec.Padded(int(entry.Size)) > maxBytes
	}
	if isFull(entry) {
		return false, nil
	}
	m, err := qs.Messages.Record(name, entry)
	switch {
	case errors.Is(err, stored.ErrGone):
		if !state.WasDelayed(entry, name) { // retention has just moved the beginning of the queue
			a.Begin = offset + 1
		}
		return true, nil
	case err != nil || isFull(m.Entry):
		return false, err
	}
	entry = m.Entry
	a.Records = append(append(a.Records, m.Raw...), make([]byte, codec.Padded(len(m.Raw))-len(m.Raw))...)
	skip := 0
	if entry.Flags&delay.QueueEntryFlag != 0 {
		skip = codec.Delivered(a.Records[at:], offset)
	}
	qs.ShowWallTime(a.Records[at+skip:])
	a.Rows = append(a.Rows, protocol.RecordRange{Offset: uint32(at + skip), Length: entry.Size - uint32(skip)})
	return true, nil
}
