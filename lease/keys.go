package lease

// Order and limits by key. A group may give out the messages of one key one at a time, in their order, or only so many
// at once or in a second. What has to wait for its key is parked: the cursor passes it, so that nobody else waits behind
// it, and it costs 9 bytes (parked.go).
//
// A key is known here while something of it runs or waits. It has a line in each queue where that is so: messages that
// came back, and behind them those that are parked. A line is open while it has something to give and its key has room;
// pops take from open lines (broker/internal/leader/planbykey.go). Which lines are open is derived, like the lists of messages that came back.
//
// Messages that a group has known since before it did anything by key, and those that it was given again from dead
// letters, have no line until a pop comes to them and tells their key.

// busyKey is a key of a group of which something runs or waits, or ran a moment ago.
type busyKey struct {
	hash   uint64
	nextUs int64  // when the next message may start, on the lease clock; 0: no limit has ever said
	newest uint64 // token of the grant that moved nextUs last, if its start can be refunded; derived
	group  uint32
	lines  uint32 // the first one
}

func (k *busyKey) place() (group uint32, hash uint64) { return k.group, k.hash }

// line is what a key has in one queue of a subscription.
type line struct {
	key, cursor   uint32
	ofKey         uint32 // the next line of the key
	before, after uint32 // lines of the queue
	openBefore    uint32 // open ones of the queue
	openAfter     uint32
	returned      list // messages that came back and can be given out again; by offset if the group is ordered
	leased        uint32
	waiting       uint32 // those that came back, returned included
	dead          uint32 // dead letters that hold the key
	chain         uint32 // offsets that parked.go has linked for it
	parked        uint32
	head, tail    uint64 // the first and the last of the chain
	open          bool
	held          bool // it has something to give, and its key has no room
	parkedFirst   bool // the next message is a parked one, if the group is not ordered
}

func (l *line) hasMore() bool { return l.returned.count > 0 || l.parked > 0 }

// lane is what a cursor knows of keys.
type lane struct {
	lines      uint32 // the first one
	open, last uint32 // the first and the last open one
	returned   uint32 // messages on the lists of its lines
	held       uint32 // lines that have something to give, and whose key has no room
	nOpen      uint32
	nParked    uint32
	of         tree // parked messages: offset to line
	next       tree // offset to the next one of its line: parked.go
}

// member is a message that is not settled, and its line.
type member struct {
	offset uint64
	cursor uint32
	line   uint32
}

func (m *member) place() (cursor uint32, offset uint64) { return m.cursor, m.offset }

// idleKey is a key that ran a moment ago, and that is kept until its next start would be allowed.
type idleKey struct {
	nextUs int64
	hash   uint64
	group  uint32
}

// laneOf is the lane of a cursor, which gets one if it has none.
func (t *Table) laneOf(ci uint32) *lane {
	c := t.cursors.At(ci)
	if c.lane == 0 {
		t.cursors.Mut(ci).lane = t.lanes.Alloc()
	}
	return t.lanes.Mut(t.cursors.At(ci).lane)
}

// lineFor is the line of a key in a queue, which is made if there is none.
func (t *Table) lineFor(ci uint32, hash uint64) uint32 {
	c := t.cursors.At(ci)
	group := t.subs.At(c.sub).group
	k := t.keys.find(group, hash)
	if k == 0 {
		k = t.keys.add(busyKey{hash: hash, group: group})
	}
	for l := t.keys.rows.At(k).lines; l != 0; l = t.lines.At(l).ofKey {
		if t.lines.At(l).cursor == ci {
			return l
		}
	}
	l, key, x := t.lines.Alloc(), t.keys.rows.Mut(k), t.laneOf(ci)
	*t.lines.Mut(l) = line{key: k, cursor: ci, ofKey: key.lines, after: x.lines}
	if x.lines != 0 {
		t.lines.Mut(x.lines).before = l
	}
	key.lines, x.lines = l, l
	return l
}

// lineOf is the line of entry i; 0: it has none.
func (t *Table) lineOf(i uint32) uint32 {
	e := t.entries.At(i)
	if t.cursors.At(e.cursor).lane == 0 {
		return 0
	}
	if m := t.members.find(e.cursor, e.offset); m != 0 {
		return t.members.rows.At(m).line
	}
	return 0
}

// join gives entry i, leased or waiting, a line, if it has none.
func (t *Table) join(i uint32, hash uint64) {
	e := t.entries.At(i)
	if t.lineOf(i) != 0 {
		return
	}
	c := t.cursors.Mut(e.cursor)
	wasReady := e.state == waiting && e.ready
	if wasReady {
		t.leaveReady(c, i)
	}
	l := t.lineFor(e.cursor, hash)
	t.members.add(member{e.offset, e.cursor, l})
	switch x := t.lines.Mut(l); {
	case e.state == leased:
		x.leased++
	case e.state == waiting:
		x.waiting++
	case e.state == dead || e.state == published: // the latter while a snapshot is loaded
		x.dead++
	}
	if wasReady {
		t.makeReady(i)
		return
	}
	t.reopen(t.lines.At(l).key)
}

