package retention

import (
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/state"
)

// This file finds the offset at which each queue begins once a segment is deleted, and checks it against the log.

// findBegins sets s.begins to the queues that have messages in the segment, each with its first offset after the
// segment. It returns false if the index must be repaired first.
func (s *segment) findBegins() (bool, error) {
	r := s.r
	var queues []codec.QueueBegin
	r.Hold(func(tx *journal.Tx) {
		t := tx.State.Topics
		queues = make([]codec.QueueBegin, 0, t.QueueCount())
		for _, slot := range t.Sorted() {
			id := t.At(slot).ID
			for i, q := range t.QueuesOf(slot) {
				if x := t.Queue(q); x.Begin < x.Next {
					queues = append(queues, codec.QueueBegin{Topic: id, Queue: uint16(i), Begin: x.Begin})
				}
			}
		}
	})
	for _, q := range queues {
		begin, err := r.Index.Search(q.Topic, q.Queue, s.end)
		if _, hole := errors.AsType[*consumequeue.HoleError](err); hole {
			r.Mender.Wrong(q.Topic, q.Queue)
			s.held, s.retrySoon = "a queue index that is being repaired", true
			return false, nil
		}
		if err != nil {
			return false, err
		}
		if begin <= q.Begin {
			s.absent = append(s.absent, q)
			continue
		}
		if !s.verifyBegin(q.Topic, q.Queue, begin-1, begin) {
			return false, nil
		}
		q.Begin = begin
		s.begins = append(s.begins, q)
	}
	return true, nil
}

// verifyAbsent checks that the queues in s.absent have no message in the segment. It reads the log for each queue, so it
// runs only when the segment is about to be deleted.
func (s *segment) verifyAbsent() bool {
	for _, q := range s.absent {
		if !s.run.Current() || !s.verifyBegin(q.Topic, q.Queue, q.Begin, q.Begin) {
			return false
		}
	}
	return true
}

// verifyBegin checks that begin is a queue's first offset after the segment, so that a wrong index entry without a
// checksum cannot cause a deletion. It compares the entries in [from, begin] with the log. The log cannot confirm the
// place of a delayed, copied or lost message, so the next entry must lie after the segment too. If a check fails,
// verifyBegin requests a repair of the index and returns false.
func (s *segment) verifyBegin(topic uint32, q uint16, from, begin uint64) bool {
	r := s.r
	for offset := from; offset <= begin+1; offset++ {
		if offset > begin && r.Mender.Lost(topic, q, begin) {
			break // the entries that replace damaged records need not be in order
		}
		var entry [1]consumequeue.Entry
		n, err := r.Index.Read(topic, q, offset, entry[:])
		if removed, ok := errors.AsType[*consumequeue.RemovedError](err); ok && offset < removed.Begin || err == nil && n == 0 {
			continue // the topic was purged or deleted, or the queue ends here
		}
		if err != nil || !stored.IsLost(entry[0]) && (delay.PlaceOf(entry[0], r.Journal.SegmentBytes()) < s.end) != (offset < begin) {
			entry[0] = consumequeue.Entry{} // treat it as missing
		} else if offset > begin {
			break
		}
		if !s.verifyEntry(state.MessageName{Topic: topic, Queue: q, Offset: offset}, entry[0]) {
			return false
		}
	}
	return true
}

// verifyEntry reports whether an index entry can be relied on: it matches the log, or its message is known to be deleted
// or lost. Otherwise the segment must stay for now.
func (s *segment) verifyEntry(m state.MessageName, entry consumequeue.Entry) bool {
	r := s.r
	if !entry.Written() {
		if r.Mender.Lost(m.Topic, m.Queue, m.Offset) {
			return true
		}
		r.Mender.Wrong(m.Topic, m.Queue)
		s.held, s.retrySoon = "a queue index that is being repaired", true
		return false
	}
	_, err := r.messages.Head(m, entry, 0)
	if errors.Is(err, stored.ErrLater) {
		s.holdForRead(err)
		return false
	}
	return true
}
