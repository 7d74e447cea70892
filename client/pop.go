package client

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Start selects where a group starts in a topic that it has not read before.
type Start uint8

const (
	StartEarliest = Start(protocol.StartEarliest) // at the first message, or at GroupOptions.From
	StartLatest   = Start(protocol.StartLatest)   // after the newest message
)

// PopOptions configure Session.Pop.
type PopOptions struct {
	Topic string

	// Max is the maximum number of messages, from 1 (the default) to 256. MaxBytes is their maximum total size, at most
	// 1 MiB (the default). The first message is returned even if it exceeds MaxBytes.
	Max      int
	MaxBytes int

	// Invisible is the length of the leases. Default: Message.Invisible, or else the group's invisible time.
	Invisible time.Duration

	// Await is how long the broker waits if no message is ready, at most 5 min. The call's context can shorten the
	// wait. A process that was frozen for half of its session timeout may get an empty batch earlier.
	Await time.Duration

	// FilterTags, Start, StartAt and Create apply when the group first reads the topic.
	//
	// FilterTags restricts the group to messages with one of these tags. Later pops must name the same tags or more,
	// and get what the group's filter allows. Client.SetFilter changes the filter. StartAt replaces Start, and selects
	// the first message that was stored at that time or later. Create creates the topic if it is missing.
	FilterTags []string
	Start      Start
	StartAt    time.Time
	Create     bool
}

// popSlot numbers the pops of one slot. The numbers let the broker tell a new pop from a retry, and learn whether the
// previous answer arrived. Only the goroutine that took the slot from popSlots uses it. Only a pop that was sent uses
// up a sequence number.
type popSlot struct {
	number       uint8
	sequence     uint64 // the sequence number of the latest pop that was sent
	previousLost bool   // that pop reported a lost answer, and may have to do so again
	lost         bool   // that pop got no answer

	// lostFrom is the sequence number of the first of the consecutive unanswered pops that end with the latest. It is
	// unknown which of them reached the broker.
	lostFrom     uint64
	lostFromFlag bool // the previousLost flag of that first pop
}

// next sets the pop id in r for the slot's next pop.
func (p *popSlot) next(r *protocol.PopRequest) {
	r.Slot, r.Sequence, r.PreviousLost = p.number, p.sequence+1, p.lost
}

// sent records that r was sent, and whether its answer was lost.
func (p *popSlot) sent(r *protocol.PopRequest, lost bool) {
	now := popSlot{number: p.number, sequence: r.Sequence, previousLost: r.PreviousLost, lost: lost}
	switch {
	case lost && p.lost:
		now.lostFrom, now.lostFromFlag = p.lostFrom, p.lostFromFlag
	case lost:
		now.lostFrom, now.lostFromFlag = r.Sequence, r.PreviousLost
	}
	*p = now
}

// ended updates the slot with the result of r, which was sent. status is OK if there was no answer.
func (p *popSlot) ended(r *protocol.PopRequest, status protocol.Status, err error) {
	if isRefusedUnread(status) {
		return // the broker still expects the number of r
	}
	if p.lost && status == protocol.Draining {
		return // the next pop takes the number of r, because only that number releases the lost answer
	}
	p.sent(r, isInDoubt(status) || err != nil && status == protocol.OK)
}

// isInDoubt reports whether status comes from a failing broker, which may have stored a grant that it could not answer.
func isInDoubt(status protocol.Status) bool {
	return status == protocol.StoreFailed || status == protocol.Internal
}

// isRefusedUnread reports whether the broker can answer a pop with status before it has read the pop id.
func isRefusedUnread(status protocol.Status) bool {
	return status == protocol.NotAllowed || status == protocol.LoginRequired || status == protocol.Throttled
}

// correctSequence reports whether err says that some of the unanswered pops before r never reached the broker. If so,
// it gives r the number of the first of those, so that r can be sent again. before is the slot's state before r.
func (before popSlot) correctSequence(err error, r *protocol.PopRequest) bool {
	e, ok := err.(*StatusError)
	if !ok || e.Status != protocol.Invalid || !before.lost || e.Detail < before.lostFrom || e.Detail > before.sequence {
		return false
	}
	r.Sequence, r.PreviousLost = e.Detail, e.Detail > before.lostFrom || before.lostFromFlag
	return true
}

// unknown reports whether err says that the slot's number is too high, because the broker was replaced by one that
// supports fewer slots.
func (p *popSlot) unknown(err error) bool {
	e, ok := err.(*StatusError)
	return ok && e.Status == protocol.Invalid && e.Detail == protocol.MaxPopSlot && p.number > protocol.MaxPopSlot
}