// started counts a lease of entry i for its key. refundable is as in noteStart.
func (t *Table) started(i uint32, atMs int64, refundable uint64) {
	l := t.lineOf(i)
	if l == 0 {
		return
	}
	x := t.lines.Mut(l)
	x.leased++
	x.parkedFirst = t.entries.At(i).attempts > 1
	t.noteStart(x.key, atMs, refundable)
	if x.open { // others come first
		t.setOpen(l, false, false)
	}
	t.reopen(x.key)
}

// noteStart has the limit of starts of a key count one more. refundable is the token of the grant, or 0 for a lease that
// comes back to a handler that has already started.
func (t *Table) noteStart(k uint32, atMs int64, refundable uint64) {
	key := t.keys.rows.At(k)
	g := t.keyed[key.group]
	if g == nil {
		return
	}
	if perSecond := g.limitOf(key.hash).PerSecond; perSecond != NoLimit {
		x := t.keys.rows.Mut(k)
		x.nextUs, x.newest = nextStart(key.nextUs, atMs, perSecond), refundable
	}
}

// ended counts the end of that lease.
func (t *Table) ended(i uint32) {
	if l := t.lineOf(i); l != 0 {
		t.lines.Mut(l).leased--
	}
}

// waits counts entry i, which came back, for its key.
func (t *Table) waits(i uint32) {
	if l := t.lineOf(i); l != 0 {
		t.lines.Mut(l).waiting++
		t.reopen(t.lines.At(l).key)
	}
}

// dies has the dead letter i hold its key, or leave it.
func (t *Table) dies(i uint32) {
	l := t.lineOf(i)
	if l == 0 {
		return
	}
	if g := t.keyed[t.keys.rows.At(t.lines.At(l).key).group]; g == nil || !g.Ordered || !g.HoldDead {
		t.leaveKey(i)
		return
	}
	t.lines.Mut(l).dead++
	t.reopen(t.lines.At(l).key)
}

// leaveKey takes entry i, which counts nowhere any more, from its line.
func (t *Table) leaveKey(i uint32) {
	e := t.entries.At(i)
	if t.cursors.At(e.cursor).lane == 0 {
		return
	}
	if m := t.members.find(e.cursor, e.offset); m != 0 {
		l := t.members.rows.At(m).line
		t.members.remove(m)
		t.tidy(l)
	}
}

// tidy looks at a line of which something has gone: it may have nothing left, and its key may have room.
func (t *Table) tidy(l uint32) {
	x := t.lines.At(l)
	k := x.key
	if x.leased+x.waiting+x.dead+x.parked == 0 {
		t.freeLine(l)
	}
	if t.keys.rows.At(k).lines != 0 {
		t.reopen(k)
		return
	}
	t.keyWheel.Cancel(k)
	if key := t.keys.rows.At(k); t.matters(key.nextUs) {
		t.idleKeys = append(t.idleKeys, idleKey{key.nextUs, key.hash, key.group})
	} else {
		t.keys.remove(k)
	}
}

// freeLine takes a line off its lists.
func (t *Table) freeLine(l uint32) {
	t.setOpen(l, false, false)
	x := t.lines.At(l)
	if lane := t.laneOf(x.cursor); lane.lines == l {
		lane.lines = x.after
	} else {
		t.lines.Mut(x.before).after = x.after
	}
	if x.after != 0 {
		t.lines.Mut(x.after).before = x.before
	}
	if key := t.keys.rows.Mut(x.key); key.lines == l {
		key.lines = x.ofKey
	} else {
		at := key.lines
		for t.lines.At(at).ofKey != l {
			at = t.lines.At(at).ofKey
		}
		t.lines.Mut(at).ofKey = x.ofKey
	}
	t.lines.Free(l)
}

// matters tells whether a next start can still put off a message that comes later than all records so far.
func (t *Table) matters(nextUs int64) bool { return nextUs > max(t.grantedMs*1000-slackUs, 0) }

// forgetIdle forgets keys that are idle and whose next start was allowed before the newest grant.
func (t *Table) forgetIdle() {
	n := 0
	for ; n < len(t.idleKeys) && !t.matters(t.idleKeys[n].nextUs); n++ {
		idle := &t.idleKeys[n]
		if k := t.keys.find(idle.group, idle.hash); k != 0 && t.keys.rows.At(k).lines == 0 && !t.matters(t.keys.rows.At(k).nextUs) {
			t.keys.remove(k)
		}
	}
	if t.idleKeys = t.idleKeys[n:]; len(t.idleKeys) == 0 {
		t.idleKeys = nil
	}
}

