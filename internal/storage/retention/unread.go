package retention

import (
	"cmp"
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/reindex"
)

// This file handles the segment's unread messages, which a group has not received yet. If they are few, the segment
// does not stay for them. KEEP records move the group's cursors past them and make each one ready, as if it had been
// released unseen. They then count as unfinished messages, and are copied forward like the others (copy.go).
//
// They are few if they fill at most 1/CopyShare of the segment, or if all needed and unread messages make up at most a
// quarter of the log. A group that merely lags therefore causes no copying. Options.MostKept also limits their number,
// because each takes about 200 bytes of memory.

// keepBatch is the most offsets that one KEEP record covers.
const keepBatch = 1024

// unreadRun is the offsets [from, end) of a queue that a subscription has not received yet.
type unreadRun struct {
	state.QueueName
	sub       uint32 // id of the subscription
	from, end uint64
	filter    []uint64 // its tag hashes; empty for an assigned group, for which every message is copied
	assigned  bool     // the group stores only offsets (see inplace.go)
}

// accepts reports whether the subscription's filter accepts a message. It accepts a lost message, whose tag is unknown.
func (u *unreadRun) accepts(entry *consumequeue.Entry) bool {
	return len(u.filter) == 0 || entry.Flags&reindex.Lost != 0 || slices.Contains(u.filter, entry.TagHash)
}

// unreadSize caches the result of isFew, and the conditions under which it was computed.
type unreadSize struct {
	first uint64 // start of the segment
	span  uint64 // total number of offsets in the runs
	few   bool
	at    uint64 // end of the log
}

// keepUnread sets the segment's unread messages aside if they are few. It returns false if the pass must end.
func (s *segment) keepUnread() (bool, error) {
	runs, ok := s.unreadRuns()
	if !ok || len(runs) == 0 {
		return ok, nil
	}
	few, err := s.isFew(runs)
	if err != nil {
		return false, err
	}
	shared := slices.DeleteFunc(slices.Clone(runs), func(u unreadRun) bool { return u.assigned })
	assigned := slices.DeleteFunc(runs, func(u unreadRun) bool { return !u.assigned })
	if !few && !s.force {
		return false, s.blameLargest(append(shared, assigned...))
	}
	// The segment is deleted anyway, so try to save at least the messages of the shared groups.
	if !few && len(assigned) > 0 && len(shared) > 0 {
		assigned, s.r.unread = nil, unreadSize{}
		few, err = s.isFew(shared)
	}
	if !few {
		return err == nil, err
	}
	for i := range shared {
		if ok, err := s.keepRun(&shared[i]); !ok {
			return false, err
		}
	}
	s.keepInPlace(assigned)
	return true, nil
}

// blameLargest records that the segment stays for the subscription that has the most unread bytes in it. Other groups
// may be behind too, but their few messages alone would not keep it. The bytes are estimated from the start of each
// run.
func (s *segment) blameLargest(runs []unreadRun) error {
	bytesOf := map[uint32]float64{} // by subscription id
	largest := runs[0]
	for _, u := range runs {
		sample := u
		sample.end = min(u.end, u.from+consumequeue.BlockEntries)
		_, bytes, err := s.r.sizeOf([]unreadRun{sample}, consumequeue.BlockEntries)
		if err != nil {
			return err
		}
		bytesOf[u.sub] += float64(bytes) * float64(u.end-u.from) / float64(sample.end-sample.from)
		if bytesOf[u.sub] > bytesOf[largest.sub] {
			largest = u
		}
	}
	s.r.Hold(func(tx *journal.Tx) {
		slot, ok := tx.State.Leases.SlotOf(largest.sub)
		if !ok { // the group or the topic was deleted
			s.retrySoon = true
			return
		}
		s.heldBy(tx, slot, largest.Queue)
		s.kept.Why += ", and its backlog is too much to be copied"
	})
	return nil
}

// unreadRuns returns the segment's unread ranges of all groups that hold data. ok is false if the pass must end.
func (s *segment) unreadRuns() (runs []unreadRun, ok bool) {
	ok = s.inBatches(func(tx *journal.Tx, queues []codec.QueueBegin, _ bool) bool {
		for _, q := range queues {
			runs = s.r.appendUnread(tx, runs, state.QueueName{Topic: q.Topic, Queue: q.Queue}, q.Begin)
		}
		return true
	})
	return runs, ok
}

