package leader

import (
	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/text/errorprint"
	"github.com/leasemq/leasemq/lease"
)

// Workers often die in a wave, for example when a deployment kills them one after another. A will moves a job so fast
// that it can reach a worker that is about to die, and a second loss would make it a suspect. So if a worker dies within
// its close grace of inheriting a job, the session waits out that grace, and this loss of the job is not counted. Only
// the attempt after a job's first loss is forgiven, so a job that crashes every worker still becomes dead.

// ExecuteWill begins to end some of the sessions that are bound to c, whose process has died. The caller repeats it while
// any are left. Unless the death is proven, they get their close grace.
func (ld *Leader) ExecuteWill(c *heartbeat.Conn, proven bool) {
	nowMs := ld.NowMs()
	ld.State.Sessions.ExecuteWill(c, nowMs, node.EntriesPerHold/sessionWeight, func(live *heartbeat.Live) bool {
		return proven && (live.IsLeaving() || len(ld.sessions.inheritedInWave(live, nowMs)) == 0)
	})
}

// inheritedInWave returns the leases that a session took over from a lost one just before it died at diedMs.
func (ss *sessions) inheritedInWave(live *heartbeat.Live, diedMs int64) (inherited []codec.Attempted) {
	waveMs := max(diedMs-live.CloseGraceMs(), 0)
	ss.State.Leases.HeldBy(live.Slot, func(sub uint32, q uint16, offset, token uint64, losses, _ uint8) {
		if losses != 1 {
			return
		}
		slot, _ := ss.State.Leases.Subs.SlotOf(sub)
		g, _ := ss.State.Leases.Granted(slot, q, offset)
		if g.After == lease.CauseLost && g.SinceMs > waveMs && ss.waiting.LastLossMs(slot) > waveMs {
			inherited = append(inherited, codec.Attempted{Sub: sub, Queue: q, Offset: offset, Token: token})
		}
	})
	return inherited
}

// releaseInherited releases the leases of inheritedInWave without counting a loss. If the log has no room for that, they
// end with the session.
func (ss *sessions) releaseInherited(live *heartbeat.Live, diedMs int64) {
	for _, m := range ss.inheritedInWave(live, diedMs) {
		ss.releaseUncounted(live, m, codec.ChangeTaken, diedInWaveText)
	}
}

// releaseUncounted ends an attempt as lost, for the given reason, but counts no loss. It returns false if the log has
// no room for that.
func (ss *sessions) releaseUncounted(live *heartbeat.Live, m codec.Attempted, kind codec.ChangeKind, why string) bool {
	return ss.TryWrite(spareRecord, func(*journal.Tx) {
		ss.dead.NoteAttemptEnd(deadletter.Attempt{
			End: codec.AttemptLost, Session: live.ID, Message: m, Error: why, Print: errorprint.Of(why),
		})
		ss.leases.flushChange(ss.leases.beginChange(m.Sub, live.ID, codec.ChangeEntry{
			Queue: m.Queue, Kind: kind, Offset: m.Offset, Token: m.Token, AtMs: ss.readyMs(m, ss.Lease.Now()),
		}))
	})
}

// The errors of attempts that a will has ended.
const (
	processDiedText      = "its worker's process died"
	processDiedAloneText = processDiedText + " while running only this job"
	diedInWaveText       = processDiedText + " just after the previous worker, so this loss is not counted"
)

var (
	processDiedPrint      = errorprint.Of(processDiedText)
	processDiedAlonePrint = errorprint.Of(processDiedAloneText)
)

// hasDied reports whether the will of the session in a slot was executed.
func (ss *sessions) hasDied(slot uint32) (died bool) {
	if live := ss.State.Sessions.LiveAt(slot); live != nil {
		_, died = live.Died()
	}
	return died
}
