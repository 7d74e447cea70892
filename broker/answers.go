package broker

import (
	"math"

	"github.com/leasemq/leasemq/protocol"
)

// An answer leaves when the log has committed everything that it depends on: its gate (docs/ARCHITECTURE.md, Log
// positions). One whose gate is reached goes straight into its connection's output buffer; the others wait, encoded, in
// a ring of their loop. Gates in the ring never fall, so that the log's progress releases a prefix of it.
//
// The gate is the end of the log when the request was decided, also of an error or an EMPTY: each says something about
// the state. Two answers wait for less:
//
//   - The OK of a HEARTBEAT waits for nothing.
//   - A pop whose messages nobody was given before waits only for the start of its session, for its subscription, and
//     for the newest change of its group's rules. A crash may lose such a grant after its answer was read. The receipt
//     then proves the grant: see lease/lost.go.

const (
	chunkBytes = 64 << 10
	// ownBytes and more are kept in a buffer of their own.
	ownBytes = 16 << 10
)

// chunk is a buffer that several parked answers share.
type chunk struct {
	buf  []byte
	refs int
}

type parkedAnswer struct {
	call
	gate     uint64
	conn     *connState
	frame    []byte
	chunk    *chunk // nil: the frame has a buffer of its own
	output   int    // bytes of it that output.granted counts
	push     bool   // of no request
	released bool   // it has been in the ring
}

// parkedRing is the answers of one loop that wait for the log. Its loop owns it.
type parkedRing struct {
	items []parkedAnswer
	head  int
	chunk *chunk
	free  []*chunk
}

func (r *parkedRing) len() int { return len(r.items) - r.head }

