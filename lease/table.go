// Package lease tracks the progress of consumer groups: the cursor of each group on each queue, and the state of every
// message from its first delivery until it is finished.
//
// A subscription is one group reading one topic. A grant leases messages to a session, which is then their holder. A
// message is finished when it was acked, cancelled, dropped or skipped after a delivery; exported names call this
// settled. A requeued message (exported as Waiting) is not leased and waits for its next delivery: it is retrying, or
// ready. A blocked message (exported as Parked) waits for its key and has never been delivered.
//
// Package internal/state/keytable decides which keys may start a message, and holds the blocked messages.
// Package internal/state/outcomes remembers the endings and the results of finished messages.
//
// Only log records change the state of a Table, through the methods in apply.go and related files. The same code runs
// during normal operation and during recovery. The Check methods (check.go) read the table to decide what a record
// should contain. These invariants hold:
//
//   - For each cursor, next - start + keptByReset equals the sum of its finished, skipped, unreadable, dropped and
//     blocked messages and its unfinished entries below next.
//   - Every unfinished message below next is blocked or has an entry. A message at or above next has an entry only if a
//     record named it early, for example through the receipt of a grant that a crash lost.
//   - No finished message below next has an entry. The entry is replaced by a small tombstone that expires later,
//     unless the message was acked with the only receipt that it ever had.
//   - A leased entry is on its holder's list exactly once, and has a timer that fires no later than the lease ends. A
//     requeued entry has a timer until it is due, and is then indexed as ready.
//   - The fencing token of an entry only increases.
//   - Only live sessions have pop marks (popid.go), at most one per pop slot.
//
// Memory use depends on the number of messages in flight, not on the distance between the oldest and the newest. A
// message takes 64 bytes for its entry, 24 for its timer and 4 to 5 in the index.
//
// Timers, ready lists and the lists of holders are derived state. Recovery rebuilds them, possibly in another order,
// and Hash ignores them.
//
// The package has no locks. The caller must hold the journal lock for every use of a Table. Another goroutine may read
// a View without it.
package lease

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/radix"
	"github.com/leasemq/leasemq/internal/container/rowmap"
	"github.com/leasemq/leasemq/internal/container/slab"
	"github.com/leasemq/leasemq/internal/container/timingwheel"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/internal/state/outcomes"
)

// sub is a subscription: one group reading one topic. The group's first pop of the topic creates it.
type sub struct {
	id        uint32
	group     uint32
	topic     uint32
	nTags     uint32
	filter    [codec.MaxFilterTags]uint64
	leased    uint64
	requeued  uint64
	suspended uint64 // those among requeued that are suspended; derived
	dead      list   // dead letters, oldest first; the order is derived
	// firstUnpublished is the oldest dead letter not yet copied to the dead-letter topic, or 0. It is derived.
	firstUnpublished uint32
	nUnpublished     uint32
	nSuspects        uint32 // ready suspects in all its cursors; derived
}

// cursor is one subscription's position on one queue.
type cursor struct {
	start   uint64
	next    uint64 // first offset that the cursor has not passed
	entries radix.Tree
	sub     uint32 // slot of the subscription, or 0 if the cursor was dropped and is waiting to be freed
	queue   uint16
	ready   list
	// unseen indexes the ready messages that keep their place in the queue. Like ready, it is derived.
	unseen  radix.Tree
	nUnseen uint32
	nAside  uint32 // requeued messages that are set aside (aside.go); derived
	// dead indexes the dead letters. It is derived.
	dead  radix.Tree
	nDead uint32
	// suspects indexes the ready suspects. It is derived.
	suspects  radix.Tree
	nSuspects uint32
	// keys is the cursor's index in Table.Keys, or 0 if the cursor tracks no keys.
	keys uint32

	leased     uint32
	requeued   uint32
	suspended  uint32 // those among requeued that are suspended; derived
	ahead      uint32 // entries at or above next
	finished   uint64 // messages below next that were acked, committed or discarded
	skipped    uint64
	unreadable uint64
	dropped    uint64 // messages that retention removed before they were finished

	knownFrom uint64 // the endings of forgotten messages below this offset are unknown (endings.go)

	// The latest reset sets these two fields (reset.go).
	voidToken   uint64 // receipts with this token or an older one are invalid
	keptByReset uint64 // dead letters, suspended jobs and copied messages below start that the reset kept
}

