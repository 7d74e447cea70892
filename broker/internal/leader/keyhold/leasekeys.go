package keyhold

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/lease"
)

// The state learns the key of a message from its grant. Two kinds of lease have no grant with a key: a lease that a
// receipt restores after a crash or a restore has lost the record, and a lease that is older than its group's first key
// rule. The leader reads their keys from the queue index, and the group gets no messages until that is done. If such a
// lease is revoked meanwhile, its hold begins with the key 0, and gets its key in the same way.

// unkeyedLease is a message whose key has yet to be read.
type unkeyedLease struct {
	sub    uint32 // id
	queue  uint16
	offset uint64
}

// unkeyedHold is a hold whose key has yet to be read.
type unkeyedHold struct {
	topic uint32 // id
	lease lease.Receipt
}

// NoteUnkeyed notes a message that was just leased without a grant that names its key.
func (kh *Holds) NoteUnkeyed(subID uint32, queue uint16, offset uint64) {
	slot, ok := kh.State.Leases.Subs.SlotOf(subID)
	if !ok {
		return
	}
	group := kh.State.Leases.At(slot).Group
	if !kh.State.Leases.Keys.HasKeyRules(group) || !kh.State.Leases.LacksKey(slot, queue, offset) {
		return
	}
	if kh.unkeyed == nil {
		kh.unkeyed = map[uint32][]unkeyedLease{}
	}
	kh.unkeyed[group] = append(kh.unkeyed[group], unkeyedLease{subID, queue, offset})
}

// FindUnkeyed notes all leases of a group that count against no key. It is called by Lead, and when the group gets its
// first key rule.
func (kh *Holds) FindUnkeyed(group uint32) {
	if !kh.State.Leases.Keys.HasKeyRules(group) {
		return
	}
	for _, id := range kh.State.Sessions.LiveOf(group) {
		s, _ := kh.State.Sessions.Session(id)
		kh.State.Leases.HeldBy(s.Slot, func(sub uint32, queue uint16, offset, _ uint64, _, _ uint8) {
			kh.NoteUnkeyed(sub, queue, offset)
		})
	}
}

// ForgetGroup forgets the noted messages of a deleted group.
func (kh *Holds) ForgetGroup(group uint32) {
	delete(kh.unkeyed, group)
	delete(kh.unkeyedHolds, group)
}

// LearnLostKeys records the keys of lost grants that a CHANGE record has just restored.
func (kh *Holds) LearnLostKeys(rec *codec.Change, unkeyed []codec.ChangeEntry) {
	for _, x := range unkeyed {
		kh.NoteUnkeyed(rec.Sub, x.Queue, x.Offset)
	}
	s, _ := kh.State.Sessions.Session(rec.Session)
	kh.LearnKeys(s.Group)
}

// LearnKeys records the keys of the noted messages and holds of a group. It reports false if it has to wait for the index.
func (kh *Holds) LearnKeys(group uint32) (done bool) {
	leasesDone := kh.learnKeysOfLeases(group)
	return kh.learnKeysOfHolds(group) && leasesDone
}

func (kh *Holds) learnKeysOfLeases(group uint32) (done bool) {
	if len(kh.unkeyed[group]) == 0 {
		return true
	}
	var cold []unkeyedLease
	var found []codec.LeaseKey
	seen := map[unkeyedLease]bool{}
	for _, x := range kh.unkeyed[group] {
		slot, ok := kh.State.Leases.Subs.SlotOf(x.sub)
		if !ok || seen[x] || !kh.State.Leases.LacksKey(slot, x.queue, x.offset) {
			continue
		}
		seen[x] = true
		switch key, loaded := kh.keyAt(slot, x.queue, x.offset); {
		case !loaded:
			cold = append(cold, x)
		case key != 0:
			found = append(found, codec.LeaseKey{Sub: x.sub, Queue: x.queue, Offset: x.offset, Key: key})
		}
	}
	if kh.unkeyed[group] = cold; len(cold) == 0 {
		delete(kh.unkeyed, group)
	}
	for part := range slices.Chunk(found, codec.MaxKeyHolds) {
		if kh.appendKeyRecord(&codec.LeaseKeys{Messages: part}, len(part)*codec.LeaseKeyBytes) {
			continue
		}
		for _, m := range part { // the log is full; the group's pops wait until the keys are recorded
			kh.unkeyed[group] = append(kh.unkeyed[group], unkeyedLease{m.Sub, m.Queue, m.Offset})
		}
	}
	return len(kh.unkeyed[group]) == 0
}

// stillUnkeyed records the keys of a group that can be read now, and returns the other noted messages.
func (kh *Holds) stillUnkeyed(group uint32) map[unkeyedLease]bool {
	if kh.learnKeysOfLeases(group) {
		return nil
	}
	rest := map[unkeyedLease]bool{}
	for _, x := range kh.unkeyed[group] {
		rest[x] = true
	}
	return rest
}

