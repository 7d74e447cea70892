package node

import (
	"fmt"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// IsUnsubscribed reports whether the group of a subscription has stopped reading its topic. The caller holds the lock.
func (rd *Reader) IsUnsubscribed(subSlot uint32) bool {
	return codec.IsUnsubscribed(rd.State.Leases.Filter(subSlot))
}

// CheckRetryOfDead refuses to retry dead letters in a topic from which their group has unsubscribed, because the leader
// would then drop them. The caller holds the lock.
func (rd *Reader) CheckRetryOfDead(sub *lease.Sub) error {
	if !rd.IsUnsubscribed(sub.Slot) {
		return nil
	}
	return request.Refusal(protocol.FilterConflict, 0, fmt.Sprintf(
		"the group has unsubscribed from the topic %s, so a retry would drop its dead letters there; "+
			"select another topic, or subscribe again with leasemq group filter",
		rd.State.Topics.Name(rd.State.Topics.SlotOf(sub.Topic))))
}
