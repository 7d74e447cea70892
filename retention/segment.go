package retention

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/reindex"
	"github.com/leasemq/leasemq/state"
)

// segment is the oldest segment of the log, while it is decided whether it can be deleted.
type segment struct {
	r          *Retention
	run        background.Run
	first, end uint64
	look       bool // look whether anything in it can be read, even if it is young
	looked     bool // that was done
	force      bool // the log is over its hard limit
	short      bool // sends are refused, because the disk is nearly full
	early      bool // it goes because of that: it is neither old, nor is the log too long
	sparse     bool // it goes because little is left of it: see sparse.go
	rest       []lateRun
	begins     []codec.QueueBegin
	live       []liveMessage // what must be copied
	known      map[state.MessageName]bool
	more       bool // there is more to be copied than live has: see gather
	whole      int
	part       uint64
	damaged    map[state.MessageName]bool // what cannot be copied
	lates      []lateRun
	lateEnds   map[state.QueueName]uint64 // of all queues that got messages late, when that was looked at
	asked      map[uint32]bool            // subscriptions whose needs in lates are known
	moves      uint64                     // lease.Table.Moves when they were asked first
	inPlace    inPlace                    // what stays in its queues for assigned groups
	held       string                     // who needs it
	kept       *KeptLog                   // that again, if it is a group
	busy       bool                       // something is in the way that will not be for long: try again soon
	uncovered  bool                       // it could go, were there newer snapshots
	copied     int
	dropped    uint64
}

// oldest is the oldest segment that there is.
func (r *Retention) oldest(run background.Run) *segment {
	return &segment{
		r: r, run: run, first: r.log.First(), known: map[state.MessageName]bool{}, damaged: map[state.MessageName]bool{},
		lateEnds: map[state.QueueName]uint64{}, asked: map[uint32]bool{},
	}
}

// liveMessage is an unsettled message of the segment.
type liveMessage struct {
	state.MessageName
	entry  consumequeue.Entry
	copied bool // entry is that of a copy
	young  bool // it stays although no group needs it
}

// retire deletes the segment, if nothing in it is needed. It is false when it is kept.
func (s *segment) retire() (gone bool, err error) {
	r := s.r
	s.end = r.log.SegmentEnd(s.first)
	if r.log.Held(s.end) { // a backup reads it, or a follower may need it
		s.busy = true
		return false, nil
	}
	if s.end > r.logStart() { // else its messages were removed before, and its file is still there
		why := s.expired()
		if why == "" && !s.look || s.end >= r.log.Synced() {
			return false, nil
		}
		if ok, err := s.findBegins(); !ok {
			return false, err
		}
		if why == "" {
			if s.sparse, err = s.isSparse(); err != nil {
				return false, err
			}
			if s.sparse {
				why, s.begins, s.lates = "limits, purges or deletions of topics have left little of it", nil, s.rest
			}
		}
		if err := s.findLates(why == ageOver); err != nil {
			return false, err
		}
		s.looked = true
		if why == "" && (len(s.begins) > 0 || len(s.lates) > 0 || s.pendingIn() > 0) {
			return false, nil
		}
		if s.uncovered = !r.Journal.Covered(s.end); s.uncovered {
			return false, nil
		}
		if ok, err := s.keepUnread(); !ok {
			return false, err
		}
		if !s.isRead() {
			return false, nil
		}
		if ok, err := s.copyNeeded(); !ok {
			return false, err
		}
		if ok, err := s.movePending(); !ok {
			return false, err
		}
		if ok, err := s.moveHistories(); !ok {
			return false, err
		}
		if r.BeforeRemove != nil {
			r.BeforeRemove()
		}
		if position, ok := r.Journal.Pinned(); !ok || position < s.end || !s.remove() {
			return false, nil
		}
		r.retainEnd = r.log.Appended()
		if err := r.Journal.Await(r.Context, r.retainEnd); err != nil {
			return false, err
		}
		r.Logger.Info("old log removed", "from", s.first, "to", s.end, "why", cmp.Or(why, "nothing in it can be read"), "queues", len(s.begins), "copied", s.copied, "dropped", s.dropped)
	} else if !r.Journal.Covered(s.end) {
		return false, nil
	} else if err := r.Journal.Await(r.Context, r.retainEnd); err != nil { // an earlier pass may have failed to wait
		return false, err
	}
	n, _, err := r.log.RemoveBefore(s.end)
	r.removed.Add(uint64(n))
	return err == nil && n > 0, err
}

