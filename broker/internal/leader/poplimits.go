package leader

import (
	"fmt"
	"log/slog"

	"github.com/leasemq/leasemq/broker/internal/leader/pick"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

var errHeldForMemory = request.Refusal(protocol.LimitExceeded, 0,
	"the group's retrying jobs fill their share of the broker's memory; new jobs wait until some of them are done")

// noteUnsettledLimit records that the memory or the broker-wide limit on unsettled messages has held back a pop of the
// subscription in a slot.
func (pl *planner) noteUnsettledLimit(slot uint32) {
	if sub := pl.State.Leases.At(slot); pl.HoldsForMemory(&sub) {
		pl.Stats.PopsHeldForMemory.Add(1)
		pl.heldForMemory[slot] = true
		pl.WarnLimit("memory", errHeldForMemory, "topic", pl.State.Topics.Name(pl.State.Topics.SlotOf(sub.Topic)),
			"group", pl.State.Sessions.GroupName(sub.Group), "retrying", sub.Waiting)
		return
	}
	below := pl.State.Leases.Unsettled() - max(1, min(1024, pl.Limits.Unsettled/64))
	if !pl.unsettledLimitReached || below > pl.resumeBelow {
		pl.resumeBelow = below
	}
	pl.unsettledLimitReached = true
}

// limitRefusal returns a refusal if a pop gets nothing because of a limit on unsettled or blocked messages.
func (pl *planner) limitRefusal(w *Pop) error {
	if w.repeats != 0 || w.pull.on {
		return nil // neither adds unsettled messages
	}
	hold, q := pl.begin(w.sub, 0, 0, pl.NowMs()).FindBrokerLimit()
	if hold == 0 {
		return nil
	}
	group := slog.String("group", pl.State.Sessions.GroupName(w.group))
	if hold&pick.BlockedLimit != 0 {
		why := node.AtLimit("too many messages are blocked by their keys; later messages wait until some are delivered",
			"parked", pl.Limits.Parked)
		pl.WarnLimit("parked", why, group)
		return why
	}
	if sub := pl.State.Leases.At(w.sub); pl.HoldsForMemory(&sub) {
		return errHeldForMemory
	}
	pos := pl.State.Leases.Position(w.sub, q)
	what := fmt.Sprintf("queue %d has %d leased or retrying messages", q, pos.Leased+pos.Waiting)
	why := node.AtLimit(what+", which is its share of the limit for all queues", "unsettled", pl.Limits.Unsettled)
	if hold&pick.UnsettledAll == 0 {
		why = request.Refusal(protocol.LimitExceeded, uint64(pl.Limits.UnsettledQueue), what)
	}
	why.Message += "; later messages wait until some are done"
	pl.WarnLimit("unsettled", why, slog.String("topic", pl.State.Topics.Name(pl.State.Topics.SlotOf(w.topic))), group)
	return why
}

// retryHeldPops retries the pops that a reservation for a suspect or a limit on all groups held back, if that reason
// has ended. Many kinds of record make room under those limits, so serve checks them instead of each writer.
func (pl *planner) retryHeldPops(nowMs int64) {
	pl.reviewReservations(nowMs)
	if pl.blockedLimitReached && pl.State.Leases.Parked() <= pl.Limits.Parked-max(1, pl.Limits.Parked/64) {
		pl.blockedLimitReached = false
		pl.retryAllPops()
	}
	if pl.unsettledLimitReached && pl.State.Leases.Unsettled() <= pl.resumeBelow {
		pl.retryAllPops()
	}
}

// retryPopsHeldForMemory retries the pops whose subscriptions have memory again. Almost any record can free some, so the
// ticker checks for that.
func (pl *planner) retryPopsHeldForMemory() {
	for slot := range pl.heldForMemory {
		if pl.subs.bySlot[slot].id == 0 {
			delete(pl.heldForMemory, slot)
		} else if sub := pl.State.Leases.At(slot); !pl.HoldsForMemory(&sub) {
			delete(pl.heldForMemory, slot)
			pl.waiting.markDirty(slot)
		}
	}
}

// retryAllPops retries all waiting pops.
func (pl *planner) retryAllPops() {
	pl.unsettledLimitReached = false
	for slot := range pl.subs.bySlot {
		if pl.subs.bySlot[slot].id != 0 {
			pl.waiting.markDirty(uint32(slot))
		}
	}
}
