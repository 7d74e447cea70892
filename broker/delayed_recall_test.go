package broker

import (
	"bytes"
	"math"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestRecall: what is pending is taken back, once; whoever comes too late is told when and where it became visible.
func TestRecall(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	sent := c.send("jobs", after(time.Second, "a"), after(2*time.Second, "b"), after(3*time.Second, "c"))
	c.send("other", after(time.Hour, "x"))
	if res := c.recall("jobs", refOf(sent[1]))[0]; res.Status != protocol.OK {
		t.Fatalf("%+v", res)
	}
	r.advance(2500 * time.Millisecond)
	r.want(c.bodies("jobs"), "a")
	unknown := refOf(sent[2])
	unknown.MessageID[9]++
	wrong := refOf(sent[2])
	wrong.Handle++
	results := c.recall("jobs", refOf(sent[0]), refOf(sent[1]), unknown, wrong)
	want := []protocol.Status{protocol.AlreadyDelivered, protocol.NotPending, protocol.HandleNotFound, protocol.NotPending}
	for i, res := range results {
		if res.Status != want[i] {
			t.Errorf("entry %d: %+v, want %s", i, res, want[i])
		}
	}
	if res := results[0]; res.Queue != sent[0].Queue || res.Offset != 0 || time.UnixMilli(int64(res.AtMs)).Sub(r.clock.wall) < -1500*time.Millisecond {
		t.Errorf("delivered: %+v", res)
	}
	if res := c.recall("other", refOf(sent[2]))[0]; res.Status != protocol.Invalid {
		t.Errorf("of another topic: %+v", res)
	}
	if status, _ := c.refused(protocol.OpRecall, 0, &protocol.RecallRequest{Topic: "none", Entries: []protocol.DelayRef{refOf(sent[2])}}); status != protocol.TopicNotFound {
		t.Errorf("of no topic: %s", status)
	}
	// After a restart all of it is still so.
	r.restart()
	c = r.dial()
	for i, res := range c.recall("jobs", refOf(sent[0]), refOf(sent[1])) {
		if res.Status != want[i] {
			t.Errorf("after a restart: entry %d: %+v, want %s", i, res, want[i])
		}
	}
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "c")
	if n := c.stat("delay_pending"); n != 1 {
		t.Errorf("%d are pending", n)
	}
}

// TestReschedule: the message keeps its id and its place; the old handle is void.
func TestReschedule(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	sent := c.send("jobs", after(time.Second, "a"), after(time.Hour, "b"))
	moved := c.reschedule("jobs", refOf(sent[0]), time.Minute)
	if moved.Status != protocol.OK || moved.Handle == sent[0].Handle || moved.Queue != sent[0].Queue {
		t.Fatalf("%+v", moved)
	}
	soon := c.reschedule("jobs", refOf(sent[1]), 0)
	r.advance(250 * time.Millisecond)
	r.want(c.bodies("jobs"), "b")
	r.advance(30 * time.Second)
	r.want(c.bodies("jobs"))
	if res := c.recall("jobs", refOf(sent[0]))[0]; res.Status != protocol.NotPending {
		t.Errorf("the old handle: %+v", res)
	}
	r.restart()
	c = r.dial()
	again := protocol.DelayRef{Handle: moved.Handle, MessageID: sent[0].MessageID}
	later := c.reschedule("jobs", again, time.Minute)
	if later.Status != protocol.OK {
		t.Fatalf("%+v", later)
	}
	if res := c.reschedule("jobs", protocol.DelayRef{Handle: later.Handle, MessageID: sent[0].MessageID}, 400*24*time.Hour); res.Status != protocol.Invalid {
		t.Errorf("too far ahead: %+v", res)
	}
	r.advance(59 * time.Second)
	r.want(c.bodies("jobs"))
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "a")
	if res := c.recall("jobs", protocol.DelayRef{Handle: soon.Handle, MessageID: sent[1].MessageID})[0]; res.Status != protocol.AlreadyDelivered {
		t.Errorf("delivered under its new handle: %+v", res)
	}
}

