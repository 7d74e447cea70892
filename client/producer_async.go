package client

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// asyncFullBytes is the size at which a batch is sent even though another batch of its lane is in flight.
const asyncFullBytes = 64 << 10

// An entry has at least 20 bytes, so a batch of that size cannot exceed the limit on entries.
const _ = uint(protocol.MaxSendEntries - asyncFullBytes/20 - 1)

// async batches the messages of SendAsync, without a timer. Messages with the same topic and requested queue form a
// lane. If its lane has no request in flight, a message is sent at once. Otherwise it joins a batch, which is sent when
// the lane gets an answer or the batch reaches 64 KiB. A single message thus never waits, and batches grow as the
// broker slows down.
//
// A batch is packed outside mu, by a goroutine of its own. It counts as in flight meanwhile.
//
// mu guards all fields. Invariants:
//
//  1. A lane with a gathering batch has at least one request in flight, whose answer will send that batch.
//  2. pending is the total size of the messages that are accepted and not yet answered.
type async struct {
	mu         sync.Mutex
	maxPending int
	pending    int
	waiters    line // callers that wait for pending to fall
	lanes      map[laneKey]*lane
	finished   []*asyncBatch // answered, callbacks not yet called
	delivering bool          // a goroutine is calling callbacks
	spare      []callbacks   // empty slices for reuse
	unanswered int           // batches that are gathering or in flight
}

// asyncEntry says who gets the result of one message.
type asyncEntry struct {
	done        func(SendResult, error) // may be nil
	hasCallback bool                    // done passes the result to the application, and does not only serve a group or a wrapper
	isCounted   bool                    // it has failed, and is among asyncSends.dropped
	group       *SendGroup              // may be nil
}

type callbacks []asyncEntry

// maxSpare is how many empty callback slices are kept for reuse.
const maxSpare = 16

type laneKey struct {
	topic string
	queue int32
}

type lane struct {
	key       laneKey
	inFlight  int           // requests launched and not answered
	launched  []*asyncBatch // those of them that are not submitted yet, in their order
	gathering *asyncBatch   // the batch that is being filled, or nil
}

// asyncBatch is one SEND request that contains messages of SendAsync.
type asyncBatch struct {
	lane      *lane
	call      *call
	countAt   int
	callbacks callbacks
	size      int   // its share of async.pending
	mustPack  bool  // a message has left its compression to pack, which has not finished
	err       error // set if it could not be submitted
}

func (a *async) init(maxPending int) {
	if maxPending <= 0 {
		maxPending = defaultMaxPending
	}
	a.maxPending = maxPending
	a.lanes = make(map[laneKey]*lane)
}

// SendAsync queues m for sending and returns without waiting for the broker. It calls done once with the result. If
// done is nil, a failure is logged, and Client.Close returns it. If SendAsync returns an error, m was not queued and done
// is not called.
//
// SendAsync blocks while ProducerOptions.MaxPending bytes or 65,536 messages are unanswered, until there is room or ctx
// ends. Messages with the same Topic and Queue are sent in the order in which they were queued, even if they have to be
// retried.
//
// Callbacks run one at a time on a goroutine of the producer. A slow callback delays the others, and their results
// accumulate in memory. A callback may call SendAsync, but not SendGroup.Wait.
//
// To wait for the results, as a handler must, send the messages through a SendGroup.
func (p *Producer) SendAsync(ctx context.Context, m *Message, done func(SendResult, error)) error {
	return p.sendAsync(ctx, m, asyncEntry{done: done, hasCallback: done != nil})
}

func (p *Producer) sendAsync(ctx context.Context, m *Message, entry asyncEntry) error {
	if err := checkTopic(m.Topic); err != nil {
		return err
	}
	queue, err := m.queue()
	if err != nil {
		return err
	}
	var x codec.Message
	var buffer compressionBuffer
	defer buffer.release()
	awaitsPack, err := p.storedForBatch(&x, m.Topic, m, &buffer, p.link.limits.Load().takesBlocks())
	if err != nil {
		return err
	}
	size := entryBytes(m) - len(m.Body) + len(x.Body)
	a := &p.async
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := p.reserve(ctx, size); err != nil {
		return err
	}
	if p.link.asyncSends.closing.Load() || p.link.ctx.Err() != nil {
		p.unreserve(size)
		return ErrClosed
	}
	key := laneKey{m.Topic, queue}
	l := a.lanes[key]
	if l == nil {
		l = &lane{key: key}
		a.lanes[key] = l
	}
	if err := p.gather(l, &x, size, entry); err != nil {
		p.unreserve(size)
		return err
	}
	b := l.gathering
	b.mustPack = b.mustPack || awaitsPack
	if l.inFlight == 0 || len(b.call.frame.b) >= asyncFullBytes {
		p.launch(l)
	}
	return nil
}

