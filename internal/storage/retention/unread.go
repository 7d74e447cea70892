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
// released unseen. They then count as unfinished messages, and are copied forward like the others (copy.go). The
// unread messages of an assigned group, of a provisional group, and of a topic that waits for its first group,
// stay in place (inplace.go).
//
// They are few if they fill at most 1/CopyShare of the segment, or if all needed and unread messages make up at most a
// quarter of the log. A group that merely lags therefore causes no copying. Options.MostKept also limits their number,
// because each takes about 200 bytes of memory.

// keepBatch is the most offsets that one KEEP record covers.
const keepBatch = 1024

// unreadRun is the offsets [from, end) of a queue that a subscription has not received yet.
type unreadRun struct {
	state.QueueName
	sub       uint32 // id of the subscription; 0 if the topic waits for its first group
	group     uint32 // id of its group, or 0
	from, end uint64
	filter    []uint64 // its tag hashes; empty if inPlace is set, because every message is then copied
	inPlace   bool     // the messages must stay in their queue (see inplace.go)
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
	shared := slices.DeleteFunc(slices.Clone(runs), func(u unreadRun) bool { return u.inPlace })
	inPlace := slices.DeleteFunc(runs, func(u unreadRun) bool { return !u.inPlace })
	if !few && !s.force {
		return false, s.blameLargest(append(shared, inPlace...))
	}
	// The segment is deleted anyway, so try to save at least the messages of the shared groups.
	if !few && len(inPlace) > 0 && len(shared) > 0 {
		inPlace, s.r.unread = nil, unreadSize{}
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
	s.keepInPlace(inPlace)
	return true, nil
}

// unreadRuns returns the segment's unread ranges of all groups that hold data. ok is false if the pass must end.
func (s *segment) unreadRuns() (runs []unreadRun, ok bool) {
	ok = s.inBatches(func(tx *journal.Tx, queues []codec.QueueBegin, _ bool) bool {
		for _, q := range queues {
			runs = s.appendUnread(tx, runs, state.QueueName{Topic: q.Topic, Queue: q.Queue}, q.Begin)
		}
		return true
	})
	return runs, ok
}

// appendUnread appends to runs the unread range below end of each group that holds data in the queue q, or that of the
// topic's first group.
func (s *segment) appendUnread(tx *journal.Tx, runs []unreadRun, q state.QueueName, end uint64) []unreadRun {
	queueSlot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
	if !ok {
		return runs
	}
	if begin := tx.State.Topics.Queue(queueSlot).Begin; begin < end && s.awaitsGroup(tx, q.Topic) {
		return append(runs, unreadRun{QueueName: q, from: begin, end: end, inPlace: true})
	}
	for _, slot := range tx.State.Leases.SubsOf(q.Topic) {
		sub := tx.State.Leases.At(slot)
		if next := tx.State.Leases.Position(slot, q.Queue).Next; next < end && s.r.holdsData(tx, slot) {
			g, _ := tx.State.Sessions.GroupByID(sub.Group)
			u := unreadRun{QueueName: q, sub: sub.ID, group: sub.Group, from: next, end: end}
			u.inPlace = g.Rules.Assigned || tx.State.IsProvisional(sub.Group)
			if !u.inPlace {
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
// eighth. A full disk keeps the log from changing, so it is always measured.
func (s *segment) isFew(runs []unreadRun) (bool, error) {
	r := s.r
	x := &r.unread
	var span uint64
	for i := range runs {
		span += runs[i].end - runs[i].from
	}
	size := r.Journal.SegmentBytes()
	grown := r.log.Appended() - x.at
	if !s.needsRoom && !s.diskLow && !s.terms.Pays && x.first == s.first && span <= x.span && span > x.span-x.span/8 && grown <= uint64(r.log.Stats().Segments)*size/8 {
		return x.few, nil
	}
	*x = unreadSize{first: s.first, span: span, at: r.log.Appended()}
	var copies int
	r.Hold(func(tx *journal.Tx) {
		copies = tx.State.Topics.Copies()
		for _, u := range runs { // sizeOf counts the messages that earlier passes have kept in place
			if slot, ok := tx.State.Topics.QueueSlot(u.Topic, u.Queue); ok && u.sub == 0 {
				copies -= min(tx.State.Topics.CopiesInQueue(slot), int(u.end-u.from))
			}
		}
	})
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
	total, err := s.unreadBytes()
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

// allUnreadRuns is unreadRuns for the whole log.
func (s *segment) allUnreadRuns() (runs []unreadRun) {
	s.r.eachQueue(func(tx *journal.Tx, q queueRange) { runs = s.appendUnread(tx, runs, q.QueueName, q.end) })
	return runs
}

// unreadBytes estimates the total size of the unread messages in the whole log.
func (s *segment) unreadBytes() (bytes int64, err error) {
	err = forEachQueue(s.allUnreadRuns(), func(ofQueue []unreadRun) error {
		sum, err := s.r.estimateRuns(ofQueue)
		bytes += sum
		return err
	})
	return bytes, err
}

// estimateRuns estimates the size of the messages that at least one of runs needs. The runs must belong to one queue, and
// have the same end.
func (r *Retention) estimateRuns(runs []unreadRun) (int64, error) {
	slowest := slices.MinFunc(runs, func(a, b unreadRun) int { return cmp.Compare(a.from, b.from) })
	return estimateBytes(slowest.from, slowest.end, func(from, end uint64) (int64, error) {
		part := slices.Clone(runs)
		for i := range part {
			part[i].from, part[i].end = max(part[i].from, from), end
		}
		_, bytes, err := r.sizeOf(part, keepBatch)
		return bytes, err
	})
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
