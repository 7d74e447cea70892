package work

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// This file connects the lines book, withdraw and correct to client.Delivery.Book, which holds the rules.

// bookingLine is one of those lines. Like the lines in lines.go, it is a released interface.
type bookingLine struct {
	Request   uint64 `json:"request"`
	Units     int    `json:"units"`
	Step      string `json:"step"`
	HasBooked bool   `json:"has_booked"`
}

func isBookingType(lineType string) bool {
	return lineType == "book" || lineType == "withdraw" || lineType == "correct"
}

// bookedLine answers a book line.
type bookedLine struct {
	Type    string `json:"type"`
	Job     uint64 `json:"job"`
	Request uint64 `json:"request"`
	Cause   string `json:"cause,omitempty"`
	Error   string `json:"error,omitempty"`
}

// serveBooking handles a line about a booking. j is nil if the job has an outcome.
func (c *child) serveBooking(j *job, line *report) error {
	reply := func(cause, text string) {
		c.send(&bookedLine{Type: "booked", Job: line.Job, Request: line.booking.Request, Cause: cause, Error: text})
	}
	switch {
	case j == nil && line.Type == "book":
		reply("failed", "the job already has an outcome")
	case j == nil:
	case line.Type == "book":
		return j.bookings.book(line.booking, reply)
	case line.Type == "withdraw":
		j.bookings.withdraw(line.booking.Request)
	default:
		j.bookings.correct(line.booking, c.runner.Logger)
	}
	return nil
}

// jobBookings holds the bookings of one job. Each request has a goroutine, so that none keeps lines from being read.
type jobBookings struct {
	ctx      context.Context // the job's
	delivery *client.Delivery
	steps    *jobSteps // nil in a job without steps
	// isTold is closed when the process has been sent the job's cancel line, or has finished the job.
	isTold   chan struct{}
	tellOnce sync.Once
	serving  sync.WaitGroup

	mu        sync.Mutex
	waiting   map[uint64]context.CancelFunc // by request
	granted   map[uint64]*client.Booking    // those that have not been corrected
	corrected chan struct{}                 // closed when all corrections so far have returned; nil before the first
}

func (b *jobBookings) noteTold() { b.tellOnce.Do(func() { close(b.isTold) }) }

// book starts a booking, and calls reply when it has ended.
func (b *jobBookings) book(line *bookingLine, reply func(cause, text string)) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiting[line.Request] != nil || b.granted[line.Request] != nil {
		return fmt.Errorf("the job already has a booking with the request %d", line.Request)
	}
	if b.waiting == nil {
		b.waiting, b.granted = map[uint64]context.CancelFunc{}, map[uint64]*client.Booking{}
	}
	ctx, cancel := context.WithCancel(b.ctx)
	b.waiting[line.Request] = cancel
	corrected := b.corrected
	b.serving.Go(func() {
		defer cancel()
		booking, err := b.await(ctx, line, corrected)
		b.mu.Lock()
		delete(b.waiting, line.Request)
		if err == nil {
			b.granted[line.Request] = booking
		}
		b.mu.Unlock()
		reply(b.describe(err))
	})
	return nil
}

func (b *jobBookings) await(ctx context.Context, line *bookingLine, corrected chan struct{}) (*client.Booking, error) {
	if b.steps != nil {
		defer b.steps.timers.pause(line.Step)()
	}
	if corrected != nil { // a booking must not overtake a debt
		<-corrected
	}
	d := clienthook.Of(b.delivery)
	if line.HasBooked {
		_, _ = d.Book(ctx, line.Step, 0) // it is granted at once, so the next one is not the first
	}
	return d.Book(ctx, line.Step, line.Units)
}

// describe returns the cause and the error of a bookedLine.
func (b *jobBookings) describe(err error) (cause, text string) {
	switch postponement, isPostponed := errors.AsType[client.ErrPostpone](err); {
	case err == nil:
		return "", ""
	case b.ctx.Err() != nil:
		<-b.isTold
		return "cancelled", context.Cause(b.ctx).Error()
	case isPostponed:
		return "postponed", strings.TrimSuffix(err.Error(), ": "+postponement.Error())
	}
	if refusal, ok := errors.AsType[*client.StatusError](err); ok && errors.Is(err, client.ErrBookingTooLarge) {
		return "too_large", refusal.Message
	}
	return "failed", err.Error()
}

func (b *jobBookings) withdraw(request uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if cancel := b.waiting[request]; cancel != nil {
		cancel()
	}
}

// correct starts a correction. The job's work is done, so a mistake is only logged.
func (b *jobBookings) correct(line *bookingLine, log *slog.Logger) {
	b.mu.Lock()
	defer b.mu.Unlock()
	booking, earlier, corrected := b.granted[line.Request], b.corrected, make(chan struct{})
	delete(b.granted, line.Request)
	b.corrected = corrected
	b.serving.Go(func() {
		defer close(corrected)
		err := errors.New("the booking has not been granted, or was already corrected")
		if booking != nil {
			err = booking.Correct(b.ctx, line.Units)
		}
		if err != nil {
			log.Warn("cannot correct a booking", "message", b.delivery.ID, "request", line.Request, "error", err)
		}
		if earlier != nil {
			<-earlier
		}
	})
}

// finish withdraws the bookings that still wait, and waits for the corrections. No line of the job may follow.
func (b *jobBookings) finish() {
	b.noteTold()
	b.mu.Lock()
	for _, cancel := range b.waiting {
		cancel()
	}
	b.mu.Unlock()
	b.serving.Wait()
}