// gather adds x to the gathering batch of l. If x does not fit, gather sends that batch and starts a new one.
func (p *Producer) gather(l *lane, x *codec.Message, size int, entry asyncEntry) error {
	fresh := l.gathering == nil
	if fresh {
		l.gathering = p.newAsyncBatch(l, size)
	}
	b := l.gathering
	f := b.call.frame
	at := len(f.b)
	var err error
	if f.b, err = appendSendEntry(f.b, x); err != nil {
		if fresh {
			p.drop(l)
		}
		return err
	}
	limits := p.link.limits.Load()
	if limit := limits.frame; len(f.b) > limit || !fresh && !limits.fitsLog(len(f.b), len(b.callbacks)+1) {
		f.b = f.b[:at]
		if fresh {
			p.drop(l)
			return &StatusError{Op: Op(protocol.OpSend), Status: StatusTooLarge, Detail: uint64(limit),
				Message: fmt.Sprintf("a message of %d bytes, limit of a frame %d", size, limit)}
		}
		p.launch(l)
		return p.gather(l, x, size, entry)
	}
	b.size += size
	b.callbacks = append(b.callbacks, entry)
	return nil
}

func (p *Producer) newAsyncBatch(l *lane, size int) *asyncBatch {
	a := &p.async
	room := size + len(l.key.topic) + 128
	if l.inFlight > 0 {
		room += asyncFullBytes
	}
	c := p.newSend(room)
	b := &asyncBatch{lane: l, call: c}
	if n := len(a.spare); n > 0 {
		b.callbacks, a.spare = a.spare[n-1], a.spare[:n-1]
	}
	c.notify = func(*call) { p.answered(b) }
	c.frame.b, b.countAt = appendSendHead(c.frame.b, l.key.topic, l.key.queue)
	a.unanswered++
	if a.unanswered == 1 {
		p.link.asyncSends.addBusy(p)
	}
	return b
}

// drop discards the gathering batch of l, which is empty.
func (p *Producer) drop(l *lane) {
	p.link.free(l.gathering.call)
	l.gathering = nil
	p.countAnswered()
}

// countAnswered notes that a batch needs no answer any more.
func (p *Producer) countAnswered() {
	p.async.unanswered--
	if p.async.unanswered == 0 {
		p.link.asyncSends.removeBusy(p)
	}
}

// launchAll submits all gathering batches.
func (p *Producer) launchAll() {
	for _, l := range p.async.lanes {
		if l.gathering != nil {
			p.launch(l)
		}
	}
}

// launch ends the gathering batch of l, and has it submitted.
func (p *Producer) launch(l *lane) {
	b := l.gathering
	l.gathering, l.launched = nil, append(l.launched, b)
	l.inFlight++
	putSendCount(b.call.frame.b, b.countAt, len(b.callbacks))
	if b.mustPack && len(b.callbacks) > 1 {
		go p.packAndSubmit(b)
		return
	}
	if b.mustPack && len(b.call.frame.b) > p.compressor.aboveBytes { // one small body takes less time than a goroutine
		p.pack(b.call, b.countAt, l.key.topic, l.key.queue)
	}
	b.mustPack = false
	p.submitPacked(l)
}

// packAndSubmit packs a launched batch. It takes mu.
func (p *Producer) packAndSubmit(b *asyncBatch) {
	p.pack(b.call, b.countAt, b.lane.key.topic, b.lane.key.queue)
	p.async.mu.Lock()
	defer p.async.mu.Unlock()
	b.mustPack = false
	p.submitPacked(b.lane)
}

// submitPacked numbers and submits the launched batches of l, up to the first one that is still being packed.
func (p *Producer) submitPacked(l *lane) {
	for len(l.launched) > 0 && !l.launched[0].mustPack {
		b := l.launched[0]
		l.launched = slices.Delete(l.launched, 0, 1)
		if p.hasWindow() {
			p.enterWindow(b.call, len(b.callbacks))
		}
		if p.id != 0 {
			putNumbers(b.call.frame.b[b.countAt+countBytes:], p.id, b.call.number)
		}
		if b.err = p.link.submit(b.call); b.err != nil {
			p.retireAndLaunch(b)
		}
	}
}