// appendUnread appends to runs the unread range below end of each group that holds data in the queue q.
func (r *Retention) appendUnread(tx *journal.Tx, runs []unreadRun, q state.QueueName, end uint64) []unreadRun {
	if _, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue); !ok {
		return runs
	}
	for _, slot := range tx.State.Leases.SubsOf(q.Topic) {
		sub := tx.State.Leases.At(slot)
		if next := tx.State.Leases.Position(slot, q.Queue).Next; next < end && r.holdsData(tx, sub.Group) {
			g, _ := tx.State.Sessions.GroupByID(sub.Group)
			u := unreadRun{QueueName: q, sub: sub.ID, from: next, end: end, assigned: g.Rules.Assigned}
			if !u.assigned {
				u.filter = slices.Clone(tx.State.Leases.Filter(slot))
			}
			runs = append(runs, u)
		}
	}
	return runs
}

// forEachQueue calls do with the runs of each queue in turn. The runs of a queue must be adjacent.
func forEachQueue(runs []unreadRun, do func(ofQueue []unreadRun) error) error {
	for len(runs) > 0 {
		n := 1
		for n < len(runs) && runs[n].QueueName == runs[0].QueueName {
			n++
		}
		if err := do(runs[:n]); err != nil {
			return err
		}
		runs = runs[n:]
	}
	return nil
}

// isFew reports whether the unread messages in runs are few enough to be copied, by the rules at the top of this file.
// Measuring is expensive, so it reuses its last result until the runs have grown, or they or the log have changed by an
// eighth.
func (s *segment) isFew(runs []unreadRun) (bool, error) {
	r := s.r
	x := &r.unread
	var span uint64
	for i := range runs {
		span += runs[i].end - runs[i].from
	}
	size := r.Journal.SegmentBytes()
	grown := r.log.Appended() - x.at
	if !s.terms.Pays && x.first == s.first && span <= x.span && span > x.span-x.span/8 && grown <= uint64(r.log.Stats().Segments)*size/8 {
		return x.few, nil
	}
	*x = unreadSize{first: s.first, span: span, at: r.log.Appended()}
	var copies int
	r.Hold(func(tx *journal.Tx) { copies = tx.State.Topics.Copies() })
	var bytes int64
	err := forEachQueue(runs, func(ofQueue []unreadRun) error {
		n, b, err := r.sizeOf(ofQueue, r.MostKept-copies)
		copies, bytes = copies+n, bytes+b
		return err
	})
	if err != nil || copies > r.MostKept {
		return false, err
	}
	if x.few = s.terms.Pays || bytes <= int64(size)/CopyShare; x.few {
		return true, nil
	}
	total, err := r.unreadBytes()
	if err != nil {
		return false, err
	}
	if err := s.measureIfStale(); err != nil {
		return false, err
	}
	x.few = 2*(r.neededBytes()+total) <= max(s.maxNeededBytes(), s.terms.MaxNeeded)
	return x.few, nil
}

// sizeOf returns the number and total size of the messages that at least one of runs needs. The runs must belong to one
// queue. It stops early once the number exceeds limit.
func (r *Retention) sizeOf(runs []unreadRun, limit int) (n int, bytes int64, err error) {
	var entries [keepBatch]consumequeue.Entry
	from, end := runs[0].from, runs[0].end
	for i := range runs {
		from, end = min(from, runs[i].from), max(end, runs[i].end)
	}
	for from < end && n <= limit {
		got, err := r.Index.Read(runs[0].Topic, runs[0].Queue, from, entries[:min(keepBatch, end-from)])
		if _, gone := errors.AsType[*consumequeue.RemovedError](err); gone || got == 0 && err == nil {
			return n, bytes, nil // the topic was purged or deleted
		}
		if err != nil {
			return n, bytes, err
		}
		for i := range entries[:got] {
			if slices.ContainsFunc(runs, func(u unreadRun) bool { return from >= u.from && u.accepts(&entries[i]) }) {
				n, bytes = n+1, bytes+int64(codec.Padded(int(entries[i].Size)))
			}
			from++
		}
	}
	return n, bytes, nil
}

// samplesPerQueue is the number of places at which a queue is sampled to estimate its size.
const samplesPerQueue = 8

// estimateBytes estimates the size of the offsets [from, end) of a queue. measure returns that of at most one block.
func estimateBytes(from, end uint64, measure func(from, end uint64) (int64, error)) (int64, error) {
	span, looked, sum := end-from, uint64(0), int64(0)
	for i := range uint64(samplesPerQueue) {
		at := from + span*i/samplesPerQueue
		if to := min(at+consumequeue.BlockEntries, from+span*(i+1)/samplesPerQueue); at < to {
			bytes, err := measure(at, to)
			if err != nil {
				return 0, err
			}
			sum, looked = sum+bytes, looked+to-at
		}
	}
	return int64(float64(sum) * float64(span) / float64(max(looked, 1))), nil
}

