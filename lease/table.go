// Package lease is what a consumer group knows about messages: how far its cursors have come, and the
// state of every message between its first grant and its settling.
//
// The Table is a fold: its Apply methods (apply.go) change it by records and by nothing else, the same
// way when the broker runs and when it recovers. Its Check methods (check.go) read it to decide what a
// record should say. Invariants, per cursor:
//
//  1. next - start + kept = settled + skipped + unreadable + dropped + parked + unsettled entries below next.
//  2. An entry exists for every offset below next that is not settled, and for offsets at or above next that a
//     receipt of a grant lost in a crash has spoken of (ahead). Settled ones below next that more than one receipt
//     may speak of are kept in fewer bytes, and not for ever (settled.go).
//  3. A leased entry is on its holder's list exactly once and has a timer no later than its end; a waiting
//     one has a timer, or is on the cursor's ready list once its time has come.
//  4. The token of an entry only grows.
//  5. Only live sessions have pop marks (popid.go), one a slot.
//
// Memory follows the number of messages in flight, not the distance between oldest and newest: 64 bytes
// an entry, 24 its timer, 4 to 5 its index.
//
// Timers, ready lists and the holders' lists are derived: recovery makes them by the same calls, in
// another order perhaps, and Hash leaves them out. Nothing here is safe for concurrent use; the broker's
// sequencing section owns it.
package lease

import (
	"fmt"
	"iter"
	"maps"
	"sort"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/slab"
	"github.com/leasemq/leasemq/timingwheel"
)

// sub is one subscription: one group reading one topic since its first pop.
type sub struct {
	id     uint32
	group  uint32
	topic  uint32
	nTags  uint32
	filter [codec.MaxFilterTags]uint64
	memory list // of its settled messages, oldest first; prev is not used
	// horizonMs is the newest time at which a message was settled that is forgotten.
	horizonMs int64
	leased    uint64
	waiting   uint64
	dead      list // dead letters, the one that died first at the beginning; the order is derived
	// unpublished is the first of them that was not copied to the topic of dead letters; 0: there is none. Derived.
	unpublished  uint32
	nUnpublished uint32
	suspects     uint32 // ready suspects of its cursors; derived
}

// cursor is one subscription's position on one queue.
type cursor struct {
	start uint64
	next  uint64 // first offset never passed
	tree  tree
	sub   uint32 // slot; 0: its subscription is gone
	queue uint16
	ready list
	// unseen has the waiting messages that kept their place. Derived, like ready.
	unseen  tree
	nUnseen uint32
	// dead has the dead letters; derived.
	dead  tree
	nDead uint32
	// suspects has the ready suspects; derived.
	suspects  tree
	nSuspects uint32
	// lane has what it knows of keys; 0: its group does nothing by key.
	lane uint32

	leased     uint32
	waiting    uint32
	ahead      uint32 // entries at or above next
	settled    uint64 // passed and settled
	skipped    uint64
	unreadable uint64
	dropped    uint64 // removed by retention before anybody settled them

	knownFrom uint64 // see endings.go

	// Of the newest reset: see reset.go.
	voidToken uint64 // receipts with this token or an older one are void
	kept      uint64 // dead letters and copies before start that it has left
}

// epochSpan is what is known of one broker start.
type epochSpan struct {
	epoch  uint32
	number uint32 // highest GRANT number
	start  uint64 // log position of its EPOCH record
}

