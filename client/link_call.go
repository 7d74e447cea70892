package client

import (
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

type callState uint8

const (
	callIdle     callState = iota // belongs to the caller alone
	callQueued                    // in one of the link's lists
	callInFlight                  // in the link's pending map
	callDeferred                  // in the link's deferred list, waiting to be retried or queued behind a retry
	callFinished                  // answered or failed, and about to be returned to its owner
)

// call is one request and its answer. The owner gets it from link.newCall, fills it in and submits it. An answer or the
// loss of the connection finishes it. The owner then reads the result and calls link.free.
//
// If the owner's context ends while the call is in flight, the owner abandons it. The link then owns the call, and
// frees it when it finishes.
type call struct {
	// Set by the owner before submit.
	header protocol.Header // the opcode and flags; take sets the rest
	frame  *frame
	answer protocol.Body // receives the decoded body if the status is OK or EMPTY; may be nil
	// notify, if set, is called instead of signalling done when the call finishes. It runs on the reader or on the
	// goroutine that fails the call, and must not block.
	notify func(*call)
	// orphan, if set, is called on the reader when an abandoned call is answered with OK. It must not block.
	orphan func(*call)
	// retryFor is how long a SEND is retried after its first transmission. 0 means no retries.
	retryFor time.Duration
	// maxOffline is how long the call waits for a connection. 0 means as long as its owner waits. Once a retryable SEND
	// has been transmitted, retryFor applies instead.
	maxOffline time.Duration
	// first puts the call at the front of its list.
	first bool
	// awaited means that the owner calls wait directly after submit, so it can borrow the connection (link_lone.go).
	awaited bool
	// sharesWrite means that submit does not wake the writer, so that the owner's next call can be in the same write.
	// The owner must call link.wakeWriter afterwards.
	sharesWrite bool
	// version3Bytes is the length of the frame's end that needs version 3 of the protocol. An older broker does not get
	// it.
	version3Bytes int
	// hasBlocks means that the frame is a SEND with blocks, which is unpacked for a broker that takes none.
	hasBlocks bool
	// borrowed is the connection that submit has borrowed for wait.
	borrowed *conn
	// lookups is the semaphore of which the call holds a slot, or nil.
	lookups chan struct{}
	// onFinish, if set, is called when the call finishes, before its owner is woken. It is not called if notify is. It
	// may take a lock, but must not otherwise block.
	onFinish func(*call)

	// answeredUpTo is the protocol.SendRequest.Sequence of a SEND. The producer's window sets it before submit.
	answeredUpTo uint64

	// These fields belong to the producer's window, and its lock guards them.
	number       uint64    // the sequence number of its first message; 0 if it is not in the window
	enteredAt    time.Time // set only with ProducerOptions.FailFast
	older, newer *call

	// Guarded by link.mu until finished.
	state        callState
	abandoned    bool
	lone         bool // it is small and awaited, and nothing was unanswered when it was sent
	sent         bool // its bytes may have reached a broker
	repeated     bool // it is repeatable, and was queued again because its connection was lost
	prev, next   *call
	turn         uint64    // its position in the order of submission
	retryUntil   time.Time // set at the first transmission
	offlineSince time.Time // when it was submitted, if there was no connection then
	lastErr      error     // why its latest attempt failed
	doubt        bool      // an earlier attempt may have taken effect
	ownerGone    bool      // its owner gave up while its answer was being processed, so it is not retried

	// The result.
	sentAt     time.Time // when its latest transmission began
	arrivedAt  time.Time // when its answer was read; POP only
	proof      time.Time // a time known to precede the answer; POP only
	awakeSince time.Time // see awake.since; POP only
	status     protocol.Status
	body       []byte // set if Opcode.AnswerAliasesFrame and the caller decodes the answer
	err        error

	done chan struct{} // signals that the call has finished

	send protocol.SendAnswer // the answer to a SEND; its slice is reused
}

func (c *call) op() protocol.Opcode { return c.header.Opcode }

// callList is an intrusive doubly linked queue of calls, so that a call can be removed from the middle.
type callList struct{ first, last *call }

func (l *callList) empty() bool { return l.first == nil }

func (l *callList) pushBack(c *call) {
	c.prev, c.next = l.last, nil
	if l.last == nil {
		l.first = c
	} else {
		l.last.next = c
	}
	l.last = c
}

func (l *callList) pushFront(c *call) {
	c.prev, c.next = nil, l.first
	if l.first == nil {
		l.last = c
	} else {
		l.first.prev = c
	}
	l.first = c
}

func (l *callList) remove(c *call) {
	if c.prev == nil {
		l.first = c.next
	} else {
		c.prev.next = c.next
	}
	if c.next == nil {
		l.last = c.prev
	} else {
		c.next.prev = c.prev
	}
	c.prev, c.next = nil, nil
}

// frame holds the bytes of one request, including its header. It is reference counted: the call holds one reference,
// and the writer holds another during a write. Releasing the last one returns the buffer to its pool. The bytes do not
// change between submit and the end of the call, except that take rewrites the header, one field of a SEND and the
// end of a POP, while no writer has the frame.
type frame struct {
	b    []byte
	refs atomic.Int32
}

// Buffers are pooled in size classes of 2^n bytes. Larger ones are left to the garbage collector.
const (
	minFrameClass = 9
	maxFrameClass = 21
)

var framePools [maxFrameClass + 1]sync.Pool

// newFrame returns a frame with a header and a capacity of at least room bytes. The frame can grow beyond that.
func newFrame(op protocol.Opcode, flags protocol.Flags, room int) *frame {
	f := emptyFrame(room)
	f.b = protocol.BeginFrame(f.b, protocol.Header{Opcode: op, Flags: flags})
	return f
}

func emptyFrame(room int) *frame {
	class := max(bits.Len(uint(max(room, 1)-1)), minFrameClass)
	if class > maxFrameClass {
		f := &frame{b: make([]byte, 0, room)}
		f.refs.Store(1)
		return f
	}
	f, _ := framePools[class].Get().(*frame)
	if f == nil {
		f = &frame{b: make([]byte, 0, 1<<class)}
	}
	f.b = f.b[:0]
	f.refs.Store(1)
	return f
}

func (f *frame) retain() { f.refs.Add(1) }

func (f *frame) release() {
	if f.refs.Add(-1) > 0 {
		return
	}
	if class := bits.Len(uint(cap(f.b))) - 1; class >= minFrameClass && class <= maxFrameClass {
		framePools[class].Put(f)
	}
}

// copied returns a new frame with the same bytes.
func (f *frame) copied() *frame {
	c := emptyFrame(len(f.b))
	c.b = append(c.b, f.b...)
	return c
}
