package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/protocol"
)

// A limit that leads to dead letters is in force where a request has named it, and stays so over restarts and updates
// of other rules. SHOW_GROUP tells the defaults, too.
func TestLimitsAreInForceWhereNamed(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	want := func(name string, limits heartbeat.Limits, failures uint8) {
		t.Helper()
		r.again(func(what string) {
			t.Helper()
			if got := r.groupRules(name).Limits; got != limits {
				t.Errorf("%s, %s: in force are %+v, want %+v", name, what, got, limits)
			}
			c = r.dial()
			var show protocol.ShowGroupAnswer
			c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: name}, &show)
			if show.Rules.MaxFailures != failures || show.Rules.MaxExpiries != 5 {
				t.Errorf("%s, %s: shown are %+v", name, what, show.Rules)
			}
		})
	}
	c.register("made", "a")
	want("made", heartbeat.Limits{}, 16)
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxExpiries: 5}}, nil)
	want("g", heartbeat.Limits{Expiries: 5}, 16)
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{InvisibleMs: 1000}}, nil)
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxFailures: 9}}, nil)
	want("g", heartbeat.Limits{Expiries: 5, Failures: 9}, 9)
}

// Groups that were stored before limits could be in force have them filled in, and they stay without effect.
func TestLimitsOfOldDirectories(t *testing.T) {
	for _, archive := range []string{"version1.tar.gz", "version2a.tar.gz"} {
		r := newRig(t, func(o *Options) {
			unpack(t, archive, o.Dir)
			o.Clock.(*testClock).wall = christmas
		})
		want := func(limits heartbeat.Limits) {
			t.Helper()
			r.again(func(what string) {
				t.Helper()
				rules := r.groupRules("billing")
				if rules.Limits != limits || rules.MaxFailures != 16 || rules.MaxExpiries != 5 || rules.MaxSessionLosses != 3 || rules.InvisibleMs != 30_000 {
					t.Errorf("%s, %s: %+v", archive, what, rules)
				}
			})
		}
		want(heartbeat.Limits{})
		r.dial().ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "billing", Rules: protocol.GroupRules{MaxSessionLosses: 3}}, nil)
		want(heartbeat.Limits{SessionLosses: 3})
	}
}

// Whoever lowers the cap on the total time of a lease cancels no job that runs: each lease keeps the one under which
// it was granted.
func TestLeaseKeepsItsTotal(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	group := func(op protocol.Opcode, totalMs uint64) {
		t.Helper()
		c.ok(op, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxTotalMs: totalMs, MaxRenewals: protocol.UnlimitedRenewals}}, nil)
	}
	group(protocol.OpCreateGroup, 0)
	c.sendBodies("jobs", "old", "middle", "new")
	s := c.register("g", "a").Session
	pop := func() []byte {
		t.Helper()
		r.commit()
		p := c.pop(popRequest(s, "jobs", 1))
		if len(p.Rows) != 1 {
			t.Fatalf("%d messages", len(p.Rows))
		}
		return receipts(&p)[0]
	}
	old := pop()
	group(protocol.OpUpdateGroup, 300_000)
	middle := pop()
	group(protocol.OpUpdateGroup, 60_000)
	newest := pop()
	ordinal := uint32(0)
	r.again(func(what string) {
		t.Helper()
		c = r.dial()
		ordinal++
		for _, x := range []struct {
			receipt []byte
			ms      uint32
			status  protocol.Status
		}{
			{old, 1_000_000 + ordinal, protocol.OK},
			{middle, 290_000 + ordinal, protocol.OK}, {middle, 310_000, protocol.RenewLimit},
			{newest, 50_000 + ordinal, protocol.OK}, {newest, 70_000, protocol.RenewLimit},
		} {
			change := protocol.ChangeEntry{Receipt: x.receipt, Ordinal: ordinal, InvisibleMs: x.ms}
			if x.status != protocol.OK {
				change.Ordinal++
			}
			if got := c.change(s, change)[0]; got.Status != x.status {
				t.Errorf("%s: %d ms: %+v, want %s", what, x.ms, got, x.status)
			}
		}
	})
}

