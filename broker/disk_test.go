package broker

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// noReserve is a file system on which nothing can be held for a full disk.
type noReserve struct{ mmaplog.FS }

func (d noReserve) MkdirAll(dir string) error {
	if filepath.Base(dir) == "reserve" {
		return syscall.ENOSPC
	}
	return d.FS.MkdirAll(dir)
}

// fullUntilGiven is a file system that has room for a snapshot only when some of the reserve has been given back.
type fullUntilGiven struct {
	mmaplog.FS
	now atomic.Bool
}

func (d *fullUntilGiven) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	if d.now.Load() && strings.HasSuffix(name, ".snap.tmp") {
		return nil, syscall.ENOSPC
	}
	return d.FS.OpenFile(name, flag, perm)
}

func (d *fullUntilGiven) Remove(name string) error {
	if filepath.Base(filepath.Dir(name)) == "reserve" {
		d.now.Store(false)
	}
	return d.FS.Remove(name)
}

// smallDisk is the machine's file system, with as much space as a test says.
type smallDisk struct {
	mmaplog.FS
	free, total atomic.Int64
}

func newSmallDisk(files mmaplog.FS, free, total int64) *smallDisk {
	d := &smallDisk{FS: files}
	d.free.Store(free)
	d.total.Store(total)
	return d
}

// onHalfFullDisk starts a broker with a watermark of 90 % on a disk of 1,000 segments, of which 500 are free.
func onHalfFullDisk(t *testing.T, files mmaplog.FS, segmentBytes int64) (*rig, *smallDisk) {
	disk := newSmallDisk(files, 500*segmentBytes, 1000*segmentBytes)
	return newRig(t, func(o *Options) { o.FS, o.Watermark, o.SegmentBytes = disk, 90, segmentBytes }), disk
}

func (d *smallDisk) Space(string) (free, total int64, err error) {
	return d.free.Load(), d.total.Load(), nil
}

// TestANearlyFullDiskRefusesInOrder: above the watermark sends are refused, with too little left for what is owed grants too;
// acks, releases and session ends never; and everything goes on by itself when there is room.
func TestANearlyFullDiskRefusesInOrder(t *testing.T) {
	const segment = 1 << 20
	r, disk := onHalfFullDisk(t, noReserve{mmaplog.OS}, segment)
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "1", "2", "3", "4")
	p := c.pop(popRequest(s.Session, "jobs", 1))
	q := c.pop(popRequest(s.Session, "jobs", 1))
	send := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "5")}}
	is := func(what string, a answer, want protocol.Status) {
		t.Helper()
		if a.Status != want {
			var why protocol.ErrorBody
			_ = why.Decode(a.body)
			t.Fatalf("%s: %s, want %s (%s)", what, a.Status, want, why.Message)
		}
	}
	// Given a disk that is 95 % full,
	disk.free.Store(50 * segment)
	r.e.Clean()
	// then sends are refused, and told how much is free and how much more is needed; pops are not.
	a := c.call(protocol.OpSend, 0, send)
	is("a send above the watermark", a, protocol.StoreFull)
	var why protocol.ErrorBody
	if err := why.Decode(a.body); err != nil || why.Detail != 50*segment-0 ||
		!strings.Contains(why.Message, "the broker's disk has 50 MiB free and needs 50 MiB more to stay below its --watermark of 90%.") ||
		!strings.Contains(why.Message, "--retention-size") { // what is settled already gives no room before that
		t.Fatalf("%+v %v", why, err)
	}
	is("a pop above the watermark", c.call(protocol.OpPop, 0, popRequest(s.Session, "jobs", 1)), protocol.OK)
	// Given one with hardly anything free,
	disk.free.Store(segment / 16)
	r.e.Clean()
	wait := popRequest(s.Session, "jobs", 1)
	a = c.call(protocol.OpPop, 0, wait)
	is("a pop", a, protocol.StoreFull)
	if err := why.Decode(a.body); err != nil || strings.Contains(why.Message, "watermark") {
		t.Fatalf("the watermark does not limit pops, but the refusal is %q (%v)", why.Message, err)
	}
	is("a registration", c.call(protocol.OpRegister, protocol.FlagCreate, &protocol.RegisterRequest{Group: "g", ConsumerID: "b"}), protocol.StoreFull)
	is("a topic", c.call(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "more", Queues: 1}), protocol.StoreFull)
	if res := c.change(s.Session, protocol.ChangeEntry{Receipt: receipts(&q)[0], Ordinal: 1, InvisibleMs: 3_600_000}); res[0].Status != protocol.StoreFull {
		t.Fatalf("a renewal: %s", res[0].Status)
	}
	noted := protocol.ChangeEntry{Receipt: receipts(&q)[0], Ordinal: 1, Checkpoint: []byte("row 7")}
	if res := c.change(s.Session, noted); res[0].Status != protocol.StoreFull {
		t.Fatalf("a release with a checkpoint that cannot be kept: %s", res[0].Status)
	}
	// then acks, releases and leaving go through.
	if res := c.ack(s.Session, receipts(&p)...); res[0].Status != protocol.OK {
		t.Fatalf("an ack: %s", res[0].Status)
	}
	if res := c.change(s.Session, protocol.ChangeEntry{Receipt: receipts(&q)[0], Ordinal: 1}); res[0].Status != protocol.OK {
		t.Fatalf("a release: %s", res[0].Status)
	}
	// When there is room again, everything is served.
	disk.free.Store(500 * segment)
	r.e.Clean()
	is("a send", c.call(protocol.OpSend, 0, send), protocol.OK)
	if got := c.pop(popRequest(s.Session, "jobs", 10)); len(got.Rows) == 0 {
		t.Fatal("nothing comes")
	}
	is("leaving", c.call(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s.Session}), protocol.OK)
}

