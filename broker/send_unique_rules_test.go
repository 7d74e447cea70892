package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func (c *conn) putUniqueRules(topic string, rules ...protocol.UniqueRule) {
	c.ok(protocol.OpPutUniqueRules, 0, &protocol.PutUniqueRulesRequest{Topic: topic, Rules: rules}, nil)
}

func (c *conn) uniqueRules(topic string) (a protocol.ListUniqueRulesAnswer) {
	c.ok(protocol.OpListUniqueRules, 0, &protocol.NameRequest{Name: topic}, &a)
	return a
}

// writeUniqueRules leaves rules of tags, keys of two classes, and a delayed job that has outlasted its window.
func (r *rig) writeUniqueRules(topic string) {
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1}, nil)
	c.putUniqueRules(topic, protocol.UniqueRule{Tag: "short", ForMs: 1}, protocol.UniqueRule{Tag: "open", Until: protocol.UniqueUntilEnded},
		protocol.UniqueRule{Tag: "removed", ForMs: 1000})
	c.ok(protocol.OpPutUniqueRules, 0, &protocol.PutUniqueRulesRequest{Topic: topic, Removed: []string{"removed"}}, nil)
	delayed := after(time.Hour, "delayed")
	delayed.Tag, delayed.UniqueKey = "short", "delayed"
	c.send(topic, delayed)
	r.advance(2 * time.Millisecond)
	c.send(topic, codec.Message{Tag: "open", UniqueKey: "open"}, keyed("plain", ""))
}

func TestEachTagFollowsItsOwnRule(t *testing.T) {
	u := newTimedRig(t, protocol.UniqueUntilWindow, 0, nil)
	rules := []protocol.UniqueRule{
		{Tag: "ended", Until: protocol.UniqueUntilEnded}, {Tag: "hour", ForMs: 3_600_000}, {Tag: "minute", ForMs: 60_000},
		{Tag: "month", ForMs: protocol.MaxUniqueForMs}, {Tag: "started", Until: protocol.UniqueUntilStarted}, {Tag: "window"},
	}
	u.c.putUniqueRules("jobs", rules...)
	u.take()
	u.reopen()
	if got := u.c.uniqueRules("jobs"); !slices.Equal(got.Rules, rules) || got.Topic.ForMs != protocol.DefaultUniqueKeyMs {
		t.Errorf("the rules are %+v", got)
	}
	tags, first := []string{"ended", "hour", "minute", "month", "other", "started", "window"}, map[string][16]byte{}
	// wantFreed sends the keys that were taken so far.
	wantFreed := func(when string, want ...string) {
		t.Helper()
		var freed []string
		for _, tag := range tags {
			id := u.c.send("jobs", codec.Message{Tag: tag, UniqueKey: tag})[0].MessageID
			if _, ok := first[tag]; !ok {
				first[tag] = id
			} else if id != first[tag] {
				freed = append(freed, tag)
			}
		}
		if !slices.Equal(freed, want) {
			t.Fatalf("%s: the keys of %v are free, want %v", when, freed, want)
		}
		tags = slices.DeleteFunc(tags, func(tag string) bool { return slices.Contains(freed, tag) })
		u.commit()
	}
	wantFreed("at first")
	s := u.c.register("g", "worker").Session
	rows := u.c.pop(popRequest(s, "jobs", 7)).Rows
	wantFreed("while the jobs run", "started")
	for _, row := range rows {
		u.c.ack(s, row.Receipt)
	}
	wantFreed("after the acks", "ended")
	u.advance(time.Minute)
	wantFreed("after a minute", "minute")
	u.reopen()
	u.advance(9 * time.Minute)
	wantFreed("after the topic's time", "other", "window")
	u.take()
	u.reopen()
	u.advance(50 * time.Minute)
	wantFreed("after an hour", "hour")
}

func TestKeyFollowsTheRuleOfTheJobThatHoldsIt(t *testing.T) {
	u := newTimedRig(t, protocol.UniqueUntilWindow, 0, nil)
	u.c.putUniqueRules("jobs", protocol.UniqueRule{Tag: "refresh", Until: protocol.UniqueUntilStarted})
	u.wantTaken("at first", false, tagged("charge"))
	u.lease(u.bind("g"))
	u.wantTaken("for another tag", true, tagged("refresh"))
}

func TestJobFromBeforeTheRuleOfItsTagHoldsItsKeyUntilItEnds(t *testing.T) {
	u := newTimedRig(t, protocol.UniqueUntilWindow, 0, nil)
	u.wantTaken("at first", false, tagged("export"))
	u.c.putUniqueRules("jobs", protocol.UniqueRule{Tag: "export", Until: protocol.UniqueUntilEnded})
	u.advance(time.Hour)
	u.staysTaken("after an hour", tagged("export"))
	s := u.bind("g")
	u.c.ack(s, u.lease(s))
	u.wantTaken("after the ack", false, tagged("export"))
}

