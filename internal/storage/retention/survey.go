package retention

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
)

// survey measures the oldest segment and the log for a decision. It implements plan.Survey, and makes each measurement
// at most once. It changes nothing, except that it requests the repair of a wrong index.
type survey struct {
	pass
	segment
	conditions plan.Conditions

	begins        func() ([]codec.QueueBegin, error) // see findBegins
	deletionCut   func() (*cut, error)
	compactionCut func() (*cut, error)

	inSegment map[plan.Parts]plan.Amount // by single part
	inLog     map[plan.Parts]plan.Amount
	backlogs  map[int64][]plan.Backlog // by the size of the front
	err       error                    // the first failure, which voids the decision
}

func newSurvey(p pass, oldest segment) *survey {
	s := &survey{
		pass: p, segment: oldest, inSegment: map[plan.Parts]plan.Amount{}, inLog: map[plan.Parts]plan.Amount{},
		backlogs: map[int64][]plan.Backlog{},
	}
	s.begins = sync.OnceValues(func() ([]codec.QueueBegin, error) { return p.r.findBegins(oldest) })
	s.deletionCut, s.compactionCut = sync.OnceValues(s.findDeletionCut), sync.OnceValues(s.findCompactionCut)
	return s
}

func (s *survey) noteError(err error) { s.err = cmp.Or(s.err, err) }

// takeError returns the first failure since the last call.
func (s *survey) takeError() (err error) {
	err, s.err = s.err, nil
	return err
}

// compactionLate stands for plan.Late in a compaction, which keeps other late messages than a deletion does.
const compactionLate = plan.Late | plan.Visible

// InSegment implements plan.Survey.
func (s *survey) InSegment(parts plan.Parts) (total plan.Amount) {
	for rest := parts; rest != 0; rest &= rest - 1 {
		part := rest & -rest
		if part == plan.Late && parts.Has(plan.Visible) {
			part = compactionLate
		}
		if _, known := s.inSegment[part]; !known && s.err == nil {
			amount, err := s.measure(part)
			s.inSegment[part] = amount
			s.noteError(err)
		}
		total = total.Plus(s.inSegment[part])
	}
	return total
}

// measure measures one part of the segment.
func (s *survey) measure(part plan.Parts) (a plan.Amount, err error) {
	r := s.r
	switch part {
	case plan.Unfinished, plan.Unread, plan.Assigned, plan.Ungrouped, plan.DeadCopies:
		all, err := s.measureNeeded()
		maps.Copy(s.inSegment, all)
		return all[part], err
	case plan.Late:
		return s.tally(s.addLate)
	case plan.Visible:
		return s.tally(s.addVisible)
	case compactionLate:
		return s.tally(s.addVisibleLate)
	case plan.Delayed:
		_, a.CopyBytes = r.pendingIn(s.segment)
	case plan.Steps:
		a.CopyBytes = r.stepBytes(s.segment)
	case plan.Histories:
		a.CopyBytes = r.historyBytes(s.segment, codec.MaxAttempts)
	case plan.LastAttempts:
		a.CopyBytes = r.historyBytes(s.segment, 1)
	case plan.Results:
		a.CopyBytes = r.resultBytes(s.segment)
	case plan.PastHistories:
		var begins []codec.QueueBegin
		begins, err = s.begins()
		a.CopyBytes = r.pastHistoryBytes(s.segment, endsOf(begins))
	}
	return a, err
}

// tally measures the copies of the messages that add finds.
func (s *survey) tally(add func(*copyTally) error) (plan.Amount, error) {
	var total copyTally
	err := add(&total)
	return total.amount(s.r.messages), err
}

