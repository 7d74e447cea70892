package broker

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestFindMessage follows a message through its life, in each of the groups that read its topic.
func TestFindMessage(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	message := codec.Message{UniqueKey: "order-1", Tag: "red", Body: []byte("x")}
	sent := c.send("jobs", message)[0]
	r.commit()
	byID := &protocol.FindMessageRequest{MessageID: sent.MessageID}
	a := c.find(byID)
	if a.State != protocol.MessageQueued || a.Topic != "jobs" || a.Queue != sent.Queue || a.Offset != sent.Offset || len(a.Groups) != 0 ||
		a.MessageID != sent.MessageID || int64(a.BornMs) != r.clock.wall.UnixMilli() {
		t.Fatalf("sent: %+v", a)
	}
	if byKey := c.find(&protocol.FindMessageRequest{Topic: "jobs", UniqueKey: []byte("order-1")}); byKey.MessageID != sent.MessageID {
		t.Errorf("by its key: %+v", byKey)
	}
	of := func(group string) (x protocol.MessageInGroup) {
		t.Helper()
		for _, g := range c.find(byID).Groups {
			if g.Group == group {
				return g
			}
		}
		t.Fatalf("%s is not there", group)
		return x
	}
	billing, blue := c.register("billing", "worker-7").Session, c.register("blue", "b").Session
	filtered := popRequest(blue, "jobs", 1)
	filtered.FilterTags = []string{"blue"}
	c.pop(filtered)
	if g := of("blue"); g.State != protocol.GroupSkipped {
		t.Errorf("a group that filters it out: %+v", g)
	}
	pop := popRequest(billing, "jobs", 1)
	pop.InvisibleMs = 30_000
	p := c.pop(pop)
	r.advance(2 * time.Second)
	if g := of("billing"); g.State != protocol.GroupRunning || g.ConsumerID != "worker-7" || g.Session != billing || g.Attempt != 1 || g.SinceMs != 2000 || g.LeftMs != 28_000 {
		t.Errorf("while it runs: %+v", g)
	}
	c.change(billing, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, InvisibleMs: 5000})
	r.advance(time.Second)
	if g := of("billing"); g.State != protocol.GroupWaiting || g.Failures != 1 || g.Attempt != 1 || g.SinceMs != 1000 || g.LeftMs != 4000 || g.ConsumerID != "" {
		t.Errorf("when it has failed: %+v", g)
	}
	r.advance(5 * time.Second)
	p = c.pop(pop)
	c.ack(billing, p.Rows[0].Receipt)
	if g := of("billing"); g.State != protocol.GroupSettled {
		t.Errorf("when it is settled: %+v", g)
	}
	r.restart()
	c = r.dial()
	if g := of("billing"); g.State != protocol.GroupSettled || of("blue").State != protocol.GroupSkipped {
		t.Errorf("after a restart: %+v", g)
	}
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	if a := c.find(byID); a.State != protocol.MessageUnknown || a.Topic != "" {
		t.Errorf("when its topic is deleted: %+v", a)
	}
}

// TestFindDelayedMessage: before it is visible, after it, and when it was recalled.
func TestFindDelayedMessage(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	sent := c.send("jobs", after(time.Minute, "x"), after(time.Minute, "y"))
	r.commit()
	first, second := &protocol.FindMessageRequest{MessageID: sent[0].MessageID}, &protocol.FindMessageRequest{MessageID: sent[1].MessageID}
	if a := c.find(first); a.State != protocol.MessageDelayed || a.DueMs-a.BornMs < 60_000 || a.DueMs-a.BornMs > 60_001 || a.Topic != "jobs" {
		t.Errorf("before it is due: %+v", a)
	}
	c.ok(protocol.OpRecall, 0, &protocol.RecallRequest{Topic: "jobs", Entries: []protocol.DelayRef{{Handle: sent[1].Handle, MessageID: sent[1].MessageID}}}, nil)
	if a := c.find(second); a.State != protocol.MessageTakenBack {
		t.Errorf("when it was recalled: %+v", a)
	}
	r.advance(2 * time.Minute)
	r.commit()
	if a := c.find(first); a.State != protocol.MessageQueued || a.Queue != sent[0].Queue || a.Offset != 0 {
		t.Errorf("when it is visible: %+v", a)
	}
}

