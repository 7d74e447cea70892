package keytable

import (
	"container/heap"

	"github.com/leasemq/leasemq/internal/state/bookings"
)

// A key without messages is idle while its rate forbids the next start, and lapsed afterwards. It is removed only once
// a grant has recorded that time, so that every node has the same state. The memory budget counts only the idle keys,
// because a group that is held back for them gets no grant, and the next grant frees the lapsed ones.

// idleKey names a key that has no messages left. Its activeKey is kept until its rate no longer delays the next start.
type idleKey struct {
	nextUs int64
	hash   uint64
	group  uint32
}

// delaysStarts reports whether a key whose next start is at nextUs can still delay a grant that follows the latest
// GRANT_BY_KEY record.
func (t *Table) delaysStarts(nextUs int64) bool { return delaysStartsAfter(t.grantedMs, nextUs) }

func delaysStartsAfter(grantedMs, nextUs int64) bool { return nextUs > max(grantedMs*1000-slackUs, 0) }

// idleKeys is a heap with the earliest next start first, so that a key with a long period keeps no others in memory.
type idleKeys []idleKey

func (h idleKeys) Len() int           { return len(h) }
func (h idleKeys) Less(i, j int) bool { return h[i].nextUs < h[j].nextUs }
func (h idleKeys) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }

// Push and Pop complete heap.Interface. add and removeFirst replace them, because they would allocate for each key.
func (h *idleKeys) Push(any) { panic("use add") }
func (h *idleKeys) Pop() any { panic("use removeFirst") }

func (h *idleKeys) add(key idleKey) {
	*h = append(*h, key)
	heap.Fix(h, len(*h)-1)
}

func (h *idleKeys) removeFirst() idleKey {
	first, last := (*h)[0], len(*h)-1
	h.Swap(0, last)
	if *h = (*h)[:last]; last > 0 {
		heap.Fix(h, 0)
	}
	return first
}

// spareIdleKeys is the room that the heap of idle keys may keep while it is nearly empty.
const spareIdleKeys = 1024

// forgottenPerGrant is how many idle keys a grant removes beyond those that it can add. Advance removes the rest.
const forgottenPerGrant = 256

// Grant runs apply, which applies a GRANT_BY_KEY record with numKeys keys at stampMs. It then removes lapsed keys.
func (t *Table) Grant(stampMs int64, numKeys int, apply func()) {
	t.grantedMs = max(t.grantedMs, stampMs)
	apply()
	t.forgetIdleKeys(stampMs, numKeys+forgottenPerGrant)
}

// addIdleKey notes that a key has no messages left.
func (t *Table) addIdleKey(key idleKey) {
	t.idleKeys.add(key)
	t.numIdleKeys[key.group]++
}

// awaitRecovery keeps a key without messages until its rate has recovered. A key with a burst can become idle after each
// start of a period, but gets only one entry, which forgetKey renews.
func (t *Table) awaitRecovery(key *activeKey) {
	if wasAwaited := t.setAwaited(key, true); !wasAwaited {
		t.addIdleKey(idleKey{t.recoveredUs(key), key.hash, key.group})
	}
}

// updateIdleKeys must be called after the waits of a group's keys have been shortened.
func (t *Table) updateIdleKeys(group uint32) {
	for i := range t.idleKeys {
		if idle := &t.idleKeys[i]; idle.group == group {
			if k := t.keys.Find(group, idle.hash); k != 0 {
				idle.nextUs = min(idle.nextUs, t.recoveredUs(t.keys.Rows.At(k)))
			}
		}
	}
	heap.Init(&t.idleKeys)
}

// forgetIdleKeys handles up to limit keys that have lapsed at nowMs, and removes those whose rate can no longer delay a
// grant. Such a key behaves like an unknown one, so the nodes of a cluster need not remove it at the same time. It
// reports whether work remains.
func (t *Table) forgetIdleKeys(nowMs int64, limit int) (more bool) {
	for ; len(t.lapsedKeys) > 0 && !t.delaysStarts(t.lapsedKeys[0].nextUs); t.lapsedKeys = t.lapsedKeys[1:] {
		if limit--; limit < 0 {
			return true
		}
		t.forgetKey(t.lapsedKeys[0])
	}
	if len(t.lapsedKeys) == 0 {
		t.lapsedKeys = nil
	}
	for len(t.idleKeys) > 0 && t.idleKeys[0].nextUs <= max(max(nowMs, t.grantedMs)*1000-slackUs, 0) {
		if limit--; limit < 0 {
			return true
		}
		idle := t.idleKeys.removeFirst()
		if t.numIdleKeys[idle.group]--; t.numIdleKeys[idle.group] == 0 {
			delete(t.numIdleKeys, idle.group)
		}
		if t.delaysStarts(idle.nextUs) {
			t.lapsedKeys = append(t.lapsedKeys, idle)
		} else {
			t.forgetKey(idle)
		}
	}
	if cap(t.idleKeys) > 4*len(t.idleKeys)+spareIdleKeys {
		t.idleKeys = append(idleKeys(nil), t.idleKeys...)
	}
	return false
}

// forgetKey removes a lapsed key, unless it has got messages or starts since it became idle.
func (t *Table) forgetKey(idle idleKey) {
	k := t.keys.Find(idle.group, idle.hash)
	if k == 0 {
		return
	}
	key := t.keys.Rows.At(k)
	wasAwaited := t.setAwaited(key, false)
	switch {
	case key.firstQueue != 0:
	case !t.delaysStarts(t.recoveredUs(key)):
		t.removeKey(k)
	case wasAwaited:
		t.awaitRecovery(key)
	}
}

// IdleKeys returns the number of keys, in all groups, that have no messages and wait for their rate.
func (t *Table) IdleKeys() int { return len(t.idleKeys) }

// WaitingKeys returns a group's part of IdleKeys, and the number of its key queues that have messages to deliver. It
// reads each cursor of the group.
func (t *Table) WaitingKeys(group uint32) (idle, keyQueues int) {
	for _, slot := range t.owner.Subs(group) {
		for _, ci := range t.cursorsOf(slot) {
			if ci != 0 {
				keyQueues += int(t.cursors.At(ci).nOpen + t.cursors.At(ci).nStopped)
			}
		}
	}
	return t.numIdleKeys[group], keyQueues
}

// IsNewRatedKey reports whether a key has a rate or a budget and is not in the table, so that its next message takes
// memory for a whole period.
func (t *Table) IsNewRatedKey(group uint32, hash uint64) bool {
	isNewBudget := hash != wholeGroup && t.BudgetOf(group, hash).IsSet() &&
		!t.Bookings.Has(bookings.ID{Group: group, Key: hash})
	return (isNewBudget || t.LimitOf(group, hash).Rate.IsSet()) && t.keys.Find(group, hash) == 0
}
