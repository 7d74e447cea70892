package client

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Cause is the reason for changing a lease.
type Cause uint8

// String returns the name of the cause.
func (c Cause) String() string { return protocol.Cause(c).String() }

// LogValue logs the name instead of the number.
func (c Cause) LogValue() slog.Value { return slog.StringValue(c.String()) }

const (
	CauseRenew     Cause = Cause(protocol.CauseRenew)     // extend or shorten the lease
	CauseFailed    Cause = Cause(protocol.CauseFailed)    // release the message and count a failure
	CausePostponed Cause = Cause(protocol.CausePostponed) // release the message without counting a failure
	// CauseUnseen releases a prefetched message that no handler has started. The message keeps its position in its
	// queue and its attempt number.
	CauseUnseen Cause = Cause(protocol.CauseUnseen)
	// CauseReject makes the message a dead letter at once.
	CauseReject Cause = Cause(protocol.CauseReject)
	// CauseSuspended releases a job until a step that it awaits can continue. The attempt is not counted.
	CauseSuspended Cause = Cause(protocol.CauseSuspended)
)

// Change is one entry of Session.ChangeInvisible.
type Change struct {
	// Delivery is the lease to change, and is updated from the broker's answer. If you have only a receipt, set Receipt
	// and Ordinal instead. Ordinal is 1 for the first change of a lease, 2 for the second, and so on. A retry repeats
	// the same ordinal.
	Delivery *Delivery
	Receipt  []byte
	Ordinal  uint32

	Cause Cause
	// Invisible is how long the message stays unavailable from now. Its meaning depends on the cause:
	//
	//	CauseRenew                the new remaining time of the lease, at least 10 ms; 0 releases the message
	//	CausePostponed            the delay
	//	CauseFailed               the delay; 0 selects the group's back-off
	//	the other causes          must be 0
	//
	// A positive delay is rounded up to at least 10 ms, and a negative one means as soon as possible.
	Invisible time.Duration
	// Reason is stored with the message for operators to read. It is cut to 255 bytes, and control characters are
	// replaced by spaces.
	Reason string
	// File, Line and Traceback say where a failure came from. They are stored as those of a TracedError are.
	File      string
	Line      int
	Traceback string
	// Checkpoint, if not empty, replaces the message's checkpoint, as Delivery.SaveCheckpoint does. On a full disk, a
	// change with a checkpoint fails with ErrStoreFull, but a change without one can still release the message.
	Checkpoint []byte

	extends   bool // with CauseRenew, never shorten the lease
	automatic bool // the consumer sent it, not a handler, so it does not count as progress
}

// Ordinals make changes idempotent. The broker applies a change with the next ordinal, repeats its answer for the
// latest ordinal, and refuses all others. The changes of one lease are therefore sent one at a time. If an answer is
// lost, it is unknown whether the ordinal was used. The client resolves that by repeating the same change before it
// sends a different one.

// openChange is a change of a lease that was sent, and whose outcome is unknown.
type openChange struct {
	cause       Cause
	invisibleMs uint32
	reason      string
	checkpoint  []byte
}

// same reports whether e requests the same change as o.
func (o *openChange) same(e *protocol.ChangeEntry) bool {
	return protocol.Cause(o.cause) == e.Cause && o.invisibleMs == e.InvisibleMs && bytes.Equal(o.checkpoint, e.Checkpoint)
}

// changeRun locks the deliveries of one ChangeInvisible call against concurrent changes. over is closed when it ends.
type changeRun struct {
	over chan struct{}
}

// ChangeInvisible extends, shortens or releases leases. It returns one result per change, in order, and the first error
// among them. An invalid change gets ErrInvalid as its result, and does not affect the others. An extension is a
// renewal, and has the limits that [Session.Extend] describes.
//
// The client retries the call after a lost connection. Calls for the same delivery run one at a time. If the outcome is
// unknown, it is safe to call again, with the same change or a different one.
func (s *Session) ChangeInvisible(ctx context.Context, changes []Change) ([]SettleResult, error) {
	entries := make([]protocol.ChangeEntry, 0, len(changes))
	changes, refused := splitRefused(changes, func(x *Change) error {
		var entry protocol.ChangeEntry
		err := s.changeEntry(x, &entry)
		if err == nil {
			entries = append(entries, entry)
		}
		return err
	})
	results, err := s.changeAll(ctx, changes, entries)
	if err != nil {
		return nil, err
	}
	results = refused.merge(results)
	return results, firstRefusal(results)
}