// TestSendersLeaveRoomForWhatIsDelayed: making it visible takes some of the disk, which senders may not fill. Else consumers would be refused then, and nothing
// would ever make room.
func TestSendersLeaveRoomForWhatIsDelayed(t *testing.T) {
	const segment = 64 << 10
	disk := newSmallDisk(noReserve{mmaplog.OS}, 100*segment, 1000*segment)
	r := newRig(t, func(o *Options) { o.FS, o.Watermark, o.SegmentBytes = disk, 100, segment })
	c := r.dial()
	c.sendBodies("jobs", "now")
	for range 10 {
		c.send("jobs", slices.Repeat([]codec.Message{after(time.Hour, "later")}, 100)...)
	}
	disk.free.Store(2 * segment)
	r.e.Clean()
	send := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "one more")}}
	if a := c.call(protocol.OpSend, 0, send); a.Status != protocol.StoreFull {
		t.Fatalf("a send beside 1000 delayed messages: %s", a.Status)
	}
	r.clock.addMono(time.Hour)
	r.advance(time.Second)
	if n := c.stat("delay_pending"); n != 0 {
		t.Fatalf("%d are not delivered", n)
	}
	if a := c.call(protocol.OpSend, 0, send); a.Status != protocol.OK {
		t.Fatalf("a send when they were delivered: %s", a.Status)
	}
}

// TestAParkedPopIsServedWhenTheDiskHasRoom: nothing else need happen for it.
func TestAParkedPopIsServedWhenTheDiskHasRoom(t *testing.T) {
	const segment = 1 << 20
	r, disk := onHalfFullDisk(t, noReserve{mmaplog.OS}, segment)
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("other", "makes the topic's group known")
	wait := popRequest(s.Session, "jobs", 1)
	wait.AwaitMs = 60_000
	parked := c.start(protocol.OpPop, protocol.FlagCreate, wait)
	r.commit()
	disk.free.Store(segment * 3 / 4) // grants are served, sends are not
	r.e.Clean()
	is := c.call(protocol.OpSend, 0, &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "x")}})
	if is.Status != protocol.StoreFull {
		t.Fatalf("a send: %s", is.Status)
	}
	disk.free.Store(500 * segment)
	r.e.Clean()
	c.sendBodies("jobs", "now")
	if a := c.wait(parked); a.Status != protocol.OK {
		t.Fatalf("the pop that waits: %s", a.Status)
	}
}

