package broker

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// prioritiesRig returns a session of the group "g" and a topic "jobs" with one queue per level.
func prioritiesRig(t *testing.T, rules protocol.GroupRules) (r *rig, c *conn, session uint64) {
	r = newRig(t, nil)
	rules.SessionTimeoutMs = 300_000
	c, session = r.keyed(rules)
	c.ok(protocol.OpPutTopic, 0, withPriorities("jobs", false, 0), nil)
	return r, c, session
}

func TestHighJobOvertakesBacklog(t *testing.T) {
	r, c, s := prioritiesRig(t, protocol.GroupRules{})
	c.sendLevel("normal", 500)
	c.sendLevel("low", 10)
	for i := range 25 { // at every point of the normal level's streak
		c.work(s, 1)
		c.sendLevel("high", 1)
		switch i % 10 { // in both cases the index of the high queue leaves memory
		case 3:
			r.advance(5 * time.Second)
		case 7:
			r.restart()
			c = r.dial()
		}
		r.want(c.work(s, 1), "high")
	}
}

func TestLowerLevelsGetTheirShare(t *testing.T) {
	_, c, s := prioritiesRig(t, protocol.GroupRules{})
	for _, level := range []string{"low", "normal", "high"} {
		c.sendLevel(level, 200)
	}
	got := map[string]int{}
	for _, body := range c.work(s, 200) {
		got[body]++
	}
	if got["high"] != 180 || got["normal"] != 18 || got["low"] != 2 {
		t.Errorf("200 pops took %v, want 180 high, 18 normal and 2 low", got)
	}
}

func TestOnePopTakesLevelsInOrder(t *testing.T) {
	r, c, s := prioritiesRig(t, protocol.GroupRules{MaxInFlight: 1})
	for _, level := range []string{"low", "normal", "high"} {
		c.sendLevel(level, 2)
	}
	got, _ := c.take(s, 10)
	r.want(got, "high", "normal", "low") // each queue has its own MaxInFlight
}

func TestRetriesAndDelayedMessagesKeepTheirLevel(t *testing.T) {
	r, c, s := prioritiesRig(t, protocol.GroupRules{BackOff: protocol.BackOffFixed, BackOffMinMs: 1000})
	c.sendLevel("low", 1)
	c.sendLevel("high", 1)
	_, receipts := c.take(s, 2)
	for _, receipt := range receipts {
		c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed})
	}
	delayed := prioritized("high", "high")
	delayed.Delayed, delayed.DeliverAt = true, 1000
	c.send("jobs", delayed)
	c.sendLevel("normal", 2)
	r.restart()
	c = r.dial()
	r.advance(3 * time.Second)
	r.want(c.work(s, 5), "high", "high", "normal", "normal", "low")
}

func TestOrderKeyAcrossLevels(t *testing.T) {
	r, c, s := prioritiesRig(t, protocol.GroupRules{Ordered: true})
	send := func(priority string, bodies ...string) {
		for _, body := range bodies {
			m := prioritized(priority, body)
			m.OrderKey = "a"
			c.send("jobs", m)
		}
		r.commit()
	}
	send("low", "first", "second")
	send("high", slices.Repeat([]string{"high"}, 20)...)
	var got []string
	for range 20 {
		bodies, receipts := c.take(s, 10)
		if len(bodies) != 1 {
			t.Fatalf("%q of one key run at once", bodies)
		}
		got = append(got, bodies...)
		c.ack(s, receipts...)
	}
	nine := slices.Repeat([]string{"high"}, 9)
	r.want(got, slices.Concat(nine, []string{"first"}, nine, []string{"second"})...)
}

// Jobs of other keys must not use up the turns that the lower levels of a limited key are owed.
func TestLimitedKeyDoesNotStarveItsLowerLevels(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		rules protocol.GroupRules
		every int // starts of the key a between two jobs of another key
	}{
		"max per key":         {protocol.GroupRules{MaxPerKey: 1}, 5},
		"a steady other load": {protocol.GroupRules{MaxPerKey: 1}, 1},
		"ordered":             {protocol.GroupRules{Ordered: true}, 5},
		"key rate":            {protocol.GroupRules{MaxKeyRate: 10}, 5},
	} {
		t.Run(name, func(t *testing.T) {
			r, c, s := prioritiesRig(t, x.rules)
			c.sendKeyAt("a", "low", 5)
			c.sendKeyAt("a", "normal", 20)
			c.sendKeyAt("a", "high", 200)
			var starts []string
			for len(starts) < 101 {
				bodies, receipts := c.take(s, 10)
				if len(bodies) != 1 {
					t.Fatalf("%q start at once", bodies)
				}
				if starts = append(starts, bodies[0]); len(starts)%x.every == 0 {
					c.sendKeyAt("b", []string{"normal", "low"}[len(starts)%2], 1)
					if other := c.work(s, 1); len(other) != 1 || other[0][0] != 'b' {
						t.Fatalf("got %q while the key a is busy", other)
					}
				}
				c.ack(s, receipts...)
				r.advance(110 * time.Millisecond)
			}
			got := map[string]int{}
			for _, body := range starts {
				got[body]++
			}
			if first := slices.Index(starts, "a-normal"); first < 0 || first > 10 || got["a-normal"] != 9 || got["a-low"] != 1 {
				t.Errorf("101 starts are %v, and the first normal one has the index %d; want 9 normal and 1 low", got, first)
			}
		})
	}
}

