package lease

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
)

// ApplyLeaseKeys applies a LEASE_KEYS record, which names the keys of messages that were granted without one. Each
// message counts against its key from now on, and is charged as one start.
func (t *Table) ApplyLeaseKeys(r *codec.LeaseKeys, stampMs int64) {
	for _, m := range r.Messages {
		slot, ok := t.Subs.SlotOf(m.Sub)
		if !ok || m.Key == 0 || !t.LacksKey(slot, m.Queue, m.Offset) {
			t.violate("key for offset %d of subscription %d is zero or is not needed", m.Offset, m.Sub)
			continue
		}
		i, e := t.lookup(slot, m.Queue, m.Offset)
		t.joinKey(i, m.Key)
		l := t.keyQueueOf(i)
		t.Keys.ChargeStart(l, stampMs, 0)
		if e.state == dead { // a dead letter blocks its key only if the group's rules say so
			t.Keys.Count(l, keytable.Dead, -1)
			t.keyMessageDied(i)
		}
	}
}

// LacksKey reports whether a message has an unfinished entry that counts against no key.
func (t *Table) LacksKey(slot uint32, queue uint16, offset uint64) bool {
	i, e := t.lookup(slot, queue, offset)
	return e != nil && e.state != finished && t.keyQueueOf(i) == 0
}

// KnowsKey reports whether a message counts against its key, or is blocked by it.
func (t *Table) KnowsKey(slot uint32, queue uint16, offset uint64) bool {
	i, e := t.lookup(slot, queue, offset)
	return e != nil && t.keyQueueOf(i) != 0 || t.isBlocked(t.queues[slot][queue], offset)
}

// RefundedStart returns the KEY_START record that refunds the start which a lease has used of its key's rate. nowMs is
// the fine reading of the lease clock.
//
// ok is false if the key has no rate, or if a later grant has used a start too: the refund would then let two messages
// start too close together. It is also false for a lease from before the last restart.
func (t *Table) RefundedStart(slot uint32, queue uint16, offset uint64, nowMs int64) (r codec.KeyStartRow, ok bool) {
	i, e := t.lookup(slot, queue, offset)
	if epoch, _ := t.Epochs.Number(); e == nil || t.keyQueueOf(i) == 0 || uint32(e.token>>32) != epoch {
		return r, false
	}
	return t.Keys.RefundKey(t.keyQueueOf(i), e.token, nowMs)
}

// RefundedGroupStart is RefundedStart for the rate of the whole group.
func (t *Table) RefundedGroupStart(slot uint32, queue uint16, offset uint64) (r codec.KeyStartRow, ok bool) {
	e := t.find(slot, queue, offset)
	if epoch, _ := t.Epochs.Number(); e == nil || uint32(e.token>>32) != epoch {
		return r, false
	}
	return t.Keys.RefundGroup(t.subs.At(slot).group, e.token)
}