// add parks a copy of a.frame.
func (r *parkedRing) add(a parkedAnswer) {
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

func (r *parkedRing) newChunk() *chunk {
	if n := len(r.free); n > 0 {
		c := r.free[n-1]
		r.free = r.free[:n-1]
		return c
	}
	return &chunk{buf: make([]byte, 0, chunkBytes)}
}

// pop takes the first answer. Its frame is good until done is called.
func (r *parkedRing) pop() parkedAnswer {
	a := r.items[r.head]
	r.items[r.head] = parkedAnswer{}
	r.head++
	if r.head == len(r.items) {
		r.items, r.head = r.items[:0], 0
	}
	return a
}

func (r *parkedRing) done(a *parkedAnswer) {
	c := a.chunk
	if c == nil {
		return
	}
	if c.refs--; c.refs == 0 {
		c.buf = c.buf[:0]
		if c != r.chunk && len(r.free) < 64 {
			r.free = append(r.free, c)
		}
	}
}

// appendAnswer encodes the answer of an op.
func (l *Loop) appendAnswer(dst []byte, o *op) []byte {
	at := len(dst)
	dst = protocol.BeginFrame(dst, protocol.Header{
		Opcode: o.code, Flags: protocol.FlagAnswer, Status: o.status, RequestID: o.request,
	})
	encode := l.e.requests[o.code].answer
	switch {
	case o.status != protocol.OK:
		dst = o.why.Append(dst)
	case encode != nil:
		dst = encode(dst, o)
	default:
		dst = append(dst, o.body...)
	}
	protocol.EndFrame(dst, at)
	return dst
}

// appendError encodes an answer that is an error.
func appendError(dst []byte, code protocol.Opcode, request uint64, s protocol.Status, why *protocol.ErrorBody) []byte {
	at := len(dst)
	dst = protocol.BeginFrame(dst, protocol.Header{Opcode: code, Flags: protocol.FlagAnswer, Status: s, RequestID: request})
	dst = why.Append(dst)
	protocol.EndFrame(dst, at)
	return dst
}

// deliver sends the frame that lies in its connection's output buffer from at on, or parks it.
func (l *Loop) deliver(c *connState, out []byte, at int, a parkedAnswer) {
	passes := a.push && !a.released && l.parked.len() > 0 // see push
	switch {
	case a.gate <= l.e.journal.Stable() && !passes:
	case !l.e.failed.Load():
		a.conn, a.frame = c, out[at:]
		l.parked.add(a)
		c.keep(len(a.frame))
		l.pending.Store(int64(l.parked.len()))
		l.e.log.WantSync(a.gate)
		return
	case a.push:
		return
	default: // what it says will never be committed
		out = appendError(out[:at], a.code, a.request, protocol.StoreFailed, &storeFailed)
	}
	c.peer.SetOut(out)
	l.made += len(out) - at
	if !a.push {
		l.end(c, &a.call, out[at:])
	}
	l.handed(c, a.output)
}

// answer answers an op that has been decided.
func (l *Loop) answer(o *op) {
	if o.parked {
		return
	}
	if o.pop != nil && o.status == protocol.OK {
		l.finishPop(o.pop)
		return
	}
	if o.pop != nil {
		l.recycle(o.pop)
	}
	c := o.conn
	if c.closed {
		l.endUnread(c, &o.call, func() []byte { return l.appendAnswer(nil, o) })
		return
	}
	if o.session != 0 {
		l.speaksFor(c, o.session)
	}
	if o.code == protocol.OpRegister && o.status == protocol.OK {
		l.finishRegister(o)
	}
	out := c.peer.Room(protocol.HeaderBytes + len(o.body))
	at := len(out)
	l.deliver(c, l.appendAnswer(out, o), at, parkedAnswer{call: o.call, gate: o.gate})
}

// release sends the answers that the log has caught up with.
func (l *Loop) release() {
	committed := l.e.journal.Stable()
	failed := l.e.failed.Load()
	for l.parked.len() > 0 && (failed || l.parked.items[l.parked.head].gate <= committed) {
		if l.madeEnough() {
			break
		}
		a := l.parked.pop()
		if a.released = true; failed {
			a.gate = math.MaxUint64 // it is answered with STORE_FAILED
		}
		l.frameReady(a)
	}
	l.pending.Store(int64(l.parked.len()))
}

// sendKept is deliver for an answer whose frame lies elsewhere, and is counted as kept.
func (l *Loop) sendKept(a *parkedAnswer) {
	if c := a.conn; !c.closed {
		c.keep(-len(a.frame))
		out := c.peer.Room(len(a.frame))
		l.deliver(c, append(out, a.frame...), len(out), parkedAnswer{call: a.call, gate: a.gate, output: a.output, push: a.push, released: a.released})
	} else if !a.push {
		l.endUnread(c, &a.call, func() []byte { return a.frame })
	}
	l.parked.done(a)
}

// push sends a frame that answers no request. It may speak of messages in answers that wait for the log or for their turn,
// so it does not pass them.
func (l *Loop) push(c *connState, code protocol.Opcode, body protocol.Body, gate uint64) {
	frame := body.Append(protocol.BeginFrame(nil, protocol.Header{Opcode: code, Flags: protocol.FlagPush}))
	protocol.EndFrame(frame, 0)
	c.keep(len(frame))
	l.frameReady(parkedAnswer{conn: c, frame: frame, gate: gate, push: true})
}

var storeFailed = protocol.ErrorBody{Message: "the store failed and the broker goes down; the outcome is unknown"}

// Flush takes the requests of a network batch through the section and answers them.
func (l *Loop) Flush(p Peer) {
	// The requests are taken first, so that none is decided twice, or after its bytes are gone, should
	// something panic: the front then closes the connection and goes on with the next one.
	ops := l.ops
	l.ops = l.spare[:0]
	l.spare = ops
	defer l.giveBack(ops)
	for len(ops) > 0 && ops[0].conn.peer != p { // left by a batch that was never flushed
		l.giveBack(ops[:1])
		ops = ops[1:]
	}
	for done := 0; done < len(ops); {
		done += l.decideSome(ops[done:])
	}
	l.readAt, l.answerAt = 0, 0
	for _, o := range ops {
		l.answer(o)
		l.forget(o)
	}
	// The log may have moved between a look at its position and the answer's being parked. It reads
	// pending after it has moved, so one of the two sees the other.
	l.release()
	if l.ready > 0 {
		l.wake()
	}
}

// giveBack returns what requests that were not decided had been promised.
func (l *Loop) giveBack(ops []*op) {
	for _, o := range ops {
		if o.worst > 0 {
			l.e.journal.Return(o.worst)
			o.worst = 0
		}
	}
}

// keptBytes is the largest answer whose buffer an op keeps for the next.
const keptBytes = 64 << 10

// forget puts an op that is answered on the free list.
func (l *Loop) forget(o *op) {
	if cap(o.body) > keptBytes {
		o.body = nil
	}
	l.freed = append(l.freed, o)
}

// decideSome decides requests in one hold of the section, until they have sectionEntries entries, and
// tells how many it decided.
func (l *Loop) decideSome(ops []*op) (n int) {
	e := l.e
	sec := e.enter()
	defer sec.leave()
	if e.failed.Load() {
		for _, o := range ops {
			o.status, o.why = protocol.StoreFailed, storeFailed
			// Parked before a panic cut its hold of the section short: it is answered with the waiters.
			o.parked = o.pop != nil && o.pop.id != 0
		}
		sec.failWaiters()
		return len(ops)
	}
	// What the log has committed meanwhile is visible to these requests, but those who waited come first.
	sec.settleDown(l)
	for full := sec.done + sectionEntries; n < len(ops) && sec.done < full; n++ {
		o := ops[n]
		before, beyond := e.log.Appended(), sec.beyond
		if o.status == protocol.OK {
			sec.done += e.weight(o)
			sec.Deciding(o.worst)
			sec.decide(o)
			sec.Deciding(0)
			if e.o.Verify {
				e.checkPromise(o, before+sec.beyond-beyond)
			}
		}
		if o.worst > 0 { // after what it appended can be seen, so that it counts at least once
			e.journal.Return(o.worst)
			o.worst = 0
			if e.log.Appended() == before {
				sec.wakeStalled() // nothing will be committed that would
			}
		}
	}
	sec.settleDown(l)
	return n
}

// wakeStalled has loops that refused a frame try again.
func (e *section) wakeStalled() {
	for _, l := range e.loops {
		if l.stalled.Load() {
			e.wakeSoon(l)
		}
	}
}

// settleDown ends every hold of the section: committed messages become visible, and waiting pops are served before the
// lock is released. What is more than one hold may do goes on in another one.
func (e *section) settleDown(l *Loop) {
	if e.failed.Load() {
		e.failWaiters()
		return
	}
	more := e.balance()
	more = e.dispatchTo(e.journal.Stable()) || more
	if len(e.gone) > 0 {
		e.removeEntriesTo(e.journal.Stable())
	}
	if e.serve(serveSlice) || more {
		e.todo.Store(true)
		if l == nil && len(e.loops) > 0 {
			l = e.loops[0]
		}
		if l != nil {
			e.wakeSoon(l)
		}
	}
}

func (e *section) failWaiters() {
	for _, w := range e.waiters.byID {
		if w != nil {
			e.unpark(w)
			w.status, w.refusal, w.gate = protocol.StoreFailed, storeFailed, 0
			e.hand(w)
		}
	}
}

// Wake does what others have left for this loop: pops to be served because the log has moved, answers
// that it releases, news.
func (l *Loop) Wake() {
	l.answerAt, l.made = 0, 0
	l.stalled.Store(false) // the front tries stalled connections again after this
	l.catchUp()
}

// catchUp is Wake for who does not try stalled connections again.
func (l *Loop) catchUp() {
	e := l.e
	if e.todo.Swap(false) || e.waiting.Load() > 0 && (e.failed.Load() || e.journal.Stable() > e.dispatched.Load()) {
		e.advance(l)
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

// advance is a hold of the section for its own sake.
func (e *Engine) advance(l *Loop) {
	sec := e.enter()
	defer sec.leave()
	sec.loaded()
	sec.settleDown(l)
}

// loaded has the subscriptions looked at that waited for the index.
func (e *section) loaded() {
	for _, slot := range e.loading {
		e.subRun[slot].loading = false
		if e.subRun[slot].id != 0 {
			e.markDirty(slot)
		}
	}
	e.loading = e.loading[:0]
}

// readInbox handles what other goroutines and other loops' sections have put there, in several wake-ups if it is much.
func (l *Loop) readInbox() {
	if l.takenDone == len(l.taken) {
		l.takenDone = 0
		l.inboxMu.Lock()
		l.taken, l.inbox = l.inbox, l.taken[:0]
		l.inboxMu.Unlock()
	} else {
		l.wake() // for what came meanwhile
	}
	for l.takenDone < len(l.taken) && !l.madeEnough() {
		item := l.taken[l.takenDone]
		l.taken[l.takenDone] = inboxItem{}
		l.takenDone++
		switch {
		case item.waiter != nil:
			l.popReady(item.waiter)
		case item.full != nil:
			l.watch(item.full)
		case item.call != nil:
			item.call()
		case item.ended != 0:
			l.tellEnded(&item)
		}
	}
}

// onCommit is called by the log after committed has moved.
func (e *Engine) onCommit() {
	loops := *e.loopList.Load()
	serve := e.waiting.Load() > 0
	for i, l := range loops {
		if l.pending.Load() > 0 || l.stalled.Load() || serve && i == 0 {
			l.wake()
		}
	}
}

// onAllocate is called by the log when another segment has taken its space, before it is used: senders may fill several
// before cleaner.go looks at the disk again.
func (e *Engine) onAllocate() {
	_ = e.disk.look(e.log) // the next pass of cleaner.go logs an error
}

// onSegment is called by the log when another segment is there, or cannot be had.
func (e *Engine) onSegment() {
	if e.log.DiskFull() {
		_ = e.disk.look(e.log)
	}
	e.onRoom()
	e.cleaner.Kick() // the state has grown, and what is held for it may have to
}

// onRoom has everybody look again who waits for room.
func (e *Engine) onRoom() {
	for _, l := range *e.loopList.Load() {
		if l.stalled.Load() {
			l.wake()
		}
	}
}

// onLoad is called by the index when blocks have been loaded, or written.
func (e *Engine) onLoad() {
	e.todo.Store(true)
	if loops := *e.loopList.Load(); len(loops) > 0 {
		loops[0].wake()
	}
	e.onRoom()
}