// A pop for several jobs takes each message once, although it reads the lower level both for a key and in its turn.
func TestOnePopSharesAKeyAmongItsLevels(t *testing.T) {
	_, c, s := prioritiesRig(t, protocol.GroupRules{MaxPerKey: 25})
	c.sendKeyAt("a", "normal", 10)
	c.sendKeyAt("a", "high", 45)
	_, receipts := c.take(s, 100)
	c.ack(s, receipts...)
	got, _ := c.take(s, 100)
	high, normal := slices.Repeat([]string{"a-high"}, 9), []string{"a-normal"}
	c.r.want(got, slices.Concat(high, normal, high, normal, high[:2], normal, normal, normal)...)
}

func TestSuspectCountsAsAStartAtItsLevel(t *testing.T) {
	rules := suspectRules()
	rules.MaxPerKey = 1
	r, c, s := prioritiesRig(t, rules)
	c.sendKeyAt("a", "high", 1)
	c.sendKeyAt("a", "normal", 1)
	r.makeSuspects("g")
	r.restart() // resets the counts
	c = r.dial()
	c.sendKeyAt("a", "high", 10)
	r.want(c.work(s, 10), append(slices.Repeat([]string{"a-high"}, 9), "a-normal")...)
}

// The topics of a group take turns at the starts of a limited key.
func TestLimitedKeyDoesNotStarveATopic(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxPerKey: 1})
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "other", Queues: 1}, nil)
	wait := func(topic string) uint64 {
		req := popRequest(s, topic, 1)
		req.AwaitMs = 5000
		return c.start(protocol.OpPop, 0, req)
	}
	waiting := map[string]uint64{}
	for _, topic := range []string{"jobs", "other"} {
		c.send(topic, slices.Repeat([]codec.Message{{OrderKey: "a"}}, 20)...)
		r.commit()
		waiting[topic] = wait(topic)
	}
	got := map[string]int{}
	for range 10 {
		var served string
		r.until("a pop is answered", func() bool {
			for topic, id := range waiting {
				if _, ok := c.peekAnswer(id); ok {
					served = topic
				}
			}
			return served != ""
		})
		p := c.popped(c.wait(waiting[served]))
		got[served]++
		waiting[served] = wait(served)
		c.ack(s, receipts(&p)...)
	}
	if got["jobs"] < 4 || got["other"] < 4 {
		t.Errorf("the starts by topic are %v, want about 5 each", got)
	}
}

func TestRetriedDeadJobOfABusyKeyIsNotOvertaken(t *testing.T) {
	r, c, s := prioritiesRig(t, protocol.GroupRules{MaxPerKey: 1})
	first, second := prioritized("high", "first"), prioritized("high", "second")
	first.OrderKey, second.OrderKey = "a", "a"
	c.send("jobs", first, second)
	r.commit()
	_, receipts := c.take(s, 10) // blocks the second job
	c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: protocol.CauseReject})
	dead := c.dead(protocol.ListDeadRequest{Group: "g"})[0]
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{
		Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Queue: dead.Queue, Offset: dead.Offset, Token: dead.Token}},
	}, nil)
	c.sendLevel("low", 1)
	r.want(c.work(s, 3), "first", "second", "low")
}

func TestPrioritiesKeepMessagesAndKeysInPlace(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{})
	c.ok(protocol.OpUpdateTopic, 0, &protocol.UpdateTopicRequest{Name: "jobs", Queues: 2}, nil)
	c.sendKeys("a")
	c.ok(protocol.OpPutTopic, 0, withPriorities("jobs", false, 4), nil)
	for level, priority := range []string{"normal", "high", "low"} {
		for _, key := range []string{"a", "b", "c", "", "", "", "", ""} {
			m := prioritized(priority, priority)
			m.OrderKey = key
			if q := int(c.send("jobs", m)[0].Queue); q/4 != level || key != "" && q%4 != 0 {
				t.Errorf("a %s message with the key %q went to queue %d", priority, key, q)
			}
		}
	}
	r.commit()
	if got, _ := c.take(s, 100); len(got) != 25 || slices.Index(got, "a0")/8 != 1 {
		t.Errorf("got %q, want the old message among the normal ones", got)
	}
}

