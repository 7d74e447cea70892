package lease

import "github.com/leasemq/leasemq/codec"

// The fold. Each method applies one record, whose lease-clock stamp it is given, and reads nothing but the
// record and the table. What does not fit the state does nothing and is counted (Table.violate).

// StartEpoch applies an EPOCH record that lies at position.
func (t *Table) StartEpoch(epoch uint32, position uint64) {
	if last, _ := t.Number(); epoch <= last {
		t.violate("epoch %d after %d", epoch, last)
		return
	}
	t.epochs = append(t.epochs, epochSpan{epoch: epoch, start: position})
}

// Subscribe applies a SUBSCRIBE record.
func (t *Table) Subscribe(r *codec.Subscribe) {
	if _, taken := t.byPair[pair(r.Group, r.Topic)]; taken || r.Sub != t.nextSub || len(r.Filter) > codec.MaxFilterTags {
		t.violate("subscription %d of group %d to topic %d", r.Sub, r.Group, r.Topic)
		return
	}
	t.nextSub++
	slot := t.addSub(&sub{id: r.Sub, group: r.Group, topic: r.Topic, horizonMs: -1}, r.Filter)
	for _, start := range r.Starts {
		t.addQueue(slot, start)
	}
}

// addSub makes a subscription without cursors.
func (t *Table) addSub(s *sub, filter []uint64) (slot uint32) {
	s.nTags = uint32(copy(s.filter[:], filter))
	slot = t.subs.Alloc()
	*t.subs.Mut(slot) = *s
	t.byID[s.id] = slot
	t.byPair[pair(s.group, s.topic)] = slot
	t.ofTopic[s.topic] = append(t.ofTopic[s.topic], slot) // ids grow
	t.ofGroup[s.group] = append(t.ofGroup[s.group], slot)
	t.settled.bySize.enter(slot, s.id)
	for int(slot) >= len(t.queues) {
		t.queues = append(t.queues, nil)
	}
	t.queues[slot] = t.queues[slot][:0]
	return slot
}

func (t *Table) addQueue(slot uint32, start uint64) {
	i := t.cursors.Alloc()
	*t.cursors.Mut(i) = cursor{start: start, next: start, sub: slot, queue: uint16(len(t.queues[slot]))}
	t.queues[slot] = append(t.queues[slot], i)
	if t.keyed[t.subs.At(slot).group] != nil {
		t.laneOf(i)
	}
}

// GrowTopic gives the subscriptions of a topic cursors for queues that were added; they start at 0.
func (t *Table) GrowTopic(topic uint32, queues int) {
	for _, slot := range t.ofTopic[topic] {
		for len(t.queues[slot]) < queues {
			t.addQueue(slot, 0)
		}
	}
}

// Grant applies a GRANT record of the session in the slot holder.
func (t *Table) Grant(r *codec.Grant, epoch uint32, stampMs int64, holder uint32) {
	t.grant(r, epoch, stampMs, holder, stampMs, t.grantRun)
}

// grant applies a GRANT, each of its runs by do. startMs is when its messages start.
func (t *Table) grant(r *codec.Grant, epoch uint32, stampMs int64, holder uint32, startMs int64, do func(*granting, uint32, *codec.GrantRun)) {
	slot, ok := t.byID[r.Sub]
	if !ok {
		t.violate("grant for subscription %d", r.Sub)
		return
	}
	last := len(t.epochs) - 1
	if last < 0 || t.epochs[last].epoch != epoch || r.Number == 0 || t.epochs[last].number+1 != r.Number {
		t.violate("grant number %d in epoch %d", r.Number, epoch)
		return
	}
	t.epochs[last].number = r.Number
	t.fitHolders(holder)
	g := granting{uint64(epoch)<<32 | uint64(r.Number), r.DeadlineMs, stampMs, startMs, holder, 0, 0}
	for i := range r.Runs {
		run := &r.Runs[i]
		if int(run.Queue) >= len(t.queues[slot]) {
			t.violate("grant for queue %d of subscription %d", run.Queue, r.Sub)
			continue
		}
		do(&g, t.queues[slot][run.Queue], run)
	}
	if g.refundable != 0 { // a plain GRANT in a group with a rate only gives leases back to running handlers
		t.countStarts(slot, &g)
	}
	t.freeGone(2 * g.lent)
	if g.lent > 0 && r.PopSequence > 0 {
		t.mark(holder, r.PopSlot, PopMark{r.PopSequence, g.token, r.Sub})
	}
}

