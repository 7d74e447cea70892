// Package waitlist keeps the pops that wait for jobs, and decides when and in which order they are tried again. It knows
// neither jobs nor the log. It tries and answers a pop through its [Env].
//
// Each subscription has a line of pops. An event that may give them a job marks the subscription (wake.go), and the next
// call of [List.Serve] tries its line (serve.go). A pop that cannot take any job leaves the line, so that new jobs cost
// nothing for it, and returns when its session or its connection (output.go) has room again.
//
// These invariants hold:
//
//  1. A pop is answered at most once, and has left the list by then.
//  2. A needless wake-up costs one attempt, and decides nothing.
//  3. Serve and Expire answer a pop as empty only after an attempt has found nothing, or if its session may be dead.
//
// The caller must hold the journal lock, except for [List.HasPops]. Subscriptions and sessions are named by their slots.
package waitlist

import (
	"iter"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker/internal/holdup"
	"github.com/leasemq/leasemq/internal/container/timingwheel"
)

// Env is what the list needs from the broker. Its methods may wake subscriptions, but must not add or remove pops.
type Env[P any] interface {
	// Try grants p what it can have now. expired says that its await time is over. cost is the work of an attempt that has
	// decided p, in jobs.
	Try(p P, nowMs int64, expired bool) (outcome Outcome, cost int)
	// Answer sends the answer that Try has decided.
	Answer(p P)
	// AnswerEmpty answers p without jobs.
	AnswerEmpty(p P)

	// MayHaveJobs reports whether a queue, which may be AnyQueue, may have a ready job for a subscription.
	MayHaveJobs(sub uint32, queue int) bool
	// RateTurns lists the subscriptions that share a rate with sub, including sub, in the order in which they get its next
	// starts. It is empty if they need not take turns now. The list may modify the result.
	RateTurns(sub uint32, nowMs int64) []uint32
	// IsSilent reports whether a session has given no sign of life since sinceMs, and for half its timeout.
	IsSilent(session uint32, sinceMs, nowMs int64) bool
	// IsReading reports whether the client of p is known to read its output.
	IsReading(p P) bool
	// WakeEnded wakes the subscriptions whose reasons have ended without an event. Serve calls it before each line.
	WakeEnded(nowMs int64)
}

// Pop is a pointer to a struct that embeds an Entry.
type Pop[P any] interface{ entry() *Entry[P] }

// AnyQueue is the queue of a pop that reads all queues of its topic.
const AnyQueue = -1

// Terms say what a pop waits for.
type Terms struct {
	Sub, Session uint32
	Queue        int           // the only queue that a PULL reads, or AnyQueue
	Repeats      bool          // it asks for an earlier answer again
	AwaitMs      int64         // 0 if it waits only until it can be decided
	DueMs        int64         // lease clock at which its await time ends
	Began        time.Duration // orders the pops of a connection
}

// isOrdinary reports whether the pop competes for the same jobs as the others in its line.
func (t *Terms) isOrdinary() bool { return t.Queue == AnyQueue && !t.Repeats }

// Place says where a pop waits.
type Place uint8

// The values of Place.
const (
	InLine     Place = iota // each wake-up of its subscription tries it
	ForOutput               // its client may not be reading
	ForSession              // its session is at its lease limit or runs a suspect
	places
)

// Entry is the part of a pop that belongs to the list. The zero value is not waiting.
type Entry[P any] struct {
	pop   P
	conn  *Conn[P]
	terms Terms

	prev, next *Entry[P]
	id         uint32 // index in List.byID, and id of its timer; 0 if it is not waiting
	place      Place
	inSession  int // index in List.bySession
	inConn     int // index in Conn.pops
}

func (e *Entry[P]) entry() *Entry[P] { return e }

// IsWaiting reports whether the pop is in a list.
func (e *Entry[P]) IsWaiting() bool { return e.id != 0 }

// Place returns where a waiting pop waits.
func (e *Entry[P]) Place() Place { return e.place }

// chain is a doubly linked list of pops, oldest first.
type chain[P any] struct{ head, tail *Entry[P] }

func (c *chain[P]) push(e *Entry[P]) {
	e.prev, e.next = c.tail, nil
	if c.tail != nil {
		c.tail.next = e
	} else {
		c.head = e
	}
	c.tail = e
}

func (c *chain[P]) unlink(e *Entry[P]) {
	if e.prev != nil {
		e.prev.next = e.next
	} else {
		c.head = e.next
	}
	if e.next != nil {
		e.next.prev = e.prev
	} else {
		c.tail = e.prev
	}
	e.prev, e.next = nil, nil
}

// subscription has the waiting pops of one subscription.
type subscription[P any] struct {
	pops    [places]chain[P]
	overdue int // pops with an AwaitMs of 0

	lostMs  int64 // see NoteLoss
	doubtMs int64 // until then the newest pop is served first

	woken   bool       // it is in List.woken
	linedUp bool       // Serve reaches it in its turn under a rate
	parked  holdup.Set // the reasons under which it is in List.parked
}

