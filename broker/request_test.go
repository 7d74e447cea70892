package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// Every request of the protocol has a row in the table, but for those that the document says are not served yet.
func TestEveryRequestHasARow(t *testing.T) {
	unserved := map[protocol.Opcode]bool{protocol.OpReject: true, protocol.OpHandOver: true}
	byFront := map[protocol.Opcode]bool{protocol.OpHello: true, protocol.OpLogin: true, protocol.OpOpenWill: true, protocol.OpWill: true}
	e := newRig(t, nil).e
	for _, code := range protocol.Opcodes() {
		if want := code < 0x80 && !byFront[code] && !unserved[code]; e.served(code) != want {
			t.Errorf("%s is served: %t; it has a handler: %t", code, want, e.served(code))
		}
	}
}

// A request that appends more than it was promised is found by any test that makes it.
func TestAppendingWithoutAPromise(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	r.e.leader().Handler(protocol.OpCreateTopic).LogBytes = nil
	id := c.start(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1})
	if a := c.wait(id); a.Status != protocol.StoreFailed || r.e.Err() == nil {
		t.Errorf("%s, %v", a.Status, r.e.Err())
	}
}

// TestEveryRequestBeginsAndEnds: each type of request is counted once, and gives back its credit, whoever answers it:
// the event loop, the section, a worker, the log when it has stored something, or nobody.
func TestEveryRequestBeginsAndEnds(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a").Session
	c.sendBodies("jobs", "x")
	c.pop(popRequest(s, "jobs", 1))
	c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Max: 1}, nil)
	c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s}, nil)
	before := c.stats()
	for _, code := range protocol.Opcodes() {
		if code != protocol.OpStats && code != protocol.OpDrain && code != protocol.OpSessionEnded {
			c.call(code, 0, nil) // without a body: most are refused
		}
	}
	after := c.stats()
	for _, code := range protocol.Opcodes() {
		name := "requests_" + strings.ToLower(code.String())
		if code == protocol.OpDrain || code == protocol.OpSessionEnded {
			if after[name] != 0 {
				t.Errorf("%s is no request", code)
			}
			continue
		}
		if n := after[name] - before[name]; n != 1 {
			t.Errorf("%s: counted %d times", code, n)
		}
		if after[name+"_bytes_received"]-before[name+"_bytes_received"] != protocol.HeaderBytes || after[name+"_bytes_sent"] == before[name+"_bytes_sent"] {
			t.Errorf("%s: %d bytes received, %d sent", code, after[name+"_bytes_received"], after[name+"_bytes_sent"])
		}
	}
	for _, name := range []string{"send", "pop", "ack", "heartbeat", "reject", "peek"} {
		if n := after["requests_"+name+"_refused"] - before["requests_"+name+"_refused"]; n != 1 {
			t.Errorf("%s: %d refused", name, n)
		}
	}
	if x := r.inspect(c); x.Unanswered != 0 || x.OfSessions != 0 {
		t.Errorf("%d and %d bytes of credit are not given back", x.Unanswered, x.OfSessions)
	}
}

// TestWaitingCountsAsTime of a request, and one whose connection has gone is counted, too.
func TestWaitingCountsAsTime(t *testing.T) {
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.Fsync = disk, mmaplog.SyncAlways })
	c, gone := r.dial(), r.dial()
	pop := popRequest(c.register("g", "a").Session, "jobs", 1)
	pop.AwaitMs = 60_000
	id := c.start(protocol.OpPop, protocol.FlagCreate, pop)
	r.advance(5 * time.Second)
	c.sendBodies("jobs", "x")
	c.wait(id)
	if us := c.stats()["requests_pop_us_total"]; us < 5e6 || us > 6e6 {
		t.Errorf("a pop that has waited for 5 s took %d us", us)
	}
	disk.hold.Lock()
	gone.start(protocol.OpSend, protocol.FlagCreate, &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "y")}})
	r.loop.Close(gone)
	disk.hold.Unlock()
	r.commit()
	r.loop.Wake()
	if x := c.stats(); x["requests_send"] != 2 || x["requests_send_unanswered"] != 1 {
		t.Errorf("%d sends, %d unanswered", x["requests_send"], x["requests_send_unanswered"])
	}
}

