package broker

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/protocol"
)

var twoShards = []string{"a", "b"}

func (c *conn) setShards(name string, names ...string) {
	c.r.t.Helper()
	c.ok(protocol.OpSetShards, 0, &protocol.SetShardsRequest{Name: name, Names: names}, nil)
}

// writeShards changes the list of shards twice, and leaves the broker as the only shard.
func (r *rig) writeShards() {
	c := r.dialled()
	for _, names := range [][]string{{"only", "other"}, {"only"}} {
		c.ok(protocol.OpSetShards, 0, &protocol.SetShardsRequest{Force: true, Name: "only", Names: names}, nil)
	}
}

// keyOfShard returns a key with a prefix that belongs to one of twoShards.
func keyOfShard(name, prefix string) string {
	for n := 0; ; n++ {
		if key := fmt.Sprint(prefix, n); twoShards[protocol.ShardOfKey(twoShards, key)] == name {
			return key
		}
	}
}

func TestAShardRefusesOnlyTheKeysOfOtherShards(t *testing.T) {
	r := newRig(t, nil)
	r.dial().setShards("a", twoShards...)
	own, other := keyOfShard("a", ""), keyOfShard("b", "")
	with := func(name, value string) []codec.Property { return []codec.Property{{Name: name, Value: value}} }
	accepted := []codec.Message{
		{}, {Key: own}, {OrderKey: own, Key: other, UniqueKey: other}, replacing(own, time.Hour, ""),
		{OrderKey: other, UniqueKey: codec.RetryKeyPrefix + codec.NewMessageID(1, 64).String() + " 7"},
		{OrderKey: keyOfShard("b", codec.GatewayQueuePrefix)},
		{UniqueKey: keyOfShard("b", "id#"), Properties: with(codec.PropertyGatewayBorn, "1 host")},
		{Key: other, Properties: with(codec.PropertyGeneratedKey, other)},
	}
	token := keyOfShard("b", "unique")
	refused := []codec.Message{
		{OrderKey: other, Key: own}, {Key: other, UniqueKey: "any"}, {UniqueKey: token}, replacing(token, time.Hour, ""),
		{Key: other, Delayed: true, DeliverAt: 1000},
		{UniqueKey: keyOfShard("b", "order#")}, {UniqueKey: keyOfShard("b", "dead letter alert ")},
		{Key: other, UniqueKey: "another-id#1", Properties: with(codec.PropertyGatewayBorn, "1 host")},
		{Key: other, Properties: with(codec.PropertyGeneratedKey, "the key of another message")},
	}
	wrongShard := protocol.SendResult{Status: protocol.Invalid, Queue: 1, Offset: uint64(protocol.SendWrongShard)}
	r.again(func(what string) {
		a := r.dial().refusedSend("jobs", slices.Concat(accepted, refused)...)
		for i, got := range a.Results {
			if i < len(accepted) && got.Status != protocol.OK || i >= len(accepted) && got != wrongShard {
				t.Errorf("%s, message %d gets %+v", what, i, got)
			}
		}
		if !slices.Equal(a.Shards, twoShards) {
			t.Errorf("%s, the answer names the shards %q", what, a.Shards)
		}
	})

	run := r.dialled().send("jobs", codec.Message{Key: own}, codec.Message{Key: other}, codec.Message{Key: own})
	if run[0].Status != protocol.OK || run[1] != wrongShard || run[2].Offset != run[0].Offset+1 {
		t.Errorf("a run with one key of another shard gets %+v", run)
	}
	if r.dialled().send("new", refused...); r.e.node.State.Topics.Count() != 1 {
		t.Error("a send that has stored nothing has created its topic")
	}
	old := r.dial()
	old.hello(protocol.Features &^ protocol.FeatureShardList)
	a := old.refusedSend("jobs", accepted[0], refused[0])
	if a.Results[1].Status != protocol.Unsupported || !strings.Contains(a.Refusal, "belongs to shard b") || len(a.Shards) > 0 {
		t.Errorf("a client of 0.10 gets %+v", a)
	}
}

