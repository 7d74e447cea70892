package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/protocol"
)

// christmas is the wall time at which the directory of version 2 was written, by a clock that was two hours ahead of it
// at first.
var christmas = time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)

// A data directory of format version 2 opens whole. In it, of four orders, number 0 was acked, 1 had failed, 2
// was leased, and 3 had been given back unseen, before the snapshot and behind it, like a late one. The clock was put
// right by two hours after the sends. version2a is from before there were GROUP_RULES records.
func TestDirectoryOfVersion2(t *testing.T) {
	for _, archive := range []string{"version2.tar.gz", "version2a.tar.gz"} {
		t.Run(archive, func(t *testing.T) { checkVersion2(t, archive) })
	}
	r := newRig(t, func(o *Options) { unpack(t, "version2.tar.gz", o.Dir) })
	if g := r.groupRules("limits"); g.Limits != (heartbeat.Limits{Failures: 25}) || g.PauseMs != protocol.PauseForever {
		t.Errorf("the rules of a group are %+v", g)
	}
}

func checkVersion2(t *testing.T, archive string) {
	r := newRig(t, func(o *Options) {
		unpack(t, archive, o.Dir)
		o.Clock.(*testClock).wall = christmas.Add(10 * time.Minute)
	})
	c := r.dial()
	if known := r.e.node.State.Clocks; known == nil || known.AheadMs != -(2*time.Hour).Milliseconds() {
		t.Errorf("of the clocks it knows %+v", known)
	}
	if res := c.send("orders", keyed("key", "order 0"))[0]; res.Offset != 0 {
		t.Errorf("the unique key is forgotten: %+v", res)
	}
	s := c.register("billing", "another").Session
	r.beatFor(c, s, 30*time.Second) // the session of the former holder ends, and with it its lease
	got := map[string]protocol.LeaseRow{}
	take := func() {
		r.commit()
		p := c.pop(popRequest(s, "orders", 100))
		for i := range p.Rows {
			got[c.bodyOf(&p, i)] = p.Rows[i]
			if h, _, _, err := codec.ReadRecord(p.Record(i)); err != nil || h.Born() < christmas.UnixMilli() || h.Born() > r.clock.wall.UnixMilli() {
				t.Errorf("%s was born at %v: %v", c.bodyOf(&p, i), time.UnixMilli(h.Born()).UTC(), err)
			}
		}
		if len(p.Rows) > 0 {
			c.ack(s, receipts(&p)...)
		}
	}
	take()
	if len(got) != 4 || got["order 1"].Failures != 1 || got["order 1"].Attempt != 2 || got["order 2"].SessionLosses != 1 ||
		got["order 3"].Attempt != 1 || got["late"].Attempt != 1 {
		t.Errorf("at first it gives %+v", got)
	}
	r.beatFor(c, s, 48*time.Minute)
	if take(); len(got) != 4 {
		t.Errorf("too early: %+v", got)
	}
	r.beatFor(c, s, 2*time.Minute)
	if take(); len(got) != 5 || got["in an hour"].Attempt != 1 {
		t.Errorf("after an hour it gives %+v", got)
	}
	r.clock.setWall(christmas.Add(12 * time.Hour))
	r.beatFor(c, s, 5*time.Second)
	if take(); len(got) != 6 || got["on the 25th"].Attempt != 1 {
		t.Errorf("on the 25th it gives %+v", got)
	}
}
