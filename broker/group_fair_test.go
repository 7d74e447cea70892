package broker

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// fairRig is a fair group "g" with one session, and a topic "jobs" with eight queues.
type fairRig struct {
	*rig
	c       *conn
	session uint64
}

func newFairRig(t testing.TB, rules protocol.GroupRules, change func(*Options)) *fairRig {
	f := &fairRig{rig: newRig(t, change)}
	f.c = f.dial()
	rules.Fair, rules.SessionTimeoutMs, rules.InvisibleMs = true, 300_000, 300_000
	f.c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 8}, nil)
	f.c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
	f.session = f.c.register("g", "a").Session
	return f
}

// large configures a rig for a large backlog, on which the checks of Options.Verify would take most of the time.
func large(o *Options) { o.Internal.Verify, o.SegmentBytes, o.RingBytes = false, 16<<20, 16<<20 }

// sendOf sends n messages whose body is their order key. keyOf returns the key of each.
func (f *fairRig) sendOf(n int, keyOf func(i int) string) {
	for from := 0; from < n; from += 500 {
		var list []codec.Message
		for i := from; i < min(from+500, n); i++ {
			list = append(list, codec.Message{OrderKey: keyOf(i), Body: []byte(keyOf(i))})
		}
		f.c.send("jobs", list...)
	}
	f.commit()
}

func (f *fairRig) sendKey(key string, n int) { f.sendOf(n, func(int) string { return key }) }

// lease takes n messages in pops of at most size, and counts them by key.
func (f *fairRig) lease(n, size int) (byKey map[string]int, receipts [][]byte) {
	byKey = map[string]int{}
	for ; n > 0; n -= size {
		bodies, got := f.c.take(f.session, min(n, size))
		for _, body := range bodies {
			byKey[body]++
		}
		receipts = append(receipts, got...)
	}
	return byKey, receipts
}

func (f *fairRig) wantLeases(n, size int, want map[string]int) (receipts [][]byte) {
	f.t.Helper()
	got, receipts := f.lease(n, size)
	if !maps.Equal(got, want) {
		f.t.Errorf("the leases by key are %v, want %v", got, want)
	}
	return receipts
}

func (f *fairRig) update(rules protocol.GroupRules) {
	f.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
	f.advance(10 * time.Millisecond)
}

func (f *fairRig) wantBacklog(ready, blocked uint64) {
	f.t.Helper()
	var list protocol.ListBacklogAnswer
	f.c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{Group: "g"}, &list)
	if row, all := list.Rows[0], f.e.AllGroups(); row.Ready != ready || row.ForKeys != blocked ||
		all.Ready != ready || all.ForKeys != blocked {
		f.t.Errorf("LIST_BACKLOG has %+v and the metrics %+v, want %d ready and %d blocked", row, all, ready, blocked)
	}
}

func TestFairGroupStartsASmallTenantBehindABacklog(t *testing.T) {
	f := newFairRig(t, protocol.GroupRules{}, large)
	backlog := testsize.Choose(10_000, 20_000, 1_000_000)
	f.sendKey("big", backlog)
	f.sendKey("small", 1)
	f.restart() // the index is no longer in memory
	f.c = f.dial()
	if got := f.c.work(f.session, 2); !slices.Contains(got, "small") {
		t.Errorf("the first jobs are %q", got)
	}
	f.wantBacklog(uint64(backlog-1), 0)
}

func TestFairGroupStartsSmallTenantsBeforeTwoBusyOnes(t *testing.T) {
	f := newFairRig(t, protocol.GroupRules{MaxPerKey: 8}, nil)
	f.sendOf(800, func(i int) string { return fmt.Sprint("busy", i%2) })
	f.sendOf(40, func(i int) string { return fmt.Sprint("small", i) })
	if got, _ := f.lease(42, 1); len(got) != 42 {
		t.Errorf("the first 42 jobs are %v, want one of each tenant", got)
	}
}

