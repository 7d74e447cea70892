package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A data directory of format version 5 opens whole, with what topics and groups do by its records.
func TestDirectoryOfVersion5(t *testing.T) {
	r := newRig(t, func(o *Options) {
		unpack(t, "version5.tar.gz", o.Dir)
		o.Clock.(*testClock).wall = christmas.Add(time.Second)
	})
	c := r.dial()
	var keys protocol.ListKeysAnswer
	c.ok(protocol.OpListKeys, 0, &protocol.NameRequest{Name: "calls"}, &keys)
	want := []protocol.KeyRow{
		{Waiting: 3, Own: true, PerSecond: protocol.UnlimitedPerKey, Key: "a"},
		{Running: 2, Waiting: 1, Own: true, MostAtOnce: 7, PerSecond: 5, Key: "b"},
	}
	if !slices.Equal(keys.Rows, want) {
		t.Errorf("keys of calls: %+v, want %+v", keys.Rows, want)
	}
	var rules protocol.ListTopicRulesAnswer
	c.ok(protocol.OpListTopicRules, 0, nil, &rules)
	if len(rules.Rules) != 1 || rules.Rules[0].Value != 3_600_000 {
		t.Errorf("rules of topics: %+v", rules.Rules)
	}
	c.wantBacklog("after a reset to the latest message", protocol.Backlog{Topic: "jobs", Group: "audit", Filtered: true})

	s := c.register("g", "b").Session
	if got, _ := c.take(s, 10); len(got) != 0 {
		t.Errorf("%q, whose keys are held", got)
	}
	dead := c.dead(protocol.ListDeadRequest{Group: "g"})
	if len(dead) != 1 {
		t.Fatalf("dead letters: %+v", dead)
	}
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Queue: dead[0].Queue, Offset: dead[0].Offset, Token: dead[0].Token}}}, nil)
	got, _ := c.take(s, 10)
	r.want(got, "b2")
}