// measureNeeded measures the unfinished and the unread messages that a deletion would copy. They are measured together,
// so that a message that several groups need counts once.
func (s *survey) measureNeeded() (map[plan.Parts]plan.Amount, error) {
	sizes := map[plan.Parts]*copyTally{plan.Unfinished: {}, plan.Unread: {}, plan.Assigned: {}, plan.Ungrouped: {}, plan.DeadCopies: {}}
	err := s.addNeeded(sizes)
	amounts := map[plan.Parts]plan.Amount{}
	for part, copies := range sizes {
		amounts[part] = copies.amount(s.r.messages)
	}
	return amounts, err
}

func (s *survey) addNeeded(sizes map[plan.Parts]*copyTally) error {
	c, err := s.deletionCut()
	if err != nil {
		return err
	}
	runs, hasUnfinished := runsByQueue(c.unread), map[state.QueueName]bool{}
	for _, q := range s.r.unfinishedQueues() {
		hasUnfinished[q] = true
	}
	s.r.eachCopy(s.end, func(tx *journal.Tx, m state.CopiedMessage) {
		part := partOfUnread(runs[state.QueueName{Topic: m.Topic, Queue: m.Queue}], m.Offset, &m.Entry)
		if part == 0 && s.r.isWanted(tx, m.MessageName, m.Entry.TagHash) {
			part = plan.Unfinished
		}
		if part != 0 {
			sizes[part].add(m.MessageName, m.Entry)
		}
	})
	for _, begin := range c.begins {
		q := queueOf(begin)
		var unfinished []uint64
		if hasUnfinished[q] {
			if unfinished, err = s.addUnfinished(sizes[plan.Unfinished], q, begin.Begin); err != nil {
				return err
			}
		}
		if err := s.addUnread(sizes, runs[q], unfinished); err != nil {
			return err
		}
	}
	return nil
}

// addUnfinished adds the unfinished messages of a queue below end that have no copy to copies, and returns their
// offsets.
func (s *survey) addUnfinished(copies *copyTally, q state.QueueName, end uint64) (all []uint64, err error) {
	for from := uint64(0); from < end && err == nil; {
		err = s.ifCurrent(func(tx *journal.Tx) error {
			slot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
			if !ok {
				return errEmptied
			}
			var offsets []uint64
			offsets, from = s.r.unfinishedFrom(tx, q, max(from, tx.State.Topics.Queue(slot).Begin), end)
			_, offsets = copiedBytes(tx, q, offsets)
			all = append(all, offsets...)
			return nil
		})
	}
	if err != nil {
		return nil, err
	}
	err = s.r.eachEntry(q, all, func(offset uint64, entry consumequeue.Entry) { copies.addFirst(messageAt(q, offset), entry) })
	return all, err
}

// errTooMany ends a measurement that has found more messages than the memory allows.
var errTooMany = errors.New("too many messages to copy")

// addUnread adds the messages in the runs of one queue to sizes, unless they have a copy or are among unfinished.
func (s *survey) addUnread(sizes map[plan.Parts]*copyTally, runs []unreadRun, unfinished []uint64) error {
	if len(runs) == 0 {
		return nil
	}
	all, newCopies := spanOf(runs), int64(0)
	err := s.r.eachBatch(all, func(from uint64, entries []consumequeue.Entry) error {
		err := s.ifCurrent(func(tx *journal.Tx) error {
			slot, ok := tx.State.Topics.QueueSlot(all.Topic, all.Queue)
			if !ok {
				return errEmptied
			}
			for i := range entries {
				offset := from + uint64(i)
				part := partOfUnread(runs, offset, &entries[i])
				if _, counted := slices.BinarySearch(unfinished, offset); counted || part == 0 {
					continue
				}
				if _, copied := tx.State.Topics.CopyAt(slot, offset); copied {
					continue
				}
				if part.Has(plan.InPlace) && !s.contains(entries[i].Position) { // a later pass will copy it
					sizes[part].newCopies++
				} else {
					sizes[part].addFirst(messageAt(all.QueueName, offset), entries[i])
				}
				newCopies++
			}
			return nil
		})
		// A late message can extend a run far beyond the segment.
		if newCopies > s.conditions.MaxCopies && entries[len(entries)-1].Position >= s.end {
			return cmp.Or(err, errTooMany)
		}
		return err
	})
	if errors.Is(err, errTooMany) {
		return nil
	}
	return err
}

