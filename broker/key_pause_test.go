package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// writeKeyOverrides leaves a paused key that has only one limit of its own, for a mixed directory.
func (r *rig) writeKeyOverrides(group string) {
	c := r.greeted()
	c.createGroup(group, protocol.GroupRules{MaxKeyRate: 20})
	c.ok(protocol.OpChangeLimits, 0, &protocol.ChangeLimitsRequest{
		SetRunning: true, Running: 50, PauseMs: protocol.PauseForever, Group: group, Key: "a",
	}, nil)
}

// changeKey changes the key a of the group g.
func (c *conn) changeKey(change protocol.ChangeLimitsRequest) {
	c.r.t.Helper()
	change.Group, change.Key = "g", "a"
	c.ok(protocol.OpChangeLimits, 0, &change, nil)
}

func (c *conn) wantStarted(session uint64, want int) {
	c.r.t.Helper()
	if bodies, _ := c.take(session, 100); len(bodies) != want {
		c.r.t.Fatalf("the jobs %q have started, want %d jobs", bodies, want)
	}
}

func TestAPausedKeyKeepsItsLimitThroughRestarts(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxPerKey: 1, SessionTimeoutMs: 300_000})
	c.sendKeys(slices.Repeat([]string{"a"}, 5)...)
	c.changeKey(protocol.ChangeLimitsRequest{SetRunning: true, Running: 3})
	c.changeKey(protocol.ChangeLimitsRequest{PauseMs: protocol.PauseForever})
	for range 2 { // from the log, and then from a snapshot
		r.restart()
		c = r.dial()
		c.wantStarted(s, 0)
		r.take()
	}
	c.changeKey(protocol.ChangeLimitsRequest{PauseMs: protocol.EndPause})
	c.wantStarted(s, 3)
}

func TestTheRequestsOfVersion012StillPauseAndResumeAKey(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxPerKey: 1})
	c.sendKeys(slices.Repeat([]string{"a"}, 5)...)
	c.pauseKey("a", true)
	c.wantStarted(s, 0)
	c.changeKey(protocol.ChangeLimitsRequest{PauseMs: protocol.EndPause})
	c.wantStarted(s, 1) // the group's limit

	c.changeKey(protocol.ChangeLimitsRequest{SetRunning: true, Running: 4, PauseMs: protocol.PauseForever})
	old := r.dial()
	old.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 2, Features: protocol.Features}, nil)
	var keys protocol.ListKeysAnswer
	old.ok(protocol.OpListKeys, 0, &protocol.NameRequest{Name: "g"}, &keys)
	if len(keys.Rows) != 1 || !keys.Rows[0].Own || keys.Rows[0].MostAtOnce != 0 || len(keys.Overrides)+len(keys.PeriodsMs) != 0 {
		t.Errorf("version 2 sees the paused key as %+v", keys)
	}
	two := protocol.SetKeyLimitRequest{Running: 2, PerSecond: protocol.UnlimitedPerKey, Group: "g", Key: "a"}
	c.ok(protocol.OpSetKeyLimit, 0, &two, nil)
	c.wantStarted(s, 1)

	c.changeKey(protocol.ChangeLimitsRequest{PauseMs: protocol.PauseForever})
	c.pauseKey("a", false)
	if n := r.e.node.State.Leases.Keys.KeyLimits(); n != 0 {
		t.Errorf("%d keys have a limit or a pause after the deletion", n)
	}
}

func TestAChangeOfLimitsMustBeClear(t *testing.T) {
	c, _ := newRig(t, nil).keyed(protocol.GroupRules{})
	for text, change := range map[string]protocol.ChangeLimitsRequest{
		"changes neither":      {},
		"only a timed pause":   {PauseMs: 1, WholeGroup: true},
		"does not set":         {SetRate: true, Running: 1},
		"cannot have a period": {SetRate: true, PeriodMs: minuteMs},
	} {
		change.Group, change.Key = "g", "a"
		c.wantRefusal(protocol.OpChangeLimits, &change, protocol.Invalid, text)
	}
}

