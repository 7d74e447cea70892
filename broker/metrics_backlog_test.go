package broker

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/query"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

func TestBacklog(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 3}, nil)
	for i := range 10 {
		c.sendBodies("jobs", fmt.Sprint(i))
	}
	c.send("jobs", after(time.Minute, "later"), after(time.Hour, "much later"))
	rows, _ := c.listBacklog("", "")
	if got := rows[[2]string{"jobs", ""}]; len(rows) != 1 || got != (protocol.Backlog{Topic: "jobs", Delayed: 2, Sent: 10}) {
		t.Errorf("nobody reads it: %+v", rows)
	}
	s := c.register("g", "a").Session
	if rows, _ := c.listBacklog("", "g"); len(rows) != 0 {
		t.Errorf("the group has not read yet: %+v", rows)
	}
	want := protocol.Backlog{Topic: "jobs", Group: "g", Ready: 6, Leased: 4, Open: 10, Delayed: 2}
	p := c.pop(popRequest(s, "jobs", 4))
	held := receipts(&p)
	c.wantBacklog("4 are held", want)

	c.ack(s, held[0])
	want.Leased, want.Open = 3, 9
	c.wantBacklog("1 is settled", want)

	c.change(s, protocol.ChangeEntry{Receipt: held[1], Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: 5000})
	want.Leased, want.Waiting = 2, 1
	c.wantBacklog("1 was postponed", want)
	c.change(s, protocol.ChangeEntry{Receipt: held[2], Ordinal: 1, Cause: protocol.CausePostponed})
	want.Leased, want.Waiting, want.Ready = 1, 2, 7
	c.wantBacklog("1 was given back at once", want)
	r.beatFor(c, s, 6*time.Second)
	want.Ready = 8
	c.wantBacklog("the postponed one is back", want)

	r.beatFor(c, s, 32*time.Second) // the last lease ends, and its back-off
	want.Leased, want.Waiting, want.Ready = 0, 3, 9
	c.wantBacklog("the last lease has expired", want)
	r.beatFor(c, s, 30*time.Second)
	want.Ready, want.Open, want.Delayed = 10, 10, 1
	c.wantBacklog("a delayed one is due", want)
	r.restart()
	r.advance(time.Second)
	c = r.dial()
	c.wantBacklog("after a restart", want)

	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	c.wantBacklog("after a purge", protocol.Backlog{Topic: "jobs", Group: "g"})
	for _, x := range []struct {
		r    protocol.ListBacklogRequest
		want protocol.Status
	}{
		{protocol.ListBacklogRequest{Topic: "job"}, protocol.TopicNotFound}, {protocol.ListBacklogRequest{Group: "h"}, protocol.GroupNotFound},
		{protocol.ListBacklogRequest{Topic: "a b"}, protocol.Invalid}, {protocol.ListBacklogRequest{Group: "%"}, protocol.Invalid},
		{protocol.ListBacklogRequest{From: 1<<64 - 1}, protocol.OK},
	} {
		if a := c.call(protocol.OpListBacklog, 0, &x.r); a.Status != x.want {
			t.Errorf("%+v: %s", x.r, a.Status)
		}
	}
}

// TestBacklogIsWhatIsDelivered: after random requests and time Ready is what pops get at that moment, and Open and
// Delayed together what they get in the end.
func TestBacklogIsWhatIsDelivered(t *testing.T) {
	t.Parallel()
	seed := *seedFlag
	if seed == 0 {
		seed = testsize.Seed()
	}
	t.Logf("seed %d", seed)
	for run := range uint64(8) {
		deliverBacklog(t, seed+run)
	}
	deliverBacklog(t, 1798250831445552772) // ends with ready suspects, while another suspect is leased
}