// TestWhatIsHeldServesConsumersOnAFullDisk: others took the last byte. Consumers come, take and settle messages,
// because of what the broker has held for that; a snapshot takes some of it; sends are refused; and when there is
// room it is held again.
func TestWhatIsHeldServesConsumersOnAFullDisk(t *testing.T) {
	const segment = 1 << 20
	full := &fullUntilGiven{FS: mmaplog.OS}
	r, disk := onHalfFullDisk(t, full, segment)
	c := r.dial()
	c.sendBodies("jobs", "1", "2", "3", "4")
	held := r.e.node.Log.Reserved()
	if held < r.e.node.ReserveNeed() {
		t.Fatalf("%d bytes are held, %d are needed", held, r.e.node.ReserveNeed())
	}
	disk.free.Store(0)
	full.now.Store(true)
	r.e.Clean()
	if left := r.e.node.Log.Reserved(); left != held {
		t.Fatalf("%d of %d bytes are held, though nothing has needed them", left, held)
	}
	if _, err := r.e.Snapshot(); err != nil {
		t.Fatal(err)
	}
	if left := r.e.node.Log.Reserved(); left >= held || left < held/2 {
		t.Fatalf("%d of %d bytes are held after a snapshot", left, held)
	}
	send := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "5")}}
	if a := c.call(protocol.OpSend, 0, send); a.Status != protocol.StoreFull {
		t.Fatalf("a send: %s", a.Status)
	}
	s := c.register("g", "a")
	for n := 0; n < 4; {
		p := c.pop(popRequest(s.Session, "jobs", 4))
		if len(p.Rows) == 0 {
			t.Fatalf("a pop gives nothing after %d messages", n)
		}
		for _, res := range c.ack(s.Session, receipts(&p)...) {
			if res.Status != protocol.OK {
				t.Fatalf("an ack: %s", res.Status)
			}
			n++
		}
	}
	full.now.Store(false)
	disk.free.Store(500 * segment)
	r.e.Clean()
	if again := r.e.node.Log.Reserved(); again < held {
		t.Fatalf("%d bytes are held again, not %d", again, held)
	}
}

// withFullLog starts a broker and calls prepare, which must create the topic jobs. It then fills the log's segments,
// while the disk refuses to allocate another.
func withFullLog(t *testing.T, segment int64, prepare func(*rig, *conn)) (*rig, *smallDisk) {
	faults := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	disk := newSmallDisk(faults, 500*segment, 1000*segment)
	r := newRig(t, func(o *Options) { o.FS, o.Watermark, o.SegmentBytes, o.Verify = disk, 90, segment, false })
	c := r.dial()
	prepare(r, c)
	r.ahead()
	faults.full.Store(true)
	t.Cleanup(func() { faults.full.Store(false) })
	c.sendUntilRefused(&protocol.SendRequest{Topic: "jobs", Messages: [][]byte{encoded(t, strings.Repeat("x", 20_000))}})
	r.e.Clean()
	return r, disk
}

// After the deletion of a segment, a full disk has a little less than a segment free, because other files have grown.
func TestReserveMakesRoomForTheNextSegment(t *testing.T) {
	const segment = 1 << 20
	r, disk := withFullLog(t, segment, func(_ *rig, c *conn) { c.createTopic("jobs", 1) })
	held := r.e.node.Log.Reserved()

	disk.free.Store(segment / 2)
	if r.e.Clean(); r.e.node.Log.Reserved() != held {
		t.Fatalf("%d of %d bytes are left, although no segment would fit", r.e.node.Log.Reserved(), held)
	}
	const missing = 40 << 10
	disk.free.Store(segment - missing)
	if r.e.Clean(); r.e.node.Log.Reserved() > held-missing {
		t.Errorf("%d of %d bytes are left, so the next segment does not fit", r.e.node.Log.Reserved(), held)
	}
}