// fitHolders makes room for the list of a session slot.
func (t *Table) fitHolders(holder uint32) {
	for int(holder) >= len(t.holders) {
		t.holders = append(t.holders, holding{})
	}
}

// granting is what the runs of one GRANT share.
type granting struct {
	token    uint64
	deadline int64
	stampMs  int64
	startMs  int64
	holder   uint32
	lent     int // leases made so far
	// refundable is the token, if this is a GRANT_BY_KEY: see noteStart.
	refundable uint64
}

func (t *Table) grantRun(g *granting, ci uint32, run *codec.GrantRun) {
	c := t.cursors.Mut(ci)
	if run.Kind.Passes() && run.Offset != c.next {
		t.violate("run of kind %d at %d, the cursor is at %d", run.Kind, run.Offset, c.next)
		return
	}
	if c.ahead > 0 && (run.Kind == codec.RunNew || run.Kind == codec.RunSkipped) && t.anyKnown(ci, c, run) {
		t.violate("run of kind %d at %d, where a message is known", run.Kind, run.Offset)
		return
	}
	switch run.Kind {
	case codec.RunNew:
		for offset := run.Offset; offset < run.Offset+uint64(run.Count); offset++ {
			i := t.entries.Alloc()
			*t.entries.Mut(i) = entry{offset: offset, cursor: ci}
			t.index.set(ci, &c.tree, offset, i)
			t.lend(g, c, i)
		}
		c.next += uint64(run.Count)
	case codec.RunSkipped:
		c.next += uint64(run.Count)
		c.skipped += uint64(run.Count)
	case codec.RunKnown:
		for range run.Count {
			t.passKnown(ci, c)
		}
	case codec.RunAgain:
		for offset := run.Offset; offset < run.Offset+uint64(run.Count); offset++ {
			i := t.index.get(ci, &c.tree, offset)
			if i == 0 || t.entries.At(i).state != waiting || t.entries.At(i).atMs > g.stampMs {
				t.violate("grant of offset %d, which is not ready", offset)
				continue
			}
			t.leaveWaiting(c, i)
			t.lend(g, c, i)
		}
	case codec.RunReclaimed:
		for offset := run.Offset; offset < run.Offset+uint64(run.Count); offset++ {
			t.reclaim(g, ci, c, offset)
		}
	case codec.RunDropped:
		for offset := run.Offset; offset < run.Offset+uint64(run.Count); offset++ {
			t.dropAt(g, ci, c, offset)
		}
	case codec.RunFiltered:
		t.filterRun(g, ci, run)
	default:
		t.violate("run of kind %d", run.Kind)
	}
}

// reclaim gives a message back to who held it: one that waits, or one of which the table knows nothing since
// a crash took its only grant.
func (t *Table) reclaim(g *granting, ci uint32, c *cursor, offset uint64) {
	i := t.index.get(ci, &c.tree, offset)
	switch {
	case i == 0 && offset < c.next:
		if i = t.takeParked(ci, c, offset); i == 0 {
			t.violate("reclaim of offset %d, which is settled", offset)
			return
		}
	case i == 0:
		i = t.entries.Alloc()
		*t.entries.Mut(i) = entry{offset: offset, cursor: ci}
		t.index.set(ci, &c.tree, offset, i)
		c.ahead++
	case t.entries.At(i).state != waiting && t.entries.At(i).state != dead:
		t.violate("reclaim of offset %d: state %d", offset, t.entries.At(i).state)
		return
	default:
		t.leaveUnheld(c, i)
	}
	t.lend(g, c, i)
}

// anyKnown tells whether a run has an offset whose entry is ahead of the cursor.
func (t *Table) anyKnown(ci uint32, c *cursor, run *codec.GrantRun) bool {
	for offset := run.Offset; offset < run.Offset+uint64(run.Count); offset++ {
		if t.index.get(ci, &c.tree, offset) != 0 {
			return true
		}
	}
	return false
}

// passKnown moves the cursor over an entry that was ahead of it. A settled one can be forgotten from here on.
func (t *Table) passKnown(ci uint32, c *cursor) {
	i := t.index.get(ci, &c.tree, c.next)
	if i == 0 {
		t.violate("offset %d is not known", c.next)
		return
	}
	c.next++
	c.ahead--
	if e := t.entries.Mut(i); e.state == settled {
		t.keep(ci, c, i)
	}
}

