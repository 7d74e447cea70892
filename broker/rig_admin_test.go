package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/protocol"
)

func (c *conn) createTopic(name string, queues uint16) {
	c.r.t.Helper()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: name, Queues: queues}, nil)
}

func withPriorities(topic string, create bool, queues uint16) *protocol.PutTopicRequest {
	return &protocol.PutTopicRequest{
		Create: create, Name: topic, Queues: queues,
		Rules: []protocol.TopicRuleValue{{Number: protocol.TopicRulePriorities, Value: 1}},
	}
}

func putUniqueUntil(topic string, until protocol.UniqueUntil) *protocol.PutTopicRequest {
	rule := protocol.TopicRuleValue{Number: protocol.TopicRuleUniqueUntil, Value: uint64(until)}
	return &protocol.PutTopicRequest{Name: topic, Rules: []protocol.TopicRuleValue{rule}}
}

func (c *conn) createGroup(name string, rules protocol.GroupRules) {
	c.r.t.Helper()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: name, Rules: rules}, nil)
}

// limit gives a topic limits; 0: none.
func (c *conn) limit(topic string, ageMs, bytes uint64) {
	c.r.t.Helper()
	c.ok(protocol.OpPutTopic, 0, &protocol.PutTopicRequest{Name: topic, Rules: []protocol.TopicRuleValue{{Number: 1, Value: ageMs}, {Number: 2, Value: bytes}}}, nil)
}

// groupRules are the rules of a group as the engine has them.
func (r *rig) groupRules(name string) heartbeat.Rules {
	r.t.Helper()
	e := r.e.enter()
	defer e.Unlock()
	g, ok := e.State.Sessions.GroupNamed(name)
	if !ok {
		r.t.Fatalf("no group %s", name)
	}
	return *g.Rules
}

// slowRetries are the rules of a group whose jobs wait an hour after a failure.
var slowRetries = protocol.GroupRules{BackOff: protocol.BackOffFixed, BackOffMinMs: 3_600_000, InvisibleMs: 3_600_000}

// orderedSlowRetries makes a failed job wait for an hour, and block its key meanwhile.
var orderedSlowRetries = func() protocol.GroupRules {
	rules := slowRetries
	rules.Ordered = true
	return rules
}()

// workers of a group with limits, for tests of dead letters.
func (c *conn) limited(group string, rules protocol.GroupRules) (session uint64) {
	c.r.t.Helper()
	rules.BackOff = protocol.BackOffNone
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: group, Rules: rules}, nil)
	return c.register(group, "host-"+group).Session
}

// keyed has a group of rules with a consumer, and a topic of one queue.
func (r *rig) keyed(rules protocol.GroupRules) (c *conn, session uint64) {
	c = r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
	return c, c.register("g", "a").Session
}

// fitting is a connection of a client that takes leases of any length, and a session of a group whose leases are 30 s long,
// and 10 min at most.
func (r *rig) fitting(group string) (*conn, uint64) {
	r.t.Helper()
	c := r.dial()
	c.hello(protocol.Features)
	rules := protocol.GroupRules{MaxInvisibleMs: 600_000}
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: group, Rules: rules}, nil)
	return c, c.register(group, "w").Session
}

func (c *conn) setRate(starts, perMs uint32) {
	rules := protocol.GroupRules{MaxRate: starts, RatePerMs: perMs}
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
}

func (c *conn) setFilter(dryRun bool, tags ...string) (a protocol.SetFilterAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpSetFilter, 0, &protocol.SetFilterRequest{Group: "g", Topic: "jobs", Tags: tags, DryRun: dryRun}, &a)
	return a
}

func (c *conn) pause(group string, ms uint64) {
	c.r.t.Helper()
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: group, Rules: protocol.GroupRules{PauseMs: ms}}, nil)
}

func (c *conn) pauseKey(key string, pause bool) {
	c.r.t.Helper()
	req := &protocol.SetKeyLimitRequest{Group: "g", Key: key, Delete: true}
	if pause {
		req = &protocol.SetKeyLimitRequest{Group: "g", Key: key, PerSecond: protocol.UnlimitedPerKey}
	}
	c.ok(protocol.OpSetKeyLimit, 0, req, nil)
}

func (c *conn) reset(req *protocol.ResetGroupRequest) (a protocol.ResetGroupAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpResetGroup, 0, req, &a)
	return a
}

// wantChanged sends a CHANGE_OPEN, and wants the same status for all of its entries.
func (c *conn) wantChanged(r *protocol.ChangeOpenRequest, want protocol.Status) {
	c.r.t.Helper()
	var a protocol.DeadAnswer
	c.ok(protocol.OpChangeOpen, 0, r, &a)
	if !slices.Equal(a.Results, slices.Repeat([]protocol.Status{want}, len(r.Messages.Entries))) {
		c.r.t.Fatalf("change %d: %v, want %s", r.Change, a.Results, want)
	}
}

// retryOnlyDeadLetter retries the dead letter of the group g, which must have exactly one.
func (c *conn) retryOnlyDeadLetter() {
	c.r.t.Helper()
	dead := c.dead(protocol.ListDeadRequest{Group: "g"})
	if len(dead) != 1 {
		c.r.t.Fatalf("the group has %d dead letters, want 1", len(dead))
	}
	ref := protocol.DeadRef{Offset: dead[0].Offset, Token: dead[0].Token}
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{ref}}, nil)
}

func everySecond(t testing.TB, name, topic string) *protocol.Schedule {
	return &protocol.Schedule{Name: name, Topic: topic, EveryMs: 1000, Message: encoded(t, "tick")}
}

func (c *conn) putSchedule(s *protocol.Schedule) (a protocol.PutScheduleAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpPutSchedule, protocol.FlagCreate, s, &a)
	return a
}

func (c *conn) changeSchedule(name string, change protocol.ScheduleChange) (a protocol.ChangeScheduleAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpChangeSchedule, 0, &protocol.ChangeScheduleRequest{Change: change, Name: name}, &a)
	return a
}

func (c *conn) prepareStop(d time.Duration) {
	c.r.t.Helper()
	c.ok(protocol.OpPrepareStop, 0, &protocol.PrepareStopRequest{ForMs: uint32(d.Milliseconds())}, nil)
}

func (c *conn) beginBackup() (a protocol.BeginBackupAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpBeginBackup, 0, &protocol.BeginBackupRequest{}, &a)
	return a
}
