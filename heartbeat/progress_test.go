package heartbeat

import (
	"math"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

// A heartbeat's progress report is relative to its arrival. A session can be judged stalled only after its heartbeats
// have been punctual for a full timeout.
func TestWorkThatStandsStill(t *testing.T) {
	s := newStory(t)
	id := s.registry.NextGroupID()
	s.append(&codec.Group{Op: codec.OpCreate, ID: id, Name: []byte("g"), Rules: codec.Rules{HeartbeatMs: 3000, SessionTimeoutMs: uint32(timeoutMs)}})
	l := s.start(id, "a")
	beat := func(afterMs int64, held, progressMs uint32) {
		s.nowMs += afterMs
		s.registry.Beat(l, s.nowMs)
		l.Tell(held, progressMs)
	}
	still := func(want int64) {
		t.Helper()
		if got, ok := l.StillSince(); !ok || got != want {
			t.Errorf("still since %d, %t; want %d", got, ok, want)
		}
	}
	steady := func(want int64) {
		t.Helper()
		if got := l.SteadyAt(s.nowMs); got != want {
			t.Errorf("steady at %d, want %d", got, want)
		}
	}
	steady(s.nowMs + timeoutMs) // no heartbeat yet
	beat(3000, 2, 1500)
	still(s.nowMs - 1500)
	steady(0)
	beat(3000, 1, 0)
	still(s.nowMs)
	beat(3000, 1, math.MaxUint32)
	still(s.nowMs - math.MaxUint32 + 1)
	beat(3000, 0, 1500)
	if since, ok := l.StillSince(); ok {
		t.Errorf("it holds nothing, and stands still since %d", since)
	}
	s.nowMs += 6001
	steady(s.nowMs + timeoutMs) // it is late
	beat(0, 1, 9000)
	back := s.nowMs
	steady(back + timeoutMs)
	beat(3000, 1, 12_000)
	steady(back + timeoutMs)

	s.registry.Serve(s.nowMs) // as after a restart, before the first heartbeat
	other := s.start(id, "b")
	s.registry.Serve(s.nowMs)
	s.registry.Beat(other, s.nowMs+100)
	if got := other.SteadyAt(s.nowMs + 200); got != s.nowMs+100+timeoutMs {
		t.Errorf("after a restart it is steady at %d", got)
	}
}
