package broker

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestWatermarkRefusesWithAdviceThatHelps(t *testing.T) {
	const (
		mib, gib = 1 << 20, 1 << 30
		own      = "Free some space, enlarge the disk, or purge a topic"
		others   = "of the disk. Free some space, use another disk, or start the broker with --watermark 0"
	)
	for _, x := range []struct {
		name        string
		watermark   int
		storedMiB   int
		free, total int64
		refusal     string // the end of the message, or "" if the send is accepted
	}{
		{"a laptop", AutoWatermark, 0, 39 * gib, 500 * gib, ""},
		{"a laptop with an explicit watermark", 90, 0, 39 * gib, 500 * gib, "Other programs have filled 92% " + others},
		{"a full laptop", AutoWatermark, 0, gib - 2*mib, 500 * gib, "Other programs have filled 99% " + others},
		{"a full laptop on which retention can help", AutoWatermark, 4, gib - 2*mib, 500 * gib, "99% of the disk. " + own},
		{"a laptop without room for a segment", AutoWatermark, 0, 0, 500 * gib, "of the disk. Free some space, or use another disk"},
		{"a small disk with room", AutoWatermark, 0, 101 * mib, 1000 * mib, ""},
		{"a disk that the broker has filled", AutoWatermark, 4, 0, 8 * mib, " more. " + own},
	} {
		t.Run(x.name, func(t *testing.T) {
			disk := newSmallDisk(noReserve{mmaplog.OS}, x.total, x.total)
			r := newRig(t, func(o *Options) { o.Internal.FS, o.Watermark, o.SegmentBytes = disk, x.watermark, mib })
			c := r.dial()
			c.sendBodies("jobs", "first")
			c.keepNothing("jobs")
			for range 8 * x.storedMiB {
				c.sendBodies("jobs", strings.Repeat("x", mib/8))
			}
			disk.free.Store(x.free)
			r.clean()
			a := c.call(protocol.OpSend, 0, &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "x")}})
			var why protocol.ErrorBody
			if a.Status != protocol.OK {
				_ = why.Decode(a.body)
			}
			if (a.Status == protocol.OK) != (x.refusal == "") || !strings.HasSuffix(why.Message, x.refusal) {
				t.Fatalf("the answer is %s %q, want the refusal %q", a.Status, why.Message, x.refusal)
			}
		})
	}
}