// TestTheUniqueKeyOfARecalledMessageIsFree: a message is taken back and sent anew under its key: it is stored, and comes. Its producer's number is no more free than
// before, and the key of another message that has it by now stays.
func TestTheUniqueKeyOfARecalledMessageIsFree(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	keyed := func(body string) codec.Message {
		m := after(time.Hour, body)
		m.UniqueKey, m.ProducerID, m.Sequence = "order 9", 7, uint64(len(body))
		return m
	}
	first := c.send("jobs", keyed("1"))[0]
	moved := c.reschedule("jobs", refOf(first), 2*time.Hour) // the copy has the key, too
	if res := c.recall("jobs", protocol.DelayRef{Handle: moved.Handle, MessageID: first.MessageID})[0]; res.Status != protocol.OK {
		t.Fatalf("%+v", res)
	}
	if res := c.send("jobs", keyed("1"))[0]; res != first {
		t.Errorf("the same send again: %+v, first %+v", res, first)
	}
	second := c.send("jobs", keyed("22"))[0]
	if second.MessageID == first.MessageID || second.Handle == 0 {
		t.Fatalf("sent anew: %+v", second)
	}
	r.restart()
	c = r.dial()
	if res := c.recall("jobs", refOf(first))[0]; res.Status != protocol.NotPending {
		t.Errorf("the first again: %+v", res)
	}
	if res := c.send("jobs", keyed("333"))[0]; res.MessageID != second.MessageID {
		t.Errorf("the key is free although its message is pending: %+v", res)
	}
	r.clock.addMono(2 * time.Hour)
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "22")
}

// A delayed job keeps its key beyond the window, until it is recalled.
func TestARecallFreesAKeyThatHasOutlastedItsWindow(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1, UniqueKeyMs: 60_000}, nil)
	m := after(time.Hour, "a")
	m.UniqueKey = "order 9"
	first := c.send("jobs", m)[0]
	r.advance(2 * time.Minute)
	if res := c.send("jobs", m)[0]; res.MessageID != first.MessageID {
		t.Fatal("the key has expired before its job")
	}
	if res := c.recall("jobs", refOf(first))[0]; res.Status != protocol.OK {
		t.Fatalf("%+v", res)
	}
	second := c.send("jobs", m)[0]
	if res := c.send("jobs", m)[0]; second.MessageID == first.MessageID || res.MessageID != second.MessageID {
		t.Errorf("sent again: %+v, want %+v", res, second)
	}
}

// TestWhatBecameOfAMessageIsToldWhateverFiredSince: a message is delivered; later, with others of its second, one that was moved to a time long past.
func TestWhatBecameOfAMessageIsToldWhateverFiredSince(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	w := r.clock.wall
	sent := c.send("jobs", at(w.Add(1100*time.Millisecond), "first"), at(w.Add(time.Hour), "moved"), at(w.Add(1900*time.Millisecond), "last"))
	r.advance(1250 * time.Millisecond)
	var a protocol.DelayAnswer
	ref := refOf(sent[1])
	c.ok(protocol.OpReschedule, 0, &protocol.RescheduleRequest{Topic: "jobs", Entries: []protocol.RescheduleEntry{
		{Handle: ref.Handle, MessageID: ref.MessageID, Calendar: true, DeliverAt: 1000},
	}}, &a)
	if due := time.UnixMilli(int64(a.Results[0].AtMs)); !due.Equal(r.clock.wall) {
		t.Errorf("moved to the past, it is due at %v, now is %v", due, r.clock.wall)
	}
	r.advance(time.Second)
	if ms := c.stat("delay_error_max_ms"); ms > 250 {
		t.Errorf("a message was late by %d ms", ms)
	}
	// The wall clock is set back, something fires then, and the second comes again.
	r.clock.setWall(w)
	c.send("jobs", at(w.Add(500*time.Millisecond), "between"), at(w.Add(1500*time.Millisecond), "again"))
	r.advance(2 * time.Second)
	for i, res := range c.recall("jobs", refOf(sent[0]), refOf(sent[2])) {
		if res.Status != protocol.AlreadyDelivered {
			t.Errorf("delivered message %d: %+v", i, res)
		}
	}
}

// TestAFullStoreRefusesRecalls: what is kept free for acks is not for them. The message stays pending.
func TestAFullStoreRefusesRecalls(t *testing.T) {
	disk := newSmallDisk(noReserve{unsyncedFS{mmaplog.OS}}, 1<<30, 1<<30)
	r := newRig(t, func(o *Options) { o.Internal.FS, o.Watermark = disk, 90 })
	c := r.dial()
	sent := c.send("jobs", after(time.Second, "a"))[0]
	disk.free.Store(0)
	r.e.node.CheckDisk()
	if res := c.recall("jobs", refOf(sent))[0]; res.Status != protocol.StoreFull {
		t.Errorf("%+v", res)
	}
	disk.free.Store(1 << 30)
	r.e.node.CheckDisk()
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "a")
}

