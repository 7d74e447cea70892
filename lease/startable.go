package lease

// This file counts the messages that the limits of keys and the rate of a group allow to start, for reports. It changes
// nothing, and uses only state that every node of a cluster has.

// Startable counts messages that may start. Now <= Due <= Allowed.
type Startable struct {
	// Now is how many of them the limits of their keys allow at this moment.
	Now uint64
	// Due also includes the starts that the rates of their keys have allowed since no handler has taken one.
	Due uint64
	// Allowed is how many could be leased together if their keys had no rates.
	Allowed uint64
}

// roomOf returns what a key may start at nowMs, given the results of leaseRoomOfKey and the time of its next start.
func roomOf(room, leased, perSecond uint32, nextUs, nowMs int64) Startable {
	s := Startable{uint64(min(room, startsAt(nextUs, nowMs, perSecond))), uint64(room), uint64(room)}
	if perSecond != NoLimit {
		s.Due = min(s.Due, max(s.Now, dueStarts(nextUs, nowMs, periodUs(perSecond), leased > 0)))
	}
	return s
}

// after returns the room that is left when used messages have started, but at most limit.
func (s Startable) after(used, limit uint64) Startable {
	left := func(room uint64) uint64 { return min(room-min(room, used), limit) }
	return Startable{left(s.Now), left(s.Due), left(s.Allowed)}
}

// LimitsKeys reports whether a group is ordered, or has a limit for some key.
func (t *Table) LimitsKeys(group uint32) bool {
	g := t.keyedGroups[group]
	return g != nil && (g.Ordered || g.KeyLimit != KeyLimit{NoLimit, NoLimit} || len(g.own) > 0)
}

// SpareRoom returns how many messages of a key may start at nowMs, beyond those that already wait for the key.
func (t *Table) SpareRoom(group uint32, hash uint64, nowMs int64) Startable {
	k := t.keys.find(group, hash)
	if k == 0 {
		limit, held := t.LimitOf(group, hash), t.holds.perKey[groupKey{group, hash}]
		return roomOf(limit.Running-min(limit.Running, held), held, limit.PerSecond, 0, nowMs)
	}
	key, waiting := t.keys.rows.At(k), uint64(0)
	for l := key.firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
		if x := t.keyQueues.At(l); t.cursors.At(x.cursor).sub != 0 {
			waiting += uint64(x.messages())
		}
	}
	room, leased, perSecond := t.leaseRoomOfKey(k)
	return roomOf(room, leased, perSecond, key.nextUs, nowMs).after(waiting, NoLimit)
}

// CountStartable counts those of a queue's messages that wait for their keys, and may start at nowMs on the lease clock.
// maxInFlight is the group's limit on leases per queue, which decides how much of a key's room its other queues can use.
//
// Each keyQueue that it reads takes one from *budget. If the budget ends first, the result is an estimate from those.
func (t *Table) CountStartable(slot uint32, queue uint16, maxInFlight uint32, nowMs int64, budget *int) (s Startable) {
	c := t.cursors.At(t.queues[slot][queue])
	if c.keys == 0 {
		return s
	}
	keys := t.cursorKeys.At(c.keys)
	if !t.LimitsKeys(t.subs.At(slot).group) {
		all := uint64(keys.nReady) + uint64(keys.nBlocked)
		return Startable{all, all, all}
	}
	read, withMessages := uint64(0), uint64(keys.nOpen)+uint64(keys.nStopped)
	l := keys.firstQueue
	for ; l != 0 && read < withMessages && *budget > 0; l = t.keyQueues.At(l).next {
		if *budget--; t.keyQueues.At(l).hasMessages() {
			x := t.startableOfKey(l, maxInFlight, nowMs, budget)
			s, read = Startable{s.Now + x.Now, s.Due + x.Due, s.Allowed + x.Allowed}, read+1
		}
	}
	if l != 0 && read < withMessages {
		estimate := func(n uint64) uint64 { return max(n*withMessages/max(read, 1), uint64(keys.nOpen)) }
		return Startable{estimate(s.Now), estimate(s.Due), estimate(s.Allowed)}
	}
	return s
}

// startableOfKey counts the messages of keyQueue l that may start. The keyQueues before l in the list of its key use
// the key's room first, so that the sum over all of them does not exceed that room.
func (t *Table) startableOfKey(l, maxInFlight uint32, nowMs int64, budget *int) Startable {
	x := t.keyQueues.At(l)
	key := t.keys.rows.At(x.key)
	used := uint64(0)
	for other := key.firstQueue; other != l; other = t.keyQueues.At(other).nextOfKey {
		*budget--
		if y := t.keyQueues.At(other); t.cursors.At(y.cursor).sub != 0 {
			used += uint64(min(y.messages(), maxInFlight-min(maxInFlight, t.cursors.At(y.cursor).leased)))
		}
	}
	room, leased, perSecond := t.leaseRoomOfKey(x.key)
	return roomOf(room, leased, perSecond, key.nextUs, nowMs).after(used, uint64(x.messages()))
}

// DueStarts returns how many starts the rate of a group has allowed since no handler has taken one. busy says whether
// the group has leased messages. limited is false if the group has no rate.
func (t *Table) DueStarts(group uint32, nowMs int64, busy bool) (starts uint64, limited bool) {
	g := t.keyedGroups[group]
	if g == nil || g.Rate.Starts == 0 {
		return 0, false
	}
	nextUs := int64(0)
	if k := t.keys.find(group, wholeGroup); k != 0 {
		nextUs = t.keys.rows.At(k).nextUs
	}
	return dueStarts(nextUs, nowMs, g.Rate.spacingUs(), busy), true
}

// dueStarts returns the number of starts that a rate has allowed from nextUs to nowMs, apart from those that a pop can
// still make up for. While a message is leased, the jobs have lasted that long, so each of these starts lacks a handler.
// Otherwise nothing is known about the length of the jobs, and it is taken to be one second.
func dueStarts(nextUs, nowMs, spacingUs int64, busy bool) uint64 {
	lateUs := nowMs*1000 - nextUs
	if lateUs < 0 {
		return 0
	}
	if lateUs = max(lateUs-slackUs, 0); !busy || nextUs == 0 {
		lateUs = min(lateUs, 1_000_000)
	}
	return uint64(lateUs/spacingUs) + 1
}
