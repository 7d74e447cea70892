package broker

import (
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// A failed message holds back those of its key while it waits, and nobody else; restarts change nothing.
func TestOrderOfAKey(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{Ordered: true, BackOff: protocol.BackOffFixed, BackOffMinMs: 3000})
	c.sendKeys("a", "a", "b", "a", "", "b")
	got, receipts := c.take(s, 10)
	r.want(got, "a0", "b2", "4")
	failed := c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: protocol.CauseFailed})
	if failed[0].Status != protocol.OK {
		t.Fatal(failed)
	}
	c.ack(s, receipts[1])
	got, _ = c.take(s, 10)
	r.want(got, "b5")
	r.again(func(what string) {
		c = r.dial()
		if got, _ := c.take(s, 10); len(got) > 0 {
			t.Errorf("%s: %q while a message of their key waits", what, got)
		}
	})
	r.beatFor(c, s, 3*time.Second+100*time.Millisecond)
	for _, want := range []string{"a0", "a1", "a3"} {
		got, receipts := c.take(s, 10)
		r.want(got, want)
		c.ack(s, receipts[0])
	}
}

// A key that is paused or at its limit takes no room from others, however many of its messages come first. Its own limit
// counts at once, and over restarts.
func TestLimitsOfSingleKeys(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxPerKey: 2})
	limit := func(key string, running uint32) {
		t.Helper()
		c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{Running: running, PerSecond: protocol.UnlimitedPerKey, Group: "g", Key: key}, nil)
	}
	limit("hog", 0)
	c.sendKeys(append(slices.Repeat([]string{"hog"}, 3000), "a", "a", "a")...)
	got, _ := c.take(s, 10)
	r.want(got, "a3000", "a3001")
	r.again(func(what string) {
		c = r.dial()
		var keys protocol.ListKeysAnswer
		c.ok(protocol.OpListKeys, 0, &protocol.NameRequest{Name: "g"}, &keys)
		want := []protocol.KeyRow{
			{Waiting: 3000, Own: true, PerSecond: protocol.UnlimitedPerKey, Key: "hog"},
			{Running: 2, Waiting: 1, MostAtOnce: 2, PerSecond: protocol.UnlimitedPerKey, Key: "a"},
		}
		if !slices.Equal(keys.Rows, want) {
			t.Errorf("%s: %+v, want %+v", what, keys.Rows, want)
		}
	})
	limit("hog", 5)
	if got, _ = c.take(s, 10); len(got) != 5 || got[0] != "hog0" || got[4] != "hog4" {
		t.Errorf("%q with a limit of 5", got)
	}
	c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{Delete: true, Group: "g", Key: "hog"}, nil)
	if got, _ = c.take(s, 10); len(got) != 0 {
		t.Errorf("%q beside 5 that run, with the limit of the group, 2", got)
	}
	limit("hog", protocol.UnlimitedPerKey)
	if got, _ = c.take(s, 100); len(got) != 100 {
		t.Errorf("%d messages without a limit", len(got))
	}
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxPerKey: protocol.UnlimitedPerKey}}, nil)
	r.advance(time.Second)
	if got, _ = c.take(s, 1); len(got) != 1 || got[0] != "a3002" {
		got2, _ := c.take(s, 1) // keys take turns
		got = append(got, got2...)
	}
	if !slices.Contains(got, "a3002") {
		t.Errorf("%q when the group has no limit any more", got)
	}
}

// No second has more starts of a key than its limit says, whenever it begins, and a restart forgets none; and the limit
// is used.
func TestStartsInASecond(t *testing.T) {
	const rate = 10
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxKeyRate: rate, SessionTimeoutMs: 300_000})
	c.sendKeys(slices.Repeat([]string{"a"}, 100)...)
	var starts []time.Duration
	for len(starts) < 60 {
		got, receipts := c.take(s, 100)
		for range got {
			starts = append(starts, r.clock.mono)
		}
		if len(receipts) > 0 {
			c.ack(s, receipts...)
		}
		if len(starts) == 30 && len(got) > 0 {
			r.restart()
			c = r.dial()
		}
		r.advance(7 * time.Millisecond)
	}
	for i := rate; i < len(starts); i++ {
		if starts[i]-starts[i-rate] < time.Second {
			t.Fatalf("%d starts between %v and %v", rate+1, starts[i-rate], starts[i])
		}
	}
	if took := starts[len(starts)-1] - starts[0]; took > 6500*time.Millisecond {
		t.Errorf("60 starts in %v at %d a second", took, rate)
	}
}