// TestARecordInsideABodyIsNoMessage: a sender of one topic puts a DELAYED record with the number of another topic's message into a body, and names it in
// RECALL and RESCHEDULE. The other message stays as it is; and so does the broker, whatever else the record says.
func TestARecordInsideABodyIsNoMessage(t *testing.T) {
	t.Parallel()
	for what, forge := range map[string]func(*codec.DelayedPlace){
		"as it could be":          func(*codec.DelayedPlace) {},
		"of a kind that is none":  func(p *codec.DelayedPlace) { p.Kind = 3 },
		"due before all time":     func(p *codec.DelayedPlace) { p.DueMs = math.MinInt64 },
		"due at the end of time":  func(p *codec.DelayedPlace) { p.DueMs = math.MaxInt64 },
		"of a topic that is none": func(p *codec.DelayedPlace) { p.Topic = 99 },
	} {
		t.Run(what, func(t *testing.T) { recordInsideABody(t, forge) })
	}
}

func recordInsideABody(t *testing.T, forge func(*codec.DelayedPlace)) {
	r := newRig(t, nil)
	c := r.dial()
	victim := c.send("victim", after(time.Hour, "precious"))[0]
	own := c.send("jobs", after(2*time.Hour, "mine"))[0]
	r.commit()
	theirs := r.placeOf(codec.MessageID(victim.MessageID))
	mine := r.placeOf(codec.MessageID(own.MessageID))

	// Where a body begins in its record, of which the place is known beforehand.
	marker := bytes.Repeat([]byte("marker--"), 64)
	probe := codec.MessageID(c.send("jobs", codec.Message{Body: marker})[0].MessageID)
	_, position := probe.Birth()
	raw := make([]byte, 1024)
	if err := r.e.node.Log.ReadAt(raw[:r.e.node.Log.Appended()-position], position); err != nil {
		t.Fatal(err)
	}
	begin := uint64(bytes.Index(raw, marker))
	pad := -begin % codec.Align
	next := r.e.node.Log.Appended()

	epoch, _ := probe.Birth()
	place := mine
	place.Number, place.ID = theirs.Number, codec.NewMessageID(epoch, next+begin+pad)
	forge(&place)
	forged := make([]byte, codec.HeaderBytes+codec.DelayedAssignedBytes+16)
	place.Put(forged[codec.HeaderBytes:])
	h := codec.Header{Type: codec.TypeDelayed, Epoch: epoch, Position: next + begin + pad, WallMs: r.clock.wall.UnixMilli()}
	codec.Seal(forged, &h, codec.DelayedAssignedBytes, codec.Checksum(0, forged[codec.HeaderBytes+codec.DelayedAssignedBytes:]))
	body := append(make([]byte, pad), forged...)
	sent := codec.MessageID(c.send("jobs", codec.Message{Body: append(body, make([]byte, len(marker)-len(body))...)})[0].MessageID)
	r.commit()
	if _, at := sent.Birth(); at != next {
		t.Fatalf("the message lies at %d, not at %d", at, next)
	}
	if at := r.placeOf(place.ID); at != place {
		t.Fatalf("the record in the body is not what was meant: %+v", at)
	}

	ref := protocol.DelayRef{Handle: uint64(place.Handle()), MessageID: place.ID}
	if res := c.recall("jobs", ref)[0]; res.Status == protocol.OK {
		t.Errorf("RECALL: %+v", res)
	}
	var a protocol.DelayAnswer
	c.ok(protocol.OpReschedule, 0, &protocol.RescheduleRequest{Topic: "jobs", Entries: []protocol.RescheduleEntry{{Handle: ref.Handle, MessageID: ref.MessageID, DeliverAt: 1}}}, &a)
	if res := a.Results[0]; res.Status == protocol.OK {
		t.Errorf("RESCHEDULE: %+v", res)
	}
	if err := r.e.Err(); err != nil {
		t.Fatal(err)
	}
	r.restart()
	c = r.dial()
	r.clock.addMono(time.Hour)
	r.advance(time.Second)
	r.want(c.bodies("victim"), "precious")
}
