package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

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

// TestAKeyThatExpiredIsItsNewMessages: a message is recalled whose key has expired and stands for another one.
func TestAKeyThatExpiredIsItsNewMessages(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1, UniqueKeyMs: 60_000}, nil)
	m := after(time.Hour, "a")
	m.UniqueKey = "order 9"
	first := c.send("jobs", m)[0]
	r.advance(2 * time.Minute)
	second := c.send("jobs", m)[0]
	if second.MessageID == first.MessageID {
		t.Fatal("the key has not expired")
	}
	if res := c.recall("jobs", refOf(first))[0]; res.Status != protocol.OK {
		t.Fatalf("%+v", res)
	}
	if res := c.send("jobs", m)[0]; res.MessageID != second.MessageID {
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

// TestAListHasEachMessageOnce: a kill leaves entries in the index that the replay of the log adds again.
func TestAListHasEachMessageOnce(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.send("jobs", after(time.Hour, "a"))
	r.commit()
	r.take()
	c.send("jobs", after(time.Hour, "b"), after(time.Hour, "c"))
	r.commit()
	if err := r.e.node.Delays.Index.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.restart()
	c = r.dial()
	var a protocol.ListDelayedAnswer
	c.ok(protocol.OpListDelayed, 0, &protocol.ListDelayedRequest{Topic: "jobs", Max: 100}, &a)
	if a.Pending != 3 || len(a.Rows) != 3 {
		t.Errorf("%d are pending, %d are listed", a.Pending, len(a.Rows))
	}
}

// TestAFullStoreRefusesRecalls: what is kept free for acks is not for them. The message stays pending.
func TestAFullStoreRefusesRecalls(t *testing.T) {
	disk := newSmallDisk(noReserve{mmaplog.OS}, 1<<30, 1<<30)
	r := newRig(t, func(o *Options) { o.FS, o.Watermark = disk, 90 })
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

// TestManyOfOneMoment: of a thousand messages that are due at one moment some are recalled, moved ones among them. What became of each is told in one request.
func TestManyOfOneMoment(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	when := r.clock.wall.Add(time.Hour)
	var messages []codec.Message
	for range 1000 {
		messages = append(messages, at(when, "x"))
	}
	var refs []protocol.DelayRef
	for i, res := range c.send("jobs", messages...) {
		refs = append(refs, refOf(res))
		if i%10 == 0 { // to the same moment: the handle stays, the place does not
			var a protocol.DelayAnswer
			c.ok(protocol.OpReschedule, 0, &protocol.RescheduleRequest{Topic: "jobs", Entries: []protocol.RescheduleEntry{
				{Handle: res.Handle, MessageID: res.MessageID, Calendar: true, DeliverAt: uint64(when.UnixMilli())},
			}}, &a)
			if a.Results[0].Status != protocol.OK || a.Results[0].Handle != res.Handle {
				t.Fatalf("%+v", a.Results[0])
			}
		}
	}
	all := func(want func(i int) protocol.Status) {
		t.Helper()
		for i, res := range c.recall("jobs", refs...) {
			if res.Status != want(i) {
				t.Fatalf("message %d: %+v, want %s", i, res, want(i))
			}
		}
	}
	var odd []protocol.DelayRef
	for i := range refs {
		if i%5 == 0 {
			odd = append(odd, refs[i])
		}
	}
	for i, res := range c.recall("jobs", odd...) {
		if res.Status != protocol.OK {
			t.Fatalf("message %d: %+v", 5*i, res)
		}
	}
	r.clock.addMono(time.Hour)
	r.clock.setWall(when)
	r.advance(time.Second)
	all(func(i int) protocol.Status {
		if i%5 == 0 {
			return protocol.NotPending
		}
		return protocol.AlreadyDelivered
	})
}
