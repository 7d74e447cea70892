package broker

import (
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/protocol"
)

// flipTagHash flips a bit of the tag hash in an index entry of the first topic.
func (m *mendRig) flipTagHash(offset int) {
	m.harm(indexOfFirstTopic, func(b []byte) { b[offset*consumequeue.EntryBytes+16] ^= 1 })
}

// taggedQueue is oneQueue for messages with the tag "a".
func taggedQueue(t *testing.T, n int) *mendRig {
	m := newMendRig(t, nil)
	c := m.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	req := protocol.SendRequest{Topic: "jobs"}
	for offset := range uint64(n) {
		b, err := (&codec.Message{Tag: "a", Body: []byte(bodyAt("jobs", offset))}).Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Messages = append(req.Messages, b)
	}
	c.ok(protocol.OpSend, 0, &req, nil)
	m.down()
	return m
}

func TestFlippedTagHashSkipsNoJob(t *testing.T) {
	const n = 300
	m := taggedQueue(t, n)
	m.flipTagHash(100)
	m.open()
	x := m.taker("g", "jobs")
	x.tags = []string{"a"}
	x.takeFor(20*time.Second, n)
	x.wantAllBut(n)
	if m.quiet(); m.mends.count() != 1 {
		t.Errorf("%d repairs were logged", m.mends.count())
	}
}

func TestAgeLimitKeepsAMessageWhoseIndexEntryIsLost(t *testing.T) {
	const n = 300
	m := oneQueue(t, n)
	m.zeroEntry(0)
	m.open()
	m.dial().limit("jobs", 3_600_000, 0)
	m.pass(time.Minute)
	m.clean()
	m.quiet()
	x := m.taker("g", "jobs")
	x.takeFor(20*time.Second, n)
	x.wantAllBut(n)
}

func TestSizeLimitDoesNotTakeALostIndexEntryForTheOldest(t *testing.T) {
	m := newMendRig(t, func(o *Options) { o.RingBytes = 4 << 20 })
	c := m.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 2}, nil)
	for _, queue := range []int32{1, 0} { // queue 0 has the newest messages
		req := protocol.SendRequest{Topic: "jobs", Queue: queue}
		for range 200 {
			req.Messages = append(req.Messages, encoded(t, string(make([]byte, 4000))))
		}
		c.ok(protocol.OpSend, 0, &req, nil)
	}
	m.down()
	m.zeroEntry(0)
	m.open()
	m.disk.hold.Lock() // delays the repair
	m.dial().limit("jobs", 0, 1_200_000)
	m.clean()
	m.disk.hold.Unlock()
	m.quiet()
	m.pass(time.Minute)
	m.clean()
	topics := m.e.node.State.Topics
	var begins []uint64
	for _, q := range topics.QueuesOf(topics.SlotOf(1)) {
		begins = append(begins, topics.Queue(q).Begin)
	}
	if slices.Index(begins, 0) != 0 || begins[1] == 0 {
		t.Errorf("the queues begin at %v, but only the second one has old messages", begins)
	}
}

func TestLeaseWhoseIndexEntryIsLostHoldsItsKey(t *testing.T) {
	m := newMendRig(t, nil)
	c, session := m.keyed(protocol.GroupRules{})
	c.sendKeys("a", "a")
	m.sendMany(c, "jobs", 300)
	c.take(session, 1)
	m.down()
	m.zeroEntry(0)
	m.open()
	m.disk.hold.Lock() // delays the repair
	c = m.dial()
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Ordered: true}}, nil)
	other := c.register("g", "other").Session
	m.awaitLostEntry()
	pop := c.start(protocol.OpPop, 0, popRequest(other, "jobs", 1))
	m.disk.hold.Unlock()
	m.quiet()
	p := c.popped(c.wait(pop))
	if len(p.Rows) == 0 {
		t.Fatal("after the repair, the other worker gets nothing")
	}
	if c.bodyOf(&p, 0) == "a1" {
		t.Error("the other worker gets a1 while a0 is leased")
	}
}

