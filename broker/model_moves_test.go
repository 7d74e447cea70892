package broker

import (
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// This file models the start positions of groups, resets and tag filters.

// subscribe creates the subscription of a group's first pop from a topic.
func (m *model) subscribe(g *modelGroup, r *protocol.PopRequest) {
	sub := &modelSub{
		id: m.nextSub, entries: map[modelPlace]*modelEntry{}, newFirst: map[uint16]bool{},
		filter: r.FilterTags, skipped: map[modelPlace]bool{}, voidUpTo: map[uint16]uint64{},
	}
	m.nextSub++
	for q, queue := range m.topics[r.Topic].queues {
		start := uint64(len(queue))
		switch r.Start {
		case protocol.StartEarliest:
			start = firstSince(queue, g.fromMs)
		case protocol.StartTime:
			start = firstSince(queue, int64(r.StartTimeMs))
		}
		sub.starts = append(sub.starts, max(start, m.topics[r.Topic].begins[q]))
	}
	g.subs[r.Topic] = sub
}

// firstSince returns the offset of the first message that was stored at or after a time.
func firstSince(queue []modelMessage, ms int64) (offset uint64) {
	for offset < uint64(len(queue)) && queue[offset].sentMs < ms {
		offset++
	}
	return offset
}

// allowsTags reports whether a pop that asks for tags may use the subscription's filter.
func (s *modelSub) allowsTags(tags []string) bool {
	if len(tags) == 0 {
		return true
	}
	return len(s.filter) > 0 && !slices.ContainsFunc(s.filter, func(tag string) bool { return !slices.Contains(tags, tag) })
}

func (s *modelSub) accepts(x *modelMessage) bool {
	return len(s.filter) == 0 || slices.Contains(s.filter, x.tag)
}

// isNew reports whether a message without an entry has yet to be delivered.
func (s *modelSub) isNew(at modelPlace, x *modelMessage) bool {
	return at.offset >= s.starts[at.queue] && !s.skipped[at] && s.accepts(x)
}

// reset moves the cursor of a queue from next to the offset asked, and returns the expected row of the answer. blocked
// has the offsets below next that wait for their keys. Below begin, the queue has only copies of unfinished messages.
func (m *model) reset(sub *modelSub, queue []modelMessage, q uint16, asked, begin, next uint64, blocked map[uint64]bool, dropDead bool) protocol.ResetQueue {
	to := max(asked, begin)
	a := protocol.ResetQueue{Queue: q, Before: next, Next: to}
	for i := range queue {
		at := modelPlace{q, uint64(i)}
		e := sub.entries[at]
		copied := at.offset >= asked && at.offset < to && e != nil && e.state != modelFinished && (e.state != modelDead || dropDead)
		comes := at.offset >= to || copied
		switch {
		case e == nil && at.offset < next && !blocked[at.offset]: // it precedes the start, or a filter has skipped it
			if comes {
				a.Again++
			}
		case e == nil:
			if !comes {
				a.Passed++
			}
		case e.state == modelDead:
			if dropDead {
				a.Dead++
				if comes {
					a.Again++
				}
			}
		case comes && e.state != modelRequeued:
			a.Again++
		case !comes && e.state != modelFinished:
			a.Passed++
		}
		if e != nil && e.state == modelLeased {
			a.Leased++
		}
		if e != nil && e.state == modelDead && !dropDead {
			e.restored = e.restored || comes // if it is retried, it may lie ahead of the cursor
		} else if copied {
			sub.entries[at] = &modelEntry{state: modelRequeued, endReason: protocol.ReasonReleased, unseen: true, sinceMs: m.nowMs, readyEvent: m.event}
		} else {
			delete(sub.entries, at)
		}
		delete(sub.skipped, at)
	}
	sub.starts[q] = to
	delete(sub.cursors, q)
	sub.voidUpTo[q] = uint64(m.epoch)<<32 | uint64(m.newestGrant[m.epoch])
	return a
}

// cancelledPlaces lists the messages that the group has cancelled.
func (s *modelSub) cancelledPlaces() (places []modelPlace) {
	for at, e := range s.entries {
		if e.cancelled || e.discarded && !e.dropped && !e.removed {
			places = append(places, at)
		}
	}
	return places
}

// keepCancelled cancels the messages again that a reset with these rows has made new, unless the reset goes back and
// skips nothing. It corrects the rows, and returns how many messages it has cancelled.
func (m *model) keepCancelled(sub *modelSub, cancelled []modelPlace, rows []protocol.ResetQueue) (kept int) {
	var back, skips bool
	for _, row := range rows {
		back, skips = back || row.Next < row.Before, skips || row.Passed > 0
	}
	for i := range rows {
		for _, at := range cancelled {
			if (skips || !back) && at.queue == rows[i].Queue && at.offset >= rows[i].Next {
				sub.entries[at] = &modelEntry{}
				m.discard(sub.entries[at])
				rows[i].Again--
				kept++
			}
		}
	}
	return kept
}