// Table holds the cursors, leases and dead letters of all subscriptions. It is not safe for concurrent use.
type Table struct {
	subs    *slab.Slab[sub]
	cursors *slab.Slab[cursor]
	entries *slab.Slab[entry]
	index   radix.Index
	notes   noteSet

	// Other packages only read these four parts.
	Subs     Directory
	Epochs   Epochs
	PopMarks PopMarks
	Aside    Aside // derived

	// Endings has the tombstones of finished messages, and Results their results. Only this package adds to them.
	Endings *outcomes.Endings
	Results *outcomes.Results

	// Keys holds the order, the limits and the rates of keys and groups. Rules change through SetKeyRules and
	// ApplyKeyLimit, and only this package reports messages to it (keys.go).
	Keys *keytable.Table

	// The remaining fields are derived.
	wheel           *timingwheel.Wheel
	holders         []sessionLeases // by session slot
	queues          [][]uint32      // cursor indexes by subscription slot and queue
	finishedEntries int             // entries of finished messages that their cursor has not passed
	dead            int
	leased          int
	suspended       int
	unpublished     int // dead letters that have not been copied to a dead-letter topic
	garbage         garbage
	dropped         uint64 // unfinished messages that retention has removed since New
	moves           uint64 // resets and filter changes since New

	// LevelQueues, if not nil, returns the number of queues per priority level of a topic, or 0 if it has no priorities.
	// It affects only derived state.
	LevelQueues func(topic uint32) uint16
	// OnReady, if not nil, is called with a subscription's slot and a queue when a requeued or blocked message of that
	// queue may have become deliverable.
	OnReady func(sub uint32, queue uint16)
	// OnStartRoom, if not nil, is called with the slot of each subscription of a group when the group's rate, or its
	// limit on running messages, allows another message to start.
	OnStartRoom func(sub uint32)
	// OnLeaseDropped, if not nil, is called when retention removes a leased message that counts against a key. It
	// receives the holder's session slot and the result of KeyHoldFor.
	OnLeaseDropped func(holder uint32, h codec.KeyHold)
	// OnBlocker, if not nil, is called when a retrying message begins to block its key (blockers.go).
	OnBlocker func(Blocker)
	// OnChanged, if not nil, is called with a subscription's slot when a message is leased, or with ended set when its
	// lease has ended, or it was finished or cancelled, or became a dead letter. It is called while a record is applied,
	// and must not read the message's state. Messages that end in bulk, as in a reset or a purge, are not reported.
	OnChanged func(sub uint32, queue uint16, offset uint64, ended bool)
	// OnEnded, if not nil, is called like OnChanged, but only where that has ended set.
	OnEnded func(sub uint32, queue uint16, offset uint64)
	// Format is the version of the newest FORMAT record that was applied, or 0.
	Format uint32
	// HasWaited, if not nil, reports whether a job has ever waited for one of its steps. Its answer must depend only on
	// the records that were applied.
	HasWaited func(codec.JobPlace) bool
	// AwaitedIn, if not nil, lists in the same way the jobs of a subscription whose parents wait for them.
	AwaitedIn func(sub uint32) []codec.ChildPlace
	// SharesKey, if not nil, reports whether a job has given its order key to a child; see yield.go.
	SharesKey func(codec.JobPlace) bool
	// OnDropped, if not nil, is called like OnChanged when the messages at the offsets [from, end) were deleted before
	// their first delivery. The table does not remember that ending. Messages with an entry or a tombstone are exempt.
	OnDropped func(sub uint32, queue uint16, from, end uint64)
	// OnViolation, if not nil, is called when a precondition of a record does not hold. The offending part of the
	// record is ignored and counted in Violations.
	OnViolation func(what string)
	violations  uint64
}

// New returns an empty table whose clock is at zero.
func New() *Table {
	t := &Table{
		subs:     slab.New[sub](),
		cursors:  slab.New[cursor](),
		entries:  slab.New[entry](),
		index:    radix.New(),
		Results:  outcomes.NewResults(),
		notes:    noteSet{rowmap.New[note]()},
		Subs:     newDirectory(),
		PopMarks: PopMarks{marks: slab.New[popMark]()},
		wheel:    timingwheel.New(0),
	}
	t.Endings = outcomes.NewEndings(func(ci uint32, offset uint64) { t.cursors.Mut(ci).forgetEndingsBelow(offset + 1) })
	t.Keys = keytable.New(keyOwner{t}, entryLinks{t.entries})
	return t
}