func TestLeaseThatIsRevokedBeforeItsKeyIsReadHoldsThatKey(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"lease release", "reset to earliest", "session fence"} {
		t.Run(name, func(t *testing.T) {
			var indexHold sync.RWMutex
			m := newMendRig(t, func(o *Options) {
				o.Internal.IndexRead = func(f *os.File, b []byte, off int64) (int, error) {
					indexHold.RLock()
					defer indexHold.RUnlock()
					return f.ReadAt(b, off)
				}
			})
			c, session := m.keyed(protocol.GroupRules{})
			c.sendKeys("a", "a")
			m.sendMany(c, "jobs", 300)
			_, receipts := c.take(session, 1)
			m.down()
			m.open() // the index is not in memory
			j := &runningJob{conn: m.dial(), holder: session}
			j.other = j.register("g", "other").Session
			indexHold.Lock()
			j.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Ordered: true}}, nil)
			revocations[name].revoke(j)
			indexHold.Unlock()
			startsKey := func() bool {
				m.quiet()
				bodies, _ := j.take(j.other, 100)
				return slices.Contains(bodies, "a0") || slices.Contains(bodies, "a1")
			}
			if startsKey() {
				t.Fatal("the other worker gets the key while the first handler may be running")
			}
			j.call(protocol.OpAck, 0, &protocol.AckRequest{Session: session, Entries: []protocol.AckEntry{{Receipt: receipts[0]}}})
			if !startsKey() {
				t.Error("the key is still busy after the holder has answered")
			}
		})
	}
}

// awaitLostEntry waits until the index has loaded a block with a lost entry.
func (m *mendRig) awaitLostEntry() {
	for deadline := time.Now().Add(patience); !m.e.node.Mender.Busy(); m.await() {
		if time.Now().After(deadline) {
			m.t.Fatal("no repair has begun")
		}
	}
	m.await()
}

func TestRetentionKeepsALateMessageWhoseIndexEntryIsLost(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention = lateSegment, Retention{Age: 10 * time.Minute} })
	m, c := &mendRig{rig: r}, r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "q", Queues: 1}, nil)
	c.keepNothing("q")
	c.send("q", after(8*time.Minute, "late"))
	record := r.e.Log().Appended()
	r.fillNumbered(c, 2)
	m.sendMany(c, "q", 300) // the search for the segment's end must not meet the lost entry
	_, offset := r.offsets("q")
	r.pass(8*time.Minute + time.Second)
	m.sendMany(c, "q", 1000)
	r.cover()
	m.down()
	m.zeroEntry(int(offset))
	r.open()
	for range 3 {
		r.pass(time.Minute + retention.ReviewEveryMs*time.Millisecond)
	}
	if r.e.Log().First() < record {
		t.Fatalf("the segment is kept by %s", r.e.leader().Retention.Held())
	}
	if !slices.Contains(r.dial().peekAll("q"), "late") {
		t.Error("the message was deleted three minutes after it became ready")
	}
}

func TestStartByTimeDoesNotGuessAtALostIndexEntry(t *testing.T) {
	m := newMendRig(t, nil)
	c := m.dial()
	c.createTopic("jobs", 1)
	m.sendMany(c, "jobs", 100)
	m.pass(time.Second)
	between := wallMs(m.time.Wall())
	m.pass(time.Second)
	m.sendMany(c, "jobs", 200)
	m.down()
	m.zeroEntry(99)
	m.open()
	m.disk.hold.Lock() // delays the repair
	c = m.dial()
	pop := popRequest(c.register("g", "a").Session, "jobs", 1)
	pop.Start, pop.StartTimeMs = protocol.StartTime, between
	reset := &protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: between, DryRun: true}
	resetStatus, _ := c.refused(protocol.OpResetGroup, 0, reset)
	popStatus, _ := c.refused(protocol.OpPop, 0, pop)
	m.disk.hold.Unlock()
	if resetStatus != protocol.Unreadable || popStatus != protocol.Unreadable {
		t.Errorf("before the repair, a reset gets %s and a first pop gets %s", resetStatus, popStatus)
	}
	m.quiet()
	c.pop(pop)
	if row := c.reset(reset).Rows[0]; row.Before != 101 || row.Next != 100 {
		t.Errorf("after the repair and one pop, a reset moves the group from offset %d to %d", row.Before, row.Next)
	}
}

