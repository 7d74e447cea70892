package lease

import "github.com/leasemq/leasemq/codec"

// ApplyLeaseKeys applies a LEASE_KEYS record, which names the keys of messages that were granted without one. Each
// message counts against its key from now on, and is charged as one start.
func (t *Table) ApplyLeaseKeys(r *codec.LeaseKeys, stampMs int64) {
	for _, m := range r.Messages {
		slot, ok := t.byID[m.Sub]
		if !ok || m.Key == 0 || !t.LacksKey(slot, m.Queue, m.Offset) {
			t.violate("key for offset %d of subscription %d is zero or is not needed", m.Offset, m.Sub)
			continue
		}
		i, e := t.lookup(slot, m.Queue, m.Offset)
		t.joinKey(i, m.Key)
		k := t.keyQueues.At(t.keyQueueOf(i)).key
		t.countKeyStart(k, stampMs, 0)
		t.refreshKey(k)
		if e.state == dead { // a dead letter blocks its key only if the group's rules say so
			t.keyQueues.Mut(t.keyQueueOf(i)).dead--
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

// KeyMayRun reports whether a key's limit on leased messages allows one more. It ignores the key's rate and the
// messages that wait for the key, because it decides about a handler that has already started.
func (t *Table) KeyMayRun(group uint32, hash uint64) bool {
	return t.leasedOfKey(group, hash, t.keys.find(group, hash)) < t.LimitOf(group, hash).Running
}

// leasedOfKey returns the number of leased messages and holds of a key. k is its index, or 0 if it is not active.
func (t *Table) leasedOfKey(group uint32, hash uint64, k uint32) uint32 {
	running := t.holds.perKey[groupKey{group, hash}]
	if k != 0 {
		for l := t.keys.rows.At(k).firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
			if x := t.keyQueues.At(l); t.cursors.At(x.cursor).sub != 0 {
				running += x.leased
			}
		}
	}
	return running
}

// RefundedStart returns the KEY_START record that refunds the start which a lease has used of its key's rate. nowMs is
// the fine reading of the lease clock.
//
// ok is false if the key has no rate, or if a later grant has used a start too: the refund would then let two messages
// start too close together. It is also false for a lease from before the last restart.
func (t *Table) RefundedStart(slot uint32, queue uint16, offset uint64, nowMs int64) (r codec.KeyStartRow, ok bool) {
	i, e := t.lookup(slot, queue, offset)
	if e == nil || t.keyQueueOf(i) == 0 {
		return r, false
	}
	key := t.keys.rows.At(t.keyQueues.At(t.keyQueueOf(i)).key)
	limit := t.LimitOf(key.group, key.hash)
	if epoch, _ := t.Number(); limit.Starts == NoLimit || key.refundToken != e.token || uint32(e.token>>32) != epoch {
		return r, false
	}
	r = codec.KeyStartRow{Group: key.group, Key: key.hash, NextUs: key.nextUs - limit.spacingUs()}
	if r.NextUs <= nowMs*1000-slackUs { // that time delays nothing, and 0 opens the key without waiting for a tick
		r.NextUs = 0
	}
	return r, true
}

// ApplyKeyStart applies a KEY_START record or snapshot row, which sets the earliest next start of a key or of a whole
// group.
func (t *Table) ApplyKeyStart(r *codec.KeyStartRow) {
	if _, limited := t.StartRoom(r.Group, 0); r.Key == wholeGroup && !limited {
		t.violate("next start of group %d, which has no rate", r.Group)
		return
	}
	k := t.keys.find(r.Group, r.Key)
	if k == 0 {
		k = t.keys.add(activeKey{hash: r.Key, group: r.Group})
		if r.Key != wholeGroup {
			t.addIdleKey(idleKey{r.NextUs, r.Key, r.Group})
		}
	}
	t.keys.rows.Mut(k).nextUs = r.NextUs
	t.refreshKey(k)
}