// Sub summarizes a subscription. Slot is its index in memory, which may be reused. ID identifies it in records and
// receipts. Waiting counts the requeued messages that are retrying or ready again, and Suspended the others.
type Sub struct {
	Slot             uint32
	ID, Group, Topic uint32
	Leased, Waiting  uint64
	Dead             uint32
	Suspended        uint64
}

// At returns the subscription in a slot. The slot must be in use.
func (t *Table) At(slot uint32) Sub {
	s := t.subs.At(slot)
	return Sub{Slot: slot, ID: s.id, Group: s.group, Topic: s.topic, Leased: s.leased, Waiting: s.requeued - s.suspended,
		Dead: s.dead.count, Suspended: s.suspended}
}

// Find returns the subscription of a group to a topic, if there is one.
func (t *Table) Find(group, topic uint32) (Sub, bool) {
	slot, ok := t.Subs.find(group, topic)
	if !ok {
		return Sub{}, false
	}
	return t.At(slot), true
}

// End returns an upper bound, exclusive, of the subscription slots in use. A free slot below it has no messages.
func (t *Table) End() uint32 { return t.subs.End() }

// Accepts reports whether the tag filter of a subscription accepts a tag hash. An empty filter accepts every tag.
func (t *Table) Accepts(slot uint32, tag uint64) bool {
	s := t.subs.At(slot)
	if s.nTags == 0 {
		return true
	}
	for _, f := range s.filter[:s.nTags] {
		if f == tag {
			return true
		}
	}
	return false
}

// Filter returns the sorted tag hashes of a subscription's filter. The caller must not modify the slice.
func (t *Table) Filter(slot uint32) []uint64 {
	s := t.subs.At(slot)
	return s.filter[:s.nTags]
}

// Queues returns the number of queues of a subscription.
func (t *Table) Queues(slot uint32) int { return len(t.queues[slot]) }

// Position describes the cursor of one subscription on one queue. The cursor began at the offset Start, and Next is the
// first offset that it has not passed. Waiting counts the requeued messages (retrying or ready again), Ahead the
// entries at or above Next, and Settled the messages below Next that were acked, committed or discarded.
type Position struct {
	Start, Next                  uint64
	Leased, Waiting, Ahead       uint32
	Settled, Skipped, Unreadable uint64
	Dropped                      uint64
	Ready                        uint32 // requeued messages that are ready and have no known key
	Unseen                       uint32 // those among Ready that keep their place in the queue
	Aside                        uint32 // requeued messages that are ready only for a pop with their tag; not in Ready
	Dead                         uint32
	Suspended                    uint32 // jobs that wait for one of their steps; not in Waiting
	Kept                         uint64 // dead letters and copied messages below Start that a reset kept

	ByKey    bool   // the cursor tracks keys, because the group has or had key rules
	Parked   uint32 // blocked messages that have never been delivered
	Returned uint32 // requeued messages that are due and are delivered when their key allows it; not in Ready
	HeldKeys uint32 // keys that have messages to deliver but may not start one
	OpenKeys uint32 // keys that have messages to deliver and may start at least one
	// KeysReady is how many of Parked and Returned are ready at least. That is one message of each open key, or all of
	// their messages if the group is fair or has no key rules any more. Keys.ReadyOfKeys also counts their room.
	KeysReady uint32
}

// Position returns the state of a subscription's cursor on a queue.
func (t *Table) Position(slot uint32, queue uint16) Position {
	c := t.cursors.At(t.queues[slot][queue])
	p := Position{
		Start: c.start, Next: c.next, Leased: c.leased, Waiting: c.requeued - c.suspended, Ahead: c.ahead, Suspended: c.suspended,
		Settled: c.finished, Skipped: c.skipped, Unreadable: c.unreadable, Dropped: c.dropped,
		Ready: c.ready.count + c.nUnseen, Unseen: c.nUnseen, Aside: c.nAside, Dead: c.nDead, Kept: c.keptByReset,
	}
	if c.keys != 0 {
		n := t.Keys.TotalsOf(c.keys)
		p.ByKey, p.Parked, p.Returned = true, n.Blocked, n.Returned
		p.HeldKeys, p.OpenKeys, p.KeysReady = n.HeldKeys, n.OpenKeys, n.Ready
	}
	return p
}