func TestARepeatedSendIsConfirmedAfterItsKeyHasMoved(t *testing.T) {
	r := newRig(t, nil)
	c, m := r.dialled(), fromProducer(7, 1, "job")
	m.Key = keyOfShard("b", "")
	first := c.send("jobs", m)[0]
	c.setShards("a", twoShards...)
	if again := c.send("jobs", m)[0]; again != first {
		t.Errorf("the repetition gets %+v, want %+v", again, first)
	}
}

func TestOnlyANewShardWaitsForItsList(t *testing.T) {
	job := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "job")}}
	r := newScheduleRig(t, func(o *Options) { o.Shard = "a" })
	r.again(func(string) { r.dial().wantRefusal(protocol.OpSend, job, protocol.Unsupported, "leasemq shard set") })
	r.advance(2 * time.Second)
	r.wantTicks()
	r.dial().wantRefusal(protocol.OpSetShards, &protocol.SetShardsRequest{Name: "b", Names: twoShards}, protocol.Invalid, `is shard "a"`)
	r.dial().setShards("a", "a")
	r.dial().wantStored("with a list", "jobs", codec.Message{Key: "any"})

	r.commit()
	r.e.Abort()
	renamed := r.o
	renamed.Shard = "b"
	if _, err := Open(renamed); err == nil || !strings.Contains(err.Error(), `belongs to shard "a"`) {
		t.Errorf("a start under another name: %v", err)
	}
	r.open()

	upgraded := newScheduleRig(t, nil)
	upgraded.o.Shard = "a"
	upgraded.restart()
	upgraded.dial().wantStored("on a shard of 0.10", "jobs", codec.Message{Key: keyOfShard("b", "")})
	upgraded.advance(time.Second)
	upgraded.wantTicks(1)
}

func TestAScheduleTicksOnlyWhileItsShardOwnsIt(t *testing.T) {
	r := newScheduleRig(t, nil)
	owner := protocol.ShardOfKey(twoShards, r.s.Name)
	name := twoShards[1-owner]
	r.advance(time.Second)
	r.dial().setShards(name, twoShards...)
	r.again(func(string) { r.advance(time.Second) })
	if got := r.dial().schedules()[0].Problem; got != "it ticks only on shard "+twoShards[owner] {
		t.Errorf("the list says %q", got)
	}
	r.dial().setShards(name, name)
	r.again(func(string) { r.advance(time.Second) })
	r.wantTicks(1, 5, 6, 7)
	r.wantCounts(4, 0, 0)
}

func TestANewShardNeedsANameThatSendersCanWrite(t *testing.T) {
	r := newRig(t, nil)
	fresh := r.o
	fresh.Dir, fresh.Shard = t.TempDir(), "eu west"
	e, err := Open(fresh)
	if err == nil {
		e.Abort()
	}
	if !strings.Contains(fmt.Sprint(err), `no sender could name the shard "eu west"`) {
		t.Errorf("a new directory: %v", err)
	}
	r.dial().send("jobs", codec.Message{})
	r.commit()
	r.o.Shard = "eu west"
	r.restart()
	r.dial().wantStored("with existing data", "jobs", codec.Message{})
}

// growShards checks whether the shard a may share its keys with b.
var growShards = &protocol.SetShardsRequest{DryRun: true, Name: "a", Names: twoShards}

