package broker

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/text/errorprint"
	"github.com/leasemq/leasemq/protocol"
)

func TestRetryNowEndsTheWaitAndKeepsTheCounters(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(slowRetries)
	c.sendKeys("a")
	c.failOnce(s, "jobs", "port 25 refused")
	r.advance(2 * time.Second)
	list := c.retrying()
	if x := list.rows[0]; len(list.rows) != 1 || x.Error != "port 25 refused" || x.Failures != 1 ||
		x.Print != errorprint.Of("port 26 refused") || x.End != protocol.AttemptFailed || x.LeftMs != 3_598_000 {
		t.Fatalf("%+v", list.rows)
	}
	c.wantChanged(list.request(protocol.RetryNow), protocol.OK)
	r.again(func(what string) {
		c = r.dial()
		c.wantChanged(list.request(protocol.RetryNow), protocol.OK) // a repetition after a lost answer
		if rows, _ := c.listBacklog("jobs", "g"); rows[[2]string{"jobs", "g"}].Ready != 1 || c.retrying().rows[0].LeftMs > 0 {
			t.Errorf("%s: the job is not ready: %+v", what, rows)
		}
	})
	p := c.pop(popRequest(s, "jobs", 1))
	if len(p.Rows) != 1 || p.Rows[0].Attempt != 2 || p.Rows[0].Failures != 1 {
		t.Fatalf("%+v", p.Rows)
	}

	// The old list must touch neither the attempt that has just started, nor the wait after it.
	for _, change := range []protocol.OpenChange{protocol.RetryNow, protocol.CancelRetrying} {
		c.wantChanged(list.request(change), protocol.Stale)
	}
	c.change(s, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed})
	for _, change := range []protocol.OpenChange{protocol.RetryNow, protocol.CancelRetrying} {
		c.wantChanged(list.request(change), protocol.Stale)
	}
	c.wantChanged(c.retrying().request(protocol.CancelRetrying), protocol.OK)
	if left := c.open(protocol.ListOpenRequest{}).rows; len(left) > 0 || c.stat("messages_cancelled") != 1 {
		t.Errorf("after the cancellation: %+v", left)
	}
}

func TestJobIsListedUntilItsNextAttemptStarts(t *testing.T) {
	t.Parallel()
	end := func(cause protocol.Cause, ms uint32) func(*conn, uint64, []byte) {
		return func(c *conn, s uint64, receipt []byte) {
			c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: cause, InvisibleMs: ms})
		}
	}
	for _, x := range []struct {
		name   string
		end    func(c *conn, session uint64, receipt []byte)
		listed int
	}{
		{"failed", end(protocol.CauseFailed, 0), 1},
		{"postponed", end(protocol.CausePostponed, 500), 1},
		{"expired", func(*conn, uint64, []byte) {}, 1},
		{"lost with its session", func(c *conn, _ uint64, _ []byte) {
			c.ok(protocol.OpFenceSession, 0, &protocol.FenceSessionRequest{Session: c.register("g", "w").Session}, nil)
		}, 1},
		{"failed, and then only prefetched", func(c *conn, s uint64, receipt []byte) {
			end(protocol.CauseFailed, 0)(c, s, receipt)
			c.r.advance(time.Second)
			end(protocol.CauseUnseen, 0)(c, s, c.wantTaken(s, "a0")[0])
		}, 1},
		{"released at a shutdown", end(protocol.CausePostponed, 0), 0},
		{"only prefetched", end(protocol.CauseUnseen, 0), 0},
	} {
		for _, ordered := range []bool{false, true} {
			t.Run(fmt.Sprint(x.name, ", ordered ", ordered), func(t *testing.T) {
				r := newRig(t, nil)
				c, _ := r.keyed(protocol.GroupRules{
					BackOff: protocol.BackOffFixed, BackOffMinMs: 500, InvisibleMs: 1000, Ordered: ordered,
				})
				c.hello(protocol.Features)
				s := c.register("g", "w").Session
				c.sendKeys("a")
				x.end(c, s, c.wantTaken(s, "a0")[0])
				r.again(func(what string) {
					r.advance(2500 * time.Millisecond)
					c = r.dial()
					rows, _ := c.listBacklog("jobs", "g")
					if list := c.retrying(); len(list.rows) != x.listed || rows[[2]string{"jobs", "g"}].Ready != 1 {
						t.Fatalf("%s: listed %+v; backlog %+v", what, list.rows, rows)
					}
				})
				if x.listed > 0 {
					c.wantChanged(c.retrying().request(protocol.CancelRetrying), protocol.OK)
					c.wantTaken(c.register("g", "other").Session)
				}
			})
		}
	}
}

