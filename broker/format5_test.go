package broker

import (
	"flag"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

var writeVersion5 = flag.Bool("write-version5", false, "write testdata/version5.tar.gz")

// putVersion5 writes what testdata/version5.tar.gz holds. It is never run again for a released format.
func putVersion5(t *testing.T) {
	r := newRig(t, func(o *Options) {
		o.SegmentBytes = 64 << 10
		o.Clock.(*testClock).wall = christmas
	})
	c, s := r.keyed(protocol.GroupRules{Ordered: true, OnDead: protocol.OnDeadHold, MaxFailures: 1})
	c.ok(protocol.OpPutTopic, 0, &protocol.PutTopicRequest{Name: "jobs", Rules: []protocol.TopicRuleValue{{Number: 1, Value: 3_600_000}}}, nil)
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "calls", Rules: protocol.GroupRules{MaxPerKey: 2}}, nil)
	c.sendKeys("a", "a", "b", "b", "c")
	_, receipts := c.take(s, 10)
	c.change(s, protocol.ChangeEntry{Receipt: receipts[1], Ordinal: 1, Cause: protocol.CauseFailed})
	c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{PerSecond: protocol.UnlimitedPerKey, Group: "calls", Key: "a"}, nil)
	c.take(c.register("calls", "a").Session, 10)
	r.commit()
	if err := r.e.Close(); err != nil { // with a snapshot
		t.Fatal(err)
	}
	r.open()
	c = r.dial()
	c.sendKeys("b", "a")
	c.take(c.register("calls", "b").Session, 10)
	c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{Running: 7, PerSecond: 5, Group: "calls", Key: "b"}, nil)
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "audit"}, nil)
	c.take(c.register("audit", "a").Session, 1)
	c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "audit", Topic: "jobs", To: protocol.ResetToLatest}, nil)
	c.ok(protocol.OpSetFilter, 0, &protocol.SetFilterRequest{Group: "audit", Topic: "jobs", Tags: []string{"paid"}}, nil)
	r.commit()
	r.e.Abort()
	pack(t, "version5.tar.gz", r.o.Dir)
	r.e = nil
}

// A data directory of format version 5 opens whole, with what topics and groups do by its records.
func TestDirectoryOfVersion5(t *testing.T) {
	if *writeVersion5 {
		putVersion5(t)
	}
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