func deliverBacklog(t *testing.T, seed uint64) {
	rnd := rand.New(rand.NewPCG(seed, 11))
	r := newRig(t, nil)
	c := r.dial()
	groups := []string{"all", "red"}
	filter := map[string][]string{"red": {"red"}}
	topics := []string{"a", "b"}
	type key = [2]string // topic, group
	settled, sent := map[key]uint64{}, map[string]uint64{}
	last := map[key]protocol.Backlog{}
	count := func() {
		t.Helper()
		var list protocol.ListTopicsAnswer
		c.ok(protocol.OpListTopics, 0, nil, &list)
		for _, x := range list.Topics {
			if x.Sent < sent[x.Name] {
				t.Errorf("seed %d: %d were sent to %s, and %d before", seed, x.Sent, x.Name, sent[x.Name])
			}
			sent[x.Name] = x.Sent
		}
		rows, _ := c.listBacklog("", "")
		for k, x := range rows {
			if x.Settled != settled[k] || x.Sent != sent[x.Topic] || x.Settled < last[k].Settled {
				t.Errorf("seed %d: %d messages were settled, %d sent: %+v", seed, settled[k], sent[x.Topic], x)
			}
		}
		last = rows
	}
	type holding struct {
		key     key
		session uint64
		receipt []byte
	}
	var sessions [2]uint64
	var held []holding
	for range 150 {
		topic, g := topics[rnd.IntN(2)], rnd.IntN(2)
		switch rnd.IntN(9) {
		case 0, 1, 2:
			m := codec.Message{Tag: []string{"red", "blue"}[rnd.IntN(2)], Body: []byte("x")}
			if rnd.IntN(4) == 0 {
				m = after(time.Duration(rnd.IntN(60_000))*time.Millisecond, "x")
			}
			c.send(topic, m, codec.Message{Body: []byte("y")})
		case 3, 4, 5:
			if sessions[g] == 0 || rnd.IntN(10) == 0 {
				sessions[g] = c.register(groups[g], fmt.Sprint(rnd.IntN(3))).Session
			}
			pop := popRequest(sessions[g], topic, 1+rnd.IntN(5))
			pop.FilterTags, pop.InvisibleMs = filter[groups[g]], uint32(10+rnd.IntN(20_000))
			a := c.call(protocol.OpPop, protocol.FlagCreate, pop)
			if a.Status != protocol.OK && a.Status != protocol.Empty {
				sessions[g] = 0 // it is over
				continue
			}
			p := c.popped(a)
			for _, receipt := range receipts(&p) {
				held = append(held, holding{key{topic, groups[g]}, sessions[g], append([]byte(nil), receipt...)})
			}
		case 6:
			if len(held) > 0 {
				i := rnd.IntN(len(held))
				x := held[i]
				a := c.call(protocol.OpAck, 0, &protocol.AckRequest{Session: x.session, Entries: []protocol.AckEntry{{Receipt: x.receipt}}})
				var results protocol.AckAnswer
				if a.Status == protocol.OK && results.Decode(a.body) == nil && results.Results[0].Status == protocol.OK {
					settled[x.key]++
					held = slices.Delete(held, i, i+1) // another ack of it is answered OK, too
				}
			}
		case 7:
			if len(held) > 0 {
				x := held[rnd.IntN(len(held))]
				c.call(protocol.OpChangeInvisible, 0, &protocol.ChangeInvisibleRequest{Session: x.session, Entries: []protocol.ChangeEntry{
					{Receipt: x.receipt, Ordinal: 1, Cause: protocol.Cause(rnd.IntN(3)), InvisibleMs: uint32(rnd.IntN(2) * 5000)},
				}})
			}
		case 8:
			r.advance(time.Duration(rnd.IntN(4000)) * time.Millisecond)
			if rnd.IntN(10) == 0 {
				c.call(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: topic})
				for _, group := range groups {
					delete(settled, key{topic, group})
					delete(last, key{topic, group})
				}
			}
		}
		count()
	}
	if rnd.IntN(2) == 0 {
		r.restart()
		r.advance(time.Second)
		c = r.dial()
	}
	before, _ := c.listBacklog("", "")
	drain := func(topic, group string) (n uint64) {
		c := r.dial() // the first connection may be running a suspect, and would get no second one
		s := c.register(group, "drain").Session
		for {
			pop := popRequest(s, topic, 50)
			pop.FilterTags, pop.InvisibleMs = filter[group], protocol.MaxInvisibleMs
			p := c.pop(pop)
			if len(p.Rows) == 0 {
				return n
			}
			for _, x := range c.ack(s, receipts(&p)...) {
				if x.Status != protocol.OK {
					t.Fatalf("ack: %s", x.Status)
				}
			}
			n += uint64(len(p.Rows))
			settled[key{topic, group}] += uint64(len(p.Rows))
		}
	}
	check := func(what string, x protocol.Backlog, n, want uint64) {
		if n > want || n < want && !x.Filtered || x.Filtered != (x.Group == "red") {
			t.Errorf("seed %d: %s: %d were delivered: %+v", seed, what, n, x)
		}
	}
	now := map[[2]string]uint64{}
	for key, x := range before {
		if x.Group != "" {
			now[key] = drain(x.Topic, x.Group)
			check("at once", x, now[key], x.Ready)
			c.wantBacklog("drained", protocol.Backlog{
				Topic: x.Topic, Group: x.Group, Leased: x.Leased, Waiting: x.Open - x.Ready - x.Leased, Open: x.Open - x.Ready, Delayed: x.Delayed, Filtered: x.Filtered,
			})
		}
	}
	r.advance(3 * time.Minute)
	for key, x := range before {
		if x.Group != "" {
			check("in the end", x, now[key]+drain(x.Topic, x.Group), x.Open+x.Delayed)
			c.wantBacklog("done", protocol.Backlog{Topic: x.Topic, Group: x.Group, Filtered: x.Filtered})
		}
	}
	count()
}