// Eight handlers run jobs of 20 ms and of 100 ms. The tenants get equal numbers of handlers, and not of starts.
func TestFairGroupSharesHandlers(t *testing.T) {
	f := newFairRig(t, protocol.GroupRules{}, nil)
	f.sendKey("slow", 100)
	f.c.ack(f.session, f.wantLeases(8, 1, map[string]int{"slow": 8})...)
	f.sendKey("fast", 300)
	type job struct {
		key     string
		endMs   int
		receipt []byte
	}
	var running []job
	for nowMs := 0; nowMs < 1000; nowMs += 10 {
		fast := 0
		for i := range 8 {
			if i == len(running) {
				running = append(running, job{})
			}
			if j := &running[i]; j.endMs <= nowMs {
				if j.receipt != nil {
					f.c.ack(f.session, j.receipt)
				}
				keys, receipts := f.c.take(f.session, 1)
				*j = job{keys[0], nowMs + map[string]int{"fast": 20, "slow": 100}[keys[0]], receipts[0]}
			}
			if running[i].key == "fast" {
				fast++
			}
		}
		if fast < 3 || fast > 5 {
			t.Fatalf("after %d ms, the tenant with the short jobs has %d of 8 handlers", nowMs, fast)
		}
		f.advance(10 * time.Millisecond)
	}
}

func TestFairGroupEvensOutOnePopAndSurvivesARestart(t *testing.T) {
	f := newFairRig(t, protocol.GroupRules{}, nil)
	f.sendKey("a", 100)
	f.wantLeases(10, 10, map[string]int{"a": 10})
	f.sendKey("b", 100)
	f.sendKey("", 100) // in one queue
	f.sendKey("", 100) // in the next one
	f.sendKey("c", 2)
	f.wantLeases(12, 12, map[string]int{"b": 5, "": 5, "c": 2})
	f.again(func(string) {})
	f.c = f.dial()
	f.wantLeases(16, 16, map[string]int{"a": 2, "b": 7, "": 7})
}

// The pop asks for more messages than there are, but something else keeps it from taking them all.
func TestFairGroupChoosesWhateverLimitsThePop(t *testing.T) {
	for name, x := range map[string]struct {
		rules    protocol.GroupRules
		limits   Limits
		maxBytes uint32
		next     protocol.Status // of the following pop
	}{
		"size of the answer":  {maxBytes: 2500, next: protocol.OK},
		"leases per queue":    {rules: protocol.GroupRules{MaxInFlight: 2}, next: protocol.Empty},
		"unsettled per queue": {limits: Limits{UnsettledQueue: 2}, next: protocol.LimitExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			x.rules.Fair = true
			c, session := newRig(t, func(o *Options) { o.Limits = x.limits }).keyed(x.rules)
			for _, key := range []string{"a", "a", "a", "b"} {
				c.send("jobs", codec.Message{OrderKey: key, Body: bytes.Repeat([]byte(key), 1000)})
			}
			request := popRequest(session, "jobs", 10)
			request.MaxBytes = x.maxBytes
			got, keys := c.pop(request), ""
			for i := range got.Rows {
				keys += c.bodyOf(&got, i)[:1]
			}
			if keys != "ab" {
				t.Errorf("the pop got messages of the keys %q, want one of each", keys)
			}
			if got := c.call(protocol.OpPop, 0, request).Status; got != x.next {
				t.Errorf("the next pop got %s, want %s", got, x.next)
			}
		})
	}
}