func TestRetryNowRespectsPauseAndOrder(t *testing.T) {
	r, rules := newRig(t, nil), slowRetries
	rules.Ordered = true
	c, s := r.keyed(rules)
	c.sendKeys("a", "a")
	c.failOnce(s, "jobs", "down")
	c.wantTaken(s)
	c.pause("g", protocol.PauseForever)
	list := c.retrying()
	if len(list.rows) != 1 {
		t.Fatalf("a blocked job is listed as retrying: %+v", list.rows)
	}
	c.wantChanged(list.request(protocol.RetryNow), protocol.OK)
	c.wantTaken(s)
	c.pause("g", protocol.EndPause)
	c.ack(s, c.wantTaken(s, "a0")...)
	c.wantTaken(s, "a1")
}

func TestRetryNowServesAWaitingPop(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(slowRetries)
	c.sendKeys("a")
	c.failOnce(s, "jobs", "down")
	waiting := c.parkPop(s, "jobs")
	c.wantChanged(c.retrying().request(protocol.RetryNow), protocol.OK)
	if p := c.popped(c.wait(waiting)); len(p.Rows) != 1 {
		t.Errorf("the pop got %d messages", len(p.Rows))
	}
}

func TestPostponedJobIsNotListedWithAnEarlierError(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{BackOff: protocol.BackOffNone})
	c.sendKeys("a")
	c.failOnce(s, "jobs", "down")
	r.advance(time.Second)
	c.change(s, protocol.ChangeEntry{
		Receipt: c.wantTaken(s, "a0")[0], Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: 60_000,
	})
	postponedMs := uint64(r.clock.wall.UnixMilli())
	r.advance(time.Second)
	if x := c.retrying().rows[0]; x.End != protocol.AttemptPostponed || x.Error != "" || x.Print != 0 ||
		x.DiedMs != postponedMs {
		t.Errorf("%+v", x)
	}
}

// The jobs of one order key are in every state, and retention has copied them. Other keys and later messages stay.
func TestCancelOpenReachesEveryState(t *testing.T) {
	t.Parallel()
	for _, copied := range []bool{false, true} {
		r, rules := newRig(t, shortLog), slowRetries
		rules.MaxPerKey = 1
		c, s := r.keyed(rules)
		c.sendKeys("a", "a", "a", "b")
		c.failOnce(s, "jobs", "down")
		got, held := c.take(s, 10)
		r.want(slices.Sorted(slices.Values(got)), "a1", "b3")
		c.sendKeys("a", "c")
		if copied {
			r.fill(c, "other", 4)
			r.review(c, s)
			r.want(r.left("jobs"))
		}
		before := c.open(protocol.ListOpenRequest{}).position
		c.send("jobs", codec.Message{OrderKey: "a", Body: []byte("later")})
		list := c.open(protocol.ListOpenRequest{OrderKey: "a", Before: before})
		if len(list.rows) != 4 {
			t.Fatalf("copied %t: %+v, want a retrying, a leased, a blocked and a ready job", copied, list.rows)
		}
		twice := list.request(protocol.CancelOpen)
		twice.Messages.Entries = append(twice.Messages.Entries, protocol.DeadRef{Offset: 0, Token: 7})
		c.wantChanged(twice, protocol.OK)
		c.wantChanged(twice, protocol.Stale)
		if n := c.stat("messages_cancelled"); n != 4 {
			t.Errorf("%d messages were cancelled", n)
		}
		c.ack(s, held[slices.Index(got, "a1")]) // its key is busy until the handler has stopped
		r.restart()
		got, _ = r.dial().take(s, 10)
		r.want(slices.Sorted(slices.Values(got)), "c1", "later")
	}
}

func TestCancelOpenInAnAssignedGroup(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(1, protocol.GroupRules{})
	s := c.register("g", "a").Session
	before := c.join(s).Own[0]
	c.sendKeys("a", "b", "a", "b")
	c.wantChanged(c.open(protocol.ListOpenRequest{OrderKey: "a"}).request(protocol.CancelOpen), protocol.OK)
	r.tickFor(time.Second)
	after := c.join(s).Own[0]
	if after.Claim == before.Claim {
		t.Error("the owner keeps its claim, so it may go on retrying the first message")
	}
	_, got := c.pulled(c.call(protocol.OpPull, 0, pullOf(s, after)))
	r.want(got, "b1", "b3")
}

