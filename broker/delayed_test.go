package broker

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// after is a message that is delayed.
func after(d time.Duration, body string) codec.Message {
	return codec.Message{Body: []byte(body), Delayed: true, DeliverAt: uint64(d.Milliseconds())}
}

// at is a message that becomes visible at a calendar time.
func at(when time.Time, body string) codec.Message {
	return codec.Message{Body: []byte(body), Delayed: true, Calendar: true, DeliverAt: uint64(when.UnixMilli())}
}

// bodies pops and acks what there is, with a session of its own.
func (c *conn) bodies(topic string) (list []string) {
	c.r.t.Helper()
	session := c.register("g", "reader").Session
	for {
		c.r.commit()
		p := c.pop(popRequest(session, topic, 100))
		if len(p.Rows) == 0 {
			return list
		}
		for i := range p.Rows {
			list = append(list, c.bodyOf(&p, i))
		}
		c.ack(session, receipts(&p)...)
	}
}

func (r *rig) want(got []string, want ...string) {
	r.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		r.t.Fatalf("got %v, want %v", got, want)
	}
}

func refOf(res protocol.SendResult) protocol.DelayRef {
	return protocol.DelayRef{Handle: res.Handle, MessageID: res.MessageID}
}

func (c *conn) recall(topic string, refs ...protocol.DelayRef) []protocol.DelayResult {
	c.r.t.Helper()
	var a protocol.DelayAnswer
	c.ok(protocol.OpRecall, 0, &protocol.RecallRequest{Topic: topic, Entries: refs}, &a)
	return a.Results
}

func (c *conn) reschedule(topic string, ref protocol.DelayRef, d time.Duration) protocol.DelayResult {
	c.r.t.Helper()
	var a protocol.DelayAnswer
	c.ok(protocol.OpReschedule, 0, &protocol.RescheduleRequest{Topic: topic, Entries: []protocol.RescheduleEntry{
		{Handle: ref.Handle, MessageID: ref.MessageID, DeliverAt: uint64(d.Milliseconds())},
	}}, &a)
	return a.Results[0]
}

func (c *conn) stat(name string) uint64 {
	c.r.t.Helper()
	var a protocol.StatsAnswer
	c.ok(protocol.OpStats, 0, nil, &a)
	for _, s := range a.Stats {
		if s.Name == name {
			return s.Value
		}
	}
	c.r.t.Fatalf("there is no figure %s", name)
	return 0
}

// TestADelayedMessageBecomesVisibleWhenItIsDue: not a millisecond earlier, with its id, its time of birth and everything that its sender gave; and
// once.
func TestADelayedMessageBecomesVisibleWhenItIsDue(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a").Session
	m := after(3*time.Second, "later")
	m.Tag, m.Key = "tag", "key"
	born := r.clock.wall
	res := c.send("jobs", m)[0]
	if res.Status != protocol.OK || res.Handle == 0 || res.Offset != 0 {
		t.Fatalf("%+v", res)
	}
	c.sendBodies("jobs", "now")
	r.want(c.bodies("jobs"), "now")
	if n := c.stat("delay_pending"); n != 1 {
		t.Fatalf("%d are pending", n)
	}
	r.advance(3*time.Second - time.Millisecond)
	r.want(c.bodies("jobs"))
	r.advance(time.Millisecond)
	r.commit()
	p := c.pop(popRequest(s, "jobs", 10))
	if len(p.Rows) != 1 {
		t.Fatalf("%d messages", len(p.Rows))
	}
	h, assigned, payload, err := codec.ReadRecord(p.Record(0))
	if err != nil {
		t.Fatal(err)
	}
	place := codec.ParseMessagePlace(assigned)
	var v codec.View
	if err := v.Parse(payload); err != nil {
		t.Fatal(err)
	}
	if h.Type != codec.TypeMessage || place.ID != res.MessageID || place.Queue != res.Queue || h.Born() != born.UnixMilli() ||
		string(v.Tag) != "tag" || string(v.Key) != "key" || string(v.Body) != "later" {
		t.Fatalf("%+v, %+v, %q", h, place, v.Body)
	}
	c.ack(s, receipts(&p)...)
	r.advance(time.Minute)
	r.want(c.bodies("jobs"))
	if n := c.stat("delay_delivered"); n != 1 {
		t.Fatalf("%d were delivered", n)
	}
}

