package broker

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func (d *smallDisk) Space(string) (free, total int64, err error) {
	return d.free.Load(), d.total.Load(), nil
}

// TestANearlyFullDiskRefusesInOrder: above the watermark sends are refused, with too little left for what is owed grants too;
// acks, releases and session ends never; and everything goes on by itself when there is room.
func TestANearlyFullDiskRefusesInOrder(t *testing.T) {
	const segment = 1 << 20
	r, disk := onHalfFullDisk(t, noReserve{unsyncedFS{mmaplog.OS}}, segment)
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
	r.clean()
	// then sends are refused, and told how much is free and how much more is needed; pops are not.
	a := c.call(protocol.OpSend, 0, send)
	is("a send above the watermark", a, protocol.StoreFull)
	var why protocol.ErrorBody
	if err := why.Decode(a.body); err != nil || why.Detail != 50*segment-0 ||
		!strings.Contains(why.Message, "the broker's disk has 50 MiB free and needs 50 MiB more to stay below its --watermark of 90%.") ||
		!strings.Contains(why.Message, "Other programs have filled 94% of the disk.") {
		t.Fatalf("%+v %v", why, err)
	}
	is("a pop above the watermark", c.call(protocol.OpPop, 0, popRequest(s.Session, "jobs", 1)), protocol.OK)
	// Given one with hardly anything free,
	disk.free.Store(segment / 16)
	r.clean()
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
	r.clean()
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
	disk := newSmallDisk(noReserve{unsyncedFS{mmaplog.OS}}, 100*segment, 1000*segment)
	r := newRig(t, func(o *Options) { o.Internal.FS, o.Watermark, o.SegmentBytes = disk, 100, segment })
	c := r.dial()
	c.sendBodies("jobs", "now")
	for range 10 {
		c.send("jobs", slices.Repeat([]codec.Message{after(time.Hour, "later")}, 100)...)
	}
	disk.free.Store(2 * segment)
	r.clean()
	send := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "one more")}}
	if a := c.call(protocol.OpSend, 0, send); a.Status != protocol.StoreFull {
		t.Fatalf("a send beside 1000 delayed messages: %s", a.Status)
	}
	r.clock.addMono(time.Hour)
	for range 3 { // the FIRE records reach a new segment, and then wait at the floor until the next one is allocated
		r.advance(time.Second)
		r.commit()
		r.ahead()
	}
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
	r, disk := onHalfFullDisk(t, noReserve{unsyncedFS{mmaplog.OS}}, segment)
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("other", "makes the topic's group known")
	wait := popRequest(s.Session, "jobs", 1)
	wait.AwaitMs = 60_000
	parked := c.start(protocol.OpPop, protocol.FlagCreate, wait)
	r.commit()
	disk.free.Store(segment * 3 / 4) // grants are served, sends are not
	r.clean()
	is := c.call(protocol.OpSend, 0, &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "x")}})
	if is.Status != protocol.StoreFull {
		t.Fatalf("a send: %s", is.Status)
	}
	disk.free.Store(500 * segment)
	r.clean()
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
	full := &fullUntilGiven{FS: unsyncedFS{mmaplog.OS}}
	r, disk := onHalfFullDisk(t, full, segment)
	c := r.dial()
	c.sendBodies("jobs", "1", "2", "3", "4")
	held := r.e.node.Log.Reserved()
	if held < segment+segment/4 {
		t.Fatalf("%d bytes are held, %d are needed", held, segment+segment/4)
	}
	disk.free.Store(0)
	full.now.Store(true)
	r.clean()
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
	r.clean()
	if again := r.e.node.Log.Reserved(); again < held {
		t.Fatalf("%d bytes are held again, not %d", again, held)
	}
}

