package client

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestDrainLetsAHandlerOutlastFinishWithin(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h, drain := newHeld(), make(chan struct{})
		s := stageFor(t, b, ConsumerOptions{Prefetch: 1, Drain: drain, FinishWithin: time.Second}).run(h.handle)
		s.give("running", "prefetched")
		within(h.begun)
		close(drain)
		if got := s.given(); name(got.Receipt) != "prefetched" {
			t.Errorf("released %+v", got)
		}
		time.Sleep(8 * time.Second)
		s.quiet(pops, changes, leaves)
		if n := s.k.Stats().Cancelled; n != 0 {
			t.Errorf("%d handlers were cancelled", n)
		}
		h.returns(nil)
		s.acked()
		s.p.answer(s.expect(leaves, nil), protocol.OK, nil)
		ok(t, s.wait())
	})
}

func TestErrCrashedReplacesTheSessionWithoutReleasingTheLease(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := stageFor(t, b, ConsumerOptions{}).run(h.handle)
		s.give("a")
		within(h.begun)
		first := s.k.Session().ID()
		s.cancel()
		h.returns(ErrCrashed)
		if r := s.register(first + 1); r.Previous != first || len(r.Receipts) != 0 {
			t.Errorf("registered with %+v", r)
		}
		var left protocol.UnregisterRequest
		s.p.answer(s.expect(leaves, &left), protocol.OK, nil)
		ok(t, s.wait())
		if s.quiet(changes, leaves); left.Session != first+1 {
			t.Errorf("unregistered session %d, which makes the loss uncounted", left.Session)
		}
	})
}

func TestDrainWaitsForASlowAck(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h, drain := newHeld(), make(chan struct{})
		s := stageFor(t, b, ConsumerOptions{Drain: drain}).run(h.handle)
		s.give("a")
		within(h.begun)
		close(drain)
		h.returns(nil)
		ack := s.expect(acks, nil)
		time.Sleep(settleWithin + time.Second)
		s.quiet(leaves)
		s.p.settled(ack, protocol.SettleResult{})
		ok(t, s.toldOnce())
		s.p.answer(s.expect(leaves, nil), protocol.OK, nil)
		ok(t, s.wait())
	})
}