// EachUnseen calls visit, in offset order, for each ready message that keeps its place in the queue, until visit
// returns false.
//
// first reports that the next grant may be answered before its record is on disk, like a first delivery. That is safe
// if no handler has started the message and its holder asked for the release: should a crash lose the release record,
// the holder repeats its request.
func (t *Table) EachUnseen(slot uint32, queue uint16, visit func(offset uint64, first bool) bool) {
	t.index.Walk(&t.cursors.At(t.queues[slot][queue]).unseen, func(offset uint64, i uint32) bool {
		e := t.entries.At(i)
		return visit(offset, e.countedAttempts() == 0 && e.ordinal > 0)
	})
}

// EachReady calls visit for each ready requeued message that has no known key and does not keep its place in the queue.
// It visits them in the order in which they became ready, until visit returns false.
func (t *Table) EachReady(slot uint32, queue uint16, visit func(offset uint64) bool) {
	c := t.cursors.At(t.queues[slot][queue])
	for i := c.ready.head; i != 0; {
		e := t.entries.At(i)
		i = e.next
		if !visit(e.offset) {
			return
		}
	}
}

// Known reports whether a subscription has an entry for the message at an offset.
func (t *Table) Known(slot uint32, queue uint16, offset uint64) bool {
	i := t.queues[slot][queue]
	return t.index.Get(i, &t.cursors.At(i).entries, offset) != 0
}

// Granted holds the facts about a lease that the answer to a POP reports.
type Granted struct {
	Token                      uint64
	Attempts                   uint16
	Renewals, Ordinal          uint16
	Failures, Expiries, Losses uint8
	EndMs, SinceMs             int64  // when the lease ends and when it was granted, on the lease clock
	Checkpoint                 uint64 // log position of the record that holds the checkpoint, or 0
	After                      Cause  // how the previous lease ended, if there was one
	Resumed                    bool   // the job was suspended before this lease
}

// Granted returns the current lease of a message. ok is false if the message is not leased.
func (t *Table) Granted(slot uint32, queue uint16, offset uint64) (g Granted, ok bool) {
	e := t.find(slot, queue, offset)
	if e == nil || e.state != leased {
		return g, false
	}
	g = e.granted()
	g.Checkpoint = t.notes.of(e).Checkpoint
	return g, true
}

func (e *entry) granted() Granted {
	return Granted{e.token, e.countedAttempts(), e.renewals, e.ordinal, e.failures, e.expiries, e.losses, e.atMs,
		e.sinceMs, 0, e.ending.cause(), e.ending == endedSuspended}
}

func (t *Table) find(slot uint32, queue uint16, offset uint64) *entry {
	_, e := t.lookup(slot, queue, offset)
	return e
}

func (t *Table) lookup(slot uint32, queue uint16, offset uint64) (uint32, *entry) {
	if int(queue) >= len(t.queues[slot]) {
		return 0, nil
	}
	c := t.queues[slot][queue]
	i := t.index.Get(c, &t.cursors.At(c).entries, offset)
	if i == 0 {
		return 0, nil
	}
	return i, t.entries.At(i)
}

// Held returns the number of leases of the session in the slot holder.
func (t *Table) Held(holder uint32) uint32 {
	return t.leasesOf(holder).count
}

// Unsettled returns the number of leased and requeued messages of all subscriptions. It excludes suspended jobs, dead
// letters and the blocked messages that have never been delivered.
func (t *Table) Unsettled() int {
	return t.entries.Len() - t.finishedEntries - t.dead - t.suspended - t.garbage.unfinished
}

// Leased returns the number of leases of all subscriptions.
func (t *Table) Leased() int { return t.leased }

// Dropped returns the number of unfinished messages that retention has removed from subscriptions since New.
func (t *Table) Dropped() uint64 { return t.dropped }

// Violations returns how often a precondition of a record did not hold.
func (t *Table) Violations() uint64 { return t.violations }

func (t *Table) violate(format string, args ...any) {
	t.violations++
	if t.OnViolation != nil {
		t.OnViolation(fmt.Sprintf(format, args...))
	}
}

// noteChanged calls OnChanged and OnEnded for a message of cursor c.
func (t *Table) noteChanged(c *cursor, offset uint64, ended bool) {
	if t.OnChanged != nil {
		t.OnChanged(c.sub, c.queue, offset, ended)
	}
	if ended && t.OnEnded != nil {
		t.OnEnded(c.sub, c.queue, offset)
	}
}

