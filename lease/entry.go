package lease

import (
	"fmt"

	"github.com/leasemq/leasemq/internal/container/slab"
)

// state is the state of an entry. There is no state for ready: a requeued message is ready once the lease clock reaches
// its atMs. No record marks that moment, but the time stamp of the next grant proves that it has passed.
type state uint8

const (
	leased   state = 1
	requeued state = 2 // retrying, or ready for another delivery
	finished state = 3 // only until the cursor passes the message, which then gets a tombstone
	dead     state = 4 // a dead letter (dead.go)
	// published appears only in snapshots. It stands for a dead letter that was copied to the dead-letter topic.
	published state = 5
)

// ending records how the previous lease of a message ended, or why the message finished without an ack. It determines
// what the receipt of that lease may still do.
type ending uint8

const (
	endedExpired    ending = 1 // the lease expired; a late ack by its holder is still accepted
	endedReleased   ending = 2 // the holder released it, and an old snapshot omits the cause; the receipt is invalid
	endedSession    ending = 3 // the holder's session ended; the receipt is invalid
	endedRevoked    ending = 5 // an operator released it, or the broker did before delivery; the receipt is invalid
	endedUnreadable ending = 4 // the message is damaged on disk and was skipped without an ack
	endedDropped    ending = 6 // retention removed the message before it was finished

	// The holder ended the lease with a change of one of these three causes.
	endedRenewZero ending = 7 // a renewal by zero milliseconds, which is a plain release
	endedFailed    ending = 8
	endedPostponed ending = 9
	// No handler had started the message, so the attempt does not count and the message keeps its place in the queue.
	// The receipt is invalid.
	endedUnseen    ending = 10
	endedRejected  ending = 11 // the holder rejected the message as not worth retrying
	endedDiscarded ending = 12 // the message was cancelled, or dropped as a dead letter
	endedTooLate   ending = 13 // the broker found the message too old to start; the attempt does not count
	endedFiltered  ending = 14 // the message was skipped because it does not match a changed filter
	endedStalled   ending = 15 // the broker revoked the lease of a stalled holder; the receipt is invalid

	endedSuspended ending = 16 // the job waits for one of its steps; the attempt does not count
	// Like endedExpired, but the holder was absent or shutting down. It needs format version 7.
	endedAbandoned ending = 20

	// These two values refine endedDiscarded. They exist only in memory; see stored.
	endedCancelled ending = 21
	endedRemoved   ending = 22 // a dead letter that was dropped, or that reached its group's age limit
)

// stored returns the value that stands for x in a snapshot's MESSAGE row and in the hash.
func (x ending) stored() ending {
	if x == endedCancelled || x == endedRemoved {
		return endedDiscarded
	}
	return x
}

// byHolder reports whether the holder ended the lease with a change request. It is also true for most endings that
// finish a message, so callers test for those first.
func (x ending) byHolder() bool {
	return x == endedReleased || x >= endedRenewZero && x != endedStalled && x != endedAbandoned
}

// byTime reports whether the lease ran out, so that a late ack of its holder is still accepted.
func (x ending) byTime() bool { return x == endedExpired || x == endedAbandoned }

// revoked reports whether the broker or an operator took the lease away. The former holder cannot reclaim it.
func (x ending) revoked() bool { return x == endedRevoked || x == endedStalled }

// entry is the state of one message in one cursor, from its first grant until it is finished. It takes 64 bytes and
// contains no pointers.
type entry struct {
	offset uint64
	token  uint64 // fencing token of the latest grant
	// atMs is when the lease ends if the message is leased, and when the message becomes ready if it is requeued.
	atMs int64
	// sinceMs is when the message entered its state: when it was granted, when its lease ended, or when it finished.
	sinceMs int64
	cursor  uint32
	// holder is the slot of the session that holds the lease. It is valid only while the message is leased.
	holder uint32
	// next and prev link the entry into one list: its holder's leases, the ready list of its cursor or key, or its
	// subscription's dead letters.
	next, prev uint32
	attempts   uint16 // number of grants; saturates
	ordinal    uint16 // ordinal of the latest change to the latest lease
	renewals   uint16 // renewals of the latest lease
	unseen     uint16 // grants that do not count as attempts; saturates
	failures   uint8  // saturates, as do expiries and losses
	expiries   uint8
	losses     uint8
	state      state
	ending     ending
	published  bool // the dead letter was copied to the dead-letter topic
	hasNote    bool // Table.notes has a row for the message; derived
	// ready has two meanings. For a requeued message, it is derived and says that the message is indexed as
	// deliverable. For a leased message, it says that the holder has shortened the lease, so the message becomes ready
	// without delay when the lease expires.
	ready bool
}