func TestRefusedPriorities(t *testing.T) {
	r, c, _ := prioritiesRig(t, protocol.GroupRules{})
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "plain", Queues: 3}, nil)
	for _, x := range []struct {
		topic, priority string
		queue           int32
		want            protocol.SendCause
	}{
		{"plain", "high", protocol.AnyQueue, protocol.SendNoPriorities},
		{"plain", "normal", 2, 0},
		{"jobs", "urgent", protocol.AnyQueue, protocol.SendUnknownPriority},
		{"jobs", "", protocol.AnyQueue, protocol.SendUnknownPriority},
		{"jobs", "low", 0, protocol.SendPriorityWithQueue},
		{"jobs", "normal", 1, protocol.SendQueueOfPriority},
		{"jobs", "normal", 0, 0},
	} {
		m := prioritized(x.priority, "body")
		payload, _ := m.Append(nil)
		var a protocol.SendAnswer
		c.ok(protocol.OpSend, 0, &protocol.SendRequest{Topic: x.topic, Queue: x.queue, Messages: [][]byte{payload}}, &a)
		if got := a.Results[0]; (got.Status == protocol.Invalid) != (x.want != 0) || got.Offset != uint64(x.want) {
			t.Errorf("%+v: got %+v", x, got)
		}
	}
	r.commit()
	if left := r.left("jobs"); len(left) != 1 {
		t.Errorf("the topic has %q, want one message", left)
	}
}

func TestRefusedSendCreatesNoTopic(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	urgent := prioritized("urgent", "body")
	refused, _ := urgent.Append(nil)
	send := func(queue int32, payloads ...[]byte) *protocol.SendRequest {
		return &protocol.SendRequest{Topic: "new", Queue: queue, Messages: payloads}
	}
	before := r.e.node.Log.Appended()
	var a protocol.SendAnswer
	c.ok(protocol.OpSend, protocol.FlagCreate, send(protocol.AnyQueue, refused, []byte("damaged")), &a)
	want := []protocol.SendResult{
		{Status: protocol.Invalid, Offset: uint64(protocol.SendUnknownPriority)}, {Status: protocol.Invalid},
	}
	if !slices.Equal(a.Results, want) {
		t.Errorf("got %+v, want %+v", a.Results, want)
	}
	if a := c.call(protocol.OpSend, protocol.FlagCreate, send(defaultQueues, encoded(t, "body"))); a.Status != protocol.Invalid {
		t.Errorf("a send to a queue that the topic would not have gets %s", a.Status)
	}
	if r.e.node.Log.Appended() != before {
		t.Error("a refused send has changed the state")
	}
	c.ok(protocol.OpSend, protocol.FlagCreate, send(protocol.AnyQueue, refused, encoded(t, "body")), &a)
	if len(a.Results) != 2 || a.Results[0] != want[0] || a.Results[1].Status != protocol.OK {
		t.Errorf("a batch with one valid message gets %+v", a.Results)
	}
}

func TestSendCreatesATopicThatTakesItsPriority(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	for priority, wantLevelQueues := range map[string]uint16{"high": 8, "normal": 8, "low": 8, "urgent": 0} {
		topic := strings.Repeat("x", protocol.MaxNameBytes-len(priority)) + priority // the largest records
		m := prioritized(priority, "body")
		payload, _ := m.Append(nil)
		var a protocol.SendAnswer
		c.ok(protocol.OpSend, protocol.FlagCreate, &protocol.SendRequest{
			Topic: topic, Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "plain"), payload},
		}, &a)
		if stored := a.Results[1].Status == protocol.OK; stored != (wantLevelQueues != 0) {
			t.Errorf("%s: got %+v", priority, a.Results)
		}
		slot, _ := r.e.node.State.Topics.Named(topic)
		if got := r.e.node.State.Topics.At(slot).LevelQueues(); got != wantLevelQueues {
			t.Errorf("%s: the topic has %d queues per level, want %d", priority, got, wantLevelQueues)
		}
	}
}

