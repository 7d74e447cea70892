package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client/internal/flow"
	"github.com/leasemq/leasemq/protocol"
)

// If the broker refuses the outcome, OnSettled gets the refusal with its reason.
func TestConsumerRefusedOutcome(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := stageFor(t, b, ConsumerOptions{}).run(func(_ context.Context, d *Delivery) error {
			if text(d) == "bad" {
				return errors.New("bad")
			}
			return nil
		})
		s.give("good")
		s.acked(protocol.SettleResult{Status: protocol.Stale, Reason: protocol.ReasonRegranted, Token: 99})
		var status *StatusError
		if err := s.toldOnce(); !errors.As(err, &status) || status.Reason != ReasonRegranted {
			t.Errorf("got %v", err)
		}
		s.give("bad")
		r, _ := s.changed(1)
		s.p.settled(r, protocol.SettleResult{Status: protocol.AlreadySettled, Reason: protocol.ReasonSettled})
		wantErr(t, s.toldOnce(), ErrAlreadySettled)
		if got := s.stats(); got.Refused != 2 || got.Acked != 0 || got.Failed != 0 {
			t.Errorf("got %+v", got)
		}
		ok(t, s.stop())
	})
}

// A suspension is repeated if its answer is lost. By then the job may have resumed, or even finished.
func TestASuspensionCountsIfTheJobHasResumedBeforeTheLeaseEnds(t *testing.T) {
	const newer = 1 << 62
	regranted := protocol.SettleResult{Status: protocol.Stale, Reason: protocol.ReasonRegranted, Token: newer}
	for _, x := range []struct {
		answer protocol.SettleResult
		late   bool
		want   error
	}{
		{answer: regranted},
		{answer: protocol.SettleResult{Status: protocol.AlreadySettled, Reason: protocol.ReasonSettled, Token: newer}},
		{answer: regranted, late: true, want: ErrStale},
		{answer: protocol.SettleResult{Status: protocol.AlreadySettled, Reason: protocol.ReasonSettled}, want: ErrAlreadySettled},
	} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			s := stageFor(t, b, ConsumerOptions{}).run(func(_ context.Context, d *Delivery) error {
				if x.late {
					d.session.mu.Lock()
					defer d.session.mu.Unlock()
					d.editTerms().deadline = time.Now()
				}
				return ErrSuspended
			})
			s.give("job")
			r, _ := s.changed(1)
			s.p.settled(r, x.answer)
			if err := s.toldOnce(); !errors.Is(err, x.want) {
				t.Errorf("%+v: got %v", x, err)
			}
			ok(t, s.stop())
		})
	}
}

// One ACK is under way at a time; what finishes meanwhile goes with the next one.
func TestConsumerAcksCoalesce(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := stageFor(t, b, ConsumerOptions{Workers: 4, Prefetch: 252}).run(func(context.Context, *Delivery) error { return nil })
		var bodies []string
		for i := range 256 {
			bodies = append(bodies, fmt.Sprint("m", i))
		}
		n, requests := 0, 0
		for range 10 {
			s.give(bodies...)
			synctest.Wait()
		}
		time.Sleep(flow.GatherTime) // whether the first ACK waits depends on how the workers were scheduled
		for n < 2560 {
			synctest.Wait()
			if len(s.by[acks]) != 1 {
				t.Fatalf("%d ACKs under way", len(s.by[acks]))
			}
			got := len(s.acked())
			if got > protocol.MaxAckEntries {
				t.Errorf("an ACK of %d", got)
			}
			n += got
			requests++
		}
		if requests > 5 {
			t.Errorf("%d ACKs for %d messages", requests, n)
		}
		if got := s.told(); len(got) != 2560 {
			t.Errorf("told of %d", len(got))
		}
		ok(t, s.stop())
	})
}

// When nothing is settled, no more is taken than a session may hold.
func TestConsumerHoldsNoMoreThanItMay(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := stageFor(t, b, ConsumerOptions{Workers: 256}).run(func(context.Context, *Delivery) error { return nil })
		var bodies []string
		for i := range 256 {
			bodies = append(bodies, fmt.Sprint("m", i))
		}
		for range flow.MaxJobs / 256 {
			s.give(bodies...)
		}
		s.quiet(pops)
		n := len(s.acked())
		if m := s.give(); m.Max == 0 || int(m.Max) > n { // less what OnSettled was not told of yet
			t.Errorf("a pop of %d after %d acks", m.Max, n)
		}
		for n < flow.MaxJobs {
			n += len(s.acked())
		}
		ok(t, s.stop())
	})
}