// finishedWithoutAck reports whether a finished entry was cancelled, dropped, filtered out or unreadable.
func (e *entry) finishedWithoutAck() bool {
	return e.ending == endedDiscarded || e.ending.mark() != 0
}

// cancelled reports whether the message was cancelled while leased, and its holder has not ended the lease yet.
func (e *entry) cancelled() bool { return e.state == leased && e.ending == endedCancelled }

// inPlace reports whether a requeued message keeps its place in the queue, so that it is delivered before messages with
// higher offsets.
func (e *entry) inPlace() bool { return e.state == requeued && e.ending == endedUnseen }

// retried reports whether a requeued message is a retried dead letter that no handler has started since. Such a message
// has a note about earlier attempts, but none of its attempts counts.
func (e *entry) retried() bool { return e.inPlace() && e.hasNote && e.countedAttempts() == 0 }

// releasedWithoutDelay reports whether a requeued message was ready as soon as its lease ended, and joined the end of a
// ready list.
func (e *entry) releasedWithoutDelay() bool {
	return e.state == requeued && !e.inPlace() && e.atMs <= e.sinceMs
}

// isShortenedBy reports whether moving the end of the lease to atMs cuts at least a fifth of its length. The margin is
// needed because a client that wants to keep a lease unchanged asks for slightly less than remains: it measures from
// before the grant.
func (e *entry) isShortenedBy(atMs int64) bool { return 5*(e.atMs-atMs) >= max(e.atMs-e.sinceMs, 1) }

// countedAttempts returns the number of grants in which a handler may have started the message.
func (e *entry) countedAttempts() uint16 { return e.attempts - min(e.attempts, e.unseen) }

// uncountGrant makes the latest grant not count as an attempt.
func (e *entry) uncountGrant() {
	if e.attempts < 65535 { // once attempts has saturated, the true number of grants is unknown
		bump16(&e.unseen)
	}
}

func bump8(v *uint8) {
	if *v < 255 {
		*v++
	}
}

func bump16(v *uint16) {
	if *v < 65535 {
		*v++
	}
}

// list is a doubly linked list of entries. Links are slab indexes, and 0 means none.
type list struct {
	head, tail, count uint32
}

func (l *list) push(entries *slab.Slab[entry], i uint32) {
	e := entries.Mut(i)
	e.prev, e.next = l.tail, 0
	if l.tail != 0 {
		entries.Mut(l.tail).next = i
	} else {
		l.head = i
	}
	l.tail = i
	l.count++
}

func (l *list) unlink(entries *slab.Slab[entry], i uint32) {
	e := entries.Mut(i)
	if e.prev != 0 {
		entries.Mut(e.prev).next = e.next
	} else {
		l.head = e.next
	}
	if e.next != 0 {
		entries.Mut(e.next).prev = e.prev
	} else {
		l.tail = e.prev
	}
	e.prev, e.next = 0, 0
	l.count--
}

// audit checks the links, count and tail of l, and that belongs is true for each of its entries.
func (l *list) audit(entries *slab.Slab[entry], belongs func(e *entry) bool) error {
	n, last := uint32(0), uint32(0)
	for i := l.head; i != 0 && n <= l.count; i = entries.At(i).next {
		e := entries.At(i)
		if e.prev != last || !belongs(e) {
			return fmt.Errorf("offset %d, linked after entry %d, is on the wrong list or has a wrong link",
				e.offset, e.prev)
		}
		n, last = n+1, i
	}
	if n != l.count || last != l.tail {
		return fmt.Errorf("a list has %d entries, with counter %d; it ends at entry %d, with tail %d",
			n, l.count, last, l.tail)
	}
	return nil
}
