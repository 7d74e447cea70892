package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// waitFor has a session wait for a message of the topic jobs.
func (c *conn) waitFor(session uint64, await time.Duration) (request uint64) {
	pop := popRequest(session, "jobs", 1)
	pop.AwaitMs = uint32(await.Milliseconds())
	return c.start(protocol.OpPop, 0, pop)
}

// keepAlive lets time pass while some sessions send heartbeats.
func (c *conn) keepAlive(d time.Duration, sessions ...uint64) {
	c.r.t.Helper()
	for ; d > 0; d -= time.Second {
		for _, s := range sessions {
			c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s}, nil)
		}
		c.r.advance(min(d, time.Second))
	}
}

// holder registers a session that takes a message of the topic jobs.
func (c *conn) holder(group string) uint64 {
	c.r.t.Helper()
	c.sendBodies("jobs", "job")
	s := c.register(group, "holder").Session
	pop := popRequest(s, "jobs", 1)
	pop.InvisibleMs = uint32(time.Hour.Milliseconds())
	if got := c.pop(pop); len(got.Rows) != 1 {
		c.r.t.Fatalf("%d messages", len(got.Rows))
	}
	return s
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