// TestBacklogOverRetention: a queue has lost a message from its middle. It counts until a pop passes it.
func TestBacklogOverRetention(t *testing.T) {
	r, c := lateRig(t, Retention{Bytes: 8 * lateSegment}, true)
	r.advance(2 * time.Second)
	c.register("g", "a")
	r.fillNumbered(c, 5)
	r.cover()
	r.pass(2 * retention.ReviewEveryMs * time.Millisecond)
	begin, next := r.offsets("q")
	if begin == 0 {
		t.Fatal("nothing was removed")
	}
	s := c.register("g", "a").Session
	p := c.pop(popRequest(s, "q", 1))
	c.ack(s, receipts(&p)...)
	c.wantBacklog("a group begins", protocol.Backlog{Topic: "q", Group: "g", Ready: next - begin - 1, Open: next - begin - 1})
	if n := uint64(len(c.bodies("q"))); n != next-begin-2 {
		t.Errorf("%d of %d were delivered", n, next-begin-1)
	}
	c.wantBacklog("all is settled", protocol.Backlog{Topic: "q", Group: "g"})
}

// TestBacklogInPages: no page looks at more than its share, and together they have each row once.
func TestBacklogInPages(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Internal.Verify = false })
	c := r.dial()
	for i := range 10 {
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: fmt.Sprintf("t%d", i), Queues: 500}, nil)
	}
	c.sendBodies("t3", "x")
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "t4"}, nil)
	for g := range 9 {
		s := c.register(fmt.Sprintf("g%d", g), "a").Session
		for i := range 9 {
			c.pop(popRequest(s, []string{"t0", "t1", "t2", "t3", "t5", "t6", "t7", "t8", "t9"}[i], 1))
		}
	}
	rows, pages := c.listBacklog("", "")
	if cursors := 9 * 9 * 500; len(rows) != 81 || pages < cursors/(query.BacklogSlice+500) || pages > cursors/query.BacklogSlice+2 {
		t.Errorf("%d rows on %d pages", len(rows), pages)
	}
	if x := rows[[2]string{"t3", "g8"}]; x.Leased != 1 || x.Open != 1 {
		t.Errorf("%+v", x)
	}
	if rows, _ := c.listBacklog("t3", ""); len(rows) != 9 {
		t.Errorf("%d rows of one topic", len(rows))
	}
	if rows, _ := c.listBacklog("", "g3"); len(rows) != 9 {
		t.Errorf("%d rows of one group", len(rows))
	}
}

// A page ends after a fixed amount of work, so the number of pages measures the work of a request.
func TestBacklogOfAGroupCostsOnlyItsOwnTopics(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Internal.Verify = false })
	c := r.dial()
	subscribe := func(group, topic string) {
		c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: group, Topic: topic}, new(protocol.SubscribeAnswer))
	}
	c.register("small", "a")
	c.register("large", "a")
	for i := range query.BacklogSlice + 1 {
		c.createTopic(fmt.Sprint("t", i), 1)
	}
	subscribe("small", "t7")
	if rows, pages := c.listBacklog("", "small"); len(rows) != 1 || pages != 1 {
		t.Errorf("a group with one topic has %d rows on %d pages", len(rows), pages)
	}

	const topicsPerPage = 4
	for i := range topicsPerPage + 1 {
		c.createTopic(fmt.Sprint("wide", i), query.BacklogSlice/topicsPerPage)
	}
	for i := range topicsPerPage + 1 {
		subscribe("large", fmt.Sprint("wide", topicsPerPage-i)) // not in the order of the topics
	}
	if rows, pages := c.listBacklog("", "large"); len(rows) != topicsPerPage+1 || pages != 2 {
		t.Errorf("a group with more cursors than a page has %d rows on %d pages", len(rows), pages)
	}
}