// Table holds all subscriptions.
type Table struct {
	subs    *slab.Slab[sub]
	cursors *slab.Slab[cursor]
	entries *slab.Slab[entry]
	index   radix
	epochs  []epochSpan
	nextSub uint32
	marks   *slab.Slab[popMark]
	marked  []uint32 // by session slot: its first mark
	settled settledMessages
	notes   placed[note, *note]

	// Order and limits by key: see keys.go.
	keyed         map[uint32]*keyedGroup // by group id
	keys          placed[busyKey, *busyKey]
	lanes         *slab.Slab[lane]
	lines         *slab.Slab[line]
	members       placed[member, *member]
	far           map[messagePlace]uint64 // see parked.go
	mostApart     uint64
	parked        int
	grantedMs     int64 // stamp of the newest GRANT_BY_KEY: after a restart the lease clock is no earlier
	keyLimits     int
	keyLimitBytes int64 // of their names
	idleKeys      []idleKey
	keyWheel      *timingwheel.Wheel // by key: when it may start again
	unseenKeys    uint32             // see lookAtKeys
	holds         keyHolds

	// Derived.
	wheel       *timingwheel.Wheel
	holders     []holding           // by session slot
	byID        map[uint32]uint32   // subscription id to slot
	byPair      map[uint64]uint32   // group << 32 | topic to slot
	queues      [][]uint32          // by slot of the subscription: cursor of each queue
	ofTopic     map[uint32][]uint32 // slots of a topic's subscriptions, by id
	ofGroup     map[uint32][]uint32 // the same of a group's
	done        int                 // entries of settled messages
	dead        int                 // entries of dead letters
	leased      int                 // leases
	unpublished int                 // of them, those without that mark
	gone        gone
	dropped     uint64 // messages that retention took from subscriptions, since the start
	moves       uint64 // resets and changes of filters since the start

	// OnReady is told when a message of a subscription (slot) and queue can be granted again. May be nil.
	OnReady func(sub uint32, queue uint16)
	// OnStartRoom is called for each subscription (slot) of a group when its rate allows another start. May be nil.
	OnStartRoom func(sub uint32)
	// OnLeaseDropped is called when retention removes a leased message that counts against a key. It gets the slot of
	// the holder and the result of KeyHoldFor. May be nil.
	OnLeaseDropped func(holder uint32, h codec.KeyHold)
	// OnViolation is told of a record whose precondition did not hold; the record then does nothing. It is
	// counted in any case. May be nil.
	OnViolation func(what string)
	violations  uint64
}

// New makes an empty table. Its clock starts at zero.
func New() *Table {
	return &Table{
		subs:    slab.New[sub](),
		cursors: slab.New[cursor](),
		entries: slab.New[entry](),
		marks:   slab.New[popMark](),
		index:   newRadix(),
		nextSub: 1,
		settled: newSettledMessages(),
		notes:   newPlaced[note](),
		keyed:   map[uint32]*keyedGroup{}, keys: newPlaced[busyKey](), lanes: slab.New[lane](), lines: slab.New[line](),
		members: newPlaced[member](), far: map[messagePlace]uint64{}, mostApart: mostApart, keyWheel: timingwheel.New(0),
		holds:   newKeyHolds(),
		wheel:   timingwheel.New(0),
		byID:    map[uint32]uint32{},
		byPair:  map[uint64]uint32{},
		ofTopic: map[uint32][]uint32{},
		ofGroup: map[uint32][]uint32{},
	}
}

func pair(group, topic uint32) uint64 { return uint64(group)<<32 | uint64(topic) }

// Sub is a subscription as the broker sees it. Slot is its place in memory, ID its incarnation.
type Sub struct {
	Slot             uint32
	ID, Group, Topic uint32
	Leased, Waiting  uint64
	Dead             uint32
}

func (t *Table) view(slot uint32) Sub {
	s := t.subs.At(slot)
	return Sub{Slot: slot, ID: s.id, Group: s.group, Topic: s.topic, Leased: s.leased, Waiting: s.waiting, Dead: s.dead.count}
}

// Find is the subscription of a group to a topic.
func (t *Table) Find(group, topic uint32) (Sub, bool) {
	slot, ok := t.byPair[pair(group, topic)]
	if !ok {
		return Sub{}, false
	}
	return t.view(slot), true
}

// At is the subscription in a slot that is in use.
func (t *Table) At(slot uint32) Sub { return t.view(slot) }

// End is greater than every slot that is in use. A free slot below it has no messages.
func (t *Table) End() uint32 { return t.subs.End() }

// NextID is the id that the next SUBSCRIBE record must carry.
func (t *Table) NextID() uint32 { return t.nextSub }

// Subs lists the slots in use, by id.
func (t *Table) Subs() []uint32 {
	slots := make([]uint32, 0, len(t.byID))
	for _, slot := range t.byID {
		slots = append(slots, slot)
	}
	sort.Slice(slots, func(i, j int) bool { return t.subs.At(slots[i]).id < t.subs.At(slots[j]).id })
	return slots
}

// SubsOf lists the slots of a topic's subscriptions, by id. The list is the table's own.
func (t *Table) SubsOf(topic uint32) []uint32 { return t.ofTopic[topic] }

// SubsOfGroup lists the slots of a group's subscriptions, by id. The list is the table's own.
func (t *Table) SubsOfGroup(group uint32) []uint32 { return t.ofGroup[group] }

// ReadingGroups gives out the groups that have a subscription, in no order.
func (t *Table) ReadingGroups() iter.Seq[uint32] { return maps.Keys(t.ofGroup) }

// Accepts tells whether the filter of a subscription lets a tag hash pass.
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

