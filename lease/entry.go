package lease

// state of a message that the table keeps. Ready is not a state of its own: a waiting message is ready once the lease
// clock has reached its time. No record says so: the stamp of the record that grants it again shows that it had.
type state uint8

const (
	leased  state = 1
	waiting state = 2
	settled state = 3 // ahead of the cursor: see settledMessage for those that it has passed
	dead    state = 4 // see dead.go
	// published is dead in a snapshot, of a dead letter with this mark.
	published state = 5
)

// ending says how the newest lease of a message ended that has none; it decides what its receipt may still do.
type ending uint8

const (
	endedExpired    ending = 1 // by time: a late ack of its holder still settles
	endedReleased   ending = 2 // by its holder, in a snapshot that does not say by which change: the receipt is void
	endedSession    ending = 3 // with its session: the receipt is void
	endedTaken      ending = 5 // by the broker, before its holder had heard of it, or by somebody: the receipt is void
	endedUnreadable ending = 4 // its bytes are damaged: the message was passed, and no receipt settled it
	endedDropped    ending = 6 // retention removed the message before anybody settled it

	// By its holder, with a change of this cause.
	endedGivenBack ending = 7 // RENEW with no time
	endedFailed    ending = 8
	endedPostponed ending = 9
	// The grant does not count: nobody had begun with the message, which keeps its place. The receipt is void.
	endedUnseen    ending = 10
	endedRejected  ending = 11 // by its holder: it is in vain to try again
	endedDiscarded ending = 12 // somebody dropped or cancelled the message
	endedTooLate   ending = 13 // by the broker: the message was not worth it any more; the grant does not count
	endedFiltered  ending = 14 // it did not fit a filter that was changed meanwhile, and was passed
	endedStalled   ending = 15 // by the broker, since its holder got nowhere: the receipt is void

	// Like endedExpired, but its holder was absent. Since format version 7.
	endedAbandoned ending = 20

	// The two causes of endedDiscarded. They exist only in memory; see stored.
	endedCancelled ending = 21
	endedRemoved   ending = 22 // a dead letter that was dropped, or kept for as long as its group says
)

// stored returns the value that stands for x in a snapshot's MESSAGE row and in the hash.
func (x ending) stored() ending {
	if x == endedCancelled || x == endedRemoved {
		return endedDiscarded
	}
	return x
}

// byHolder tells whether the holder gave the message back.
func (x ending) byHolder() bool {
	return x == endedReleased || x >= endedGivenBack && x != endedStalled && x != endedAbandoned
}

// byTime reports whether the lease ran out, so that a late ack of its holder is still accepted.
func (x ending) byTime() bool { return x == endedExpired || x == endedAbandoned }

// byOthers tells whether somebody else has taken it, and it is not given back to its holder.
func (x ending) byOthers() bool { return x == endedTaken || x == endedStalled }

// entry is one message between first grant and settling, for one cursor. 64 bytes, no pointers.
type entry struct {
	offset uint64
	token  uint64 // of the newest grant
	// atMs is the end of the lease (leased) or when the message is visible again (waiting).
	atMs int64
	// sinceMs is when the newest grant was made (leased), ended (waiting), or when it was settled.
	sinceMs int64
	cursor  uint32
	// holder is the slot of the session that holds it; meaningful while leased.
	holder uint32
	// next and prev link the list that the entry is on: its holder's (leased), its cursor's ready list
	// (waiting and ready).
	next, prev uint32
	attempts   uint16 // grants, saturating
	ordinal    uint16 // of the newest change of the newest grant
	renewals   uint16 // of the newest grant
	unseen     uint16 // grants that do not count, saturating
	failures   uint8  // saturating, like the next two
	expiries   uint8
	losses     uint8
	state      state
	ending     ending
	published  bool // a dead letter that was copied to the topic of dead letters
	noted      bool // there is a note of it; derived
	// ready: a waiting message is on the ready list of its cursor, or among its unseen, which is derived. A leased one will
	// be as soon as its lease is over, since its holder has shortened that.
	ready bool
}

// passed tells whether a settled entry is one that no receipt has settled.
func (e *entry) passed() bool {
	return e.ending == endedDiscarded || e.ending.mark() != 0
}

// cancelled tells whether a lease is of a message that was cancelled, and whose holder has not answered yet.
func (e *entry) cancelled() bool { return e.state == leased && e.ending == endedCancelled }

// inPlace tells whether a waiting message has kept its place: it goes before those that come behind it in the queue.
func (e *entry) inPlace() bool { return e.state == waiting && e.ending == endedUnseen }

// retried tells whether a waiting message was a dead letter, and nobody has begun with it since: attempts were noted of
// it, and none counts.
func (e *entry) retried() bool { return e.inPlace() && e.noted && e.begun() == 0 }

// atOnce tells whether a waiting message was given back without a wait, behind those that came back before.
func (e *entry) atOnce() bool { return e.state == waiting && !e.inPlace() && e.atMs <= e.sinceMs }

// isShortenedBy tells whether the lease is much shorter if it ends at atMs: by a fifth. A client that asks for what is left, to
// keep a lease as it is, asks for a little less, since it counts from before the grant.
func (e *entry) isShortenedBy(atMs int64) bool { return 5*(e.atMs-atMs) >= max(e.atMs-e.sinceMs, 1) }

// begun is how often somebody may have begun with the message.
func (e *entry) begun() uint16 { return e.attempts - min(e.attempts, e.unseen) }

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

// list is a doubly linked list of entries by index.
type list struct {
	head, tail, count uint32
}

func (t *Table) push(l *list, i uint32) {
	e := t.entries.Mut(i)
	e.prev, e.next = l.tail, 0
	if l.tail != 0 {
		t.entries.Mut(l.tail).next = i
	} else {
		l.head = i
	}
	l.tail = i
	l.count++
}

func (t *Table) unlink(l *list, i uint32) {
	e := t.entries.Mut(i)
	if e.prev != 0 {
		t.entries.Mut(e.prev).next = e.next
	} else {
		l.head = e.next
	}
	if e.next != 0 {
		t.entries.Mut(e.next).prev = e.prev
	} else {
		l.tail = e.prev
	}
	e.prev, e.next = 0, 0
	l.count--
}