// TestFindRescheduledMessage: by its id alone, by its old and its new handle, and by its key; before it is due, after
// it, and when it was recalled.
func TestFindRescheduledMessage(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	later, never := after(time.Minute, "x"), after(time.Minute, "y")
	later.UniqueKey = "order-1"
	sent := c.send("jobs", later, never)
	r.commit()
	moved := c.reschedule("jobs", refOf(sent[0]), 2*time.Hour)
	if moved.Status != protocol.OK {
		t.Fatal(moved.Status)
	}
	requests := map[string]*protocol.FindMessageRequest{
		"id":         {MessageID: sent[0].MessageID},
		"old handle": {MessageID: sent[0].MessageID, Handle: sent[0].Handle},
		"new handle": {MessageID: sent[0].MessageID, Handle: moved.Handle},
		"key":        {Topic: "jobs", UniqueKey: []byte("order-1")},
	}
	for by, request := range requests {
		if a := c.find(request); a.State != protocol.MessageDelayed || a.DueMs != moved.AtMs || a.Handle != moved.Handle || a.Queue != sent[0].Queue || a.MessageID != sent[0].MessageID {
			t.Errorf("by its %s, before it is due: %+v, want it at %d", by, a, moved.AtMs)
		}
	}
	second := c.reschedule("jobs", refOf(sent[1]), time.Hour)
	c.recall("jobs", protocol.DelayRef{Handle: second.Handle, MessageID: sent[1].MessageID})
	if a := c.find(&protocol.FindMessageRequest{MessageID: sent[1].MessageID}); a.State != protocol.MessageTakenBack {
		t.Errorf("when it was recalled: %+v", a)
	}
	delete(requests, "key") // the topic has forgotten it
	r.pass(3 * time.Hour)
	r.restart()
	c = r.dial()
	for by, request := range requests {
		if a := c.find(request); a.State != protocol.MessageQueued || a.Queue != sent[0].Queue || a.Offset != 0 {
			t.Errorf("by its %s, when it is visible: %+v", by, a)
		}
	}
}

// TestFindMessageDelayedForLongerThanTheRetention: the part of the log that it was stored in is gone.
func TestFindMessageDelayedForLongerThanTheRetention(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	sent := c.send("jobs", after(200*time.Hour, "x"))[0]
	r.fillAndRetire(4)
	if _, position := codec.MessageID(sent.MessageID).Birth(); position >= r.e.node.Log.First() {
		t.Fatal("the message lies where it was stored")
	}
	for _, want := range []protocol.MessageState{protocol.MessageDelayed, protocol.MessageQueued} {
		c = r.dial()
		for _, handle := range []uint64{0, sent.Handle} {
			a := c.find(&protocol.FindMessageRequest{MessageID: sent.MessageID, Handle: handle})
			if a.State != want || a.Topic != "jobs" || a.Queue != sent.Queue || a.MessageID != sent.MessageID {
				t.Errorf("handle %x: %+v, want state %d", handle, a, want)
			}
		}
		r.pass(200 * time.Hour)
	}
}