// TestWhatIsOverIsNow: no delay, and a time that has passed, make an ordinary message.
func TestWhatIsOverIsNow(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	for _, res := range c.send("jobs", after(0, "a"), at(r.clock.wall.Add(-time.Hour), "b"), at(r.clock.wall, "c")) {
		if res.Status != protocol.OK || res.Handle != 0 {
			t.Fatalf("%+v", res)
		}
	}
	r.want(c.bodies("jobs"), "a", "b", "c")
}

// TestClocksOfDelayedMessages: the wall clock is set an hour back, and two hours forward. Durations do not care, calendar times follow.
func TestClocksOfDelayedMessages(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.send("jobs", after(10*time.Second, "duration"), at(r.clock.wall.Add(20*time.Second), "calendar"))
	r.clock.addWall(-time.Hour)
	r.advance(9 * time.Second)
	r.want(c.bodies("jobs"))
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "duration")
	r.advance(time.Minute)
	r.want(c.bodies("jobs"))
	c.send("jobs", after(10*time.Second, "duration 2"))
	r.clock.addWall(2 * time.Hour)
	r.advance(time.Millisecond)
	r.want(c.bodies("jobs"), "calendar")
	r.advance(10 * time.Second)
	r.want(c.bodies("jobs"), "duration 2")
}

func TestDelaysThatAreTooLong(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	year := protocol.MaxDelayMs * time.Millisecond
	overflow := after(0, "x")
	overflow.DeliverAt = 1<<64 - 1
	far := at(r.clock.wall, "x")
	far.DeliverAt = 1<<63 + 5
	for i, res := range c.send("jobs", after(year, "most"), after(year+time.Millisecond, "x"), at(r.clock.wall.Add(year), "most"),
		at(r.clock.wall.Add(year+time.Millisecond), "x"), overflow, far) {
		want := protocol.Invalid
		if i == 0 || i == 2 {
			want = protocol.OK
		}
		if res.Status != want {
			t.Errorf("message %d: %+v", i, res)
		}
	}
}

// TestDueInOrder: messages of one queue become visible in the order in which they are due, however they were sent, and after a restart that slept
// through all of it.
func TestDueInOrder(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprintf("restart %t", restart), func(t *testing.T) {
			r := newRig(t, nil)
			c := r.dial()
			seed := testsize.Seed()
			t.Logf("seed %d", seed)
			rnd := rand.New(rand.NewPCG(seed, 1))
			var want []string
			for _, i := range rnd.Perm(2000) {
				m := after(time.Duration(1000+i)*time.Millisecond, fmt.Sprintf("%04d", i))
				m.Key = "one"
				c.send("jobs", m)
			}
			for i := range 2000 {
				want = append(want, fmt.Sprintf("%04d", i))
			}
			if restart {
				r.clock.add(time.Hour)
				r.restart()
				c = r.dial()
			}
			r.advance(4 * time.Second)
			r.want(c.bodies("jobs"), want...)
		})
	}
}

// TestRecall: what is pending is taken back, once; whoever comes too late is told when and where it became visible.
func TestRecall(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	sent := c.send("jobs", after(time.Second, "a"), after(2*time.Second, "b"), after(3*time.Second, "c"))
	c.send("other", after(time.Hour, "x"))
	if res := c.recall("jobs", refOf(sent[1]))[0]; res.Status != protocol.OK {
		t.Fatalf("%+v", res)
	}
	r.advance(2500 * time.Millisecond)
	r.want(c.bodies("jobs"), "a")
	unknown := refOf(sent[2])
	unknown.MessageID[9]++
	wrong := refOf(sent[2])
	wrong.Handle++
	results := c.recall("jobs", refOf(sent[0]), refOf(sent[1]), unknown, wrong)
	want := []protocol.Status{protocol.AlreadyDelivered, protocol.NotPending, protocol.HandleNotFound, protocol.NotPending}
	for i, res := range results {
		if res.Status != want[i] {
			t.Errorf("entry %d: %+v, want %s", i, res, want[i])
		}
	}
	if res := results[0]; res.Queue != sent[0].Queue || res.Offset != 0 || time.UnixMilli(int64(res.AtMs)).Sub(r.clock.wall) < -1500*time.Millisecond {
		t.Errorf("delivered: %+v", res)
	}
	if res := c.recall("other", refOf(sent[2]))[0]; res.Status != protocol.Invalid {
		t.Errorf("of another topic: %+v", res)
	}
	if status, _ := c.refused(protocol.OpRecall, 0, &protocol.RecallRequest{Topic: "none", Entries: []protocol.DelayRef{refOf(sent[2])}}); status != protocol.TopicNotFound {
		t.Errorf("of no topic: %s", status)
	}
	// After a restart all of it is still so.
	r.restart()
	c = r.dial()
	for i, res := range c.recall("jobs", refOf(sent[0]), refOf(sent[1])) {
		if res.Status != want[i] {
			t.Errorf("after a restart: entry %d: %+v, want %s", i, res, want[i])
		}
	}
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "c")
	if n := c.stat("delay_pending"); n != 1 {
		t.Errorf("%d are pending", n)
	}
}