// eachQueue calls visit under the journal lock with the offsets of every queue, for a batch of topics at a time.
func (r *Retention) eachQueue(visit func(*journal.Tx, queueRange)) {
	var topics []uint32
	r.Hold(func(tx *journal.Tx) { topics = tx.State.Topics.Sorted() })
	for slots := range slices.Chunk(topics, retainBatch) {
		r.Hold(func(tx *journal.Tx) {
			for _, slot := range slots {
				if !tx.State.Topics.Used(slot) {
					continue
				}
				for i, q := range tx.State.Topics.QueuesOf(slot) {
					name, x := state.QueueName{Topic: tx.State.Topics.At(slot).ID, Queue: uint16(i)}, tx.State.Topics.Queue(q)
					visit(tx, queueRange{QueueName: name, from: x.Begin, end: x.Next})
				}
			}
		})
	}
}

// unreadBytes estimates the total size of the messages in the whole log that a group that holds data has not received.
func (r *Retention) unreadBytes() (bytes int64, err error) {
	var runs []unreadRun
	r.eachQueue(func(tx *journal.Tx, q queueRange) { runs = r.appendUnread(tx, runs, q.QueueName, q.end) })
	err = forEachQueue(runs, func(ofQueue []unreadRun) error {
		slowest := slices.MinFunc(ofQueue, func(a, b unreadRun) int { return cmp.Compare(a.from, b.from) })
		sum, err := estimateBytes(slowest.from, slowest.end, func(from, end uint64) (int64, error) {
			part := slices.Clone(ofQueue)
			for i := range part {
				part[i].from, part[i].end = max(part[i].from, from), end
			}
			_, bytes, err := r.sizeOf(part, keepBatch)
			return bytes, err
		})
		bytes += sum
		return err
	})
	return bytes, err
}

// keepRun appends the KEEP records for one run. It returns false if the pass must end.
func (s *segment) keepRun(u *unreadRun) (bool, error) {
	r := s.r
	var entries [keepBatch]consumequeue.Entry
	rec := codec.Keep{Sub: u.sub}
	for u.from < u.end {
		n, err := r.Index.Read(u.Topic, u.Queue, u.from, entries[:min(keepBatch, u.end-u.from)])
		if _, emptied := errors.AsType[*consumequeue.RemovedError](err); emptied || n == 0 && err == nil {
			s.retrySoon = true
			return false, nil
		}
		if err != nil {
			return false, err
		}
		for i := range entries[:n] {
			if !reindex.Sound(r.log, entries[i]) {
				r.Mender.Wrong(u.Topic, u.Queue)
				s.held, s.retrySoon = "a queue index that is being repaired", true
				return false, nil
			}
		}
		ok := s.ifCurrent(func(tx *journal.Tx) bool {
			slot, ok := tx.State.Leases.SlotOf(u.sub)
			if !ok { // the group or the topic was deleted
				u.from = u.end
				return true
			}
			g, _ := tx.State.Sessions.GroupByID(tx.State.Leases.At(slot).Group)
			first, end, next := u.from, u.from+uint64(n), tx.State.Leases.Position(slot, u.Queue).Next
			if next < first || g.Rules.Assigned { // the group was reset, or has become an assigned group
				s.retrySoon = true
				return false
			}
			if u.from = next; u.from >= end {
				return true
			}
			u.filter = append(u.filter[:0], tx.State.Leases.Filter(slot)...)
			rec.Runs = keptRuns(tx, slot, u, entries[u.from-first:n], rec.Runs[:0])
			if !s.write(tx, maxSmallBytes+len(rec.Runs)*codec.GrantRunBytes, func(tx *journal.Tx) { tx.Append(&rec) }) {
				return false
			}
			for _, run := range rec.Runs {
				if run.Kind == codec.RunNew {
					r.keptUnread.Add(uint64(run.Count))
				}
			}
			u.from = end
			return true
		})
		if !ok {
			return false, nil
		}
	}
	return true, nil
}

// keptRuns appends the runs for a KEEP record to runs. It classifies entries, which start at u.from, as already known
// to the subscription, skipped by its filter, or new.
func keptRuns(tx *journal.Tx, slot uint32, u *unreadRun, entries []consumequeue.Entry, runs []codec.GrantRun) []codec.GrantRun {
	ahead := tx.State.Leases.Position(slot, u.Queue).Ahead > 0
	for i := range entries {
		offset, kind := u.from+uint64(i), codec.RunNew
		switch {
		case ahead && tx.State.Leases.Known(slot, u.Queue, offset):
			kind = codec.RunKnown
		case !u.accepts(&entries[i]):
			kind = codec.RunSkipped
		}
		if n := len(runs); n > 0 && runs[n-1].Kind == kind {
			runs[n-1].Count++
			continue
		}
		runs = append(runs, codec.GrantRun{Queue: u.Queue, Kind: kind, Count: 1, Offset: offset})
	}
	return runs
}
