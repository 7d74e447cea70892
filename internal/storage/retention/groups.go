package retention

import (
	"slices"
	"time"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// IdleGraceMs is the minimum time between the warning about an idle group and the end of its hold on data. If a seventh
// of the group's hold is shorter, that applies instead.
const IdleGraceMs = 60 * 60 * 1000

// graceMs returns the minimum time between the warning about an idle group and the end of its hold.
func graceMs(holdMs int64) int64 { return min(holdMs/7, IdleGraceMs) }

// idleWarning records that a warning was logged at the lease clock atMs for a group that has been idle since the wall
// clock idleMs.
type idleWarning struct{ idleMs, atMs int64 }

// holdsData reports whether retention must keep the unfinished and unread messages of the subscription in slot. A
// provisional group whose hold has ended counts as absent, so a topic with only such groups keeps them for its first group.
func (r *Retention) holdsData(tx *journal.Tx, slot uint32) bool {
	st, sub := tx.State, tx.State.Leases.At(slot)
	if r.isWithinHold(tx, sub.Group) {
		return true
	}
	isPresent := func(slot uint32) bool {
		group := st.Leases.At(slot).Group
		return !st.IsProvisional(group) || r.isWithinHold(tx, group)
	}
	return !slices.ContainsFunc(st.Leases.Subs.OfTopic(sub.Topic), isPresent) && st.KeepsForFirstGroup(sub.Topic)
}

// isWithinHold reports whether a group has a session, its hold after the last session lasts, or the grace after its
// warning does. It is also true while deletion by age is paused after a jump of the clock.
func (r *Retention) isWithinHold(tx *journal.Tx, group uint32) bool {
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
	return !warned || w.idleMs != g.IdleMs || r.Journal.Lease.Now()-w.atMs < graceMs(hold)
}

// eachKept calls visit with each offset in [from, end) of a queue that must be kept for the subscription in slot, in
// order, until visit returns false. These are all unfinished messages if the group holds data, and otherwise only those
// that outlast its hold.
func (r *Retention) eachKept(tx *journal.Tx, slot uint32, queue uint16, from, end uint64, visit func(offset uint64) bool) {
	if r.holdsData(tx, slot) {
		tx.State.Leases.UnsettledBetween(slot, queue, from, end, visit)
		return
	}
	if table := tx.State.Leases; tx.State.Steps.HasJobsIn(table.At(slot).ID) {
		table.UnsettledBetween(slot, queue, from, end, func(offset uint64) bool {
			return !table.OutlastsHold(slot, queue, offset) || visit(offset)
		})
		return
	}
	tx.State.Leases.EachDead(slot, queue, from, func(d lease.DeadLetter) bool { return d.Offset < end && visit(d.Offset) })
}

// WarnIdle logs a warning for each idle group that has at most a seventh of its hold left, once per idle period.
func (r *Retention) WarnIdle() {
	type idle struct {
		name string
		left time.Duration
	}
	var list []idle
	nowMs := r.Journal.Lease.Now()
	r.Hold(func(tx *journal.Tx) {
		wall := r.Journal.WallMs(r.Clock.Mono())
		warned := map[uint32]idleWarning{}
		for id := range tx.State.Leases.Subs.Groups() {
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
				warned[id] = idleWarning{g.IdleMs, nowMs}
				left = max(left, graceMs(hold))
				list = append(list, idle{tx.State.Sessions.GroupName(id), time.Duration(left) * time.Millisecond})
			}
		}
		r.warned = warned
	})
	for _, g := range list {
		r.Logger.Warn("an idle group will soon stop holding data: retention may then delete its unfinished messages",
			"group", g.name, "in", g.left.Round(time.Second))
	}
}
