package stored

import (
	"errors"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/system/readfault"
)

// This file tells which messages lie in a part of the log that cannot be read.

// Located is a message with the entry that says where it is stored.
type Located struct {
	state.MessageName
	TopicName string
	Entry     consumequeue.Entry
}

// locateBatch is how many index entries or copies are looked at in one step.
const locateBatch = 1024

// Locate returns the messages and the newest copies whose entries point into [from, to), a range within one segment. It
// reads the index of every queue instead of the log, so it is slow and meant only for damage. It omits what the index
// has lost, and delayed messages that became visible in a later segment.
func (r *Reader) Locate(from, to uint64) (found []Located, err error) {
	var queues []Located
	r.o.Hold(func(tx *journal.Tx) {
		topics := tx.State.Topics
		for q := range topics.Ends() {
			if q.Begin < q.End {
				name := state.MessageName{Topic: q.Topic, Queue: q.Queue}
				queues = append(queues, Located{MessageName: name, TopicName: topics.Name(topics.SlotOf(q.Topic))})
			}
		}
	})
	entries := make([]consumequeue.Entry, locateBatch)
	for _, q := range queues {
		if found, err = r.locateInQueue(found, q, from, to, entries); readfault.IsFailure(err) && !isMissingEntry(err) {
			return found, err
		}
	}
	return r.locateCopies(found, from, to), nil
}

func isMissingEntry(err error) bool {
	_, isHole := errors.AsType[*consumequeue.HoleError](err)
	_, isRemoved := errors.AsType[*consumequeue.RemovedError](err)
	return isHole || isRemoved
}

// locateInQueue appends the messages of the queue of m. It reads all its entries in the segment, because delayed
// messages keep entries in order only from one segment to the next.
func (r *Reader) locateInQueue(found []Located, m Located, from, to uint64, entries []consumequeue.Entry) (_ []Located, err error) {
	segmentBytes := r.o.Journal.SegmentBytes()
	base := from - from%segmentBytes
	if m.Offset, err = r.o.Index.Search(m.Topic, m.Queue, base); err != nil {
		return found, err
	}
	for n := len(entries); n == len(entries) && err == nil; {
		n, err = r.o.Index.Read(m.Topic, m.Queue, m.Offset, entries)
		for _, m.Entry = range entries[:n] {
			if delay.PlaceOf(m.Entry, segmentBytes) >= base+segmentBytes {
				return found, nil
			}
			if from <= m.Entry.Position && m.Entry.Position < to && m.Entry.Flags&reindex.Lost == 0 {
				found = append(found, m)
			}
			m.Offset++
		}
	}
	return found, err
}

func (r *Reader) locateCopies(found []Located, from, to uint64) []Located {
	for more := true; more; {
		r.o.Hold(func(tx *journal.Tx) {
			topics := tx.State.Topics
			page := topics.CopiesFrom(from, locateBatch)
			for _, m := range page {
				if from = m.Entry.Position + 1; m.Entry.Position < to {
					found = append(found, Located{m.MessageName, topics.Name(topics.SlotOf(m.Topic)), m.Entry})
				}
			}
			more = len(page) == locateBatch && from < to
		})
	}
	return found
}