func TestLongKeyKeepsNoExpiredKeyInMemory(t *testing.T) {
	u := newTimedRig(t, protocol.UniqueUntilWindow, 1000, nil)
	u.c.putUniqueRules("jobs", protocol.UniqueRule{Tag: "long", ForMs: protocol.MaxUniqueForMs})
	u.wantTaken("at first", false, tagged("long"))
	for n := range 20 {
		u.c.send("jobs", keyed(fmt.Sprint(n), ""))
		u.advance(time.Second)
	}
	const longAndNewest = 2
	if n := u.e.node.State.Stored.Keys(); n > longAndNewest {
		t.Errorf("the broker has %d keys", n)
	}
}

func TestUniqueRulesAreLimitedAndEndWithTheirTopic(t *testing.T) {
	u := newTimedRig(t, protocol.UniqueUntilWindow, 0, func(o *Options) { o.Internal.Verify = false })
	for n := 0; n < protocol.MaxTopicUniqueRules; {
		rules := make([]protocol.UniqueRule, protocol.MaxPutUniqueRules)
		for i := range rules {
			rules[i], n = protocol.UniqueRule{Tag: fmt.Sprintf("%0255d", n), ForMs: 1}, n+1
		}
		u.c.putUniqueRules("jobs", rules...)
	}
	for want, rule := range map[protocol.Status]protocol.UniqueRule{
		protocol.LimitExceeded: {Tag: "one more", ForMs: 1},
		protocol.Invalid:       {ForMs: 1},
		protocol.OK:            {Tag: fmt.Sprintf("%0255d", 0), ForMs: 2},
	} {
		req := &protocol.PutUniqueRulesRequest{Topic: "jobs", Rules: []protocol.UniqueRule{rule}}
		if a := u.c.call(protocol.OpPutUniqueRules, 0, req); a.Status != want {
			t.Errorf("the rule %q gets %s, want %s", rule.Tag, a.Status, want)
		}
	}
	if n := len(u.c.uniqueRules("jobs").Rules); n != protocol.MaxTopicUniqueRules {
		t.Errorf("%d rules are listed", n)
	}
	u.c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	if _, total := u.e.node.State.Topics.NumUniqueRules(0); total != 0 {
		t.Errorf("%d rules are left", total)
	}
}

func TestNoRuleOfATagShortensTheWindowOfAGeneratedKey(t *testing.T) {
	const topicWindow = protocol.DefaultUniqueKeyMs * time.Millisecond
	for _, rule := range []protocol.UniqueRule{
		{Until: protocol.UniqueUntilEnded}, {Until: protocol.UniqueUntilStarted}, {ForMs: 1000}, {Until: protocol.UniqueUntilEnded, ForMs: 1000},
	} {
		u := newTimedRig(t, protocol.UniqueUntilWindow, 0, nil)
		rule.Tag = "ship"
		u.c.putUniqueRules("jobs", rule)
		send := func(key, generated string) [16]byte {
			mark := []codec.Property{{Name: codec.PropertyGeneratedKey, Value: generated}}
			return u.c.send("jobs", codec.Message{Tag: "ship", UniqueKey: key, Properties: mark})[0].MessageID
		}
		row, own := send("token", "token"), send("own", "the token of another row")
		s := u.bind("g")
		for _, job := range u.c.pop(popRequest(s, "jobs", 2)).Rows {
			u.c.ack(s, job.Receipt)
		}
		u.commit()
		u.reopen()
		u.advance(topicWindow - time.Minute)
		if send("own", "the token of another row") == own {
			t.Errorf("%+v: the job's own key is still taken", rule)
		}
		if send("token", "token") != row {
			t.Errorf("%+v: the row has become a second job", rule)
		}
	}
}

func TestNoRuleThatAWorkerDeclaresShortensTheWindowOfAGeneratedKey(t *testing.T) {
	f := newDeployment(t, func(*Options) {})
	f.start(f.code(protocol.GroupRules{}, protocol.UniqueRule{ForMs: 1000}, 0))
	row := codec.Message{Tag: "t", UniqueKey: "token", Properties: []codec.Property{{Name: codec.PropertyGeneratedKey, Value: "token"}}}
	first := f.c.send("jobs", row)[0].MessageID
	f.advance(5 * time.Second)
	if f.c.send("jobs", row)[0].MessageID != first {
		t.Error("the row has become a second job")
	}
}