func TestRefusedChangesOfPriorities(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.Queues = 100 })
	c := r.dial()
	c.ok(protocol.OpPutTopic, 0, withPriorities("jobs", true, 2), nil)
	for _, queues := range []uint16{0, 2, 6} {
		c.ok(protocol.OpPutTopic, 0, withPriorities("jobs", false, queues), nil)
	}
	off := withPriorities("jobs", false, 0)
	off.Rules[0].Value = 0
	before := r.e.node.Log.Appended()
	c.wantRefusal(protocol.OpPutTopic, off, protocol.Invalid, "cannot be turned off")
	c.wantRefusal(protocol.OpPutTopic, withPriorities("jobs", true, 2), protocol.TopicExists, "exists")
	c.wantRefusal(protocol.OpPutTopic, withPriorities("jobs", false, 3), protocol.Invalid, "2 per level")
	c.wantRefusal(protocol.OpUpdateTopic, &protocol.UpdateTopicRequest{Name: "jobs", Queues: 9}, protocol.Invalid, "2 per level")
	c.wantRefusal(protocol.OpPutTopic, withPriorities("wide", true, 342), protocol.Invalid, "at most 341")
	c.wantRefusal(protocol.OpPutTopic, withPriorities("wide", true, 40), protocol.LimitExceeded, "three times")
	c.wantRefusal(protocol.OpPutTopic, withPriorities("missing", false, 0), protocol.TopicNotFound, "")
	if r.e.node.Log.Appended() != before {
		t.Error("a refused request has changed the state")
	}
}

func TestPrioritiesExcludeAssignedGroups(t *testing.T) {
	c := newRig(t, nil).dial()
	assigned := protocol.GroupRules{Assigned: true}
	c.ok(protocol.OpPutTopic, 0, withPriorities("jobs", true, 1), nil)
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "events", Queues: 1}, nil)
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "owners", Rules: assigned}, nil)
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "poppers"}, nil)
	c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: "owners", Topic: "events"}, nil)
	c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: "poppers", Topic: "jobs"}, nil)
	const conflict, why = protocol.GroupModeConflict, "several owners"
	c.wantRefusal(protocol.OpPutTopic, withPriorities("events", false, 0), conflict, why)
	c.wantRefusal(protocol.OpUpdateGroup, &protocol.GroupRequest{Name: "poppers", Rules: assigned}, conflict, why)
	c.wantRefusal(protocol.OpSubscribe, &protocol.SubscribeRequest{Group: "owners", Topic: "jobs"}, conflict, why)
	c.wantRefusal(protocol.OpJoinTopic, &protocol.JoinTopicRequest{Session: c.register("owners", "a").Session, Topic: "jobs"}, conflict, why)
}

// A crash can keep the rule and lose the record that adds the queues.
func TestRepeatedRequestCompletesPriorities(t *testing.T) {
	t.Parallel()
	for _, create := range []bool{false, true} {
		r := newRig(t, nil)
		r.keyed(protocol.GroupRules{})
		r.e.node.Hold(func(tx *journal.Tx) {
			slot, _ := tx.State.Topics.Named("jobs")
			_, _ = tx.Write(journal.Need{Bytes: 4096}, func(tx *journal.Tx) {
				tx.Append(tx.State.Topics.At(slot).RulesRecord(protocol.TopicRules{LevelQueues: 1}, 0))
			})
		})
		r.restart()
		c := r.dial()
		var rules protocol.ListTopicRulesAnswer
		c.ok(protocol.OpListTopicRules, 0, nil, &rules)
		if got := c.send("jobs", prioritized("high", ""))[0]; got.Status != protocol.Invalid || len(rules.Rules) > 0 {
			t.Errorf("before the queues exist: send %+v, rules %+v", got, rules.Rules)
		}
		c.ok(protocol.OpPutTopic, 0, withPriorities("jobs", create, 1), nil)
		if got := c.send("jobs", prioritized("low", ""))[0]; got.Status != protocol.OK || got.Queue != 2 {
			t.Errorf("after the repeated request: %+v", got)
		}
	}
}

// Each level has a returned job whose key is unknown, so the search needs one round per level.
func TestAPopWhoseTimeIsUpIsAnsweredAsSoonAsItsSearchEnds(t *testing.T) {
	rules := protocol.GroupRules{BackOff: protocol.BackOffFixed, BackOffMinMs: 100}
	r, c, s := prioritiesRig(t, rules)
	for _, priority := range []string{"high", "normal", "low"} {
		c.sendKeyAt("paused", priority, 1)
	}
	_, receipts := c.take(s, 3)
	for _, receipt := range receipts {
		c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed})
	}
	c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{PerSecond: protocol.UnlimitedPerKey, Group: "g", Key: "paused"}, nil)
	pop := popRequest(s, "jobs", 1)
	pop.AwaitMs = 100
	request := c.start(protocol.OpPop, 0, pop)
	r.commit()
	r.advance(100 * time.Millisecond)
	if got := c.wait(request).Status; got != protocol.Empty {
		t.Errorf("the pop gets %s, want EMPTY", got)
	}
}