// TestFindMessageSaysWhenItGaveUp: a message that was rescheduled is not looked for among all deliveries there ever
// were. That is an error, not the state UNKNOWN. Its handle or a scan of the log leads to it.
func TestFindMessageSaysWhenItGaveUp(t *testing.T) {
	r := newRig(t, nil)
	r.e.node.Delays.MostFires, r.e.node.Delays.MostTracedBytes = 2, 8
	c := r.dial()
	sent := c.send("jobs", after(time.Minute, "x"))[0]
	r.commit()
	moved := c.reschedule("jobs", refOf(sent), time.Second)
	for range 3 {
		r.advance(2 * time.Second)
		c.send("jobs", after(time.Second, "y"))
		r.commit()
	}
	byID := &protocol.FindMessageRequest{MessageID: sent.MessageID}
	if a := c.call(protocol.OpFindMessage, 0, byID); a.Status != protocol.LimitExceeded {
		t.Errorf("by its id: %s", a.Status)
	}
	if a := r.dialWithFeatures().call(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: sent.MessageID}); a.Status != protocol.HandleNotFound {
		t.Errorf("a wait by its id: %s", a.Status)
	}
	r.e.node.Delays.MostTracedBytes = 1 << 20
	if a := c.find(byID); a.State != protocol.MessageQueued {
		t.Errorf("by its id, with a scan of the log: %+v", a)
	}
	r.e.node.Delays.MostTracedBytes = 8
	byID.Handle = moved.Handle
	if a := c.find(byID); a.State != protocol.MessageQueued {
		t.Errorf("by its handle: %+v", a)
	}
}

// TestFindMessageBelievesNoBody: a body may hold what looks like a record, and its place has an id, too.
func TestFindMessageBelievesNoBody(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	first := c.sendBodies("jobs", "second")[0]
	r.commit()
	// The next record begins at the end of the log, and has the body behind its headers and the message's own fields.
	body := make([]byte, 1024)
	body[0] = 'x'
	at := codec.HeaderBytes + codec.MessageAssignedBytes + bytes.Index(encoded(t, string(body)), body)
	end := r.e.node.Log.Appended()
	pad := -at & (codec.Align - 1)
	forged := codec.NewMessageID(r.e.Epoch(), end+uint64(at+pad))
	h := codec.Header{Type: codec.TypeMessage, Position: end + uint64(at+pad), Length: codec.HeaderBytes + codec.MessageAssignedBytes}
	h.Put(body[pad:])
	place := codec.MessagePlace{Topic: 1, Queue: first.Queue, Offset: first.Offset, ID: forged}
	place.Put(body[pad+codec.HeaderBytes:])
	c.sendBodies("jobs", string(body))
	r.commit()
	var raw [codec.HeaderBytes]byte
	if err := r.e.node.Log.ReadAt(raw[:], h.Position); err != nil || codec.ParseHeader(raw[:]).Position != h.Position {
		t.Fatal("the body lies elsewhere")
	}
	if a := c.find(&protocol.FindMessageRequest{MessageID: forged}); a.State != protocol.MessageUnknown {
		t.Fatalf("a body was believed: %+v", a)
	}
}

// TestFindMessageBadInput gets a refusal, or the answer that nothing is known.
func TestFindMessageBadInput(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "x")
	for name, x := range map[string]struct {
		r    protocol.FindMessageRequest
		want protocol.Status
	}{
		"nothing":            {protocol.FindMessageRequest{}, protocol.Invalid},
		"both":               {protocol.FindMessageRequest{MessageID: [16]byte{1}, Topic: "jobs", UniqueKey: []byte("k")}, protocol.Invalid},
		"a key and a handle": {protocol.FindMessageRequest{Handle: 1, Topic: "jobs", UniqueKey: []byte("k")}, protocol.Invalid},
		"no topic":           {protocol.FindMessageRequest{UniqueKey: []byte("k")}, protocol.Invalid},
		"a topic that isn't": {protocol.FindMessageRequest{Topic: "none", UniqueKey: []byte("k")}, protocol.TopicNotFound},
	} {
		if a := c.call(protocol.OpFindMessage, 0, &x.r); a.Status != x.want {
			t.Errorf("%s: %s", name, a.Status)
		}
	}
	for _, position := range []uint64{0, 1, 63, 64, 72, 1 << 20, 1<<63 + 8, 1<<64 - 8} {
		if a := c.find(&protocol.FindMessageRequest{MessageID: codec.NewMessageID(7, position)}); a.State != protocol.MessageUnknown {
			t.Errorf("position %d: %+v", position, a)
		}
	}
	if a := c.find(&protocol.FindMessageRequest{Topic: "jobs", UniqueKey: []byte(strings.Repeat("k", 255))}); a.State != protocol.MessageUnknown {
		t.Errorf("an unknown key: %+v", a)
	}
}