func TestATimedPauseOutlastsRestartsAndShorterPauses(t *testing.T) {
	for name, pause := range map[string]protocol.ChangeLimitsRequest{
		"a key": {Group: "g", Key: "a"}, "a group": {Group: "g", WholeGroup: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			c, s := r.keyed(protocol.GroupRules{SessionTimeoutMs: 300_000})
			c.sendKeys("a", "a")
			for _, pause.PauseMs = range []uint64{5000, 20_000, 1000} {
				c.ok(protocol.OpChangeLimits, 0, &pause, nil)
			}
			for range 2 { // from the log, and then from a snapshot
				r.restart()
				r.advance(9 * time.Second)
				c = r.dial()
				c.wantStarted(s, 0)
				r.take()
			}
			r.advance(2500 * time.Millisecond)
			c.wantStarted(s, 2)
			if n := r.e.node.State.Leases.Keys.KeyLimits(); n != 0 {
				t.Errorf("%d keys still have a limit or a pause", n)
			}
			r.restart()
		})
	}
}

func TestATimedPauseLeavesAnOperatorsPauseAndLimit(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{SessionTimeoutMs: 300_000})
	c.sendKeys("a", "a", "a")
	c.changeKey(protocol.ChangeLimitsRequest{SetRunning: true, Running: 2, PauseMs: protocol.PauseForever})
	c.changeKey(protocol.ChangeLimitsRequest{PauseMs: 1000})
	r.advance(2 * time.Second)
	c.wantStarted(s, 0)

	c.changeKey(protocol.ChangeLimitsRequest{PauseMs: protocol.EndPause})
	c.changeKey(protocol.ChangeLimitsRequest{PauseMs: 1000})
	c.pause("g", protocol.PauseForever)
	c.ok(protocol.OpChangeLimits, 0, &protocol.ChangeLimitsRequest{PauseMs: 1000, Group: "g", WholeGroup: true}, nil)
	r.advance(2 * time.Second)
	c.wantStarted(s, 0)
	c.pause("g", protocol.EndPause)
	c.wantStarted(s, 2)
}

func TestATimedPauseEndsWithItsGroup(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.createGroup("g", protocol.GroupRules{})
	c.changeKey(protocol.ChangeLimitsRequest{PauseMs: 1000})
	c.ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: "g"}, nil)
	r.advance(2 * time.Second)
	if r.e.node.State.Leases.Keys.HasTimedPauses() {
		t.Error("the pause has outlived its group")
	}
}

func TestAJobNamesThePauseOfItsKey(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{})
	id := c.send("jobs", codec.Message{OrderKey: "a"})[0].MessageID
	r.commit()
	for _, x := range []struct {
		pauseMs uint64
		text    string
	}{{30_000, "the order key is paused for another 30s"}, {protocol.PauseForever, "the order key is paused"}} {
		c.changeKey(protocol.ChangeLimitsRequest{PauseMs: x.pauseMs})
		c.wantStarted(s, 0)
		if got := r.dialWithFeatures().inspectJob(id); got.HoldupCause != "key_paused" || got.HoldupText != x.text {
			t.Errorf("the cause is %q: %q, want %q", got.HoldupCause, got.HoldupText, x.text)
		}
	}
}

func TestAConsumerMayOnlyPauseForATime(t *testing.T) {
	r := newRig(t, nil)
	r.keyed(protocol.GroupRules{})
	r.dialled().addUser("root")
	r.as("root").addUser("worker", "consume group:g")
	r.as("root").addUser("guest", "look group:g")
	worker := r.as("worker")
	worker.changeKey(protocol.ChangeLimitsRequest{PauseMs: protocol.MaxConsumerPauseMs})
	ofGroup := &protocol.ChangeLimitsRequest{PauseMs: 1000, Group: "g", WholeGroup: true}
	worker.ok(protocol.OpChangeLimits, 0, ofGroup, nil)
	r.as("guest").wantRefusal(protocol.OpChangeLimits, ofGroup, protocol.NotAllowed, "consume")
	for _, change := range []protocol.ChangeLimitsRequest{
		{PauseMs: protocol.MaxConsumerPauseMs + 1}, {PauseMs: protocol.PauseForever}, {PauseMs: protocol.EndPause},
		{PauseMs: 1000, SetRunning: true, Running: 9}, {PauseMs: 1000, SetRate: true},
	} {
		change.Group, change.Key = "g", "a"
		worker.wantRefusal(protocol.OpChangeLimits, &change, protocol.NotAllowed, "manage")
	}
}