// noteDropped calls OnDropped for the offsets [from, end) of cursor c.
func (t *Table) noteDropped(c *cursor, from, end uint64) {
	if t.OnDropped != nil {
		t.OnDropped(c.sub, c.queue, from, end)
	}
}

// NextTimer returns a lower bound of the lease-clock time at which Advance or Keys.DueKeyHolds has work. ok is false if
// no timer is set.
func (t *Table) NextTimer() (atMs int64, ok bool) {
	atMs, ok = t.wheel.Next()
	if keyMs, any := t.Keys.NextTimer(); any && (!ok || keyMs < atMs) {
		return keyMs, true
	}
	return atMs, ok
}

// Advance moves the timers to nowMs on the lease clock. Retrying messages that are due become ready. Expired leases are
// appended to proposals; the caller must apply them as an EXPIRE record before it makes any other change.
//
// Advance handles at most limit timers of each kind and frees about limit messages of dropped subscriptions. more
// reports whether work remains.
func (t *Table) Advance(nowMs int64, limit int, proposals []codec.ReleaseEntry) (_ []codec.ReleaseEntry, more bool) {
	more = t.wheel.Advance(nowMs, limit, func(i uint32) {
		e := t.entries.At(i)
		switch {
		case e.atMs > nowMs: // the lease was renewed after the timer was set
			t.wheel.Schedule(i, e.atMs)
		case t.cursors.At(e.cursor).sub == 0: // the cursor was dropped
		case e.state == requeued:
			t.countSuspended(i, -1)
			t.makeReady(i)
		case e.state == leased:
			c := t.cursors.At(e.cursor)
			waitMs := int64(afterExpiryMs)
			if e.ready {
				waitMs = 0
			}
			proposals = append(proposals, codec.ReleaseEntry{
				Sub: t.subs.At(c.sub).id, Queue: c.queue, Offset: e.offset, Token: e.token,
				AtMs: max(e.atMs+waitMs, nowMs),
			})
			// If the caller cannot append the record, this timer proposes the expiry again.
			t.wheel.Schedule(i, nowMs+1)
		}
	})
	more = t.Keys.Advance(nowMs, limit) || more
	more = t.Results.FreeDropped(limit) || more
	return proposals, t.freeGarbage(limit) || more
}

// unseenTree returns the id under which the index caches a cursor's tree of unseen messages.
func unseenTree(cursor uint32) uint32 { return cursor | 1<<31 }

// makeReady indexes the requeued entry i as deliverable: in the queue of its key if it has one, and otherwise in its
// cursor.
func (t *Table) makeReady(i uint32) {
	e := t.entries.Mut(i)
	e.ready = true
	t.addSuspect(i)
	c := t.cursors.Mut(e.cursor)
	if l := t.keyQueueOf(i); l != 0 {
		t.Keys.SetYielding(c.keys, e.offset, false)
		t.Keys.AddReady(l, i)
		// A key queue that was already open may have only blocked messages that a limit on unsettled messages holds back.
		if !t.Keys.IsOpen(l) {
			return
		}
	} else if e.inPlace() {
		t.index.Set(unseenTree(e.cursor), &c.unseen, e.offset, i)
		c.nUnseen++
	} else {
		c.ready.push(t.entries, i)
	}
	if t.OnReady != nil {
		t.OnReady(c.sub, c.queue)
	}
}

// HeldBy calls visit for each lease of the session in the slot holder, oldest first. sub is a subscription id.
func (t *Table) HeldBy(holder uint32, visit func(sub uint32, queue uint16, offset, token uint64, losses uint8, failures uint8)) {
	for i := t.leasesOf(holder).head; i != 0; {
		e := t.entries.At(i)
		i = e.next
		c := t.cursors.At(e.cursor)
		visit(t.subs.At(c.sub).id, c.queue, e.offset, e.token, e.losses, e.failures)
	}
}

// Holder returns the slot of the session that holds a message of subscription id, and how many leases of the message
// have expired. ok is false if the message is not leased.
func (t *Table) Holder(id uint32, queue uint16, offset uint64) (holder uint32, expiries uint8, ok bool) {
	slot, ok := t.Subs.SlotOf(id)
	if !ok {
		return 0, 0, false
	}
	if e := t.find(slot, queue, offset); e != nil && e.state == leased {
		return e.holder, e.expiries, true
	}
	return 0, 0, false
}

// Cursors returns the number of cursors of all subscriptions.
func (t *Table) Cursors() int { return t.cursors.Len() - t.garbage.cursors }