// TestReschedule: the message keeps its id and its place; the old handle is void.
func TestReschedule(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	sent := c.send("jobs", after(time.Second, "a"), after(time.Hour, "b"))
	moved := c.reschedule("jobs", refOf(sent[0]), time.Minute)
	if moved.Status != protocol.OK || moved.Handle == sent[0].Handle || moved.Queue != sent[0].Queue {
		t.Fatalf("%+v", moved)
	}
	soon := c.reschedule("jobs", refOf(sent[1]), 0)
	r.advance(250 * time.Millisecond)
	r.want(c.bodies("jobs"), "b")
	r.advance(30 * time.Second)
	r.want(c.bodies("jobs"))
	if res := c.recall("jobs", refOf(sent[0]))[0]; res.Status != protocol.NotPending {
		t.Errorf("the old handle: %+v", res)
	}
	r.restart()
	c = r.dial()
	again := protocol.DelayRef{Handle: moved.Handle, MessageID: sent[0].MessageID}
	later := c.reschedule("jobs", again, time.Minute)
	if later.Status != protocol.OK {
		t.Fatalf("%+v", later)
	}
	if res := c.reschedule("jobs", protocol.DelayRef{Handle: later.Handle, MessageID: sent[0].MessageID}, 400*24*time.Hour); res.Status != protocol.Invalid {
		t.Errorf("too far ahead: %+v", res)
	}
	r.advance(59 * time.Second)
	r.want(c.bodies("jobs"))
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "a")
	if res := c.recall("jobs", protocol.DelayRef{Handle: soon.Handle, MessageID: sent[1].MessageID})[0]; res.Status != protocol.AlreadyDelivered {
		t.Errorf("delivered under its new handle: %+v", res)
	}
}

// TestARepeatedDelayedSendGetsItsHandle: by number and by unique key, before and after it was delivered.
func TestARepeatedDelayedSendGetsItsHandle(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	numbered, keyed := after(time.Second, "a"), after(time.Second, "b")
	numbered.ProducerID, numbered.Sequence = 7, 1
	keyed.UniqueKey = "order 9"
	first := c.send("jobs", numbered, keyed)
	for range 3 {
		for i, res := range c.send("jobs", numbered, keyed) {
			if res != first[i] {
				t.Fatalf("message %d: %+v, first %+v", i, res, first[i])
			}
		}
		r.advance(time.Second)
	}
	if got := c.bodies("jobs"); len(got) != 2 {
		t.Fatalf("delivered: %v", got)
	}
}

// TestTopicsThatGoTakeTheirDelayedMessagesAlong: emptied or deleted, nothing pending of it is delivered any more; what comes after is.
func TestTopicsThatGoTakeTheirDelayedMessagesAlong(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	purged := c.send("purged", after(time.Second, "a"))
	deleted := c.send("deleted", after(time.Second, "b"))
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "purged"}, nil)
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "deleted"}, nil)
	if n := c.stat("delay_pending"); n != 0 {
		t.Fatalf("%d are pending", n)
	}
	if res := c.recall("purged", refOf(purged[0]))[0]; res.Status != protocol.NotPending {
		t.Errorf("of an emptied topic: %+v", res)
	}
	c.send("purged", after(2*time.Second, "c"))
	c.send("deleted", after(2*time.Second, "d")) // another topic of that name
	r.advance(3 * time.Second)
	r.want(c.bodies("purged"), "c")
	r.want(c.bodies("deleted"), "d")
	if n := c.stat("delay_dropped"); n != 2 {
		t.Errorf("%d were dropped", n)
	}
	if res := c.recall("purged", refOf(purged[0]))[0]; res.Status != protocol.NotPending {
		t.Errorf("of an emptied topic, later: %+v", res)
	}
	if res := c.recall("deleted", refOf(deleted[0]))[0]; res.Status != protocol.Invalid {
		t.Errorf("of a deleted topic: %+v", res)
	}
}

