package retention

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
)

// This file handles unread messages, which a group has not received yet. If they are few, the segment does not stay for
// them. KEEP records move the group's cursors past them and make each one ready, as if it had been released unseen.
// They then count as unfinished messages, and are copied forward like the others.
//
// An assigned group has only an offset per queue, so KEEP records cannot set its messages aside. Instead, the queue's
// begin stays at the group's offset, and the segment's messages from there on are copied in place (see cut). The messages
// of a topic that waits for its first group are kept in the same way. So are those that a provisional group has not read,
// because a look with pop must not hide them from later groups.

// unreadRun is a range of a queue that a subscription has not received yet.
type unreadRun struct {
	queueRange
	part   plan.Parts // one of plan.AllUnread
	sub    uint32     // id of the subscription; 0 if the topic waits for its first group
	group  uint32     // id of its group, or 0
	filter []uint64   // its tag hashes; empty for a run that is copied in place, which keeps every message
}

// accepts reports whether the subscription's filter accepts a message. It accepts a lost message, whose tag is unknown.
func (u *unreadRun) accepts(entry *consumequeue.Entry) bool {
	return len(u.filter) == 0 || entry.Flags&reindex.Lost != 0 || slices.Contains(u.filter, entry.TagHash)
}

// partOfUnread returns the first part among the runs of a queue that need a message, or 0 if none does.
func partOfUnread(runs []unreadRun, offset uint64, entry *consumequeue.Entry) plan.Parts {
	var parts plan.Parts
	for i := range runs {
		if u := &runs[i]; offset >= u.from && offset < u.end && u.accepts(entry) {
			parts |= u.part
		}
	}
	return parts & -parts
}

// spanOf returns the smallest range that contains the runs of a queue.
func spanOf(runs []unreadRun) queueRange {
	span := runs[0].queueRange
	for i := range runs {
		span.from, span.end = min(span.from, runs[i].from), max(span.end, runs[i].end)
	}
	return span
}

func runsByQueue(runs []unreadRun) map[state.QueueName][]unreadRun {
	byQueue := map[state.QueueName][]unreadRun{}
	for _, u := range runs {
		byQueue[u.QueueName] = append(byQueue[u.QueueName], u)
	}
	return byQueue
}

// appendUnread appends to runs the unread range below end of each group that holds data in the queue q, or that of the
// topic's first group. It omits the runs that do not belong to parts.
func (r *Retention) appendUnread(tx *journal.Tx, runs []unreadRun, q state.QueueName, end uint64, parts plan.Parts) []unreadRun {
	queueSlot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
	if !ok {
		return runs
	}
	if begin, part := tx.State.Topics.Queue(queueSlot).Begin, partWithoutGroup(tx, q.Topic); begin < end && part.Has(parts) {
		return append(runs, unreadRun{queueRange: queueRange{q, begin, end}, part: part})
	}
	for _, slot := range tx.State.Leases.Subs.OfTopic(q.Topic) {
		sub, next := tx.State.Leases.At(slot), tx.State.Leases.Position(slot, q.Queue).Next
		if next >= end || !r.holdsData(tx, slot) {
			continue
		}
		u := unreadRun{queueRange: queueRange{q, next, end}, part: plan.Assigned, sub: sub.ID, group: sub.Group}
		if g, _ := tx.State.Sessions.GroupByID(sub.Group); !g.Rules.Assigned && !tx.State.IsProvisional(sub.Group) {
			u.part, u.filter = plan.Unread, slices.Clone(tx.State.Leases.Filter(slot))
		}
		if u.part.Has(parts) {
			runs = append(runs, u)
		}
	}
	return runs
}

// allUnreadRuns returns the runs of the whole log that belong to parts.
func (r *Retention) allUnreadRuns(parts plan.Parts) (runs []unreadRun) {
	r.eachQueue(func(tx *journal.Tx, q queueRange) { runs = r.appendUnread(tx, runs, q.QueueName, q.end, parts) })
	return runs
}

// keepUnread sets aside the unread messages that the plan keeps, or leaves them in their queues.
func (d *deletion) keepUnread() error {
	for _, u := range d.unread {
		switch {
		case !u.part.Has(d.plan.Keeps):
		case u.part == plan.Unread:
			if err := d.setAside(u); err != nil {
				return err
			}
		default:
			if from, ok := d.inPlaceFrom[u.QueueName]; !ok || u.from < from {
				d.inPlaceFrom[u.QueueName] = u.from
			}
		}
	}
	for i, q := range d.begins {
		if from, ok := d.inPlaceFrom[queueOf(q)]; ok {
			d.inPlace = append(d.inPlace, queueRange{queueOf(q), from, q.Begin})
			d.begins[i].Begin = from
		}
	}
	return nil
}

// setAside appends the KEEP records for one run.
func (p pass) setAside(u unreadRun) error {
	r := p.r
	buffer, rec := make([]consumequeue.Entry, min(entryBatch, u.end-u.from)), codec.Keep{Sub: u.sub}
	for u.from < u.end {
		entries, err := r.readEntries(u.QueueName, u.from, buffer[:min(entryBatch, u.end-u.from)])
		if err != nil {
			return err
		}
		if slices.ContainsFunc(entries, func(entry consumequeue.Entry) bool { return !reindex.Sound(r.log, entry) }) {
			return r.repairIndex(u.QueueName)
		}
		err = p.ifCurrent(func(tx *journal.Tx) error {
			slot, ok := tx.State.Leases.Subs.SlotOf(u.sub)
			if !ok { // the group or the topic was deleted
				u.from = u.end
				return nil
			}
			g, _ := tx.State.Sessions.GroupByID(tx.State.Leases.At(slot).Group)
			first, end, next := u.from, u.from+uint64(len(entries)), tx.State.Leases.Position(slot, u.Queue).Next
			if next < first || g.Rules.Assigned { // the group was reset, or has become an assigned group
				return errInterrupted
			}
			if u.from = next; u.from >= end {
				return nil
			}
			u.filter = append(u.filter[:0], tx.State.Leases.Filter(slot)...)
			rec.Runs = keptRuns(tx, slot, &u, entries[u.from-first:], rec.Runs[:0])
			if err := p.write(tx, maxSmallBytes+len(rec.Runs)*codec.GrantRunBytes, func(tx *journal.Tx) { tx.Append(&rec) }); err != nil {
				return err
			}
			for _, run := range rec.Runs {
				if run.Kind == codec.RunNew {
					r.keptUnread.Add(uint64(run.Count))
				}
			}
			u.from = end
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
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
