package front

import (
	"math"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// The gate of an answer is the log position that must be stable before the answer is sent (docs/architecture.md, Log
// positions). If it already is, the answer goes straight into the connection's output buffer. Otherwise it waits,
// encoded, among the gated answers of its loop. Their gates never decrease, so progress of the log releases a prefix.
//
// The gate is normally the end of the log when the request was decided. That includes errors and EMPTY, which also
// reveal state. There are two exceptions. The OK of a HEARTBEAT has no gate. A pop whose messages were never delivered
// before waits only for the records of its session, its subscription and its group's rules. A crash may lose such a
// grant after the client has read it, and the receipt then proves the grant (lease/lost.go).

const (
	chunkBytes = 64 << 10
	// An answer of ownBytes or more is large: it gets its own buffer and waits for its connection's turn.
	ownBytes = 16 << 10
)

// chunk is a buffer that several small gated answers share.
type chunk struct {
	buf   []byte
	refs  int
	owner *gatedAnswers
}

type gatedAnswer struct {
	request.Call
	gate     uint64
	conn     *conn
	frame    []byte
	chunk    *chunk // nil if the frame has its own buffer
	output   int    // bytes that are counted in output.granted
	queuedMs int64  // the lease clock when the answer began to wait for its gate
	push     bool   // the frame answers no request
	released bool   // the answer has already waited for its gate

	afterPushes bool // the answer must not overtake pushes that are still queued
}

// gatedAnswers is the queue of a loop's answers that wait for the log. Only that loop uses it.
type gatedAnswers struct {
	items []gatedAnswer
	head  int
	chunk *chunk
	free  []*chunk
}

func (r *gatedAnswers) len() int { return len(r.items) - r.head }

// add queues a with a copy of its frame.
func (r *gatedAnswers) add(a gatedAnswer) {
	if n := len(r.items); n > r.head {
		a.gate = max(a.gate, r.items[n-1].gate)
	}
	if len(a.frame) >= ownBytes {
		a.frame = append([]byte(nil), a.frame...)
	} else {
		if r.chunk == nil || len(r.chunk.buf)+len(a.frame) > cap(r.chunk.buf) {
			r.chunk = r.newChunk()
		}
		c := r.chunk
		at := len(c.buf)
		c.buf = append(c.buf, a.frame...)
		c.refs++
		a.frame, a.chunk = c.buf[at:], c
	}
	if r.head > 1024 && r.head*2 > len(r.items) {
		n := copy(r.items, r.items[r.head:])
		clear(r.items[n:])
		r.items, r.head = r.items[:n], 0
	}
	r.items = append(r.items, a)
}

func (r *gatedAnswers) newChunk() *chunk {
	if n := len(r.free); n > 0 {
		c := r.free[n-1]
		r.free = r.free[:n-1]
		return c
	}
	return &chunk{buf: make([]byte, 0, chunkBytes), owner: r}
}

// pop removes the first answer. Its frame is valid until done is called.
func (r *gatedAnswers) pop() gatedAnswer {
	a := r.items[r.head]
	r.items[r.head] = gatedAnswer{}
	r.head++
	if r.head == len(r.items) {
		r.items, r.head = r.items[:0], 0
	}
	return a
}

func (a *gatedAnswer) done() {
	c := a.chunk
	if c == nil {
		return
	}
	if c.refs--; c.refs == 0 {
		c.buf = c.buf[:0]
		if r := c.owner; c != r.chunk && len(r.free) < 64 {
			r.free = append(r.free, c)
		}
	}
}

// appendAnswer appends the frame that answers a decided request.
func (l *Loop) appendAnswer(dst []byte, o *leader.Request) []byte {
	if o.Status != protocol.OK {
		return o.AppendAnswer(dst, o.Status, &o.Why)
	}
	at := len(dst)
	dst = protocol.BeginFrame(dst, protocol.Header{Opcode: o.Code, Flags: protocol.FlagAnswer, RequestID: o.ID})
	if o.Handler != nil && o.Handler.Answer != nil {
		dst = o.Handler.Answer(dst, o)
	} else {
		dst = append(dst, o.Body...)
	}
	protocol.EndFrame(dst, at)
	return dst
}

// deliver sends the frame out[at:], where out extends the connection's output buffer, or queues it until its gate is
// reached.
func (l *Loop) deliver(c *conn, out []byte, at int, a gatedAnswer) {
	passes := (a.push || a.afterPushes) && !a.released && l.gated.len() > 0 // see push
	switch {
	case l.front.mayLeave(&a) && !passes:
	case !l.front.HasFailed.Load():
		a.conn, a.frame, a.queuedMs = c, out[at:], l.front.Lease.Now()
		l.queue(a)
		return
	case a.push:
		return
	default: // the gate will never be reached
		status, why := protocol.Refusal(journal.ErrFailed)
		call := a.Call // a copy, so that a stays on the stack
		out = call.AppendAnswer(out[:at], status, &why)
	}
	c.peer.SetOut(out)
	l.made += len(out) - at
	if !a.push {
		l.end(c, &a.Call, out[at:])
	}
	l.handed(c, a.output)
}

// answer answers a request that has been decided.
func (l *Loop) answer(o *leader.Request) {
	if o.Deferred {
		return
	}
	if o.Pop != nil && o.Status == protocol.OK {
		l.finishPop(connOf(o), o.Pop)
		return
	}
	if o.Pop != nil {
		l.recycle(o.Pop)
	}
	c := connOf(o)
	if c.closed {
		l.endUnread(c, &o.Call, func() []byte { return l.appendAnswer(nil, o) })
		return
	}
	if o.Session != 0 {
		l.trackSession(c, o.Session)
	}
	out := c.peer.Room(protocol.HeaderBytes + len(o.Body))
	at := len(out)
	l.deliver(c, l.appendAnswer(out, o), at, gatedAnswer{Call: o.Call, gate: o.Gate})
}

// release sends the answers that may leave.
func (l *Loop) release() {
	failed := l.front.HasFailed.Load()
	for _, queue := range [...]*gatedAnswers{&l.heartbeats, &l.gated} {
		for queue.len() > 0 && (failed || l.front.mayLeave(&queue.items[queue.head])) && !l.outputBudgetSpent() {
			a := queue.pop()
			if a.released = true; failed {
				a.gate = math.MaxUint64 // it is answered with STORE_FAILED
			}
			l.frameReady(a)
		}
	}
	l.countPending()
}

// sendKept is deliver for a frame that is outside the output buffer and was counted by conn.keep.
func (l *Loop) sendKept(a *gatedAnswer) {
	if c := a.conn; !c.closed {
		c.keep(-len(a.frame))
		l.ageLeases(a)
		out := c.peer.Room(len(a.frame))
		l.deliver(c, append(out, a.frame...), len(out), gatedAnswer{Call: a.Call, gate: a.gate, output: a.output, push: a.push, released: a.released})
	} else if !a.push {
		l.endUnread(c, &a.Call, func() []byte { return a.frame })
	}
	a.done()
}

// push sends a frame that answers no request. A push can refer to messages in answers that are still queued, so it
// never overtakes them.
func (l *Loop) push(c *conn, code protocol.Opcode, body protocol.Body, gate uint64) {
	frame := body.Append(protocol.BeginFrame(nil, protocol.Header{Opcode: code, Flags: protocol.FlagPush}))
	protocol.EndFrame(frame, 0)
	c.keep(len(frame))
	l.frameReady(gatedAnswer{conn: c, frame: frame, gate: gate, push: true})
}

// Flush decides the requests of one network read under the journal lock and answers them.
func (l *Loop) Flush(p Peer) {
	// Detach the requests first, so that after a panic none is decided twice or after its bytes were reused. The
	// network server then closes the connection and continues with the next one.
	ops := l.ops
	l.ops = l.spare[:0]
	l.spare = ops
	defer l.returnReservations(ops)
	for len(ops) > 0 && connOf(ops[0]).peer != p { // left by a batch that was never flushed
		l.returnReservations(ops[:1])
		ops = ops[1:]
	}
	for done := 0; done < len(ops); {
		done += l.decideSome(ops[done:])
	}
	l.readAt, l.answerAt = 0, 0
	l.yieldToWriter(p, ops)
	for _, o := range ops {
		if o.Status == protocol.Draining {
			l.noteRefused(connOf(o))
		}
		l.answer(o)
		l.forget(o)
	}
	// The log may have advanced between the check of a gate and the queueing of its answer. Committed reads pending
	// after the log advances, so either it wakes this loop or this call sees the new position.
	l.release()
	if l.ready > 0 {
		l.wake()
	}
}

// returnReservations returns the log buffer space that was promised to undecided requests.
func (l *Loop) returnReservations(ops []*leader.Request) {
	for _, o := range ops {
		if o.Reserved > 0 {
			l.front.Journal.Return(o.Reserved)
			o.Reserved = 0
		}
	}
}

// keptBytes is the largest answer buffer that a request keeps for reuse.
const keptBytes = 64 << 10

// forget puts an answered request on the free list.
func (l *Loop) forget(o *leader.Request) {
	if cap(o.Body) > keptBytes {
		o.Body = nil
	}
	l.freed = append(l.freed, o)
}

// decideSome takes the journal lock, decides requests until they amount to node.EntriesPerHold entries, and returns how
// many it decided.
func (l *Loop) decideSome(ops []*leader.Request) (n int) {
	e := l.front
	e.Lock()
	defer e.Unlock()
	if e.HasFailed.Load() {
		for _, o := range ops {
			o.Refused(journal.ErrFailed)
			// A pop that began to wait before a panic is answered with the other waiting pops.
			o.Deferred = o.Pop != nil && o.Pop.IsWaiting()
		}
		l.serve()
		return len(ops)
	}
	// These requests see what has become stable meanwhile, but pops that have waited are served first.
	l.serve()
	for full := e.EntriesHandled + node.EntriesPerHold; n < len(ops) && e.EntriesHandled < full; n++ {
		o := ops[n]
		before := e.Log.Appended()
		if o.Status == protocol.OK && o.UserChanges != e.UserChanges.Load() {
			l.authorizeAgain(o)
		}
		if e.HandedOver.Load() && o.Status == protocol.OK {
			e.refuseAfterHandOver(o)
		}
		if o.Status == protocol.OK {
			if e.EntriesHandled += 1 + o.Entries(); o.Handler.Alone {
				e.EntriesHandled += node.EntriesPerHold
			}
			if o.Code == protocol.OpSend {
				e.noteSend(connOf(o), o.Began)
			}
			o.Handler.Decide(o)
			o.Gate = e.Log.Appended() // the answer depends on everything so far, whatever it says
			if isSend(o.Code) {
				e.sendShare.sentBytes += o.Gate - before
			}
			if e.Options.Verify && !o.Code.Writes() && o.Gate != before {
				panic("broker: " + o.Code.String() + " appended to the log, but the table of opcodes calls it read-only")
			}
		}
		if o.Reserved > 0 { // only after the append, so that the bytes are always counted at least once
			e.Journal.Return(o.Reserved)
			o.Reserved = 0
			if e.Log.Appended() == before {
				e.wakeStalled() // no commit will follow that would wake them
			}
		}
	}
	l.serve()
	return n
}

// serve serves waiting pops. The caller holds the journal lock.
func (l *Loop) serve() {
	if ld := l.front.Leader(); ld != nil && ld.Serve() {
		l.wakeSoon()
	}
}

// wakeStalled wakes the loops that had no room for a frame. The caller holds the journal lock.
func (fr *Front) wakeStalled() {
	for _, l := range fr.loops() {
		if l.stalled.Load() {
			l.wakeSoon()
		}
	}
}

// Wake does the work that other goroutines have left for this loop: it serves waiting pops, reads the inbox and sends
// the answers whose gates were reached.
func (l *Loop) Wake() {
	l.answerAt, l.made = 0, 0
	l.stalled.Store(false) // the network server retries stalled connections after Wake
	l.catchUp()
}

// catchUp is Wake for a caller that does not retry stalled connections.
func (l *Loop) catchUp() {
	e := l.front
	if ld := e.Leader(); ld != nil && ld.Advance() {
		l.wake()
	}
	l.serveHeldBack()
	l.readInbox()
	if round := e.markerRound.Load(); round > l.marked.Load() {
		l.mark(round)
	}
	l.release()
	if l.turns.Len() > 0 {
		l.giveTurns()
		if l.release(); l.ready > 0 { // as in Flush
			l.wake()
		}
	}
}

// readInbox handles the items in the inbox, over several wake-ups if they produce much output.
func (l *Loop) readInbox() {
	if l.takenDone == len(l.taken) {
		l.takenDone = 0
		l.inboxMu.Lock()
		l.taken, l.inbox = l.inbox, l.taken[:0]
		l.inboxMu.Unlock()
	} else {
		l.wake() // for the items that arrived meanwhile
	}
	for l.takenDone < len(l.taken) && !l.outputBudgetSpent() {
		item := l.taken[l.takenDone]
		l.taken[l.takenDone] = inboxItem{}
		l.takenDone++
		if item.pop != nil {
			l.popReady(item.conn, item.pop)
		} else {
			item.call()
		}
	}
}
