package retention

import (
	"time"

	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// IdleGraceMs is the least time between the warning that an idle group will hold no data any more and that end: a
// seventh of its hold if that is less.
const IdleGraceMs = 60 * 60 * 1000

// warning is when, on the lease clock, a group was warned that has had no session since idleMs.
type warning struct{ idleMs, atMs int64 }

// holds reports whether a group holds data: it has a session, or had one not too long ago, or was not warned in time
// that it will not any more.
func (r *Retention) holds(tx *journal.Tx, group uint32) bool {
	g, ok := tx.State.Sessions.GroupByID(group)
	if !ok {
		return false
	}
	hold := int64(g.Rules.HoldMs)
	mono := r.Clock.Mono()
	if g.Live > 0 || g.Rules.HoldMs == protocol.HoldForever || r.Journal.WallMs(mono)-g.IdleMs < hold || !r.Journal.Delay.Calm(mono) {
		return true
	}
	w, warned := r.warned[group]
	return !warned || w.idleMs != g.IdleMs || r.Journal.Lease.Now()-w.atMs < min(hold/7, IdleGraceMs)
}

// eachKept calls visit with the offsets of a queue, from from up to end, that are kept for a group: all that it has
// unsettled while it holds data, and always its dead letters. In order, until visit returns false.
func (r *Retention) eachKept(tx *journal.Tx, slot uint32, queue uint16, from, end uint64, visit func(offset uint64) bool) {
	if r.holds(tx, tx.State.Leases.At(slot).Group) {
		tx.State.Leases.UnsettledBetween(slot, queue, from, end, visit)
		return
	}
	tx.State.Leases.EachDead(slot, queue, from, func(d lease.DeadLetter) bool { return d.Offset < end && visit(d.Offset) })
}

// WarnIdle warns of groups that will soon stop holding data.
func (r *Retention) WarnIdle() {
	type idle struct {
		name string
		left time.Duration
	}
	var list []idle
	nowMs := r.Journal.Lease.Now()
	r.Hold(func(tx *journal.Tx) {
		wall := r.Journal.WallMs(r.Clock.Mono())
		warned := map[uint32]warning{}
		for id := range tx.State.Leases.ReadingGroups() {
			g, ok := tx.State.Sessions.GroupByID(id)
			if !ok || g.Live > 0 || g.Rules.HoldMs == protocol.HoldForever {
				continue
			}
			hold := int64(g.Rules.HoldMs)
			left := g.IdleMs + hold - wall
			if left > hold/7 {
				continue
			}
			if w, ok := r.warned[id]; ok && w.idleMs == g.IdleMs {
				warned[id] = w
			} else {
				warned[id] = warning{g.IdleMs, nowMs}
				list = append(list, idle{tx.State.Sessions.GroupName(id), time.Duration(left) * time.Millisecond})
			}
		}
		r.warned = warned
	})
	for _, g := range list {
		r.Logger.Warn("an idle group will soon stop holding data: retention may then delete its unfinished messages",
			"group", g.name, "in", max(g.left, time.Duration(IdleGraceMs)*time.Millisecond).Round(time.Second))
	}
}
