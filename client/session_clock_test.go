package client

import (
	"context"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// The broker's clock runs, stops and is set back at random, and readings arrive late and inexact.
func TestLeaseClockNeverCreditsTimeInWhichLeasesRan(t *testing.T) {
	rnd := testsize.Rand(t)
	type lease struct{ before, trulyBefore time.Duration }
	for range 200 {
		var s Session
		var leases []lease
		now, reading, stopped := time.Unix(1e9, 0), time.Hour, time.Duration(0)
		elapse := func() {
			d := time.Duration(rnd.Int64N(int64(time.Second))) << rnd.IntN(4)
			if now = now.Add(d); rnd.IntN(2) == 0 {
				reading += d
			} else {
				stopped += d
			}
		}
		for range 100 {
			sentAt := now
			elapse()
			reported := reading - time.Duration(rnd.IntN(2))*protocol.LeaseClockErrorMs*time.Millisecond
			for range rnd.IntN(2) {
				elapse()
				leases = append(leases, lease{s.clock.stoppedAtMost(now), stopped})
			}
			s.clock.observe(reported, sentAt, now)
			for _, l := range leases {
				if got, most := s.clock.stoppedSince(l.before), stopped-l.trulyBefore; got > most {
					t.Fatalf("a lease is credited with %v, but the clock was stopped for %v", got, most)
				}
			}
			if rnd.IntN(20) == 0 {
				reading -= time.Minute
				s.restartClock()
			}
		}
		if s.clock.stopped == 0 {
			t.Fatal("no stop was noticed")
		}
	}
}

func TestALateFirstReadingHidesNoLaterStop(t *testing.T) {
	const late, stop = 20 * time.Second, 10 * time.Second
	var c leaseClock
	began := time.Unix(1e9, 0)
	c.observe(0, began, began.Add(late))
	c.observe(late, began.Add(late), began.Add(late))
	c.observe(late, began.Add(late+stop), began.Add(late+stop))
	if want := stop - protocol.LeaseClockErrorMs*time.Millisecond; c.stopped != want {
		t.Errorf("the clock was stopped for %v, want %v", c.stopped, want)
	}
}

func TestAPopWaitsWhileTheLeaseClockIsStopped(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := stageFor(t, b, ConsumerOptions{}).run(func(context.Context, *Delivery) error { return nil })
		s.setMute(true)
		s.expect(pops, nil)
		for range 30 {
			s.p.answer(s.expect(protocol.OpHeartbeat, nil), protocol.OK, &protocol.HeartbeatAnswer{LeaseClockMs: 1000})
		}
		s.quiet(pops)
		s.setMute(false)
		s.expect(pops, nil)
		ok(t, s.stop())
	})
}