// A request of a few bytes holds a page of the state until its worker comes to it.
func TestListsThatWaitForAWorkerAreBounded(t *testing.T) {
	for code, request := range map[protocol.Opcode]protocol.Body{
		protocol.OpListBlockedKeys: &protocol.ListBlockedKeysRequest{Max: 1, Group: "g"},
		protocol.OpListKeys:        &protocol.NameRequest{Name: "g"}, protocol.OpListBacklog: &protocol.ListBacklogRequest{},
	} {
		r := newRig(t, nil)
		c, _ := r.keyed(protocol.GroupRules{})
		c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{Group: "g", Key: "k", Running: 1, PerSecond: 1}, nil) // an empty list needs no worker
		busy := make(chan struct{})
		r.e.node.FindWorkers.Add(nil, func() { <-busy })
		var ids []uint64
		for range protocol.MaxLookups + 1 {
			ids = append(ids, c.start(code, 0, request))
		}
		close(busy)
		for i, id := range ids {
			want := protocol.OK
			if i == protocol.MaxLookups {
				want = protocol.LimitExceeded
			}
			if got := c.wait(id).Status; got != want {
				t.Errorf("%s %d: %s, want %s", code, i, got, want)
			}
		}
		c.ok(code, 0, request, nil)
	}
}

func TestLookupsOfOneJobHaveAHigherLimitOfTheirOwn(t *testing.T) {
	r := newRig(t, nil)
	c, _ := r.keyed(protocol.GroupRules{})
	busy := make(chan struct{})
	r.e.node.FindWorkers.Add(nil, func() { <-busy })
	var accepted []uint64
	for range protocol.MaxJobLookups {
		accepted = append(accepted, c.start(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: [16]byte{1}}))
	}
	oneTooMany := c.start(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: [16]byte{1}})
	accepted = append(accepted, c.start(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{}))
	close(busy)
	for i, id := range accepted {
		if got := c.wait(id).Status; got != protocol.OK {
			t.Fatalf("lookup %d: %s", i, got)
		}
	}
	if got := c.wait(oneTooMany).Status; got != protocol.LimitExceeded {
		t.Errorf("the lookup beyond the limit: %s", got)
	}
	c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: [16]byte{1}}, nil)
}

func TestLookupOfClosedConnectionStopsCountingAgainstItsUser(t *testing.T) {
	r, root, shop := limited(t, nil)
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitUnderWay, Value: 1})
	other := r.as("shop")
	busy, done := make(chan struct{}), make(chan struct{})
	r.e.node.FindWorkers.Add(nil, func() { <-busy })
	other.start(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{})
	r.e.node.FindWorkers.Add(nil, func() { close(done) })
	if n := r.inspect(shop).InFlight; n != 1 {
		t.Errorf("%d requests are in flight while the lookup waits, want 1", n)
	}
	other.close()
	close(busy)
	<-done
	shop.ok(protocol.OpListTopics, 0, nil, nil)
}

func TestQueriesRefuseAnUnknownGroup(t *testing.T) {
	c, _ := newRig(t, nil).keyed(protocol.GroupRules{})
	name := &protocol.NameRequest{Name: "missing"}
	for code, request := range map[protocol.Opcode]protocol.Body{
		protocol.OpListSessions: &protocol.ListSessionsRequest{Group: "missing", Max: 1},
		protocol.OpListLeases:   &protocol.ListLeasesRequest{Group: "missing", Max: 1},
		protocol.OpListDead:     &protocol.ListDeadRequest{Group: "missing", Max: 1},
		protocol.OpListWaiting:  &protocol.ListWaitingRequest{Page: protocol.ListDeadRequest{Group: "missing", Max: 1}},
		protocol.OpListOpen:     &protocol.ListOpenRequest{Page: protocol.ListDeadRequest{Group: "missing", Max: 1}},
		protocol.OpListBacklog:  &protocol.ListBacklogRequest{Group: "missing"},
		protocol.OpListKeys:     name,
		protocol.OpShowGroup:    name,
		protocol.OpShowRules:    name,
		protocol.OpMeasureGroup: name,
		protocol.OpShowDemand:   name,
	} {
		if got, _ := c.refused(code, 0, request); got != protocol.GroupNotFound {
			t.Errorf("%s: %s, want GROUP_NOT_FOUND", code, got)
		}
	}
}