// withFullLog starts a broker and calls prepare, which must create the topic jobs. It then fills the log's segments,
// while the disk refuses to allocate another.
func withFullLog(t *testing.T, segment int64, prepare func(*rig, *conn)) (*rig, *smallDisk) {
	faults := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	disk := newSmallDisk(faults, 500*segment, 1000*segment)
	r := newRig(t, func(o *Options) {
		o.Internal.FS, o.Watermark, o.SegmentBytes, o.Internal.Verify = disk, 90, segment, false
	})
	c := r.dial()
	prepare(r, c)
	r.ahead()
	faults.full.Store(true)
	t.Cleanup(func() { faults.full.Store(false) })
	c.sendUntilRefused(&protocol.SendRequest{Topic: "jobs", Messages: [][]byte{encoded(t, strings.Repeat("x", 20_000))}})
	r.clean()
	return r, disk
}

// useSpareSegment shrinks the reserve as if the log had taken its spare segment.
func (r *rig) useSpareSegment() {
	log := r.e.Log()
	if err := log.Reserve(log.Reserved() - log.Recovery().SegmentBytes); err != nil {
		r.t.Fatal(err)
	}
}

// After the deletion of a segment, a full disk has a little less than a segment free, because other files have grown.
func TestReserveMakesRoomForTheNextSegment(t *testing.T) {
	const segment = 1 << 20
	r, disk := withFullLog(t, segment, func(_ *rig, c *conn) { c.createTopic("jobs", 1) })
	r.useSpareSegment()
	held := r.e.node.Log.Reserved()

	disk.free.Store(segment / 2)
	if r.clean(); r.e.node.Log.Reserved() != held {
		t.Fatalf("%d of %d bytes are left, although no segment would fit", r.e.node.Log.Reserved(), held)
	}
	const missing = 40 << 10
	disk.free.Store(segment - missing)
	if r.clean(); r.e.node.Log.Reserved() > held-missing {
		t.Errorf("%d of %d bytes are left, so the next segment does not fit", r.e.node.Log.Reserved(), held)
	}
}

// Until the log takes the freed space, the program that has filled the disk can take it too. The clock of the bubble
// stands still, so no back-off can end.
func TestLogTakesTheFreedReserveAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPressureRig(t, 20*pressureSegment, 0)
		p.tick()
		log := p.e.Log()
		leaveFree := func(bytes int64) {
			free, total, _ := p.disk.Space("")
			p.disk.SetSpace(total - free + bytes)
		}
		enterLastSegment := func() {
			for last := log.AllocatedEnd() - pressureSegment; log.Appended() < last; p.commit() {
				p.e.node.Hold(func(tx *journal.Tx) {
					for range 100 {
						tx.AppendClock()
					}
				})
			}
			synctest.Wait()
		}

		leaveFree(0)
		if enterLastSegment(); log.DiskFull() {
			t.Fatal("the log has not taken the spare segment")
		}
		leaveFree(0)
		if enterLastSegment(); !log.DiskFull() {
			t.Fatal("the log has grown without space")
		}
		leaveFree(pressureSegment - 1000)
		p.clean()
		if synctest.Wait(); log.DiskFull() {
			t.Error("the log has not taken the part of the reserve that its segment lacked")
		}
	})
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
		r.clean()
	})
	r.useSpareSegment()
	held := r.e.node.Log.Reserved()

	disk.free.Store(segment / 2)
	if r.clean(); r.e.node.Log.Reserved() != held {
		t.Errorf("%d of %d bytes are left for the snapshots", r.e.node.Log.Reserved(), held)
	}
}

// TestRoomForSnapshotsIsHeld: a state that no snapshot stands for yet is large. What is held for a full disk has room
// for the two snapshots without which no log can go, and for them only, when there are older ones.
func TestRoomForSnapshotsIsHeld(t *testing.T) {
	t.Parallel()
	const segment = 1 << 20
	r, _ := onHalfFullDisk(t, unsyncedFS{mmaplog.OS}, segment)
	c := r.dial()
	for i := range 40 {
		messages := make([]codec.Message, 1000)
		for k := range messages {
			messages[k] = codec.Message{Body: []byte("x"), UniqueKey: fmt.Sprint(i, "-", k)}
		}
		c.send("jobs", messages...)
	}
	r.clean()
	held := r.e.node.Log.Reserved() - segment // without the spare segment
	one := r.take().Bytes
	if one < segment || held < 2*one {
		t.Fatalf("%d bytes are held, and a snapshot takes %d", held, one)
	}
	c.sendBodies("jobs", "more")
	r.take()
	r.clean()
	if held = r.e.node.Log.Reserved() - segment; held < one || held >= 2*one+segment/2 {
		t.Fatalf("%d bytes are held beside two snapshots of %d", held, one)
	}
}