// answered is called by the link when b has finished.
func (p *Producer) answered(b *asyncBatch) {
	p.keyQueues.note(b.lane.key.topic, &b.call.send)
	p.async.mu.Lock()
	defer p.async.mu.Unlock()
	p.retireAndLaunch(b)
}

// retireAndLaunch retires b, and sends the next batch of its lane.
func (p *Producer) retireAndLaunch(b *asyncBatch) {
	p.retire(b)
	if b.lane.gathering != nil {
		p.launch(b.lane)
	}
}

// retire frees the room that b occupied, and queues its callbacks.
func (p *Producer) retire(b *asyncBatch) {
	a := &p.async
	b.lane.inFlight--
	p.window.leave(b.call)
	a.unreserve(b.size)
	p.noteFailures(b)
	p.countAnswered()
	a.finished = append(a.finished, b)
	if !a.delivering {
		a.delivering = true
		go p.deliver()
	}
}

// deliver runs the callbacks of finished batches until none are left.
func (p *Producer) deliver() {
	a := &p.async
	var batches []*asyncBatch
	for {
		a.mu.Lock()
		for _, b := range batches {
			if len(a.spare) < maxSpare {
				a.spare = append(a.spare, b.callbacks)
			}
		}
		batches, a.finished = a.finished, batches[:0]
		if len(batches) == 0 {
			a.delivering = false
			a.mu.Unlock()
			return
		}
		a.mu.Unlock()
		for _, b := range batches {
			p.callBack(b)
		}
	}
}

// requestErr returns the error that all messages of a finished batch share, or nil.
func (b *asyncBatch) requestErr() error {
	err := cmp.Or(b.err, b.call.err)
	if err == nil && len(b.call.send.Results) != len(b.callbacks) {
		err = fmt.Errorf("%w: %w", ErrOutcomeUnknown, errResults)
	}
	return err
}

// callBack calls the callback of each message in b with its result.
func (p *Producer) callBack(b *asyncBatch) {
	c, err := b.call, b.requestErr()
	for i, entry := range b.callbacks {
		var r SendResult
		if r.Err = err; err == nil {
			r.set(&c.send, i)
		}
		if r.Err != nil {
			p.reportFailure(entry, b.lane.key.topic, r.Err)
		}
		if entry.done != nil {
			entry.done(r, r.Err)
		}
	}
	p.link.free(c)
	clear(b.callbacks)
	b.call, b.callbacks = nil, b.callbacks[:0]
}

// reportFailure prepares the call of entry.done with err. A failure that has no callback is logged, and remains for Close
// until the Wait of its group has reported it.
func (p *Producer) reportFailure(entry asyncEntry, topic string, err error) {
	if entry.hasCallback {
		if entry.isCounted {
			var one sendFailures
			one.add(err)
			p.link.asyncSends.forget(one)
		}
		return
	}
	p.reports.put(event{eventKind: eventKind{slog.LevelWarn, "a send without a callback failed", err.Error()},
		topic: topic})
	if entry.group != nil {
		entry.group.noteUnreported(&p.link.asyncSends, err)
	}
}

// reserve waits for a sequence number and size bytes of MaxPending for one message. It releases mu while it waits.
func (p *Producer) reserve(ctx context.Context, size int) error {
	if p.hasWindow() {
		if err := p.window.reserve(ctx, 1); err != nil {
			return err
		}
	}
	err := p.async.reserve(ctx, size)
	if err != nil && p.hasWindow() {
		p.window.unreserve(1)
	}
	return err
}

// unreserve undoes reserve for a message that is not sent.
func (p *Producer) unreserve(size int) {
	if p.hasWindow() {
		p.window.unreserve(1)
	}
	p.async.unreserve(size)
}

// reserve waits until size more bytes fit within maxPending. A message of any size fits if nothing else is pending. It
// releases mu while it waits.
func (a *async) reserve(ctx context.Context, size int) error {
	if len(a.waiters) == 0 && a.hasRoom(size) {
		a.pending += size
		return nil
	}
	if a.waiters.wait(ctx, &a.mu, size) {
		return nil
	}
	a.admit() // later waiters may need less room
	return fmt.Errorf("leasemq: SendAsync: %d bytes are unanswered, the limit is %d: %w", a.pending, a.maxPending, ctx.Err())
}

func (a *async) hasRoom(size int) bool { return a.pending == 0 || a.pending+size <= a.maxPending }

func (a *async) unreserve(size int) {
	a.pending -= size
	a.admit()
}

func (a *async) admit() {
	for size, ok := a.waiters.next(); ok && a.hasRoom(size); size, ok = a.waiters.next() {
		a.pending += size
		a.waiters.letIn()
	}
}