// Filter is the sorted tag hashes of a subscription.
func (t *Table) Filter(slot uint32) []uint64 {
	s := t.subs.At(slot)
	return s.filter[:s.nTags]
}

// Queues is the number of queues of a subscription.
func (t *Table) Queues(slot uint32) int { return len(t.queues[slot]) }

// Position is the state of one cursor.
type Position struct {
	Start, Next                  uint64
	Leased, Waiting, Ahead       uint32
	Settled, Skipped, Unreadable uint64
	Dropped                      uint64
	Ready                        uint32 // that can be granted again
	Unseen                       uint32 // those of them that kept their place
	Dead                         uint32
	Kept                         uint64 // dead letters and copies before Start that a reset has left

	ByKey    bool   // the group does something by key, or has messages that wait for theirs
	Parked   uint32 // wait for their key, and were never given out
	Returned uint32 // came back, and are given out when their key has room: not among Ready
	HeldKeys uint32 // keys that have messages and no room
	OpenKeys uint32 // keys that have messages, and room for one of them at least
}

// Position reads the cursor of a queue.
func (t *Table) Position(slot uint32, queue uint16) Position {
	c := t.cursors.At(t.queues[slot][queue])
	p := Position{
		Start: c.start, Next: c.next, Leased: c.leased, Waiting: c.waiting, Ahead: c.ahead,
		Settled: c.settled, Skipped: c.skipped, Unreadable: c.unreadable, Dropped: c.dropped,
		Ready: c.ready.count + c.nUnseen, Unseen: c.nUnseen, Dead: c.nDead, Kept: c.kept,
	}
	if c.lane != 0 {
		lane := t.lanes.At(c.lane)
		p.ByKey, p.Parked, p.Returned, p.HeldKeys = true, lane.nParked, lane.returned, lane.held
		p.OpenKeys = lane.nOpen
	}
	return p
}

// EachUnseen calls visit with the offsets that can be granted again and kept their place, in their order, until it
// returns false. first: the next grant may be told before it is on the disk, like a first one. Nobody has begun with
// the message; and should a crash take the record by which it was given back, its holder, who asked for that, repeats
// it.
func (t *Table) EachUnseen(slot uint32, queue uint16, visit func(offset uint64, first bool) bool) {
	t.index.walk(&t.cursors.At(t.queues[slot][queue]).unseen, func(offset uint64, i uint32) bool {
		e := t.entries.At(i)
		return visit(offset, e.begun() == 0 && e.ordinal > 0)
	})
}

// EachReady calls visit with the other offsets that can be granted again, oldest return first, until it returns false.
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

// Known tells whether the table has an entry at offset.
func (t *Table) Known(slot uint32, queue uint16, offset uint64) bool {
	i := t.queues[slot][queue]
	return t.index.get(i, &t.cursors.At(i).tree, offset) != 0
}

// Granted is what a POP answer tells of a leased message.
type Granted struct {
	Token                      uint64
	Attempts                   uint16
	Renewals, Ordinal          uint16
	Failures, Expiries, Losses uint8
	EndMs, SinceMs             int64  // end of the lease, and when it was given
	Checkpoint                 uint64 // position of the record that has it; 0: there is none
	After                      Cause  // how the lease before ended, if there was one
}

// Granted reads a leased entry.
func (t *Table) Granted(slot uint32, queue uint16, offset uint64) (g Granted, ok bool) {
	e := t.find(slot, queue, offset)
	if e == nil || e.state != leased {
		return g, false
	}
	g = e.granted()
	g.Checkpoint = t.noteOf(e).Checkpoint
	return g, true
}

func (e *entry) granted() Granted {
	return Granted{e.token, e.begun(), e.renewals, e.ordinal, e.failures, e.expiries, e.losses, e.atMs, e.sinceMs, 0, e.ending.cause()}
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
	i := t.index.get(c, &t.cursors.At(c).tree, offset)
	if i == 0 {
		return 0, nil
	}
	return i, t.entries.At(i)
}

// Held is the number of leases of the session in a slot.
func (t *Table) Held(holder uint32) uint32 {
	return t.leasesOf(holder).count
}

// Number is the newest GRANT number of the newest epoch, and that epoch.
func (t *Table) Number() (epoch, number uint32) {
	if len(t.epochs) == 0 {
		return 0, 0
	}
	last := t.epochs[len(t.epochs)-1]
	return last.epoch, last.number
}

// NewestToken is the newest fencing token.
func (t *Table) NewestToken() uint64 {
	epoch, number := t.Number()
	return uint64(epoch)<<32 | uint64(number)
}

