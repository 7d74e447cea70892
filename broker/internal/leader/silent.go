package leader

import (
	"maps"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// silentSessions holds the sessions that have been silent for their timeout and are about to be ended.
//
// Each goes through two rounds of Front.CheckSuspects first. After them, all input that had arrived by the timeout has
// been read, so heartbeats that waited in a socket or behind the log have counted. Sessions share rounds, so the cost
// per session does not depend on how many there are.
type silentSessions struct {
	fresh   []*heartbeat.Live // found since the current round began
	once    []*heartbeat.Live // in their first round
	twice   []*heartbeat.Live // in their second round
	overdue []*heartbeat.Live // past both rounds, and to be ended
	// shares have lost members that were overdue. They are balanced after all overdue sessions have ended, so that
	// queues do not move from one dead session to the next.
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

// watchSessions ends some of the sessions that have been silent for their timeout, and reports whether more are due.
func (ss *sessions) watchSessions(nowMs int64) (more bool) {
	s := &ss.silent
	s.fresh, more = ss.State.Sessions.Advance(nowMs, expireSlice, s.fresh)
	if !s.any() {
		return more
	}
	if len(s.overdue) == 0 {
		if !ss.nextRound() {
			return more
		}
	}
	return ss.endOverdue(nowMs) || more
}

// nextRound begins another round. It returns false if the current round is not over.
func (ss *sessions) nextRound() bool {
	if !ss.front.SuspectsChecked() {
		return false
	}
	s := &ss.silent
	s.overdue, s.twice, s.once, s.fresh = s.twice, s.once, s.fresh, nil
	if len(s.once)+len(s.twice) > 0 {
		ss.front.CheckSuspects([2][]*heartbeat.Live{s.once, s.twice})
	}
	return true
}

// endOverdue ends the overdue sessions that are still silent, as many as fit in one hold of the lock.
func (ss *sessions) endOverdue(nowMs int64) (more bool) {
	s := &ss.silent
	full := ss.EntriesHandled + node.EntriesPerHold
	for ; len(s.overdue) > 0 && ss.EntriesHandled < full; s.overdue = s.overdue[1:] {
		live := s.overdue[0]
		if _, alive := live.Seen(); !alive { // already ended
			continue
		}
		if slowMs := ss.State.Sessions.SlowMs(); slowMs > 0 && !ss.front.IsConnected(live.ID) {
			live.Excuse(slowMs) // its heartbeat may wait on a connection that has not named the session yet
		}
		seen, silent := ss.State.Sessions.Silent(live, nowMs)
		if !silent {
			ss.State.Sessions.Resume(live, nowMs)
			ss.EntriesHandled++
			continue
		}
		if !ss.TryWrite(journal.Need{Bytes: maxSessionEndBytes}, func(*journal.Tx) {
			if live.Expire(seen) {
				ss.endSession(live.ID, causeOfEnd(live, codec.EndExpired))
			} else {
				ss.State.Sessions.Resume(live, nowMs)
			}
		}) {
			return false // the next tick tries again
		}
	}
	if len(s.overdue) > 0 {
		return true
	}
	for _, n := range slices.SortedFunc(maps.Keys(s.shares), assign.Name.Compare) {
		ss.shares.MarkUneven(n)
	}
	s.shares = nil
	return false
}