// TestDelayedMessagesOutliveTheirIndex: the directory of the index is lost, before and after snapshots; everything pending is delivered.
func TestDelayedMessagesOutliveTheirIndex(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.send("jobs", after(time.Second, "a"), after(time.Hour, "b"), after(2*time.Hour, "c"))
	for range 2 {
		r.commit()
		r.e.Abort()
		if err := os.RemoveAll(filepath.Join(r.o.Dir, "delay")); err != nil {
			t.Fatal(err)
		}
		r.open()
		r.commit()
		r.take()
		c = r.dial()
		c.send("jobs", after(3*time.Hour, "d"))
	}
	r.advance(2 * time.Second)
	r.want(c.bodies("jobs"), "a")
	r.clock.addMono(4 * time.Hour)
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "b", "c", "d", "d")
}

// TestAnIndexBuiltAnewIsBuiltAgainAfterAKill: the index is lost or damaged, and the broker is killed, twice, before the one that was built anew is on the disk.
func TestAnIndexBuiltAnewIsBuiltAgainAfterAKill(t *testing.T) {
	for what, harm := range map[string]func(dir string) error{
		"lost":    os.RemoveAll,
		"damaged": func(dir string) error { return os.WriteFile(filepath.Join(dir, "manifest"), []byte("nonsense"), 0o600) },
	} {
		t.Run(what, func(t *testing.T) {
			r := newRig(t, nil)
			c := r.dial()
			c.send("jobs", after(time.Second, "a"), after(time.Hour, "b"))
			r.commit()
			r.take()
			r.e.Abort()
			if err := harm(filepath.Join(r.o.Dir, "delay")); err != nil {
				t.Fatal(err)
			}
			for range 2 {
				r.open()
				r.e.Abort()
			}
			r.open()
			r.commit()
			c = r.dial()
			r.advance(2 * time.Second)
			r.want(c.bodies("jobs"), "a")
			r.clock.addMono(4 * time.Hour)
			r.advance(time.Second)
			r.want(c.bodies("jobs"), "b")
		})
	}
}

// TestQueueIndexOfDelayedMessagesIsRebuilt: the files of the queue index are lost; offsets, order and bodies are as they were.
func TestQueueIndexOfDelayedMessagesIsRebuilt(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	var want []string
	for i := range 50 {
		m := after(time.Duration(50-i)*time.Second, fmt.Sprint("later ", 49-i))
		m.Key = "one"
		c.send("jobs", m)
	}
	for i := range 50 {
		r.advance(time.Second)
		m := codec.Message{Key: "one", Body: fmt.Append(nil, "now ", i)}
		want = append(want, fmt.Sprint("later ", i), fmt.Sprint("now ", i))
		c.send("jobs", m)
		if i == 20 {
			r.commit()
			r.take()
		}
	}
	r.commit()
	r.e.Abort()
	if err := os.RemoveAll(filepath.Join(r.o.Dir, "queues")); err != nil {
		t.Fatal(err)
	}
	r.open()
	c = r.dial()
	r.want(c.bodies("jobs"), want...)
}

// fillableFS reports a large disk that is empty, or full.
type fillableFS struct {
	mmaplog.FS
	full atomic.Bool
}

func (f *fillableFS) Space(string) (free, total int64, err error) {
	if f.full.Load() {
		return 0, 1 << 40, nil
	}
	return 1 << 40, 1 << 40, nil
}

