package client_test

import (
	"context"
	"errors"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// budgeted is a group whose jobs may book 100 units in budgetPeriod, and that allows no failure.
type budgeted struct {
	*house
	c    *client.Client
	line *line
}

const budgetPeriod = 2 * time.Minute

func withBudget(t *testing.T, rules client.GroupOptions, test func(*testing.T, *budgeted)) {
	inHouse(t, func(t *testing.T, h *house) {
		b := &budgeted{house: h}
		b.c, b.line = h.process()
		defer b.c.Close()
		rules.Budget, rules.BudgetPer, rules.MaxFailures = 100, budgetPeriod, 1
		h.createJobs(b.c, rules)
		test(t, b)
	})
}

func (b *budgeted) sendJob() client.JobRef {
	sent, err := b.c.Producer(client.ProducerOptions{}).Send(b.t.Context(), &client.Message{Topic: "jobs"})
	if err != nil {
		b.t.Fatal(err)
	}
	return client.JobRef{ID: sent.ID}
}

func (b *budgeted) wantDone(job client.JobRef) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), 3*budgetPeriod)
	defer cancel()
	if end, err := b.c.Wait(ctx, job); err != nil || end.Ending != client.EndingDone {
		b.t.Fatalf("the job is %s: %s %v", end.Ending, end.Error, err)
	}
}

// runOne runs a job with a consumer of its own, and returns how long that took.
func (b *budgeted) runOne(o client.ConsumerOptions, h client.Handler) time.Duration {
	b.t.Helper()
	began := time.Now()
	defer b.runConsumer(b.c, o, h)()
	b.wantDone(b.sendJob())
	return time.Since(began)
}

func books(units ...int) client.Handler {
	return func(ctx context.Context, d *client.Delivery) error {
		for _, n := range units {
			if _, err := d.Book(ctx, n); err != nil {
				return err
			}
		}
		return nil
	}
}

// leaveTooLittle books so much that a job still starts, but has to wait for 90 units.
func (b *budgeted) leaveTooLittle() { b.runOne(client.ConsumerOptions{}, books(20)) }

// reporting sends the results of h to the returned channel.
func reporting(h client.Handler) (client.Handler, chan error) {
	results := make(chan error, 100)
	return func(ctx context.Context, d *client.Delivery) error {
		err := h(ctx, d)
		results <- err
		return err
	}, results
}

func isPostponement(err error) bool { return errors.As(err, new(client.ErrPostpone)) }

func TestLongWaitForBudgetMarksNothingAndUsesNoTry(t *testing.T) {
	rules := client.GroupOptions{
		Stalled: 10 * time.Second, Invisible: 5 * time.Second, MaxRenewals: client.UnlimitedRenewals,
	}
	withBudget(t, rules, func(t *testing.T, b *budgeted) {
		b.leaveTooLittle()
		h, results := reporting(books(90))
		defer b.runConsumer(b.c, client.ConsumerOptions{ProgressTimeout: 200 * time.Millisecond}, h)()
		job := b.sendJob()
		time.Sleep(budgetPeriod - time.Second)
		if idle := stalledFor(b.house, b.c); idle != 0 || len(results) > 0 {
			t.Errorf("stalled for %v, and %d attempts have ended", idle, len(results))
		}
		if b.wantDone(job); len(results) != 1 || strings.Contains(b.lines.String(), "WARN") {
			t.Errorf("%d attempts, and the log: %s", len(results), b.lines.String())
		}
	})
}

func TestWaitForBudgetSurvivesOutages(t *testing.T) {
	for name, outage := range map[string]func(*budgeted){
		"restart": func(b *budgeted) { b.restart(20*time.Second, b.line) },
		"reclaimed lease": func(b *budgeted) {
			b.line.set(true)
			time.Sleep(20 * time.Second)
			b.line.set(false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			rules := client.GroupOptions{SessionTimeout: 10 * time.Second, MaxRenewals: client.UnlimitedRenewals}
			withBudget(t, rules, func(t *testing.T, b *budgeted) {
				b.leaveTooLittle()
				began := time.Now()
				h, results := reporting(books(90))
				o := client.ConsumerOptions{ProgressTimeout: 5 * time.Second, OnOutage: client.ContinueInOutage}
				defer b.runConsumer(b.c, o, h)()
				job := b.sendJob()
				time.Sleep(30 * time.Second)
				outage(b)
				if err := <-results; err != nil || time.Since(began) < budgetPeriod {
					t.Errorf("the booking returned %v after %v", err, time.Since(began))
				}
				b.wantDone(job)
			})
		})
	}
}

func TestCancellationEndsWaitForBudgetAndFreesItsPlace(t *testing.T) {
	withBudget(t, client.GroupOptions{}, func(t *testing.T, b *budgeted) {
		b.leaveTooLittle()
		h, results := reporting(func(ctx context.Context, d *client.Delivery) error {
			return books(90)(context.WithoutCancel(ctx), d)
		})
		defer b.runConsumer(b.c, client.ConsumerOptions{}, h)()
		job := b.sendJob()
		time.Sleep(10 * time.Second)
		if _, err := b.c.CancelJob(t.Context(), job); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		if err := <-results; !errors.Is(err, client.ErrLeaseLost) || time.Since(began) > time.Second {
			t.Errorf("the booking returned %v after %v", err, time.Since(began))
		}
	})
}