// No segment can be deleted before two snapshots cover it, so a segment that took their room would never be freed.
func TestNextSegmentLeavesRoomForSnapshots(t *testing.T) {
	const segment = 1 << 20
	r, disk := withFullLog(t, segment, func(r *rig, c *conn) {
		messages := make([]codec.Message, 1000)
		for i := range 10 {
			for k := range messages {
				messages[k] = codec.Message{Body: []byte("x"), UniqueKey: fmt.Sprint(i, "-", k)}
			}
			c.send("jobs", messages...)
		}
		r.e.Clean()
	})
	held := r.e.node.Log.Reserved()

	disk.free.Store(segment / 2)
	if r.e.Clean(); r.e.node.Log.Reserved() != held {
		t.Errorf("%d of %d bytes are left for the snapshots", r.e.node.Log.Reserved(), held)
	}
}

// TestRoomForSnapshotsIsHeld: a state that no snapshot stands for yet is large. What is held for a full disk has room
// for the two snapshots without which no log can go, and for them only, when there are older ones.
func TestRoomForSnapshotsIsHeld(t *testing.T) {
	const segment = 1 << 20
	r, _ := onHalfFullDisk(t, mmaplog.OS, segment)
	c := r.dial()
	for i := range 40 {
		messages := make([]codec.Message, 1000)
		for k := range messages {
			messages[k] = codec.Message{Body: []byte("x"), UniqueKey: fmt.Sprint(i, "-", k)}
		}
		c.send("jobs", messages...)
	}
	r.e.Clean()
	held := r.e.node.Log.Reserved()
	one := r.take().Bytes
	if one < segment || held < 2*one {
		t.Fatalf("%d bytes are held, and a snapshot takes %d", held, one)
	}
	c.sendBodies("jobs", "more")
	r.take()
	r.e.Clean()
	if held = r.e.node.Log.Reserved(); held < one || held >= 2*one+segment/2 {
		t.Fatalf("%d bytes are held beside two snapshots of %d", held, one)
	}
}

// TestSettledLogGoesFromAFullDisk: below the size that the log may have, if a size was given. What no group has read
// stays.
func TestSettledLogGoesFromAFullDisk(t *testing.T) {
	const segment = 64 << 10
	for _, x := range []struct {
		name  string
		bytes int64
		goes  bool
	}{{"a size is given", 1000 * segment, true}, {"the time is all that is given", 0, false}} {
		t.Run(x.name, func(t *testing.T) {
			disk := newSmallDisk(mmaplog.OS, 500*segment, 1000*segment)
			r := newRig(t, func(o *Options) {
				o.FS, o.Watermark, o.SegmentBytes, o.Retention.Bytes = disk, 90, segment, x.bytes
			})
			c := r.dial()
			r.fill(c, "jobs", 4)
			r.cover()
			disk.free.Store(0)
			r.pass(time.Minute)
			if n := r.removed(); n > 0 {
				t.Fatalf("%d segments went though no group has read them", n)
			}
			disk.free.Store(500 * segment)
			r.pass(time.Minute)
			s := c.register("g", "a")
			for p := c.pop(popRequest(s.Session, "jobs", 100)); len(p.Rows) > 0; p = c.pop(popRequest(s.Session, "jobs", 100)) {
				c.ack(s.Session, receipts(&p)...)
			}
			r.pass(time.Minute)
			if n := r.removed(); n > 0 {
				t.Fatalf("%d segments went though there is room", n)
			}
			disk.free.Store(0)
			for range 4 {
				r.pass(time.Minute)
			}
			if n := r.removed(); n > 0 != x.goes {
				t.Fatalf("%d segments went", n)
			}
		})
	}
}