// An ack that the broker could not store is sent again.
func TestConsumerRepeatsAcks(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := stageFor(t, b, ConsumerOptions{}).run(func(_ context.Context, d *Delivery) error {
			if text(d) == "f" {
				return errors.New("f")
			}
			return nil
		})
		s.give("m")
		s.p.refuse(s.expect(acks, nil), protocol.StoreFailed, "")
		s.p.refuse(s.expect(acks, nil), protocol.StoreFailed, "")
		s.acked()
		ok(t, s.toldOnce())
		s.give("f")
		r, _ := s.changed(1)
		s.p.settled(r, protocol.SettleResult{Status: protocol.StoreFull})
		if got := s.given(); got.Cause != protocol.CauseFailed || got.Ordinal != 1 {
			t.Errorf("got %+v", got)
		}
		ok(t, s.toldOnce())
		// The retries stop at the end of the lease, and OnSettled gets the error.
		s.give("m")
		for {
			synctest.Wait()
			if list := s.told(); len(list) == 1 {
				wantErr(t, list[0].err, ErrStoreFull)
				break
			}
			s.p.refuse(s.expect(acks, nil), protocol.StoreFull, "")
		}
		ok(t, s.stop())
	})
}

func TestConsumerStall(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := stageFor(t, b, ConsumerOptions{ProgressTimeout: 8 * time.Second}).run(h.handle)
		s.give("m")
		d := within(h.begun)
		for range 3 {
			time.Sleep(7 * time.Second)
			d.Progress("page 9")
			if len(s.by[changes]) > 0 {
				r, _ := s.changed(1)
				s.p.settled(r, renewed(60_000, 2))
			}
		}
		at := time.Now()
		cause := within(h.ended)
		if wantErr(t, cause, ErrStalled); !strings.Contains(cause.Error(), "page 9") {
			t.Errorf("cause %v", cause)
		}
		if got := time.Since(at); got != 8*time.Second {
			t.Errorf("cancelled after %v", got)
		}
		got := s.given()
		if got.Cause != protocol.CauseFailed || !strings.Contains(got.Reason, "page 9") {
			t.Errorf("got %+v", got)
		}
		if got := s.stats(); got.Stalled != 1 || got.Failed != 1 || got.Cancelled != 1 {
			t.Errorf("got %+v", got)
		}
		ok(t, s.stop())
	})
}

func TestConsumerBatches(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		results := make(chan error)
		batches := make(chan []string, 10)
		s := stageFor(t, b, ConsumerOptions{Batch: 4}).runBatch(func(ctx context.Context, batch []*Delivery) error {
			var bodies []string
			for _, d := range batch {
				bodies = append(bodies, text(d))
			}
			batches <- bodies
			return <-results
		})
		if m := s.give("a", "b", "c"); m.Max != 4 {
			t.Errorf("a pop of %d", m.Max)
		}
		if got := <-batches; !slices.Equal(got, []string{"a", "b", "c"}) {
			t.Errorf("got %v", got)
		}
		s.quiet(pops)
		results <- nil
		if got := s.acked(); len(got) != 3 {
			t.Errorf("acked %v", got)
		}

		s.give("a", "b", "c", "d")
		<-batches
		results <- &BatchError{Errs: []error{nil, errors.New("no"), ErrDuplicate, ErrPostpone(time.Minute)}}
		var m protocol.AckRequest
		r := s.expect(acks, &m)
		if len(m.Entries) != 2 || name(m.Entries[0].Receipt) != "a" || m.Entries[0].Duplicate || name(m.Entries[1].Receipt) != "c" || !m.Entries[1].Duplicate {
			t.Errorf("acked %+v", m.Entries)
		}
		s.p.settled(r, protocol.SettleResult{}, protocol.SettleResult{})
		r, e := s.changed(2)
		if e[0].Cause != protocol.CauseFailed || e[0].Reason != "no" || e[1].Cause != protocol.CausePostponed || e[1].InvisibleMs != 60_000 {
			t.Errorf("got %+v", e)
		}
		s.p.settled(r, protocol.SettleResult{}, protocol.SettleResult{})

		for _, err := range []error{errors.New("all"), &BatchError{Errs: []error{nil}}, fmt.Errorf("wrapped: %w", &BatchError{Errs: []error{}})} {
			s.give("a", "b")
			<-batches
			results <- err
			r, e = s.changed(2)
			for i := range e {
				if e[i].Cause != protocol.CauseFailed || e[i].Reason == "" {
					t.Errorf("got %+v", e[i])
				}
			}
			s.p.settled(r, protocol.SettleResult{}, protocol.SettleResult{})
		}
		if got := s.told(); len(got) != 13 {
			t.Errorf("told %v", got)
		}
		ok(t, s.stop())
	})
}