// Pop leases messages. An empty batch is not an error. A session runs up to 256 pops at a time, of which 240 can use
// Await; further calls block. With a broker that lacks the feature SESSION_CREDIT, both limits are 16.
//
// After a lost connection, the client repeats the pop and gets the leases of the lost answer. If ctx ends first, the
// client releases any messages that still arrive, and the next pop releases the leases of a lost answer.
func (s *Session) Pop(ctx context.Context, o PopOptions) (*Batch, error) {
	var p pendingPop
	p.begin(ctx, s, o)
	return p.wait(ctx)
}

// pendingPop is a pop between its request and its answer. Each begin must be followed by one wait.
type pendingPop struct {
	session *Session
	opts    PopOptions
	request protocol.PopRequest
	slot    *popSlot
	call    *call
	ticks   bool  // link.awake ticks for the call
	err     error // why the request could not be sent
}

// begin sends the request. The pops that one goroutine begins reach the broker in that order.
func (p *pendingPop) begin(ctx context.Context, s *Session, o PopOptions) {
	p.session, p.opts = s, o
	if p.request, p.err = s.popRequest(&o); p.err != nil {
		return
	}
	if p.slot, p.err = s.takeSlot(ctx, o.Await > 0); p.err != nil {
		return
	}
	if !s.isShared { // each process would count pop ids from 1, and get the answers of the others
		if p.err = p.repeatRelease(ctx); p.err != nil {
			return
		}
		p.slot.next(&p.request)
	}
	p.err = p.send(ctx)
}

// repeatRelease sends the slot's last pop again if that pop reported a lost answer and got no answer either. Only its
// number releases the lost leases, and a new leader accepts any higher number without releasing them.
func (p *pendingPop) repeatRelease(ctx context.Context) error {
	if !p.slot.lost || !p.slot.previousLost {
		return nil
	}
	again := pendingPop{session: p.session, opts: p.opts, request: p.request}
	again.opts.Await = 0
	r := &again.request
	r.Slot, r.Sequence, r.PreviousLost, r.Max = p.slot.number, p.slot.sequence, true, 1
	err := again.send(ctx)
	l, x := p.session.client.link, again.call
	if x == nil {
		return err
	}
	if err == nil {
		var owned bool
		if owned, err = l.wait(ctx, x); !owned {
			return err
		}
	}
	defer l.free(x)
	switch {
	case err == nil:
		p.session.releaseOrphaned(x) // the answer to the first copy may still arrive, and release the same leases
	case x.status == protocol.OK || x.status == protocol.Draining || isInDoubt(x.status) || isRefusedUnread(x.status):
		return err
	}
	p.slot.previousLost = false
	return nil
}

// wait returns the result of the pop. It sends the request again if the broker refuses its pop id.
func (p *pendingPop) wait(ctx context.Context) (*Batch, error) {
	s, slot := p.session, p.slot
	if slot == nil {
		return nil, p.err
	}
	defer s.freeSlot(slot, p.opts.Await > 0)
	if s.isShared {
		slot = new(popSlot)
	}
	before := *slot
	b, err := p.receive(ctx, slot)
	switch {
	case before.correctSequence(err, &p.request):
		*slot = before // if the corrected pop is not sent, the next pop has to correct the number
		p.err = p.send(ctx)
		b, err = p.receive(ctx, slot)
	case slot.unknown(err):
		// Send it without a pop id. The only drawback is that a lost answer cannot be recovered.
		p.request.Slot, p.request.Sequence, p.request.PreviousLost = 0, 0, false
		p.err = p.send(ctx)
		b, err = p.receive(ctx, new(popSlot))
	}
	s.endIfLost(err)
	return b, err
}

// send submits the request once.
func (p *pendingPop) send(ctx context.Context) error {
	s, l := p.session, p.session.client.link
	if err := s.Err(); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("leasemq: %s: %w", protocol.OpPop, err)
	}
	p.request.AwaitMs = awaitMs(ctx, p.opts.Await)
	var flags protocol.Flags
	if p.opts.Create {
		flags = protocol.FlagCreate
	}
	lease, needed := s.needsTicks(&p.opts)
	if p.ticks = needed && p.request.AwaitMs > 0; p.ticks {
		l.awake.begin(lease)
	}
	p.call = l.newCall(protocol.OpPop, flags, 1<<minFrameClass)
	p.call.frame.b = p.request.Append(p.call.frame.b)
	p.call.orphan = s.releaseOrphaned
	return l.submit(p.call)
}