func (r *Retention) logStart() (position uint64) {
	r.Hold(func(tx *journal.Tx) { position = tx.State.Topics.LogStart() })
	return position
}

// ageOver is why most segments go.
const ageOver = "age"

// expired says why the segment should go, "" if it should not.
func (s *segment) expired() (why string) {
	r, p := s.r, &s.r.Policy
	bytes := int64(r.log.Stats().Segments) * r.log.Recovery().SegmentBytes
	if p.HardBytes > 0 && bytes > p.HardBytes {
		s.force = true
		return "the log is over its hard limit"
	}
	if p.Bytes > 0 && bytes > p.Bytes {
		return "the log is over its size"
	}
	if s.aged() {
		return ageOver
	}
	if s.early = s.short && p.Bytes > 0; s.early {
		return "the disk is nearly full"
	}
	return ""
}

// aged tells whether all messages of the segment are older than the policy says.
func (s *segment) aged() bool {
	r, p := s.r, &s.r.Policy
	if p.Age < 0 {
		return false
	}
	// The newest record of the segment is as old as the first of the next, or older. One that cannot be read says
	// nothing, and the next one is younger.
	for at := s.end; at < r.log.Synced(); at = r.log.SegmentEnd(at) {
		if h, err := r.log.ReadHeader(at + mmaplog.FirstPosition); err == nil {
			mono := r.Clock.Mono()
			return r.Journal.WallMs(mono)-h.WallMs > p.Age.Milliseconds() && r.Journal.Delay.Calm(mono)
		}
	}
	return false
}

// findBegins finds the queues that have messages in the segment, and where they begin behind it. It is false when
// that cannot be told.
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
			s.held, s.busy = "a queue index that is being repaired", true
			return false, nil
		}
		if err != nil {
			return false, err
		}
		if begin <= q.Begin {
			continue
		}
		if !s.believed(q.Topic, q.Queue, begin) {
			return false, nil
		}
		q.Begin = begin
		s.begins = append(s.begins, q)
	}
	return true, nil
}

// believed looks whether the log agrees that a queue's last message in the segment is the one before begin. What is
// deleted is not left to the index alone.
func (s *segment) believed(topic uint32, q uint16, begin uint64) bool {
	r := s.r
	for _, offset := range [...]uint64{begin - 1, begin} {
		var entry [1]consumequeue.Entry
		n, err := r.Index.Read(topic, q, offset, entry[:])
		if removed, ok := errors.AsType[*consumequeue.RemovedError](err); ok && offset < removed.Begin || err == nil && n == 0 {
			continue // the topic was emptied or deleted meanwhile, or the queue ends there
		}
		if err != nil || entry[0].Flags&reindex.Lost == 0 && (delay.PlaceOf(entry[0], r.Journal.SegmentBytes()) < s.end) != (offset < begin) {
			entry[0] = consumequeue.Entry{} // as good as none
		}
		if !s.trusted(state.MessageName{Topic: topic, Queue: q, Offset: offset}, entry[0]) {
			return false
		}
	}
	return true
}

// trusted tells whether the log agrees with an index entry, or has been read for it and has the message no more. Else
// the index is mended.
func (s *segment) trusted(m state.MessageName, entry consumequeue.Entry) bool {
	r := s.r
	if reindex.Sound(r.log, entry) && (s.isAt(m, entry) || entry.Position < s.first && (state.WasDelayed(entry, m) || r.hasCopy(m))) ||
		entry.Flags&reindex.Lost != 0 || r.Mender.Lost(m.Topic, m.Queue, m.Offset) {
		return true
	}
	r.Mender.Wrong(m.Topic, m.Queue)
	s.held, s.busy = "a queue index that is being repaired", true
	return false
}

// isAt reports whether the log has the message where an index entry says.
func (s *segment) isAt(m state.MessageName, entry consumequeue.Entry) bool {
	raw, err := s.r.readPlace(m, entry)
	return err == nil && raw != nil
}