// TestFindCopiedMessage: one whose part of the log was deleted is found while a group needs it, and then no more.
func TestFindCopiedMessage(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	s := c.register("g", "a").Session
	sent := c.sendBodies("jobs", "needed", "settled")
	pop := popRequest(s, "jobs", 2)
	pop.InvisibleMs = 6 * 60 * 60 * 1000
	p := c.pop(pop)
	for i := range p.Rows {
		if c.bodyOf(&p, i) == "settled" {
			c.ack(s, p.Rows[i].Receipt)
		}
	}
	r.fillAndRetire(4)
	c = r.dial()
	if r.copied() == 0 {
		t.Fatal("nothing was copied")
	}
	a := c.find(&protocol.FindMessageRequest{MessageID: sent[0].MessageID})
	if a.State != protocol.MessageQueued || a.Queue != sent[0].Queue || a.Offset != sent[0].Offset || len(a.Groups) != 1 || a.Groups[0].State == protocol.GroupSettled {
		t.Errorf("what a group needs: %+v", a)
	}
	if a := c.find(&protocol.FindMessageRequest{MessageID: sent[1].MessageID}); a.State != protocol.MessageUnknown {
		t.Errorf("what was settled and deleted: %+v", a)
	}
}

func TestASearchFollowsAMessageThatIsCopiedAgain(t *testing.T) {
	disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes = disk, 64<<10 })
	ids := r.copiedJobs()
	r.fill(r.dial(), "old", 2)
	r.restart() // the copies must be read from their file
	c, end := r.dial(), r.e.Log().Appended()

	paused, moved := make(chan struct{}), make(chan struct{})
	resume := sync.OnceFunc(func() { close(moved) })
	defer resume()
	disk.afterRead.Store(new(func() { close(paused); <-moved }))
	request := c.start(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: ids[1]})
	<-paused
	if r.fillAndRetire(4); r.e.Log().First() < end {
		t.Fatal("the first copies were not deleted")
	}
	resume()

	if a := c.wait(request); a.Status != protocol.OK || protocol.MessageState(a.body[0]) != protocol.MessageQueued {
		t.Errorf("FIND_MESSAGE got %s, %q", a.Status, a.body)
	}
}

func TestLookupsDoNotTakeALostIndexEntryForAMissingMessage(t *testing.T) {
	m := newMendRig(t, nil)
	c := m.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	session := c.limited("g", protocol.GroupRules{MaxFailures: 1})
	sent := c.send("jobs", keyed("dead", "x"), keyed("ready", "x"))
	m.sendMany(c, "jobs", 300)
	c.failOnce(session, "jobs", "no")
	m.down()
	m.zeroEntry(0)
	m.zeroEntry(1)
	m.open()
	m.disk.hold.Lock() // delays the repair
	defer m.disk.hold.Unlock()
	c = m.dial()

	for _, r := range []protocol.WaitRequest{{MessageID: sent[1].MessageID}, {Topic: "jobs", UniqueKey: []byte("ready")}} {
		var a protocol.WaitAnswer
		if c.ok(protocol.OpWait, 0, &r, &a); a.State != protocol.JobReady {
			t.Errorf("the wait %+v gets %+v", r, a)
		}
	}
	if a := c.find(&protocol.FindMessageRequest{MessageID: sent[1].MessageID}); a.State != protocol.MessageQueued {
		t.Errorf("FIND_MESSAGE gets %+v", a)
	}
	for code, body := range map[protocol.Opcode]protocol.Body{
		protocol.OpListDead: &protocol.ListDeadRequest{Group: "g", Max: 1},
		protocol.OpPeek:     &protocol.PeekRequest{Topic: "jobs", Max: 1},
	} {
		if got, why := c.refusal(code, body); got != protocol.Unreadable || why.Reason != protocol.ReasonTemporary {
			t.Errorf("%s gets %s with %+v, want UNREADABLE with TEMPORARY", code, got, why)
		}
	}
}