// lend makes entry i, which is on no list and has no timer, a lease.
func (t *Table) lend(g *granting, c *cursor, i uint32) {
	e := t.entries.Mut(i)
	e.token, e.atMs, e.sinceMs = g.token, g.deadline, g.stampMs
	e.holder, e.state = g.holder, leased
	e.ordinal, e.renewals = 0, 0
	bump16(&e.attempts)
	t.push(&t.holders[g.holder].list, i)
	t.wheel.Schedule(i, g.deadline)
	g.lent++
	c.leased++
	t.subs.Mut(c.sub).leased++
	t.leased++
	if c.lane != 0 {
		t.started(i, g.startMs, g.refundable)
	}
}

// leaveLeased takes entry i off its holder's list and its timer.
func (t *Table) leaveLeased(c *cursor, i uint32) {
	e := t.entries.Mut(i)
	t.unlink(&t.holders[e.holder].list, i)
	t.wheel.Cancel(i)
	e.ready = false
	c.leased--
	t.subs.Mut(c.sub).leased--
	t.leased--
	if c.lane != 0 {
		t.ended(i)
	}
}

// leaveWaiting takes entry i off the ready list, or its timer.
func (t *Table) leaveWaiting(c *cursor, i uint32) {
	if t.entries.At(i).ready {
		t.leaveReady(c, i)
	} else {
		t.wheel.Cancel(i)
	}
	c.waiting--
	t.subs.Mut(c.sub).waiting--
	if l := t.lineOf(i); l != 0 {
		t.lines.Mut(l).waiting--
	}
}

// giveBack makes the lease i a waiting message, or a dead letter if atMs is codec.DeadAtMs.
func (t *Table) giveBack(c *cursor, i uint32, atMs, stampMs int64, how ending) {
	t.leaveLeased(c, i)
	e := t.entries.Mut(i)
	if e.ending == endedCancelled { // while it was held: see Discard
		t.remember(e.cursor, c, i, stampMs)
		return
	}
	e.ending, e.sinceMs = how, stampMs
	if atMs == codec.DeadAtMs {
		t.makeDead(c, i)
		t.dies(i)
		return
	}
	e.state, e.atMs = waiting, atMs
	c.waiting++
	t.subs.Mut(c.sub).waiting++
	if atMs <= stampMs {
		t.makeReady(i)
	} else {
		t.wheel.Schedule(i, atMs)
	}
	t.waits(i)
}

// Settle applies a SETTLE record.
func (t *Table) Settle(r *codec.Settle, stampMs int64) {
	slot, ok := t.byID[r.Sub]
	if !ok {
		t.violate("settle for subscription %d", r.Sub)
		return
	}
	n := uint32(0)
	for i := range r.Runs {
		run := &r.Runs[i]
		if int(run.Queue) >= len(t.queues[slot]) {
			t.violate("settle for queue %d of subscription %d", run.Queue, r.Sub)
			continue
		}
		ci := t.queues[slot][run.Queue]
		for offset := run.Offset; offset < run.Offset+uint64(run.Count); offset++ {
			if run.Lost {
				t.settleLost(ci, offset, run.Token, stampMs)
			} else {
				t.settle(ci, offset, run.Token, stampMs)
			}
		}
		n += run.Count
	}
	t.freeGone(2 * int(n))
	t.evict(slot, stampMs)
}

func (t *Table) settle(ci uint32, offset, token uint64, stampMs int64) {
	c := t.cursors.Mut(ci)
	i := t.index.get(ci, &c.tree, offset)
	if i == 0 {
		t.violate("settle of offset %d, which has no entry", offset)
		return
	}
	e := t.entries.Mut(i)
	switch {
	case e.token == token && e.state == leased:
		t.leaveLeased(c, i)
	case e.token == token && (e.state == waiting || e.state == dead) && e.ending.byTime():
		t.leaveUnheld(c, i)
	default:
		t.violate("settle of offset %d by token %d: state %d, token %d", offset, token, e.state, e.token)
		return
	}
	if offset < c.next && e.attempts == 1 && !t.lostToken(token) && e.ending != endedCancelled {
		// Only one receipt was ever made of it, and the log knows it: that one needs no memory.
		c.settled++
		t.forgetNote(i)
		t.leaveKey(i)
		t.index.remove(ci, &c.tree, offset)
		t.entries.Free(i)
		return
	}
	t.remember(ci, c, i, stampMs)
}

