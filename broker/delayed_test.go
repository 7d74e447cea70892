package broker

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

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
	disk := &fillableFS{FS: noReserve{unsyncedFS{mmaplog.OS}}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.Watermark = disk, 90 })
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

// TestAListHasEachMessageOnce: a kill leaves entries in the index that the replay of the log adds again.
func TestAListHasEachMessageOnce(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.send("jobs", after(time.Hour, "a"))
	r.commit()
	r.take()
	c.send("jobs", after(time.Hour, "b"), after(time.Hour, "c"))
	r.commit()
	if err := r.e.node.Delays.Index.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.restart()
	c = r.dial()
	var a protocol.ListDelayedAnswer
	c.ok(protocol.OpListDelayed, 0, &protocol.ListDelayedRequest{Topic: "jobs", Max: 100}, &a)
	if a.Pending != 3 || len(a.Rows) != 3 {
		t.Errorf("%d are pending, %d are listed", a.Pending, len(a.Rows))
	}
}

// TestManyOfOneMoment: of a thousand messages that are due at one moment some are recalled, moved ones among them. What became of each is told in one request.
func TestManyOfOneMoment(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	when := r.clock.wall.Add(time.Hour)
	var messages []codec.Message
	for range 1000 {
		messages = append(messages, at(when, "x"))
	}
	var refs []protocol.DelayRef
	for i, res := range c.send("jobs", messages...) {
		refs = append(refs, refOf(res))
		if i%10 == 0 { // to the same moment: the handle stays, the place does not
			var a protocol.DelayAnswer
			c.ok(protocol.OpReschedule, 0, &protocol.RescheduleRequest{Topic: "jobs", Entries: []protocol.RescheduleEntry{
				{Handle: res.Handle, MessageID: res.MessageID, Calendar: true, DeliverAt: uint64(when.UnixMilli())},
			}}, &a)
			if a.Results[0].Status != protocol.OK || a.Results[0].Handle != res.Handle {
				t.Fatalf("%+v", a.Results[0])
			}
		}
	}
	all := func(want func(i int) protocol.Status) {
		t.Helper()
		for i, res := range c.recall("jobs", refs...) {
			if res.Status != want(i) {
				t.Fatalf("message %d: %+v, want %s", i, res, want(i))
			}
		}
	}
	var odd []protocol.DelayRef
	for i := range refs {
		if i%5 == 0 {
			odd = append(odd, refs[i])
		}
	}
	for i, res := range c.recall("jobs", odd...) {
		if res.Status != protocol.OK {
			t.Fatalf("message %d: %+v", 5*i, res)
		}
	}
	r.clock.addMono(time.Hour)
	r.clock.setWall(when)
	r.advance(time.Second)
	all(func(i int) protocol.Status {
		if i%5 == 0 {
			return protocol.NotPending
		}
		return protocol.AlreadyDelivered
	})
}