// TestSettledLogGoesFromAFullDisk: below the size that the log may have, if a size was given. What no group has read
// stays.
func TestSettledLogGoesFromAFullDisk(t *testing.T) {
	t.Parallel()
	const segment = 64 << 10
	for _, x := range []struct {
		name  string
		bytes int64
		goes  bool
	}{{"a size is given", 1000 * segment, true}, {"the time is all that is given", 0, false}} {
		t.Run(x.name, func(t *testing.T) {
			disk := newSmallDisk(unsyncedFS{mmaplog.OS}, 500*segment, 1000*segment)
			r := newRig(t, func(o *Options) {
				o.Internal.FS, o.Watermark, o.SegmentBytes, o.Retention = disk, 90, segment, Retention{Age: 72 * time.Hour, Bytes: x.bytes}
			})
			c := r.dial()
			for r.e.Log().Appended() < 4*segment {
				c.sendBodies("jobs", strings.Repeat("x", 8000))
			}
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
			disk.free.Store(99 * segment) // a segment below the watermark
			for range 4 {
				r.pass(time.Minute)
			}
			if n := r.removed(); n > 0 != x.goes {
				t.Fatalf("%d segments went", n)
			}
		})
	}
}

func TestFullDiskRefusesInOrder(t *testing.T) {
	// Given a broker whose disk has no room for another segment,
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes = disk, 256<<10 })
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "x", "y")
	p := c.pop(popRequest(s.Session, "jobs", 2))
	disk.full.Store(true)
	// when messages are sent until they are refused,
	body := strings.Repeat("b", 8<<10)
	req := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, body)}}
	var refused bool
	for range 200 {
		if a := c.call(protocol.OpSend, 0, req); a.Status == protocol.StoreFull {
			refused = true
			break
		} else if a.Status != protocol.OK {
			t.Fatalf("send: %s", a.Status)
		}
	}
	if !refused {
		t.Fatal("sends were never refused")
	}
	// then nothing new is made either,
	if a := fillWithSessions(t, c); a.Status != protocol.StoreFull {
		t.Fatalf("register: %s", a.Status)
	}
	for code, request := range map[protocol.Opcode]interface{ Append([]byte) []byte }{
		protocol.OpCreateGroup: &protocol.GroupRequest{Name: "new"},
		protocol.OpUpdateGroup: &protocol.GroupRequest{Name: "g"},
		protocol.OpCreateTopic: &protocol.CreateTopicRequest{Name: "new", Queues: 1},
	} {
		if status, _ := c.refused(code, 0, request); status != protocol.StoreFull && status != protocol.OK {
			t.Errorf("%s: %s", code, status)
		}
	}
	// but acks, releases and session ends still go through,
	if res := c.ack(s.Session, p.Rows[0].Receipt); res[0].Status != protocol.OK {
		t.Fatalf("ack: %+v", res)
	}
	if res := c.change(s.Session, protocol.ChangeEntry{Receipt: p.Rows[1].Receipt, Ordinal: 1}); res[0].Status != protocol.OK {
		t.Fatalf("release: %+v", res)
	}
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s.Session}, nil)
	// and when there is room again, sends do too.
	disk.full.Store(false)
	r.until("a send that succeeds", func() bool { return c.call(protocol.OpSend, 0, req).Status == protocol.OK })
}

// smallFS is the machine's file system, with so many bytes free for what is allocated.
type smallFS struct {
	mmaplog.FS
	free atomic.Int64
}

type smallFile struct {
	mmaplog.File
	fs *smallFS
}

func (f *smallFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &smallFile{file, f}, nil
}

func (f *smallFS) Remove(name string) error {
	if info, err := os.Stat(name); err == nil && filepath.Base(filepath.Dir(name)) == "reserve" {
		f.free.Add(info.Size())
	}
	return f.FS.Remove(name)
}

