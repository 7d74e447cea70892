package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A data directory of format version 6 opens whole, with the owners of queues and the offsets that they have committed.
func TestDirectoryOfVersion6(t *testing.T) {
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