// askPausingAfterReads sends a request, and calls pause after each of its reads until pause returns false.
func (c *conn) askPausingAfterReads(disk *heldFS, code protocol.Opcode, r, a protocol.Body, pause func() bool) protocol.Status {
	paused, resume := make(chan struct{}, 1), make(chan struct{})
	defer close(resume)
	defer disk.afterRead.Store(nil)
	afterRead := func() { paused <- struct{}{}; <-resume }
	disk.afterRead.Store(&afterRead)
	request := c.start(code, 0, r)
	c.r.until("the request is answered", func() bool {
		select {
		case <-paused:
			if pause() {
				disk.afterRead.Store(&afterRead)
			}
			resume <- struct{}{}
		default:
		}
		_, answered := c.peekAnswer(request)
		return answered
	})
	got := c.wait(request)
	if got.Status == protocol.OK && a.Decode(got.body) != nil {
		c.r.t.Fatalf("the answer %q is invalid", got.body)
	}
	return got.Status
}

// farDelay is a delay that outlasts fillAndRetire.
const farDelay = 1000 * time.Hour

// askFunc sends a request and decodes its answer.
type askFunc func(code protocol.Opcode, request, answer protocol.Body) protocol.Status

// withRetentionAfterEachRead runs test once for each read of the request that it passes to ask, and has retention move
// the job after that read. delays has the delay of the job's send, and then that of each reschedule.
func withRetentionAfterEachRead(t *testing.T, delays []time.Duration, test func(*testing.T, protocol.SendResult, askFunc)) {
	for read, moved := 1, true; moved; read++ {
		moved = false
		t.Run(fmt.Sprintf("delays %v, read %d", delays, read), func(t *testing.T) {
			disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
			r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes = disk, 64<<10 })
			c, session := r.keyed(protocol.GroupRules{InvisibleMs: 3_600_000})
			message := keyed("k", "x")
			if delays[0] > 0 {
				message = after(delays[0], "x")
			}
			sent := c.send("jobs", message)[0]
			for _, delay := range delays[1:] {
				sent.Handle = c.reschedule("jobs", refOf(sent), delay).Handle
			}
			c.send("other", after(1500*time.Millisecond, "its delivery is a second record to search"))
			r.commit()
			r.advance(1250 * time.Millisecond)
			if r.advance(time.Second); delays[len(delays)-1] < farDelay {
				c.take(session, 1)
			}
			r.fill(c, "old", 2)
			r.restart() // the records must be read from their file

			reads := 0
			test(t, sent, func(code protocol.Opcode, request, answer protocol.Body) protocol.Status {
				return r.dial().askPausingAfterReads(disk, code, request, answer, func() bool {
					if reads++; reads == read {
						r.fillAndRetire(4)
						moved = true
					}
					return !moved
				})
			})
			if reads == 0 {
				t.Error("the request has read nothing")
			}
		})
	}
}

func TestAWaitFindsItsJobWheneverRetentionMovesIt(t *testing.T) {
	t.Parallel()
	for _, delays := range [][]time.Duration{{0}, {farDelay}, {time.Second}, {time.Hour, farDelay}, {time.Hour, time.Second}} {
		withRetentionAfterEachRead(t, delays, func(t *testing.T, sent protocol.SendResult, ask askFunc) {
			var a protocol.WaitAnswer
			status := ask(protocol.OpWait, &protocol.WaitRequest{MessageID: sent.MessageID, Topic: "jobs"}, &a)
			if a.MessageID != sent.MessageID || a.State == protocol.JobEnded {
				t.Errorf("the wait gets %s, %+v", status, a)
			}
		})
	}
}