// The room that the limit for all queues leaves to a queue depends on how many messages the pop has already taken.
func TestFairGroupChoosesAtTheLimitForAllQueuesWhicheverQueueIsFirst(t *testing.T) {
	for turn := range 2 {
		f := newFairRig(t, protocol.GroupRules{}, func(o *Options) { o.Limits.Unsettled = 7 })
		sendTo := func(queue int32, keys ...string) {
			request := protocol.SendRequest{Topic: "jobs", Queue: queue}
			for _, key := range keys {
				message, _ := (&codec.Message{OrderKey: key, Body: []byte(key)}).Append(nil)
				request.Messages = append(request.Messages, message)
			}
			f.c.ok(protocol.OpSend, 0, &request, nil)
		}
		for range turn {
			sendTo(0, "a")
			f.c.work(f.session, 1)
		}
		sendTo(0, "a", "a", "a", "b")
		sendTo(1, "c", "c")
		got, keys := f.c.pop(popRequest(f.session, "jobs", 10)), ""
		for i := range got.Rows {
			keys += f.c.bodyOf(&got, i)
		}
		if !strings.Contains(keys, "b") {
			t.Errorf("from queue %d on, the pop got messages of the keys %q", turn, keys)
		}
	}
}

// With one handler, no key has a lease when the next job is chosen, so the turns alone decide.
func TestFairGroupGivesAKeyInManyQueuesOneTurn(t *testing.T) {
	f := newFairRig(t, protocol.GroupRules{}, nil)
	for range 8 {
		f.sendKey("", 10)
	}
	f.sendKey("a", 20)
	got := f.c.work(f.session, 32)
	for pair := range slices.Chunk(got, 2) {
		if pair[0] == pair[1] {
			t.Fatalf("the keys do not take turns: %q", got)
		}
	}
	var g protocol.ShowGroupAnswer
	f.c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: "g"}, &g)
	if slices.ContainsFunc(g.Cursors, func(c protocol.CursorInfo) bool { return c.Settled < 2 }) {
		t.Errorf("the queues do not take turns: %+v", g.Cursors)
	}
}

func TestFairGroupKeepsLimitsOfKeys(t *testing.T) {
	f := newFairRig(t, protocol.GroupRules{MaxPerKey: 3}, nil)
	f.c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{PerSecond: protocol.UnlimitedPerKey, Group: "g", Key: "paused"}, nil)
	for _, key := range []string{"paused", "a", ""} {
		f.sendKey(key, 20)
	}
	f.wantLeases(2, 1, map[string]int{"a": 1, "": 1})
	f.wantBacklog(38, 20)
	f.wantLeases(10, 10, map[string]int{"a": 2, "": 8}) // no limit applies to messages without a key
	f.wantBacklog(11, 37)
	var keys protocol.ListKeysAnswer
	f.c.ok(protocol.OpListKeys, 0, &protocol.NameRequest{Name: "g"}, &keys)
	const none = protocol.UnlimitedPerKey
	if want := (protocol.KeyRow{Running: 9, Waiting: 11, MostAtOnce: none, PerSecond: none}); !slices.Contains(keys.Rows, want) {
		t.Errorf("the keys are %+v, want %+v among them", keys.Rows, want)
	}
}

func TestFairGroupKeepsTheSharesOfPriorities(t *testing.T) {
	_, c, s := prioritiesRig(t, protocol.GroupRules{Fair: true})
	for _, level := range []string{"low", "normal", "high"} {
		c.sendKeyAt("a", level, 100)
		c.sendKeyAt("b", level, 100)
	}
	got := map[string]int{}
	for _, body := range c.work(s, 200) {
		got[body]++
	}
	want := map[string]int{"a-high": 90, "b-high": 90, "a-normal": 9, "b-normal": 9, "a-low": 1, "b-low": 1}
	if !maps.Equal(got, want) {
		t.Errorf("200 pops took %v, want %v", got, want)
	}
}

func TestFairGroupGivesAFailingTenantOnlyItsShare(t *testing.T) {
	f := newFairRig(t, protocol.GroupRules{BackOff: protocol.BackOffNone}, nil)
	f.sendKey("failing", 50)
	for _, receipt := range f.wantLeases(50, 50, map[string]int{"failing": 50}) {
		f.c.change(f.session, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed})
	}
	f.sendKey("healthy", 50)
	f.wantLeases(8, 1, map[string]int{"failing": 4, "healthy": 4})
}