// remember makes entry i, which is on no list, one of a settled message. It keeps it while the cursor has not passed
// it: that is what keeps the message from being granted.
func (t *Table) remember(ci uint32, c *cursor, i uint32, stampMs int64) {
	t.forgetNote(i)
	t.leaveKey(i)
	e := t.entries.Mut(i)
	e.state, e.sinceMs, e.atMs = settled, stampMs, 0
	t.done++
	if e.offset < c.next {
		t.keep(ci, c, i)
	}
}

// Change applies a CHANGE record of the session in the slot holder.
func (t *Table) Change(r *codec.Change, stampMs int64, holder uint32) {
	slot, ok := t.byID[r.Sub]
	if !ok {
		t.violate("change for subscription %d", r.Sub)
		return
	}
	for i := range r.Entries {
		x := &r.Entries[i]
		if int(x.Queue) >= len(t.queues[slot]) {
			t.violate("change for queue %d of subscription %d", x.Queue, r.Sub)
			continue
		}
		t.change(t.queues[slot][x.Queue], x, stampMs, holder)
	}
}

func (t *Table) change(ci uint32, x *codec.ChangeEntry, stampMs int64, holder uint32) {
	c := t.cursors.Mut(ci)
	if x.Lost && !t.lendLost(ci, c, x, stampMs, holder) {
		return
	}
	i := t.index.get(ci, &c.tree, x.Offset)
	if i == 0 || t.entries.At(i).token != x.Token || t.entries.At(i).state != leased || t.entries.At(i).holder != holder {
		t.violate("change of offset %d by token %d, which holds no lease", x.Offset, x.Token)
		return
	}
	e := t.entries.Mut(i)
	if !e.fits(x) {
		t.violate("change %d of kind %d of offset %d to %d: %d changes, ends at %d", x.Ordinal, x.Kind, x.Offset, x.AtMs, e.ordinal, e.atMs)
		return
	}
	switch x.Kind { // those that are not the holder's leave his ordinals alone
	case codec.ChangeTaken:
		t.giveBack(c, i, x.AtMs, stampMs, endedTaken)
		return
	case codec.ChangeStalled:
		bump8(&e.expiries)
		t.giveBack(c, i, x.AtMs, stampMs, endedStalled)
		return
	case codec.ChangeExtended:
		e.atMs, e.ready = x.AtMs, false // the timer moves when it fires
		return
	case codec.ChangeFitted:
		e.atMs = x.AtMs
		t.wheel.Schedule(i, x.AtMs)
		return
	}
	e.ordinal = uint16(x.Ordinal) // 0 where the broker took it back: the holder never heard of the lease, and repeats nothing
	switch x.Kind {
	case codec.ChangeUnseen:
		if e.attempts < 65535 { // else it is not known how many there were
			bump16(&e.unseen)
		}
		t.giveBack(c, i, x.AtMs, stampMs, endedUnseen)
	case codec.ChangeRenewed:
		e.atMs, e.ready = x.AtMs, false // the timer moves when it fires
		bump16(&e.renewals)
	case codec.ChangeShortened:
		e.ready = e.ready || e.isShortenedBy(x.AtMs)
		e.atMs = x.AtMs
		t.wheel.Schedule(i, x.AtMs)
	case codec.ChangeReleased:
		t.giveBack(c, i, x.AtMs, stampMs, endedGivenBack)
	case codec.ChangeFailed:
		bump8(&e.failures)
		t.giveBack(c, i, x.AtMs, stampMs, endedFailed)
	case codec.ChangeTooLate:
		if e.attempts < 65535 {
			bump16(&e.unseen)
		}
		t.giveBack(c, i, x.AtMs, stampMs, endedTooLate)
	case codec.ChangeRejected:
		bump8(&e.failures)
		t.giveBack(c, i, x.AtMs, stampMs, endedRejected)
	case codec.ChangePostponed:
		t.giveBack(c, i, x.AtMs, stampMs, endedPostponed)
	}
}

