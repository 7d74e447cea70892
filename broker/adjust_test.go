package broker

import (
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestLimitsChangeWhileTheBrokerRuns: a pop that a limit held back is served when the limit is raised, and a lower one
// refuses what is new and takes nothing away.
func TestLimitsChangeWhileTheBrokerRuns(t *testing.T) {
	r, _ := limitedRig(t, Limits{Unsettled: 4})
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	for range 8 {
		c.sendBodies("jobs", "x")
	}
	r.commit()
	s := c.register("g", "worker").Session
	for c.call(protocol.OpPop, 0, popRequest(s, "jobs", 1)).Status == protocol.OK {
	}
	wait := popRequest(s, "jobs", 1)
	wait.AwaitMs = 300_000
	parked := c.start(protocol.OpPop, 0, wait)
	if a, served := c.peekAnswer(parked); served {
		t.Fatalf("the pop does not wait: %s", a.Status)
	}
	r.e.Adjust(Adjustable{Limits: Limits{Unsettled: 8, Topics: 1}})
	r.commit()
	if a, served := c.peekAnswer(parked); !served || a.Status != protocol.OK {
		t.Errorf("with a higher limit the pop is served: %t, %s", served, a.Status)
	}
	if got := r.e.Limits(); got.Unsettled != 8 || got.Topics != 1 || got.Groups != 10_000 {
		t.Errorf("in force are %+v", got)
	}
	if a := c.call(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "more", Queues: 1}); a.Status != protocol.LimitExceeded {
		t.Errorf("a topic above the lower limit: %s", a.Status)
	}
	c.sendBodies("jobs", "what is there stays")
}

func TestRetentionChangesWhileTheBrokerRuns(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	r.fill(r.dial(), "old", 4)
	r.cover()
	r.pass(time.Hour)
	if r.e.Log().First() != mmaplog.FirstPosition {
		t.Fatal("it was removed within the retention time")
	}
	r.e.Adjust(Adjustable{Retention: Retention{Age: time.Minute}})
	r.pass(time.Second) // less than until it would be looked at again
	if r.e.Log().First() == mmaplog.FirstPosition {
		t.Error("a shorter retention time removes nothing")
	}
}

func TestWatermarkChangesWhileTheBrokerRuns(t *testing.T) {
	const segment = 1 << 20
	disk := newSmallDisk(noReserve{mmaplog.OS}, 200*segment, 1000*segment)
	r := newRig(t, func(o *Options) { o.FS, o.Watermark, o.SegmentBytes = disk, 90, segment })
	c := r.dial()
	send := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "x")}}
	for _, x := range []struct {
		watermark int
		want      protocol.Status
	}{{90, protocol.OK}, {70, protocol.StoreFull}, {0, protocol.OK}} {
		r.e.Adjust(Adjustable{Watermark: x.watermark})
		r.e.Clean()
		if a := c.call(protocol.OpSend, protocol.FlagCreate, send); a.Status != x.want {
			t.Errorf("a disk that is 80 %% full, watermark %d: %s, want %s", x.watermark, a.Status, x.want)
		}
	}
}

// TestAdjustUnderLoad is for the race detector.
func TestAdjustUnderLoad(t *testing.T) {
	disk := newSmallDisk(noReserve{mmaplog.OS}, 900<<30, 1000<<30) // the machine's may be full
	r := newRig(t, func(o *Options) { o.FS, o.SegmentBytes, o.Manual, o.Clock = disk, 64<<10, false, nil })
	c := r.dial()
	var changes sync.WaitGroup
	changes.Go(func() {
		for i := range 200 {
			r.e.Adjust(Adjustable{
				Limits: Limits{Unsettled: 1000 + i, Sequences: 10_000 + i}, Watermark: 80 + i%10, SnapshotBytes: int64(64<<10 + i),
				Retention: Retention{Age: time.Duration(i+1) * time.Millisecond, Bytes: int64(i)},
			})
		}
	})
	s := c.register("g", "worker").Session
	for range 200 {
		c.sendBodies("jobs", "x")
		p := c.pop(popRequest(s, "jobs", 10))
		if len(p.Rows) > 0 {
			c.ack(s, receipts(&p)...)
		}
		c.call(protocol.OpStats, 0, nil)
	}
	changes.Wait()
	if got := r.e.Limits().Unsettled; got != 1199 {
		t.Errorf("the last limit is not in force: %d", got)
	}
}