// holdWithoutKey is lease.Table.KeyHoldFor for a noted message. It notes the hold, which the caller appends.
func (kh *Holds) holdWithoutKey(x Revocation) (codec.KeyHold, bool) {
	got, ok := kh.State.Leases.Granted(x.Sub, x.Queue, x.Offset)
	if !ok {
		return codec.KeyHold{}, false
	}
	if kh.unkeyedHolds == nil {
		kh.unkeyedHolds = map[uint32][]unkeyedHold{}
	}
	sub := kh.State.Leases.At(x.Sub)
	kh.unkeyedHolds[sub.Group] = append(kh.unkeyedHolds[sub.Group],
		unkeyedHold{sub.Topic, lease.Receipt{Session: x.Session, Token: got.Token, Queue: x.Queue, Offset: x.Offset}})
	return codec.KeyHold{Token: got.Token, Queue: x.Queue, Offset: x.Offset, Group: sub.Group, UntilMs: got.EndMs}, true
}

func (kh *Holds) learnKeysOfHolds(group uint32) (done bool) {
	if len(kh.unkeyedHolds[group]) == 0 {
		return true
	}
	rest := slices.DeleteFunc(kh.unkeyedHolds[group], func(x unkeyedHold) bool {
		h, held := kh.State.Leases.Keys.KeyHoldOf(x.lease.Session, x.lease.Token, x.lease.Queue, x.lease.Offset)
		if _, exists := kh.State.Topics.QueueSlot(x.topic, h.Queue); !held || !exists || h.UntilMs <= kh.NowMs() {
			return true
		}
		var loaded bool
		h.Key, loaded = kh.keyIn(group, x.topic, h.Queue, h.Offset)
		return loaded && (h.Key == 0 || kh.appendKeyHolds([]codec.KeyHold{h}))
	})
	if kh.unkeyedHolds[group] = rest; len(rest) == 0 {
		delete(kh.unkeyedHolds, group)
	}
	return len(rest) == 0
}

// keyAt returns the hash of a message's order key, or 0 if it counts against no key. If that part of the index is not
// in memory or has lost the entry, loaded is false and the index begins to load or repair it.
func (kh *Holds) keyAt(slot uint32, queue uint16, offset uint64) (key uint64, loaded bool) {
	sub := kh.State.Leases.At(slot)
	return kh.keyIn(sub.Group, sub.Topic, queue, offset)
}

// keyIn is keyAt for a group and a topic id.
func (kh *Holds) keyIn(group, topic uint32, queue uint16, offset uint64) (key uint64, loaded bool) {
	queueSlot := kh.State.Topics.SlotOfQueue(topic, queue)
	entry, loaded := kh.EntryOf(queueSlot, offset)
	if !loaded {
		return 0, false
	}
	if !kh.IsValidEntry(entry) {
		if offset < kh.State.Topics.Queue(queueSlot).Begin || kh.Mender.Lost(topic, queue, offset) {
			return 0, true // the message is gone
		}
		kh.Later(func() { kh.Mender.Wrong(topic, queue) })
		return 0, false
	}
	if entry.OrderHash == 0 && kh.State.Leases.Keys.IsFair(group) {
		return keytable.NoKey, true
	}
	return entry.OrderHash, true
}

// KeyRefuses reports whether the lease of a receipt must not be restored, because other handlers have reached the limit
// of its key or its group in the meantime. If the key cannot be read yet, the lease is restored and blocks the key from
// then on.
func (kh *Holds) KeyRefuses(r *lease.Receipt) bool {
	table := kh.State.Leases
	if !table.Keys.HasKeyRules(r.Group) {
		return false
	}
	slot, _ := table.Subs.SlotOf(r.Sub)
	if _, leased := table.Granted(slot, r.Queue, r.Offset); leased { // it replaces an older lease of the message
		return false
	}
	if room, _ := table.Keys.RunningRoom(r.Group); room == 0 {
		return true
	}
	key, _ := kh.keyAt(slot, r.Queue, r.Offset)
	return key != 0 && !table.Keys.KeyMayRun(r.Group, key)
}

// RefundStart returns the start that a lease has used to the rates of its key and its group, because no handler has
// seen the message. The caller then appends the record that ends the lease.
func (kh *Holds) RefundStart(subID uint32, queue uint16, offset uint64) {
	slot, ok := kh.State.Leases.Subs.SlotOf(subID)
	if !ok || !kh.State.Leases.Keys.HasKeyRules(kh.State.Leases.At(slot).Group) {
		return
	}
	if r, ok := kh.State.Leases.RefundedStart(slot, queue, offset, kh.NowMs()); ok {
		kh.appendKeyRecord(&r, 0)
	}
	if r, ok := kh.State.Leases.RefundedGroupStart(slot, queue, offset); ok {
		kh.appendKeyRecord(&r, 0)
	}
}