// changeAll performs changes, whose encoded forms are entries. If it returns an error, none of them was sent.
func (s *Session) changeAll(ctx context.Context, changes []Change, entries []protocol.ChangeEntry) ([]SettleResult, error) {
	run, err := s.beginChange(ctx, changes)
	if err != nil {
		return nil, err
	}
	defer s.endChange(run, changes)
	if err := s.resolve(ctx, changes, entries); err != nil {
		return nil, err
	}
	s.mu.Lock()
	for i := range changes {
		if d := changes[i].Delivery; d != nil {
			entries[i].Ordinal = d.ordinal + 1
			if changes[i].extends && d.open == nil {
				entries[i].InvisibleMs = max(entries[i].InvisibleMs, d.leftMs())
			}
		}
	}
	s.mu.Unlock()
	results := s.change(ctx, entries, tracebacksOf(changes), func(i int) *Delivery { return changes[i].Delivery })
	s.retryReleases(ctx, changes, entries, results)
	for i := range changes {
		if results[i].Err == nil && !changes[i].automatic && changes[i].Cause != CauseUnseen {
			s.markProgress()
			break
		}
	}
	for i := range changes {
		if x := &changes[i]; x.Cause == CauseRenew && !x.automatic && results[i].Err == nil {
			x.Delivery.noteActive()
		}
	}
	return results, nil
}

// maxOrdinalSkips is how many used ordinals retryReleases skips before it gives up.
const maxOrdinalSkips = 4

// retryReleases repeats, with higher ordinals, the releases that were refused only because of their ordinal. The lease
// still exists in that case. A change that the Delivery does not know of has used the ordinal: one that was made by
// receipt, or one that arrived unexpectedly late.
func (s *Session) retryReleases(ctx context.Context, changes []Change, entries []protocol.ChangeEntry, results []SettleResult) {
	for try := 1; ; try++ {
		var again []protocol.ChangeEntry
		var of []Change
		var at []int
		for i := range changes {
			d := changes[i].Delivery
			if d == nil || !ordinalUsed(results[i].Err) {
				continue
			}
			e := entries[i]
			if e.Cause == protocol.CauseRenew && e.InvisibleMs > 0 || try > maxOrdinalSkips {
				d.forget()
				continue
			}
			e.Ordinal += uint32(try)
			again, of, at = append(again, e), append(of, changes[i]), append(at, i)
		}
		if len(again) == 0 {
			return
		}
		for i, result := range s.change(ctx, again, tracebacksOf(of), func(i int) *Delivery { return of[i].Delivery }) {
			results[at[i]] = result
		}
	}
}

// ordinalUsed reports whether a change was refused only because of its ordinal.
func ordinalUsed(err error) bool {
	e, ok := err.(*StatusError)
	return ok && e.Status == StatusStale && e.Reason == ReasonOrdinal
}

// changeEntry validates x and encodes it in e. For a change of a Delivery, the caller sets the ordinal later.
func (s *Session) changeEntry(x *Change, e *protocol.ChangeEntry) error {
	*e = protocol.ChangeEntry{
		Receipt: x.Receipt, Ordinal: x.Ordinal, Cause: protocol.Cause(x.Cause), Reason: withPlace(reasonText(x.Reason), x.File, x.Line),
		Checkpoint: x.Checkpoint,
	}
	switch {
	case x.Cause == CauseUnseen && x.Invisible > 0:
		return invalid(protocol.OpChangeInvisible, "CauseUnseen does not take a delay, but got %v", x.Invisible)
	case x.Cause == CauseReject && x.Invisible > 0:
		return invalid(protocol.OpChangeInvisible, "CauseReject does not take a delay, but got %v", x.Invisible)
	}
	if d := x.Delivery; d != nil {
		if d.session != s {
			return invalid(protocol.OpChangeInvisible, "the delivery belongs to another session")
		}
		e.Receipt = d.Receipt
	} else if x.Ordinal == 0 {
		return invalid(protocol.OpChangeInvisible, "invalid ordinal 0: the first change of a lease has ordinal 1")
	}
	var err error
	if e.InvisibleMs, err = leaseMs(protocol.OpChangeInvisible, "invisible time", x.invisible()); err != nil {
		return err
	}
	if err := checkCheckpoint(protocol.OpChangeInvisible, e.Checkpoint); err != nil {
		return err
	}
	return checkReceipt(protocol.OpChangeInvisible, e.Receipt)
}

