package client

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client/internal/flow"
	"github.com/leasemq/leasemq/protocol"
)

// conditions describe a cluster and the network to it.
type conditions struct {
	roundTrip time.Duration // every answer takes this long
	commit    time.Duration // pops, acks and releases take this much longer
	ackDelay  time.Duration // acks take this much longer still
	// arrival is how long a pop must wait at the broker to get messages. 0 means that there is a backlog.
	arrival time.Duration
}

// pacedStage is a consumer with 4 workers and jobs of 20 ms, whose broker answers under changing conditions.
type pacedStage struct {
	*stage
	leaseClock time.Duration
	tickedAt   time.Time
}

const (
	pacedWorkers = 4
	pacedJob     = 20 * time.Millisecond
	// usualPop is the size of the largest pop that prefetches 50 ms of work.
	usualPop = pacedWorkers + pacedWorkers*int(flow.PrefetchTime/pacedJob)
)

var slowCommits = conditions{roundTrip: time.Millisecond, commit: time.Second}

func newPacedStage(t *testing.T, b *fakeBroker) *pacedStage {
	b.hello.Features = protocol.Features
	s := stageFor(t, b, ConsumerOptions{Workers: pacedWorkers})
	s.inFlight = 10_000
	s.setMute(true)
	s.run(func(context.Context, *Delivery) error { time.Sleep(pacedJob); return nil })
	return &pacedStage{stage: s, leaseClock: time.Hour, tickedAt: time.Now()}
}

// serve answers requests for some time, and returns the pops that came.
func (s *pacedStage) serve(length time.Duration, c conditions) (asked []protocol.PopRequest) {
	const countedPerCommit = 500 * time.Millisecond
	answer := func(r request, after time.Duration, status protocol.Status, body protocol.Body) {
		time.AfterFunc(c.roundTrip+after, func() { s.p.answer(r, status, body) })
	}
	tick := func() {
		step := time.Since(s.tickedAt)
		if c.commit > countedPerCommit {
			step /= c.commit / countedPerCommit
		}
		s.leaseClock, s.tickedAt = s.leaseClock+step, time.Now()
	}
	defer tick()
	for end := time.After(length); ; {
		select {
		case <-end:
			return asked
		case r := <-s.by[protocol.OpHeartbeat]:
			tick()
			answer(r, 0, protocol.OK, &protocol.HeartbeatAnswer{LeaseClockMs: uint64(s.leaseClock.Milliseconds())})
		case r := <-s.by[acks]:
			var m protocol.AckRequest
			ok(s.t, m.Decode(r.body))
			answer(r, c.commit+c.ackDelay, protocol.OK, &protocol.AckAnswer{Results: make([]protocol.SettleResult, len(m.Entries))})
		case r := <-s.by[changes]:
			var m protocol.ChangeInvisibleRequest
			ok(s.t, m.Decode(r.body))
			answer(r, c.commit, protocol.OK, &protocol.AckAnswer{Results: make([]protocol.SettleResult, len(m.Entries))})
		case r := <-s.by[pops]:
			var m protocol.PopRequest
			ok(s.t, m.Decode(r.body))
			asked = append(asked, m)
			if await := milliseconds(m.AwaitMs); await < c.arrival {
				answer(r, c.commit+await, protocol.Empty, &protocol.PopAnswer{})
			} else {
				answer(r, c.commit+c.arrival, protocol.OK, popAnswer(s.newRecords(make([]string, m.Max))...))
			}
		}
	}
}

// finish ends the consumer without a graceful shutdown, and lets the pending answers go out.
func (s *pacedStage) finish() {
	s.c.Close()
	time.Sleep(time.Minute)
}

func largestPop(asked []protocol.PopRequest) int {
	return int(slices.MaxFunc(asked, func(a, b protocol.PopRequest) int { return int(a.Max) - int(b.Max) }).Max)
}

func TestSlowCommitsDoNotStarveTheHandlers(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := newPacedStage(t, b)
		defer s.finish()
		s.serve(10*time.Second, slowCommits)
		before := s.k.Stats()
		const length = 10 * time.Second
		s.serve(length, slowCommits)
		after, capacity := s.k.Stats(), uint64(pacedWorkers*length/pacedJob)
		if handled := after.Handled - before.Handled; handled < capacity*2/5 || after.Returned != 0 {
			t.Errorf("the handlers finished %d of %d possible jobs, and %d were released", handled, capacity, after.Returned)
		}
	})
}

func TestHealthyBrokerGetsNoLargerPops(t *testing.T) {
	for name, c := range map[string]conditions{
		"a quick network":         {roundTrip: time.Millisecond},
		"a long round trip":       {roundTrip: 700 * time.Millisecond},
		"pops that wait":          {roundTrip: time.Millisecond, arrival: 2 * time.Second},
		"slow acks":               {roundTrip: time.Millisecond, ackDelay: 2 * time.Second},
		"slow acks, pops waiting": {roundTrip: time.Millisecond, ackDelay: 2 * time.Second, arrival: 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				s := newPacedStage(t, b)
				defer s.finish()
				if n := largestPop(s.serve(10*time.Second, c)); n > usualPop {
					t.Errorf("a pop asked for %d messages, want at most %d", n, usualPop)
				}
				slow := c
				slow.commit, slow.arrival = slowCommits.commit, 0
				if n := largestPop(s.serve(15*time.Second, slow)); n <= usualPop {
					t.Errorf("while commits were slow, the largest pop asked for %d messages", n)
				}
				// The consumer cannot know that commits are quick again before one pop has been answered.
				asked := s.serve(10*time.Second, c)
				if asked[0].AwaitMs != 0 && int(asked[0].Max) > usualPop {
					t.Errorf("a pop for %d messages waits at the broker", asked[0].Max)
				}
				if n := largestPop(asked[1:]); n > usualPop {
					t.Errorf("after the slow commits, a pop asked for %d messages, want at most %d", n, usualPop)
				}
			})
		})
	}
}

func TestSurplusIsReleasedWhenCommitsAreQuickAgain(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := newPacedStage(t, b)
		defer s.finish()
		s.serve(15*time.Second, slowCommits)
		quick := conditions{roundTrip: time.Millisecond}
		for len(s.serve(time.Millisecond, quick)) == 0 {
		}
		s.serve(flow.MaxPrefetchWait+10*time.Millisecond, quick)
		stats := s.k.Stats()
		if held := int(stats.Popped - stats.Handled - stats.Returned); held > usualPop || stats.Returned == 0 {
			t.Errorf("the consumer holds %d messages and has released %d, want at most %d held", held, stats.Returned, usualPop)
		}
	})
}

func TestOneStalledCommitDoesNotEnlargePops(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s := newPacedStage(t, b)
		defer s.finish()
		quick := conditions{roundTrip: time.Millisecond}
		s.serve(5*time.Second, quick)
		asked := s.serve(4*time.Second, conditions{roundTrip: time.Millisecond, commit: 4 * time.Second})
		if n := largestPop(append(asked, s.serve(5*time.Second, quick)...)); n > usualPop {
			t.Errorf("a pop asked for %d messages, want at most %d", n, usualPop)
		}
	})
}