// A cancelled message holds its key until its worker has answered.
func TestACancelledMessageHoldsItsKey(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{Ordered: true})
	sent := c.send("jobs", codec.Message{OrderKey: "a", Body: []byte("a0")}, codec.Message{OrderKey: "a", Body: []byte("a1")})
	r.commit()
	_, receipts := c.take(s, 1)
	c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: sent[0].MessageID}, nil)
	if got, _ := c.take(s, 1); len(got) != 0 {
		t.Errorf("%q while the worker of a cancelled message of its key has not answered", got)
	}
	if res := c.ack(s, receipts[0]); res[0].Status != protocol.AlreadySettled {
		t.Errorf("the ack of a cancelled message: %+v", res[0])
	}
	got, _ := c.take(s, 1)
	r.want(got, "a1")
}

// A cancelled message whose worker dies at its last attempt is no dead letter, and counts as none.
func TestACancelledMessageDoesNotDie(t *testing.T) {
	for name, rules := range map[string]protocol.GroupRules{
		"its lease ends":   {Ordered: true, MaxExpiries: 1, InvisibleMs: 1000, SessionTimeoutMs: 60_000},
		"its session ends": {Ordered: true, MaxSessionLosses: 1, InvisibleMs: 60_000, SessionTimeoutMs: 1000, HeartbeatMs: 300},
	} {
		for _, cancels := range []bool{true, false} {
			r := newRig(t, nil)
			c, s := r.keyed(rules)
			sent := c.send("jobs", codec.Message{OrderKey: "a", Body: []byte("a0")})
			r.commit()
			c.take(s, 1)
			if cancels {
				c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: sent[0].MessageID}, nil)
			}
			r.advance(5 * time.Second)
			want := map[bool]uint64{true: 0, false: 1}[cancels]
			for _, x := range r.e.Stats() {
				if x.Name == "dead_letters_made" && x.Value != want {
					t.Errorf("%s, cancelled %t: %d dead letters are counted, want %d", name, cancels, x.Value, want)
				}
			}
		}
	}
}

// A session that began before its group had a rule by key is told with its next pop, once; others know it from the
// beginning.
func TestSessionsAreToldOfTheFirstRuleByKey(t *testing.T) {
	r := newRig(t, nil)
	c, old := r.greeted(), r.dial()
	c.createTopic("jobs", 1)
	s, deaf := c.register("g", "a").Session, old.register("g", "old").Session
	told := func(what string, want ...uint64) {
		t.Helper()
		c.pop(popRequest(s, "jobs", 1))
		old.pop(popRequest(deaf, "jobs", 1))
		r.commit()
		c.read()
		old.read()
		var got []uint64
		for _, push := range append(c.pushes, old.pushes...) {
			var m protocol.GroupByKey
			if push.Opcode != protocol.OpGroupByKey || m.Decode(push.body) != nil {
				t.Errorf("%s: a push of %s", what, push.Opcode)
			}
			got = append(got, m.Session)
		}
		if c.pushes, old.pushes = nil, nil; !slices.Equal(got, want) {
			t.Errorf("%s: sessions %d are told, want %d", what, got, want)
		}
	}
	told("without a rule")
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxPerKey: 2}}, nil)
	told("with its first one", s)
	told("later")
	s = c.register("g", "b").Session
	told("of a new session")
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxKeyRate: 5}}, nil)
	told("with a rate", s)
	c.close()
	c = r.greeted()
	told("on a new connection", s)
	told("later")
}

// Where too many messages wait for their keys, those behind them wait, and the pop says why.
func TestTooManyWaitForTheirKeys(t *testing.T) {
	var lines logtest.Buffer
	r := newRig(t, func(o *Options) { o.Limits.Parked, o.Logger = 100, slog.New(slog.NewTextHandler(&lines, nil)) })
	c, s := r.keyed(protocol.GroupRules{MaxPerKey: 1})
	c.sendKeys(append(slices.Repeat([]string{"a"}, 150), "b")...)
	_, receipts := c.take(s, 1)
	var why protocol.ErrorBody
	a := c.call(protocol.OpPop, 0, popRequest(s, "jobs", 1))
	if a.Status != protocol.LimitExceeded || why.Decode(a.body) != nil || why.Detail != 100 {
		t.Fatalf("%s %+v", a.Status, why)
	}
	if !strings.Contains(lines.String(), "a limit is reached: too many messages are blocked") {
		t.Errorf("the log has no warning: %s", lines.String())
	}
	for i := range 150 {
		c.ack(s, receipts...)
		if _, receipts = c.take(s, 1); len(receipts) == 0 {
			t.Fatalf("nothing after %d messages", i+1)
		}
	}
}

