package keytable

// activeKey is a key of one group that has unfinished messages, or whose latest start still counts against its rate.
type activeKey struct {
	hash        uint64
	nextUs      int64  // earliest start of the next message, on the lease clock; 0 if no rate has applied
	refundToken uint64 // token of the grant that last moved nextUs, if that start can be refunded; derived
	group       uint32
	firstQueue  uint32 // head of the list of the key's keyQueues
}

func (k *activeKey) MapKey() (group uint32, hash uint64) { return k.group, k.hash }

// keyQueue holds the unfinished messages that one key has in one cursor.
type keyQueue struct {
	key, cursor  uint32
	nextOfKey    uint32 // next keyQueue of the same key
	prev, next   uint32 // links in the list of all keyQueues of the cursor
	prevOpen     uint32 // links in the cursor's list of open keyQueues
	nextOpen     uint32
	ready        readyList // requeued messages that are due; sorted by offset in an ordered group
	leased       uint32
	requeued     uint32 // requeued messages, including those in ready
	dead         uint32 // dead letters that block the key
	chainLen     uint32 // offsets in the chain of blocked messages, including removed ones (blocked.go)
	blocked      uint32
	rank         uint32 // its key's leased messages in a fair group, and otherwise 0 (fair.go)
	head, tail   uint64 // first and last offset of that chain
	open         bool
	stopped      bool   // it has messages to deliver, but its key may not start one
	blockedFirst bool   // in an unordered group, deliver a blocked message before the ready ones
	overtaken    uint8  // see OpenKey.Overtaken
	turn         uint32 // the value of Table.turns when it last opened or had its turn
}

func (l *keyQueue) hasMessages() bool { return l.messages() > 0 }

// messages returns the number of messages that the keyQueue has to deliver.
func (l *keyQueue) messages() uint32 { return l.ready.count + l.blocked }

// ensureKeyQueue returns the index of a key's keyQueue in cursor ci. It creates the keyQueue and the activeKey if
// necessary.
func (t *Table) ensureKeyQueue(ci uint32, hash uint64) uint32 {
	c := t.cursors.At(ci)
	group := t.subs[c.sub].group
	k := t.keys.Find(group, hash)
	if k == 0 {
		k = t.keys.Add(activeKey{hash: hash, group: group})
	}
	for l := t.keys.Rows.At(k).firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
		if t.keyQueues.At(l).cursor == ci {
			return l
		}
	}
	l, key, x := t.keyQueues.Alloc(), t.keys.Rows.Mut(k), t.cursors.Mut(ci)
	*t.keyQueues.Mut(l) = keyQueue{key: k, cursor: ci, nextOfKey: key.firstQueue, next: x.firstQueue}
	if x.firstQueue != 0 {
		t.keyQueues.Mut(x.firstQueue).prev = l
	}
	key.firstQueue, x.firstQueue = l, l
	return l
}

// tidyKeyQueue must be called after a message has left keyQueue l. It frees the keyQueue if it is empty. It then
// refreshes the key, or retires the key if it has no keyQueues left.
func (t *Table) tidyKeyQueue(l uint32) {
	x := t.keyQueues.At(l)
	k := x.key
	if x.leased+x.requeued+x.dead+x.blocked == 0 {
		t.freeKeyQueue(l)
	}
	if t.keys.Rows.At(k).firstQueue != 0 {
		t.refreshKey(k)
		return
	}
	t.keyWheel.Cancel(k)
	delete(t.loadedLeasesMs, k)
	if key := t.keys.Rows.At(k); t.delaysStarts(t.recoveredUs(key)) {
		t.awaitRecovery(key)
	} else {
		t.removeKey(k)
	}
}

// freeKeyQueue unlinks keyQueue l from the lists of its cursor and its key, and frees it.
func (t *Table) freeKeyQueue(l uint32) {
	t.setOpen(l, false, false)
	x := t.keyQueues.At(l)
	if keys := t.cursors.Mut(x.cursor); keys.firstQueue == l {
		keys.firstQueue = x.next
	} else {
		t.keyQueues.Mut(x.prev).next = x.next
	}
	if x.next != 0 {
		t.keyQueues.Mut(x.next).prev = x.prev
	}
	t.unlinkFromKey(l)
	t.keyQueues.Free(l)
}

// unlinkFromKey removes keyQueue l from the list of its key.
func (t *Table) unlinkFromKey(l uint32) {
	x := t.keyQueues.At(l)
	if key := t.keys.Rows.Mut(x.key); key.firstQueue == l {
		key.firstQueue = x.nextOfKey
	} else {
		at := key.firstQueue
		for t.keyQueues.At(at).nextOfKey != l {
			at = t.keyQueues.At(at).nextOfKey
		}
		t.keyQueues.Mut(at).nextOfKey = x.nextOfKey
	}
}