func TestAJobWithAWrongIndexEntryIsFoundWhileItHasBothItsRecordAndACopy(t *testing.T) {
	m := &mendRig{rig: newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })}
	_, _, ids, _ := m.leasedJobs(2)
	m.take()
	m.restart() // the index entries must be read from their file
	c := m.dial()
	var found protocol.WaitAnswer
	m.e.leader().Retention.BeforeRemove = sync.OnceFunc(func() {
		m.otherEntry(0)
		found = c.inspectJob(ids[0])
	})
	if m.fillAndRetire(4); m.copied() < 2 || found.MessageID != ids[0] {
		t.Errorf("%d messages were copied, and the job is %+v", m.copied(), found)
	}
}

// TestAWrongIndexEntryDropsNothing: a held message whose index entry names another record is not taken for damaged.
func TestAWrongIndexEntryDropsNothing(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	forever := protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{HoldMs: protocol.HoldForever}}
	c.ok(protocol.OpCreateGroup, 0, &forever, nil)
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	s := c.register("g", "a")
	c.sendBodies("jobs", "kept", "done")
	p := c.pop(popRequest(s.Session, "jobs", 2))
	if len(p.Rows) != 2 {
		t.Fatalf("%d messages came", len(p.Rows))
	}
	kept := append([]byte(nil), p.Rows[0].Receipt...)
	if c.bodyOf(&p, 0) != "kept" {
		t.Fatal("they came in another order")
	}
	c.ack(s.Session, p.Rows[1].Receipt)
	if res := c.change(s.Session, protocol.ChangeEntry{Receipt: kept, Ordinal: 1, Cause: protocol.CauseRenew, InvisibleMs: 6 * 60 * 60 * 1000}); res[0].Status != protocol.OK {
		t.Fatal(res[0].Status)
	}
	r.fill(c, "jobs", 4)
	for range 200 {
		if p := c.pop(popRequest(s.Session, "jobs", 100)); len(p.Rows) > 0 {
			c.ack(s.Session, receipts(&p)...)
		}
	}
	r.cover()
	r.clock.addWall(retention.DefaultAge + time.Hour)
	r.commit()
	r.e.Abort()
	for _, path := range r.indexFiles() {
		b, err := os.ReadFile(path)
		if err != nil || len(b) < 64 {
			continue
		}
		copy(b[0:32], b[32:64]) // offset 0 now names the record of offset 1
		if err := os.WriteFile(path, b, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	r.open()
	r.calm()
	c = r.dial()
	r.beatFor(c, s.Session, time.Minute)
	if res := c.ack(s.Session, kept); res[0].Status != protocol.OK {
		t.Fatalf("ack of the leased message: %s %s", res[0].Status, res[0].Reason)
	}
}

// TestTheIndexIsNotTrustedWithWhatIsRemoved: an entry that is wrong where the search for a queue's beginning comes by
// costs no message.
func TestTheIndexIsNotTrustedWithWhatIsRemoved(t *testing.T) {
	t.Parallel()
	messages := map[bool]uint64{}
	for _, wrong := range []bool{false, true} {
		r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10; o.Retention.Bytes = 40 * 64 << 10 })
		c := r.dial()
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
		r.fill(c, "jobs", 40)
		r.cover()
		r.commit()
		r.e.Abort()
		for _, path := range r.indexFiles() {
			if wrong && strings.Contains(path, "/1/0/") {
				b, err := os.ReadFile(path)
				if err != nil {
					t.Fatal(err)
				}
				clear(b[128*32+1 : 128*32+8]) // offset 128: its position, but for the lowest byte
				if err := os.WriteFile(path, b, 0o644); err != nil {
					t.Fatal(err)
				}
			}
		}
		r.open()
		for range 30 { // the index is mended meanwhile
			r.pass(retention.ReviewEveryMs * time.Millisecond)
			r.await()
		}
		c = r.dial()
		var list protocol.ListTopicsAnswer
		c.ok(protocol.OpListTopics, 0, nil, &list)
		for _, x := range list.Topics {
			if x.Name == "jobs" {
				messages[wrong] = x.Messages
			}
		}
		if segments := r.e.Log().Stats().Segments; segments > 41 {
			t.Errorf("wrong entry %t: %d segments are left", wrong, segments)
		}
	}
	if messages[false] == 0 || messages[true] != messages[false] {
		t.Errorf("%d messages are left with a wrong entry, %d without", messages[true], messages[false])
	}
}