// Queues that are added get no messages with keys: a key stays in its queue, and its messages in their order.
func TestAddedQueuesGetNoKeys(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 2}, nil)
	queueOf := map[string]uint16{}
	send := func(what string) {
		t.Helper()
		added := false
		for i := range 50 {
			key := fmt.Sprint("customer ", i)
			for _, m := range []codec.Message{{OrderKey: key}, {Key: key}} {
				if q := c.send("jobs", m)[0].Queue; queueOf[key] != 0 && queueOf[key] != q+1 {
					t.Fatalf("%s: %s goes to queue %d, it was in queue %d", what, key, q, queueOf[key]-1)
				} else {
					queueOf[key] = q + 1
				}
			}
			added = added || c.send("jobs", codec.Message{})[0].Queue >= 2
		}
		if what != "before" && !added {
			t.Errorf("%s: messages without a key do not use the queues that were added", what)
		}
	}
	send("before")
	for _, queues := range []uint16{5, 9} {
		c.ok(protocol.OpUpdateTopic, 0, &protocol.UpdateTopicRequest{Name: "jobs", Queues: queues}, nil)
		r.again(func(what string) {
			c = r.dial()
			send(what)
		})
	}
}

// What a pop would get counts as ready, and its age with it: an autoscaler starts no worker for messages that only wait
// for their keys.
func TestReadyAndForKeys(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{Ordered: true})
	c.sendKeys("a", "a", "a", "b")
	_, receipts := c.take(s, 10)
	c.wantBacklog("while both run", protocol.Backlog{Topic: "jobs", Group: "g", Leased: 2, Open: 4, ForKeys: 2, HeldKeys: 1})
	c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: protocol.CausePostponed})
	c.wantBacklog("when one was given back", protocol.Backlog{Topic: "jobs", Group: "g", Leased: 1, Waiting: 1, Ready: 1, Open: 4, ForKeys: 2})
}

// With a limit by key every worker has a message for as long as there are enough that may run, however different the
// keys are in length.
func TestALimitKeepsWorkersBusy(t *testing.T) {
	t.Parallel()
	const workers, keys, messages, limit = 64, 1000, 12_000, 5
	seed := testsize.Seed()
	t.Log("seed", seed)
	rnd := rand.New(rand.NewPCG(seed, 0))
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxPerKey: limit})
	left, zipf := map[string]int{}, rand.NewZipf(rnd, 1.1, 1, keys-1) // the longest key has about a sixth of all
	for sent := 0; sent < messages; sent += 1000 {
		var batch []codec.Message
		for range 1000 {
			key := fmt.Sprint(zipf.Uint64())
			left[key]++
			batch = append(batch, codec.Message{OrderKey: key, Body: []byte(key)})
		}
		c.send("jobs", batch...)
		r.commit()
	}
	type job struct {
		key     string
		receipt []byte
	}
	var running []job
	runs := map[string]int{}
	for done := 0; done < messages; {
		bodies, receipts := c.take(s, workers-len(running))
		for i, key := range bodies {
			running = append(running, job{key, receipts[i]})
			if runs[key]++; runs[key] > limit {
				t.Fatalf("%d messages of key %s run", runs[key], key)
			}
		}
		may := 0
		for _, n := range left {
			may += min(n, limit)
		}
		if len(running) != min(workers, may) {
			t.Fatalf("%d of %d workers have a message when %d are done; %d messages may run", len(running), workers, done, may)
		}
		for range 1 + rnd.IntN(len(running)) { // some end, in any order
			i := rnd.IntN(len(running))
			x := running[i]
			running = slices.Delete(running, i, i+1)
			c.ack(s, x.receipt)
			runs[x.key]--
			if left[x.key]--; left[x.key] == 0 {
				delete(left, x.key)
			}
			done++
		}
	}
}

