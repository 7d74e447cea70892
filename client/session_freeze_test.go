package client

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// pretendStop makes it seem that the process has not run for d.
func (w *freezeWatch) pretendStop(d time.Duration) { w.ranAt.Store(int64(time.Since(w.epoch) - d)) }

func TestOnlyALongStopCountsAsAFreeze(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := freezeWatch{epoch: time.Now()}
		time.Sleep(time.Hour) // the time without a consumer does not count
		w.begin()
		defer w.end()
		time.Sleep(time.Minute) // nor does idle time
		const quotaPeriod = 100 * time.Millisecond
		for range 100 {
			time.Sleep(quotaPeriod)
			synctest.Wait()
			w.pretendStop(freezeTick + quotaPeriod)
			if w.latestResumption(time.Now()) != 0 {
				t.Fatal("a throttled process counts as frozen")
			}
		}
		w.pretendStop(minFreeze)
		time.Sleep(time.Minute)
		if w.latestResumption(time.Now()) == 0 {
			t.Error("the timer has not noticed the freeze")
		}
	})
}

func TestStopsInQuickSuccessionCountAsThrottling(t *testing.T) {
	const brief, period = 100 * time.Millisecond, time.Second
	synctest.Test(t, func(t *testing.T) {
		w := freezeWatch{epoch: time.Now()}
		time.Sleep(time.Hour)
		w.ranAt.Store(int64(time.Hour))
		for i, step := range []struct {
			runs, stops time.Duration
			isFreeze    bool
		}{
			{brief, period - brief, true},
			{brief, period - brief, true},
			{brief, period - brief, false},
			{brief, period, false},
			{brief, 3 * period, true}, // the throttled container is paused
			{brief, period - brief, false},
			{period, period - brief, true},
			{brief, period - brief, true},
		} {
			for range step.runs / brief {
				time.Sleep(brief)
				w.noteRunning()
			}
			stoppedAt := time.Now()
			time.Sleep(step.stops)
			if got := w.hasFrozenSince(stoppedAt, time.Now()); got != step.isFreeze {
				t.Errorf("step %d, %+v: got %v", i, step, got)
			}
		}
	})
}

// Under a CPU quota with a long period, each answer can arrive during the next stop.
func TestAThrottledWorkerStartsJobsAlthoughEachRoundTripSpansAStop(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := stageFor(t, b, ConsumerOptions{}).run(h.handle)
		defer s.end()
		time.Sleep(time.Second)
		for stops := 0; len(h.begun) == 0; stops++ {
			if stops == 5 {
				t.Fatalf("no job has started in %d periods", stops)
			}
			time.Sleep(minFreeze)
			synctest.Wait()
			s.c.freezes.pretendStop(minFreeze)
			s.give("job")
			if synctest.Wait(); len(s.by[changes]) > 0 {
				s.given()
			}
		}
	})
}

// resumedWithTwoJobs returns a consumer that has just resumed from a freeze. Its only worker is free, the jobs "a" and
// "b" are prefetched, and its heartbeat is unanswered.
func resumedWithTwoJobs(t *testing.T, b *fakeBroker) (*stage, *held, request) {
	h := newHeld()
	s := stageFor(t, b, ConsumerOptions{Prefetch: 2}).run(h.handle)
	s.give("running", "a", "b")
	<-h.begun
	time.Sleep(time.Second)
	synctest.Wait()
	s.setMute(true)
	s.c.freezes.pretendStop(minFreeze)
	h.returns(nil)
	s.acked()
	heartbeat := s.expect(protocol.OpHeartbeat, nil)
	h.startsNothing(t)
	return s, h, heartbeat
}

func (h *held) startsNothing(t *testing.T) {
	t.Helper()
	if synctest.Wait(); len(h.begun) > 0 {
		t.Fatalf("%s has started", text(<-h.begun))
	}
}

// cancelOffset pushes the cancellation of the job at an offset of an answer of give.
func (s *stage) cancelOffset(offset uint64) {
	s.p.push(protocol.OpCancelled, protocol.OK,
		&protocol.Cancelled{Session: 77, Token: 7<<32 | (offset + 1), Queue: 5, Offset: offset, Topic: "t"})
}

