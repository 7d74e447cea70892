package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// The broker keeps output only in memory, so the client keeps a lease's output until the lease is over. Each answer to
// OUTPUT says how much the broker has, and the client continues from there. After a restart of the broker, that is the
// first byte.
//
// When output is cut, by its own limit or by the broker's, each further Emit sends a marker: an entry without data at
// cutOffset. The broker refuses it, but counts it as progress and tells the readers about the cut.
//
// When the handler's side takes output back, the output gets a new revision, which the client sends from its first byte.
// An entry without data at gapOffset, which the broker ignores, tells it that the output goes on but is incomplete.

const (
	gapOffset = MaxOutputBytes
	cutOffset = MaxOutputBytes + 1
)

// outputEvery is how long a session collects output between two requests.
const outputEvery = 20 * time.Millisecond

// Emit adds data to the live output of this attempt, such as the tokens of a model, for Client.Follow to read. It copies
// data and does not wait for the broker. The client sends the output within 20 ms, and always before the ack. A call
// counts as progress, as one of Progress does, even if its data is refused for lack of room.
//
// Output is not durable, so also pass whatever must arrive to SetResult. After an error, later calls fail too, so that
// the output has no gap. The message can still be acked, and readers learn at once that the output is cut.
//
// What the function of a step emits is saved with the step, and is taken back if the function fails. If steps run at the
// same time, each function must call Emit in its own goroutine. Once a job has run or replayed a function, a lack of room
// is no error.
//
// Errors: ErrTooLarge if the attempt's output would exceed MaxOutputBytes (1 MiB); the status LIMIT_EXCEEDED if the
// broker had no room for earlier output; ErrStale or another error of Session.Extend if the lease has ended;
// ErrNotLeased in RunAssigned.
func (d *Delivery) Emit(data []byte) error {
	var find func() clienthook.Emitter
	if r := d.reply.Load(); r != nil {
		r.mu.Lock()
		find = r.steps.findEmitter
		r.mu.Unlock()
	}
	if find == nil {
		return d.emit(clienthook.Emitter{}, data)
	}
	err := d.emit(find(), data)
	if e, ok := errors.AsType[*StatusError](err); ok && (e.Status == StatusTooLarge || e.Status == StatusLimitExceeded) {
		return nil
	}
	return err
}

func (d *Delivery) emit(by clienthook.Emitter, data []byte) error {
	if d.turn != nil {
		return notLeased(protocol.OpOutput)
	}
	if len(data) == 0 {
		return nil
	}
	r := d.ensureReply()
	tooLarge := r.addOutput(by, data)
	return d.unlessBatchContinues(cmp.Or(tooLarge, d.publishOutput(r)))
}

// restartOutput takes back all output of this attempt. Its readers get Chunk.Restarted.
func (d *Delivery) restartOutput() {
	d.changeOutput(func(r *reply) bool {
		if r.produced == 0 {
			return false
		}
		r.steps.unsaved, r.steps.refused = nil, nil
		r.reviseOutput(nil, false)
		return true
	})
}

// publishOutput has a change of the output sent. It follows the change, so that a reclaim in between sends that.
func (d *Delivery) publishOutput(r *reply) error {
	held, reclaimable := d, false
	if d.run != nil {
		held, reclaimable = d.run.noteOutput(d)
	}
	if held.session == nil {
		return nil
	}
	err := held.session.sendOutput(held, r)
	if err != nil && reclaimable && held.session.Err() != nil {
		return nil // the next session sends the output, or the handler's context is cancelled
	}
	return err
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

func (r *reply) addOutput(by clienthook.Emitter, data []byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.appendOutput(by, data)
}

// appendOutput needs r.mu.
func (r *reply) appendOutput(by clienthook.Emitter, data []byte) error {
	start := len(r.output)
	if r.produced = min(r.produced+len(data), MaxOutputBytes+1); r.produced > MaxOutputBytes {
		r.steps.note(by, start, start)
		return &StatusError{Op: Op(protocol.OpOutput), Status: StatusTooLarge, Detail: MaxOutputBytes,
			Message: fmt.Sprintf("the output of one attempt may have at most %d bytes", MaxOutputBytes)}
	}
	r.output = append(r.output, data...)
	r.steps.note(by, start, len(r.output))
	return nil
}

// reviseOutput replaces the output. If no revision is left, it cuts the output instead, and returns false. The caller
// holds r.mu.
func (r *reply) reviseOutput(output []byte, isCut bool) bool {
	isPossible := r.revision < protocol.MaxOutputRevision
	if isPossible {
		r.output, r.produced, r.revision = output, len(output), r.revision+1
	} else {
		r.steps.refused = including(r.steps.refused, "")
	}
	if isCut || !isPossible {
		r.produced = MaxOutputBytes + 1
	}
	return isPossible
}

// outputState is the output of a reply at one moment.
type outputState struct {
	data         []byte
	revision     uint32
	isCut        bool
	isIncomplete bool
}

func (r *reply) outputState() outputState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return outputState{r.output, r.revision, r.produced > MaxOutputBytes, r.isIncomplete()}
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
	err     error  // why nothing more is sent
	queued  bool
	flushed chan struct{} // if not nil, it is closed when the broker has confirmed everything, or err is set
	revisionStream
}

