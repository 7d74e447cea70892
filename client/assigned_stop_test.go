package client

import (
	"errors"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A run that ends begins nothing more, lets the handlers finish, commits what they have done, and then leaves.
func TestAssignedStop(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h, c := newHeld(), new(comings)
		s := runAssigned(t, b, ConsumerOptions{Assigned: c.options()}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1}, protocol.OwnedQueue{Queue: 6, Claim: 2})
		s.gives(5, "a", "b")
		h.wantBegun(t, "a")
		s.pull(5)
		s.pull(6)
		s.cancel()
		time.Sleep(15 * time.Second)
		s.quiet(pulls, commits, leaves, giveUps)
		h.returns(nil)
		r := s.expect(commits, nil)
		s.quiet(leaves)
		s.p.answer(r, protocol.OK, &protocol.CommitOffsetAnswer{Results: make([]protocol.CommitResult, 1)})
		ok(t, s.stop())
		h.idle(t)
		if got := s.told(); len(got) != 1 || got[0].err != nil {
			t.Errorf("told of %v", got)
		}
		if len(c.list) != 4 {
			t.Errorf("called for %v", c.list)
		}
	})
}

// Handlers that take longer than FinishWithin are cancelled; what a hung one returns later does not count.
func TestAssignedStopTakesTooLong(t *testing.T) {
	for _, deaf := range []bool{false, true} {
		t.Run(map[bool]string{false: "cancelled", true: "hung"}[deaf], func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				h, c := newHeld(), new(comings)
				h.deaf = deaf
				s := runAssigned(t, b, ConsumerOptions{FinishWithin: 3 * time.Second, StopWithin: time.Second, Assigned: c.options()}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
				s.gives(5, "a", "b")
				h.wantBegun(t, "a")
				h.returns(nil)
				h.wantBegun(t, "b")
				s.wantCommit(5, 1)
				at := time.Now()
				s.cancel()
				wantErr(t, within(h.ended), ErrShutdown)
				if got := time.Since(at); got != 3*time.Second {
					t.Errorf("cancelled after %v", got)
				}
				s.p.answer(s.expect(leaves, nil), protocol.OK, nil)
				err := s.wait()
				hung, _ := errors.AsType[*HungError](err)
				switch {
				case !deaf:
					ok(t, err)
					c.want(t, "took 5/1 false", "gone 5/1 false")
				case hung == nil || len(hung.Handlers) != 1 || hung.Handlers[0].Offset != 1 || hung.Handlers[0].Token != 1:
					t.Errorf("got %v", err)
				default:
					h.returns(nil)
					c.want(t, "took 5/1 false") // nothing is called when the run has ended
				}
				if got := s.stats(); got.Acked != 1 {
					t.Errorf("got %+v", got)
				}
				s.quiet(commits)
			})
		})
	}
}

// The end of the run does not wait for a broker that is not there.
func TestAssignedStopWithoutABroker(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := runAssigned(t, b, ConsumerOptions{}, h.handle, protocol.OwnedQueue{Queue: 5, Claim: 1})
		s.gives(5, "a")
		h.wantBegun(t, "a")
		b.set(func() { b.refuse = errRefused })
		s.p.close()
		h.returns(nil)
		at := time.Now()
		s.cancel()
		if s.wait() == nil {
			t.Error("no error")
		}
		if got := time.Since(at); got > settleWithin+leaveWithin {
			t.Errorf("it took %v", got)
		}
		if got := s.told(); len(got) != 1 || got[0].err == nil {
			t.Errorf("told of %v", got)
		}
	})
}