func TestFairnessIsTurnedOnAndOff(t *testing.T) {
	f := newFairRig(t, protocol.GroupRules{}, nil)
	f.update(protocol.GroupRules{Unfair: true, MaxPerKey: 50})
	f.sendKey("", 30)
	f.wantLeases(6, 6, map[string]int{"": 6})
	f.sendKey("a", 30)
	f.update(protocol.GroupRules{Fair: true})
	f.wantLeases(8, 1, map[string]int{"a": 7, "": 1})
	f.update(protocol.GroupRules{Unfair: true, Ordered: true})
	f.wantLeases(10, 10, map[string]int{"": 10}) // order does not apply to messages without a key
	f.update(protocol.GroupRules{Unordered: true, MaxPerKey: protocol.UnlimitedPerKey})
	f.wantBacklog(36, 0)
	f.wantLeases(100, 100, map[string]int{"a": 23, "": 13})
}

func TestRefusedFairness(t *testing.T) {
	c := newFairRig(t, protocol.GroupRules{}, nil).c
	for why, rules := range map[string]protocol.GroupRules{
		"both fair and ordered": {Ordered: true}, "both fair and assigned": {Assigned: true},
	} {
		c.wantRefusal(protocol.OpUpdateGroup, &protocol.GroupRequest{Name: "g", Rules: rules}, protocol.Invalid, why)
		rules.Fair = true
		c.wantRefusal(protocol.OpCreateGroup, &protocol.GroupRequest{Name: "new", Rules: rules}, protocol.Invalid, why)
	}
}

// A backlog that does not fit into the lines is delivered completely, and leaves room for an ordered group.
func TestFairGroupStaysWithinTheLimitOnBlockedMessages(t *testing.T) {
	const limit, backlog = 600, 1000
	for name, keyOf := range map[string]func(int) string{
		"one key": func(int) string { return "a" }, "no key": func(int) string { return "" },
		"many keys": func(i int) string { return fmt.Sprint("k", i) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFairRig(t, protocol.GroupRules{}, func(o *Options) { o.Limits.Parked = limit })
			f.sendOf(backlog, keyOf)
			done := len(f.c.work(f.session, 3))
			if n := f.e.node.State.Leases.Keys.Parked(); n == 0 || n > limit/2 {
				t.Errorf("%d messages are in lines, with a limit of %d", n, limit)
			}
			f.c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "o", Rules: protocol.GroupRules{Ordered: true}}, nil)
			f.c.send("jobs", codec.Message{OrderKey: "last"})
			f.commit()
			if got, _ := f.c.take(f.c.register("o", "a").Session, 1); len(got) != 1 {
				t.Error("the ordered group gets nothing")
			}
			for n := -1; n != 0; done += n {
				_, receipts := f.c.take(f.session, 50)
				if n = len(receipts); n > 0 {
					f.c.ack(f.session, receipts...)
				}
			}
			if done != backlog+1 {
				t.Errorf("%d of %d messages were delivered", done, backlog+1)
			}
		})
	}
}

