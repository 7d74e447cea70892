package broker

import (
	"slices"
	"testing"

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
		"does not set":         {SetRate: true, Running: 1},
		"cannot have a period": {SetRate: true, PeriodMs: minuteMs},
	} {
		change.Group, change.Key = "g", "a"
		c.wantRefusal(protocol.OpChangeLimits, &change, protocol.Invalid, text)
	}
}