// addLate adds the late messages that a deletion would copy.
func (s *survey) addLate(total *copyTally) error {
	c, err := s.deletionCut()
	if err != nil {
		return err
	}
	for _, late := range c.late {
		needs, err := s.lateNeeds(late, &s.conditions)
		switch {
		case err != nil:
		case needs.scan || late.keepAll:
			err = s.addRange(total, late.queueRange, late.keepAll)
		default:
			var found []liveMessage
			err = s.r.eachEntry(late.QueueName, needs.offsets, func(offset uint64, entry consumequeue.Entry) {
				if s.contains(entry.Position) {
					found = append(found, liveMessage{MessageName: messageAt(late.QueueName, offset), entry: entry})
				}
			})
			err = cmp.Or(err, s.addMessages(total, found))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addVisible adds the messages that a compaction would copy, apart from the late ones.
func (s *survey) addVisible(total *copyTally) error {
	c, err := s.compactionCut()
	if err != nil {
		return err
	}
	s.r.eachCopy(s.end, func(tx *journal.Tx, m state.CopiedMessage) {
		if isVisible(tx, m.MessageName) || s.r.isWanted(tx, m.MessageName, m.Entry.TagHash) {
			total.add(m.MessageName, m.Entry)
		}
	})
	for _, q := range c.inPlace {
		if err := s.addRange(total, q, true); err != nil {
			return err
		}
	}
	return nil
}

// addVisibleLate adds the late messages that a compaction would copy.
func (s *survey) addVisibleLate(total *copyTally) error {
	c, err := s.compactionCut()
	for i := 0; err == nil && i < len(c.late); i++ {
		err = s.addRange(total, c.late[i].queueRange, true)
	}
	return err
}

// addRange is addMessages for the messages of a range whose records are in the segment.
func (s *survey) addRange(total *copyTally, q queueRange, keepInQueue bool) error {
	var found []liveMessage
	return s.r.eachBatch(q, func(from uint64, entries []consumequeue.Entry) error {
		found = found[:0]
		for i, entry := range entries {
			if s.contains(entry.Position) {
				name := messageAt(q.QueueName, from+uint64(i))
				found = append(found, liveMessage{MessageName: name, entry: entry, keepInQueue: keepInQueue})
			}
		}
		return s.addMessages(total, found)
	})
}

// addMessages adds those of found that have yet to be copied to total.
func (s *survey) addMessages(total *copyTally, found []liveMessage) error {
	return s.eachToCopy(s.segment, found, func(m liveMessage) { total.addFirst(m.MessageName, m.entry) })
}

// HasMessages implements plan.Survey.
func (s *survey) HasMessages() bool {
	begins, err := s.begins()
	s.noteError(err)
	pending, _ := s.r.pendingIn(s.segment)
	return len(begins) > 0 || pending > 0 || len(s.r.findLate(s.segment, nil).late) > 0
}

// RoomBytes implements plan.Survey.
func (s *survey) RoomBytes() int64 {
	free, full := s.r.Journal.DiskRoom()
	if size := s.conditions.SegmentBytes; !full {
		free += s.r.DiskRoom() / size * size // the log grows only by whole segments
	}
	return free - s.r.retainBytes()
}

// StandbyLacks implements plan.Survey.
func (s *survey) StandbyLacks() bool { return s.r.StandbyLacks != nil && s.r.StandbyLacks(s.end) }

// ConnectedStandbyLacks implements plan.Survey.
func (s *survey) ConnectedStandbyLacks() bool {
	return s.r.ConnectedStandbyLacks != nil && s.r.ConnectedStandbyLacks(s.end)
}