// revisionStream is what has been sent of one revision of an output.
type revisionStream struct {
	outputState     // as of the latest refresh
	sent        int // how many bytes the broker had at its latest answer

	isRefused bool  // the broker takes no more bytes
	noRoom    error // with isRefused: the refusal, if it was for lack of room
	roomBytes int   // with isRefused: how many bytes the broker has accepted
	isAsked   bool  // the broker has got an entry
	toldGap   bool  // the entry at gapOffset was sent after the broker last lost output
	marked    bool  // the marker was sent after the latest Emit, and after the broker last lost output
	mayBeLost bool  // the broker has restarted, and must say how much it has before it gets the marker
}

// refresh reads the reply's output. It must not be called between nextEntry and accept.
func (x *outputStream) refresh() {
	now := x.reply.outputState()
	if now.revision != x.revision {
		x.revisionStream = revisionStream{}
	}
	x.outputState = now
}

// output returns the bytes that the broker should have.
func (x *outputStream) output() []byte {
	if x.isRefused {
		return x.data[:min(len(x.data), x.roomBytes)]
	}
	return x.data
}

func (x *outputStream) needsMarker() bool { return !x.marked && (x.isRefused || x.isCut) }

// isBehind reports whether the broker lacks a change of the output. It calls refresh.
func (x *outputStream) isBehind() bool {
	x.refresh()
	return !x.isAsked || x.sent < len(x.output()) || x.needsMarker() || x.isIncomplete && !x.toldGap
}

// nextEntry returns the entry for the next request, with at most room bytes of data.
func (x *outputStream) nextEntry(room int) protocol.OutputEntry {
	x.refresh()
	x.isAsked = true
	entry := protocol.OutputEntry{Offset: x.revision << protocol.OutputRevisionShift, Receipt: x.receipt}
	data := x.output()[x.sent:]
	if x.needsMarker() && len(data) == 0 && !x.mayBeLost {
		x.marked = true
		entry.Offset += cutOffset
		return entry
	}
	if x.isIncomplete && !x.toldGap {
		x.toldGap = true
		entry.Offset += gapOffset
		return entry
	}
	x.mayBeLost = false
	entry.Offset += uint32(x.sent)
	entry.Data = data[:min(len(data), room)]
	return entry
}

// accept handles the broker's result for entry. It reports whether the broker has lost output.
func (x *outputStream) accept(entry *protocol.OutputEntry, r *protocol.OutputResult) (lost bool) {
	isMarker := entry.Offset == x.revision<<protocol.OutputRevisionShift+cutOffset
	switch {
	case r.Status == protocol.LimitExceeded:
		x.isRefused, x.noRoom, x.roomBytes = true, outputRefusal(r), int(r.Length)
	case r.Status == protocol.OK, r.Status == protocol.TooLarge && isMarker:
	case r.Status == protocol.TooLarge && x.revision > 0: // a broker of 0.12 has cut the output instead of replacing it
		x.isRefused, x.roomBytes = true, 0
		x.reply.noteMissingOutput()
	default:
		x.err = outputRefusal(r)
		return false
	}
	lost = int(r.Length) < x.sent
	x.sent, x.marked = min(int(r.Length), len(x.output())), x.marked && !lost
	x.toldGap = x.toldGap && !lost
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
	if x.revision != r.outputState().revision { // the new revision may fit
		return x.err
	}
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
		return d.end().Before(limit) && (x.err != nil || !x.queued && x.sent == len(x.output()))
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
		x.marked, x.toldGap, x.mayBeLost = false, false, true
		s.queueOutput(x)
	}
}

// inheritReply gives a reclaimed lease the result and the output of the former one. The new lease has a new fencing
// token, so the output is sent again from its start.
func (d *Delivery) inheritReply(former *Delivery) {
	r := former.ensureReply()
	d.reply.Store(r)
	if now := r.outputState(); len(now.data) > 0 || now.isCut || now.isIncomplete {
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
			x.marked, x.toldGap = false, false
			s.queueOutput(x)
			continue
		case err != nil:
			x.err = err
		default:
			lost := x.accept(&request.Entries[i], &answer.Results[i])
			if x.err == nil && x.isBehind() {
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