// end stops a consumer without answering it any more.
func (s *stage) end() {
	s.c.Close()
	s.wait()
}

func TestAfterAFreezeAJobStartsOnlyWhenAHeartbeatIsAnswered(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s, h, heartbeat := resumedWithTwoJobs(t, b)
		defer s.end()
		s.p.refuse(heartbeat, protocol.Draining, "")
		heartbeat = s.expect(protocol.OpHeartbeat, nil)
		h.startsNothing(t)
		s.cancelOffset(1)
		s.p.answer(heartbeat, protocol.OK, &protocol.HeartbeatAnswer{})
		if got := text(within(h.begun)); got != "b" {
			t.Errorf("%s has started", got)
		}
	})
}

func TestAHeartbeatFromBeforeASecondFreezeDoesNotCount(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s, h, first := resumedWithTwoJobs(t, b)
		defer s.end()
		time.Sleep(time.Millisecond)
		s.c.freezes.pretendStop(minFreeze)
		s.p.answer(first, protocol.OK, &protocol.HeartbeatAnswer{})
		second := s.expect(protocol.OpHeartbeat, nil)
		h.startsNothing(t)
		s.p.answer(second, protocol.OK, &protocol.HeartbeatAnswer{})
		if got := text(within(h.begun)); got != "a" {
			t.Errorf("%s has started", got)
		}
	})
}

// The pushes are lost with the connection, so only a new pop can tell whether the jobs are still wanted.
func TestJobsAreReleasedIfTheBrokerIsUnreachableAfterAFreeze(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		s, h, _ := resumedWithTwoJobs(t, b)
		defer s.end()
		b.set(func() { b.refuse = errRefused })
		s.p.close()
		time.Sleep(5 * time.Second)
		h.startsNothing(t)
		for len(s.by[pops]) > 0 { // those of the lost connection
			<-s.by[pops]
		}
		s.setMute(false)
		b.set(func() { b.refuse = nil })
		s.reconnected()
		r, entries := s.changed(2)
		if entries[0].Cause != protocol.CauseUnseen || entries[1].Cause != protocol.CauseUnseen {
			t.Errorf("got %+v", entries)
		}
		s.p.settled(r, protocol.SettleResult{}, protocol.SettleResult{})
		h.startsNothing(t)
		for len(h.begun) == 0 { // the answer to a pop from before the release is released too
			s.give("new")
			if synctest.Wait(); len(s.by[changes]) > 0 {
				s.given()
			}
		}
	})
}

// The job's key may have been paused during the freeze, which no push announces.
func TestAJobThatMayHaveSpentAFreezeInTheSocketIsReleased(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		h := newHeld()
		s := stageFor(t, b, ConsumerOptions{}).run(h.handle)
		defer s.end()
		time.Sleep(time.Second)
		synctest.Wait()
		s.c.freezes.pretendStop(minFreeze)
		s.give("old")
		if released := s.given(); released.Cause != protocol.CauseUnseen {
			t.Errorf("got %+v", released)
		}
		s.give("new")
		if got := text(within(h.begun)); got != "new" {
			t.Errorf("%s has started", got)
		}
	})
}

func TestCancellationsThatOvertakeTheirPopKeepAllJobsFromStarting(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		const jobs = 200
		h := newHeld()
		s := stageFor(t, b, ConsumerOptions{Prefetch: jobs}).run(h.handle)
		defer s.end()
		synctest.Wait()
		var bodies []string
		for i := range uint64(jobs) {
			bodies = append(bodies, fmt.Sprint(i))
			s.cancelOffset(i)
		}
		s.give(append(bodies, "wanted")...)
		if got := text(within(h.begun)); got != "wanted" {
			t.Errorf("%s has started", got)
		}
	})
}

func BenchmarkFreezeCheck(b *testing.B) {
	s := &Session{client: &Client{freezes: freezeWatch{epoch: time.Now()}}}
	s.client.freezes.begin()
	defer s.client.freezes.end()
	for now := time.Now(); b.Loop(); {
		s.isCaughtUp(now)
	}
}
