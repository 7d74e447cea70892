package leader

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/pick"
	"github.com/leasemq/leasemq/internal/text/errorprint"
)

// A job that kills its worker takes the other jobs of that worker with it, and the broker cannot tell which job was the
// cause. So a suspect (lease/suspects.go) runs alone, and only the losses of such attempts make it a dead letter:
//
//   - A suspect goes only to a session that holds nothing and is not absent. The session gets nothing else meanwhile.
//   - A connection runs one suspect at a time, because one process may have several sessions.
//   - A busy session may never become empty by itself. So while a suspect could start, one session of its subscription
//     is reserved and gets nothing new. Any other empty session may still take the suspect.
//   - A session is not reserved for a suspect that it could not start even if it were empty. It would stay idle beside
//     ready messages for as long as another job runs.
//   - Other messages pass a waiting suspect, but leave it a place under the limits of its queue and its key.
//
// Reservations are not in the log. After a restart the next pop makes one again.

// reservation is the session that is kept free for the suspects of one subscription.
type reservation struct {
	sub, subID uint32 // slot and id of the subscription
	session    uint64 // 0: none is reserved
	conn       *Conn  // over which the session last popped the subscription
	untilMs    int64  // lease clock at which the reservation ends unless the session pops the subscription again
	// wants is pick.Terms.WantsSuspect for the session's pops.
	wants func(queue uint16, offset uint64) bool
}

// planSuspectOrReserve is called while a suspect could start. It plans the suspect for w if the session may have it, and
// reports whether it did. Otherwise it may reserve the session.
func (pl *planner) planSuspectOrReserve(w *Pop, p *pick.Picker) (alone bool) {
	eligible := !pl.isAbsent(w.sessSlot, p.NowMs) && !pl.runsAlone(w.conn.suspectHolder)
	if eligible && pl.State.Leases.Held(w.sessSlot) == 0 && p.PickSuspect() {
		return true
	}
	pl.reserve(w, eligible, p.NowMs)
	return false
}

// isAbsent reports whether the session in a slot is probably dead, although it has not timed out yet.
func (pl *planner) isAbsent(slot uint32, nowMs int64) bool {
	live := pl.State.Sessions.LiveAt(slot)
	return live != nil && live.Absent(nowMs)
}

// runsAlone reports whether a session is live and holds a suspect and nothing else.
func (pl *planner) runsAlone(session uint64) bool {
	live, ok := pl.State.Sessions.Live(session)
	return ok && pl.State.Leases.RunsAlone(live.Slot)
}

// reserve notes that w cannot have the suspect that waits in its subscription. If no other session is reserved for the
// suspect and the session of w is eligible to take it once empty, that session is reserved.
func (pl *planner) reserve(w *Pop, eligible bool, nowMs int64) {
	i := slices.IndexFunc(pl.reserved, func(r reservation) bool { return r.subID == w.subID })
	if i < 0 {
		i, pl.reserved = len(pl.reserved), append(pl.reserved, reservation{sub: w.sub, subID: w.subID})
	}
	if r := &pl.reserved[i]; eligible && (r.session == 0 || r.session == w.session) {
		timeoutMs := int64(pl.State.Sessions.SessionAt(w.sessSlot).TimeoutMs)
		r.session, r.conn, r.untilMs = w.session, w.conn, max(w.dueMs, nowMs)+timeoutMs
		r.wants = pl.wantsSuspect(w)
	}
}

func (pl *planner) isReserved(session uint64) bool {
	return slices.ContainsFunc(pl.reserved, func(r reservation) bool { return r.session == session })
}

// reservedSessionsOf returns the reserved sessions of a group.
func (pl *planner) reservedSessionsOf(group uint32) (ids []uint64) {
	for _, r := range pl.reserved {
		if s, ok := pl.State.Sessions.Session(r.session); ok && s.Group == group {
			ids = append(ids, r.session)
		}
	}
	return ids
}

// reviewReservations ends the reservations that are no longer needed or whose session cannot take the suspect, and
// retries the pops that they held back.
func (pl *planner) reviewReservations(nowMs int64) {
	pl.reserved = slices.DeleteFunc(pl.reserved, func(r reservation) bool {
		live, lives := pl.State.Sessions.Live(r.session)
		usable := r.session == 0 ||
			lives && nowMs < r.untilMs && !pl.runsAlone(r.session) && !pl.runsAlone(r.conn.suspectHolder)
		if usable && pl.subs.bySlot[r.sub].id == r.subID {
			p := pl.begin(r.sub, 0, 0, nowMs)
			p.WantsSuspect = r.wants
			if p.SuspectWaits() {
				return false
			}
		}
		pl.waiting.Wake(r.sub)
		if lives {
			pl.waiting.WakeSession(live.Slot)
		}
		return true
	})
}

// retryReservedPops retries the pops of subscriptions with a waiting suspect. The ticker calls it, because nothing
// signals that an absent session is back or that a connection has finished another suspect.
func (pl *planner) retryReservedPops() {
	for _, r := range pl.reserved {
		pl.waiting.Wake(r.sub)
	}
}

// diedAloneText is the error of an attempt that ran alone and was lost.
const diedAloneText = "its worker died or lost its session while running only this job"

var diedAlonePrint = errorprint.Of(diedAloneText)