// TestAFullStoreKeepsDelayedMessagesPending: no room, no delivery; when there is room again they come, late and once.
func TestAFullStoreKeepsDelayedMessagesPending(t *testing.T) {
	disk := &fillableFS{FS: noReserve{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.FS, o.Watermark = disk, 90 })
	c := r.dial()
	c.send("jobs", after(time.Second, "a"))
	disk.full.Store(true)
	r.e.node.CheckDisk()
	r.clock.addMono(2 * time.Second)
	r.e.FireDue()
	if n := c.stat("delay_store_full"); n == 0 {
		t.Fatal("a FIRE was appended to a full store")
	}
	if ms := c.stat("delay_overdue_ms"); ms != 1000 {
		t.Fatalf("overdue by %d ms", ms)
	}
	disk.full.Store(false)
	r.e.node.CheckDisk()
	r.advance(250 * time.Millisecond)
	r.want(c.bodies("jobs"), "a")
	if ms := c.stat("delay_error_max_ms"); ms < 1000 {
		t.Fatalf("the greatest error is %d ms", ms)
	}
}

// TestPeekSeesDeliveredMessages: with their offsets, like others.
func TestPeekSeesDeliveredMessages(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	m := after(time.Second, "later")
	m.Key = "one"
	res := c.send("jobs", m)[0]
	c.send("jobs", codec.Message{Key: "one", Body: []byte("now")})
	r.advance(time.Second)
	r.commit()
	var a protocol.PeekAnswer
	c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Queue: res.Queue, Max: 10}, &a)
	if len(a.Rows) != 2 || a.End != 2 {
		t.Fatalf("%+v", a)
	}
	h, assigned, _, err := codec.ReadRecord(a.Record(1))
	if err != nil {
		t.Fatal(err)
	}
	if p := codec.ParseMessagePlace(assigned); h.Type != codec.TypeMessage || p.Offset != 1 || p.ID != res.MessageID {
		t.Fatalf("%+v, %+v", h, p)
	}
}

// TestListOfDelayedMessages: those of the topic, by when they are due, of both kinds.
func TestListOfDelayedMessages(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	keyed := after(3*time.Second, "c")
	keyed.Key = "the key"
	sent := c.send("jobs", after(time.Hour, "z"), keyed, at(r.clock.wall.Add(2*time.Second), "b"), after(time.Second, "a"))
	c.send("other", after(time.Second, "x"))
	c.recall("jobs", refOf(sent[0]))
	list := func(from time.Time, most uint16) protocol.ListDelayedAnswer {
		var a protocol.ListDelayedAnswer
		c.ok(protocol.OpListDelayed, 0, &protocol.ListDelayedRequest{Topic: "jobs", FromMs: uint64(from.UnixMilli()), Max: most}, &a)
		return a
	}
	a := list(time.Unix(0, 0), 10)
	if a.Pending != 3 || len(a.Rows) != 3 || a.Rows[0].MessageID != sent[3].MessageID || a.Rows[1].MessageID != sent[2].MessageID ||
		!a.Rows[1].Calendar || a.Rows[2].Key != "the key" || a.Rows[2].Handle != sent[1].Handle || a.Rows[2].BornMs != uint64(r.clock.wall.UnixMilli()) {
		t.Fatalf("%+v", a)
	}
	if a := list(r.clock.wall.Add(1500*time.Millisecond), 1); len(a.Rows) != 1 || a.Rows[0].MessageID != sent[2].MessageID {
		t.Fatalf("%+v", a)
	}
}

// TestAListGoesOnAmongMessagesDueAtOnce: page by page each message is there once, though all are due in the same
// millisecond, by both clocks.
func TestAListGoesOnAmongMessagesDueAtOnce(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: protocol.Features}, nil)
	c.send("other", after(time.Hour, "x"))
	var some []codec.Message
	for range 25 {
		some = append(some, after(time.Hour, "x"), at(r.clock.wall.Add(time.Hour), "y"))
	}
	want := map[uint64][16]byte{}
	for _, res := range c.send("jobs", some...) {
		want[res.Handle] = res.MessageID
	}
	for _, most := range []uint16{1, 7, 25, 49, 50, 60} {
		req := protocol.ListDelayedRequest{Topic: "jobs", Max: most}
		got := map[uint64]bool{}
		for pages := 0; ; pages++ {
			var a protocol.ListDelayedAnswer
			c.ok(protocol.OpListDelayed, 0, &req, &a)
			for _, row := range a.Rows {
				if got[row.Handle] || want[row.Handle] != row.MessageID {
					t.Fatalf("pages of %d: %+v is there again, or was not sent", most, row)
				}
				got[row.Handle], req.FromMs = true, row.DueMs
			}
			if req.Behind = a.Next; a.Next == 0 || pages > 60 {
				break
			}
		}
		if len(got) != len(want) {
			t.Errorf("pages of %d: %d of %d messages", most, len(got), len(want))
		}
	}
}

