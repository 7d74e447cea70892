package broker

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func popRequest(session uint64, topic string, max int) *protocol.PopRequest {
	return &protocol.PopRequest{Session: session, Topic: topic, Max: uint16(max)}
}

func (c *conn) pop(req *protocol.PopRequest) protocol.PopAnswer {
	c.r.t.Helper()
	return c.popped(c.call(protocol.OpPop, protocol.FlagCreate, req))
}

func (c *conn) popped(a answer) (p protocol.PopAnswer) {
	c.r.t.Helper()
	if a.Status != protocol.OK && a.Status != protocol.Empty {
		var why protocol.ErrorBody
		_ = why.Decode(a.body)
		c.r.t.Fatalf("pop: %s: %s (%v)", a.Status, why.Message, c.r.e.Err())
	}
	if err := p.Decode(a.body); err != nil {
		c.r.t.Fatal(err)
	}
	return p
}

// bodyOf is the body of a popped message.
func (c *conn) bodyOf(p *protocol.PopAnswer, i int) string {
	c.r.t.Helper()
	_, _, payload, err := codec.ReadRecord(p.Record(i))
	if err != nil {
		c.r.t.Fatal(err)
	}
	var v codec.View
	if err := v.Parse(payload); err != nil {
		c.r.t.Fatal(err)
	}
	return string(v.Body)
}

func (c *conn) ack(session uint64, receipts ...[]byte) []protocol.SettleResult {
	c.r.t.Helper()
	req := protocol.AckRequest{Session: session}
	for _, r := range receipts {
		req.Entries = append(req.Entries, protocol.AckEntry{Receipt: r})
	}
	var a protocol.AckAnswer
	c.ok(protocol.OpAck, 0, &req, &a)
	return a.Results
}

func (c *conn) change(session uint64, entries ...protocol.ChangeEntry) []protocol.SettleResult {
	c.r.t.Helper()
	var a protocol.ChangeInvisibleAnswer
	c.ok(protocol.OpChangeInvisible, 0, &protocol.ChangeInvisibleRequest{Session: session, Entries: entries}, &a)
	return a.Results
}

func receipts(p *protocol.PopAnswer) (list [][]byte) {
	for i := range p.Rows {
		list = append(list, append([]byte(nil), p.Rows[i].Receipt...))
	}
	return list
}

// bodies pops and acks what there is, with a session of its own.
func (c *conn) bodies(topic string) (list []string) {
	c.r.t.Helper()
	session := c.register("g", "reader").Session
	for {
		c.r.commit()
		p := c.pop(popRequest(session, topic, 100))
		if len(p.Rows) == 0 {
			return list
		}
		for i := range p.Rows {
			list = append(list, c.bodyOf(&p, i))
		}
		c.ack(session, receipts(&p)...)
	}
}

func (r *rig) want(got []string, want ...string) {
	r.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		r.t.Fatalf("got %v, want %v", got, want)
	}
}

// take takes a snapshot.
func (r *rig) take() SnapshotReport {
	r.t.Helper()
	s, err := r.e.Snapshot()
	if err != nil {
		r.t.Fatal(err)
	}
	return s
}

// takeAll pops and acks so many messages of a topic, each once.
func (r *rig) takeAll(topic string, want int) {
	r.t.Helper()
	c := r.dial()
	s := c.register("all", "all")
	seen := map[string]bool{}
	for idle := 0; idle < 100 && (len(seen) < want || idle < 3); {
		p := c.pop(popRequest(s.Session, topic, 100))
		if len(p.Rows) == 0 {
			idle++
			r.await()
			r.advance(misplacedWaitMs / 10 * time.Millisecond)
			c.call(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s.Session})
			continue
		}
		for i := range p.Rows {
			body := c.bodyOf(&p, i)
			if seen[body] {
				r.t.Fatalf("%s came twice", body)
			}
			seen[body] = true
		}
		c.ack(s.Session, receipts(&p)...)
	}
	if len(seen) != want {
		r.t.Fatalf("%d messages came, %d were sent", len(seen), want)
	}
}

// take pops what there is, and returns the bodies and receipts.
func (c *conn) take(session uint64, most int) (bodies []string, receipts [][]byte) {
	for len(bodies) < most {
		p := c.pop(popRequest(session, "jobs", most-len(bodies)))
		for i := range p.Rows {
			bodies, receipts = append(bodies, c.bodyOf(&p, i)), append(receipts, slices.Clone(p.Rows[i].Receipt))
		}
		if len(p.Rows) == 0 {
			break
		}
	}
	return bodies, receipts
}

// bodiesOf are those of a pop.
func (c *conn) bodiesOf(p protocol.PopAnswer) (list []string) {
	c.r.t.Helper()
	for i := range p.Rows {
		list = append(list, c.bodyOf(&p, i))
	}
	return list
}

