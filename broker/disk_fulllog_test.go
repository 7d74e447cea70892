package broker

import (
	"io/fs"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// A log that is full to its last byte answers nobody. So whatever can be written again and again leaves room for acks.

// lateSegmentsFS delays the creation of log segments while hold is locked.
type lateSegmentsFS struct {
	mmaplog.FS
	hold sync.RWMutex
}

func (f *lateSegmentsFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	if strings.HasSuffix(name, ".log.tmp") {
		f.hold.RLock()
		defer f.hold.RUnlock()
	}
	return f.FS.OpenFile(name, flag, perm)
}

func TestSendsLeaveRoomForAcksWhileTheNextSegmentIsLate(t *testing.T) {
	const segmentBytes, leases = 256 << 10, 200
	for name, want := range map[string]protocol.Status{"it is allocated": protocol.OK, "the disk is full": protocol.StoreFull} {
		t.Run(name, func(t *testing.T) {
			disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
			late := &lateSegmentsFS{FS: disk}
			r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes, o.Internal.Verify = late, segmentBytes, false })
			c, s := r.keyed(protocol.GroupRules{InvisibleMs: 3_600_000})
			c.sendBodies("jobs", slices.Repeat([]string{"x"}, leases)...)
			_, held := c.take(s, leases)
			c.createTopic("other", 1)
			r.ahead()

			late.hold.Lock()
			allocate := sync.OnceFunc(late.hold.Unlock)
			defer allocate()
			send := &protocol.SendRequest{Topic: "other", Messages: [][]byte{encoded(t, strings.Repeat("x", 1000))}}
			c.sendUntilStalled(send)
			if free := r.e.Log().DiskFree(); free > segmentBytes/2 {
				t.Errorf("sends wait although %d bytes are free", free)
			}

			disk.full.Store(want == protocol.StoreFull)
			defer disk.full.Store(false)
			for len(r.woken) > 0 {
				<-r.woken
			}
			allocate()
			select {
			case <-r.woken:
			case <-time.After(patience):
				t.Fatal("the end of the allocation does not wake the loop")
			}
			if got := c.call(protocol.OpSend, 0, send).Status; got != want {
				t.Errorf("the send that has waited has the status %s, want %s", got, want)
			}
			if free := r.e.Log().DiskFree(); free < segmentBytes/4 {
				t.Fatalf("sends have left only %d bytes for acks", free)
			}
			c.acksEach(s, held)
		})
	}
}

// Such a send cannot leave a quarter of a segment free, and must not wait for that.
func TestSendThatNearlyFillsASegmentIsStored(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 256 << 10 })
	c := r.dial()
	for range 4 {
		for _, result := range c.sendBodies("jobs", slices.Repeat([]string{strings.Repeat("x", 10<<10)}, 24)...) {
			if result.Status != protocol.OK {
				t.Fatalf("a message has the status %s", result.Status)
			}
		}
	}
}

func TestClocksDoNotUseUpAFullDisk(t *testing.T) {
	t.Parallel()
	r, c, s, held := onFullDisk(t, 1, 1)
	for i := 0; i < 600 && r.e.Log().DiskFree() > 0; i++ {
		c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s}, nil)
		r.advance(5 * time.Second)
	}
	c.acksEach(s, held)
}

func TestCopiesForLimitsDoNotUseUpAFullDisk(t *testing.T) {
	r, c, s, held := onFullDisk(t, 200, 500)
	c.limit("jobs", 60_000, 0)
	r.beatFor(c, s, 2*time.Minute)
	c.acksEach(s, held)
}

func TestShorteningDoesNotUseUpAFullDisk(t *testing.T) {
	t.Parallel()
	_, c, s, held := onFullDisk(t, 1, 1)
	for i := uint32(1); i < 2000; i++ {
		if c.change(s, protocol.ChangeEntry{Receipt: held[0], Ordinal: i, InvisibleMs: 60_000})[0].Status != protocol.OK {
			break
		}
	}
	c.acksEach(s, held)
}

func TestTrimsDoNotUseUpAFullDisk(t *testing.T) {
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes, o.Internal.Verify = disk, 64<<10, false })
	c, s := r.keyed(protocol.GroupRules{InvisibleMs: 3_600_000})
	c.sendBodies("jobs", "x")
	_, held := c.take(s, 1)
	c.createTopic("aging", 1)
	c.limit("aging", 1_600_000, 0)
	wait := func() {
		c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s}, nil)
		r.advance(5 * time.Second)
	}
	for range 300 {
		c.sendBodies("aging", "x")
		c.sendBodies("other", strings.Repeat("x", 4000))
		wait()
	}
	r.ahead()
	disk.full.Store(true)
	defer disk.full.Store(false)
	send := &protocol.SendRequest{Topic: "other", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, strings.Repeat("x", 1000))}}
	c.sendUntilRefused(send)
	for i := 0; i < 330 && r.e.Log().DiskFree() > 0; i++ {
		wait()
		if err := r.e.leader().Retention.LimitTopics(background.ByHand()); err != nil {
			t.Fatal(err)
		}
	}
	c.acksEach(s, held)
}

// Pulls are refused like pops, and then commits.
func TestCommitsDoNotUseUpAFullDisk(t *testing.T) {
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes, o.Internal.Verify = disk, 256<<10, false })
	c := r.assigned(1, protocol.GroupRules{})
	s, other := c.register("g", "a").Session, c.register("h", "a").Session
	q := c.join(s).Own[0]
	c.sendBodies("work", "x")
	p := c.pop(popRequest(other, "work", 1))
	r.ahead()
	disk.full.Store(true)
	defer disk.full.Store(false)
	send := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: slices.Repeat([][]byte{encoded(t, "x")}, 20)}
	c.sendUntilRefused(send)
	commit := func() protocol.Status {
		q.Offset++
		offsets := []protocol.QueueOffset{{Claim: q.Claim, Offset: q.Offset}}
		return c.call(protocol.OpCommitOffset, 0, &protocol.CommitOffsetRequest{Session: s, Topic: "jobs", Queues: offsets}).Status
	}
	for c.call(protocol.OpPull, 0, pullOf(s, q)).Status == protocol.OK {
		if status := commit(); status != protocol.OK {
			t.Fatalf("the commit of what was just pulled: %s", status)
		}
	}
	for n := 0; commit() != protocol.StoreFull; n++ {
		if n == 1000 {
			t.Fatal("commits are never refused")
		}
	}
	if res := c.ack(other, p.Rows[0].Receipt); res[0].Status != protocol.OK {
		t.Errorf("the ack of another group: %s", res[0].Status)
	}
}

func TestChangesOfTopicsDoNotUseUpAFullDisk(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(c *conn, i uint64) protocol.Status{
		"limits": func(c *conn, i uint64) protocol.Status {
			rules := []protocol.TopicRuleValue{{Number: 1, Value: 3_600_000 + i}}
			return c.call(protocol.OpPutTopic, 0, &protocol.PutTopicRequest{Name: "jobs", Rules: rules}).Status
		},
		"purges": func(c *conn, _ uint64) protocol.Status {
			return c.call(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "other"}).Status
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, c, s, held := onFullDisk(t, 1, 1)
			for i := uint64(0); change(c, i) != protocol.StoreFull; i++ {
				if free := r.e.Log().DiskFree(); free < 1<<10 || i == 10_000 {
					t.Fatalf("%d bytes are left after %d changes", free, i)
				}
			}
			c.acksEach(s, held)
			c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil) // it makes room
		})
	}
}