// A dead letter that holds its key does so over restarts, also when it was copied to the topic of dead letters, and
// comes next in its key when it is retried.
func TestADeadLetterHoldsItsKey(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{Ordered: true, OnDead: protocol.OnDeadHold, MaxFailures: 1})
	c.sendKeys("a", "a", "b")
	got, receipts := c.take(s, 10)
	r.want(got, "a0", "b2")
	c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: protocol.CauseFailed})
	r.commit()
	r.e.leader().CopyDeadLetters()
	r.commit()
	r.again(func(what string) {
		c = r.dial()
		if got, _ := c.take(s, 10); len(got) > 0 {
			t.Errorf("%s: %q behind a dead letter that holds its key", what, got)
		}
	})
	dead := c.dead(protocol.ListDeadRequest{Group: "g"})
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Queue: dead[0].Queue, Offset: dead[0].Offset, Token: dead[0].Token}}}, nil)
	for _, want := range []string{"a0", "a1"} {
		got, receipts := c.take(s, 10)
		r.want(got, want)
		c.ack(s, receipts[0])
	}
}

// Where a queue has as many unsettled messages as it may, those that came back are given out, whatever waits for other
// keys: only they can make room.
func TestReturnedMessagesNeedNoRoom(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.UnsettledQueue = 4 })
	c, s := r.keyed(protocol.GroupRules{MaxPerKey: 1, BackOff: protocol.BackOffFixed, BackOffMinMs: 1000})
	limit := &protocol.SetKeyLimitRequest{PerSecond: protocol.UnlimitedPerKey, Group: "g", Key: "x"}
	c.ok(protocol.OpSetKeyLimit, 0, limit, nil)
	c.sendKeys("x", "a", "b", "c", "d")
	got, receipts := c.take(s, 10)
	r.want(got, "a1", "b2", "c3", "d4")
	for _, receipt := range receipts {
		c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed})
	}
	limit.Running = 1
	c.ok(protocol.OpSetKeyLimit, 0, limit, nil)
	r.beatFor(c, s, 2*time.Second)
	got, receipts = c.take(s, 4)
	slices.Sort(got)
	r.want(got, "a1", "b2", "c3", "d4")
	c.ack(s, receipts[0])
	got, _ = c.take(s, 1)
	r.want(got, "x0")
}

// A group that is deleted takes the limits of its keys along.
func TestLimitsOfKeysGoWithTheirGroup(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g"}, nil)
	for i := range 3 {
		c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{Running: 1, PerSecond: 1, Group: "g", Key: fmt.Sprint(i)}, nil)
	}
	c.ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: "g"}, nil)
	r.again(func(what string) {
		sec := r.e.enter()
		defer sec.Unlock()
		if n := sec.State.Leases.Keys.KeyLimits(); n != 0 {
			t.Errorf("%s: %d limits of a group that was deleted", what, n)
		}
	})
}

// A key that has no message left keeps its next start over a restart, behind which the lease clock goes on from its
// newest stamp: that is earlier than what was granted since.
func TestStartsInASecondOverARestart(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxKeyRate: 20})
	r.advance(250 * time.Millisecond)
	c.sendKeys("a")
	r.clock.addMono(100 * time.Millisecond) // without a tick
	_, receipts := c.take(s, 1)
	c.ack(s, receipts[0])
	c.sendKeys("b")
	r.clock.addMono(100 * time.Millisecond)
	c.take(s, 1)
	r.restart()
	c = r.dial()
	c.sendKeys("a")
	if got, _ := c.take(s, 1); len(got) != 0 {
		t.Errorf("%q starts before its time", got)
	}
	r.advance(250 * time.Millisecond)
	got, _ := c.take(s, 1)
	r.want(got, "a0")
}

func TestAGroupThatBecomesOrderedSortsTheReturnedJobsOfAKey(t *testing.T) {
	r := newRig(t, nil)
	rules := protocol.GroupRules{MaxPerKey: 2, BackOff: protocol.BackOffFixed, BackOffMinMs: 1000}
	c, s := r.keyed(rules)
	c.sendKeys("a", "a", "a")
	_, receipts := c.take(s, 3)
	for _, receipt := range slices.Backward(receipts) {
		c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed})
		r.beatFor(c, s, 2*time.Second)
	}
	rules.MaxPerKey, rules.Ordered = 0, true
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
	for _, want := range []string{"a0", "a1", "a2"} {
		got, receipts := c.take(s, 3)
		r.want(got, want)
		c.ack(s, receipts[0])
	}
}

