package lease

import "github.com/leasemq/leasemq/codec"

// ApplyLeaseKeys applies a LEASE_KEYS record. Each message counts against its key from now on, and as one start.
func (t *Table) ApplyLeaseKeys(r *codec.LeaseKeys, stampMs int64) {
	for _, m := range r.Messages {
		slot, ok := t.byID[m.Sub]
		if !ok || m.Key == 0 || !t.LacksKey(slot, m.Queue, m.Offset) {
			t.violate("key for offset %d of subscription %d, which needs none", m.Offset, m.Sub)
			continue
		}
		i, e := t.lookup(slot, m.Queue, m.Offset)
		t.join(i, m.Key)
		k := t.lines.At(t.lineOf(i)).key
		t.noteStart(k, stampMs, 0)
		t.reopen(k)
		if e.state == dead { // it keeps the key only if the rules of the group say so
			t.lines.Mut(t.lineOf(i)).dead--
			t.dies(i)
		}
	}
}

// LacksKey reports whether a message has been delivered, is not settled, and counts against no key.
func (t *Table) LacksKey(slot uint32, queue uint16, offset uint64) bool {
	i, e := t.lookup(slot, queue, offset)
	return e != nil && e.state != settled && t.lineOf(i) == 0
}

// KnowsKey reports whether a message counts against its key, or is blocked by it.
func (t *Table) KnowsKey(slot uint32, queue uint16, offset uint64) bool {
	i, e := t.lookup(slot, queue, offset)
	return e != nil && t.lineOf(i) != 0 || t.isParked(t.queues[slot][queue], offset)
}

// KeyMayRun reports whether the limit on running messages of a key allows one more. It ignores the key's rate and the
// messages that wait for it, because it decides about a handler that has already started.
func (t *Table) KeyMayRun(group uint32, hash uint64) bool {
	running := t.holds.perKey[groupKey{group, hash}]
	if k := t.keys.find(group, hash); k != 0 {
		for l := t.keys.rows.At(k).lines; l != 0; l = t.lines.At(l).ofKey {
			if x := t.lines.At(l); t.cursors.At(x.cursor).sub != 0 {
				running += x.leased
			}
		}
	}
	return running < t.LimitOf(group, hash).Running
}

// RefundedStart returns the record that gives a key back the start that a lease has used. nowMs is the fine lease clock.
//
// ok is false if the key has no rate, or if a later grant has used a start too: the refund would then let two messages
// start too close together. It is also false for a lease from before the last restart.
func (t *Table) RefundedStart(slot uint32, queue uint16, offset uint64, nowMs int64) (r codec.KeyStartRow, ok bool) {
	i, e := t.lookup(slot, queue, offset)
	if e == nil || t.lineOf(i) == 0 {
		return r, false
	}
	key := t.keys.rows.At(t.lines.At(t.lineOf(i)).key)
	perSecond := t.LimitOf(key.group, key.hash).PerSecond
	if epoch, _ := t.Number(); perSecond == NoLimit || key.newest != e.token || uint32(e.token>>32) != epoch {
		return r, false
	}
	r = codec.KeyStartRow{Group: key.group, Key: key.hash, NextUs: key.nextUs - periodUs(perSecond)}
	if r.NextUs <= nowMs*1000-slackUs { // it delays nothing, and zero opens the key without waiting for a tick
		r.NextUs = 0
	}
	return r, true
}

// ApplyKeyStart applies a KEY_START record or snapshot row.
func (t *Table) ApplyKeyStart(r *codec.KeyStartRow) {
	if _, limited := t.StartRoom(r.Group, 0); r.Key == wholeGroup && !limited {
		t.violate("next start of group %d, which has no rate", r.Group)
		return
	}
	k := t.keys.find(r.Group, r.Key)
	if k == 0 {
		k = t.keys.add(busyKey{hash: r.Key, group: r.Group})
		if r.Key != wholeGroup {
			t.idleKeys = append(t.idleKeys, idleKey{r.NextUs, r.Key, r.Group})
		}
	}
	t.keys.rows.Mut(k).nextUs = r.NextUs
	t.reopen(k)
}
