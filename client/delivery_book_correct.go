package client

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

const (
	// maxCorrectionWait is how long Correct waits for the broker. The job's work is done, and may have a timeout.
	maxCorrectionWait = time.Second
	// correctWithin is how long the client tries to deliver a correction.
	correctWithin = 10 * time.Minute
)

// Booking is a booking that Delivery.Book has made. It is safe for concurrent use, also after its handler has returned.
type Booking struct {
	apply       func(ctx context.Context, used int) // nil if there is nothing to correct
	isCorrected atomic.Bool
}

// Correct replaces the booked units by those that were used. Fewer units free the rest for other jobs, and more become
// a debt that later bookings wait for.
//
// Correct never waits for the budget, and works even if ctx is cancelled. If the broker does not answer within a
// second, the client delivers the correction in the background, for up to ten minutes or until the Consumer or the
// Client has stopped. A correction that the broker does not get is logged, because an error would fail a job whose paid
// call has succeeded.
//
// Errors: ErrInvalid for a number that Book would refuse, and if the booking was already corrected.
func (b *Booking) Correct(ctx context.Context, used int) error {
	if err := checkUnits(protocol.OpCorrectBooking, used); err != nil {
		return err
	}
	if b.isCorrected.Swap(true) {
		return invalid(protocol.OpCorrectBooking, "a booking can be corrected only once")
	}
	if b.apply != nil {
		b.apply(ctx, used)
	}
	return nil
}

// correction is what the correction of a booking needs. It holds no Delivery, whose memory may be reused.
type correction struct {
	client  *Client
	run     *consumerRun // nil with Session.Pop
	log     *slog.Logger
	request protocol.CorrectBookingRequest
}

func (c *correction) send(ctx context.Context, used int) {
	if c.request.Used = uint32(used); c.request.Used == c.request.Booked {
		return
	}
	sending, sent := c.run.delayStop()
	waiting, stopWaiting := context.WithTimeout(context.Background(), maxCorrectionWait)
	go func() {
		defer stopWaiting()
		defer sent()
		if err := c.deliver(sending); err != nil {
			c.log.WarnContext(ctx, "the broker may not have got the correction of a booking", "group", c.request.Group,
				"booked", c.request.Booked, "used", used, "error", err)
		}
	}()
	<-waiting.Done()
}

// deliver repeats the request while that is safe. A debt that counts twice only delays other jobs, but units that are
// returned twice would let them exceed the budget.
func (c *correction) deliver(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, correctWithin)
	defer cancel()
	for {
		err := c.client.link.roundTrip(ctx, protocol.OpCorrectBooking, 0, &c.request, nil)
		if errors.Is(err, ErrUnsupported) { // such a broker has no budgets
			return nil
		}
		mayRepeat := c.request.Used > c.request.Booked || !errors.Is(err, ErrOutcomeUnknown)
		if !isPassing(err) || !mayRepeat || !pause(ctx, bookingRetryInterval) {
			return err
		}
	}
}

// delayStop makes the shutdown of the run wait for a request as it waits for acks. The request must use ctx, and call
// done when it ends. r may be nil, or have stopped.
func (r *consumerRun) delayStop() (ctx context.Context, done func()) {
	if r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
	}
	if r == nil || r.acks.closed {
		return context.Background(), func() {}
	}
	r.settlers.Add(1)
	return r.settleCtx, r.settlers.Done
}
