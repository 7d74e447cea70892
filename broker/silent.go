package broker

import (
	"maps"
	"slices"

	"github.com/leasemq/leasemq/assign"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
)

// silentSessions are sessions that have been silent for their timeout, on the way to their end.
//
// Before one is ended a marker goes through every event loop, twice: what had arrived when the timeout passed has then
// been read, and heartbeats that waited in a socket, or behind the log, have counted. All that were found silent during
// a round go through the next two together, so a session costs the same however many others there are.
type silentSessions struct {
	fresh   []*heartbeat.Live // found since the newest round began
	once    []*heartbeat.Live // the newest round is their first
	twice   []*heartbeat.Live // the newest round is their second
	overdue []*heartbeat.Live // both rounds are over; to be ended
	// shares have lost members of overdue. They are shared out when all of these have ended: before, their queues would
	// go from one of the dead to the next.
	shares map[assign.Name]struct{}
}

func (s *silentSessions) shareLater(n assign.Name) {
	if s.shares == nil {
		s.shares = map[assign.Name]struct{}{}
	}
	s.shares[n] = struct{}{}
}

func (s *silentSessions) any() bool {
	return len(s.fresh)+len(s.once)+len(s.twice)+len(s.overdue) > 0
}

// watchSessions ends sessions that have been silent for their timeout, a slice of them. It tells whether there are
// more.
func (e *section) watchSessions(nowMs int64) (more bool) {
	s := &e.silent
	s.fresh, more = e.State.Sessions.Advance(nowMs, expireSlice, s.fresh)
	if !s.any() {
		return more
	}
	if len(s.overdue) == 0 {
		if !e.nextMarkerRound() {
			return more
		}
	}
	return e.endOverdue(nowMs) || more
}

// nextMarkerRound begins another round when the newest has gone through all event loops. It is false while it has not.
func (e *section) nextMarkerRound() bool {
	s, round := &e.silent, e.markerRound.Load()
	for _, l := range e.loops {
		if l.marked.Load() < round {
			e.wakeSoon(l)
			return false
		}
	}
	s.overdue, s.twice, s.once, s.fresh = s.twice, s.once, s.fresh, nil
	if len(e.loops) == 0 {
		s.overdue = append(append(s.overdue, s.twice...), s.once...)
		s.twice, s.once = nil, nil
	}
	if len(s.once)+len(s.twice) > 0 {
		e.suspected.Store(&[2][]*heartbeat.Live{s.once, s.twice})
		e.markerRound.Add(1)
		for _, l := range e.loops {
			e.wakeSoon(l)
		}
	}
	return true
}

// endOverdue ends the overdue sessions that are silent still, as many as one hold of the section may.
func (e *section) endOverdue(nowMs int64) (more bool) {
	s := &e.silent
	for full := e.done + sectionEntries; len(s.overdue) > 0 && e.done < full; s.overdue = s.overdue[1:] {
		live := s.overdue[0]
		if _, alive := live.Seen(); !alive { // it was ended meanwhile
			continue
		}
		seen, silent := e.State.Sessions.Silent(live, nowMs)
		if silent && !e.Claim(worstSessionID) {
			return false // when there is room
		}
		if !silent {
			e.State.Sessions.Resume(live, nowMs)
			e.done++
			continue
		}
		if live.Expire(seen) {
			e.endSession(live.ID, codec.EndExpired)
		} else {
			e.State.Sessions.Resume(live, nowMs)
		}
		e.Release(worstSessionID)
	}
	if len(s.overdue) > 0 {
		return true
	}
	for _, n := range slices.SortedFunc(maps.Keys(s.shares), assign.Name.Compare) {
		e.unevenShare(n)
	}
	s.shares = nil
	return false
}

// markSlice is how many sessions a loop looks at for a marker round before it turns to its connections again.
const markSlice = 4096

// mark is this loop's part of a marker round, or a slice of it: sessions whose connections may still have something
// unread are not silent.
func (l *Loop) mark(round uint64) {
	lists := l.e.suspected.Load()
	nowMs := l.e.lease.Fine(l.e.clock.Mono())
	all := len(lists[0]) + len(lists[1])
	for end := min(l.marking+markSlice, all); l.marking < end; l.marking++ {
		if i := l.marking; i < len(lists[0]) {
			l.markSession(lists[0][i], round, nowMs)
		} else {
			l.markSession(lists[1][i-len(lists[0])], round, nowMs)
		}
	}
	if l.marking < all {
		l.wake()
		return
	}
	l.marking = 0
	l.marked.Store(round)
}

func (l *Loop) markSession(live *heartbeat.Live, round uint64, nowMs int64) {
	for c := l.speakers[live.ID]; c != nil; c = c.sessions[live.ID].older {
		if c.asked != round { // once: a connection may speak for many, and it takes a call of the system
			c.asked, c.backlogged = round, c.peer.Backlogged()
		}
		if c.backlogged {
			live.Refresh(nowMs)
			return
		}
	}
}
