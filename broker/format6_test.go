package broker

import (
	"flag"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

var writeVersion6 = flag.Bool("write-version6", false, "write testdata/version6.tar.gz")

// putVersion6 writes what testdata/version6.tar.gz holds. It is never run again for a released format.
func putVersion6(t *testing.T) {
	r := newRig(t, func(o *Options) {
		o.SegmentBytes = 64 << 10
		o.Clock.(*testClock).wall = christmas
	})
	c := r.assigned(3, protocol.GroupRules{MoveMs: 60_000, SessionTimeoutMs: 120_000, StalledMs: 5000, OnStalled: protocol.OnStalledRelease})
	for q := range uint16(3) {
		c.sendTo(q, "a", "b", "c")
	}
	a := c.register("g", "a").Session
	own := c.join(a).Own
	c.commitTo(a, protocol.QueueOffset{Queue: 1, Claim: own[1].Claim, Offset: 2})
	r.commit()
	if err := r.e.Close(); err != nil { // with a snapshot
		t.Fatal(err)
	}
	r.open()
	c = r.dial()
	b := c.register("g", "b").Session
	c.join(b)
	c.ok(protocol.OpGiveUpQueues, 0, &protocol.GiveUpQueuesRequest{Session: a, Topic: "jobs", Queues: []protocol.ClaimedQueue{{Queue: 2, Claim: own[2].Claim}}}, nil)
	c.commitTo(a, protocol.QueueOffset{Queue: 0, Claim: own[0].Claim, Offset: 1})
	r.commit()
	r.e.Abort()
	pack(t, "version6.tar.gz", r.o.Dir)
	r.e = nil
}

// A data directory of format version 6 opens whole, with the owners of queues and the offsets that they have committed.
func TestDirectoryOfVersion6(t *testing.T) {
	if *writeVersion6 {
		putVersion6(t)
	}
	r := newRig(t, func(o *Options) {
		unpack(t, "version6.tar.gz", o.Dir)
		o.Clock.(*testClock).wall = christmas.Add(time.Second)
	})
	c := r.dial()
	var group protocol.ShowGroupAnswer
	c.hello(protocol.Features)
	c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: "g"}, &group)
	if x := group.Rules; !x.Assigned || x.MoveMs != 60_000 || x.StalledMs != 5000 || x.OnStalled != protocol.OnStalledRelease {
		t.Errorf("%+v", x)
	}
	var offsets protocol.QueryOffsetAnswer
	c.ok(protocol.OpQueryOffset, 0, &protocol.QueryOffsetRequest{Group: "g", Topic: "jobs"}, &offsets)
	if len(offsets.Members) != 2 || offsets.Members[0].ConsumerID != "a" || offsets.Members[1].ConsumerID != "b" {
		t.Fatalf("%+v", offsets)
	}
	a, b := offsets.Members[0].Session, offsets.Members[1].Session
	for q, want := range []struct{ committed, owner uint64 }{{1, a}, {2, a}, {0, b}} {
		if got := offsets.Queues[q]; got.Committed != want.committed || got.End != 3 || got.Session != want.owner {
			t.Errorf("queue %d: %+v, want %+v", q, got, want)
		}
	}
	queue := c.join(a).Own[1]
	_, got := c.pulled(c.call(protocol.OpPull, 0, pullOf(a, queue)))
	r.want(got, "c")
}

// The last release of format version 6 wrote this archive with putMixed. It has the records of expiries, lost sessions,
// delayed messages and retention that the other archives lack.
func TestMixedDirectoryOfVersion6(t *testing.T) { checkMixed(t, "version6-mixed.tar.gz", 6) }
