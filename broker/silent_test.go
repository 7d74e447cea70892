package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// TestTheLeaseClockGoesOnWhileSessionsEnd: however many sessions end at once, leases of others end when they are due.
func TestTheLeaseClockGoesOnWhileSessionsEnd(t *testing.T) {
	// Given thousands of sessions that fall silent, and a hold of the lock that takes 10 ms,
	const sessions, holdTime = 3000, 10 * time.Millisecond
	r := newRig(t, func(o *Options) { o.Verify = false })
	c := r.dial()
	for i := range sessions {
		c.register("g", fmt.Sprint(i))
	}
	slow := false
	other := r.e.NewLoop(func() { // is woken after each hold that has ended a session
		if slow {
			r.clock.addMono(holdTime)
		}
	})
	r.advance(time.Duration(protocol.GroupRules{}.WithDefaults().SessionTimeoutMs)*time.Millisecond - time.Second)
	slow = true
	most := int64(0)
	for range 2000 {
		r.clock.addMono(time.Millisecond)
		r.e.Tick()
		// when they are ended, then the lease clock is never behind by more than one hold.
		most = max(most, r.e.node.Lease.Fine(r.clock.mono)-r.e.node.Lease.Now())
		r.loop.Wake()
		other.Wake()
	}
	if got := r.e.node.State.Sessions.Sessions(); got != 0 {
		t.Fatalf("%d sessions live", got)
	}
	if most > 2*holdTime.Milliseconds() {
		t.Errorf("the lease clock was %d ms behind", most)
	}
}

// TestASessionIsSpokenForByTheNewestConnection of a loop, and by the one before when that is closed.
func TestASessionIsSpokenForByTheNewestConnection(t *testing.T) {
	r := newRig(t, nil)
	a, b, c := r.dial(), r.dial(), r.dial()
	s := a.register("g", "x").Session
	beat := &protocol.HeartbeatRequest{Session: s}
	for _, conn := range []*conn{b, c, a} {
		conn.ok(protocol.OpHeartbeat, 0, beat, nil)
	}
	r.loop.Close(b) // between the two others
	// Whoever may have something unread of it keeps it alive, also past its timeout.
	for _, backlogged := range []*conn{a, c} {
		backlogged.backlog = true
		r.advance(time.Minute)
		if got := r.e.node.State.Sessions.Sessions(); got != 1 {
			t.Fatalf("%d sessions live", got)
		}
		backlogged.backlog = false
	}
	// And each is told of its end.
	r.advance(time.Minute)
	r.commit() // what they are told waits for the log
	for name, conn := range map[string]*conn{"a": a, "c": c} {
		conn.read()
		if len(conn.pushes) != 1 || conn.pushes[0].Opcode != protocol.OpSessionEnded {
			t.Errorf("%s was told %d things", name, len(conn.pushes))
		}
	}
	if r.inspect(nil).Sessions != 0 {
		t.Errorf("%d sessions are remembered", r.inspect(nil).Sessions)
	}
}