// readPlace reads the beginning of a message's record, up to its place; nil: another record lies there.
func (r *Retention) readPlace(m state.MessageName, entry consumequeue.Entry) ([]byte, error) {
	raw := make([]byte, codec.HeaderBytes+codec.MessageAssignedBytes)
	if entry.Flags&delay.QueueEntryFlag != 0 {
		raw = make([]byte, codec.HeaderBytes+codec.DelayedAssignedBytes)
	}
	if err := r.log.ReadAt(raw, entry.Position); err != nil {
		return nil, err
	}
	h := codec.ParseHeader(raw)
	if h.Position != entry.Position || (h.Type == codec.TypeDelayed) != (entry.Flags&delay.QueueEntryFlag != 0) || !state.IsRecordOf(raw, h.Type, m, entry.Flags) {
		return nil, nil
	}
	return raw, nil
}

// inSlices calls do with slices of the queues, each in a hold of the section, until it returns false.
func (s *segment) inSlices(do func(tx *journal.Tx, queues []codec.QueueBegin, last bool) bool) bool {
	for rest := s.begins; ; {
		n := min(len(rest), retainSlice)
		ok := s.change(func(tx *journal.Tx) bool { return do(tx, rest[:n], n == len(rest)) })
		if rest = rest[n:]; !ok || len(rest) == 0 {
			return ok
		}
	}
}

// change runs do with the lock held, and serves waiting pops afterwards. It is false when the engine has failed, or the
// pass is an old one.
func (s *segment) change(do func(tx *journal.Tx) bool) (ok bool) {
	s.r.Hold(func(tx *journal.Tx) { ok = !s.r.Failed() && s.run.Current() && do(tx) })
	return ok
}

// write appends up to bytes to the log. If the write is refused, it marks the segment as busy and returns false.
func (s *segment) write(tx *journal.Tx, bytes int, do func(*journal.Tx)) bool {
	_, err := tx.Write(journal.Need{Bytes: bytes}, do)
	s.busy = s.busy || err != nil
	return err == nil
}

// isRead reports whether every group that holds data has come behind what the segment has of the queues. If not, held
// names one that has not.
func (s *segment) isRead() bool {
	return s.force || s.inSlices(func(tx *journal.Tx, queues []codec.QueueBegin, _ bool) bool {
		for i := range queues {
			if !s.queueIsRead(tx, &queues[i]) {
				return false
			}
		}
		return true
	})
}

func (s *segment) queueIsRead(tx *journal.Tx, q *codec.QueueBegin) bool {
	if _, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue); !ok {
		return true
	}
	subs := tx.State.Leases.SubsOf(q.Topic)
	if s.early && len(subs) == 0 { // its consumers are still to come
		s.held = fmt.Sprintf("topic %s, which no group has read", tx.State.Topics.Name(tx.State.Topics.SlotOf(q.Topic)))
		return false
	}
	for _, slot := range subs {
		if tx.State.Leases.Position(slot, q.Queue).Next < q.Begin && s.r.holds(tx, tx.State.Leases.At(slot).Group) {
			s.heldBy(tx, slot, q.Queue)
			return false
		}
	}
	return true
}

// heldBy records that the segment stays because a subscription is behind in a queue.
func (s *segment) heldBy(tx *journal.Tx, slot uint32, queue uint16) {
	sub, next := tx.State.Leases.At(slot), tx.State.Leases.Position(slot, queue).Next
	s.held = fmt.Sprintf("group %s, which is at offset %d of queue %d of topic %s",
		tx.State.Sessions.GroupName(sub.Group), next, queue, tx.State.Topics.Name(tx.State.Topics.SlotOf(sub.Topic)))
	why := fmt.Sprintf("the group is at offset %d of queue %d", next, queue)
	s.kept = &KeptLog{From: s.first, Why: why, group: sub.Group, topic: sub.Topic}
}