// EpochStart is the position at which the newest epoch begins; false: there was none.
func (t *Table) EpochStart() (position uint64, ok bool) {
	if len(t.epochs) == 0 {
		return 0, false
	}
	return t.epochs[len(t.epochs)-1].start, true
}

// Unsettled is the number of messages of all cursors between first grant and settling, without dead letters.
func (t *Table) Unsettled() int { return t.entries.Len() - t.done - t.dead - t.gone.unsettled }

// Leased is the number of leases of all subscriptions.
func (t *Table) Leased() int { return t.leased }

// Dropped is how many messages retention has taken from subscriptions that had not settled them, since the start.
func (t *Table) Dropped() uint64 { return t.dropped }

// Violations counts records whose precondition did not hold.
func (t *Table) Violations() uint64 { return t.violations }

func (t *Table) violate(format string, args ...any) {
	t.violations++
	if t.OnViolation != nil {
		t.OnViolation(fmt.Sprintf(format, args...))
	}
}

// NextTimer is a lower bound of the earliest deadline.
func (t *Table) NextTimer() (atMs int64, ok bool) {
	atMs, ok = t.wheel.Next()
	if t.unseenKeys > 1 {
		return t.wheel.Now(), true
	}
	if holdMs, any := t.holds.wheel.Next(); any && (!ok || holdMs < atMs) {
		atMs, ok = holdMs, true
	}
	if keyMs, any := t.keyWheel.Next(); any && (!ok || keyMs < atMs) {
		return keyMs, true
	}
	return atMs, ok
}

// Advance moves the timers to now. Messages whose wait is over become ready; leases that are over are
// appended to proposals, for an EXPIRE record that the caller must apply before anything else happens.
// It handles at most limit timers, frees about as many messages of subscriptions that are gone, and tells whether there
// are more.
func (t *Table) Advance(nowMs int64, limit int, proposals []codec.ReleaseEntry) (_ []codec.ReleaseEntry, more bool) {
	more = t.wheel.Advance(nowMs, limit, func(i uint32) {
		e := t.entries.At(i)
		switch {
		case e.atMs > nowMs: // renewed since the timer was set
			t.wheel.Schedule(i, e.atMs)
		case t.cursors.At(e.cursor).sub == 0: // gone
		case e.state == waiting:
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
			// Should the record not come to be, the timer is there again.
			t.wheel.Schedule(i, nowMs+1)
		}
	})
	more = t.advanceKeys(nowMs, limit) || more
	return proposals, t.freeGone(limit) || more
}

// unseenTree names the tree of unseen messages of a cursor to the index.
func unseenTree(cursor uint32) uint32 { return cursor | 1<<31 }

func (t *Table) makeReady(i uint32) {
	e := t.entries.Mut(i)
	e.ready = true
	t.addSuspect(i)
	if l := t.lineOf(i); l != 0 {
		t.pushReturned(l, i)
		t.reopen(t.lines.At(l).key)
		return
	}
	c := t.cursors.Mut(e.cursor)
	if e.inPlace() {
		t.index.set(unseenTree(e.cursor), &c.unseen, e.offset, i)
		c.nUnseen++
	} else {
		t.push(&c.ready, i)
	}
	if t.OnReady != nil {
		t.OnReady(c.sub, c.queue)
	}
}

// HeldBy calls visit with every lease of the session in a slot, oldest first.
func (t *Table) HeldBy(holder uint32, visit func(sub uint32, queue uint16, offset, token uint64, losses uint8, failures uint8)) {
	for i := t.leasesOf(holder).head; i != 0; {
		e := t.entries.At(i)
		i = e.next
		c := t.cursors.At(e.cursor)
		visit(t.subs.At(c.sub).id, c.queue, e.offset, e.token, e.losses, e.failures)
	}
}

// SlotOf is the slot of a subscription id.
func (t *Table) SlotOf(id uint32) (slot uint32, ok bool) {
	slot, ok = t.byID[id]
	return slot, ok
}

// Holder is the session slot that holds a lease, and how often leases of the message have expired.
func (t *Table) Holder(id uint32, queue uint16, offset uint64) (holder uint32, expiries uint8, ok bool) {
	slot, ok := t.byID[id]
	if !ok {
		return 0, 0, false
	}
	if e := t.find(slot, queue, offset); e != nil && e.state == leased {
		return e.holder, e.expiries, true
	}
	return 0, 0, false
}

// Cursors is the number of cursors of all subscriptions.
func (t *Table) Cursors() int { return t.cursors.Len() - t.gone.cursors }
