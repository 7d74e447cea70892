package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// The broker keeps output only in memory, so the client keeps a lease's output until the lease is over. Each answer to
// OUTPUT says how much the broker has, and the client continues from there. After a restart of the broker, that is the
// first byte.
//
// When output is cut, by its own limit or by the broker's, each further Emit sends a marker: an entry without data at
// cutOffset. The broker refuses it, but counts it as progress and tells the readers about the cut.

const cutOffset = MaxOutputBytes + 1

// outputEvery is how long a session collects output between two requests.
const outputEvery = 20 * time.Millisecond

// Emit adds data to the live output of this attempt, such as the tokens of a model, for Client.Follow to read. It copies
// data and does not wait for the broker. The client sends the output within 20 ms, and always before the ack. A call
// counts as progress, as one of Progress does, even if its data is refused for lack of room.
//
// Output is not durable, so also pass whatever must arrive to SetResult. After an error, later calls fail too, so that
// the output has no gap. The message can still be acked, and readers learn at once that the output is cut.
//
// Errors: ErrTooLarge if the attempt's output would exceed MaxOutputBytes (1 MiB); the status LIMIT_EXCEEDED if the
// broker had no room for earlier output; ErrStale or another error of Session.Extend if the lease has ended;
// ErrNotLeased in RunAssigned.
func (d *Delivery) Emit(data []byte) error {
	if d.turn != nil {
		return notLeased(protocol.OpOutput)
	}
	if len(data) == 0 {
		return nil
	}
	// The data is added before the lease is looked up, so that a reclaim in between sends it.
	r, held, reclaimable := d.ensureReply(), d, false
	tooLarge := r.addOutput(data)
	if d.run != nil {
		held, reclaimable = d.run.noteOutput(d)
	}
	if held.session == nil {
		return tooLarge
	}
	err := held.session.sendOutput(held, r)
	if err != nil && reclaimable && held.session.Err() != nil {
		err = nil // the next session sends the output, or the handler's context is cancelled
	}
	return d.unlessBatchContinues(cmp.Or(tooLarge, err))
}

// noteOutput records progress of the handler of d without changing its note. It returns the message's current lease, and
// whether a new session would try to reclaim that lease.
func (r *consumerRun) noteOutput(d *Delivery) (held *Delivery, reclaimable bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if w := d.runningWork(); w != nil {
		_, note := w.progress()
		w.lastProgress.Store(&progressMark{time.Now(), note})
	}
	j := d.job
	if j == nil {
		return d, false
	}
	return j.lease, !j.completed && j.lost == nil && j.failedReclaim == nil
}

func (r *reply) addOutput(data []byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.produced = min(r.produced+len(data), MaxOutputBytes+1); r.produced > MaxOutputBytes {
		return &StatusError{Op: Op(protocol.OpOutput), Status: StatusTooLarge, Detail: MaxOutputBytes,
			Message: fmt.Sprintf("the output of one attempt may have at most %d bytes", MaxOutputBytes)}
	}
	r.output = append(r.output, data...)
	return nil
}

func (r *reply) outputSoFar() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.output
}

// producedBytes returns how much output the handler has produced, or MaxOutputBytes+1 if that is more.
func (r *reply) producedBytes() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.produced
}

// outputSender sends the output of a session's leases. Session.mu guards it. Its goroutine runs only while there is
// something to send, and has one request in flight.
type outputSender struct {
	streams map[*Delivery]*outputStream
	queue   []*outputStream // the streams that need a request, oldest first
	running bool
	pruneAt int           // the number of streams at which pruneOutputs runs next
	hurry   chan struct{} // signals that an ack waits for the next request
}

// outputStream is the output of one lease.
type outputStream struct {
	reply   *reply
	receipt []byte // a copy, because the memory of a delivery may be reused while a request is built
	sent    int    // how many bytes the broker had at its latest answer
	err     error  // why nothing more is sent
	queued  bool
	flushed chan struct{} // if not nil, it is closed when the broker has confirmed everything, or err is set

	noRoom    error // the broker's refusal for lack of room, or nil
	roomBytes int   // with noRoom: how many bytes the broker has accepted
	marked    bool  // the marker was sent after the latest Emit, and after the broker last lost output
	mayBeLost bool  // the broker has restarted, and must say how much it has before it gets the marker
}