// gather lists unsettled messages of the segment that have no copy behind it: about maxCopies of them. more tells
// that there are others; whole is then how many of the queues were looked at to their end, and the next one up to
// part.
func (s *segment) gather() (ok bool, err error) {
	s.live, s.more, s.whole, s.part = s.live[:0], false, 0, 0
	clear(s.known)
	ok = s.inSlices(func(tx *journal.Tx, queues []codec.QueueBegin, last bool) bool {
		for i := range queues {
			if s.part = s.gatherQueue(tx, queues[i]); s.part < queues[i].Begin {
				s.more = true
				return false
			}
			s.whole++
		}
		if last {
			s.addCopies(tx)
		}
		return true
	})
	if s.more || !ok {
		return s.more, nil
	}
	for i := range s.inPlace.runs {
		if ok, err := s.gatherYoung(&s.inPlace.runs[i], true); !ok {
			return false, err
		}
	}
	ok, err = s.checkLates()
	s.more = len(s.live) > maxCopies
	return ok, err
}

// gatherQueue gathers from one queue, and returns up to which offset it came.
func (s *segment) gatherQueue(tx *journal.Tx, q codec.QueueBegin) (end uint64) {
	room := max(1, maxCopies-len(s.live))
	for _, slot := range tx.State.Leases.SubsOf(q.Topic) {
		n := 0
		s.eachLive(tx, slot, &q, func(m liveMessage) bool {
			if n++; n > room {
				q.Begin = m.Offset
				return false
			}
			if !s.known[m.MessageName] && !s.damaged[m.MessageName] {
				s.known[m.MessageName] = true
				s.live = append(s.live, m)
			}
			return true
		})
	}
	return q.Begin
}

// eachLive gives live what a group that holds data has unsettled of a queue in the segment, if it has no copy that
// stays, until live returns false. Below the beginning of the queue there are only copies: see addCopies.
func (s *segment) eachLive(tx *journal.Tx, slot uint32, q *codec.QueueBegin, live func(m liveMessage) bool) {
	queueSlot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
	if !ok {
		return
	}
	begin := tx.State.Topics.Queue(queueSlot).Begin
	s.r.eachKept(tx, slot, q.Queue, begin, q.Begin, func(offset uint64) bool {
		m := liveMessage{MessageName: state.MessageName{Topic: q.Topic, Queue: q.Queue, Offset: offset}}
		if at, ok := tx.State.Topics.CopyAt(queueSlot, offset); ok {
			if at.Position >= s.end {
				return true
			}
			m.entry, m.copied = at, true
		}
		return live(m)
	})
}

// mustCopy notes a message, which several groups may have unsettled. It is false when there are too many.
func (s *segment) mustCopy(m liveMessage) bool {
	if !s.known[m.MessageName] && !s.damaged[m.MessageName] && len(s.live) <= maxCopies {
		s.known[m.MessageName] = true
		s.live = append(s.live, m)
	}
	return len(s.live) <= maxCopies
}

// addCopies gathers the messages whose copies lie in the segment and that are still unsettled.
func (s *segment) addCopies(tx *journal.Tx) {
	tx.State.Topics.CopiesBelow(s.end, func(m state.CopiedMessage) bool {
		return !s.outlasts(tx, m) || s.mustCopy(liveMessage{MessageName: m.MessageName, entry: m.Entry, copied: true, young: s.staysInQueue(tx, m.MessageName)})
	})
}

// missesCopy tells whether a group needs a copy below start that was not copied again: one that was idle, and came back
// since.
func (s *segment) missesCopy(tx *journal.Tx, start uint64) (missed bool) {
	tx.State.Topics.CopiesBelow(start, func(m state.CopiedMessage) bool {
		missed = !s.damaged[m.MessageName] && s.outlasts(tx, m)
		return !missed
	})
	return missed
}

// wanted reports whether a group that holds data has a message unsettled, or has still to come to it.
func (r *Retention) wanted(tx *journal.Tx, m state.MessageName, tagHash uint64) bool {
	table := tx.State.Leases
	for _, slot := range table.SubsOf(m.Topic) {
		if _, dead := table.DeadAt(slot, m.Queue, m.Offset); dead {
			return true
		}
		if !r.holds(tx, table.At(slot).Group) {
			continue
		}
		if table.IsUnsettled(slot, m.Queue, m.Offset) || m.Offset >= table.Position(slot, m.Queue).Next &&
			!table.Known(slot, m.Queue, m.Offset) && table.Accepts(slot, tagHash) {
			return true
		}
	}
	return false
}
