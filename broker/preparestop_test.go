package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func (c *conn) prepareStop(d time.Duration) {
	c.r.t.Helper()
	c.ok(protocol.OpPrepareStop, 0, &protocol.PrepareStopRequest{ForMs: uint32(d.Milliseconds())}, nil)
}

// TestPrepareStop: no group gets a message, whether it is new or comes back, also by pops that waited before.
// Everything else goes on, and pops that wait have their messages when it ends: by request, or by itself.
func TestPrepareStop(t *testing.T) {
	for _, x := range []struct {
		name string
		end  func(r *rig, c *conn)
	}{
		{"by request", func(_ *rig, c *conn) { c.prepareStop(0) }},
		{"by itself", func(r *rig, _ *conn) { r.advance(time.Minute) }},
	} {
		t.Run(x.name, func(t *testing.T) {
			r := newRig(t, nil)
			c := r.dial()
			s := c.register("g", "a").Session
			c.sendBodies("jobs", "held", "back")
			r.commit()
			held := c.pop(popRequest(s, "jobs", 2))
			pop := popRequest(s, "jobs", 2)
			pop.AwaitMs = 300_000
			waiting := c.start(protocol.OpPop, 0, pop)

			c.prepareStop(time.Minute)
			if left := r.e.Withholds(); left != time.Minute {
				t.Errorf("%v are left of a minute", left)
			}
			other := c.register("other", "b").Session
			c.sendBodies("jobs", "new")
			r.commit()
			for _, session := range []uint64{s, other} {
				if n := len(c.pop(popRequest(session, "jobs", 2)).Rows); n != 0 {
					t.Errorf("%d messages were given out", n)
				}
			}
			if got := c.change(s, protocol.ChangeEntry{Receipt: held.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseRenew, InvisibleMs: 60_000}); got[0].Status != protocol.OK {
				t.Errorf("a renewal: %s", got[0].Status)
			}
			if got := c.ack(s, held.Rows[0].Receipt); got[0].Status != protocol.OK {
				t.Errorf("an ack: %s", got[0].Status)
			}
			if got := c.change(s, protocol.ChangeEntry{Receipt: held.Rows[1].Receipt, Ordinal: 1, Cause: protocol.CausePostponed}); got[0].Status != protocol.OK {
				t.Errorf("a message that is given back: %s", got[0].Status)
			}
			r.beatFor(c, s, 50*time.Second)
			if _, answered := c.peekAnswer(waiting); answered {
				t.Fatal("a pop that waited was answered")
			}
			x.end(r, c)
			if p := c.popped(c.wait(waiting)); len(p.Rows) != 2 {
				t.Errorf("a pop that waited got %d of 2 messages in the end", len(p.Rows))
			}
			if left := r.e.Withholds(); left != 0 {
				t.Errorf("%v are left in the end", left)
			}
		})
	}
}

// TestPrepareStopOfAssignedGroups: their pulls wait, too.
func TestPrepareStopOfAssignedGroups(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(1, protocol.GroupRules{})
	s := c.register("g", "a").Session
	share := c.join(s)
	c.prepareStop(time.Minute)
	c.sendTo(0, "a")
	pull := pullOf(s, share.Own[0])
	pull.AwaitMs = 60_000
	waiting := c.start(protocol.OpPull, 0, pull)
	r.advance(5 * time.Second)
	if _, answered := c.peekAnswer(waiting); answered {
		t.Fatal("a pull was answered")
	}
	c.prepareStop(0)
	_, got := c.pulled(c.wait(waiting))
	r.want(got, "a")
}

// TestPrepareStopEndsWithTheBroker: one that starts gives out messages.
func TestPrepareStopEndsWithTheBroker(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "x")
	c.prepareStop(time.Hour)
	r.commit()
	r.restart()
	c = r.greeted()
	if n := len(c.pop(popRequest(c.register("g", "a").Session, "jobs", 1)).Rows); n != 1 {
		t.Errorf("%d messages", n)
	}
}
