package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

const testGrace = 700 * time.Millisecond

// greeted is a connection with all features.
func (r *rig) greeted() *conn {
	r.t.Helper()
	c := r.dial()
	c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: protocol.Features}, nil)
	return c
}

// beat sends a heartbeat that names a close grace.
func (c *conn) beat(session uint64, grace time.Duration) {
	c.r.t.Helper()
	c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session, CloseGraceMs: uint32(grace.Milliseconds())}, nil)
}

// close is the end of the connection that the client, its kernel or the network caused.
func (c *conn) close() { c.r.loop.Close(c) }

// lives tells whether a session has not ended, without being a sign of life of it.
func (r *rig) lives(session uint64) bool {
	sec := r.e.enter()
	defer sec.Unlock()
	s, ok := sec.State.Sessions.Session(session)
	return ok && !s.Ended
}

// tickFor is advance with the ticks of a broker that has something due soon. A loop that asks to be woken again
// is, as by the front: it does not wait for the next tick.
func (r *rig) tickFor(d time.Duration) {
	for ; d > 0; d -= leader.FineTick {
		r.advance(leader.FineTick)
		for len(r.woken) > 0 {
			r.await()
		}
	}
}

// TestSessionEndsWithItsConnection: a session that has named a close grace ends when that is over, as if its timeout
// had passed.
func TestSessionEndsWithItsConnection(t *testing.T) {
	r := newRig(t, nil)
	c, other := r.greeted(), r.greeted()
	c.sendBodies("jobs", "a", "b")
	s := c.register("g", "dies")
	c.beat(s.Session, testGrace)
	c.pop(popRequest(s.Session, "jobs", 2))
	r.advance(time.Second)
	c.close()
	r.tickFor(testGrace - 100*time.Millisecond)
	if !r.lives(s.Session) {
		t.Fatal("the session has ended before its grace was over")
	}
	r.tickFor(200 * time.Millisecond)
	if r.lives(s.Session) {
		t.Fatal("the session lives")
	}
	status, why := other.refused(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s.Session})
	if status != protocol.SessionNotFound || why.Reason != protocol.ReasonSessionExpired {
		t.Errorf("%s %s", status, why.Reason)
	}
	p := other.pop(popRequest(other.register("g", "lives").Session, "jobs", 2))
	if len(p.Rows) != 2 || p.Rows[0].SessionLosses != 1 {
		t.Errorf("others get %+v", p.Rows)
	}
	if n := r.e.node.Stats.SessionsEnded.Load(); n != 1 {
		t.Errorf("%d sessions are counted as ended", n)
	}
}

// TestSessionOutlivesAConnection: what is no end of the session's connection, and what is a way back.
func TestSessionOutlivesAConnection(t *testing.T) {
	for _, x := range []struct {
		name string
		// do has two connections and a session that was registered over the first and has a message.
		do func(r *rig, a, b *conn, session uint64, receipt []byte)
		// endsWith tells whether the session ends when b is closed after that.
		endsWith bool
	}{
		{"no grace", func(r *rig, a, b *conn, s uint64, _ []byte) {
			a.beat(s, 0)
			a.close()
		}, false},
		{"the grace was taken back", func(r *rig, a, b *conn, s uint64, _ []byte) {
			a.beat(s, testGrace)
			a.beat(s, 0)
			a.close()
		}, false},
		{"registered over one connection, heartbeats over another", func(r *rig, a, b *conn, s uint64, _ []byte) {
			b.beat(s, testGrace)
			a.close()
		}, true},
		{"a newer connection was there first", func(r *rig, a, b *conn, s uint64, _ []byte) {
			a.beat(s, testGrace)
			b.beat(s, testGrace)
			a.close()
		}, true},
		{"the last heartbeat over the old connection is read late", func(r *rig, a, b *conn, s uint64, _ []byte) {
			a.beat(s, testGrace)
			b.beat(s, testGrace)
			a.beat(s, testGrace)
			a.close()
		}, true},
		{"a heartbeat over another connection within the grace", func(r *rig, a, b *conn, s uint64, _ []byte) {
			a.beat(s, testGrace)
			a.close()
			r.tickFor(testGrace - 50*time.Millisecond)
			b.beat(s, testGrace)
		}, true},
		{"a pop within the grace", func(r *rig, a, b *conn, s uint64, _ []byte) {
			a.beat(s, testGrace)
			a.close()
			b.pop(popRequest(s, "jobs", 1)) // in the millisecond in which the connection was closed
		}, false},
		{"an ack within the grace", func(r *rig, a, b *conn, s uint64, receipt []byte) {
			a.beat(s, testGrace)
			a.close()
			r.tickFor(testGrace / 2)
			b.ack(s, receipt)
		}, false},
		{"the broker closed it", func(r *rig, a, b *conn, s uint64, _ []byte) {
			a.beat(s, testGrace)
			a.bye = true
			a.close()
		}, false},
		{"the broker stood still", func(r *rig, a, b *conn, s uint64, _ []byte) {
			a.beat(s, testGrace)
			a.close()
			r.clock.addMono(time.Hour)
			r.e.Tick()
			r.loop.Wake()
			b.beat(s, testGrace)
		}, true},
		{"it came back, and its heartbeat is not read yet", func(r *rig, a, b *conn, s uint64, _ []byte) {
			a.beat(s, testGrace)
			b.ack(s, make([]byte, protocol.ReceiptBytes)) // so b is known to speak for it
			a.close()
			b.backlog = true
			r.advance(3 * time.Second)
			b.backlog = false
			b.beat(s, testGrace)
		}, true},
	} {
		t.Run(x.name, func(t *testing.T) {
			r := newRig(t, nil)
			a, b := r.greeted(), r.greeted()
			a.sendBodies("jobs", "a", "b")
			s := a.register("g", "me").Session
			p := a.pop(popRequest(s, "jobs", 1))
			r.advance(time.Second)
			x.do(r, a, b, s, receipts(&p)[0])
			r.advance(5 * time.Second)
			if !r.lives(s) {
				t.Fatal("the session has ended")
			}
			b.close()
			if r.tickFor(testGrace + 100*time.Millisecond); r.lives(s) == x.endsWith {
				t.Errorf("the session lives: %t", r.lives(s))
			}
			if r.advance(15 * time.Second); r.lives(s) { // its timeout stands in
				t.Error("the session lives for ever")
			}
		})
	}
}

