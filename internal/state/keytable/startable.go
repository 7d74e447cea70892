package keytable

// This file counts the messages that the limits of keys and the rate of a group allow to start, for reports. The
// counts use only state that every node of a cluster has.

// Startable counts messages that may start.
type Startable struct {
	// Allowed is how many could be leased together if their keys had no rates and budgets.
	Allowed uint64
	// Due is how many of them those rates and budgets would have let start by now, had handlers been free.
	Due uint64
}

// StartableOfKey returns how many more messages of a key may start at nowMs on the lease clock, in all queues together.
func (t *Table) StartableOfKey(group uint32, hash uint64, nowMs int64) Startable {
	var room, leased uint32
	var limit Limit
	var nextUs int64
	if k := t.keys.Find(group, hash); k != 0 {
		room, leased, limit = t.leaseRoomOfKey(k)
		nextUs = t.keys.Rows.At(k).nextUs
		if sinceMs, loaded := t.loadedLeasesMs[k]; loaded && nextUs == 0 && leased > 0 {
			nextUs = min(limit.Rate.nextStart(0, sinceMs), nowMs*1000)
		}
	} else {
		limit = t.LimitOf(group, hash)
		leased = t.holds.perKey[groupKey{group, hash}]
		room = limit.Running - min(limit.Running, leased)
	}
	s := Startable{uint64(room), uint64(min(room, t.BudgetRoomOfKey(group, hash, nowMs)))}
	if limit.Rate.IsSet() {
		p := t.paceOf(group, hash, limit.Rate, nextUs)
		s.Due = min(s.Due, max(p.due(nowMs, leased > 0), uint64(p.room(nowMs))))
	}
	return s
}

// NoteLoadedLease is called for each lease of key queue l that a snapshot has, with the time at which it began. A
// snapshot omits a key's next start if that is in the past, but the starts that the key has missed count from there.
// Until the key starts again, the beginning of its newest lease stands in for its latest start.
func (t *Table) NoteLoadedLease(l uint32, sinceMs int64) {
	k := t.keyQueues.At(l).key
	if !t.LimitOf(t.KeyOf(l)).Rate.IsSet() {
		return
	}
	if t.loadedLeasesMs == nil {
		t.loadedLeasesMs = map[uint32]int64{}
	}
	t.loadedLeasesMs[k] = max(t.loadedLeasesMs[k], sinceMs)
}

// KeyBacklog is the number of messages that wait for one key in one queue.
type KeyBacklog struct{ Key, Messages uint64 }

// AppendKeyBacklogs appends to list the keys for which messages of a queue wait, in no particular order. Each keyQueue
// that it reads takes one from *budget, and it stops when the budget ends.
func (t *Table) AppendKeyBacklogs(list []KeyBacklog, slot uint32, queue uint16, budget *int) []KeyBacklog {
	ci := t.cursorOf(slot, queue)
	if ci == 0 {
		return list
	}
	keys := t.cursors.At(ci)
	for l, left := keys.firstQueue, keys.nOpen+keys.nStopped; l != 0 && left > 0 && *budget > 0; l = t.keyQueues.At(l).next {
		*budget--
		if x := t.keyQueues.At(l); x.hasMessages() {
			list, left = append(list, KeyBacklog{t.keys.Rows.At(x.key).hash, uint64(x.messages())}), left-1
		}
	}
	return list
}

// readyIn returns how many of the messages of keyQueue l count as ready. These are its next messages, as far as a pop
// of its queue could take them. In a fair group, all messages of an open keyQueue count.
func (t *Table) readyIn(l uint32) uint32 {
	x := t.keyQueues.At(l)
	if !x.open {
		return 0
	}
	if t.IsFair(t.keys.Rows.At(x.key).group) {
		return x.messages()
	}
	room, _ := t.roomOfKey(x.key, t.owner.NowMs())
	return min(max(room, 1), x.messages()) // an open key lacks room only until it is rechecked
}

// ReadyOfKeys returns how many of the messages that wait for their keys in a queue count as ready; see IsHeldBack.
// Each keyQueue that it reads takes one from *budget. If the budget ends first, the result is an estimate from those.
func (t *Table) ReadyOfKeys(slot uint32, queue uint16, budget *int) (n uint64) {
	ci := t.cursorOf(slot, queue)
	if ci == 0 {
		return 0
	}
	keys, read := t.cursors.At(ci), uint64(0)
	group := t.subs[slot].group
	switch g := t.keyedGroups[group]; {
	case g == nil || g.Fair || keys.nInOpen == keys.nOpen:
		return uint64(keys.nInOpen)
	case *budget <= 0, g.Ordered && t.keys.Find(group, NoKey) == 0: // NoKey remains from a time when the group was fair
		return uint64(keys.nOpen)
	}
	for l := keys.firstOpen; l != 0 && *budget > 0; l = t.keyQueues.At(l).nextOpen {
		n, read, *budget = n+uint64(t.readyIn(l)), read+1, *budget-1
	}
	return min(n*uint64(keys.nOpen)/read, uint64(keys.nInOpen))
}

// DueStarts returns how many starts the rate of a group has allowed since no handler has taken one. busy says whether
// the group has leased messages. limited is false if the group has no rate.
func (t *Table) DueStarts(group uint32, nowMs int64, busy bool) (starts uint64, limited bool) {
	g := t.keyedGroups[group]
	if g == nil || !g.Rate.IsSet() {
		return 0, false
	}
	return t.paceOfGroup(group).due(nowMs, busy), true
}