func TestAShardKeepsKeysThatAreInUse(t *testing.T) {
	moving := keyOfShard("b", "")
	for name, rules := range map[string]protocol.GroupRules{"ordered": {Ordered: true}, "limited": {MaxPerKey: 1}} {
		t.Run("open jobs in a group that is "+name, func(t *testing.T) {
			r := newRig(t, nil)
			c, session := r.keyed(rules)
			c.setShards("a", "a")
			wantRefusal := func() { c.wantRefusal(protocol.OpSetShards, growShards, protocol.Invalid, "open jobs of group g") }
			c.take(session, 1)
			c.sendKeys(moving, moving)
			for range 2 {
				wantRefusal()
				_, receipts := c.take(session, 2)
				wantRefusal()
				c.ack(session, receipts...)
			}
			c.ok(protocol.OpSetShards, 0, growShards, nil)
			delayed := after(time.Hour, "delayed")
			delayed.OrderKey = moving
			c.send("jobs", delayed)
			wantRefusal()
			c.ok(protocol.OpSetShards, 0, &protocol.SetShardsRequest{Force: true, Name: "a", Names: []string{"a", "b", "c"}}, nil)
			c.setShards("a", twoShards...) // it only gains keys
		})
	}
	t.Run("uncommitted messages in an assigned group", func(t *testing.T) {
		c := newRig(t, nil).assigned(1, protocol.GroupRules{})
		c.pullAll()
		c.send("jobs", codec.Message{Key: moving})
		c.wantRefusal(protocol.OpSetShards, growShards, protocol.Invalid, "open jobs of group g")
		c.pullAll()
		c.ok(protocol.OpSetShards, 0, growShards, nil)
	})
	t.Run("a key within its window", func(t *testing.T) {
		r := newRig(t, nil)
		c := r.dial()
		c.send("jobs", codec.Message{OrderKey: moving, UniqueKey: keyOfShard("a", "")})
		c.wantRefusal(protocol.OpSetShards, growShards, protocol.Invalid, "topic jobs has live unique keys")
		r.clock.add(protocol.DefaultUniqueKeyMs*time.Millisecond + time.Second)
		r.e.Tick()
		c.ok(protocol.OpSetShards, 0, growShards, nil)
	})
	t.Run("the key of a delayed job", func(t *testing.T) {
		r := newRig(t, nil)
		c, delayed := r.dial(), after(time.Hour, "delayed")
		delayed.UniqueKey = moving
		c.send("jobs", delayed)
		r.clock.add(protocol.DefaultUniqueKeyMs*time.Millisecond + time.Second)
		r.e.Tick()
		c.wantRefusal(protocol.OpSetShards, growShards, protocol.Invalid, "topic jobs has live unique keys")
	})
	t.Run("a key until its job ends", func(t *testing.T) {
		r := newRig(t, nil)
		c, session := r.keyed(protocol.GroupRules{})
		c.ok(protocol.OpPutTopic, 0, putUniqueUntil("jobs", protocol.UniqueUntilEnded), nil)
		c.send("jobs", keyed(moving, ""))
		r.commit()
		_, receipts := c.take(session, 1)
		c.wantRefusal(protocol.OpSetShards, growShards, protocol.Invalid, "live unique keys")
		c.ack(session, receipts...)
		c.ok(protocol.OpSetShards, 0, growShards, nil)
	})
}

func TestOnlyKeysThatMoveKeepAShardFromItsNewList(t *testing.T) {
	const severalPages = 2100
	staying, moving, token := keyOfShard("a", ""), keyOfShard("b", ""), keyOfShard("b", "token")
	born := []codec.Property{{Name: codec.PropertyGatewayBorn, Value: "1 host"}}
	harmless := []codec.Message{
		{}, {Key: moving}, {OrderKey: staying, UniqueKey: moving}, {UniqueKey: staying},
		{UniqueKey: keyOfShard("b", "id#"), Properties: born},
		{UniqueKey: token, Properties: []codec.Property{{Name: codec.PropertyGeneratedKey, Value: token}}},
		{OrderKey: keyOfShard("b", codec.GatewayQueuePrefix), UniqueKey: "classic#1", Properties: born},
	}
	for n := range severalPages {
		harmless = append(harmless, codec.Message{OrderKey: staying, UniqueKey: fmt.Sprint("u", n)})
	}
	for name, last := range map[string]codec.Message{
		"open jobs of group g": {OrderKey: moving}, "live unique keys": {Key: moving, UniqueKey: "last"},
	} {
		for _, delayMs := range []uint64{0, 30 * 24 * 3600_000} {
			r := newRig(t, nil)
			c, session := r.keyed(protocol.GroupRules{Ordered: true})
			c.setShards("a", "a")
			c.take(session, 1)
			send := func(messages ...codec.Message) {
				messages = slices.Clone(messages)
				for i := range messages {
					messages[i].Delayed, messages[i].DeliverAt = delayMs > 0, delayMs
				}
				for batch := range slices.Chunk(messages, 500) {
					c.send("jobs", batch...)
				}
				r.commit()
			}
			send(harmless...)
			c.ok(protocol.OpSetShards, 0, growShards, nil)
			send(last)
			c.wantRefusal(protocol.OpSetShards, growShards, protocol.Invalid, name)
		}
	}
}