// TestCloseGraceAndTheBrokersOwnEnd: neither a drain nor a start ends a session, and the next heartbeat names the
// grace again.
func TestCloseGraceAndTheBrokersOwnEnd(t *testing.T) {
	r := newRig(t, nil)
	a := r.greeted()
	s := a.register("g", "me").Session
	a.beat(s, testGrace)
	r.loop.Drain()
	a.close()
	r.advance(time.Minute)
	if !r.lives(s) {
		t.Fatal("the session has ended while the broker was stopping")
	}
	r.restart()
	r.advance(9 * time.Second)
	if !r.lives(s) {
		t.Fatal("the session has ended with the start of the broker")
	}
	b := r.greeted()
	b.beat(s, testGrace)
	b.close()
	if r.tickFor(testGrace + 100*time.Millisecond); r.lives(s) {
		t.Error("the grace counts for nothing after a start")
	}
}

// TestCloseGraceNeedsItsFeature: without it the field is as unknown as it was.
func TestCloseGraceNeedsItsFeature(t *testing.T) {
	r := newRig(t, nil)
	old := r.dial()
	old.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: protocol.FeatureInFlight}, nil)
	s := old.register("g", "me").Session
	for _, c := range []*conn{old, r.greeted()} {
		for _, ms := range []uint32{700, protocol.MinCloseGraceMs - 1, protocol.MaxCloseGraceMs + 1} {
			if c != old && ms == 700 {
				continue
			}
			status, why := c.refused(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s, CloseGraceMs: ms})
			if status != protocol.Invalid || why.Message == "" {
				t.Errorf("%d ms: %s %s", ms, status, why.Message)
			}
		}
	}
}

// TestManySessionsEndWithTheirConnections: also when thousands end at once, over one connection or over one each, they
// are ended within a moment, and those that live on others are not held up.
func TestManySessionsEndWithTheirConnections(t *testing.T) {
	n := testsize.Choose(5_000, 5_000, 20_000)
	for _, perConn := range []int{n, 1} {
		t.Run(fmt.Sprint(perConn), func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.Verify = false })
			beating := func(name string) (conns []*conn) {
				for i := range n {
					if i%perConn == 0 {
						conns = append(conns, r.greeted())
					}
					c := conns[len(conns)-1]
					c.beat(c.register("g", fmt.Sprint(name, i)).Session, testGrace)
				}
				return conns
			}
			beating("lives")
			for _, c := range beating("dies") {
				c.close()
			}
			r.tickFor(testGrace - 100*time.Millisecond)
			if got := r.e.node.State.Sessions.Sessions(); got != 2*n {
				t.Fatalf("%d of %d sessions live", got, 2*n)
			}
			holds := r.e.leader().Inspect().Holds
			began := time.Now()
			r.tickFor(200 * time.Millisecond) // of the broker's time: the grace, and a few ticks for the markers
			t.Logf("they ended in %v and %d holds of the section", time.Since(began), r.e.leader().Inspect().Holds-holds)
			if got := r.e.node.State.Sessions.Sessions(); got != n {
				t.Errorf("%d sessions live, want %d", got, n)
			}
		})
	}
}
