package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

const testGrace = 700 * time.Millisecond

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
	t.Parallel()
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

func TestOnlyAPunctualHolderGetsTimeForALateAck(t *testing.T) {
	for _, punctual := range []bool{true, false} {
		r := newRig(t, nil)
		c := r.greeted()
		c.sendBodies("jobs", "job")
		pop := popRequest(c.register("g", "holder").Session, "jobs", 1)
		pop.InvisibleMs = 5000
		c.pop(pop)
		r.tickFor(3 * time.Second)
		if punctual {
			c.beat(pop.Session, 0)
		}
		r.tickFor(2100 * time.Millisecond)
		if got := c.pop(popRequest(c.register("g", "next").Session, "jobs", 1)); (len(got.Rows) == 0) != punctual {
			t.Errorf("the holder is punctual: %v; another consumer has got %d jobs", punctual, len(got.Rows))
		}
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
	t.Parallel()
	n := testsize.Choose(5_000, 5_000, 20_000)
	for _, perConn := range []int{n, 1} {
		t.Run(fmt.Sprint(perConn), func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.Internal.Verify = false })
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

// TestTheLeaseClockGoesOnWhileSessionsEnd: however many sessions end at once, leases of others end when they are due.
func TestTheLeaseClockGoesOnWhileSessionsEnd(t *testing.T) {
	// Given thousands of sessions that fall silent, and a hold of the lock that takes 10 ms,
	const sessions, holdTime = 3000, 10 * time.Millisecond
	r := newRig(t, func(o *Options) { o.Internal.Verify = false })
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

// TestAMessageDoesNotGoFromOneDeadWorkerToTheNext, whether their pops wait on or their time is over at that moment.
func TestAMessageDoesNotGoFromOneDeadWorkerToTheNext(t *testing.T) {
	for name, await := range map[string]time.Duration{"pops that wait on": time.Minute, "pops whose time is over": 9500 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			// Given a holder and three workers that wait, whose last heartbeats lie within one interval,
			r := newRig(t, nil)
			dead, c := r.dial(), r.dial()
			c.createGroup("g", protocol.GroupRules{MaxSessionLosses: 2})
			dead.holder("g")
			living := c.register("g", "living").Session
			var pops []uint64
			for i := range 3 {
				c.keepAlive(time.Second, living)
				pops = append(pops, dead.waitFor(dead.register("g", fmt.Sprint(i)).Session, await))
			}
			// when the holder's session has ended, and theirs have not,
			c.keepAlive(7500*time.Millisecond, living)
			if got := r.e.node.State.Sessions.Sessions(); got != 4 {
				t.Fatalf("%d sessions live", got)
			}
			// then they get nothing, and a worker that was busy until now has the message.
			r.commit()
			for _, id := range pops {
				if a, ok := dead.peekAnswer(id); !ok || a.Status != protocol.Empty {
					t.Errorf("the pop of a dead worker is answered: %v, with %s", ok, a.Status)
				}
			}
			if got := c.pop(popRequest(living, "jobs", 1)); len(got.Rows) != 1 || got.Rows[0].SessionLosses != 1 {
				t.Errorf("the worker that lives gets %+v", got.Rows)
			}
		})
	}
}

// TestPopsOfTheLivingWaitOn: a pop that has waited since before the deaths is served, behind those of the dead.
func TestPopsOfTheLivingWaitOn(t *testing.T) {
	r := newRig(t, nil)
	dead, c := r.dial(), r.dial()
	dead.holder("g")
	living := c.register("g", "living").Session
	c.keepAlive(2*time.Second, living)
	dead.waitFor(dead.register("g", "dead").Session, time.Minute)
	pop := c.waitFor(living, time.Minute)
	c.keepAlive(9*time.Second, living)
	r.commit()
	if a, ok := c.peekAnswer(pop); !ok || len(c.popped(a).Rows) != 1 {
		t.Errorf("answered: %v, with %s", ok, a.Status)
	}
}

// TestAfterALossTheNewestPopIsServedFirst: a worker that has died a moment ago looks like one that lives. Later the
// oldest is again.
func TestAfterALossTheNewestPopIsServedFirst(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.holder("g")
	older, newer := c.register("g", "older").Session, c.register("g", "newer").Session
	first, second := c.waitFor(older, time.Minute), c.waitFor(newer, time.Minute)
	served := func(when string, want, not uint64) {
		t.Helper()
		r.commit()
		_, wrong := c.peekAnswer(not)
		if a, ok := c.peekAnswer(want); wrong || !ok || a.Status != protocol.OK {
			t.Fatalf("%s: the right pop is answered: %v, with %s; the other one: %v", when, ok, a.Status, wrong)
		}
	}
	c.keepAlive(11*time.Second, older, newer)
	served("after the loss", second, first)
	second = c.waitFor(newer, time.Minute)
	c.keepAlive(5*time.Second, older, newer)
	c.sendBodies("jobs", "later")
	served("half of a timeout later", first, second)
}

// TestAConsumerWithoutHeartbeats lives by its pops. They wait for their whole time while nobody is lost; else it asks
// again, and is served.
func TestAConsumerWithoutHeartbeats(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	holder := c.holder("g")
	s := c.register("g", "pops only").Session
	pop := c.waitFor(s, 9*time.Second)
	c.keepAlive(8*time.Second, holder)
	c.sendBodies("jobs", "late")
	got := c.popped(c.wait(pop))
	if len(got.Rows) != 1 {
		t.Fatalf("%d messages after 8 s", len(got.Rows))
	}
	c.ack(s, receipts(&got)...)

	c.keepAlive(2*time.Second, s)
	pop = c.waitFor(s, 9*time.Second)
	r.advance(8 * time.Second) // the holder ends
	if a := c.wait(pop); a.Status != protocol.Empty {
		t.Fatalf("the pop of a session that may be dead: %s", a.Status)
	}
	if got := c.popped(c.wait(c.waitFor(s, 9*time.Second))); len(got.Rows) != 1 {
		t.Errorf("%d messages for its next pop", len(got.Rows))
	}
}

// TestQueuesDoNotGoFromOneDeadMemberToTheNext: they are shared out after all that were found silent together have
// ended, not after each hold of the section.
func TestQueuesDoNotGoFromOneDeadMemberToTheNext(t *testing.T) {
	t.Parallel()
	const queues, members = 4, 10_000
	r := newRig(t, unverified)
	c := r.assigned(queues, protocol.GroupRules{})
	var sessions []uint64
	for i := range members {
		sessions = append(sessions, c.register("g", fmt.Sprint(i)).Session)
		c.join(sessions[i])
	}
	living := c.register("g", "living").Session
	c.join(living)
	before := r.e.leader().Inspect().Claims
	c.keepAlive(12*time.Second, living)
	c.wantShare("when the others are dead", living, []uint16{0, 1, 2, 3}, nil)
	if claims := r.e.leader().Inspect().Claims - before; claims > 3*queues {
		t.Errorf("%d queues have changed their owners %d times", queues, claims)
	}
}
