package client

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// windowMessages is how many sequence numbers of a producer the broker remembers. It answers an older number with
// SEQ_TOO_OLD, whether or not that message was stored.
const windowMessages = 65_536

// window assigns sequence numbers to a producer's messages, starting at 1. A retried message keeps its number, by which
// the broker recognizes it. The window therefore assigns no number that would push an unanswered one out of the
// broker's memory.
//
// Numbers are assigned when a request is submitted, not when its messages are accepted. They thus increase in the order
// of sending, and a lane that is still gathering does not hold back the window for the others.
//
// A call that has left the window is never sent again, whether it was answered or given up. Each request therefore
// tells the broker that it can forget the numbers below the oldest call (protocol.FeatureAnswered).
//
// Invariants:
//
//  1. The list from oldest to newest contains the calls that are numbered and unfinished, sorted by their first number.
//  2. The range from the first number of the oldest call to last, plus the reserved numbers, spans at most
//     windowMessages.
//
// mu is the producer's async.mu, because SendAsync reserves room in both at once.
type window struct {
	mu             *sync.Mutex
	last           uint64 // the highest number assigned
	reserved       int    // numbers reserved for messages that are not submitted yet
	oldest, newest *call
	waiters        line
}

// newProducerID returns a random id. It is never 0, which means that there is no producer id.
func newProducerID() uint64 {
	var b [8]byte
	for {
		rand.Read(b[:])
		if id := binary.LittleEndian.Uint64(b[:]); id != 0 {
			return id
		}
	}
}

func (w *window) fits(n int) bool {
	used := w.reserved
	if w.oldest != nil {
		used += int(w.last - w.oldest.number + 1)
	}
	return used+n <= windowMessages
}

// reserve waits until n numbers are available and reserves them. It releases mu while it waits.
func (w *window) reserve(ctx context.Context, n int) error {
	if len(w.waiters) == 0 && w.fits(n) {
		w.reserved += n
		return nil
	}
	if w.waiters.wait(ctx, w.mu, n) {
		return nil
	}
	w.admit() // later waiters may need fewer numbers
	return fmt.Errorf("leasemq: SEND: one of the last %d messages of this producer is unanswered: %w", windowMessages, ctx.Err())
}

// unreserve returns n reserved numbers that were not assigned.
func (w *window) unreserve(n int) {
	w.reserved -= n
	w.admit()
}

// enter assigns n reserved numbers to the messages of c, and adds c to the window.
func (w *window) enter(c *call, n int) {
	w.reserved -= n
	c.number = w.last + 1
	w.last += uint64(n)
	c.older = w.newest
	if w.newest == nil {
		w.oldest = c
	} else {
		w.newest.newer = c
	}
	w.newest = c
	c.answeredUpTo = w.oldest.number - 1
}

// leave removes a finished call from the window. It does nothing if c is not in the window.
func (w *window) leave(c *call) {
	if c.number == 0 {
		return
	}
	if c.older == nil {
		w.oldest = c.newer
	} else {
		c.older.newer = c.newer
	}
	if c.newer == nil {
		w.newest = c.older
	} else {
		c.newer.older = c.older
	}
	c.number, c.older, c.newer = 0, nil, nil
	w.admit()
}

func (w *window) admit() {
	for n, ok := w.waiters.next(); ok && w.fits(n); n, ok = w.waiters.next() {
		w.reserved += n
		w.waiters.letIn()
	}
}

// number waits for room in the window, and numbers the n messages of c, whose entries begin at the offset entriesAt.
func (p *Producer) number(ctx context.Context, c *call, entriesAt, n int) error {
	if !p.hasWindow() {
		return nil
	}
	w := &p.window
	w.mu.Lock()
	if err := w.reserve(ctx, n); err != nil {
		w.mu.Unlock()
		return err
	}
	p.enterWindow(c, n)
	first := c.number
	w.mu.Unlock()
	if p.id != 0 {
		putNumbers(c.frame.b[entriesAt:], p.id, first)
	}
	return nil
}

// hasWindow reports whether the producer tracks its unanswered requests, for their numbers or for their age.
func (p *Producer) hasWindow() bool { return p.id != 0 || p.failFast }

