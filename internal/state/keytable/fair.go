package keytable

import (
	"cmp"
	"math"
	"slices"
	"sort"
)

// A fair group serves the key with the fewest leased messages first. The broker moves the cursors past the whole
// backlog, so that every message waits in the keyQueue of its key, and then chooses among the open keyQueues
// (broker/internal/leader/pick/shares.go).
//
// The list of a cursor's open keyQueues is sorted by rank, which is the number of leased messages of the key. Within a
// rank, the keyQueues take turns. Table.rankHeads marks where the ranks begin, so that the cost of a change does not
// depend on the number of keys. In other groups all ranks are 0.

// NoKey is the key hash under which a fair group counts the messages that have no order key. No limit applies to it.
const NoKey = math.MaxUint64

// IsFair reports whether a group has the rule Rules.Fair.
func (t *Table) IsFair(group uint32) bool {
	g := t.keyedGroups[group]
	return g != nil && g.Fair
}

// KeyQueues returns the number of pairs of a key and a cursor in which the key has unfinished messages.
func (t *Table) KeyQueues() int { return t.keyQueues.Len() }

// OldestOfOpen returns the lowest offset among a queue's blocked messages if its key is open. Otherwise it returns the
// first blocked message of the open key with the most leased messages. ok is false if there is neither.
func (t *Table) OldestOfOpen(slot uint32, queue uint16) (offset uint64, ok bool) {
	ci := t.cursorOf(slot, queue)
	if offset, ok = t.NextBlocked(ci, 0); !ok || t.keyQueues.At(t.BlockedIn(ci, offset)).open {
		return offset, ok
	}
	if l := t.cursors.At(ci).lastOpen; l != 0 {
		return t.keyQueues.At(l).head, t.keyQueues.At(l).blocked > 0
	}
	return 0, false
}

// IsIdleKey reports whether a key has no leased message in a group.
func (t *Table) IsIdleKey(group uint32, hash uint64) bool {
	return t.leasedOfKey(group, hash, t.keys.Find(group, hash)) == 0
}

// CountIdleKeys returns how many keys without a leased message have an open keyQueue in a fair group's subscription.
// It counts no further than limit.
func (t *Table) CountIdleKeys(slot uint32, limit int) (n int) {
	for _, ci := range t.cursorsOf(slot) {
		if ci == 0 {
			continue
		}
		l := t.cursors.At(ci).firstOpen
		for ; l != 0 && n < limit && t.keyQueues.At(l).rank == 0; l = t.keyQueues.At(l).nextOpen {
			if l == t.firstOpenOfKey(t.keyQueues.At(l).key, slot) { // a key can span several queues
				n++
			}
		}
	}
	return n
}

// firstOpenOfKey returns the first open keyQueue that key k has in a subscription, or 0 if there is none.
func (t *Table) firstOpenOfKey(k, slot uint32) uint32 {
	for l := t.keys.Rows.At(k).firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
		if x := t.keyQueues.At(l); x.open && t.cursors.At(x.cursor).sub == slot {
			return l
		}
	}
	return 0
}

// rankOfKey returns the rank that the keyQueues of key k must have.
func (t *Table) rankOfKey(k uint32) uint32 {
	if key := t.keys.Rows.At(k); t.IsFair(key.group) {
		return t.leasedOfKey(key.group, key.hash, k)
	}
	return 0
}

// setRank changes the rank of keyQueue l.
func (t *Table) setRank(l, rank uint32) {
	switch x := t.keyQueues.At(l); {
	case x.rank == rank:
	case x.open:
		t.unlinkOpen(l)
		t.keyQueues.Mut(l).rank = rank
		t.linkOpen(l)
	default:
		t.keyQueues.Mut(l).rank = rank
	}
}

// endTurnInLevel is called when keyQueue l has started a message and is the first in its key's list. In a fair group,
// the key's other keyQueues of the same topic and priority lose their turn too. Otherwise a key that spans several
// queues, such as NoKey, would get a turn for each of them. They keep their order, which is that of the key's list.
func (t *Table) endTurnInLevel(l uint32) {
	x := t.keyQueues.At(l)
	own := t.cursors.At(x.cursor)
	s := t.subs[own.sub]
	if !t.IsFair(s.group) {
		return
	}
	n := cmp.Or(t.owner.LevelQueues(s.topic), math.MaxUint16)
	var others []uint32
	for l = x.nextOfKey; l != 0; l = t.keyQueues.At(l).nextOfKey {
		if c := t.cursors.At(t.keyQueues.At(l).cursor); c.sub == own.sub && c.queue/n == own.queue/n {
			others = append(others, l)
		}
	}
	for _, other := range slices.Backward(others) {
		t.turns++
		t.keyQueues.Mut(other).turn = t.turns
	}
}