func TestFirstBookingPostponesAfterHalfOfItsTime(t *testing.T) {
	const limit = 20 * time.Second
	for name, x := range map[string]struct {
		rules   client.GroupOptions
		timeout time.Duration
	}{
		"deadline":  {timeout: limit},
		"max-total": {rules: client.GroupOptions{Invisible: 5 * time.Second, MaxTotal: limit}, timeout: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			withBudget(t, x.rules, func(t *testing.T, b *budgeted) {
				b.leaveTooLittle()
				h, results := reporting(func(ctx context.Context, d *client.Delivery) error {
					ctx, cancel := context.WithTimeout(ctx, x.timeout)
					defer cancel()
					return books(90)(ctx, d)
				})
				defer b.runConsumer(b.c, client.ConsumerOptions{}, h)()
				began, job := time.Now(), b.sendJob()
				if err := <-results; !isPostponement(err) || time.Since(began).Round(time.Second) != limit/2 {
					t.Errorf("the booking returned %v after %v", err, time.Since(began))
				}
				if b.wantDone(job); len(results) != 1 {
					t.Errorf("the job was started %d more times, want once", len(results))
				}
			})
		})
	}
}

func TestLaterBookingWaitsUntilItsDeadline(t *testing.T) {
	withBudget(t, client.GroupOptions{}, func(t *testing.T, b *budgeted) {
		b.runOne(client.ConsumerOptions{}, func(ctx context.Context, d *client.Delivery) error {
			began := time.Now()
			ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
			defer cancel()
			if err := books(20, 90)(ctx, d); !errors.Is(err, context.DeadlineExceeded) || isPostponement(err) {
				t.Errorf("the booking returned %v after %v", err, time.Since(began))
			}
			return nil
		})
	})
}

func TestShutdownReleasesJobThatWaitsForItsFirstBooking(t *testing.T) {
	withBudget(t, client.GroupOptions{}, func(t *testing.T, b *budgeted) {
		b.leaveTooLittle()
		stop := b.runConsumer(b.c, client.ConsumerOptions{FinishWithin: time.Minute}, books(90))
		job := b.sendJob()
		time.Sleep(10 * time.Second)
		began := time.Now()
		if stop(); time.Since(began) > time.Second {
			t.Errorf("the shutdown took %v", time.Since(began))
		}
		defer b.runConsumer(b.c, client.ConsumerOptions{}, books(90))()
		b.wantDone(job)
	})
}

func TestJobsOfBatchShareTheirFirstBooking(t *testing.T) {
	withBudget(t, client.GroupOptions{}, func(t *testing.T, b *budgeted) {
		b.sendJob()
		b.sendJob()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		k := b.c.Consumer("g", "jobs", client.ConsumerOptions{Batch: 2, BatchWait: time.Second})
		_ = k.RunBatch(ctx, func(ctx context.Context, batch []*client.Delivery) error {
			defer stop()
			ctx, cancel := context.WithTimeout(ctx, budgetPeriod*3/2)
			defer cancel()
			if err := errors.Join(books(60)(ctx, batch[0]), books(60)(ctx, batch[1])); err != nil {
				t.Error(err)
			}
			return nil
		})
	})
}

func TestCorrectionChangesWhatLaterBookingsGet(t *testing.T) {
	for name, x := range map[string]struct {
		booked, used   int
		isAway, delays bool
	}{
		"down":                    {booked: 30, used: 5},
		"up":                      {booked: 5, used: 30, delays: true},
		"up from zero":            {booked: 0, used: 30, delays: true},
		"down without connection": {booked: 30, used: 5, isAway: true},
		"up without connection":   {booked: 5, used: 30, isAway: true, delays: true},
	} {
		t.Run(name, func(t *testing.T) {
			withBudget(t, client.GroupOptions{}, func(t *testing.T, b *budgeted) {
				b.runOne(client.ConsumerOptions{}, func(ctx context.Context, d *client.Delivery) error {
					booking, err := d.Book(ctx, x.booked)
					if err != nil {
						return err
					}
					ctx, cancel := context.WithCancel(ctx)
					if cancel(); x.isAway {
						b.line.set(true)
						time.Sleep(time.Millisecond)
						defer b.line.set(false)
					}
					if err := booking.Correct(ctx, x.used); err != nil {
						return err
					}
					if err := booking.Correct(ctx, 0); !errors.Is(err, client.ErrInvalid) {
						t.Errorf("a second correction returned %v", err)
					}
					return nil
				})
				if took := b.runOne(client.ConsumerOptions{}, books(90)); took > budgetPeriod/2 != x.delays {
					t.Errorf("the next job took %v", took)
				}
			})
		})
	}
}

func TestManualSessionBooksAndRefusesImpossibleUnits(t *testing.T) {
	withBudget(t, client.GroupOptions{Invisible: 20 * time.Second}, func(t *testing.T, b *budgeted) {
		b.leaveTooLittle()
		b.sendJob()
		s, err := b.c.Register(t.Context(), "g", client.RegisterOptions{})
		if err != nil {
			t.Fatal(err)
		}
		popped, err := s.Pop(t.Context(), client.PopOptions{Topic: "jobs"})
		if err != nil || len(popped.Deliveries) != 1 {
			t.Fatal(popped, err)
		}
		d := popped.Deliveries[0]
		_, err = d.Book(t.Context(), 101)
		if !errors.Is(err, client.ErrBookingTooLarge) || !strings.Contains(err.Error(), "which is 100/2m") {
			t.Errorf("101 units: %v", err)
		}
		for _, units := range []int{-1, math.MinInt} {
			if _, err := d.Book(t.Context(), units); !errors.Is(err, client.ErrInvalid) {
				t.Errorf("%d units: %v", units, err)
			}
		}
		if _, err := d.Book(t.Context(), 90); !isPostponement(err) || time.Until(d.Deadline()) <= 0 {
			t.Errorf("90 units: %v, with %v left", err, time.Until(d.Deadline()))
		}
		if _, err := d.Book(t.Context(), 80); err != nil {
			t.Errorf("80 units after the withdrawal: %v", err)
		}
	})
}