// TestAPausedGroupGetsNothing: pops wait, also those that began before, and what is held can be finished. Other groups
// notice nothing.
func TestAPausedGroupGetsNothing(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s, other := c.register("g", "a").Session, c.register("other", "b").Session
	c.sendBodies("jobs", "held")
	r.commit()
	held := c.pop(popRequest(s, "jobs", 1))
	pop := popRequest(s, "jobs", 1)
	pop.AwaitMs = 300_000
	waiting := c.start(protocol.OpPop, 0, pop)
	c.pause("g", protocol.PauseForever)
	c.sendBodies("jobs", "gathers")
	r.commit()
	if n := len(c.pop(popRequest(other, "jobs", 2)).Rows); n != 2 {
		t.Errorf("another group got %d messages", n)
	}
	if n := len(c.pop(popRequest(s, "jobs", 1)).Rows); n != 0 {
		t.Errorf("a paused group got %d messages", n)
	}
	rows, _ := c.listBacklog("", "")
	if rows[[2]string{"jobs", "g"}].PausedMs != protocol.PauseForever || rows[[2]string{"jobs", "other"}].PausedMs != 0 {
		t.Errorf("the backlog does not tell which group is paused: %+v", rows)
	}
	if got := c.change(s, protocol.ChangeEntry{Receipt: held.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseRenew, InvisibleMs: 60_000}); got[0].Status != protocol.OK {
		t.Errorf("a renewal: %s", got[0].Status)
	}
	if got := c.ack(s, held.Rows[0].Receipt); got[0].Status != protocol.OK {
		t.Errorf("an ack: %s", got[0].Status)
	}
	r.beatFor(c, s, time.Minute)
	if _, answered := c.peekAnswer(waiting); answered {
		t.Fatal("a pop that waited was answered")
	}
	c.pause("g", protocol.EndPause)
	p := c.popped(c.wait(waiting))
	if len(p.Rows) != 1 || c.bodyOf(&p, 0) != "gathers" {
		t.Errorf("a pop that waited got %d messages when the pause was over", len(p.Rows))
	}
}

// TestAPauseEndsByItself, by time that passes while no broker runs, too; and restarts and changes of other rules
// leave it alone.
func TestAPauseEndsByItself(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.dial()
	c.register("g", "a")
	c.pause("g", uint64(time.Hour.Milliseconds()))
	left := func() (ms uint64) {
		t.Helper()
		var a protocol.ShowGroupAnswer
		c = r.greeted()
		c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: "g"}, &a)
		return a.Rules.PauseMs
	}
	r.again(func(what string) {
		if got := left(); got != uint64(time.Hour.Milliseconds()) {
			t.Errorf("%s: %d ms are left", what, got)
		}
	})
	r.advance(10 * time.Minute)
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{InvisibleMs: 1000}}, nil)
	if got := left(); got != uint64((50 * time.Minute).Milliseconds()) {
		t.Errorf("after 10 minutes %d ms are left", got)
	}
	c.sendBodies("jobs", "x")
	r.commit()
	pop := popRequest(c.register("g", "a").Session, "jobs", 1)
	pop.AwaitMs = 8000
	r.clock.addMono(50*time.Minute - 5*time.Second) // of the lease clock no more than a moment passes
	waiting := c.start(protocol.OpPop, 0, pop)
	r.advance(4 * time.Second)
	if _, answered := c.peekAnswer(waiting); answered {
		t.Fatal("the pause ended early")
	}
	r.advance(2 * time.Second)
	if p := c.popped(c.wait(waiting)); len(p.Rows) != 1 {
		t.Errorf("%d messages when the pause was over", len(p.Rows))
	}
	if got := left(); got != 0 {
		t.Errorf("%d ms are left", got)
	}
}

// TestAPausedGroupIsForgottenWhenItIsDeleted, and one that is made anew under its name is not paused.
func TestAPausedGroupIsForgottenWhenItIsDeleted(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	group := &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{PauseMs: protocol.PauseForever}}
	c.ok(protocol.OpCreateGroup, 0, group, nil)
	c.ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: "g"}, nil)
	if n := r.e.leader().Inspect().PausedGroups; n != 0 {
		t.Errorf("%d paused groups are remembered", n)
	}
	c.sendBodies("jobs", "x")
	r.commit()
	if n := len(c.pop(popRequest(c.register("g", "a").Session, "jobs", 1)).Rows); n != 1 {
		t.Errorf("a new group got %d messages", n)
	}
}
