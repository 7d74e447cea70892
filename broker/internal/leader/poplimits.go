package leader

import (
	"fmt"
	"log/slog"

	"github.com/leasemq/leasemq/broker/internal/holdup"
	"github.com/leasemq/leasemq/broker/internal/leader/pick"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

var (
	errHeldForMemory    = request.Refusal(protocol.LimitExceeded, 0, holdup.Memory.First().Text())
	errHeldForKeyMemory = request.Refusal(protocol.LimitExceeded, 0, holdup.KeyMemory.First().Text())
)

// parkForKeyMemory parks the subscription in a slot, whose pop has met a new key for which its group has no memory.
func (pl *planner) parkForKeyMemory(slot uint32) {
	pl.Stats.PopsHeldForMemory.Add(1)
	pl.waiting.Park(slot, holdup.KeyMemory)
	pl.WarnLimit("key memory", errHeldForKeyMemory, "group", pl.State.Sessions.GroupName(pl.State.Leases.At(slot).Group))
}

// parkAtUnsettledLimit parks the subscription in a slot, whose pop has met the limit on the memory or the broker-wide limit
// on unsettled messages.
func (pl *planner) parkAtUnsettledLimit(slot uint32) {
	if sub := pl.State.Leases.At(slot); pl.HoldsForMemory(&sub) {
		pl.Stats.PopsHeldForMemory.Add(1)
		pl.waiting.Park(slot, holdup.Memory)
		pl.WarnLimit("memory", errHeldForMemory, "topic", pl.State.Topics.Name(pl.State.Topics.SlotOf(sub.Topic)),
			"group", pl.State.Sessions.GroupName(sub.Group), "retrying", sub.Waiting)
		return
	}
	below := pl.State.Leases.Unsettled() - max(1, min(1024, pl.Limits.Unsettled/64))
	if !pl.waiting.AnyParked(holdup.Unsettled) || below > pl.resumeBelow {
		pl.resumeBelow = below
	}
	pl.waiting.Park(slot, holdup.Unsettled)
}

// limitRefusal returns a refusal if a pop gets nothing because of a limit on unsettled or blocked messages, or on
// the memory.
func (pl *planner) limitRefusal(w *Pop) error {
	if w.repeats != 0 || w.pull.on {
		return nil // neither adds unsettled messages
	}
	hold, q := pl.begin(w.sub, 0, 0, pl.NowMs()).FindBrokerLimit()
	if hold == 0 {
		return nil
	}
	if hold&pick.KeyMemory != 0 {
		return errHeldForKeyMemory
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
