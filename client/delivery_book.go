package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/worktime"
	"github.com/leasemq/leasemq/protocol"
)

// ErrBookingTooLarge means that a booking exceeds a whole budget. The error is also a *StatusError that names the
// budget.
var ErrBookingTooLarge = errors.New("leasemq: the booking exceeds a whole budget")

const (
	// bookingCheckInterval is how often a booking that waits reports progress, and checks whether it must give up.
	bookingCheckInterval = 250 * time.Millisecond
	// bookingRetryInterval is the time between two requests while the broker cannot serve them.
	bookingRetryInterval = 500 * time.Millisecond
	// bookingPostponement is not 0, because the broker keeps no reason for a postponement without a delay.
	bookingPostponement = ErrPostpone(time.Millisecond)
)

// Book books units, such as tokens, against the budgets of the job's group and order key, and waits until both cover
// them. Call it with an estimate before a call to a provider, and pass the real number to Booking.Correct afterwards.
// With steps, call it inside the function of the step that makes that call, and pass the context of that function.
//
// The wait counts as progress, lasts through restarts of the broker, and does not count for the timeout of a task or
// a step. Another deadline of ctx, and the last possible end of the lease, cannot move. After half of the time until
// those, Book returns an error that wraps ErrPostpone. Return that error, and the broker starts the job again when the
// budget covers it, without using a try. The same happens at a graceful shutdown. Neither applies once the handler or
// the step has been granted a booking, because a postponement would repeat a paid call.
//
// Book succeeds at once for 0 units, without a budget, and in RunAssigned. With Session.Pop, the caller has to extend
// the lease meanwhile.
//
// Errors: ErrBookingTooLarge; ErrInvalid for a negative number or one above 4294967294; that of ctx; ErrLeaseLost.
func (d *Delivery) Book(ctx context.Context, units int) (*Booking, error) {
	step, _ := ctx.Value(clienthook.RunningStep{}).(string)
	return d.book(ctx, step, units)
}

// book is Book within the function of a step, or outside steps if step is empty.
func (d *Delivery) book(ctx context.Context, step string, units int) (*Booking, error) {
	if err := checkUnits(protocol.OpBook, units); err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("leasemq: %s: %w", protocol.OpBook, err)
	}
	switch {
	case d.turn != nil:
		return new(Booking), nil
	case d.session == nil:
		return d.offline.book(d.OrderKey(), units)
	}
	w := &bookingWait{d: d, grants: d.bookingGrants(), step: step}
	w.request = protocol.BookRequest{Number: w.grants.nextNumber(), Units: uint32(units), Key: d.OrderKey()}
	var atMs uint64
	if units > 0 {
		var err error
		if atMs, err = w.run(ctx); err != nil {
			return nil, err
		}
	}
	w.grants.add(step)
	if units > 0 && atMs == 0 { // no budget applies
		return new(Booking), nil
	}
	c := &correction{client: d.session.client, run: d.run, log: d.logger()}
	c.request = protocol.CorrectBookingRequest{AtMs: atMs, Booked: uint32(units), Group: d.Group(), Key: w.request.Key}
	return &Booking{apply: c.send}, nil
}

func checkUnits(op protocol.Opcode, units int) error {
	if most := int64(protocol.UnlimitedUnits - 1); units < 0 || int64(units) > most {
		return invalid(op, "the number of units must be from 0 to %d, not %d", most, units)
	}
	return nil
}

// bookingGrants says which parts of one call of a handler have been granted a booking.
type bookingGrants struct {
	mu         sync.Mutex
	lastNumber uint32
	steps      map[string]bool // the empty name stands for the code outside steps
}

// bookingGrants returns those of the handler of d. The jobs of a batch share them, because an error of the handler
// postpones all of its jobs.
func (d *Delivery) bookingGrants() *bookingGrants {
	if r := d.run; r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		if w := d.runningWork(); w != nil {
			d = w.jobs[0].d
		}
	}
	return &d.ensureReply().bookings
}

func (g *bookingGrants) nextNumber() uint32 {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.lastNumber++
	return g.lastNumber
}

func (g *bookingGrants) add(step string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.steps == nil {
		g.steps = map[string]bool{}
	}
	g.steps[step] = true
}

func (g *bookingGrants) has(step string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.steps[step]
}

// bookingWait is one call of Book. The caller's goroutine sends the requests, each of which may wait for a connection.
// Another goroutine therefore watches the job.
type bookingWait struct {
	d       *Delivery
	grants  *bookingGrants
	step    string
	request protocol.BookRequest

	mostTimeLeft time.Duration // the highest result of timeLeft so far; only watch uses it
}

// run returns protocol.BookAnswer.AtMs when the booking is granted.
func (w *bookingWait) run(ctx context.Context) (atMs uint64, err error) {
	defer worktime.Pause(ctx)()
	waiting, stop := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() { stop(w.watch(waiting)) })
	defer watcher.Wait()
	defer stop(nil)
	for {
		answer, err := w.ask(waiting)
		if err == nil && answer.RetryMs == 0 {
			return answer.AtMs, nil
		}
		if err != nil && waiting.Err() == nil {
			return 0, err
		}
		if err != nil || !pause(waiting, milliseconds(answer.RetryMs)) {
			break
		}
	}
	w.withdraw()
	if err := ctx.Err(); err != nil {
		return 0, fmt.Errorf("leasemq: %s: %w", protocol.OpBook, err)
	}
	return 0, context.Cause(waiting)
}

