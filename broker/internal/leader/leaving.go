package leader

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/lease"
)

// A worker that shuts down says so in its heartbeats. It may never unregister, because its process can exit or be killed
// first. No job has caused that, so the session ends as if it had unregistered, and its jobs count no loss.

// maxUncountedAttempts is how many attempts of a job can end without a failure before a shutdown counts as a loss again.
// The job may be the cause after all, for example by making its worker fail a health check, and must then become dead. A
// rolling deploy interrupts a job only a few times.
const maxUncountedAttempts = 50

// causeOfEnd returns EndLeft if the session has ended by a shutdown that counts no loss, and otherwise the given cause.
func (ss *sessions) causeOfEnd(live *heartbeat.Live, otherwise codec.EndCause) codec.EndCause {
	if !live.IsLeaving() {
		return otherwise
	}
	cause := codec.EndLeft
	ss.State.Leases.HeldBy(live.Slot, func(sub uint32, q uint16, offset, _ uint64, _, _ uint8) {
		slot, _ := ss.State.Leases.SlotOf(sub)
		g, _ := ss.State.Leases.Granted(slot, q, offset)
		if g.After == lease.CauseLost && int(g.Attempts)-int(g.Failures) > maxUncountedAttempts {
			cause = otherwise
		}
	})
	return cause
}