// roomOfKey returns how many more messages of key k may start at nowMs. If only the key's rate prevents a start,
// retryAtMs is when the rate allows the next one. Otherwise retryAtMs is 0.
func (t *Table) roomOfKey(k uint32, nowMs int64) (n uint32, retryAtMs int64) {
	room, _, limit := t.leaseRoomOfKey(k)
	if room == 0 {
		return 0, 0
	}
	key := t.keys.Rows.At(k)
	room = min(room, t.BudgetRoomOfKey(key.group, key.hash, nowMs))
	p := t.paceOf(key.group, key.hash, limit.Rate, key.nextUs)
	if n = p.room(nowMs); n == 0 {
		retryAtMs = allowedAtMs(p.allowedUs())
	}
	return min(n, room), retryAtMs
}

// leaseRoomOfKey returns how many more messages of key k may be leased, apart from the rate in its limit.
func (t *Table) leaseRoomOfKey(k uint32) (room, leased uint32, limit Limit) {
	key := t.keys.Rows.At(k)
	g := t.keyedGroups[key.group]
	if g == nil {
		return NoLimit, 0, Unlimited
	}
	var nRequeued, nReady, dead uint32
	leased = t.holds.perKey[groupKey{key.group, key.hash}]
	for l := key.firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
		x := t.keyQueues.At(l)
		if t.cursors.At(x.cursor).sub == 0 { // the cursor was dropped
			continue
		}
		leased, nRequeued, nReady, dead = leased+x.leased, nRequeued+x.requeued, nReady+x.ready.count, dead+x.dead
		nRequeued -= t.yielding.inQueue[l]
	}
	limit = g.limitOf(key.hash)
	if g.Ordered && key.hash != NoKey {
		limit.Running = min(limit.Running, 1)
		if nRequeued > nReady || g.HoldDead && dead > 0 {
			limit.Running = 0
		}
	}
	return limit.Running - min(limit.Running, leased), leased, limit
}

// KeyMayRun reports whether a key's limit on leased messages allows one more. It ignores the key's rate and the
// messages that wait for the key, because it decides about a handler that has already started.
func (t *Table) KeyMayRun(group uint32, hash uint64) bool {
	return t.leasedOfKey(group, hash, t.keys.Find(group, hash)) < t.LimitOf(group, hash).Running
}

// leasedOfKey returns the number of leased messages and holds of a key. k is its index, or 0 if it is not active.
func (t *Table) leasedOfKey(group uint32, hash uint64, k uint32) uint32 {
	running := t.holds.perKey[groupKey{group, hash}]
	if k != 0 {
		for l := t.keys.Rows.At(k).firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
			if x := t.keyQueues.At(l); t.cursors.At(x.cursor).sub != 0 {
				running += x.leased
			}
		}
	}
	return running
}

// refreshKey opens each keyQueue of key k that has messages to deliver if the key may start one, and closes the others.
// If the key's rate prevents a start, it sets a timer for the next one.
func (t *Table) refreshKey(k uint32) {
	if t.keys.Rows.At(k).hash == wholeGroup {
		t.awaitStart(k)
		return
	}
	room, retryAtMs := t.roomOfKey(k, t.owner.NowMs())
	rank := t.rankOfKey(k)
	for l := t.keys.Rows.At(k).firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
		t.setRank(l, rank)
		x := t.keyQueues.At(l)
		more := x.hasMessages() && t.cursors.At(x.cursor).sub != 0
		if more && retryAtMs > 0 {
			t.keyWheel.Schedule(k, retryAtMs)
		}
		if open, stopped := more && room > 0, more && room == 0; open != x.open || stopped != x.stopped {
			t.setOpen(l, open, stopped)
		} else if open && t.recheckKeysBelow > 1 {
			// The rules have just changed. A pop may have found this open keyQueue without room, so wake it.
			c := t.cursors.At(x.cursor)
			t.owner.KeyOpened(c.sub, c.queue)
		}
	}
}

// setOpen sets the flags of keyQueue l, and updates its cursor's counters and list of open keyQueues. It tells the
// owner if the keyQueue opens.
func (t *Table) setOpen(l uint32, open, stopped bool) {
	x := t.keyQueues.Mut(l)
	keys := t.cursors.Mut(x.cursor)
	if stopped != x.stopped {
		if x.stopped = stopped; stopped {
			keys.nStopped++
		} else {
			keys.nStopped--
		}
	}
	if open == x.open {
		return
	}
	x.open = open
	if !open {
		keys.nOpen--
		keys.nInOpen -= x.messages()
		t.unlinkOpen(l)
		return
	}
	keys.nOpen++
	keys.nInOpen += x.messages()
	t.turns++
	x.turn = t.turns
	t.linkOpen(l)
	t.owner.KeyOpened(keys.sub, keys.queue)
}

// countInOpen must be called when the number of messages that x has to deliver changes by delta.
func (t *Table) countInOpen(x *keyQueue, delta int) {
	if x.open {
		t.cursors.Mut(x.cursor).nInOpen += uint32(delta)
	}
}