// room is how many more messages of a key may start now. putOffMs: when there may be more, if only the limit of a second
// holds it back; else 0.
func (t *Table) room(k uint32, nowMs int64) (n uint32, putOffMs int64) {
	key := t.keys.rows.At(k)
	g := t.keyed[key.group]
	if g == nil {
		return NoLimit, 0
	}
	var waiting, returned, dead uint32
	leased := t.holds.perKey[groupKey{key.group, key.hash}]
	for l := key.lines; l != 0; l = t.lines.At(l).ofKey {
		x := t.lines.At(l)
		if t.cursors.At(x.cursor).sub == 0 { // gone
			continue
		}
		leased, waiting, returned, dead = leased+x.leased, waiting+x.waiting, returned+x.returned.count, dead+x.dead
	}
	limit := g.limitOf(key.hash)
	if g.Ordered {
		if waiting > returned || g.HoldDead && dead > 0 {
			return 0, 0
		}
		limit.Running = min(limit.Running, 1)
	}
	if leased >= limit.Running {
		return 0, 0
	}
	n = startsAt(key.nextUs, nowMs, limit.PerSecond)
	if n == 0 {
		putOffMs = (key.nextUs + 999) / 1000
	}
	return min(n, limit.Running-leased), putOffMs
}

// reopen opens the lines of a key that have something to give, if it has room, and closes the others.
func (t *Table) reopen(k uint32) {
	if t.keys.rows.At(k).hash == wholeGroup {
		t.awaitStart(k)
		return
	}
	room, putOffMs := t.room(k, t.wheel.Now())
	for l := t.keys.rows.At(k).lines; l != 0; l = t.lines.At(l).ofKey {
		x := t.lines.At(l)
		more := x.hasMore() && t.cursors.At(x.cursor).sub != 0
		if more && putOffMs > 0 {
			t.keyWheel.Schedule(k, putOffMs)
		}
		if open, held := more && room > 0, more && room == 0; open != x.open || held != x.held {
			t.setOpen(l, open, held)
		} else if open && t.unseenKeys > 1 && t.OnReady != nil { // a pop may have found no room when the rules had just changed
			c := t.cursors.At(x.cursor)
			t.OnReady(c.sub, c.queue)
		}
	}
}

func (t *Table) setOpen(l uint32, open, held bool) {
	x := t.lines.Mut(l)
	c := t.cursors.At(x.cursor)
	lane := t.lanes.Mut(c.lane)
	if held != x.held {
		if x.held = held; held {
			lane.held++
		} else {
			lane.held--
		}
	}
	if open == x.open {
		return
	}
	x.open = open
	if open { // behind those that have waited for longer
		lane.nOpen++
		x.openBefore, x.openAfter = lane.last, 0
		if lane.last != 0 {
			t.lines.Mut(lane.last).openAfter = l
		} else {
			lane.open = l
		}
		lane.last = l
		if t.OnReady != nil {
			t.OnReady(c.sub, c.queue)
		}
		return
	}
	lane.nOpen--
	if x.openBefore != 0 {
		t.lines.Mut(x.openBefore).openAfter = x.openAfter
	} else {
		lane.open = x.openAfter
	}
	if x.openAfter != 0 {
		t.lines.Mut(x.openAfter).openBefore = x.openBefore
	} else {
		lane.last = x.openBefore
	}
	x.openBefore, x.openAfter = 0, 0
}

// lookAtKeys has Advance look at all keys again, since the rules of a group have changed.
func (t *Table) lookAtKeys() { t.unseenKeys = t.keys.rows.End() }

// advanceKeys opens the keys whose next message may start, and those that lookAtKeys has named.
func (t *Table) advanceKeys(nowMs int64, limit int) (more bool) {
	more = t.keyWheel.Advance(nowMs, limit, t.reopen)
	for ; limit > 0 && t.unseenKeys > 1; limit-- {
		if t.unseenKeys--; t.keys.rows.Used(t.unseenKeys) {
			t.reopen(t.unseenKeys)
		}
	}
	return more || t.unseenKeys > 1
}

// pushReturned puts the ready entry i on the list of its line.
func (t *Table) pushReturned(l, i uint32) {
	x := t.lines.Mut(l)
	t.lanes.Mut(t.cursors.At(x.cursor).lane).returned++
	g := t.keyed[t.keys.rows.At(x.key).group]
	behind := x.returned.tail
	for g != nil && g.Ordered && behind != 0 && t.entries.At(behind).offset > t.entries.At(i).offset {
		behind = t.entries.At(behind).prev
	}
	if behind == x.returned.tail {
		t.push(&x.returned, i)
		return
	}
	e := t.entries.Mut(i)
	if e.prev = behind; behind != 0 {
		e.next = t.entries.At(behind).next
		t.entries.Mut(behind).next = i
	} else {
		e.next = x.returned.head
		x.returned.head = i
	}
	t.entries.Mut(e.next).prev = i
	x.returned.count++
}

// leaveReady takes the ready entry i off the list that it is on.
func (t *Table) leaveReady(c *cursor, i uint32) {
	t.removeSuspect(c, i)
	e := t.entries.Mut(i)
	if l := t.lineOf(i); l != 0 {
		t.unlink(&t.lines.Mut(l).returned, i)
		t.lanes.Mut(c.lane).returned--
	} else if e.inPlace() {
		t.index.remove(unseenTree(e.cursor), &c.unseen, e.offset)
		c.nUnseen--
	} else {
		t.unlink(&c.ready, i)
	}
	e.ready = false
}