// While the look-ahead is unfinished, other groups are served, and a pop chooses among the known keys after 100 ms.
func TestLookAheadIsBounded(t *testing.T) {
	t.Parallel()
	f := newFairRig(t, protocol.GroupRules{}, large)
	const backlog = 100_000
	f.sendKey("big", backlog)
	f.c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "other"}, nil)
	other := f.c.register("other", "a").Session
	f.c.pop(popRequest(other, "jobs", 1)) // loads the index block that its next pop needs
	// Each wake-up of the loop sorts another slice, so the test must not wait for an answer before it moves the clock.
	fair := f.c.start(protocol.OpPop, 0, popRequest(f.session, "jobs", 1))
	ofOther := f.c.start(protocol.OpPop, 0, popRequest(other, "jobs", 1))
	if n := f.e.node.Stats.Popped.Load(); n != 2 {
		t.Errorf("%d messages were granted during the look-ahead, want the 2 of the other group", n)
	}
	f.clock.addMono(100 * time.Millisecond)
	if p := f.c.popped(f.c.wait(ofOther)); len(p.Rows) != 1 {
		t.Errorf("the pop of the other group got %d messages", len(p.Rows))
	}
	if p := f.c.popped(f.c.wait(fair)); len(p.Rows) != 1 {
		t.Errorf("the pop of the fair group got %d messages", len(p.Rows))
	}
	if n := f.e.node.State.Leases.Keys.Parked(); n == 0 || n >= backlog-1 {
		t.Errorf("the pops were answered when %d of %d messages were in lines", n, backlog)
	}
}

// Retention keeps the messages in lines, although they span many segments and the cursors have passed them.
func TestFairBacklogSurvivesRetention(t *testing.T) {
	f := newFairRig(t, protocol.GroupRules{}, shortLog)
	f.c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{PerSecond: protocol.UnlimitedPerKey, Group: "g", Key: "kept"}, nil)
	for range 20 {
		f.sendKey("kept", 10)
		for range 2 {
			f.sendKey("passing", 200)
			f.c.ack(f.session, f.wantLeases(200, 200, map[string]int{"passing": 200})...)
		}
	}
	f.c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{Delete: true, Group: "g", Key: "kept"}, nil)
	f.review(f.c, f.session)
	if f.e.node.State.Topics.LogStart() == 0 {
		t.Fatal("retention has deleted no segment")
	}
	f.restart()
	f.c = f.dial()
	f.sendKey("new", 100)
	f.wantLeases(8, 1, map[string]int{"kept": 4, "new": 4})
	f.wantLeases(400, 200, map[string]int{"kept": 196, "new": 96})
}

// BenchmarkFairChoice measures the pop and the ack of a message, in batches of 32, while some number of keys have a backlog.
func BenchmarkFairChoice(b *testing.B) {
	for _, keys := range []int{100, 100_000} {
		b.Run(fmt.Sprint("keys=", keys), func(b *testing.B) {
			f := newFairRig(b, protocol.GroupRules{}, large)
			f.sendOf(b.N+200_000, func(i int) string { return fmt.Sprint(i % keys) })
			f.lease(64, 1)
			b.ResetTimer()
			for n := 0; n < b.N; n += 32 {
				_, receipts := f.c.take(f.session, 32)
				f.c.ack(f.session, receipts...)
			}
		})
	}
}

// Released clients reject an answer to SHOW_RULES that has an unknown rule, which would break their export.
func TestOnlyNewClientsSeeTheRuleFair(t *testing.T) {
	r := newRig(t, nil)
	r.keyed(protocol.GroupRules{Fair: true})
	for c, want := range map[*conn]bool{r.dial(): false, r.dialWithFeatures(): true} {
		var a protocol.GroupRequest
		if c.ok(protocol.OpShowRules, 0, &protocol.NameRequest{Name: "g"}, &a); a.Rules.Fair != want {
			t.Errorf("SHOW_RULES reports fair: %t, want %t", a.Rules.Fair, want)
		}
	}
}

// One pop sorts this backlog in several records, which together exceed the bytes that are reserved for the pop.
func TestPopThatSortsALargeBacklogReservesRoomForEachRecord(t *testing.T) {
	f := newFairRig(t, protocol.GroupRules{}, func(o *Options) { o.SegmentBytes, o.RingBytes = 16<<20, 16<<20 })
	f.sendOf(10_000, func(i int) string { return fmt.Sprint("tenant-", i%2) })
	f.wantLeases(2, 2, map[string]int{"tenant-0": 1, "tenant-1": 1})
}