// The context of a batch is cancelled when any of its leases ends. The other messages are released.
func TestConsumerBatchLosesALease(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := stageFor(t, b, ConsumerOptions{NoRenewals: true}).runBatch(func(ctx context.Context, batch []*Delivery) error {
			<-ctx.Done()
			return &BatchError{Errs: []error{context.Cause(ctx), nil, context.Cause(ctx)}}
		})
		at := time.Now()
		s.giveRows(func(r *protocol.LeaseRow) {
			if name(r.Receipt) == "a" {
				r.RemainingMs = 5000
			}
		}, "a", "b", "c")
		s.acked()
		if got := time.Since(at); got != 5*time.Second-cancelMargin {
			t.Errorf("after %v", got)
		}
		r, e := s.changed(2)
		if e[0].Cause != protocol.CauseFailed || e[1].Cause != protocol.CauseFailed {
			t.Errorf("got %+v", e)
		}
		s.p.settled(r, protocol.SettleResult{Status: protocol.Stale, Reason: protocol.ReasonExpired}, protocol.SettleResult{})
		for _, x := range s.told() {
			if text(x.d) == "a" {
				wantErr(t, x.err, ErrStale)
			} else {
				ok(t, x.err)
			}
		}
		ok(t, s.stop())
	})
}

// A panic in OnSettled is its own affair; one that does not return holds up nothing but the end.
func TestConsumerOnSettled(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		calls := 0
		release := make(chan struct{})
		s := stageFor(t, b, ConsumerOptions{OnSettled: func(d *Delivery, err error) {
			if calls++; calls == 1 {
				panic("oh")
			}
			<-release
		}}).run(func(context.Context, *Delivery) error { return nil })
		for range 5 {
			s.give("m")
			s.acked()
		}
		at := time.Now()
		err := s.stop()
		if err == nil || time.Since(at) != defaultStopWithin {
			t.Errorf("%v after %v", err, time.Since(at))
		}
		close(release)
		synctest.Wait()
		if calls != 5 {
			t.Errorf("%d calls", calls)
		}
	})
}

// An ack waits for its answer even after its lease has ended, and is repeated on a new connection. If its session is lost
// meanwhile, the next session learns the result.
func TestConsumerUnansweredAck(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := stageFor(t, b, ConsumerOptions{}).run(func(context.Context, *Delivery) error { return nil })
		s.give("m")
		s.expect(acks, nil)
		time.Sleep(45 * time.Second)
		s.quiet(acks)
		for len(s.by[pops]) > 0 {
			<-s.by[pops]
		}
		s.p.close()
		s.reconnected()
		s.acked()
		ok(t, s.toldOnce())
		for len(s.by[pops]) > 1 {
			<-s.by[pops] // of pops that were given up meanwhile
		}
		s.give("n")
		s.expect(acks, nil)
		time.Sleep(answerTimeout)
		s.p.push(protocol.OpSessionEnded, protocol.OK, endSession(77, protocol.ReasonSessionExpired))
		s.register(78, protocol.Reclaimed{Status: protocol.AlreadySettled, Reason: protocol.ReasonSettled, Token: 7<<32 | 1})
		ok(t, s.toldOnce())
		ok(t, s.stop())
	})
}

// The longest delay of the group was lowered since the session began: a postponement is repeated with what it allows.
func TestConsumerPostponesUnderNewRules(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := stageFor(t, b, ConsumerOptions{}).run(func(context.Context, *Delivery) error { return ErrPostpone(5 * time.Hour) })
		s.give("m")
		r, m := s.changed(1)
		if m[0].InvisibleMs != 5*60*60*1000 {
			t.Errorf("got %+v", m[0])
		}
		s.p.settled(r, protocol.SettleResult{Status: protocol.Invalid, BudgetMs: 60_000})
		if got := s.given(); got.Cause != protocol.CausePostponed || got.InvisibleMs != 60_000 {
			t.Errorf("got %+v", got)
		}
		ok(t, s.toldOnce())
		ok(t, s.stop())
	})
}

// OnSettled that ends its goroutine is called for the next message all the same.
func TestConsumerOnSettledThatExits(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		var told atomic.Int64
		s := stageFor(t, b, ConsumerOptions{OnSettled: func(*Delivery, error) {
			told.Add(1)
			runtime.Goexit()
		}}).run(func(context.Context, *Delivery) error { return nil })
		for range 3 {
			s.give("m")
			s.acked()
		}
		ok(t, s.stop())
		if told.Load() != 3 {
			t.Errorf("told %d times", told.Load())
		}
	})
}