// output returns the bytes that the broker should have.
func (x *outputStream) output() []byte {
	data := x.reply.outputSoFar()
	if x.noRoom != nil {
		return data[:min(len(data), x.roomBytes)]
	}
	return data
}

func (x *outputStream) needsMarker() bool {
	return !x.marked && (x.noRoom != nil || x.reply.producedBytes() > MaxOutputBytes)
}

// nextEntry returns the entry for the next request, with at most room bytes of data.
func (x *outputStream) nextEntry(room int) protocol.OutputEntry {
	// The cut is read first, because the output no longer grows after it.
	needsMarker := x.needsMarker()
	data := x.output()[x.sent:]
	if needsMarker && len(data) == 0 && !x.mayBeLost {
		x.marked = true
		return protocol.OutputEntry{Offset: cutOffset, Receipt: x.receipt}
	}
	x.mayBeLost = false
	return protocol.OutputEntry{Offset: uint32(x.sent), Receipt: x.receipt, Data: data[:min(len(data), room)]}
}

// accept handles the broker's result for entry. It reports whether the broker has lost output.
func (x *outputStream) accept(entry *protocol.OutputEntry, r *protocol.OutputResult) (lost bool) {
	switch {
	case r.Status == protocol.LimitExceeded:
		x.noRoom, x.roomBytes = outputRefusal(r), int(r.Length)
	case r.Status == protocol.OK, r.Status == protocol.TooLarge && entry.Offset == cutOffset:
	default:
		x.err = outputRefusal(r)
		return false
	}
	lost = int(r.Length) < x.sent
	x.sent, x.marked = min(int(r.Length), len(x.output())), x.marked && !lost
	return lost
}

// sendOutput has the output of r sent under the lease d. It returns an error if that is no longer possible.
func (s *Session) sendOutput(d *Delivery, r *reply) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.err != nil:
		return s.err
	case d.over:
		return &StatusError{Op: Op(protocol.OpOutput), Status: StatusStale, Message: "the lease has ended"}
	}
	o := &s.outputs
	x := o.streams[d]
	if x == nil {
		if o.streams == nil {
			o.streams, o.hurry = map[*Delivery]*outputStream{}, make(chan struct{}, 1)
		}
		s.pruneOutputs()
		x = &outputStream{reply: r, receipt: slices.Clone(d.Receipt)}
		o.streams[d] = x
	}
	s.progressAt, x.marked = time.Now(), false
	s.queueOutput(x)
	return cmp.Or(x.err, x.noRoom)
}

// pruneOutputs forgets the idle streams of leases whose deadline passed over a minute ago. The session does not learn
// of the end of a lease that its user lets expire, or settles by its receipt. If such a lease is still held, the next
// Emit starts a new stream. The caller holds s.mu.
func (s *Session) pruneOutputs() {
	o := &s.outputs
	if len(o.streams) < o.pruneAt {
		return
	}
	limit := time.Now().Add(-time.Minute)
	maps.DeleteFunc(o.streams, func(d *Delivery, x *outputStream) bool {
		return d.end().Before(limit) && (x.err != nil || x.sent == len(x.output()))
	})
	o.pruneAt = 2 * len(o.streams)
}

// forgetOutput forgets the stream of d, whose memory is about to be reused for another lease.
func (d *Delivery) forgetOutput() {
	if d.reply.Load() != nil && d.session != nil {
		d.session.mu.Lock()
		defer d.session.mu.Unlock()
		delete(d.session.outputs.streams, d)
	}
}

// queueOutput makes x part of a later request. The caller holds s.mu.
func (s *Session) queueOutput(x *outputStream) {
	o := &s.outputs
	if x.queued || x.err != nil {
		return
	}
	x.queued, o.queue = true, append(o.queue, x)
	if !o.running {
		o.running = true
		go s.runOutputs()
	}
}

// resendOutputs asks the broker how much it has of each output, because it has restarted.
func (s *Session) resendOutputs() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, x := range s.outputs.streams {
		x.marked, x.mayBeLost = false, true
		s.queueOutput(x)
	}
}

