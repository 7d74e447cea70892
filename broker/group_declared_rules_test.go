package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

var canaryRules = protocol.GroupRules{MaxFailures: 1, MaxTotalMs: 3000, MaxRate: 1, RatePerMs: 60_000}

// worker returns a declaration with the profile events, which has the session timeout of a deployment.
func (f *deployment) worker(stated protocol.GroupRules) *protocol.DeclareRequest {
	d := f.stating(stated)
	d.Profile = protocol.Profiles[1].Rules.Values()
	return d
}

func (f *deployment) silent() *protocol.DeclareRequest { return f.worker(protocol.GroupRules{}) }

func (f *deployment) wantEnforced(when string, want protocol.GroupRules) {
	f.t.Helper()
	if got := f.enforcedRules(); got != want {
		f.t.Fatalf("%s, the group has %s, want %s", when, got.Flags(), want.Flags())
	}
}

func TestTheRulesOfAStoppedCanaryLapse(t *testing.T) {
	t.Parallel()
	for _, operators := range []protocol.GroupRules{{}, {MaxRate: 100}} {
		f := newDeployment(t, nil)
		f.start(f.silent())
		f.set(operators)
		before := f.enforcedRules()
		canary := f.start(f.worker(canaryRules))
		f.settle()
		beside := f.enforcedRules()
		if beside.MaxFailures != 1 || beside.MaxTotalMs != 3000 || beside.MaxRate != 1 {
			t.Fatalf("beside the canary, the group has %s", beside.Flags())
		}
		f.stop(canary)
		f.wait(deployTimeout - time.Second)
		f.wantEnforced("while the canary may restart", beside)
		f.wait(2 * time.Second)
		f.wantEnforced("after the canary", before)
	}
}

func TestRulesLapseOnlyOnceTheWorkersOfTheirTopicHaveRunWithoutThem(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	silent := f.start(f.silent())
	before := f.enforcedRules()
	canary := f.start(f.worker(canaryRules))
	stated := f.enforcedRules()
	f.settle()
	f.stop(canary)
	f.wait(time.Second)
	f.stop(silent)
	f.wait(time.Minute)
	f.wantEnforced("without workers", stated)

	elsewhere := f.silent()
	elsewhere.Topic = "other"
	other := f.start(elsewhere)
	f.start(nil)
	f.again(func(when string) {
		f.c = f.dialWithFeatures()
		f.declare(other, elsewhere)
		f.wait(time.Minute)
		f.wantEnforced("beside a script and the worker of another topic, "+when, stated)
	})

	f.start(f.silent())
	f.wait(deployTimeout - time.Second)
	f.wantEnforced("while further workers may start", stated)
	f.wait(2 * time.Second)
	f.wantEnforced("later", before)
}

func TestRulesAlsoLapseIfEachWorkerRunsOnlyBriefly(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	f.stop(f.start(f.silent()))
	before := f.enforcedRules()
	for _, d := range []*protocol.DeclareRequest{f.worker(canaryRules), f.silent()} {
		f.stop(f.start(d))
		f.wait(time.Minute)
	}
	f.start(f.silent())
	f.wantEnforced("at the second start without the rules", before)
}

// failUntilDead lets a session fail a new job until it is dead, and returns the number of attempts.
func (f *deployment) failUntilDead(session uint64) (attempts int) {
	f.t.Helper()
	f.c.sendBodies("jobs", "charge")
	c := f.userConn(f.userOf[session])
	for {
		p := c.pop(popRequest(session, "jobs", 1))
		if len(p.Rows) == 0 {
			return attempts
		}
		attempts++
		c.change(session, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed})
	}
}

// writeWorker leaves a worker that states a limit on failures, in a group whose sessions last.
func (r *rig) writeWorker(name string) {
	c, rules := r.dialWithFeatures(), protocol.GroupRules{MaxFailures: 3, SessionTimeoutMs: protocol.MaxSessionTimeoutMs}
	d := protocol.DeclareRequest{Create: true, Group: name, Topic: name, Rules: rules.Values()}
	c.ok(protocol.OpDeclare, 0, &d, nil)
	d.Session = c.register(name, "worker").Session
	c.ok(protocol.OpDeclare, 0, &d, nil)
}

func TestAFailedAttemptMeetsTheLimitThatItsSessionStates(t *testing.T) {
	t.Parallel()
	f := newDeployment(t, nil)
	f.c.createGroup("g", protocol.GroupRules{BackOff: protocol.BackOffNone})
	once := f.start(f.stating(protocol.GroupRules{MaxFailures: 1}))
	fiveTimes := f.start(f.stating(protocol.GroupRules{MaxFailures: 5}))
	silent := f.start(f.stating(protocol.GroupRules{}))
	want := func(when string, attempts map[uint64]int) {
		t.Helper()
		for session, n := range attempts {
			if got := f.failUntilDead(session); got != n {
				t.Errorf("%s, a job had %d attempts, want %d", when, got, n)
			}
		}
	}
	f.again(func(when string) { // no session declares again
		f.c = f.dialWithFeatures()
		want(when, map[uint64]int{once: 1, fiveTimes: 5, silent: 5})
	})
	f.set(protocol.GroupRules{MaxFailures: 3})
	want("with an operator's limit", map[uint64]int{once: 3, fiveTimes: 3, silent: 3})
}
