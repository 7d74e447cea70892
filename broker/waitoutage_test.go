package broker

import (
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// jobsOnDisk has a function for each kind of job that a lookup must read from the log. Each returns the job's id.
var jobsOnDisk = map[string]func(r *rig) [16]byte{
	"copied": func(r *rig) [16]byte { return r.copiedJobs()[0] },
	"delayed and copied": func(r *rig) [16]byte {
		id := r.dial().send("jobs", after(1000*time.Hour, "x"))[0].MessageID
		if r.fillAndRetire(4); r.e.Log().First() <= mmaplog.FirstPosition {
			r.t.Fatal("the first record was not deleted")
		}
		return id
	},
	"done": func(r *rig) [16]byte {
		c, s, ids, held := r.leasedJobs(1)
		c.finishWith(s, held[0], "the answer")
		return ids[0]
	},
}

// duringOutage calls test for each of jobsOnDisk, while the log cannot be read.
func duringOutage(t *testing.T, test func(t *testing.T, c *conn, id [16]byte, disk *heldFS)) {
	for name, store := range jobsOnDisk {
		t.Run(name, func(t *testing.T) {
			disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
			r := newRig(t, func(o *Options) { o.FS, o.SegmentBytes = disk, 64<<10 })
			id := store(r)
			r.fill(r.dial(), "old", 2)
			r.restart()
			disk.logFails.Store(true)
			defer disk.logFails.Store(false)
			test(t, r.dial(), id, disk)
		})
	}
}

func TestLookupsDoNotTakeAFailedReadForAMissingMessage(t *testing.T) {
	duringOutage(t, func(t *testing.T, c *conn, id [16]byte, _ *heldFS) {
		for code, body := range map[protocol.Opcode]protocol.Body{
			protocol.OpFindMessage: &protocol.FindMessageRequest{MessageID: id},
			protocol.OpWait:        &protocol.WaitRequest{MessageID: id},
		} {
			if got, why := c.refusal(code, body); got != protocol.Unreadable || why.Reason != protocol.ReasonTemporary {
				t.Errorf("%s gets %s with %+v, want UNREADABLE with TEMPORARY", code, got, why)
			}
		}
	})
}

// startWaitDuringOutage starts a wait, and lets it repeat its failed read once per second.
func (c *conn) startWaitDuringOutage(r *protocol.WaitRequest, seconds int) (request uint64) {
	request = c.start(protocol.OpWait, 0, r)
	c.wantParked(request)
	for range seconds {
		c.r.advance(time.Second)
		c.wantParked(request)
	}
	return request
}

// wantParked fails if the only wait of the broker is answered instead of being parked.
func (c *conn) wantParked(request uint64) {
	c.r.t.Helper()
	c.r.until("the wait is parked", func() bool {
		if a, answered := c.peekAnswer(request); answered {
			c.r.t.Fatalf("the wait gets %s", a.Status)
		}
		return c.stats()["waits_parked"] == 1
	})
}

func TestAWaitOutlastsAShortOutageOfTheDisk(t *testing.T) {
	duringOutage(t, func(t *testing.T, c *conn, id [16]byte, disk *heldFS) {
		request := c.startWaitDuringOutage(&protocol.WaitRequest{MessageID: id, AwaitMs: 100}, 6)
		disk.logFails.Store(false)
		c.r.advance(time.Second)
		c.wantWaitFinds(request, id)
	})
}

func TestAWaitReportsALongOutageOfTheDisk(t *testing.T) {
	duringOutage(t, func(t *testing.T, c *conn, id [16]byte, _ *heldFS) {
		request := c.startWaitDuringOutage(&protocol.WaitRequest{MessageID: id, AwaitMs: 100}, 9)
		c.r.advance(time.Second)
		if got := c.wait(request).Status; got != protocol.Unreadable {
			t.Errorf("the wait gets %s, want UNREADABLE", got)
		}
	})
}

// Clients begin a wait by key with a request that does not wait, because the topic may forget the key at any time.
func TestAWaitByKeyOutlastsAShortOutageOfTheDisk(t *testing.T) {
	disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.FS, o.SegmentBytes = disk, 64<<10 })
	id := r.dial().send("jobs", keyed("key", "x"))[0].MessageID
	r.fill(r.dial(), "old", 2)
	r.restart()
	c := r.dial()
	disk.logFails.Store(true)
	defer disk.logFails.Store(false)
	request := c.startWaitDuringOutage(&protocol.WaitRequest{Topic: "jobs", UniqueKey: []byte("key")}, 6)
	disk.logFails.Store(false)
	r.advance(time.Second)
	c.wantWaitFinds(request, id)
}

func (c *conn) wantWaitFinds(request uint64, id [16]byte) {
	c.r.t.Helper()
	var a protocol.WaitAnswer
	if got := c.wait(request); got.Status != protocol.OK || a.Decode(got.body) != nil || a.MessageID != id {
		c.r.t.Errorf("the wait gets %s, %+v", got.Status, a)
	}
}

func TestALongWaitOutlastsASecondOutageOfTheDisk(t *testing.T) {
	disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.FS, o.SegmentBytes = disk, 64<<10 })
	id := jobsOnDisk["delayed and copied"](r)
	r.fill(r.dial(), "old", 2)
	r.restart()
	defer disk.logFails.Store(false)
	c := r.dial()
	disk.logFails.Store(true)
	request := c.start(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: id, AwaitMs: protocol.MaxWaitMs})
	c.wantParked(request)
	disk.logFails.Store(false)
	for range 12 {
		r.advance(time.Second)
		c.wantParked(request)
	}
	disk.logFails.Store(true)
	c.createTopic("wakes-all-waits", 1)
	r.advance(time.Second)
	c.wantParked(request)
}

func TestAWaitFindsTheResultOfAJobThatEndsAndIsDeletedDuringItsSearch(t *testing.T) {
	for name, topic := range map[string]string{"with a topic": "jobs", "without a topic": ""} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = 64<<10, time.Second })
			c, s, ids, held := r.leasedJobs(1)
			r.fill(c, "old", 4)
			r.review(c, s) // only a scan can find the job's copy

			busy := make(chan struct{})
			allowScan := sync.OnceFunc(func() { close(busy) })
			defer allowScan()
			r.e.node.ScanWorkers.Add(nil, func() { <-busy })
			request := c.start(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: ids[0], Topic: topic})
			r.until("the wait needs a scan", func() bool { return r.e.node.ScanWorkers.Pending() == 2 })

			copyEnd := r.e.Log().Appended()
			r.fill(c, "old", 4)
			c.finishWith(s, held[0], "the answer")
			if r.review(c, s); r.e.Log().First() < copyEnd {
				t.Fatal("the job's copy was not deleted")
			}
			allowScan()

			var a protocol.WaitAnswer
			if err := a.Decode(c.wait(request).body); err != nil || a.Ending != protocol.EndingDone || string(a.Result) != "the answer" {
				t.Errorf("the wait gets %+v, want the job's result: %v", a, err)
			}
		})
	}
}