// The gateway stores a transaction as a delayed message, which is then released or recalled.
func TestGeneratedKeysOfFormerDelayedMessagesDoNotKeepAShardFromItsNewList(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	send := func(id string) protocol.DelayRef {
		m := after(time.Hour, id)
		m.UniqueKey, m.Properties = keyOfShard("b", id+"#"), []codec.Property{{Name: codec.PropertyGatewayBorn, Value: "1 host"}}
		sent := c.send("jobs", m)[0]
		return protocol.DelayRef{Handle: sent.Handle, MessageID: sent.MessageID}
	}
	c.reschedule("jobs", send("committed"), 0)
	c.recall("jobs", send("rolled back"))
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "committed")
	c.ok(protocol.OpSetShards, 0, growShards, nil)
	r.take()
	r.restart()
	r.dial().ok(protocol.OpSetShards, 0, growShards, nil)
}

// pausingDelays holds up the check of the keys after it has listed the delayed messages of the only topic.
type pausingDelays struct {
	*scheduler.Scheduler
	listed, resume chan struct{}
}

func (d pausingDelays) ListPage(
	ctx context.Context, topic uint32, match scheduler.Match, listID uint64, from scheduler.ListPlace, most int,
) (protocol.ListDelayedAnswer, error) {
	page, err := d.Scheduler.ListPage(ctx, topic, match, listID, from, most)
	close(d.listed)
	<-d.resume
	return page, err
}

// growShardsDuring asks to share the keys of shard a with b, and calls meanwhile in the middle of the check.
func (r *rig) growShardsDuring(meanwhile func()) answer {
	delays := pausingDelays{r.e.node.Delays, make(chan struct{}), make(chan struct{})}
	r.e.node.Reader.Delays = delays
	c := r.dial()
	request := c.start(protocol.OpSetShards, 0, &protocol.SetShardsRequest{Name: "a", Names: twoShards})
	func() {
		defer close(delays.resume)
		<-delays.listed
		meanwhile()
	}()
	return c.wait(request)
}

func TestAShardCountsTheKeysThatAreSentDuringItsCheck(t *testing.T) {
	for shard, want := range map[string]protocol.Status{"a": protocol.OK, "b": protocol.Invalid} {
		r := newRig(t, nil)
		c, session := r.keyed(protocol.GroupRules{Ordered: true})
		c.take(session, 1)
		delayed := after(time.Hour, "delayed")
		delayed.OrderKey = keyOfShard(shard, "")
		if a := r.growShardsDuring(func() { c.send("jobs", delayed) }); a.Status != want {
			t.Errorf("with a key of shard %s: %s %q, want %s", shard, a.Status, a.body, want)
		}
	}
}

// A move refuses all changes while it waits for those that have begun.
func TestTheCheckOfKeysGivesWayToAMove(t *testing.T) {
	r := newRig(t, nil)
	r.dial().send("jobs", codec.Message{})
	if a := r.growShardsDuring(func() { r.e.node.HandedOver.Store(true) }); a.Status != protocol.Draining {
		t.Errorf("%s %q, want DRAINING", a.Status, a.body)
	}
}