func (f *smallFS) Space(string) (free, total int64, err error) { return f.free.Load(), 16 << 20, nil }

func (f *smallFile) Allocate(off, n int64) error {
	if f.fs.free.Add(-n) < 0 {
		f.fs.free.Add(n)
		return syscall.ENOSPC
	}
	return f.File.Allocate(off, n)
}

func TestSendersAloneDoNotStopConsumers(t *testing.T) {
	t.Parallel()
	for _, rest := range []int64{smallSegment / 16, smallSegment / 2} {
		t.Run(fmt.Sprint(rest), func(t *testing.T) { sendersDoNotStopConsumers(t, rest) })
	}
}

const smallSegment = 1 << 20

func sendersDoNotStopConsumers(t *testing.T, rest int64) {
	// Given a disk with room for some segments and a rest, and a group that has yet to consume,
	disk := &smallFS{FS: unsyncedFS{mmaplog.OS}}
	disk.free.Store(8*smallSegment + rest)
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes, o.Watermark = disk, smallSegment, 99 })
	c := r.dial()
	s := c.register("g", "a")
	// when messages are sent until they are refused, faster than the cleaner looks,
	req := &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, strings.Repeat("b", 32<<10))}}
	sent := 0
	for ; c.call(protocol.OpSend, protocol.FlagCreate, req).Status == protocol.OK; sent++ {
		if sent > 9*smallSegment/(32<<10) {
			t.Fatal("sends were never refused")
		}
	}
	r.until("the next segment", func() bool { return r.e.Log().DiskFree() > smallSegment })
	// and the cleaner looks,
	r.clean()
	// then the group can still take and settle all of them.
	for taken := 0; taken < sent; {
		p := c.pop(popRequest(s.Session, "jobs", 16))
		if len(p.Rows) == 0 {
			t.Fatalf("after %d of %d messages a pop gave none; %d bytes are free", taken, sent, disk.free.Load())
		}
		for i := range p.Rows {
			if res := c.ack(s.Session, p.Rows[i].Receipt); res[0].Status != protocol.OK {
				t.Fatalf("ack: %+v", res)
			}
		}
		taken += len(p.Rows)
	}
}

// fillWithSessions registers consumers until one is refused, which must come before the space for acks is used up.
func fillWithSessions(t *testing.T, c *conn) (last answer) {
	t.Helper()
	for i := range 5000 {
		last = c.call(protocol.OpRegister, 0, &protocol.RegisterRequest{
			Group: "g", ConsumerID: strings.Repeat("c", 200) + fmt.Sprint(i%50), Nonce: [16]byte{1, byte(i), byte(i >> 8)},
		})
		if last.Status != protocol.OK {
			break
		}
	}
	return last
}

// TestAnOrderlyStopDoesNotWaitForAFullDisk: records wait in the ring for a segment that cannot be had.
func TestAnOrderlyStopDoesNotWaitForAFullDisk(t *testing.T) {
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes = disk, 64<<10 })
	c := r.dial()
	r.ahead()
	disk.full.Store(true)
	body := strings.Repeat("x", 4000)
	for range 100 {
		a := c.call(protocol.OpSend, protocol.FlagCreate, &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, body)}})
		if a.Status == protocol.StoreFull {
			break
		}
	}
	func() { // no request would be allowed to
		sec := r.e.enter()
		defer sec.Unlock()
		for range r.e.node.Log.DiskFree()/codec.HeaderBytes + 20 {
			if _, err := sec.Tx.Write(journal.Need{}, (*journal.Tx).AppendClock); err != nil {
				t.Error(err)
			}
		}
	}()
	if r.e.node.Log.DiskFree() > 0 || !r.e.node.Log.DiskFull() {
		t.Fatalf("%d bytes are free", r.e.node.Log.DiskFree())
	}
	done := make(chan error, 1)
	e := r.e
	go func() { done <- e.Close() }()
	select {
	case err := <-done:
		if err == nil {
			t.Error("it stopped cleanly without room for the records")
		}
		r.e = nil
	case <-time.After(patience):
		e.Abort()
		<-done
		r.e = nil
		t.Fatal("Close waits")
	}
}