// bodiesIn gives the bodies of a queue.
func (c *conn) bodiesIn(topic string, q uint16, do func(body string)) {
	c.r.t.Helper()
	for offset := uint64(0); ; {
		var a protocol.PeekAnswer
		c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: topic, Queue: q, Offset: offset, Max: 256}, &a)
		for i := range a.Rows {
			_, _, payload, err := codec.ReadRecord(a.Record(i))
			if err != nil {
				c.r.t.Fatal(err)
			}
			var v codec.View
			if err := v.Parse(payload); err != nil {
				c.r.t.Fatal(err)
			}
			do(string(v.Body))
		}
		if offset += uint64(len(a.Rows)); offset >= a.End || len(a.Rows) == 0 {
			return
		}
	}
}

// drainAll pops and acks all that a topic has for a session, with a filter or none, and returns the bodies without
// their padding.
func (c *conn) drainAll(session uint64, topic string, tags ...string) (bodies []string) {
	c.r.t.Helper()
	for idle := 0; idle < 3; {
		req := popRequest(session, topic, 100)
		req.FilterTags = tags
		p := c.pop(req)
		if len(p.Rows) == 0 {
			idle++
			c.r.await()
			continue
		}
		for i := range p.Rows {
			if n := p.Rows[i].Attempt; n != 1 {
				c.r.t.Errorf("attempt %d of %s", n, c.bodyOf(&p, i))
			}
			bodies = append(bodies, strings.TrimRight(c.bodyOf(&p, i), "."))
		}
		c.ack(session, receipts(&p)...)
	}
	return bodies
}

// work pops and acks n messages, one at a time, and returns their bodies.
func (c *conn) work(session uint64, n int) (bodies []string) {
	for range n {
		got, receipts := c.take(session, 1)
		if bodies = append(bodies, got...); len(got) > 0 {
			c.ack(session, receipts...)
		}
	}
	return bodies
}

// takes pops what a session can get, checks the bodies, and returns the receipts.
func (c *conn) takes(session uint64, most int, want ...string) [][]byte {
	c.r.t.Helper()
	got, held := c.take(session, most)
	c.r.want(got, want...)
	return held
}

func (c *conn) wantTaken(session uint64, want ...string) (receipts [][]byte) {
	c.r.t.Helper()
	got, receipts := c.take(session, 100)
	c.r.want(got, want...)
	return receipts
}

func (c *conn) wantStarts(session uint64, n int) (receipts [][]byte) {
	c.r.t.Helper()
	if _, receipts = c.take(session, 100); len(receipts) != n {
		c.r.t.Fatalf("%d jobs start at %v, want %d", len(receipts), c.r.clock.mono, n)
	}
	return receipts
}

// wantRefused wants an error answer with a status and a detail.
func (c *conn) wantRefused(a answer, s protocol.Status, detail uint64) {
	c.r.t.Helper()
	var why protocol.ErrorBody
	if err := why.Decode(a.body); a.Status != s || err != nil || why.Detail != detail {
		c.r.t.Fatalf("%s, detail %d (%q), want %s, detail %d", a.Status, why.Detail, why.Message, s, detail)
	}
}

// parkPop starts a pop that waits, and returns its request id.
func (c *conn) parkPop(session uint64, topic string) uint64 {
	c.r.t.Helper()
	req := popRequest(session, topic, 1)
	req.AwaitMs = 5_000
	return c.start(protocol.OpPop, protocol.FlagCreate, req)
}

// parkAll starts as many pops that wait as a connection may have, for as many sessions as that takes. It returns their
// request ids and the last session.
func (c *conn) parkAll(topic string) (ids map[uint64]bool, last uint64) {
	c.r.t.Helper()
	ids = map[uint64]bool{}
	for i := range protocol.MaxWaitingPops / protocol.MaxSessionWaitingPops {
		last = c.register("g", fmt.Sprint(i)).Session
		for range protocol.MaxSessionWaitingPops {
			ids[c.parkPop(last, topic)] = true
		}
	}
	return ids, last
}

func (c *conn) startWaitingPop(session uint64) uint64 {
	request := popRequest(session, "jobs", 1)
	request.AwaitMs = 60_000
	return c.start(protocol.OpPop, 0, request)
}

// waitingPop starts a pop that must not be answered at once.
func (c *conn) waitingPop(session uint64, topic string) (request uint64) {
	c.r.t.Helper()
	pop := popRequest(session, topic, 10)
	pop.AwaitMs = 30_000
	request = c.start(protocol.OpPop, 0, pop)
	c.r.commit()
	if a, answered := c.peekAnswer(request); answered {
		c.r.t.Fatalf("the pop is answered with %s", a.Status)
	}
	return request
}

