package broker

import (
	"bytes"
	"math"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/state/outcomes"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// keepResults sets the rule keep-results of the group g.
func (c *conn) keepResults(d time.Duration) {
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{KeepResultsMs: uint64(d.Milliseconds())}}, nil)
}

// wantResultsInLog checks how many results retention has to keep, and that they belong to the group g.
func (r *rig) wantResultsInLog(want int) {
	r.t.Helper()
	var got, others int
	r.e.node.Hold(func(tx *journal.Tx) {
		g, _ := tx.State.Sessions.GroupNamed("g")
		tx.State.Leases.Results.EachBetween(0, math.MaxUint64, r.e.node.NowMs(), 0, math.MaxInt, func(x outcomes.PlacedResult) {
			if got++; x.Group != g.ID {
				others++
			}
		})
	})
	if got != want || others > 0 {
		r.t.Errorf("retention has to keep %d results, %d of them of other groups, want %d", got, others, want)
	}
}

func TestAShorterTimeAppliesToStoredResultsAndALongerOneBringsNoneBack(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(3)
	for i, result := range []string{"oldest", "older", "newest"} {
		r.advance(2 * time.Second)
		c.finishWith(s, held[i], result)
	}
	r.wantResultsInLog(3)

	c.keepResults(3 * time.Second)
	r.wantResultsInLog(2)
	c.wantResult(ids[0], protocol.ResultNone, "")
	r.commit()
	r.take()
	r.restart()
	c = r.dial()
	c.wantResult(ids[1], protocol.ResultStored, "older")
	r.advance(1500 * time.Millisecond)
	r.wantResultsInLog(1)

	c.keepResults(48 * time.Hour)
	r.restart()
	r.advance(47 * time.Hour)
	c = r.dial()
	r.wantResultsInLog(1)
	c.wantResult(ids[1], protocol.ResultNone, "")
	c.wantResult(ids[2], protocol.ResultStored, "newest")
}

func TestAWaitingSenderGetsAResultThatExpiresBeforeItReads(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(1)
	c.keepResults(time.Second)
	waiting := c.parkWaits(ids[0], 1, c)[0]
	c.finishWith(s, held[0], "the answer")
	r.advance(2 * time.Second)
	if a := c.wait(waiting); !bytes.HasSuffix(a.body, []byte("the answer")) {
		t.Errorf("the wait: %s, %q", a.Status, a.body)
	}
	c.wantResult(ids[0], protocol.ResultNone, "")
}

func TestResultsCanBeKeptShorterOnAFullDisk(t *testing.T) {
	t.Parallel()
	_, c, _, _ := onFullDisk(t, 1, 1)
	longer := &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{KeepResultsMs: protocol.DefaultKeepResultsMs}}
	status := protocol.OK
	for status == protocol.OK {
		longer.Rules.KeepResultsMs++
		status = c.call(protocol.OpUpdateGroup, 0, longer).Status
	}
	if status != protocol.StoreFull {
		t.Fatalf("the updates that fill the log end with %s", status)
	}
	c.keepResults(time.Hour)
}