func TestValuesOutOfBounds(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "x")
	pop := func(change func(*protocol.PopRequest)) *protocol.PopRequest {
		p := popRequest(s.Session, "jobs", 1)
		change(p)
		return p
	}
	for name, x := range map[string]struct {
		req    *protocol.PopRequest
		status protocol.Status
		detail uint64
	}{
		"lease below 10 ms":     {pop(func(p *protocol.PopRequest) { p.InvisibleMs = 9 }), protocol.Invalid, protocol.MinInvisibleMs},
		"lease over 6 h":        {pop(func(p *protocol.PopRequest) { p.InvisibleMs = protocol.MaxInvisibleMs + 1 }), protocol.Invalid, protocol.MaxInvisibleMs},
		"no messages":           {pop(func(p *protocol.PopRequest) { p.Max = 0 }), protocol.Invalid, protocol.MaxPopMessages},
		"too many messages":     {pop(func(p *protocol.PopRequest) { p.Max = 257 }), protocol.Invalid, protocol.MaxPopMessages},
		"a start by time":       {pop(func(p *protocol.PopRequest) { p.Start = protocol.StartTime }), protocol.Invalid, protocol.MaxMomentMs},
		"a topic that is not":   {pop(func(p *protocol.PopRequest) { p.Topic = "none" }), protocol.TopicNotFound, 0},
		"illegal characters":    {pop(func(p *protocol.PopRequest) { p.Topic = "a/b" }), protocol.Invalid, 0},
		"an unknown session":    {pop(func(p *protocol.PopRequest) { p.Session = 7 }), protocol.SessionNotFound, 0},
		"a slot that is not":    {pop(func(p *protocol.PopRequest) { p.Slot = 16 }), protocol.Invalid, protocol.MaxPopSlot},
		"a wait over 5 minutes": {pop(func(p *protocol.PopRequest) { p.AwaitMs = protocol.MaxAwaitMs + 1 }), protocol.Invalid, protocol.MaxAwaitMs},
	} {
		status, why := c.refused(protocol.OpPop, 0, x.req)
		if status != x.status || x.detail != 0 && why.Detail != x.detail {
			t.Errorf("%s: %s, detail %d (%s)", name, status, why.Detail, why.Message)
		}
	}
	c.pop(popRequest(s.Session, "jobs", 1))
	if status, _ := c.refused(protocol.OpPop, 0, pop(func(p *protocol.PopRequest) { p.FilterTags = []string{"red"} })); status != protocol.FilterConflict {
		t.Errorf("another filter: %s", status)
	}
	if status, _ := c.refused(0x7e, 0, nil); status != protocol.Unsupported {
		t.Errorf("unknown opcode: %s", status)
	}
	if status, _ := c.refused(protocol.OpReject, 0, nil); status != protocol.Unsupported {
		t.Errorf("REJECT: %s", status)
	}
}

// zstdFrame is "hello" in a zstd frame that asks for a window of 1 << windowLog bytes.
func zstdFrame(windowLog byte) codec.Message {
	frame := []byte{0x28, 0xb5, 0x2f, 0xfd, 0, (windowLog - 10) << 3, 5<<3 | 1, 0, 0}
	return codec.Message{Compression: codec.Zstd, RawBytes: 5, Body: append(frame, "hello"...)}
}

func TestMessagesThatAreNotTaken(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.MaxBodyBytes = 1000 })
	c := r.dial()
	results := c.send("jobs",
		codec.Message{},                         // empty is legal
		codec.Message{Body: make([]byte, 1001)}, // too large
		codec.Message{Delayed: true, DeliverAt: protocol.MaxDelayMs + 1}, // too far ahead
		codec.Message{ProducerID: 5},                                     // sequences begin at 1
		codec.Message{Body: make([]byte, 1000), OrderKey: "ok"},          // just right
		zstdFrame(24), // the largest window that consumers have
		zstdFrame(25),
		codec.Message{Compression: codec.Zstd, RawBytes: 5, Body: []byte("hello")}, // no zstd
	)
	want := []protocol.Status{
		protocol.OK, protocol.TooLarge, protocol.Invalid, protocol.Invalid, protocol.OK, protocol.OK, protocol.TooLarge, protocol.Invalid,
	}
	for i, res := range results {
		if res.Status != want[i] {
			t.Errorf("message %d: %s, want %s", i, res.Status, want[i])
		}
	}
	req := protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{{1, 2, 3}}}
	var a protocol.SendAnswer
	c.ok(protocol.OpSend, 0, &req, &a)
	if a.Results[0].Status != protocol.Invalid {
		t.Errorf("bytes that are no message: %s", a.Results[0].Status)
	}
	req.ProducerID = 3
	if status, _ := c.refused(protocol.OpSend, 0, &req); status != protocol.Unsupported {
		t.Errorf("a producer id: %s", status)
	}
	req = protocol.SendRequest{Topic: "jobs", Queue: 8, Messages: req.Messages}
	if status, why := c.refused(protocol.OpSend, 0, &req); status != protocol.Invalid || why.Detail != 7 {
		t.Errorf("a queue that is not: %s, %d", status, why.Detail)
	}
}

func TestRequestsLargerThanTheLogCanTake(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 256 << 10 })
	c := r.dial()
	var many []string
	for range 40 {
		many = append(many, strings.Repeat("b", 8<<10))
	}
	req := protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue}
	for _, b := range many {
		req.Messages = append(req.Messages, encoded(t, b))
	}
	if a := c.call(protocol.OpSend, protocol.FlagCreate, &req); a.Status != protocol.TooLarge {
		t.Fatalf("status %s", a.Status)
	}
	req.Messages = req.Messages[:20]
	if a := c.call(protocol.OpSend, protocol.FlagCreate, &req); a.Status != protocol.OK {
		t.Fatalf("status %s", a.Status)
	}
}