// receive waits for the answer to the request that send has submitted, and records in slot whether it was lost.
func (p *pendingPop) receive(ctx context.Context, slot *popSlot) (*Batch, error) {
	s, l, x, r := p.session, p.session.client.link, p.call, &p.request
	if x == nil {
		return nil, p.err
	}
	p.call = nil
	if p.ticks {
		defer l.awake.end()
	}
	owned, err := true, p.err
	if err == nil {
		owned, err = l.wait(ctx, x)
	}
	if !owned {
		slot.sent(r, true)
		return nil, err
	}
	defer l.free(x)
	if err != nil && x.repeated { // the first copy may have leased messages, even if the second was refused
		slot.sent(r, true)
	} else if x.sent {
		slot.ended(r, x.status, err)
	}
	if err != nil {
		return nil, err
	}
	times := popTimes{
		grantedAfter: x.sentAt, waited: r.AwaitMs > 0, long: longLease * s.interval, awakeSince: x.awakeSince, arrivedAt: x.arrivedAt,
	}
	if times.waited && x.proof.After(x.sentAt) {
		times.grantedAfter = x.proof
	}
	b, err := newBatch(s, p.opts.Topic, x.body, times)
	if err != nil {
		return nil, err
	}
	if n := len(b.Deliveries); n > 0 {
		s.noteShort(b.shortestLease())
		s.mu.Lock()
		s.addLeases(n, x.arrivedAt)
		s.mu.Unlock()
	}
	return b, nil
}

// popRequest validates o and builds its request, without the pop id and the await time.
func (s *Session) popRequest(o *PopOptions) (protocol.PopRequest, error) {
	switch {
	case o.Max < 0 || o.Max > protocol.MaxPopMessages:
		return protocol.PopRequest{}, invalid(protocol.OpPop, "cannot pop %d messages: the number must be 1 to %d",
			o.Max, protocol.MaxPopMessages)
	case o.MaxBytes < 0 || o.MaxBytes > protocol.MaxPopBytes:
		return protocol.PopRequest{}, invalid(protocol.OpPop, "a pop of %d bytes, limit %d", o.MaxBytes, protocol.MaxPopBytes)
	}
	invisible, err := leaseMs(protocol.OpPop, "invisible time", o.Invisible)
	if err != nil {
		return protocol.PopRequest{}, err
	}
	if _, err := wireMs(protocol.OpPop, "await time", o.Await); err != nil {
		return protocol.PopRequest{}, err
	}
	r := protocol.PopRequest{
		Session: s.id, Topic: o.Topic, FilterTags: o.FilterTags,
		Max: uint16(max(o.Max, 1)), MaxBytes: uint32(o.MaxBytes), InvisibleMs: invisible,
		Start: uint8(o.Start), GroupVersion: s.GroupVersion(),
	}
	if !o.StartAt.IsZero() {
		r.Start, r.StartTimeMs = protocol.StartTime, uint64(max(o.StartAt.UnixMilli(), 1))
	}
	if err := r.Validate(); err != nil {
		return r, refused(protocol.OpPop, err)
	}
	return r, nil
}

// wireMs converts d to milliseconds, rounding up. It returns an error if the result does not fit the protocol.
func wireMs(op protocol.Opcode, what string, d time.Duration) (uint32, error) {
	ms := ceilMs(d)
	if ms < 0 || ms > 1<<32-1 {
		return 0, invalid(op, "%s of %v", what, d)
	}
	return uint32(ms), nil
}

// leaseMs is like wireMs for an invisible time. It raises a nonzero value to the broker's minimum.
func leaseMs(op protocol.Opcode, what string, d time.Duration) (uint32, error) {
	ms, err := wireMs(op, what, d)
	if ms > 0 {
		ms = max(ms, protocol.MinInvisibleMs)
	}
	return ms, err
}

// awaitMs returns how long the broker should wait. The wait ends slightly before the deadline of ctx, so that the
// caller is still there to receive the answer.
func awaitMs(ctx context.Context, await time.Duration) uint32 {
	await = min(await, protocol.MaxAwaitMs*time.Millisecond)
	if end, ok := ctx.Deadline(); ok {
		left := time.Until(end)
		await = min(await, left-min(left/10, 100*time.Millisecond))
	}
	return uint32(max(await.Milliseconds(), 0))
}

// releaseOrphaned releases the messages in the answer to a pop whose caller has stopped waiting.
func (s *Session) releaseOrphaned(x *call) {
	var answer protocol.PopAnswer
	if answer.Decode(x.body) != nil || len(answer.Rows) == 0 {
		return
	}
	l := s.client.link
	cause := s.client.supportedCause(CauseUnseen)
	request := protocol.ChangeInvisibleRequest{Session: s.id, Entries: make([]protocol.ChangeEntry, len(answer.Rows))}
	for i := range answer.Rows {
		request.Entries[i] = protocol.ChangeEntry{Receipt: answer.Rows[i].Receipt, Ordinal: 1, Cause: cause}
	}
	c := l.newCall(protocol.OpChangeInvisible, 0, 1<<minFrameClass)
	c.frame.b = request.Append(c.frame.b)
	l.submitDetached(c, nil)
}