// The scan of all keys runs on the worker that this test keeps busy.
func TestAGroupWithoutKeysListsThemWithoutAScan(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.createTopic("jobs", 1)
	c.sendBodies("jobs", "x")
	c.pop(popRequest(c.register("g", "a").Session, "jobs", 1))
	busy := make(chan struct{})
	defer close(busy)
	r.e.node.FindWorkers.Add(nil, func() { <-busy })
	var keys protocol.ListKeysAnswer
	c.ok(protocol.OpListKeys, 0, &protocol.NameRequest{Name: "g"}, &keys)
	if len(keys.Rows) > 0 {
		t.Errorf("the keys are %+v", keys.Rows)
	}
}

// BenchmarkBacklogPage is one page, which is one hold of the section, of a broker with half a million cursors.
func BenchmarkBacklogPage(b *testing.B) {
	r := newRig(b, func(o *Options) { o.Internal.Verify, o.RingBytes, o.SegmentBytes = false, 64<<20, 64<<20 })
	c := r.dial()
	for i := range 64 {
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: fmt.Sprintf("t%d", i), Queues: 1000}, nil)
	}
	for g := range 8 {
		s := c.register(fmt.Sprintf("g%d", g), "a").Session
		for i := range 64 {
			c.pop(popRequest(s, fmt.Sprintf("t%d", i), 1))
		}
	}
	request := protocol.ListBacklogRequest{}
	for b.Loop() {
		var a protocol.ListBacklogAnswer
		c.ok(protocol.OpListBacklog, 0, &request, &a)
		request.From = a.Next
	}
}

// TestOldestWaiting: how far a group is behind in time is the age of the oldest message that a pop gets. One that
// waits for its back-off, or that was delayed, makes no group look late.
func TestOldestWaiting(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 2}, nil)
	session := c.register("g", "a").Session
	c.pop(popRequest(session, "jobs", 1))
	age := func() uint64 {
		t.Helper()
		rows, _ := c.listBacklog("jobs", "g")
		ms := rows[[2]string{"jobs", "g"}].OldestMs
		r.e.EachGroup([]string{"g"}, func(f *GroupFigures) bool {
			if all := r.e.AllGroups().Oldest; f.Oldest != all || max(uint64(f.Oldest.Milliseconds()), min(ms, 1)) != ms {
				t.Errorf("the list says %d ms, the metrics %v and %v", ms, f.Oldest, all)
			}
			return true
		})
		return ms
	}
	c.send("jobs", codec.Message{Body: []byte("first")}, after(20*time.Second, "delayed"))
	r.commit()
	r.advance(5 * time.Second)
	c.sendBodies("jobs", "second")
	r.commit()
	if got := age(); got != 5000 {
		t.Errorf("%d ms, the first one waits for 5,000", got)
	}
	first := c.pop(popRequest(session, "jobs", 1))
	if got := age(); got != 1 {
		t.Errorf("%d ms, the second one has just come", got)
	}
	c.change(session, protocol.ChangeEntry{Receipt: first.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, InvisibleMs: 8000})
	c.ack(session, c.pop(popRequest(session, "jobs", 1)).Rows[0].Receipt)
	r.advance(4 * time.Second)
	if got := age(); got != 0 {
		t.Errorf("%d ms, nothing can be had", got)
	}
	r.advance(5 * time.Second)
	if got := age(); got != 14_000 {
		t.Errorf("%d ms, the first one is back and 14 s old", got)
	}
	session = c.register("g", "b").Session
	c.ack(session, c.pop(popRequest(session, "jobs", 1)).Rows[0].Receipt)
	r.advance(7 * time.Second)
	if got := age(); got < 500 || got > 1500 {
		t.Errorf("%d ms, the delayed one is visible for a second", got)
	}
}