// ask sends one BOOK. If waiting can cure its error, ask returns an answer that says when to ask again.
func (w *bookingWait) ask(ctx context.Context) (protocol.BookAnswer, error) {
	w.noteProgress()
	held, answer := w.d.held(), new(protocol.BookAnswer)
	s := held.session
	w.request.Session, w.request.Receipt = s.id, held.Receipt
	err := s.Err()
	if err == nil {
		err = s.client.link.roundTrip(ctx, protocol.OpBook, 0, &w.request, answer)
		s.endIfLost(err)
	}
	refusal := refusalIn(err)
	switch {
	case err == nil:
		return *answer, nil
	case errors.Is(err, ErrUnsupported): // such a broker has no budgets
		return protocol.BookAnswer{}, nil
	case isPassing(err), w.d.run != nil && s.Err() != nil: // the consumer reclaims the lease, or cancels the handler
		return protocol.BookAnswer{RetryMs: uint32(bookingRetryInterval.Milliseconds())}, nil
	case refusal != nil && refusal.Status == StatusLimitExceeded:
		refusal.cause = ErrBookingTooLarge
	case leaseOver(err):
		held.forget()
		err = w.lost(err)
	case s.Err() != nil:
		err = w.lost(err)
	}
	return protocol.BookAnswer{}, err
}

// isPassing reports whether a request has failed only because the broker cannot serve it now.
func isPassing(err error) bool {
	if refusal := refusalIn(err); refusal != nil {
		switch refusal.Status {
		case StatusStoreFull, StatusStoreFailed, StatusDraining, StatusInternal:
			return true
		}
		return false
	}
	return errors.Is(err, ErrConnectionLost) || errors.Is(err, ErrNotConnected)
}

// lost returns the error for a lease that has ended. It postpones, because a batch handler that returns it must not
// fail its other jobs.
func (w *bookingWait) lost(why error) error {
	if !errors.Is(why, ErrLeaseLost) {
		why = lostBecause(ErrLeaseLost, why)
	}
	return fmt.Errorf("%w: %w", why, bookingPostponement)
}

// withdraw frees the booking's place without waiting. If the request is lost, the place lapses within seconds.
func (w *bookingWait) withdraw() {
	l := w.d.session.client.link
	w.request.Withdraw = true
	x := l.newCall(protocol.OpBook, 0, 1<<minFrameClass)
	x.frame.b, x.maxOffline, x.notify = w.request.Append(x.frame.b), bookingRetryInterval, l.free
	if l.submit(x) != nil {
		l.free(x)
	}
}

func (w *bookingWait) noteProgress() {
	if r := w.d.run; r != nil {
		r.noteOutput(w.d) // it restarts ProgressTimeout, and keeps the handler's note
	}
}

// watch reports progress until ctx ends, or until the booking must give up. It then returns the reason.
func (w *bookingWait) watch(ctx context.Context) error {
	interval := bookingCheckInterval
	if r := w.d.run; r != nil && r.opts.ProgressTimeout > 0 {
		interval = min(interval, r.opts.ProgressTimeout/4)
	}
	for patience := w.patience(ctx); pause(ctx, max(min(interval, patience), time.Millisecond)); {
		w.noteProgress()
		if why := w.d.whyLeaseEnded(); why != nil {
			return w.lost(why)
		}
		switch patience = w.patience(ctx); {
		case w.grants.has(w.step):
			patience = interval
		case w.d.isShuttingDown():
			return w.postponed("the worker shuts down")
		case patience <= 0:
			return w.postponed("half of its time has passed")
		}
	}
	return nil
}

func (w *bookingWait) postponed(why string) error {
	return fmt.Errorf("the job waits for %d units of its budget, and %s: %w", w.request.Units, why, bookingPostponement)
}

// patience returns for how much longer the job has half of the time that it had.
func (w *bookingWait) patience(ctx context.Context) time.Duration {
	left := w.d.leaseTimeLeft()
	if deadline, ok := ctx.Deadline(); ok {
		left = min(left, time.Until(deadline))
	}
	if left == UnlimitedBudget {
		return left
	}
	w.mostTimeLeft = max(w.mostTimeLeft, left)
	return left - w.mostTimeLeft/2
}

// leaseTimeLeft returns how long the lease lasts with the renewals of its Consumer, or UnlimitedBudget. A limit on the
// number of renewals counts only when it is reached.
func (d *Delivery) leaseTimeLeft() time.Duration {
	t := d.held().terms()
	left := time.Until(t.deadline)
	switch {
	case d.run == nil || d.run.opts.NoRenewals || t.renewalsLeft == 0:
		return left
	case t.budget == UnlimitedBudget:
		return UnlimitedBudget
	}
	return left + t.budget
}

// whyLeaseEnded returns why the Consumer has given up the job of d, or nil. The caller of Book may have a context that
// does not show it, as in a batch that continues.
func (d *Delivery) whyLeaseEnded() error {
	if d.run == nil {
		return nil
	}
	d.run.mu.Lock()
	defer d.run.mu.Unlock()
	w := d.runningWork()
	if w == nil {
		return errors.New("the job's handler has returned")
	}
	return cmp.Or(d.job.lost, w.ctx.why())
}