func TestChangeOpenRefusesPlacesThatNameNoListedMessage(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(slowRetries)
	c.sendKeys("a", "a")
	c.take(s, 1)
	old := c.open(protocol.ListOpenRequest{}).request(protocol.CancelOpen)
	beyond := *old
	beyond.Messages.Entries = []protocol.DeadRef{{Offset: 2}, {Queue: 1}, {Queue: 65535, Offset: 1<<64 - 1}}
	c.wantChanged(&beyond, protocol.Stale)
	if beyond.Change = 4; c.call(protocol.OpChangeOpen, 0, &beyond).Status != protocol.Invalid {
		t.Error("an unknown change is accepted")
	}

	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	c.sendKeys("new", "new")
	c.wantTaken(s, "new0", "new1")
	c.wantChanged(old, protocol.Stale)
}

func TestJobsCancelledAheadOfTheGroupCountAgainstTheLimit(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.Unsettled = 10 })
	c, s := r.keyed(slowRetries)
	c.take(s, 1)
	c.sendKeys(slices.Concat(slices.Repeat([]string{"a"}, 8), []string{"c"}, slices.Repeat([]string{"b"}, 8))...)
	c.wantChanged(c.open(protocol.ListOpenRequest{OrderKey: "a"}).request(protocol.CancelOpen), protocol.OK)
	second := c.open(protocol.ListOpenRequest{OrderKey: "b"}).request(protocol.CancelOpen)
	if status, _ := c.refused(protocol.OpChangeOpen, 0, second); status != protocol.LimitExceeded {
		t.Fatalf("%s, want LIMIT_EXCEEDED", status)
	}
	if got, _ := c.take(s, 1); !slices.Equal(got, []string{"c8"}) {
		t.Fatalf("the pop got %q", got)
	}
	c.wantChanged(second, protocol.OK)
}

// Each page takes one hold of the lock, so the number of pages shows how much one hold inspects.
func TestListOpenInspectsABoundedNumberOfMessagesPerPage(t *testing.T) {
	t.Parallel()
	const batch, perPage = 4000, 4096
	n := testsize.Choose(3, 3, 250) * batch
	r := newRig(t, func(o *Options) { o.Internal.Verify = false })
	c, s := r.keyed(slowRetries)
	c.take(s, 1)
	before := c.retrying().position
	for range n / batch {
		c.sendKeys(make([]string, batch)...)
	}
	if l := c.open(protocol.ListOpenRequest{Tag: "none"}); len(l.rows) > 0 || l.pages <= n/perPage {
		t.Errorf("%d ready messages: %d rows in %d pages", n, len(l.rows), l.pages)
	}
	if l := c.open(protocol.ListOpenRequest{Before: before}); len(l.rows) > 0 || l.pages > 2 {
		t.Errorf("messages that are too new: %d rows in %d pages", len(l.rows), l.pages)
	}
	for failed := 0; failed < n; {
		var entries []protocol.ChangeEntry
		for _, row := range c.pop(popRequest(s, "jobs", protocol.MaxPopMessages)).Rows {
			entries = append(entries, protocol.ChangeEntry{
				Receipt: row.Receipt, Ordinal: 1, Cause: protocol.CauseFailed, Reason: "down",
			})
		}
		if len(entries) > 0 { // the index may have to be loaded first
			failed += len(c.change(s, entries...))
		}
	}
	otherError := protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Print: 1}, Retrying: true}
	if l := c.open(otherError); len(l.rows) > 0 || l.pages <= n/perPage {
		t.Errorf("%d messages with another error: %d rows in %d pages", n, len(l.rows), l.pages)
	}
	all := c.retrying()
	if len(all.rows) != n {
		t.Fatalf("%d of %d retrying messages are listed", len(all.rows), n)
	}
	for rows := range slices.Chunk(all.rows, protocol.MaxDeadEntries) {
		all.rows = rows
		c.wantChanged(all.request(protocol.RetryNow), protocol.OK)
	}
	if l := c.retrying(); len(l.rows) != n || l.pages <= n/perPage { // they are listed until they start again
		t.Errorf("after the retry: %d rows in %d pages", len(l.rows), l.pages)
	}
}

func TestListOpenPagesLargeBodies(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.RingBytes = 16<<20, 32<<20 })
	c, s := r.keyed(slowRetries)
	for range 2 {
		c.send("jobs", codec.Message{Body: make([]byte, protocol.MaxBodyBytes)})
		r.commit()
		c.failOnce(s, "jobs", "too large")
	}
	l := c.open(protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Bodies: true}, Retrying: true})
	if len(l.rows) != 2 || l.pages != 2 || len(l.rows[1].Record) < protocol.MaxBodyBytes {
		t.Errorf("%d rows in %d pages", len(l.rows), l.pages)
	}
}