// TestAPurgeEmptiesTheListOfDelayedMessages: at once, long before they would have been due.
func TestAPurgeEmptiesTheListOfDelayedMessages(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.send("jobs", after(time.Hour, "a"), at(r.clock.wall.Add(time.Hour), "b"))
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	sent := c.send("jobs", after(2*time.Hour, "c"))
	for range 2 {
		var a protocol.ListDelayedAnswer
		c.ok(protocol.OpListDelayed, 0, &protocol.ListDelayedRequest{Topic: "jobs", Max: 10}, &a)
		if a.Pending != 1 || len(a.Rows) != 1 || a.Rows[0].Handle != sent[0].Handle {
			t.Fatalf("%+v", a)
		}
		r.restart()
		c = r.dial()
	}
}

// TestWhatWentWithItsTopicIsEndedSoon: long before it would have been due it counts no more against the limit, and
// keeps no log; what was sent to the emptied topic since stays pending. A start does what the one before had not
// done.
func TestWhatWentWithItsTopicIsEndedSoon(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	many := func(topic string, n int) (list []protocol.SendResult) {
		for range n / 100 {
			var some []codec.Message
			for i := range 100 {
				some = append(some, after(time.Hour+time.Duration(i)*time.Second, "x"))
			}
			some[0] = at(r.clock.wall.Add(time.Hour), "x")
			list = append(list, c.send(topic, some...)...)
		}
		return list
	}
	gone := many("purged", 1200)
	many("deleted", 1200)
	stays := many("other", 100)
	pending := func() uint64 {
		sec := r.e.enter()
		defer sec.Unlock()
		return sec.State.Delayed.Len()
	}
	for _, restarted := range []bool{false, true} {
		c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "purged"}, nil)
		c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "deleted"}, nil)
		stays = append(stays, many("purged", 100)...)
		if restarted {
			r.restart()
			c = r.dial()
		}
		if !r.e.node.Delays.EndForgotten() || pending() != uint64(len(stays)) {
			t.Fatalf("%d are pending, not %d", pending(), len(stays))
		}
		if res := c.recall("purged", refOf(gone[5]))[0]; res.Status != protocol.NotPending {
			t.Errorf("recall of a message that was purged: %+v", res)
		}
		for _, res := range c.recall("other", refOf(stays[0])) {
			if res.Status != protocol.OK && !restarted {
				t.Fatalf("recall: %+v", res)
			}
		}
		if !restarted {
			stays = stays[1:]
			many("purged", 1200)
			many("deleted", 1200)
			stays = stays[:len(stays)-100] // they go with the next purge
		}
	}
}

// TestFarMessagesSurviveRetention: their segment goes, they are moved; they can be recalled and rescheduled by the handle that SEND gave, and are delivered
// with the id and the time of birth that they had.
func TestFarMessagesSurviveRetention(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 256 << 10 })
	c := r.dial()
	born := r.clock.wall
	sent := c.send("jobs", after(300*time.Hour, "a"), after(300*time.Hour, "b"), after(300*time.Hour, "c"), after(301*time.Hour, "d"))
	gone := c.send("gone", after(300*time.Hour, "x"))
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "gone"}, nil)
	for range 3 {
		r.fillAndRetire(2)
		if first, _ := r.e.node.State.Delayed.InSegment(0); first != 0 {
			t.Fatalf("%d are pending in a segment that is gone", first)
		}
	}
	r.restart()
	c = r.dial()
	if res := c.recall("jobs", refOf(sent[1]))[0]; res.Status != protocol.OK {
		t.Fatalf("recall of a message that was moved: %+v", res)
	}
	if res := c.recall("jobs", refOf(sent[1]))[0]; res.Status == protocol.OK {
		t.Fatalf("recalled twice: %+v", res)
	}
	if res := c.recall("gone", refOf(gone[0]))[0]; res.Status == protocol.OK {
		t.Fatalf("recalled after its topic was emptied: %+v", res)
	}
	if res := c.reschedule("jobs", refOf(sent[2]), 290*time.Hour); res.Status != protocol.OK {
		t.Fatalf("reschedule of a message that was moved: %+v", res)
	}
	left := 301*time.Hour - r.clock.wall.Sub(born)
	r.clock.add(left)
	r.advance(time.Second)
	s := c.register("g", "a").Session
	r.commit()
	p := c.pop(popRequest(s, "jobs", 10))
	if len(p.Rows) != 2 {
		t.Fatalf("%d messages", len(p.Rows))
	}
	for i := range p.Rows {
		h, assigned, _, err := codec.ReadRecord(p.Record(i))
		if err != nil {
			t.Fatal(err)
		}
		if place := codec.ParseMessagePlace(assigned); place.ID != sent[3*i].MessageID && place.ID != sent[3-3*i].MessageID || h.Born() != born.UnixMilli() {
			t.Fatalf("%+v, born %d, sent at %d", place, h.Born(), born.UnixMilli())
		}
	}
	if res := c.recall("jobs", refOf(sent[0]))[0]; res.Status != protocol.AlreadyDelivered {
		t.Errorf("too late: %+v", res)
	}
}

