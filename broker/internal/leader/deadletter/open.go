package deadletter

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// SelectOpen returns the messages that a CHANGE_OPEN applies to, without duplicates, and the answer to the request.
func SelectOpen(
	nd *node.Node, sub *lease.Sub, r *protocol.ChangeOpenRequest,
) (list []codec.HeldMessage, a *protocol.DeadAnswer) {
	nowMs, topics := nd.NowMs(), nd.State.Topics
	queues := topics.QueuesOf(topics.SlotOf(sub.Topic))
	list, a = selectMessages(r.Messages.Entries, protocol.Stale, func(x protocol.DeadRef) bool {
		if r.Sub != sub.ID || int(x.Queue) >= len(queues) || x.Offset >= topics.Queue(queues[x.Queue]).Next {
			return false
		}
		l := nd.State.Leases.Look(sub.Slot, x.Queue, x.Offset)
		if r.Change == protocol.CancelOpen {
			return l.IsOpen()
		}
		return l.AwaitsRetry(nowMs) && l.Token == x.Token
	})
	if r.Change == protocol.RetryNow { // a message whose back-off has passed needs no record
		list = slices.DeleteFunc(list, func(m codec.HeldMessage) bool {
			l := nd.State.Leases.Look(sub.Slot, m.Queue, m.Offset)
			return !l.IsRetrying(nowMs)
		})
	}
	return list, a
}

// CheckRoomToCancel returns a refusal if cancelling the messages would exceed the limit on unsettled messages. A
// cancelled message that no pop has reached takes as much memory as a leased one, until a pop passes it.
func CheckRoomToCancel(nd *node.Node, sub *lease.Sub, list []codec.HeldMessage) error {
	unreached := 0
	for _, m := range list {
		if nd.State.Leases.Look(sub.Slot, m.Queue, m.Offset).Progress == lease.NotReached {
			unreached++
		}
	}
	if unreached == 0 || nd.State.Leases.Tracked()+unreached <= nd.Limits.Unsettled {
		return nil
	}
	return node.AtLimit("too many messages are leased, retrying, or cancelled ahead of their groups; "+
		"let the consumers catch up, or skip the backlog with leasemq group reset", "unsettled", nd.Limits.Unsettled)
}
