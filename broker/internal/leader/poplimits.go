package leader

import (
	"fmt"
	"log/slog"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

// unsettledRoom returns how many more new messages a queue may deliver to a group. unsettled is the queue's count
// including planned messages. all reports whether the broker-wide limit is the tighter one. Under that limit a queue
// may have only as many as are still free, so that it cannot take all the room.
func (pl *planner) unsettledRoom(unsettled, planned int) (room int, all bool) {
	own := pl.Limits.UnsettledQueue - unsettled
	free := pl.Limits.Unsettled - pl.State.Leases.Unsettled() - planned - unsettled
	return min(own, free), free < own
}

// noteUnsettledLimit records that the broker-wide limit on unsettled messages has held a pop back.
func (pl *planner) noteUnsettledLimit() {
	below := pl.State.Leases.Unsettled() - max(1, min(1024, pl.Limits.Unsettled/64))
	if !pl.unsettledLimitReached || below > pl.resumeBelow {
		pl.resumeBelow = below
	}
	pl.unsettledLimitReached = true
}

// hasNew reports whether the topic has messages that the pop's group has not reached.
func (pl *planner) hasNew(w *Pop) bool {
	for q, slot := range pl.State.Topics.QueuesOf(pl.State.Topics.SlotOf(w.topic)) {
		if pl.State.Leases.Position(w.sub, uint16(q)).Next < pl.VisibleEnd(slot) {
			return true
		}
	}
	return false
}

// limitRefusal returns a refusal if a pop gets nothing because of a limit on unsettled or blocked messages.
func (pl *planner) limitRefusal(w *Pop) error {
	if w.repeats != 0 || w.pull.on {
		return nil // neither adds unsettled messages
	}
	if pl.blockedLimitReached && pl.State.Leases.HasKeyRules(w.group) && pl.hasNew(w) {
		why := node.AtLimit("too many messages are blocked by their keys; later messages wait until some are delivered",
			"parked", pl.Limits.Parked)
		pl.WarnLimit("parked", why, slog.String("group", pl.State.Sessions.GroupName(w.group)))
		return why
	}
	sub := pl.State.Leases.At(w.sub)
	if room, _ := pl.unsettledRoom(int(sub.Leased+sub.Waiting), 0); room > 0 {
		return nil // if the whole subscription has room, so has each queue
	}
	for q, slot := range pl.State.Topics.QueuesOf(pl.State.Topics.SlotOf(w.topic)) {
		pos := pl.State.Leases.Position(w.sub, uint16(q))
		unsettled := int(pos.Leased + pos.Waiting)
		room, all := pl.unsettledRoom(unsettled, 0)
		if hasNew := pos.Next < pl.VisibleEnd(slot) || pos.OpenKeys > 0 && pos.Parked > 0; room > 0 || !hasNew {
			continue
		}
		what := fmt.Sprintf("queue %d has %d leased or retrying messages", q, unsettled)
		why := node.AtLimit(what+", which is its share of the limit for all queues", "unsettled", pl.Limits.Unsettled)
		if !all {
			why = request.Refusal(protocol.LimitExceeded, uint64(pl.Limits.UnsettledQueue), what)
		}
		why.Message += "; later messages wait until some are done"
		pl.WarnLimit("unsettled", why, slog.String("topic", pl.State.Topics.Name(pl.State.Topics.SlotOf(w.topic))),
			slog.String("group", pl.State.Sessions.GroupName(w.group)))
		return why
	}
	return nil
}

// retryHeldPops retries the pops that a reservation for a suspect or a limit on all groups held back, if that reason
// has ended. Many kinds of record make room under those limits, so serve checks them instead of each writer.
func (pl *planner) retryHeldPops(nowMs int64) {
	pl.reviewReservations(nowMs)
	pl.retryKeyBlockedPops()
	if pl.unsettledLimitReached && pl.State.Leases.Unsettled() <= pl.resumeBelow {
		pl.retryAllPops()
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
