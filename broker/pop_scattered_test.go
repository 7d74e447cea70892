package broker

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/mmaplog"
)

const scatteredQueues, jobsPerQueue = 8, 32

// newScatteredBacklog returns a broker whose jobs alternate among the queues, and have left the log's buffer. It also
// returns the positions of the jobs, which all lie in the first segment.
func newScatteredBacklog(t *testing.T) (r *rig, disk *sickFS, positions []int64) {
	r, disk = newSickRig(t, nil)
	c := r.dial()
	c.createTopic("jobs", scatteredQueues)
	for i := range scatteredQueues * jobsPerQueue {
		positions = append(positions, positionOf(c.sendBodies("jobs", fmt.Sprint(i))[0]))
	}
	r.leaveOnDisk()
	return r, disk, positions
}

func bodiesOfQueue(queue int) (bodies []string) {
	for i := range jobsPerQueue {
		bodies = append(bodies, fmt.Sprint(i*scatteredQueues+queue))
	}
	return bodies
}

func (c *conn) popQueue(session uint64) []string {
	return c.bodiesOf(c.pop(popRequest(session, "jobs", jobsPerQueue)))
}

func TestSinglySentBacklogIsReadOnceForAllQueues(t *testing.T) {
	r, disk, _ := newScatteredBacklog(t)
	c := r.dial()
	s := c.register("g", "a").Session
	var bytesRead atomic.Uint64
	disk.set(func(from, to uint64) error { bytesRead.Add(to - from); return nil })
	for queue := range scatteredQueues {
		r.want(c.popQueue(s), bodiesOfQueue(queue)...)
	}
	if n := bytesRead.Load(); n > sickSegmentBytes {
		t.Errorf("the pops read %d bytes from a segment of %d", n, sickSegmentBytes)
	}
}

func TestKeptReadIsDiscardedWhenThePopsStop(t *testing.T) {
	r, disk, _ := newScatteredBacklog(t)
	c := r.dial()
	c.popQueue(c.register("earlier", "a").Session)
	r.tickFor(11 * time.Second)
	s := c.register("g", "a").Session
	var reads atomic.Int64
	disk.set(func(_, _ uint64) error { reads.Add(1); return nil })
	r.want(c.popQueue(s), bodiesOfQueue(0)...)
	if reads.Load() == 0 {
		t.Error("the block was still kept")
	}
}

func TestKeptReadDoesNotOutliveARepair(t *testing.T) {
	r, disk, positions := newScatteredBacklog(t)
	c := r.dial()
	s := c.register("g", "a").Session
	flipJobsOfOtherQueues := func() {
		for _, position := range positions[1:scatteredQueues] {
			flip(t, mmaplog.SegmentPath(r.o.Dir, 0), position+20)
		}
	}
	flipJobsOfOtherQueues()
	r.want(c.popQueue(s), bodiesOfQueue(0)...)
	flipJobsOfOtherQueues()
	r.want(c.popQueue(s), bodiesOfQueue(1)...)

	var reads atomic.Int64
	disk.set(func(_, _ uint64) error { reads.Add(1); return nil })
	for queue := 2; queue < scatteredQueues; queue++ {
		r.want(c.popQueue(s), bodiesOfQueue(queue)...)
	}
	if n := reads.Load(); n > 1 {
		t.Errorf("the pops after the repair took %d reads", n)
	}
}

func TestKeptReadOfADamagedJobIsNotDelivered(t *testing.T) {
	r, _, positions := newScatteredBacklog(t)
	c := r.dial()
	s := c.register("g", "a").Session
	flip(t, mmaplog.SegmentPath(r.o.Dir, 0), positions[1]+20)
	r.want(c.popQueue(s), bodiesOfQueue(0)...)
	r.want(c.popQueue(s), slices.Delete(bodiesOfQueue(1), 0, 1)...)
}

// A sweep visits a queue several times in one answer, so the leases of that answer are not sorted by queue.
func TestRepeatedPopOfASweepGetsTheSameLeases(t *testing.T) {
	const queues, backlog, share, popJobs = 2, 1400, 32, 256
	r := newRig(t, func(o *Options) { o.SegmentBytes = 4 << 20 })
	c := r.dial()
	c.createTopic("jobs", queues)
	for i := range backlog {
		c.sendBodies("jobs", fmt.Sprint(i))
	}
	c.createTopic("filler", 1)
	for range 33 { // only an old backlog is swept
		c.sendBodies("filler", strings.Repeat("x", 1<<20))
	}
	s := c.register("g", "a").Session
	lost := c.pop(numbered(s, 0, 1, false, popJobs))
	var want []string
	for i := range popJobs {
		turn := i / share
		want = append(want, fmt.Sprint((turn/queues*share+i%share)*queues+turn%queues))
	}
	r.want(c.bodiesOf(lost), want...)
	lostReceipts := receipts(&lost)

	for _, when := range []string{"on a new connection", "after a restart"} {
		c = r.dial()
		again := c.pop(numbered(s, 0, 1, false, popJobs))
		r.want(c.bodiesOf(again), want...)
		if !slices.EqualFunc(receipts(&again), lostReceipts, bytes.Equal) {
			t.Errorf("%s: the repeated answer has other receipts", when)
		}
		r.restart()
	}
	c = r.dial()
	c.acksEach(s, lostReceipts)
	all := append(want, c.drainAll(s, "jobs")...)
	slices.Sort(all)
	if delivered, distinct := len(all), len(slices.Compact(all)); delivered != backlog || distinct != backlog {
		t.Errorf("%d deliveries of %d different jobs, want %d of each", delivered, distinct, backlog)
	}
}
