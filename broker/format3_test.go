package broker

import (
	"flag"
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

var writeVersion3 = flag.Bool("write-version3", false, "write testdata/version3.tar.gz")

// putVersion3 writes what testdata/version3.tar.gz holds. It is never run again for a released format.
func putVersion3(t *testing.T) {
	r := newRig(t, func(o *Options) {
		o.SegmentBytes = 64 << 10
		o.Clock.(*testClock).wall = christmas
	})
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "orders", Queues: 1}, nil)
	session := c.limited("billing", protocol.GroupRules{MaxFailures: 2})
	var sent []protocol.SendResult
	for i := range 8 {
		sent = append(sent, c.sendBodies("orders", fmt.Sprintf("order %d", i))...)
	}
	worth := codec.Message{Body: []byte("order 8"), Properties: []codec.Property{{Name: codec.PropertyStartWithin, Value: "1"}}}
	c.send("orders", worth)
	r.commit()
	r.advance(time.Second)
	half := func() { // what the directory has behind its snapshot, too
		for range 2 {
			c.failOnce(session, "orders", "card declined")
		}
		p := c.pop(popRequest(session, "orders", 1))
		var saved protocol.AckAnswer
		c.ok(protocol.OpCheckpoint, 0, &protocol.CheckpointRequest{Session: session, Receipt: p.Rows[0].Receipt, Data: []byte("page 7")}, &saved)
		c.change(session, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, InvisibleMs: 3_600_000, Reason: "no route"})
		p = c.pop(popRequest(session, "orders", 1))
		c.change(session, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseReject, Reason: "no such customer"})
		r.e.leader().CopyDeadLetters()
		r.commit()
	}
	half()
	c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: sent[7].MessageID}, nil)
	r.commit()
	if err := r.e.Close(); err != nil { // with a snapshot
		t.Fatal(err)
	}
	r.open()
	c = r.dial()
	half()
	p := c.pop(popRequest(session, "orders", 10)) // the last one of which is too late
	c.ack(session, receipts(&p)...)
	d := c.dead(protocol.ListDeadRequest{Group: "billing"})
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "billing", Topic: "orders", Entries: []protocol.DeadRef{{Offset: d[0].Offset, Token: d[0].Token}}}, nil)
	c.ok(protocol.OpDropDead, 0, &protocol.DeadRequest{Group: "billing", Topic: "orders", Entries: []protocol.DeadRef{{Offset: d[1].Offset, Token: d[1].Token}}}, nil)
	courier := c.register("couriers", "c").Session
	c.pop(popRequest(courier, "orders", 1))
	c.ok(protocol.OpChangeLease, 0, &protocol.ChangeLeaseRequest{Group: "couriers", Topic: "orders", ExtendMs: 3_600_000, Beyond: true}, nil)
	r.commit()
	r.e.Abort()
	pack(t, "version3.tar.gz", r.o.Dir)
	r.e = nil
}

// A data directory of format version 3 opens whole, with dead letters, attempts and checkpoints.
func TestDirectoryOfVersion3(t *testing.T) {
	if *writeVersion3 {
		putVersion3(t)
	}
	r := newRig(t, func(o *Options) {
		unpack(t, "version3.tar.gz", o.Dir)
		o.Clock.(*testClock).wall = christmas.Add(10 * time.Minute)
	})
	c := r.dial()
	var got []string
	for _, d := range c.dead(protocol.ListDeadRequest{Group: "billing"}) {
		a := c.attempts("billing", "orders", protocol.SendResult{Offset: d.Offset})
		got = append(got, fmt.Sprintf("%d: %d %q, %d attempts", d.Offset, d.End, d.Error, len(a.Attempts)))
	}
	if want := []string{
		`3: 1 "card declined", 2 attempts`, `5: 2 "no such customer", 1 attempts`, `8: 5 "", 1 attempts`,
	}; fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("dead letters\n%q, want\n%q", got, want)
	}
	for offset, want := range map[uint64]string{1: "page 7", 4: "page 7", 6: ""} {
		if a := c.attempts("billing", "orders", protocol.SendResult{Offset: offset}); string(a.Checkpoint) != want {
			t.Errorf("offset %d has the checkpoint %q", offset, a.Checkpoint)
		}
	}
	p := c.pop(popRequest(c.register("billing", "another").Session, "orders", 10))
	if len(p.Rows) != 1 || c.bodyOf(&p, 0) != "order 0" || p.Rows[0].Attempt != 1 {
		t.Errorf("the one that was retried: %+v", p.Rows)
	}
	if l := c.leases(protocol.ListLeasesRequest{Group: "couriers", Max: 10}); len(l) != 1 || l[0].LeftMs < 3_600_000 {
		t.Errorf("the extended lease: %+v", l)
	}
	if p := c.pop(popRequest(c.register("auditors", "a").Session, "%DLQ%billing", 10)); len(p.Rows) != 4 {
		t.Errorf("%d copies of dead letters", len(p.Rows))
	}
}
