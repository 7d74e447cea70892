package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// deletedBeforeMs returns what the dry run of a reset to a time reports to a client of a protocol version.
func (r *rig) deletedBeforeMs(topic string, at time.Time, version uint8) uint64 {
	r.t.Helper()
	c := r.dial()
	c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: version, Features: protocol.Features}, nil)
	var a protocol.ResetGroupAnswer
	c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{
		Group: "g", Topic: topic, To: protocol.ResetToTime, At: uint64(at.UnixMilli()), DryRun: true,
	}, &a)
	return a.DeletedBeforeMs
}

func TestResetReportsDeletedMessagesOnlyForTheirTime(t *testing.T) {
	for name, remove := range map[string]func(r *rig, c *conn){
		"retention": func(r *rig, c *conn) {
			r.fill(c, "jobs", 4)
			r.fill(c, "filler", 2)
			r.pass(retention.DefaultAge + time.Hour)
			r.cover()
			r.pass(2 * retention.ReviewEveryMs * time.Millisecond)
			if r.e.Log().First() == mmaplog.FirstPosition {
				r.t.Fatal("nothing was removed")
			}
		},
		"purge": func(r *rig, c *conn) {
			c.sendBodies("jobs", "old")
			c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
			c := r.dial()
			c.createGroup("g", protocol.GroupRules{})
			begin := r.clock.Wall()
			r.advance(time.Second)
			remove(r, c)
			r.advance(time.Second)
			later := r.clock.Wall()
			r.advance(time.Second)
			c.sendBodies("jobs", "new")
			c.sendBodies("young", "new")
			r.commit()
			r.again(func(when string) {
				if ms := r.deletedBeforeMs("jobs", begin, 3); ms <= uint64(begin.UnixMilli()) || ms > uint64(later.UnixMilli()) {
					t.Errorf("%s: messages are deleted before %d, want a time between %d and %d", when, ms, begin.UnixMilli(), later.UnixMilli())
				}
				for what, ms := range map[string]uint64{
					"a later time": r.deletedBeforeMs("jobs", later, 3), "a young topic": r.deletedBeforeMs("young", begin, 3),
					"an older client": r.deletedBeforeMs("jobs", begin, 2),
				} {
					if ms != 0 {
						t.Errorf("%s: %s gets %d", when, what, ms)
					}
				}
			})
		})
	}
}

// Retention deletes a delayed message with the segment of its record, although it became ready much later.
func TestResetReportsADeletedMessageThatWasDueAfterItsSegment(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	c.createGroup("g", protocol.GroupRules{})
	c.send("jobs", codec.Message{Body: []byte("late"), Delayed: true, DeliverAt: 30_000})
	c.keepNothing("jobs")
	r.fill(c, "filler", 1)
	r.tickFor(10 * time.Second)
	beforeDue := r.clock.Wall()
	r.tickFor(30 * time.Second)
	afterDue := r.clock.Wall()
	r.pass(retention.DefaultAge + time.Hour)
	r.cover()
	r.pass(2 * retention.ReviewEveryMs * time.Millisecond)
	if begin, next := r.offsets("jobs"); begin != 1 || next != 1 || r.removed() != 1 {
		t.Fatalf("the queue has the offsets %d to %d after %d segments were deleted", begin, next, r.removed())
	}
	r.again(func(when string) {
		if ms := r.deletedBeforeMs("jobs", beforeDue, 3); ms <= uint64(beforeDue.UnixMilli()) {
			t.Errorf("%s: a time before the message was due gets %d", when, ms)
		}
		if ms := r.deletedBeforeMs("jobs", afterDue, 3); ms != 0 {
			t.Errorf("%s: a time after the message was due gets %d", when, ms)
		}
	})
}