// List has the waiting pops of a broker.
type List[P Pop[P]] struct {
	env       Env[P]
	bySub     []subscription[P]
	bySession [][]P
	byID      []*Entry[P] // the wheel has no id 0
	freeIDs   []uint32
	wheel     *timingwheel.Wheel
	count     int
	published atomic.Int64 // count, for readers without the lock

	woken     []uint32     // subscriptions whose lines Serve must try, the last one first
	parked    [32][]uint32 // by bit of a reason: the subscriptions that wait for its end, oldest first
	parkedFor holdup.Set   // the reasons that have such subscriptions
	fullConns int
}

// New returns an empty list.
func New[P Pop[P]](env Env[P]) *List[P] {
	return &List[P]{env: env, byID: make([]*Entry[P], 1), wheel: timingwheel.New(0)}
}

// AddSubscription begins to use a slot. The pops of its previous subscription must have been removed.
func (l *List[P]) AddSubscription(sub uint32) {
	for len(l.bySub) <= int(sub) {
		l.bySub = append(l.bySub, subscription[P]{})
	}
	l.bySub[sub].lostMs, l.bySub[sub].doubtMs = 0, 0
}

// AddSession begins to use a slot. The pops of its previous session must have been removed.
func (l *List[P]) AddSession(session uint32) {
	for len(l.bySession) <= int(session) {
		l.bySession = append(l.bySession, nil)
	}
	l.bySession[session] = nil
}

// Add puts a pop of the connection c at the end of its line. It does not wake the subscription.
func (l *List[P]) Add(p P, c *Conn[P], terms Terms) {
	e := p.entry()
	*e = Entry[P]{pop: p, conn: c, terms: terms, inSession: len(l.bySession[terms.Session]), inConn: len(c.pops)}
	if n := len(l.freeIDs); n > 0 {
		e.id, l.freeIDs = l.freeIDs[n-1], l.freeIDs[:n-1]
		l.byID[e.id] = e
	} else {
		e.id, l.byID = uint32(len(l.byID)), append(l.byID, e)
	}
	l.count++
	l.Publish() // must precede the caller's next read of the stable position, or a flush could miss p
	l.wheel.Schedule(e.id, terms.DueMs)
	s := &l.bySub[terms.Sub]
	s.pops[InLine].push(e)
	if terms.AwaitMs == 0 {
		s.overdue++
	}
	l.bySession[terms.Session] = append(l.bySession[terms.Session], p)
	c.pops = append(c.pops, p)
}

// Remove takes a waiting pop out of the list, without answering it.
func (l *List[P]) Remove(p P) {
	e := p.entry()
	l.wheel.Cancel(e.id)
	l.byID[e.id], l.freeIDs = nil, append(l.freeIDs, e.id)
	l.count--
	s := &l.bySub[e.terms.Sub]
	s.pops[e.place].unlink(e)
	if e.terms.AwaitMs == 0 {
		s.overdue--
	}
	swapRemove(&l.bySession[e.terms.Session], e.inSession).entry().inSession = e.inSession
	swapRemove(&e.conn.pops, e.inConn).entry().inConn = e.inConn
	e.id = 0
}

// swapRemove replaces the element i by the last one, which it returns.
func swapRemove[P any](list *[]P, i int) (moved P) {
	last := len(*list) - 1
	moved = (*list)[last]
	(*list)[i] = moved
	clear((*list)[last:])
	*list = (*list)[:last]
	return moved
}

// move puts a waiting pop at the end of another place.
func (l *List[P]) move(e *Entry[P], to Place) {
	pops := &l.bySub[e.terms.Sub].pops
	pops[e.place].unlink(e)
	pops[to].push(e)
	e.place = to
}

// Len returns the number of waiting pops.
func (l *List[P]) Len() int { return l.count }

// Publish shows the current number of pops to HasPops.
func (l *List[P]) Publish() { l.published.Store(int64(l.count)) }

// HasPops reports whether any pop waited at the latest call of Add or Publish. It needs no lock.
func (l *List[P]) HasPops() bool { return l.published.Load() > 0 }

// NextTimer returns a lower bound of the time at which Expire has work. ok is false if no timer is set.
func (l *List[P]) NextTimer() (atMs int64, ok bool) { return l.wheel.Next() }

// HasLine reports whether a pop of a subscription is InLine.
func (l *List[P]) HasLine(sub uint32) bool { return l.bySub[sub].pops[InLine].head != nil }

// All yields the waiting pops. The caller may remove them meanwhile.
func (l *List[P]) All() iter.Seq[P] {
	return func(yield func(P) bool) {
		for _, e := range l.byID {
			if e != nil && !yield(e.pop) {
				return
			}
		}
	}
}

// OfSession returns the waiting pops of a session. Add and Remove modify the result.
func (l *List[P]) OfSession(session uint32) []P { return l.bySession[session] }

// OfSubscription returns a new list of the waiting pops of a subscription.
func (l *List[P]) OfSubscription(sub uint32) (pops []P) {
	for _, c := range l.bySub[sub].pops {
		for e := c.head; e != nil; e = e.next {
			pops = append(pops, e.pop)
		}
	}
	return pops
}