func TestAckWaitsForOtherOutcomesOnlyWhileManyJobsArePrefetched(t *testing.T) {
	const each = 300 * time.Microsecond
	for _, c := range []struct {
		jobs, wantAcks int
		wantAfter      time.Duration
	}{
		{flow.FullRequest, 1, each},
		{flow.FullRequest + 2, 4, each + flow.GatherTime},
	} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			s, _ := timed(t, b, ConsumerOptions{Prefetch: 2 * flow.FullRequest}, 10_000)
			began := time.Now()
			s.give(slices.Repeat([]string{"m " + each.String()}, c.jobs)...)
			acks := len(s.acked())
			if took := time.Since(began); acks != c.wantAcks || took != c.wantAfter {
				t.Errorf("%+v: the first request has %d acks and came after %v", c, acks, took)
			}
			for acks < c.jobs {
				acks += len(s.acked())
			}
		})
	}
}

func TestFailureWaitsForOtherOutcomesOnlyWhileManyJobsArePrefetched(t *testing.T) {
	for jobs, wantFailures := range map[int]int{flow.FullRequest: 1, flow.FullRequest + 2: 4} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			s := stageFor(t, b, ConsumerOptions{Prefetch: 2 * flow.FullRequest})
			s.inFlight = 10_000
			s.run(func(context.Context, *Delivery) error {
				time.Sleep(300 * time.Microsecond)
				return &TracedError{Err: errors.New("the database is down"), Traceback: "traceback"}
			})
			s.give(slices.Repeat([]string{"m"}, jobs)...)
			for failures := 0; failures < jobs; {
				var m protocol.FailRequest
				request := s.expect(protocol.OpFail, &m)
				s.p.settled(request, make([]protocol.SettleResult, len(m.Entries))...)
				if failures == 0 && len(m.Entries) != wantFailures {
					t.Errorf("of %d jobs, the first request has %d failures, want %d", jobs, len(m.Entries), wantFailures)
				}
				failures += len(m.Entries)
			}
		})
	}
}

// The buffer is empty while the handlers run, so only the full pop shows that more acks will follow.
func TestAckWaitsDuringABacklogOnlyIfWholePopsArePrefetched(t *testing.T) {
	const each = 300 * time.Microsecond
	for _, c := range []struct {
		prefetch    int
		maxInFlight uint32
		wantAfter   time.Duration
	}{
		{flow.BacklogRequest - 1, 10_000, each},
		{flow.BacklogRequest, 300, each},
		{flow.BacklogRequest, 10_000, each + flow.GatherTime},
	} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			s, _ := timed(t, b, ConsumerOptions{Workers: flow.BacklogRequest, Prefetch: c.prefetch}, c.maxInFlight)
			began := time.Now()
			s.give(append(slices.Repeat([]string{"slow 1s"}, flow.BacklogRequest-1), "quick "+each.String())...)
			acks := len(s.acked())
			if took := time.Since(began); took != c.wantAfter {
				t.Errorf("%+v: the first ack came after %v", c, took)
			}
			for acks < flow.BacklogRequest {
				acks += len(s.acked())
			}
		})
	}
}

func TestShutdownDoesNotWaitForMoreOutcomes(t *testing.T) {
	const each = 300 * time.Microsecond
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s, _ := timed(t, b, ConsumerOptions{Prefetch: 2 * flow.FullRequest}, 10_000)
		began := time.Now()
		s.give(slices.Repeat([]string{"m " + each.String()}, flow.FullRequest+2)...)
		time.Sleep(each * 3 / 2)
		s.cancel()
		if acks, took := len(s.acked()), time.Since(began); acks != 2 || took != 2*each {
			t.Errorf("the request has %d acks and came after %v, want 2 acks when the last handler returns", acks, took)
		}
	})
}

func TestAckOfASlowJobWaitsOnlyWhileAnotherIsAboutToEnd(t *testing.T) {
	const each = 10 * time.Millisecond
	for name, c := range map[string]struct {
		others   int
		byKey    bool
		inFlight uint32
		wait     time.Duration
	}{
		"a lone job":    {},
		"a few others":  {others: 8},
		"many others":   {others: 16, wait: flow.GatherTime},
		"a key follows": {others: 16, byKey: true},
		"few leases":    {others: 16, inFlight: 17},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				s := stageFor(t, b, ConsumerOptions{Workers: 20, Prefetch: -1})
				s.byKey, s.inFlight = c.byKey, cmp.Or(c.inFlight, protocol.MaxInFlightPerQueue)
				s.run(func(_ context.Context, d *Delivery) error {
					if text(d) == "other" {
						time.Sleep(each)
					}
					time.Sleep(each)
					return nil
				})
				began := time.Now()
				s.give(append(slices.Repeat([]string{"other"}, c.others), "first")...)
				acked := len(s.acked())
				if took := time.Since(began); took != each+c.wait {
					t.Errorf("the ack has waited for %v, want %v", took-each, c.wait)
				}
				for acked <= c.others {
					acked += len(s.acked())
				}
				ok(t, s.stop())
			})
		})
	}
}