func TestListOpenHidesTopicsThatTheUserMayNotRead(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("u", "look topic:public", "manage group:g")
	root.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: slowRetries}, nil)
	s := root.register("g", "a").Session
	for topic, text := range map[string]string{"public": "public", "hidden": "secret"} {
		root.send(topic, codec.Message{Key: text, Tag: text, OrderKey: text, Body: []byte(text)})
		r.commit()
		root.failOnce(s, topic, text)
	}
	u := r.as("u")
	for _, bodies := range []bool{false, true} {
		l := u.open(protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Bodies: bodies}, Retrying: true})
		text := fmt.Append(nil, l.rows)
		if bytes.Contains(text, []byte("secret")) || len(l.rows) != map[bool]int{false: 2, true: 1}[bodies] {
			t.Errorf("with bodies %t: %s", bodies, text)
		}
	}
	for _, req := range []protocol.ListOpenRequest{
		{Tag: "secret"}, {OrderKey: "secret"}, {Page: protocol.ListDeadRequest{Topic: "hidden", Bodies: true}},
	} {
		req.Page.Group, req.Page.Max = "g", 1
		if status, _ := u.refused(protocol.OpListOpen, 0, &req); status != protocol.NotAllowed {
			t.Errorf("%+v: %s", req, status)
		}
	}
	if l := u.open(protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Topic: "public"}, Tag: "public"}); len(l.rows) != 1 {
		t.Errorf("%d rows of the readable topic", len(l.rows))
	}
}

func TestListWaitingHasTheJobsThatTheBacklogCounts(t *testing.T) {
	r := newRig(t, nil)
	rules := slowRetries
	rules.Ordered = true
	c, s := r.keyed(rules)
	c.sendKeys("leased", "retrying", "released", "done", "", "leased", "retrying", "released", "done", "done")
	_, receipts := c.take(s, 20)
	c.change(s, protocol.ChangeEntry{Receipt: receipts[1], Ordinal: 1, Cause: protocol.CauseFailed})
	for _, released := range [][]byte{receipts[2], receipts[4]} {
		c.change(s, protocol.ChangeEntry{Receipt: released, Ordinal: 1, Cause: protocol.CausePostponed})
	}
	c.ack(s, receipts[3])
	c.sendKeys("unreached")
	list := func(request protocol.ListWaitingRequest) (offsets []uint64) {
		request.Page = protocol.ListDeadRequest{Group: "g", Max: 2}
		for more := true; more; {
			var a protocol.ListOpenAnswer
			c.ok(protocol.OpListWaiting, 0, &request, &a)
			for i := range a.Rows {
				offsets = append(offsets, a.Rows[i].Offset)
			}
			more, request.Page.From = a.More, a.Next
		}
		return offsets
	}
	r.again(func(what string) {
		c = r.dial()
		ready, blocked := list(protocol.ListWaitingRequest{}), list(protocol.ListWaitingRequest{Blocked: true})
		ofKey := list(protocol.ListWaitingRequest{Blocked: true, OrderKey: "done"})
		if !slices.Equal(ready, []uint64{2, 4, 8}) || !slices.Equal(blocked, []uint64{5, 6, 7, 9}) || !slices.Equal(ofKey, []uint64{9}) {
			t.Errorf("%s: the offsets %v are ready, and %v blocked, of which %v have the key", what, ready, blocked, ofKey)
		}
		const numUnreached = 1
		rows, _ := c.listBacklog("jobs", "g")
		if x := rows[[2]string{"jobs", "g"}]; int(x.Ready) != len(ready)+numUnreached || int(x.ForKeys) != len(blocked) {
			t.Errorf("%s: the backlog is %+v", what, x)
		}
	})
}

func TestListWaitingTakesSmallerPagesIfAKeyHasMuchRoom(t *testing.T) {
	const room, numBlocked = 512, 200
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxPerKey: 1})
	c.sendKeys(slices.Repeat([]string{"tenant"}, 1+room+numBlocked)...)
	_, leased := c.take(s, 20)
	for range 20 { // each pop blocks some of the other jobs
		c.take(s, 20)
	}
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxPerKey: room}}, nil)
	c.ack(s, leased...)
	r.commit()
	r.advance(time.Second)
	request := protocol.ListWaitingRequest{Page: protocol.ListDeadRequest{Group: "g", Max: numBlocked + 1}, Blocked: true}
	numPages, next := 0, uint64(1+room)
	for more := true; more; numPages++ {
		var a protocol.ListOpenAnswer
		c.ok(protocol.OpListWaiting, 0, &request, &a)
		for i := range a.Rows {
			if a.Rows[i].Offset != next {
				t.Fatalf("page %d has the offset %d, want %d", numPages, a.Rows[i].Offset, next)
			}
			next++
		}
		more, request.Page.From = a.More, a.Next
	}
	if next != 1+room+numBlocked || numPages == 1 {
		t.Errorf("%d pages end before the offset %d, want several that end before %d", numPages, next, 1+room+numBlocked)
	}
}