// invisible returns x.Invisible, but moves a delay that is too short for the broker to the next valid one. Programs
// compute delays, as with time.Until.
func (x *Change) invisible() time.Duration {
	switch {
	case x.Cause == CausePostponed && x.Invisible <= 0:
		return 0
	case x.Cause == CausePostponed, x.Cause == CauseFailed && x.Invisible != 0:
		return max(x.Invisible, protocol.MinInvisibleMs*time.Millisecond)
	}
	return x.Invisible
}

// beginChange waits until no other call is changing any of the deliveries, and then locks all of them at once.
func (s *Session) beginChange(ctx context.Context, changes []Change) (*changeRun, error) {
	run := &changeRun{over: make(chan struct{})}
	for {
		other, err := s.tryBegin(run, changes)
		if err != nil {
			return nil, err
		}
		if other == nil {
			return run, nil
		}
		select {
		case <-other.over:
		case <-ctx.Done():
			return nil, fmt.Errorf("leasemq: %s: an earlier change of the same delivery is under way: %w", protocol.OpChangeInvisible, ctx.Err())
		}
	}
}

// tryBegin locks all deliveries for run. If another run has locked one, it locks none and returns that run.
func (s *Session) tryBegin(run *changeRun, changes []Change) (*changeRun, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range changes {
		d := changes[i].Delivery
		if d == nil {
			continue
		}
		if other := d.changing; other != nil {
			for _, taken := range changes[:i] {
				if taken.Delivery != nil {
					taken.Delivery.changing = nil
				}
			}
			if other == run {
				return nil, invalid(protocol.OpChangeInvisible, "the call has two changes for the same delivery")
			}
			return other, nil
		}
		d.changing = run
	}
	return nil, nil
}

func (s *Session) endChange(run *changeRun, changes []Change) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range changes {
		if d := changes[i].Delivery; d != nil {
			d.changing = nil
		}
	}
	close(run.over)
}

// resolve repeats each earlier change with an unknown outcome, unless the new change is the same. Otherwise the broker
// would take the new change for a repetition, or refuse it for skipping an ordinal.
func (s *Session) resolve(ctx context.Context, changes []Change, entries []protocol.ChangeEntry) error {
	var again []protocol.ChangeEntry
	var of []*Delivery
	s.mu.Lock()
	for i := range changes {
		d := changes[i].Delivery
		if d == nil || d.open == nil || d.open.same(&entries[i]) {
			continue
		}
		again = append(again, protocol.ChangeEntry{
			Receipt: d.Receipt, Ordinal: d.ordinal + 1,
			Cause: protocol.Cause(d.open.cause), InvisibleMs: d.open.invisibleMs, Reason: d.open.reason, Checkpoint: d.open.checkpoint,
		})
		of = append(of, d)
	}
	s.mu.Unlock()
	if len(again) == 0 {
		return nil
	}
	results := s.change(ctx, again, nil, func(i int) *Delivery { return of[i] })
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, d := range of {
		if d.open != nil {
			return fmt.Errorf("leasemq: %s: the outcome of an earlier change is still open: %w", protocol.OpChangeInvisible, results[i].Err)
		}
	}
	return nil
}

