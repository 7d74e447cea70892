package client

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A job is recycled when its message is done, but the program may keep the Delivery and the handler's context.
func TestKeptDeliveryIsNotAffectedByLaterMessages(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := stageFor(t, b, ConsumerOptions{Prefetch: -1, ProgressTimeout: 5 * time.Second}).run(h.handle)
		s.give("done")
		done, doneCtx := within(h.begun), within(h.ctx)
		h.returns(nil)
		s.acked()
		synctest.Wait()
		s.give("fail")
		failed, cause := within(h.begun), errors.New("no luck")
		h.returns(cause)
		s.given()
		synctest.Wait()
		s.give("hang")
		within(h.begun)
		began := time.Now()
		time.Sleep(4 * time.Second)
		done.Progress("late")
		failed.Progress("late")
		if kind, err := done.Outcome(); kind != OutcomeAcked || err != nil || text(done) != "done" {
			t.Errorf("the first delivery has the body %q and the outcome %v, %v", text(done), kind, err)
		}
		if kind, err := failed.Outcome(); kind != OutcomeFailed || err != cause || text(failed) != "fail" {
			t.Errorf("the second delivery has the body %q and the outcome %v, %v", text(failed), kind, err)
		}
		if doneCtx.Err() == nil {
			t.Error("the context of the first handler is not cancelled")
		}
		if err := within(h.ended); !errors.Is(err, ErrStalled) || time.Since(began) != 5*time.Second {
			t.Errorf("the third handler was cancelled after %v with %v", time.Since(began), err)
		}
	})
}

func TestMemoryIsReusedAfterItsLastUse(t *testing.T) {
	for _, fails := range []bool{false, true} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			h, settle := newHeld(), make(chan string)
			s := stageFor(t, b, ConsumerOptions{Prefetch: 1, ReuseMemory: true, OnSettled: func(d *Delivery, _ error) {
				settle <- ""
				settle <- text(d)
			}}).run(h.handle)
			s.give("a", "b")
			first := within(h.begun)
			run, shared := first.run, first.shared
			released := func() bool {
				synctest.Wait()
				run.mu.Lock()
				defer run.mu.Unlock()
				return shared.users == 0
			}
			for _, body := range []string{"a", "b"} {
				if fails && body == "b" {
					h.returns(errors.New("no luck"))
					s.given()
				} else {
					h.returns(nil)
					s.acked()
				}
				if released() {
					t.Fatalf("the memory was released before OnSettled of %s", body)
				}
				if got := within(settle) + within(settle); got != body {
					t.Fatalf("OnSettled got the body %q, want %q", got, body)
				}
			}
			if got := released(); got == fails {
				t.Errorf("a handler failed: %t; the memory was released: %t", fails, got)
			}
		})
	}
}

// The handler may return while its report is under way. The answer must not be applied to a later message.
func TestStallReportOutlivesReusedMemory(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := stageFor(t, b, ConsumerOptions{Prefetch: -1, ReuseMemory: true})
		s.by[protocol.OpReportStalled] = make(chan request, 10)
		s.run(h.handle).give("slow")
		session := within(h.begun).session
		session.mu.Lock()
		session.stalls.after = time.Millisecond
		session.mu.Unlock()
		time.Sleep(time.Millisecond)
		session.reportStalled()
		report := s.expect(protocol.OpReportStalled, nil)
		h.returns(nil)
		s.acked()
		synctest.Wait()
		s.giveRows(func(row *protocol.LeaseRow) { row.Token++ }, "next")
		within(h.ctx) // of the first handler
		ctx := within(h.ctx)
		s.p.answer(report, protocol.OK, &protocol.ReportStalledAnswer{Revoked: []uint16{0}})
		if synctest.Wait(); ctx.Err() != nil {
			t.Errorf("the next handler was cancelled: %v", context.Cause(ctx))
		}
	})
}

// The renewal still refers to the job and to its delivery.
func TestJobIsNotRecycledDuringARenewal(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := stageFor(t, b, ConsumerOptions{Prefetch: -1, ReuseMemory: true}).run(h.handle)
		s.give("a")
		d := within(h.begun)
		renewal, _ := s.changed(1)
		h.returns(nil)
		s.acked()
		ok(t, s.toldOnce())
		if text(d) != "a" {
			t.Fatal("the memory was reused during the renewal")
		}
		s.give("b")
		within(h.begun)
		s.p.settled(renewal, renewed(240_000, 2))
		h.returns(nil)
		s.acked()
		ok(t, s.toldOnce())
		ok(t, s.stop())
	})
}

// A renewal that ends while the job waits for its ack must not queue the job again. The second entry would refer to a
// recycled job.
func TestJobIsQueuedOnceForItsAck(t *testing.T) {
	for _, repeated := range []bool{false, true} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			h := newHeld()
			s := stageFor(t, b, ConsumerOptions{Prefetch: 1}).run(h.handle)
			s.give("a", "b")
			renewal, _ := s.changed(2)
			h.returns(nil)
			ack := s.expect(acks, nil)
			h.returns(nil)
			want := []string{"b"}
			if synctest.Wait(); repeated {
				s.p.refuse(ack, protocol.StoreFull, "")
				synctest.Wait()
				want = []string{"a", "b"}
			}
			s.p.settled(renewal, renewed(240_000, 2), renewed(240_000, 2))
			if synctest.Wait(); !repeated {
				s.p.settled(ack, protocol.SettleResult{})
			}
			if got := s.acked(); !slices.Equal(got, want) {
				t.Fatalf("the next ack has %q, want %q", got, want)
			}
			ok(t, s.stop())
		})
	}
}
