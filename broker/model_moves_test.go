package broker

import (
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// The model of where a group begins, of resets, and of tag filters.

// subscribe has a group begin with a topic.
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

// firstSince is the offset of the first message that was stored at a time or later.
func firstSince(queue []modelMessage, ms int64) (offset uint64) {
	for offset < uint64(len(queue)) && queue[offset].sentMs < ms {
		offset++
	}
	return offset
}

// allowsTags tells whether a pop with some tags may read with the filter of the group.
func (s *modelSub) allowsTags(tags []string) bool {
	if len(tags) == 0 {
		return true
	}
	return len(s.filter) > 0 && !slices.ContainsFunc(s.filter, func(tag string) bool { return !slices.Contains(tags, tag) })
}

func (s *modelSub) accepts(x *modelMessage) bool {
	return len(s.filter) == 0 || slices.Contains(s.filter, x.tag)
}

// isNew tells whether a message of which nothing is known is still to come.
func (s *modelSub) isNew(at modelPlace, x *modelMessage) bool {
	return at.offset >= s.starts[at.queue] && !s.skipped[at] && s.accepts(x)
}

// reset has a group go on elsewhere in a queue, of which it has passed what lies before next, and tells what that changes.
// parked are those of which it has, and that wait for their keys. Below begin only what is not settled can come.
func (m *model) reset(sub *modelSub, queue []modelMessage, q uint16, asked, begin, next uint64, blocked map[uint64]bool, dropDead bool) protocol.ResetQueue {
	to := max(asked, begin)
	a := protocol.ResetQueue{Queue: q, Before: next, Next: to}
	for i := range queue {
		at := modelPlace{q, uint64(i)}
		e := sub.entries[at]
		copied := at.offset >= asked && at.offset < to && e != nil && e.state != modelFinished && (e.state != modelDead || dropDead)
		comes := at.offset >= to || copied
		switch {
		case e == nil && at.offset < next && !blocked[at.offset]: // before the start, or left out by a filter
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
			e.restored = e.restored || comes // retried, it is given before new messages that lie before it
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
