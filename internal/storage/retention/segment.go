package retention

import (
	"cmp"
	"errors"
	"math"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/mmaplog"
)

// segment holds the state of one pass, which is one attempt to delete the oldest segment of the log.
type segment struct {
	r           *Retention
	run         background.Run
	first, end  uint64
	examine     bool                       // examine it even if it has not expired, in case it is empty or sparse
	examined    bool                       // the search for its messages has completed
	unwanted    bool                       // the policy wants it deleted, or nothing in it can be read
	force       bool                       // the log exceeds its hard limit, so it is deleted even if needed
	diskLow     bool                       // the disk is nearly full, so sends are refused
	sparse      bool                       // it is deleted because few of its messages are left (see sparse.go)
	remaining   []queueRange               // the messages that are left in a sparse segment
	begins      []codec.QueueBegin         // the new begin of each queue with messages in it
	live        []liveMessage              // the messages to copy in this round
	inLive      map[state.MessageName]bool // the messages in live
	more        bool                       // another round of copying must follow (see gather)
	queuesDone  int                        // number of queues in begins that this round has completed
	nextOffset  uint64                     // offset that this round has reached in the next queue
	damaged     map[state.MessageName]bool // messages that cannot be copied
	lateRanges  []queueRange               // ranges that contain late messages (see late.go)
	lateEnds    map[state.QueueName]uint64 // end of each queue's late messages, at findLateRanges
	checkedSubs map[uint32]bool            // subscriptions whose needs in lateRanges were checked
	moves       uint64                     // lease.Table.Moves at findLateRanges
	inPlace     inPlace                    // messages that stay in their queues (see inplace.go)
	outcomes    outcomes                   // its results and histories of finished jobs (see outcomes.go)
	held        string                     // what prevents the deletion, for the log
	kept        *KeptLog                   // set if groups prevent the deletion
	retrySoon   bool                       // the obstacle is temporary, so try again soon
	uncovered   bool                       // it can be deleted only after newer snapshots
	terms       budget.Terms               // what the budget of a full disk allows (see room.go)
	declined    bool                       // only consumers can free it, because too much of it is needed
	maxAttempts int                        // how many attempts the copy of a history keeps
	copied      int
	dropped     uint64

	// The remaining fields serve early.go.
	lackBytes       int64 // what must be freed for sends to be accepted
	needsRoom       bool  // the pass may delete the segment early
	early           bool  // it does so, because the segment has not expired
	standbyIsLate   bool  // a connected standby prevents that
	hasResults      bool  // the segment has results that have not expired
	keepsResults    bool  // they are copied forward
	keptDeadCopies  bool  // the pass has tried to keep the messages of a dead-letter topic
	dropsDeadCopies bool  // it may delete them, because an earlier pass could not keep them
}

// oldest starts a pass for the oldest segment.
func (r *Retention) oldest(run background.Run) *segment {
	return &segment{
		r: r, run: run, first: r.log.First(), inLive: map[state.MessageName]bool{}, damaged: map[state.MessageName]bool{},
		lateEnds: map[state.QueueName]uint64{}, checkedSubs: map[uint32]bool{}, maxAttempts: codec.MaxAttempts,
	}
}

// liveMessage is a message that may have to be copied out of the segment.
type liveMessage struct {
	state.MessageName
	entry       consumequeue.Entry
	copied      bool // entry points at an earlier copy
	keepInQueue bool // keep it in its queue even if no group needs it
}

