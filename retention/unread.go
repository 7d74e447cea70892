package retention

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/reindex"
	"github.com/leasemq/leasemq/state"
)

// Messages of the segment that a group was not given yet. Where they are few the segment does not stay for them: KEEP
// records move the group's cursors over them, and they wait as if they had been given back unseen, each in its place.
// From then on they are unsettled like others, and are copied to the end of the log (copy.go).
//
// They are few if they come to a small part of the segment, or if all that is needed comes to at most a quarter of
// the log: a group that only lags behind is not to cost copies. And there may not be too many for the memory, since
// each takes about 200 bytes of it.

// keepSlice is how many offsets one KEEP record moves a cursor over.
const keepSlice = 1024

// unreadRun is messages of a queue that a subscription was not given yet, from from up to end.
type unreadRun struct {
	state.QueueName
	sub       uint32 // id
	from, end uint64
	filter    []uint64 // of the subscription; none for an assigned group, for which every message is copied
	assigned  bool     // the group has nothing but offsets: see inplace.go
}

// accepts reports whether the group wants a message. Of one that is lost nobody knows the tag.
func (u *unreadRun) accepts(entry *consumequeue.Entry) bool {
	return len(u.filter) == 0 || entry.Flags&reindex.Lost != 0 || slices.Contains(u.filter, entry.TagHash)
}

// unreadSize is what was found unread when it was looked at last.
type unreadSize struct {
	first uint64 // of the segment
	span  uint64 // offsets
	few   bool
	at    uint64 // end of the log then
}

// keepUnread has what groups were not given of the segment wait, if it is little. It is false when the pass has to end.
func (s *segment) keepUnread() (bool, error) {
	if !s.r.Journal.Supports(journal.FormatAttempts) {
		return true, nil
	}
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
	if len(assigned) > 0 && !s.r.Journal.Supports(journal.FormatRules) { // older formats cannot keep copies in their queues
		few = false
	}
	if !few && !s.force {
		return false, s.blameLargest(append(shared, assigned...))
	}
	if !few && len(assigned) > 0 && len(shared) > 0 { // the segment goes anyway, and shared groups need not lose by that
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

// blameLargest reports that the segment stays for the subscription that has the most unread bytes in it. Other groups
// may be behind, too, but their few messages alone would not keep it. The bytes are estimated from the start of each run.
func (s *segment) blameLargest(runs []unreadRun) error {
	bytesOf := map[uint32]float64{} // by subscription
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
		if !ok { // the group or the topic was deleted meanwhile
			s.busy = true
			return
		}
		s.heldBy(tx, slot, largest.Queue)
		s.kept.Why += ", and what it has before it is too much to be copied"
	})
	return nil
}

// unreadRuns lists what groups that hold data were not given of the segment.
func (s *segment) unreadRuns() (runs []unreadRun, ok bool) {
	ok = s.inSlices(func(tx *journal.Tx, queues []codec.QueueBegin, _ bool) bool {
		for _, q := range queues {
			runs = s.r.unreadOf(tx, runs, state.QueueName{Topic: q.Topic, Queue: q.Queue}, q.Begin)
		}
		return true
	})
	return runs, ok
}

