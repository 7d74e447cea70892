package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A data directory of format version 3 opens whole, with dead letters, attempts and checkpoints.
func TestDirectoryOfVersion3(t *testing.T) {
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