// inheritReply gives a reclaimed lease the result and the output of the former one. The new lease has a new fencing
// token, so the output is sent again from its start.
func (d *Delivery) inheritReply(former *Delivery) {
	r := former.ensureReply()
	d.reply.Store(r)
	if r.producedBytes() > 0 {
		_ = d.session.sendOutput(d, r) // the next Emit reports an error
	}
}

// flushOutputs waits until the broker has all output of the given leases, has refused it, or ctx ends. It always asks the
// broker, which may have restarted since its last answer.
func (s *Session) flushOutputs(ctx context.Context, leases []*Delivery) {
	var pending []chan struct{}
	s.mu.Lock()
	for _, d := range leases {
		if x := s.outputs.streams[d]; x != nil && x.err == nil {
			if x.flushed == nil {
				x.flushed = make(chan struct{})
			}
			pending = append(pending, x.flushed)
			s.queueOutput(x)
		}
	}
	if len(pending) > 0 {
		select {
		case s.outputs.hurry <- struct{}{}:
		default:
		}
	}
	s.mu.Unlock()
	for _, flushed := range pending {
		select {
		case <-flushed:
		case <-ctx.Done():
			return
		}
	}
}

// hasOutput reports whether any of the given leases has output.
func (s *Session) hasOutput(leases []*Delivery) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(leases, func(d *Delivery) bool { return s.outputs.streams[d] != nil })
}

// runOutputs is the goroutine of the session's outputSender.
func (s *Session) runOutputs() {
	timer := time.NewTimer(outputEvery)
	defer timer.Stop()
	for {
		request, streams := s.takeOutputs()
		if len(streams) == 0 {
			return
		}
		timer.Reset(outputEvery)
		var answer protocol.OutputAnswer
		err := s.client.link.roundTrip(s.ctx, protocol.OpOutput, 0, request, &answer)
		if err == nil && len(answer.Results) != len(streams) {
			err = fmt.Errorf("leasemq: invalid answer from the broker: %d results for %d entries", len(answer.Results), len(streams))
		}
		if err != nil {
			s.endIfLost(err)
		}
		if behind := s.noteOutputs(request, streams, &answer, err); !behind {
			select {
			case <-timer.C:
			case <-s.outputs.hurry:
			case <-s.ctx.Done():
			}
		}
	}
}

// takeOutputs builds the next request. If there is nothing to send, it returns no streams, and the goroutine must exit.
func (s *Session) takeOutputs() (*protocol.OutputRequest, []*outputStream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	o, request := &s.outputs, &protocol.OutputRequest{Session: s.id}
	room := min(protocol.MaxBatchDataBytes, s.client.link.limits.Load().frame/2)
	for _, x := range o.queue[:min(len(o.queue), protocol.MaxAckEntries)] {
		if room == 0 {
			break
		}
		entry := x.nextEntry(room)
		room -= len(entry.Data)
		x.queued = false
		request.Entries = append(request.Entries, entry)
	}
	n := len(request.Entries)
	streams := o.queue[:n:n]
	if o.queue = o.queue[n:]; n == 0 {
		o.queue, o.running = nil, false
	}
	return request, streams
}

// noteOutputs handles the answer to request, or its error. It reports whether the next request should follow at once,
// because this one was full or the broker had lost output.
func (s *Session) noteOutputs(request *protocol.OutputRequest, streams []*outputStream, answer *protocol.OutputAnswer, err error) (behind bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, x := range streams {
		switch {
		case errors.Is(err, ErrStoreFailed), errors.Is(err, ErrDraining): // the broker's successor gets it
			x.marked = false
			s.queueOutput(x)
			continue
		case err != nil:
			x.err = err
		default:
			lost := x.accept(&request.Entries[i], &answer.Results[i])
			if x.err == nil && (x.sent < len(x.output()) || x.needsMarker()) {
				s.queueOutput(x)
				behind = behind || x.flushed != nil || lost
			}
		}
		if x.flushed != nil && (x.err != nil || !x.queued) {
			close(x.flushed)
			x.flushed = nil
		}
	}
	return behind || err == nil && len(streams) == protocol.MaxAckEntries
}

func outputRefusal(r *protocol.OutputResult) error {
	e := &StatusError{Op: Op(protocol.OpOutput), Status: Status(r.Status), Reason: Reason(r.Reason)}
	if r.Status == protocol.LimitExceeded {
		e.Message = "the broker has no room for more output (--limit output)"
	}
	return e
}
