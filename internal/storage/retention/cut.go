package retention

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/mmaplog"
)

// cut says what becomes of the queues when the segment is deleted.
//
// A deletion advances the begin of each queue past the segment's messages. A compaction advances no begin, and copies
// all messages in place: they stay in their queues, so the index keeps entries that point at deleted records. A reader
// of such an entry finds the copy in the state (EntryOf in broker/internal/node).
type cut struct {
	begins  []codec.QueueBegin // the new begin of each queue that gets one
	unread  []unreadRun        // the messages below those begins that a group has yet to receive
	inPlace []queueRange       // ranges whose messages in the segment are copied in place
	lateMessages
}

func (s *survey) findDeletionCut() (*cut, error) {
	begins, err := s.begins()
	if err != nil {
		return nil, err
	}
	c := &cut{begins: slices.Clone(begins), lateMessages: s.r.findLate(s.segment, begins)}
	if err := s.passLateMessages(c); err != nil {
		return nil, err
	}
	return c, s.inBatches(c.begins, func(tx *journal.Tx, q codec.QueueBegin) error {
		c.unread = s.r.appendUnread(tx, c.unread, queueOf(q), q.Begin, s.unreadParts())
		return nil
	})
}

// unreadParts returns the kinds of unread messages that a deletion may keep. Only an early one tries to keep the
// messages of dead-letter topics.
func (s *survey) unreadParts() plan.Parts {
	if s.conditions.Expiry == plan.None {
		return plan.AllUnread
	}
	return plan.AllUnread &^ plan.DeadCopies
}

func (s *survey) findCompactionCut() (*cut, error) {
	begins, err := s.begins()
	if err != nil {
		return nil, err
	}
	c := &cut{lateMessages: s.r.findLate(s.segment, begins)}
	for _, q := range begins {
		// Delayed messages that fell due in this segment are ordered by its start, which precedes its first record.
		from, err := s.r.searchIndex(queueOf(q), s.first-mmaplog.FirstPosition)
		if err != nil {
			return nil, err
		}
		if from < q.Begin {
			c.inPlace = append(c.inPlace, queueRange{queueOf(q), from, q.Begin})
		}
	}
	return c, nil
}

// findBegins returns the queues that have messages in a segment, each with its first offset after the segment.
func (r *Retention) findBegins(s segment) (begins []codec.QueueBegin, err error) {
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
		begin, err := r.searchIndex(queueOf(q), s.end)
		if err != nil {
			return nil, err
		}
		if begin <= q.Begin {
			continue
		}
		if err := r.verifyBegin(s, queueOf(q), begin); err != nil {
			return nil, err
		}
		q.Begin = begin
		begins = append(begins, q)
	}
	return begins, nil
}

// searchIndex returns the first offset of a queue that was stored at or after a log position.
func (r *Retention) searchIndex(q state.QueueName, position uint64) (uint64, error) {
	offset, err := r.Index.Search(q.Topic, q.Queue, position)
	if _, hole := errors.AsType[*consumequeue.HoleError](err); hole {
		return 0, r.repairIndex(q)
	}
	return offset, err
}

// repairIndex requests a repair of a queue's index, and returns errIndexRepair.
func (r *Retention) repairIndex(q state.QueueName) error {
	r.Mender.Wrong(q.Topic, q.Queue)
	return errIndexRepair
}

// verifyBegin checks against the log that the message before begin is the queue's last one in the segment, so that a
// wrong index cannot cause a deletion.
func (r *Retention) verifyBegin(s segment, q state.QueueName, begin uint64) error {
	for _, offset := range [...]uint64{begin - 1, begin} {
		var entry [1]consumequeue.Entry
		n, err := r.Index.Read(q.Topic, q.Queue, offset, entry[:])
		if removed, ok := errors.AsType[*consumequeue.RemovedError](err); ok && offset < removed.Begin || err == nil && n == 0 {
			continue // the topic was purged or deleted, or the queue ends here
		}
		if err != nil || entry[0].Flags&reindex.Lost == 0 && (delay.PlaceOf(entry[0], r.Journal.SegmentBytes()) < s.end) != (offset < begin) {
			entry[0] = consumequeue.Entry{} // treat it as missing
		}
		if err := r.verifyEntry(q, offset, entry[0]); err != nil {
			return err
		}
	}
	return nil
}

// verifyEntry checks that an index entry can be relied on: it matches the log, or its message is known to be deleted or
// lost.
func (r *Retention) verifyEntry(q state.QueueName, offset uint64, entry consumequeue.Entry) error {
	if !entry.Written() {
		if r.Mender.Lost(q.Topic, q.Queue, offset) {
			return nil
		}
		return r.repairIndex(q)
	}
	if _, err := r.messages.Head(messageAt(q, offset), entry, 0); errors.Is(err, stored.ErrLater) {
		return readLater(err)
	}
	return nil
}