func TestARecallFindsItsMessageWheneverRetentionMovesIt(t *testing.T) {
	t.Parallel()
	for _, delays := range [][]time.Duration{{farDelay}, {time.Hour, farDelay}} {
		withRetentionAfterEachRead(t, delays, func(t *testing.T, sent protocol.SendResult, ask askFunc) {
			var a protocol.DelayAnswer
			status := ask(protocol.OpRecall, &protocol.RecallRequest{Topic: "jobs", Entries: []protocol.DelayRef{refOf(sent)}}, &a)
			if status != protocol.OK || a.Results[0].Status != protocol.OK {
				t.Errorf("the recall gets %s, %+v", status, a)
			}
		})
	}
}

func TestARecallNeverReportsADeliveredMessageAsRecalled(t *testing.T) {
	t.Parallel()
	withRetentionAfterEachRead(t, []time.Duration{time.Second}, func(t *testing.T, sent protocol.SendResult, ask askFunc) {
		var a protocol.DelayAnswer
		status := ask(protocol.OpRecall, &protocol.RecallRequest{Topic: "jobs", Entries: []protocol.DelayRef{refOf(sent)}}, &a)
		if status != protocol.OK || a.Results[0].Status == protocol.OK || a.Results[0].Status == protocol.NotPending {
			t.Errorf("the recall gets %s, %+v", status, a)
		}
	})
}

func TestAJobThatKeepsMovingDuringASearchIsNotReportedAsCancelled(t *testing.T) {
	disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes, o.RingBytes = disk, 64<<10, 256<<10 })
	c, delay := r.dial(), time.Hour
	sent := c.send("jobs", after(delay, "x"))[0]
	move := func() bool {
		delay += time.Hour
		sent.Handle = c.reschedule("jobs", refOf(sent), delay).Handle
		r.fill(c, "old", 5) // the new record leaves the log's buffer
		return true
	}
	move()
	var a protocol.WaitAnswer
	status := r.dial().askPausingAfterReads(disk, protocol.OpWait, &protocol.WaitRequest{MessageID: sent.MessageID}, &a, move)
	if status != protocol.Unreadable {
		t.Errorf("the wait gets %s, %+v, want UNREADABLE", status, a)
	}
	if a := c.inspectJob(sent.MessageID); a.State != protocol.JobDelayed {
		t.Errorf("after its last move, the job is %+v", a)
	}
}

func TestAWaitFollowsADelayedJobThatMovesAfterTheIndexWasRead(t *testing.T) {
	disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes = disk, 64<<10 })
	id := jobsOnDisk["delayed and copied"](r)
	if err := r.e.Close(); err != nil { // this writes the index to a file
		t.Fatal(err)
	}
	r.open()
	end := r.e.Log().Appended()
	var a protocol.WaitAnswer
	status := r.dial().askPausingAfterReads(disk, protocol.OpWait, &protocol.WaitRequest{MessageID: id}, &a, func() bool {
		r.fillAndRetire(4)
		return false
	})
	if r.e.Log().First() < end {
		t.Fatal("the job's record was not deleted")
	}
	if a.State != protocol.JobDelayed {
		t.Errorf("the wait gets %s, %+v", status, a)
	}
}

func TestARecallDoesNotTakeAnUnreadableIndexForAnEndedMessage(t *testing.T) {
	disk := &blindFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.Internal.Verify = disk, false })
	c := r.dial()
	sent := c.send("jobs", after(time.Hour, "x"))[0]
	sent.Handle = c.reschedule("jobs", refOf(sent), farDelay).Handle
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	r.open()
	disk.blind.Store(true)
	for range 2 { // the second recall meets an index that awaits its repair
		if got := r.dial().recall("jobs", refOf(sent))[0].Status; got != protocol.Unreadable {
			t.Errorf("the recall gets %s, want UNREADABLE", got)
		}
	}
}
