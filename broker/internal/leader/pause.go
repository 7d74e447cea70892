package leader

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/holdup"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

// A paused group delivers no messages. Its pops wait, and its consumers can still renew, ack and release their leases.
// In requests and answers GroupRules.PauseMs is a duration. In the state it is the end of the pause, by the delay
// clock, so the pause ends without a record.

// notePause pauses or resumes the subscriptions of a group according to its rules.
func (sb *subscriptions) notePause(group uint32) {
	g, ok := sb.State.Sessions.GroupByID(group)
	paused := ok && sb.PauseLeft(&g.Rules.GroupRules) > 0
	if !paused && !sb.paused[group] {
		return
	}
	if paused {
		sb.paused[group] = true
		sb.pauseEnds = min(sb.pauseEnds, g.Rules.PauseMs)
	} else {
		delete(sb.paused, group)
	}
	for _, slot := range sb.State.Leases.Subs.OfGroup(group) {
		if paused && !sb.bySlot[slot].paused {
			sb.shares.RevokeSubscription(slot)
		}
		sb.bySlot[slot].paused = paused
		sb.waiting.Wake(slot)
	}
}

// endPauses resumes the groups whose pause has ended.
func (sb *subscriptions) endPauses() {
	if len(sb.paused) == 0 || uint64(sb.DelayNowMs()) < sb.pauseEnds {
		return
	}
	groups := slices.Sorted(maps.Keys(sb.paused)) // sorted, so that runs with the same seed are identical
	sb.pauseEnds = protocol.PauseForever
	for _, group := range groups {
		if g, ok := sb.State.Sessions.GroupByID(group); ok && sb.PauseLeft(&g.Rules.GroupRules) > 0 {
			sb.pauseEnds = min(sb.pauseEnds, g.Rules.PauseMs)
			continue
		}
		sb.notePause(group)
	}
}

// PREPARE_STOP drains a broker before it is stopped: the broker delivers no messages, so that consumers can finish
// their leases, and serves all other requests. The drain is not stored, so a restart ends it. It differs from
// Engine.Drain, which begins the shutdown itself.

// prepareStop begins or cancels a drain.
func (sb *subscriptions) prepareStop(o *request.Request, r *protocol.PrepareStopRequest) {
	if sb.HandedOver.Load() {
		o.Refuse(protocol.Invalid, 0, sb.HandOver.Load().Text)
		return
	}
	if r.ForMs == 0 {
		sb.resumeDelivery()
		return
	}
	sb.drainUntilMs.Store(sb.Lease.Now() + int64(r.ForMs))
	sb.shares.RevokeAll()
	last := time.Duration(r.ForMs) * time.Millisecond
	sb.Later(func() {
		sb.Logger.Warn("delivery is suspended, so that the broker can be stopped", "for at most", last)
	})
}

// noteHandOver begins or ends the drain of a planned move. It never runs out, because the lease clock stands still.
func (sb *subscriptions) noteHandOver() {
	if sb.HandedOver.Load() {
		sb.drainUntilMs.Store(sb.Lease.Now() + math.MaxUint32)
	} else {
		sb.resumeDelivery()
	}
	sb.front.DismissRefused()
}

// endDrain resumes delivery when the time of the drain has run out.
func (sb *subscriptions) endDrain(nowMs int64) {
	if to := sb.drainUntilMs.Load(); to != 0 && nowMs >= to {
		sb.resumeDelivery()
	}
}

func (sb *subscriptions) resumeDelivery() {
	if sb.drainUntilMs.Swap(0) == 0 {
		return
	}
	sb.waiting.End(holdup.Drain)
	sb.Later(func() { sb.Logger.Info("delivery has resumed") })
}

// DrainLeft returns how long the broker still delivers nothing because it is to be stopped, or 0. It needs no lock.
func (ld *Leader) DrainLeft() time.Duration {
	to := ld.subs.drainUntilMs.Load()
	if to == 0 {
		return 0
	}
	return time.Duration(max(to-ld.Lease.Now(), 1)) * time.Millisecond
}
