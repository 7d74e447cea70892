package steps

import (
	"github.com/leasemq/leasemq/broker/internal/leader/send"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/protocol"
)

// This file decides whether a child counts for the limits of its parent's order key. The broker has only the hash of
// that key in memory, so the worker offers its text.

var errInheritedKeysNeedVersion = invalid("the inherited keys of children need version 3 of the protocol")

// inheritedKey returns the order key that the job offers to the child of entry i, or "".
func (r *Request) inheritedKey(i int) string {
	if len(r.InheritedKeys) == 0 {
		return ""
	}
	return r.InheritedKeys[i]
}

// passOrderKey returns the child of x, with its parent's order key if it inherits that. sharesKey says that the parent
// must yield the key while it waits, in case the group becomes ordered; see keytable.Table.SetYielding.
func (c *change) passOrderKey(x *entry) (child *send.Child, sharesKey bool) {
	child = &x.message
	keys, isAwaited := c.State.Leases.Keys, x.kind == protocol.StepChild
	slot, exists := c.State.Topics.Named(x.Topic)
	if !exists || c.State.Topics.At(slot).ID != c.held.Topic || keys.IsOrdered(c.held.Group) {
		return child, false
	}
	if c.Journal.Format() < codec.ChildSharesKeyFormat { // a node of 0.12 could lead, and would not yield the key
		return child, false
	}
	// The parent may run in another group than the one in which it awaits the child.
	if own, ok := c.State.OwnSubscription(c.held.Topic); ok && isAwaited && keys.IsOrdered(own.Group) {
		return child, false
	}
	if child.MayInheritKey() && (keys.IsFair(c.held.Group) || keys.LimitsKeys(c.held.Group)) {
		return child.WithInheritedKey(), true
	}
	if !isAwaited || child.Order == 0 {
		return child, false
	}
	parent, ok := c.ownEntry() // an awaited child that names its parent's key could deadlock in the same way
	return child, !ok || parent.OrderHash == child.Order
}

// ownEntry returns the index entry of the job. ok is false if it is not in memory.
func (c *change) ownEntry() (entry consumequeue.Entry, ok bool) {
	return c.EntryOf(c.State.Topics.SlotOfQueue(c.held.Topic, c.job.Queue), c.job.Offset)
}