// enterWindow adds c, for whose n messages numbers are reserved, to the window. The caller holds its lock.
func (p *Producer) enterWindow(c *call, n int) {
	p.window.enter(c, n)
	if p.id == 0 {
		c.answeredUpTo = 0
	}
	if p.failFast {
		c.enteredAt = time.Now()
	}
}

// overloadShare is the part of a send's time, a third, for which earlier sends may have waited. At twice the broker's
// capacity, the queue is by then twice that long, so the last send that is admitted still has a third of its time to spare.
const overloadShare = 3

// checkOverload implements ProducerOptions.FailFast. A request whose caller has given up still counts, because it stays
// in the broker's queue.
func (p *Producer) checkOverload(ctx context.Context) error {
	if !p.failFast {
		return nil
	}
	deadline, ok := ctx.Deadline()
	if !ok {
		return nil
	}
	w := &p.window
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.oldest == nil {
		return nil
	}
	waited, left := time.Since(w.oldest.enteredAt), time.Until(deadline)
	if left <= 0 || waited < left/overloadShare { // an ended context has its own error
		return nil
	}
	return fmt.Errorf("%w: the message was not sent, because it has %v left and an earlier send has been unanswered for %v",
		ErrOverloaded, left.Round(time.Millisecond), waited.Round(time.Millisecond))
}

// leave takes the lock and removes a synchronous call from the window.
func (p *Producer) leave(c *call) {
	if c.number == 0 {
		return
	}
	p.window.mu.Lock()
	p.window.leave(c)
	p.window.mu.Unlock()
}

// These constants locate the producer id and the sequence number in an encoded codec.Message.
const (
	messageFlagsAt     = 1
	messageDelayedFlag = 1
	producerAt         = 16 // after the lengths; the sequence number follows it
	deliverAtBytes     = 8  // precedes the producer id in a delayed message
)

// putNumbers writes consecutive sequence numbers, starting at first, into the encoded entries of a SEND. It also writes
// the id of their producer, because another producer may have encoded the entries.
func putNumbers(entries []byte, producer, first uint64) {
	for len(entries) > 0 {
		end := entryPrefixBytes + int(binary.LittleEndian.Uint32(entries))
		message := entries[entryPrefixBytes:end]
		entries = entries[end:]
		if codec.IsBlock(message) {
			first += uint64(codec.NumberBlock(message, producer, first))
			continue
		}
		place := producerAt
		if message[messageFlagsAt]&messageDelayedFlag != 0 {
			place += deliverAtBytes
		}
		binary.LittleEndian.PutUint64(message[place:], producer)
		binary.LittleEndian.PutUint64(message[place+8:], first)
		first++
	}
}

// answeredAt is the offset of protocol.SendRequest.Sequence in a frame, after the queue and the producer id.
const answeredAt = protocol.HeaderBytes + 4 + 8

// putAnswered writes answeredUpTo into the frame of the SEND c.
func (c *call) putAnswered() {
	if len(c.frame.b) < answeredAt+8 {
		return // the broker will refuse the request
	}
	binary.LittleEndian.PutUint64(c.frame.b[answeredAt:], c.answeredUpTo)
}

// line is a FIFO queue of callers that wait for room in a limited resource. The resource's lock guards it, and the
// resource admits waiters when room becomes free.
type line []*lineWaiter

type lineWaiter struct {
	size int
	room chan struct{} // closed when the waiter has been given its room
}

// wait joins the end of the line and waits for size units of room, with mu released. It returns false if ctx ends
// first.
func (l *line) wait(ctx context.Context, mu *sync.Mutex, size int) bool {
	w := &lineWaiter{size: size, room: make(chan struct{})}
	*l = append(*l, w)
	mu.Unlock()
	select {
	case <-w.room:
		mu.Lock()
		return true
	case <-ctx.Done():
	}
	mu.Lock()
	for i, other := range *l {
		if other == w {
			*l = append((*l)[:i], (*l)[i+1:]...)
			return false
		}
	}
	return true // the waiter was admitted just as ctx ended
}

// next returns how much room the first waiter needs.
func (l line) next() (size int, ok bool) {
	if len(l) == 0 {
		return 0, false
	}
	return l[0].size, true
}

// letIn wakes and removes the first waiter. The caller has reserved its room.
func (l *line) letIn() {
	close((*l)[0].room)
	*l = (*l)[1:]
}