// returnedTurnWait is how many turns a key counts as having waited when its turn is returned. It exceeds any real wait,
// so that the key also precedes those of other cursors.
const returnedTurnWait = 1 << 30

// ReturnTurn is called when a message of keyQueue l, which may be 0, was released before it started. If that leaves a
// key of a fair group without a leased message, the key goes first instead of waiting for all other keys again.
func (t *Table) ReturnTurn(l uint32) {
	if l != 0 && t.IsFair(t.keys.Rows.At(t.keyQueues.At(l).key).group) {
		t.GoFirst(l)
	}
}

// GoFirst moves keyQueue l, which may be 0, before the other open ones, if it is open and has the rank 0.
func (t *Table) GoFirst(l uint32) {
	if l == 0 {
		return
	}
	x := t.keyQueues.At(l)
	if !x.open || x.rank > 0 {
		return
	}
	first := t.keyQueues.At(t.cursors.At(x.cursor).firstOpen)
	turn := t.turns - uint32(max(t.waited(first)+1, returnedTurnWait))
	t.unlinkOpen(l)
	t.keyQueues.Mut(l).turn = turn
	t.linkOpen(l)
}

// beginsRank reports whether the open keyQueue x is the first one of a rank above 0.
func (t *Table) beginsRank(x *keyQueue) bool {
	return x.rank > 0 && (x.prevOpen == 0 || t.keyQueues.At(x.prevOpen).rank < x.rank)
}

// ranksUpTo returns how many of the keyQueues in heads have at most a rank.
func (t *Table) ranksUpTo(heads []uint32, rank uint32) int {
	return sort.Search(len(heads), func(i int) bool { return t.keyQueues.At(heads[i]).rank > rank })
}

// linkOpen adds keyQueue l to its cursor's list of open keyQueues. It goes to the end of its rank, unless it has waited
// longer than the first one of that rank. The starts of a key in other levels therefore do not cost it its turn.
func (t *Table) linkOpen(l uint32) {
	x := t.keyQueues.Mut(l)
	keys, heads := t.cursors.Mut(x.cursor), t.rankHeads[x.cursor]
	i, first := t.ranksUpTo(heads, x.rank), keys.firstOpen
	if i > 0 {
		first = heads[i-1]
	}
	leads := first != 0 && t.keyQueues.At(first).rank == x.rank && t.waited(x) > t.waited(t.keyQueues.At(first))
	if leads {
		x.nextOpen = first
	} else if i < len(heads) {
		x.nextOpen = heads[i]
	}
	if x.nextOpen != 0 {
		next := t.keyQueues.Mut(x.nextOpen)
		x.prevOpen, next.prevOpen = next.prevOpen, l
	} else {
		x.prevOpen, keys.lastOpen = keys.lastOpen, l
	}
	if x.prevOpen != 0 {
		t.keyQueues.Mut(x.prevOpen).nextOpen = l
	} else {
		keys.firstOpen = l
	}
	if leads && x.rank > 0 {
		heads[i-1] = l
	} else if t.beginsRank(x) {
		t.rankHeads[x.cursor] = slices.Insert(heads, i, l)
	}
}

// waited returns how many turns have passed since x opened or had its turn.
func (t *Table) waited(x *keyQueue) int { return int(t.turns - x.turn) }

// unlinkOpen removes keyQueue l from its cursor's list of open keyQueues.
func (t *Table) unlinkOpen(l uint32) {
	x := t.keyQueues.Mut(l)
	keys := t.cursors.Mut(x.cursor)
	if t.beginsRank(x) {
		heads := t.rankHeads[x.cursor]
		switch i := t.ranksUpTo(heads, x.rank) - 1; {
		case x.nextOpen != 0 && t.keyQueues.At(x.nextOpen).rank == x.rank:
			heads[i] = x.nextOpen
		case len(heads) > 1:
			t.rankHeads[x.cursor] = slices.Delete(heads, i, i+1)
		default:
			delete(t.rankHeads, x.cursor)
		}
	}
	if x.prevOpen != 0 {
		t.keyQueues.Mut(x.prevOpen).nextOpen = x.nextOpen
	} else {
		keys.firstOpen = x.nextOpen
	}
	if x.nextOpen != 0 {
		t.keyQueues.Mut(x.nextOpen).prevOpen = x.prevOpen
	} else {
		keys.lastOpen = x.prevOpen
	}
	x.prevOpen, x.nextOpen = 0, 0
}