// retire deletes the segment if that is allowed, after copying everything that must outlive it. It returns false if the
// segment stays.
func (s *segment) retire() (deleted bool, err error) {
	r := s.r
	s.end = r.log.SegmentEnd(s.first)
	if r.log.Held(s.end) { // a backup is reading it, or a follower may need it
		s.retrySoon = true
		return false, nil
	}
	if s.end > r.logStart() { // otherwise an earlier pass removed its messages, and only the file is left
		why := s.expiryReason()
		if why == "" && !s.examine || s.end >= r.log.Synced() {
			return false, nil
		}
		if why == "" && s.awaitsStandby() {
			s.retrySoon, s.uncovered = true, !s.isVacatedLogCovered()
			return false, nil
		}
		if s.early && r.ConnectedStandbyLacks != nil && r.ConnectedStandbyLacks(s.end) {
			s.held, s.retrySoon, s.standbyIsLate = "a standby that has yet to copy it", true, true
			return false, nil
		}
		if ok, err := s.findBegins(); !ok {
			return false, err
		}
		expired := why != ""
		if !expired {
			if s.sparse, err = s.isSparse(); err != nil {
				return false, err
			}
			if s.sparse {
				why, s.begins, s.lateRanges = "limits, purges or deletions of topics have left little of it", nil, s.remaining
			}
		}
		if err := s.findLateRanges(why == reasonAge); err != nil {
			return false, err
		}
		s.examined = true
		if why == "" && (len(s.begins) > 0 || len(s.lateRanges) > 0 || s.pendingCount() > 0) {
			return false, nil
		}
		if why == "" { // isSparse has not judged its results
			if ok, err := s.mayMoveOutcomes(0, r.Journal.SegmentBytes()/CopyShare); !ok {
				return false, err
			}
		}
		s.unwanted = true
		if s.uncovered = !r.Journal.Covered(s.end); s.uncovered {
			return false, nil
		}
		if ok, err := s.keepUnread(); !ok {
			return false, err
		}
		if !s.isRead() {
			return false, nil
		}
		if s.early {
			if err := s.decideOnResults(); err != nil {
				return false, err
			}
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
		if ok, err := s.moveSteps(); !ok {
			return false, err
		}
		if !expired {
			if ok, err := s.moveOutcomes(); !ok {
				return false, err
			}
		} else if s.keepsResults {
			if ok, err := s.moveResults(); !ok {
				return false, err
			}
		}
		if r.BeforeRemove != nil {
			r.BeforeRemove()
		}
		if !s.verifySnapshots() || !s.remove() {
			return false, nil
		}
		r.retainEnd = r.log.Appended()
		if err := r.Journal.Await(r.Context, r.retainEnd); err != nil {
			return false, err
		}
		if s.hasResults && !s.keepsResults {
			why += ", and results fill much of it"
		}
		r.Logger.Info("old log removed", "from", s.first, "to", s.end, "why", cmp.Or(why, "nothing in it can be read"), "queues", len(s.begins), "copied", s.copied, "dropped", s.dropped)
	} else {
		// The earlier pass may have run on another leader, which had its own snapshots.
		if !s.verifySnapshots() {
			return false, nil
		}
		// It may also have ended before its RETAIN records were durable.
		if err := r.Journal.Await(r.Context, r.retainEnd); err != nil {
			return false, err
		}
	}
	n, _, err := r.log.RemoveBefore(s.end)
	r.removed.Add(uint64(n))
	return err == nil && n > 0, err
}

// verifySnapshots reports whether two valid snapshots cover the segment. If not, it sets s.uncovered to ask for a new
// one, because no regular snapshot becomes due while a full disk keeps the log from growing.
func (s *segment) verifySnapshots() bool {
	if s.uncovered = !s.r.Journal.Covered(s.end); !s.uncovered {
		position, ok := s.r.Journal.Pinned()
		s.uncovered = !ok || position < s.end
	}
	return !s.uncovered
}

func (r *Retention) logStart() (position uint64) {
	r.Hold(func(tx *journal.Tx) { position = tx.State.Topics.LogStart() })
	return position
}

// logBytes returns the size of the log's segment files.
func (r *Retention) logBytes() int64 {
	return int64(r.log.Stats().Segments) * r.log.Recovery().SegmentBytes
}

// growthUntilReview returns by how many bytes the log may grow before a segment that had to stay is reviewed again. A
// timer alone would let fast senders exceed a size limit many times over.
//
// The review of an unwanted segment searches all queues. It is therefore repeated less often the further the log is from
// its size limits, as it is when a group has a large backlog.
func (s *segment) growthUntilReview() int64 {
	r, least := s.r, s.r.log.Recovery().SegmentBytes/2
	if r.needsRoom && s.uncovered { // the next snapshot must not wait until the headroom is used up
		return 1
	}
	if !s.unwanted || r.needsRoom {
		return least
	}
	distance, bytes := int64(math.MaxInt64), r.logBytes()
	for _, limit := range [...]int64{r.Policy.Bytes, r.Policy.HardBytes} {
		if limit > 0 {
			distance = min(distance, max(bytes-limit, limit-bytes))
		}
	}
	return max(least, distance/4)
}

// reasonAge is the result of expiryReason for a segment that is older than Policy.Age.
const reasonAge = "age"

// expiryReason returns why the policy wants the segment deleted, or "" if it does not. It also sets s.force and
// s.early.
func (s *segment) expiryReason() (why string) {
	p, bytes := &s.r.Policy, s.r.logBytes()
	if p.HardBytes > 0 && bytes > p.HardBytes {
		s.force = true
		return "the log is over its hard limit"
	}
	if p.Bytes > 0 && bytes > p.Bytes {
		return "the log is over its size limit"
	}
	if s.isAged() {
		return reasonAge
	}
	if s.early = s.needsRoom; s.early {
		return "the disk is nearly full"
	}
	return ""
}

// isAged reports whether all messages in the segment are older than Policy.Age.
func (s *segment) isAged() bool {
	r, p := s.r, &s.r.Policy
	if p.Age < 0 {
		return false
	}
	// The first record of a later segment is at least as new as every record of this one. If it is unreadable, try the
	// segment after that.
	for at := s.end; at < r.log.Synced(); at = r.log.SegmentEnd(at) {
		if h, err := r.log.ReadHeader(at + mmaplog.FirstPosition); err == nil {
			mono := r.Clock.Mono()
			return r.Journal.WallMs(mono)-h.WallMs > p.age().Milliseconds() && r.Journal.Delay.Calm(mono)
		}
	}
	return false
}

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
			continue
		}
		if !s.verifyBegin(q.Topic, q.Queue, begin) {
			return false, nil
		}
		q.Begin = begin
		s.begins = append(s.begins, q)
	}
	return true, nil
}