// TestWhatBecameVisibleLateStaysAsLongAsOthers: a segment goes when it is old, and a message from it that became
// visible later stays until it is as old as messages have to be.
func TestWhatBecameVisibleLateStaysAsLongAsOthers(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 256 << 10 })
	c := r.dial()
	m := after(70*time.Hour, "late")
	m.Key = "one"
	res := c.send("jobs", m)[0]
	r.fill(c, "old", 2)
	r.cover()
	r.clock.add(70 * time.Hour)
	r.advance(time.Second)
	c.send("jobs", codec.Message{Key: "one", Body: []byte("now")})
	r.fill(c, "old", 2)
	r.cover()
	r.pass(3 * time.Hour) // the segment is 73 h old
	first := r.e.Log().First()
	if first == mmaplog.FirstPosition {
		t.Fatal("the segment stays for one message")
	}
	r.restart()
	c = r.dial()
	if got := c.bodies("jobs"); len(got) != 2 || got[0] != "late" {
		t.Fatalf("got %v", got)
	}
	r.cover()
	r.pass(70 * time.Hour)
	if r.e.Log().First() == first {
		t.Fatal("the segment with the copy stays")
	}
	if slot, _ := r.e.node.State.Topics.QueueSlot(1, res.Queue); r.e.node.State.Topics.Queue(slot).Begin == 0 {
		t.Fatal("the queue begins with a message that is gone")
	}
	r.restart()
}

// TestUnsettledLateMessagesAreCopied: a delivered message that somebody still holds when its segment goes is copied like any other.
func TestUnsettledLateMessagesAreCopied(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 256 << 10 })
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{HoldMs: protocol.HoldForever, BackOff: protocol.BackOffNone}}, nil)
	c.send("jobs", after(time.Second, "held"))
	r.fill(c, "old", 2)
	r.advance(2 * time.Second)
	r.commit()
	s := c.register("g", "a").Session
	p := c.pop(popRequest(s, "jobs", 1))
	id := codec.ParseMessagePlace(p.Record(0)[codec.HeaderBytes:]).ID
	head := codec.ParseHeader(p.Record(0))
	born := head.Born()
	r.cover()
	r.pass(80 * time.Hour)
	if r.e.Log().First() == mmaplog.FirstPosition {
		t.Fatal("nothing was removed")
	}
	r.restart()
	c = r.dial()
	r.advance(time.Minute)
	r.commit()
	s = c.register("g", "b").Session
	p = c.pop(popRequest(s, "jobs", 1))
	if len(p.Rows) != 1 || c.bodyOf(&p, 0) != "held" {
		t.Fatalf("%d messages", len(p.Rows))
	}
	if h := codec.ParseHeader(p.Record(0)); codec.ParseMessagePlace(p.Record(0)[codec.HeaderBytes:]).ID != id || h.Born() != born {
		t.Fatalf("%+v", h)
	}
}