// gets checks the answer to a waiting pop, and returns the receipts.
func (c *conn) gets(request uint64, want ...string) [][]byte {
	c.r.t.Helper()
	p := c.popped(c.wait(request))
	var got []string
	for i := range p.Rows {
		got = append(got, c.bodyOf(&p, i))
	}
	c.r.want(got, want...)
	return receipts(&p)
}

// waitFor has a session wait for a message of the topic jobs.
func (c *conn) waitFor(session uint64, await time.Duration) (request uint64) {
	pop := popRequest(session, "jobs", 1)
	pop.AwaitMs = uint32(await.Milliseconds())
	return c.start(protocol.OpPop, 0, pop)
}

func (c *conn) acksEach(s uint64, receipts [][]byte) {
	c.r.t.Helper()
	for _, receipt := range receipts {
		if res := c.ack(s, receipt); res[0].Status != protocol.OK {
			c.r.t.Fatalf("ack: %s", res[0].Status)
		}
	}
}

// left is how long each lease of a group lasts, in seconds, as LIST_LEASES has it.
func (c *conn) left(group string) (list []uint64) {
	c.r.t.Helper()
	for _, l := range c.leases(protocol.ListLeasesRequest{Group: group, Max: 100}) {
		list = append(list, l.LeftMs/1000)
	}
	return list
}

// failOnce takes one message and gives it back as failed.
func (c *conn) failOnce(session uint64, topic, why string) {
	c.r.t.Helper()
	p := c.pop(popRequest(session, topic, 1))
	if len(p.Rows) != 1 {
		c.r.t.Fatalf("%d messages instead of one", len(p.Rows))
	}
	if res := c.change(session, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, Reason: why}); res[0].Status != protocol.OK {
		c.r.t.Fatalf("%+v", res[0])
	}
}

// fail ends attempts of a new group in every way that counts, and leaves checkpoints. With limits each of them would
// make a dead letter.
func (r *rig) fail(group string, limits protocol.GroupRules) {
	r.t.Helper()
	c := r.dial()
	session := c.limited(group, limits)
	c.sendBodies(group, "failed", "rejected", "with checkpoints", "expired", "lost")
	pop := popRequest(session, group, 5)
	pop.InvisibleMs = 1000
	p := c.pop(pop)
	if len(p.Rows) != 5 {
		r.t.Fatalf("%d messages", len(p.Rows))
	}
	list := receipts(&p)
	c.change(session, protocol.ChangeEntry{Receipt: list[0], Ordinal: 1, Cause: protocol.CauseFailed, Reason: "no route"},
		protocol.ChangeEntry{Receipt: list[1], Ordinal: 1, Cause: protocol.CauseReject, Reason: "no such customer"},
		protocol.ChangeEntry{Receipt: list[2], Ordinal: 1, InvisibleMs: 60_000, Checkpoint: []byte("page 7")},
		protocol.ChangeEntry{Receipt: list[4], Ordinal: 1, InvisibleMs: 60_000})
	c.call(protocol.OpCheckpoint, 0, &protocol.CheckpointRequest{Session: session, Receipt: list[2], Data: []byte("page 8")})
	r.advance(time.Minute)
}

// move moves a group that reads the topic of its name in every way that there is, and gives the answers.
func (r *rig) move(group string) map[protocol.Opcode]protocol.Status {
	r.t.Helper()
	answers, c := map[protocol.Opcode]protocol.Status{}, r.dial()
	for code, body := range map[protocol.Opcode]protocol.Body{
		protocol.OpResetGroup:  &protocol.ResetGroupRequest{Group: group, Topic: group, To: protocol.ResetToLatest},
		protocol.OpSetFilter:   &protocol.SetFilterRequest{Group: group, Topic: group, Tags: []string{"a"}},
		protocol.OpUpdateGroup: &protocol.GroupRequest{Name: group, Rules: protocol.GroupRules{From: protocol.FromLatest}},
	} {
		answers[code], _ = c.refused(code, 0, body)
	}
	return answers
}

func postponed(receipt []byte, d time.Duration) protocol.ChangeEntry {
	return protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: uint32(d.Milliseconds())}
}

func failRequest(session uint64, receipt []byte, reason, traceback string) *protocol.FailRequest {
	return &protocol.FailRequest{
		ChangeInvisibleRequest: protocol.ChangeInvisibleRequest{Session: session, Entries: []protocol.ChangeEntry{
			{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed, Reason: reason},
		}},
		Tracebacks: []string{traceback},
	}
}

// failTraced pops one message, and fails it with a traceback.
func (c *conn) failTraced(session uint64, topic, reason, traceback string) {
	c.r.t.Helper()
	p := c.pop(popRequest(session, topic, 1))
	var a protocol.ChangeInvisibleAnswer
	c.ok(protocol.OpFail, 0, failRequest(session, p.Rows[0].Receipt, reason, traceback), &a)
	if a.Results[0].Status != protocol.OK {
		c.r.t.Fatalf("FAIL: %+v", a.Results[0])
	}
}