func TestBlockedKeysNameWhatBlocksThem(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{
		Ordered: true, OnDead: protocol.OnDeadHold, BackOff: protocol.BackOffFixed, BackOffMinMs: 3000,
	})
	pause := &protocol.SetKeyLimitRequest{Group: "g", Key: "paused", PerSecond: protocol.UnlimitedPerKey}
	c.ok(protocol.OpSetKeyLimit, 0, pause, nil)
	c.sendKeys("leased", "retrying", "dead", "ready", "free", "paused", "leased", "retrying", "dead", "ready", "ready", "dead", "dead")
	_, receipts := c.take(s, 20)
	c.change(s, protocol.ChangeEntry{Receipt: receipts[1], Ordinal: 1, Cause: protocol.CauseFailed, Reason: "busy"})
	c.change(s, protocol.ChangeEntry{Receipt: receipts[2], Ordinal: 1, Cause: protocol.CauseReject, Reason: "invalid"})
	c.ack(s, receipts[3])
	type row struct {
		blocked uint64
		cause   protocol.BlockCause
		hasJob  bool
		failure string
	}
	want := map[string]row{
		"leased": {1, protocol.BlockedByLeased, true, ""}, "retrying": {1, protocol.BlockedByRetrying, true, "busy"},
		"dead": {3, protocol.BlockedByDead, true, "invalid"}, "ready": {1, protocol.BlockedByReady, true, ""},
		"paused": {1, protocol.BlockedByPause, false, ""},
	}
	list := func(request protocol.ListBlockedKeysRequest) (a protocol.ListBlockedKeysAnswer) {
		request.Group = "g"
		c.ok(protocol.OpListBlockedKeys, 0, &request, &a)
		return a
	}
	r.again(func(what string) {
		c = r.dial()
		got, numRows := map[string]row{}, 0
		for from, more := uint32(0), true; more; more = from != 0 {
			page := list(protocol.ListBlockedKeysRequest{From: from, Max: 2})
			for _, k := range page.Rows {
				got[k.Key] = row{k.Blocked, k.Cause, k.MessageID != [16]byte{}, k.Error}
			}
			from, numRows = page.Next, numRows+len(page.Rows)
		}
		if !maps.Equal(got, want) || numRows != len(want) {
			t.Errorf("%s: %d rows with the keys %v, want %v", what, numRows, got, want)
		}
	})
	if a := list(protocol.ListBlockedKeysRequest{Largest: true, Max: 1}); a.Total != 5 || len(a.Rows) != 1 || a.Rows[0].Key != "dead" {
		t.Errorf("the largest key: %+v, want dead, of 5", a)
	}
	for key, wantRows := range map[string]int{"retrying": 1, "free": 0, "unknown": 0} {
		if a := list(protocol.ListBlockedKeysRequest{Max: 1, Key: key}); len(a.Rows) != wantRows {
			t.Errorf("the key %s has the rows %+v, want %d", key, a.Rows, wantRows)
		}
	}
}

func TestBlockedKeysHideTopicsThatTheUserMayNotRead(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("u", "look topic:public", "manage group:g")
	root.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: orderedSlowRetries}, nil)
	s := root.register("g", "a").Session
	for topic, text := range map[string]string{"public": "public", "hidden": "secret"} {
		job := codec.Message{Tag: text, OrderKey: text}
		root.send(topic, job)
		root.send(topic, job)
		r.commit()
		root.failOnce(s, topic, text)
		root.pop(popRequest(s, topic, 1)) // finds the second job blocked
	}
	u := r.as("u")
	for key, wantRows := range map[string]int{"": 2, "public": 1, "secret": 0} {
		var a protocol.ListBlockedKeysAnswer
		u.ok(protocol.OpListBlockedKeys, 0, &protocol.ListBlockedKeysRequest{Max: 10, Group: "g", Key: key}, &a)
		if len(a.Rows) != wantRows || strings.Contains(fmt.Sprint(a.Rows), "secret") {
			t.Errorf("the key %q has the rows %+v, want %d without the hidden topic's texts", key, a.Rows, wantRows)
		}
	}
}
