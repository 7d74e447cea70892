package client

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// freeze stops everything of a client that can be stopped: what comes lies in its socket, and its timer does not tick.
// When it goes on the timer ticks before the socket is read, which is the worse of the two orders.
func freeze(b *fakeBroker, c *Client) (goOn func()) {
	unread, conn := make(chan struct{}), b.conns[len(b.conns)-1]
	conn.set(func() { conn.unread = unread })
	a := &c.link.awake
	a.mu.Lock()
	defer a.mu.Unlock()
	ticks := a.timer != nil && a.timer.Stop()
	return func() {
		if ticks {
			a.tick()
		}
		conn.set(func() { conn.unread = nil })
		close(unread)
	}
}

// The answer to a pop that waits comes while the process is stopped: its lease has run since then, and the holder
// knows.
func TestDeadlineAfterAFreeze(t *testing.T) {
	for _, x := range []struct{ lease, least time.Duration }{
		{30 * time.Second, 26 * time.Second}, // at most a heartbeat interval less than there is
		{10 * time.Second, 9 * time.Second},  // at most a tenth less
		{8 * time.Second, 7 * time.Second},
	} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			c, p := b.client(Options{})
			s := p.session(c)
			wait := going(func() *Batch {
				batch, err := s.Pop(t.Context(), PopOptions{Topic: "t", Await: time.Minute, Invisible: x.lease})
				ok(t, err)
				return batch
			})
			r := p.expect(protocol.OpPop, nil)
			for range 4 {
				p.answer(p.expect(protocol.OpHeartbeat, nil), protocol.OK, &protocol.HeartbeatAnswer{})
			}
			time.Sleep(2 * time.Second)
			synctest.Wait()
			goOn := freeze(b, c)
			time.Sleep(100 * time.Millisecond)
			granted := time.Now()
			answer := popAnswer(messageRecord(t, 0, codec.Message{}))
			answer.Rows[0].RemainingMs = uint32(x.lease.Milliseconds())
			answered := going(func() error { p.answer(r, protocol.OK, answer); return nil })
			time.Sleep(7 * time.Second)
			goOn()
			ok(t, answered())
			if got := wait().Deliveries[0].Deadline().Sub(granted); got > x.lease || got < x.least {
				t.Errorf("a lease of %v: believed in for %v after its grant", x.lease, got)
			}
		})
	}
}

// A process that was not stopped counts a short lease from shortly before the answer, also where the group's cap makes
// it shorter than was asked for.
func TestDeadlineOfShortLeases(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		for range 3 {
			wait := going(func() *Batch {
				batch, err := s.Pop(t.Context(), PopOptions{Topic: "t", Await: time.Minute})
				ok(t, err)
				return batch
			})
			r := p.expect(protocol.OpPop, nil)
			p.answer(p.expect(protocol.OpHeartbeat, nil), protocol.OK, &protocol.HeartbeatAnswer{})
			time.Sleep(2990 * time.Millisecond)
			granted := time.Now()
			answer := popAnswer(messageRecord(t, 0, codec.Message{}))
			answer.Rows[0].RemainingMs = 500
			p.answer(r, protocol.OK, answer)
			if got := wait().Deliveries[0].Deadline().Sub(granted); got > 500*time.Millisecond || got < 450*time.Millisecond {
				t.Errorf("got %v of 500 ms", got)
			}
		}
		time.Sleep(time.Second)
		if !c.link.awake.since().IsZero() {
			t.Errorf("the timer ticks though no pop waits")
		}
	})
}

// The members of a run share the memory of their terms.
func TestRenewalLeavesTheOtherLeasesOfItsRunUnchanged(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, p := b.client(Options{})
		s := p.session(c)
		popped := going(func() *Batch {
			batch, _ := s.Pop(t.Context(), PopOptions{Topic: "t", Max: protocol.MaxPopMessages})
			return batch
		})
		p.answer(p.expect(protocol.OpPop, nil), protocol.OK, fullRun())
		run := popped().Deliveries
		granted := run[0].terms()

		renewal := going(func() error {
			_, err := s.ChangeInvisible(t.Context(), []Change{{Delivery: run[0], Cause: CauseRenew, Invisible: time.Minute}})
			return err
		})
		p.settled(p.expect(protocol.OpChangeInvisible, nil), renewed(60_000, 2))
		ok(t, renewal())
		run[1].extended(&protocol.LeaseChanged{ExtendMs: 1000, LeftMs: 31_000}, time.Now())
		run[2].noteLeft(&SettleResult{})

		const numChanged = 3
		for i, d := range run {
			if got := d.terms(); (got != granted) != (i < numChanged) {
				t.Fatalf("lease %d was granted with %+v, and now has %+v", i, granted, got)
			}
		}
	})
}