// change sends entries and updates the deliveries with the results. tracebacks is nil or has one for each entry.
func (s *Session) change(
	ctx context.Context, entries []protocol.ChangeEntry, tracebacks []string, delivery func(int) *Delivery,
) []SettleResult {
	results := make([]SettleResult, len(entries))
	run := settleRun{session: s, op: protocol.OpChangeInvisible, results: results}
	if tracebacks != nil {
		run.op, run.maxEntries = protocol.OpFail, protocol.MaxFailEntries
	}
	mark := s.markClock()
	run.begin(func(dst []byte, from, to int) []byte {
		request := protocol.ChangeInvisibleRequest{Session: s.id, Entries: entries[from:to]}
		if run.op == protocol.OpFail {
			return (&protocol.FailRequest{ChangeInvisibleRequest: request, Tracebacks: tracebacks[from:to]}).Append(dst)
		}
		return request.Append(dst)
	})
	run.end(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range run.parts {
		p := &run.parts[i]
		for j := p.from; j < p.to; j++ {
			if d := delivery(j); d != nil {
				d.noteChange(p, &entries[j], &results[j], mark)
			}
		}
	}
	return results
}

// noteChange updates d with the result of a change. The caller holds session.mu.
func (d *Delivery) noteChange(p *settlePart, e *protocol.ChangeEntry, r *SettleResult, mark clockMark) {
	switch {
	case p.err != nil && p.decided && !outcomeOpen(p.err):
		return // the whole request was refused; an earlier unknown outcome stays unknown
	case p.err != nil:
		if p.sent {
			d.open = &openChange{Cause(e.Cause), e.InvisibleMs, e.Reason, bytes.Clone(e.Checkpoint)}
		}
		return
	}
	d.open = nil
	switch {
	case r.Err == nil && e.Cause == protocol.CauseRenew && e.InvisibleMs > 0:
		d.ordinal = e.Ordinal
		t := d.editTerms()
		t.deadline, t.length = p.sentAt.Add(r.Remaining-d.session.downtime()), r.Remaining
		t.stoppedBefore = mark.stoppedAtMost(p.sentAt)
		t.renewalsLeft, t.budget = r.RenewalsLeft, r.Budget
	case r.Err == nil:
		d.ordinal = e.Ordinal
		d.noLongerHeld()
	case ordinalUsed(r.Err): // see retryReleases
	case leaseOver(r.Err):
		d.noLongerHeld()
	}
}

// outcomeOpen reports whether a change that failed with err may still have taken effect.
func outcomeOpen(err error) bool {
	e, ok := err.(*StatusError)
	return !ok || e.Status == StatusStoreFailed || e.Status == StatusInternal
}

// Extend makes the lease of d last for at least the given time from now. It never shortens a lease; ChangeInvisible
// can. A time that is not positive fails with ErrInvalid, and leaves the lease as it is.
//
// By default, a group allows three renewals per attempt. A fourth fails with [ErrRenewLimit], and the lease keeps its
// deadline. "leasemq group update GROUP --max-renewals -1" removes that limit, which is GroupOptions.MaxRenewals in Go.
// A renewal beyond the group's --max-total fails in the same way. [Delivery.RenewalsLeft] and [Delivery.Budget] report
// what remains.
func (s *Session) Extend(ctx context.Context, d *Delivery, invisible time.Duration) error {
	if invisible <= 0 {
		return invalid(protocol.OpChangeInvisible, "cannot extend a lease by %v: pass a positive time, or call Release", invisible)
	}
	return s.changeOne(ctx, Change{Delivery: d, Cause: CauseRenew, Invisible: invisible, extends: true})
}

// leftMs returns the remaining time of the lease, in whole milliseconds. The caller holds session.mu.
func (d *Delivery) leftMs() uint32 {
	left := time.Until(d.end()).Milliseconds()
	return uint32(min(max(left, 0), protocol.MaxInvisibleMs))
}

// Release ends the lease of d without counting a failure. The message is ready again after delay, which is rounded
// up to at least 10 ms. With 0 or a negative delay, it is ready at once.
func (s *Session) Release(ctx context.Context, d *Delivery, delay time.Duration) error {
	return s.changeOne(ctx, Change{Delivery: d, Cause: CausePostponed, Invisible: delay})
}

// Fail ends the lease of d and counts a failure. The message is retried after the group's back-off.
func (s *Session) Fail(ctx context.Context, d *Delivery, reason string) error {
	return s.changeOne(ctx, Change{Delivery: d, Cause: CauseFailed, Reason: reason})
}

// Reject makes d a dead letter at once.
func (s *Session) Reject(ctx context.Context, d *Delivery, reason string) error {
	return s.changeOne(ctx, Change{Delivery: d, Cause: CauseReject, Reason: reason})
}

func (s *Session) changeOne(ctx context.Context, x Change) error {
	_, err := s.ChangeInvisible(ctx, []Change{x})
	return err
}