// fits tells whether x is the next change of the lease e, and of a kind that agrees with its end.
func (e *entry) fits(x *codec.ChangeEntry) bool {
	if x.Kind == codec.ChangeTooLate {
		return x.AtMs == codec.DeadAtMs && x.Ordinal == 0 && !x.Lost
	}
	if x.Kind == codec.ChangeStalled {
		return x.Ordinal == 0 && !x.Lost
	}
	if x.AtMs == codec.DeadAtMs && x.Kind != codec.ChangeFailed && x.Kind != codec.ChangeRejected {
		return false
	}
	switch x.Kind {
	case codec.ChangeRenewed:
		if x.AtMs <= e.atMs {
			return false
		}
	case codec.ChangeShortened:
		if x.AtMs > e.atMs {
			return false
		}
	case codec.ChangeReleased, codec.ChangeFailed, codec.ChangePostponed:
	case codec.ChangeRejected:
		if x.AtMs != codec.DeadAtMs {
			return false
		}
	case codec.ChangeTaken, codec.ChangeFitted:
		return x.Ordinal == 0 && !x.Lost
	case codec.ChangeExtended:
		return x.Ordinal == 0 && !x.Lost && x.AtMs > e.atMs
	case codec.ChangeUnseen:
		if x.AtMs != 0 || x.Lost {
			return false
		}
		if x.Ordinal == 0 {
			return true
		}
	default:
		return false
	}
	return x.Ordinal == uint32(e.ordinal)+1 && x.Ordinal <= MaxOrdinal
}

// Expire applies an EXPIRE record.
func (t *Table) Expire(r *codec.Expire, stampMs int64) {
	for k := range r.Entries {
		x := &r.Entries[k]
		if c, i := t.dueLease(x, stampMs); i != 0 {
			bump8(&t.entries.Mut(i).expiries)
			t.giveBack(c, i, x.AtMs, stampMs, endedExpired)
		}
	}
}

// dueLease finds the lease that x names if its time is over. Otherwise it counts a violation and returns zero.
func (t *Table) dueLease(x *codec.ReleaseEntry, stampMs int64) (*cursor, uint32) {
	c, i := t.leaseOf(x)
	if i == 0 || t.entries.At(i).atMs > stampMs {
		t.violate("expiry of offset %d by token %d, which is not due", x.Offset, x.Token)
		return nil, 0
	}
	return c, i
}

// leaseOf finds the lease that x names, or zero.
func (t *Table) leaseOf(x *codec.ReleaseEntry) (*cursor, uint32) {
	slot, ok := t.byID[x.Sub]
	if !ok {
		return nil, 0
	}
	i, e := t.lookup(slot, x.Queue, x.Offset)
	if e == nil || e.token != x.Token || e.state != leased {
		return nil, 0
	}
	return t.cursors.Mut(e.cursor), i
}

// EndSession releases what the session in the slot holder holds, as its SESSION_END record lists it.
// counted: the losses count against the messages.
func (t *Table) EndSession(releases []codec.ReleaseEntry, stampMs int64, holder uint32, counted bool) {
	for k := range releases {
		x := &releases[k]
		c, i := t.leaseOf(x)
		if i == 0 || t.entries.At(i).holder != holder {
			t.violate("release of offset %d by token %d, which the session does not hold", x.Offset, x.Token)
			continue
		}
		if counted {
			bump8(&t.entries.Mut(i).losses)
		}
		t.giveBack(c, i, x.AtMs, stampMs, endedSession)
	}
	t.unmark(holder)
	if n := t.Held(holder); n != 0 {
		t.violate("an ended session holds %d leases still", n)
	}
}

// Unreadable applies an UNREADABLE record: the message is passed, its lease ends uncounted. It is remembered like
// one that was settled, so that no receipt of an earlier grant of it is told that it was.
func (t *Table) Unreadable(r *codec.Unreadable) {
	c, i := t.leaseOf(&codec.ReleaseEntry{Sub: r.Sub, Queue: r.Queue, Offset: r.Offset, Token: r.Token})
	if i == 0 {
		t.violate("offset %d by token %d is unreadable and not leased", r.Offset, r.Token)
		return
	}
	t.leaveLeased(c, i)
	e := t.entries.Mut(i)
	e.ending = endedUnreadable
	t.remember(e.cursor, c, i, e.sinceMs)
}