// TestAMisplacedIndexEntryOfADelayedMessageIsFoundOut: a DELAYED record does not know its offset, the entry says whether it is in its place.
func TestAMisplacedIndexEntryOfADelayedMessageIsFoundOut(t *testing.T) {
	r := newRig(t, func(o *Options) { o.IO = mmaplog.IOStaged })
	c := r.dial()
	for i := range 2 {
		m := after(time.Second, fmt.Sprint(i))
		m.Key = "one"
		c.send("jobs", m)
	}
	r.advance(time.Second)
	r.commit()
	res := c.send("jobs", codec.Message{Key: "one"})[0]
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(r.o.Dir, "queues", "*", "*", "*"))
	if err != nil || len(files) == 0 {
		files, _ = filepath.Glob(filepath.Join(r.o.Dir, "queues", "*", "*"))
	}
	swapped := 0
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil || len(b) < 96 || strings.Count(string(b[:96]), "\x00") == 96 {
			continue
		}
		first := string(b[:32])
		copy(b[:32], b[32:64])
		copy(b[32:64], first)
		if err := os.WriteFile(f, b, 0o644); err != nil {
			t.Fatal(err)
		}
		swapped++
	}
	if swapped != 1 {
		t.Fatalf("%d files of %v have entries", swapped, files)
	}
	r.open()
	c = r.dial()
	s := c.register("g", "a").Session
	// The first pop finds the wrong entries. If their repair ends while it still reads, it also gets their messages.
	var got []string
	first := c.pop(popRequest(s, "jobs", 10))
	for i := range first.Rows {
		got = append(got, c.bodyOf(&first, i))
	}
	if len(got) > 0 {
		c.ack(s, receipts(&first)...)
	}
	r.e.node.Mender.Wait()
	r.advance(misplacedWaitMs * time.Millisecond)
	r.commit()
	got = append(got, c.bodies("jobs")...)
	slices.Sort(got)
	if res.Offset != 2 || !slices.Equal(got, []string{"", "0", "1"}) {
		t.Fatalf("the last message has the offset %d, and the pops got %q", res.Offset, got)
	}
	if c.stat("index_entries_mended") == 0 {
		t.Fatal("nothing was mended")
	}
}

// TestAnIndexThatKnowsMoreThanTheLog: a power cut takes a record of which a file of the index knows already. The message that comes next is another one, and
// is not taken for it.
func TestAnIndexThatKnowsMoreThanTheLog(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "first")
	r.commit()
	end := r.e.Log().Appended()
	c.send("jobs", after(10*time.Second, "lost"))
	r.commit()
	if err := r.e.node.Delays.Index.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.e.Abort()
	r.cut(end)
	r.open()
	c = r.dial()
	c.send("jobs", after(time.Hour, "kept"))
	r.advance(20 * time.Second)
	r.want(c.bodies("jobs"), "first")
	r.clock.addMono(time.Hour)
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "kept")
}

// TestAFireThatAPowerCutTookIsMadeAgain: the index forgets a message when its FIRE is durable, not before, whatever of its own files is.
func TestAFireThatAPowerCutTookIsMadeAgain(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Fsync, o.FsyncInterval = mmaplog.SyncInterval, time.Hour })
	c := r.dial()
	c.send("jobs", after(10*time.Second, "a"))
	r.commit()
	r.take()
	end := r.e.Log().Appended()
	r.advance(11 * time.Second)
	r.want(c.bodies("jobs"), "a")
	c.send("jobs", after(time.Hour, "b")) // so that what is in memory is written anew
	r.advance(time.Second)                // the loop has looked at what is durable since
	if err := r.e.node.Delays.Index.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.e.Abort()
	r.cut(end)
	r.open()
	c = r.dial()
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "a")
}

// TestARepeatedPopGivesDeliveredMessagesBack: the answer of a POP was lost; the same POP again gives the same messages, those that were delayed included.
func TestARepeatedPopGivesDeliveredMessagesBack(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	session := c.register("g", "a").Session
	c.send("jobs", after(time.Second, "delayed"))
	c.sendBodies("jobs", "plain")
	r.advance(2 * time.Second)
	r.commit()
	pop := popRequest(session, "jobs", 10)
	pop.Slot, pop.Sequence = 1, 1
	for _, what := range []string{"first", "repeated"} {
		if a := c.pop(pop); len(a.Rows) != 2 {
			t.Errorf("the %s POP gives %d messages, not 2", what, len(a.Rows))
		}
	}
	if n := r.e.node.Stats.IndexHoles.Load(); n != 0 {
		t.Errorf("%d holes of the index", n)
	}
}