// verifyBegin checks against the log that the message before begin is the queue's last one in the segment, so that a
// wrong index cannot cause a deletion. If the check fails, it requests a repair of the index and returns false.
func (s *segment) verifyBegin(topic uint32, q uint16, begin uint64) bool {
	r := s.r
	for _, offset := range [...]uint64{begin - 1, begin} {
		var entry [1]consumequeue.Entry
		n, err := r.Index.Read(topic, q, offset, entry[:])
		if removed, ok := errors.AsType[*consumequeue.RemovedError](err); ok && offset < removed.Begin || err == nil && n == 0 {
			continue // the topic was purged or deleted, or the queue ends here
		}
		if err != nil || entry[0].Flags&reindex.Lost == 0 && (delay.PlaceOf(entry[0], r.Journal.SegmentBytes()) < s.end) != (offset < begin) {
			entry[0] = consumequeue.Entry{} // treat it as missing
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

// inBatches calls do under the journal lock with each batch of s.begins, and once even if s.begins is empty. It stops
// and returns false if do does, or if the pass is no longer current.
func (s *segment) inBatches(do func(tx *journal.Tx, queues []codec.QueueBegin, last bool) bool) bool {
	for rest := s.begins; ; {
		n := min(len(rest), retainBatch)
		ok := s.ifCurrent(func(tx *journal.Tx) bool { return do(tx, rest[:n], n == len(rest)) })
		if rest = rest[n:]; !ok || len(rest) == 0 {
			return ok
		}
	}
}

// ifCurrent calls do under the journal lock, and returns its result. If the broker has failed or the run is stale, it
// returns false without calling do.
func (s *segment) ifCurrent(do func(tx *journal.Tx) bool) (ok bool) {
	s.r.Hold(func(tx *journal.Tx) { ok = !s.r.Failed() && s.run.Current() && do(tx) })
	return ok
}

// write appends up to bytes to the log. If the write is refused, it sets s.retrySoon and returns false.
func (s *segment) write(tx *journal.Tx, bytes int, do func(*journal.Tx)) bool {
	before := s.r.log.Appended()
	_, err := tx.Write(journal.Need{Bytes: bytes}, do)
	s.r.appendedBytes += s.r.log.Appended() - before
	s.retrySoon = s.retrySoon || err != nil
	return err == nil
}

// isRead reports whether every group that holds data has moved its cursors past the segment's messages, and none
// of them waits for the first group of its topic. It is always true above the hard limit.
func (s *segment) isRead() bool {
	return s.force || s.inBatches(func(tx *journal.Tx, queues []codec.QueueBegin, _ bool) bool {
		for i := range queues {
			if !s.queueIsRead(tx, &queues[i]) {
				return false
			}
		}
		return true
	})
}

func (s *segment) queueIsRead(tx *journal.Tx, q *codec.QueueBegin) bool {
	queueSlot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
	if !ok {
		return true
	}
	// keepUnread has dealt with all readers, so one that is behind here has changed during the pass.
	if tx.State.Topics.Queue(queueSlot).Begin < q.Begin && s.awaitsGroup(tx, q.Topic) {
		s.retrySoon = true
		return false
	}
	for _, slot := range tx.State.Leases.SubsOf(q.Topic) {
		if tx.State.Leases.Position(slot, q.Queue).Next < q.Begin && s.r.holdsData(tx, slot) {
			s.retrySoon = true
			return false
		}
	}
	return true
}

// gather fills s.live with up to about maxCopies messages that must be copied and have no copy in a later segment. If
// there are more, it sets s.more, and s.queuesDone and s.nextOffset tell where it stopped. ok is false if the pass must
// end.
func (s *segment) gather() (ok bool, err error) {
	s.live, s.more, s.queuesDone, s.nextOffset = s.live[:0], false, 0, 0
	clear(s.inLive)
	ok = s.inBatches(func(tx *journal.Tx, queues []codec.QueueBegin, last bool) bool {
		for i := range queues {
			if s.nextOffset = s.gatherQueue(tx, queues[i]); s.nextOffset < queues[i].Begin {
				s.more = true
				return false
			}
			s.queuesDone++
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
		if ok, err := s.gatherRange(&s.inPlace.runs[i], true); !ok {
			return false, err
		}
	}
	ok, err = s.gatherLateRanges()
	s.more = len(s.live) > maxCopies
	return ok, err
}

// gatherQueue adds the unfinished messages of one queue below q.Begin to s.live. It returns q.Begin, or the offset at
// which it stopped because s.live is full.
func (s *segment) gatherQueue(tx *journal.Tx, q codec.QueueBegin) (end uint64) {
	room := max(1, maxCopies-len(s.live))
	for _, slot := range tx.State.Leases.SubsOf(q.Topic) {
		n := 0
		s.eachLive(tx, slot, &q, func(m liveMessage) bool {
			if n++; n > room {
				q.Begin = m.Offset
				return false
			}
			if !s.inLive[m.MessageName] && !s.damaged[m.MessageName] {
				s.inLive[m.MessageName] = true
				s.live = append(s.live, m)
			}
			return true
		})
	}
	return q.Begin
}

// eachLive calls live with each message below q.Begin that must be kept for the subscription in slot and has no copy in
// a later segment, until live returns false. It starts at the queue's current begin. Earlier messages exist only as
// copies, which addCopies handles.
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

// addLive adds m to s.live, unless it is damaged or was already added for another group. It returns false if s.live is
// full.
func (s *segment) addLive(m liveMessage) bool {
	if !s.inLive[m.MessageName] && !s.damaged[m.MessageName] && len(s.live) <= maxCopies {
		s.inLive[m.MessageName] = true
		s.live = append(s.live, m)
	}
	return len(s.live) <= maxCopies
}

// addCopies adds the messages whose earlier copies are in the segment and are still needed to s.live.
func (s *segment) addCopies(tx *journal.Tx) {
	tx.State.Topics.CopiesBelow(s.end, func(m state.CopiedMessage) bool {
		return !s.isCopyNeeded(tx, m) || s.addLive(liveMessage{MessageName: m.MessageName, entry: m.Entry, copied: true, keepInQueue: s.staysInQueue(tx, m.MessageName)})
	})
}

// hasNeededCopy reports whether moving the log's start to start would delete the newest copy of an undamaged message
// that is still needed. Retention copies needed messages forward before it deletes a segment, but an idle group may
// have started to hold data again since that step.
func (s *segment) hasNeededCopy(tx *journal.Tx, start uint64) (missed bool) {
	tx.State.Topics.CopiesBelow(start, func(m state.CopiedMessage) bool {
		missed = !s.damaged[m.MessageName] && s.isCopyNeeded(tx, m)
		return !missed
	})
	return missed
}

// isWanted reports whether any group needs m: it outlasts the hold of its group, or a group that holds data has not
// finished it or has yet to receive it. The first group of a topic will need all messages in its queues, and
// the copies that it inherits.
func (r *Retention) isWanted(tx *journal.Tx, m state.MessageName, tagHash uint64) bool {
	if tx.State.AwaitsGroup(m.Topic) {
		return isVisible(tx, m) || tx.State.HasCopiesToInherit(m.Topic)
	}
	table := tx.State.Leases
	for _, slot := range table.SubsOf(m.Topic) {
		if table.OutlastsHold(slot, m.Queue, m.Offset) {
			return true
		}
		if !r.holdsData(tx, slot) {
			continue
		}
		if table.IsUnsettled(slot, m.Queue, m.Offset) || m.Offset >= table.Position(slot, m.Queue).Next &&
			!table.Known(slot, m.Queue, m.Offset) && table.Accepts(slot, tagHash) {
			return true
		}
	}
	return false
}
