package broker

import (
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Answers to pops are large, and their leases run from the grant on. So messages are granted only when they can be sent
// soon: while popOutput bytes of such answers are on their way to a connection, its pops are held back. They wait like
// those that find nothing, and are looked at again when the system has taken enough of the output. A pop that merely
// waits counts for nothing here.
//
// While all connections together hold much, each has about one answer on its way, whose size grows with what the client
// has read. So a crowd that does not read costs little time and memory, and gets few leases.

// popOutput is how many bytes of answers to pops may be on their way to a connection; one answer always may. It is no
// more than what the front buffers before it stops to read requests.
const popOutput = 4 << 20

// While much is unread, an answer has one in takenShare of the bytes that its client has taken, or leastAnswer bytes.
const (
	takenShare  = 8
	leastAnswer = 64 << 10
)

// output is what is known of the answers to pops that are on their way to a connection.
type output struct {
	// granted is their bytes, from the grant until the loop has seen that the system took them.
	granted atomic.Int64
	// taken is the bytes of all that the system has taken, and still says that it took none between the last two ticks
	// that looked at it while pops were held back. The loop writes them.
	taken atomic.Int64
	still atomic.Bool

	// Its loop owns these.
	handed      int  // bytes of granted that the front has been given
	watched     bool // it is in Loop.full or Loop.still
	takenAtTick int64
	movedAt     time.Duration // of the last tick that found taken changed, on the monotonic clock

	// The section owns these.
	full     bool                     // a pop is held back, and the loop knows that
	aside    bool                     // some of them are set aside
	heldBack map[uint32]time.Duration // by the slot of their subscription: when the oldest pop began that is held back
}

// congested tells whether all connections together hold much that is unread, or soon will.
func (c *connState) congested() bool { return c.peer.Congested(int(c.loop.e.unencoded.Load())) }

// congestedBytes is the most bytes of messages that one answer to c has while much is unread.
func (c *connState) congestedBytes() int {
	return int(min(max(c.output.taken.Load()/takenShare, leastAnswer), protocol.MaxPopBytes))
}

// roomFor is how many of n bytes the next answer to a pop may have; 0: none may be granted.
func (c *connState) roomFor(n int) int {
	granted := int(c.output.granted.Load())
	if !c.congested() {
		if granted == 0 || granted+n <= popOutput {
			return n
		}
	} else if most := c.congestedBytes(); granted < most/2 {
		return min(n, most)
	}
	return 0
}

// give grants w what it can have now, if its answer can be sent soon.
func (e *section) give(w *waiter, nowMs int64) popOutcome {
	w.maxBytes = w.conn.roomFor(w.askedBytes)
	if w.maxBytes == 0 && e.sessRun[w.sessSlot].id == w.session && e.subRun[w.sub].id == w.subID {
		e.holdBack(w)
		return popHeldBack
	}
	outcome := e.tryPop(w, nowMs)
	if outcome == popGranted {
		w.output = protocol.HeaderBytes + protocol.PopAnswerHeadBytes(len(w.result.rows), 0)
		for i := range w.result.rows {
			w.output += codec.Padded(int(w.result.rows[i].size))
		}
		w.conn.output.granted.Add(int64(w.output))
	}
	return outcome
}

// ungrant takes the answer of w out of the count: it is not sent.
func (w *waiter) ungrant() {
	w.conn.output.granted.Add(-int64(w.output))
	w.output = 0
}

// handed notes that the front was given the answer to a pop, of n counted bytes.
func (l *Loop) handed(c *connState, n int) {
	c.output.handed += n
	if n > 0 && c.output.watched {
		l.wake() // the front writes before that
	}
}

// look takes what the system has taken out of the count.
func (c *connState) look() {
	o := &c.output
	if o.handed == 0 {
		return
	}
	if taken := o.handed - c.peer.Unsent(); taken > 0 {
		o.handed -= taken
		o.taken.Add(int64(taken))
		o.still.Store(false)
		o.granted.Add(-int64(taken))
	}
}

// keep counts n bytes more, or fewer, of answers to c that are not in its output yet, as memory that all connections
// share.
func (c *connState) keep(n int) {
	c.kept += n
	c.peer.Keep(n)
}

// keep counts n bytes for the answer of w while a worker makes it.
func (w *waiter) keep(n int) {
	if n != w.kept {
		w.conn.keep(n - w.kept)
		w.kept = n
	}
}

// dropParked frees large answers that wait for the log and that nobody can get.
func (l *Loop) dropParked(c *connState) {
	if c.kept < ownBytes {
		return
	}
	for i := l.parked.head; i < len(l.parked.items); i++ {
		if a := &l.parked.items[i]; a.conn == c && a.chunk == nil {
			a.frame = nil
		}
	}
}