// unreadOf adds what groups that hold data were not given of a queue up to an offset.
func (r *Retention) unreadOf(tx *journal.Tx, runs []unreadRun, q state.QueueName, end uint64) []unreadRun {
	if _, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue); !ok {
		return runs
	}
	for _, slot := range tx.State.Leases.SubsOf(q.Topic) {
		sub := tx.State.Leases.At(slot)
		if next := tx.State.Leases.Position(slot, q.Queue).Next; next < end && r.holds(tx, sub.Group) {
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

// byQueue calls do with the runs of each queue. They are sorted by queue.
func byQueue(runs []unreadRun, do func(some []unreadRun) error) error {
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

// isFew reports whether the runs are worth to be kept, as the comment above says. What costs time is found out again
// only when an eighth has changed.
func (s *segment) isFew(runs []unreadRun) (bool, error) {
	r := s.r
	x := &r.unread
	var span uint64
	for i := range runs {
		span += runs[i].end - runs[i].from
	}
	size := r.Journal.SegmentBytes()
	grown := r.log.Appended() - x.at
	if x.first == s.first && span <= x.span && span > x.span-x.span/8 && grown <= uint64(r.log.Stats().Segments)*size/8 {
		return x.few, nil
	}
	*x = unreadSize{first: s.first, span: span, at: r.log.Appended()}
	var copies int
	r.Hold(func(tx *journal.Tx) { copies = tx.State.Topics.Copies() })
	var bytes int64
	err := byQueue(runs, func(some []unreadRun) error {
		n, b, err := r.sizeOf(some, r.MostKept-copies)
		copies, bytes = copies+n, bytes+b
		return err
	})
	if err != nil || copies > r.MostKept {
		return false, err
	}
	if x.few = bytes <= int64(size)/CopyShare; x.few {
		return true, nil
	}
	total, err := r.allUnread()
	if err != nil {
		return false, err
	}
	if err := s.measureAgain(); err != nil {
		return false, err
	}
	x.few = 2*(r.needed()+total) <= s.mostNeeded()
	return x.few, nil
}

// sizeOf adds up the messages of one queue that one of the runs needs, and their records, until there are more than
// most.
func (r *Retention) sizeOf(runs []unreadRun, most int) (n int, bytes int64, err error) {
	var some [keepSlice]consumequeue.Entry
	from, end := runs[0].from, runs[0].end
	for i := range runs {
		from, end = min(from, runs[i].from), max(end, runs[i].end)
	}
	for from < end && n <= most {
		got, err := r.Index.Read(runs[0].Topic, runs[0].Queue, from, some[:min(keepSlice, end-from)])
		if _, gone := errors.AsType[*consumequeue.RemovedError](err); gone || got == 0 && err == nil {
			return n, bytes, nil // the queue was emptied or deleted meanwhile
		}
		if err != nil {
			return n, bytes, err
		}
		for i := range some[:got] {
			if slices.ContainsFunc(runs, func(u unreadRun) bool { return from >= u.from && u.accepts(&some[i]) }) {
				n, bytes = n+1, bytes+int64(codec.Padded(int(some[i].Size)))
			}
			from++
		}
	}
	return n, bytes, nil
}

// samples is in how many places of a queue it is looked how long the messages are.
const samples = 8

// allUnread is roughly how many bytes of the log are of messages that a group was not given yet.
func (r *Retention) allUnread() (bytes int64, err error) {
	var runs []unreadRun
	var topics []uint32
	r.Hold(func(tx *journal.Tx) { topics = tx.State.Topics.Sorted() })
	for slots := range slices.Chunk(topics, retainSlice) {
		r.Hold(func(tx *journal.Tx) {
			for _, slot := range slots {
				if !tx.State.Topics.Used(slot) {
					continue
				}
				for i, q := range tx.State.Topics.QueuesOf(slot) {
					name := state.QueueName{Topic: tx.State.Topics.At(slot).ID, Queue: uint16(i)}
					runs = r.unreadOf(tx, runs, name, tx.State.Topics.Queue(q).Next)
				}
			}
		})
	}
	err = byQueue(runs, func(some []unreadRun) error {
		from := some[0].from
		for i := range some {
			from = min(from, some[i].from)
		}
		span := some[0].end - from
		var looked uint64
		var sum int64
		for i := range uint64(samples) {
			part := slices.Clone(some)
			at := from + span*i/samples
			end := min(at+consumequeue.BlockEntries, from+span*(i+1)/samples)
			for k := range part {
				part[k].from, part[k].end = max(part[k].from, at), end
			}
			part = slices.DeleteFunc(part, func(u unreadRun) bool { return u.from >= u.end })
			if looked += end - at; len(part) == 0 {
				continue
			}
			_, b, err := r.sizeOf(part, keepSlice)
			if err != nil {
				return err
			}
			sum += b
		}
		bytes += int64(float64(sum) * float64(span) / float64(max(looked, 1)))
		return nil
	})
	return bytes, err
}

// keepRun appends the KEEP records of a run. It is false when the pass has to end.
func (s *segment) keepRun(u *unreadRun) (bool, error) {
	r := s.r
	var some [keepSlice]consumequeue.Entry
	rec := codec.Keep{Sub: u.sub}
	for u.from < u.end {
		n, err := r.Index.Read(u.Topic, u.Queue, u.from, some[:min(keepSlice, u.end-u.from)])
		if _, emptied := errors.AsType[*consumequeue.RemovedError](err); emptied || n == 0 && err == nil {
			s.busy = true
			return false, nil
		}
		if err != nil {
			return false, err
		}
		for i := range some[:n] {
			if !reindex.Sound(r.log, some[i]) {
				r.Mender.Wrong(u.Topic, u.Queue)
				s.held, s.busy = "a queue index that is being repaired", true
				return false, nil
			}
		}
		ok := s.change(func(tx *journal.Tx) bool {
			slot, ok := tx.State.Leases.SlotOf(u.sub)
			if !ok { // the group or the topic was deleted
				u.from = u.end
				return true
			}
			g, _ := tx.State.Sessions.GroupByID(tx.State.Leases.At(slot).Group)
			first, end, next := u.from, u.from+uint64(n), tx.State.Leases.Position(slot, u.Queue).Next
			if next < first || g.Rules.Assigned { // somebody has put the group back, or has its queues assigned since
				s.busy = true
				return false
			}
			if u.from = next; u.from >= end {
				return true
			}
			u.filter = append(u.filter[:0], tx.State.Leases.Filter(slot)...)
			rec.Runs = keptRuns(tx, slot, u, some[u.from-first:n], rec.Runs[:0])
			if !s.write(tx, worstSmall+len(rec.Runs)*codec.GrantRunBytes, func(tx *journal.Tx) { tx.Append(&rec) }) {
				return false
			}
			for _, run := range rec.Runs {
				if run.Kind == codec.RunNew {
					r.waiting.Add(uint64(run.Count))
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

// keptRuns says what becomes of the messages from u.from on, which have these index entries.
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
