package broker

import (
	"io/fs"
	"log/slog"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// newHangingBacklog returns a broker whose group g has one ready job in the topic jobs, and that job's id. Its reads hang.
// The topic others has one message, whose id is other.
func newHangingBacklog(t *testing.T) (r *rig, job, other [16]byte) {
	r, disk := newSickRig(t, nil)
	c := r.dial()
	c.createTopic("jobs", 1)
	c.createTopic("others", 1)
	c.pop(popRequest(c.register("g", "a").Session, "jobs", 1))
	sent := c.send("jobs", codec.Message{Body: []byte("job")})[0]
	r.fill(c, "old", 1)
	other = c.send("others", codec.Message{Body: []byte("other")})[0].MessageID
	r.leaveOnDisk()

	healed := make(chan struct{})
	t.Cleanup(func() { close(healed) })
	disk.set(func(from, _ uint64) error {
		if from == uint64(positionOf(sent)) {
			<-healed
		}
		return nil
	})
	return r, sent.MessageID, other
}

func TestMetricsAndBacklogsAnswerWhileAReadHangs(t *testing.T) {
	t.Parallel()
	r, _, _ := newHangingBacklog(t)
	c := r.dial()
	var a protocol.ListBacklogAnswer
	if c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{Group: "g"}, &a); len(a.Rows) != 1 || a.Rows[0].Ready != 1 {
		t.Errorf("the backlog is %+v, want one ready job", a.Rows)
	}
	if ready := r.e.AllGroups().Ready; ready != 1 {
		t.Errorf("the metrics have %d ready jobs, want 1", ready)
	}
	r.until("a metric shows the read", func() bool { return c.stat("read_oldest_ms") > 0 })
}

func TestHangingQueriesDoNotBlockThoseOfOtherMessages(t *testing.T) {
	t.Parallel()
	r, job, other := newHangingBacklog(t)
	for range 20 { // more than there can be workers
		r.dial().start(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Max: 1})
		r.dial().start(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: job})
	}
	r.until("all queries wait", func() bool { return r.e.node.PeekWorkers.Pending()+r.e.node.FindWorkers.Pending() == 40 })

	c := r.dial()
	var peeked protocol.PeekAnswer
	if c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Offset: math.MaxUint64, Max: 1}, &peeked); peeked.End != 1 {
		t.Errorf("the queue ends at %d, want 1", peeked.End)
	}
	if c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "others", Max: 1}, &peeked); len(peeked.Rows) != 1 {
		t.Errorf("a peek of another topic has %d rows, want 1", len(peeked.Rows))
	}
	var found protocol.FindMessageAnswer
	if c.ok(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: other}, &found); found.State != protocol.MessageQueued {
		t.Errorf("another message has the state %v", found.State)
	}
}

func TestDelayedMessagesAreNotCalledAbsentDuringAnOutage(t *testing.T) {
	r, disk := newSickRig(t, nil)
	r.dial().createTopic("jobs", 1)
	ref := refOf(r.dial().send("jobs", after(time.Hour, "job"))[0])
	r.leaveOnDisk()
	c := r.greeted()
	disk.set(func(_, _ uint64) error { return syscall.ESTALE })

	var list protocol.ListDelayedAnswer
	request := &protocol.ListDelayedRequest{Topic: "jobs", Max: 10}
	if got := c.outcome(protocol.OpListDelayed, request, &list, func() bool { return len(list.Rows) == 1 }); got != "later" {
		t.Errorf("the list answers %q, want later", got)
	}
	peek := &protocol.PeekDelayedRequest{Topic: "jobs", Handle: ref.Handle, MessageID: ref.MessageID}
	if got := c.outcome(protocol.OpPeekDelayed, peek, new(protocol.PeekDelayedAnswer), func() bool { return true }); got != "later" {
		t.Errorf("the peek answers %q, want later", got)
	}
	if got := c.recall("jobs", ref)[0].Status; got != protocol.Unreadable {
		t.Errorf("the recall answers %s, want UNREADABLE", got)
	}
	disk.heal()
	if got := c.recall("jobs", ref)[0].Status; got != protocol.OK {
		t.Errorf("after the outage, the recall answers %s", got)
	}
}

// hangingRead is a broker whose read of the job "job" hangs until resume is called. The group g has leases of 2 s, and
// its first expiry or session loss makes a job dead.
type hangingRead struct {
	*rig
	consumer *worker
	pop      *protocol.PopRequest
	request  uint64
	resume   func()
}

func newHangingRead(t *testing.T, rules protocol.GroupRules, properties ...codec.Property) *hangingRead {
	r, disk := newSickRig(t, nil)
	c := r.dial()
	rules.InvisibleMs, rules.MaxExpiries, rules.MaxSessionLosses = 2000, 1, 1
	c.createGroup("g", rules)
	c.createTopic("jobs", 1)
	position := uint64(positionOf(c.send("jobs", codec.Message{Body: []byte("job"), Properties: properties})[0]))
	c.sendBodies("others", "other")
	r.leaveOnDisk()

	healed := make(chan struct{})
	disk.set(func(from, _ uint64) error {
		if from == position {
			<-healed
		}
		return nil
	})
	x := &hangingRead{rig: r, consumer: r.worker("g", "a"), resume: sync.OnceFunc(func() { close(healed) })}
	t.Cleanup(x.resume)
	x.pop = popRequest(x.consumer.session, "jobs", 1)
	x.pop.Sequence = 1
	x.request = x.startPop()
	return x
}

// startPop sends the pop, and waits until the memory for its answer is set aside.
func (x *hangingRead) startPop() (request uint64) {
	before := x.consumer.kept
	request = x.consumer.start(protocol.OpPop, 0, x.pop)
	x.until("the pop waits for its read", func() bool { return x.consumer.kept > before })
	return request
}

// wantFirstAttempt checks that an answer has the job with a whole lease, and that nothing was counted against the job.
func (x *hangingRead) wantFirstAttempt(p protocol.PopAnswer) {
	x.t.Helper()
	x.want(x.consumer.bodiesOf(p), "job")
	if row := p.Rows[0]; row.Attempt != 1 || row.Expiries+row.SessionLosses != 0 || row.RemainingMs != 2000 {
		x.t.Errorf("the job comes as attempt %d with %d ms, after %d expiries and %d session losses",
			row.Attempt, row.RemainingMs, row.Expiries, row.SessionLosses)
	}
}

// wantExpiryAfterTwoSeconds checks that the lease, once delivered, runs like any other.
func (x *hangingRead) wantExpiryAfterTwoSeconds() {
	x.t.Helper()
	if x.advance(1750 * time.Millisecond); x.consumer.stat("leases_expired") != 0 {
		x.t.Error("the lease has expired early")
	}
	if x.advance(500 * time.Millisecond); x.consumer.stat("leases_expired") != 1 {
		x.t.Error("the lease has not expired")
	}
}

func TestALeaseBeginsWhenItsSlowAnswerLeaves(t *testing.T) {
	x := newHangingRead(t, protocol.GroupRules{StalledMs: 10_000, OnStalled: protocol.OnStalledRelease})
	x.live(100*time.Second, x.consumer)
	if x.consumer.stat("sessions_found_stalled") != 0 {
		t.Error("the consumer counts as stalled although it has received nothing")
	}
	x.resume()
	x.wantFirstAttempt(x.consumer.popped(x.consumer.wait(x.request)))
	x.wantExpiryAfterTwoSeconds()
}

func TestARepeatedPopTakesOverAnUnsentAnswer(t *testing.T) {
	x := newHangingRead(t, protocol.GroupRules{})
	x.live(20*time.Second, x.consumer)
	repeated := x.startPop()
	x.live(50*time.Second, x.consumer)
	x.resume()
	if a := x.consumer.wait(x.request); a.Status != protocol.Superseded {
		t.Errorf("the first pop gets %s, want SUPERSEDED", a.Status)
	}
	x.wantFirstAttempt(x.consumer.popped(x.consumer.wait(repeated)))
	x.wantExpiryAfterTwoSeconds()
}

// The repetition was answered with EMPTY, so the consumer will not ask for what the first pop gets afterwards.
func TestAPopOfAClosedConnectionGetsNoOtherJobAfterItsRead(t *testing.T) {
	x := newHangingRead(t, protocol.GroupRules{})
	x.live(time.Second, x.consumer)
	x.consumer.close()
	c := x.dial()
	c.ok(protocol.OpChangeLease, 0, &protocol.ChangeLeaseRequest{Group: "g", Topic: "jobs"}, nil)
	x.want(c.bodiesOf(c.pop(x.pop)))
	x.resume()
	x.until("the read has ended", func() bool { return x.e.leader().PopWorkers.Pending() == 0 })
	x.pop.Sequence++
	x.want(c.bodiesOf(c.pop(x.pop)), "job")
}

func TestAnUnreadableJobLosesItsLeaseWhenTheLogHasRoomAgain(t *testing.T) {
	r, disk := newSickRig(t, nil)
	c := r.dial()
	c.createTopic("jobs", 1)
	position := uint64(positionOf(c.sendBodies("jobs", "job", "readable")[0]))
	r.leaveOnDisk()
	c = r.dial()
	session := c.register("g", "a").Session

	// The log's buffer is full from the first read of the job until the sixth.
	var reads atomic.Int32
	all := r.e.Log().RingBytes()
	makeRoom := sync.OnceFunc(func() { r.e.node.Journal.Return(all) })
	disk.set(func(from, _ uint64) error {
		if from != position {
			return nil
		}
		switch reads.Add(1) {
		case 1:
			r.e.node.Journal.Promise(all, math.MaxInt64)
		case 6:
			makeRoom()
		}
		return syscall.ENOMEM
	})
	r.want(c.bodiesOf(c.pop(popRequest(session, "jobs", 2))), "readable")
	makeRoom()
	disk.heal()
	r.advance(6 * time.Second)
	r.want(c.bodiesOf(c.pop(popRequest(session, "jobs", 1))), "job")
}

func TestASessionThatEndsCostsItsUnsentJobsNothing(t *testing.T) {
	x := newHangingRead(t, protocol.GroupRules{})
	x.advance(time.Minute)
	x.resume()
	if a := x.consumer.wait(x.request); a.Status != protocol.SessionNotFound {
		t.Errorf("the pop gets %s, want SESSION_NOT_FOUND", a.Status)
	}
	x.wantFirstAttempt(x.worker("g", "b").take(1))
}

func TestASlowAnswerUsesUpNoTotalTime(t *testing.T) {
	x := newHangingRead(t, protocol.GroupRules{MaxTotalMs: 10_000})
	x.live(20*time.Second, x.consumer)
	x.resume()
	p := x.consumer.popped(x.consumer.wait(x.request))
	if x.wantFirstAttempt(p); p.Rows[0].BudgetMs != 8000 {
		t.Errorf("renewals can add %d ms to the lease, want 8000", p.Rows[0].BudgetMs)
	}
}

func TestHangingReadsOfOneGroupDelayNoOtherGroup(t *testing.T) {
	x := newHangingRead(t, protocol.GroupRules{})
	for range 40 { // each of these sessions is granted the job, which its predecessor has not seen
		x.consumer.session = x.consumer.register("g", "a").Session
		x.pop.Session = x.consumer.session
		x.startPop()
	}
	c := x.dial()
	x.want(c.bodiesOf(c.pop(popRequest(c.register("h", "b").Session, "others", 1))), "other")
}

func TestOneHangingReadDelaysNoOtherJobOfItsGroup(t *testing.T) {
	x := newHangingRead(t, protocol.GroupRules{})
	for range 5 {
		x.startPop()
	}
	c := x.dial()
	x.want(c.bodiesOf(c.pop(popRequest(c.register("g", "b").Session, "others", 1))), "other")
}

func TestAMessagesOwnLeaseLengthBeginsAfterItsRead(t *testing.T) {
	x := newHangingRead(t, protocol.GroupRules{}, codec.Property{Name: codec.PropertyInvisible, Value: "100"})
	x.advance(150 * time.Millisecond)
	x.resume()
	if p := x.consumer.popped(x.consumer.wait(x.request)); len(p.Rows) != 1 || p.Rows[0].RemainingMs != 100 {
		t.Errorf("the answer has the leases %+v, want one of 100 ms", p.Rows)
	}
}

func TestALeaseClockThatStandsStillIsLoggedAndCounted(t *testing.T) {
	var logs logtest.Buffer
	disk := &stallFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) {
		o.Internal.FS, o.Fsync, o.Logger = disk, mmaplog.SyncAlways, slog.New(slog.NewTextHandler(&logs, nil))
	})
	c := r.dial()
	c.sendBodies("jobs", "a")
	const line = "the lease clock stands still"
	if r.advance(time.Minute); strings.Contains(logs.String(), line) || c.stat("lease_clock_stopped_ms") != 0 {
		t.Fatalf("the clock of a healthy broker counts as stopped:\n%s", logs.String())
	}

	disk.stall.Lock()
	send := c.start(protocol.OpSend, 0, &protocol.SendRequest{Topic: "jobs", Messages: [][]byte{encoded(t, "b")}})
	r.e.node.Options.Manual = false // the lease clock now waits for the disk
	r.advance(30 * time.Second)
	r.e.node.Options.Manual = true
	disk.stall.Unlock()
	c.wait(send)
	if n := strings.Count(logs.String(), line); n != 1 {
		t.Errorf("the log has %d lines about the clock, want 1:\n%s", n, logs.String())
	}
	if ms := c.stat("lease_clock_stopped_ms"); ms < 29_000 || ms > 30_000 {
		t.Errorf("the clock has stood still for %d ms, want almost 30 s", ms)
	}
}

// evictions counts the bytes whose memory the log gives back.
type evictions struct {
	mmaplog.FS
	bytes atomic.Int64
}

type evictedFile struct {
	mmaplog.File
	disk *evictions
}

func (f *evictions) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &evictedFile{file, f}, nil
}

func (f *evictedFile) Evict(off, n int64) {
	f.disk.bytes.Add(n)
	f.File.Evict(off, n)
}

// TestMemoryOfTheLogIsGivenBackOnceItWasRead: what a group has still to be given stays in memory; what it had, or nobody waits for, goes.
func TestMemoryOfTheLogIsGivenBackOnceItWasRead(t *testing.T) {
	t.Parallel()
	disk := &evictions{FS: mmaplog.OS}
	r := newRig(t, func(o *Options) { o.Dir, o.Internal.FS, o.SegmentBytes = t.TempDir(), disk, 4<<20 })
	r.e.leader().Evict()
	c := r.dial()
	body := strings.Repeat("x", 400<<10)
	send := func(topic string) (sent int, evicted int64) {
		before := disk.bytes.Load()
		for end := r.e.Log().Appended() + 2*evictChunk; r.e.Log().Appended() < end; sent++ {
			c.sendBodies(topic, body)
		}
		if err := r.e.Log().Sync(); err != nil {
			t.Fatal(err)
		}
		r.e.leader().Evict()
		return sent, disk.bytes.Load() - before
	}

	// Given a topic that nobody has subscribed to, its messages go when they are durable.
	if _, evicted := send("unread"); evicted < evictChunk {
		t.Fatalf("%d bytes went of a topic that nobody reads, at least %d should", evicted, evictChunk)
	}

	// Given one that a group has subscribed to, they stay.
	s := c.register("readers", "a").Session
	c.pop(popRequest(s, "read", 1))
	sent, evicted := send("read")
	if evicted > evictChunk { // the chunk in which the other topic's messages end
		t.Fatalf("%d bytes went though the group was not given them", evicted)
	}

	// When the group was given them, and whatever became of them, they go.
	before := disk.bytes.Load()
	for sent > 0 {
		p := c.pop(popRequest(s, "read", 10))
		if len(p.Rows) == 0 {
			t.Fatalf("%d messages do not come", sent)
		}
		sent -= len(p.Rows)
	}
	r.e.leader().Evict()
	if evicted := disk.bytes.Load() - before; evicted < evictChunk {
		t.Fatalf("%d bytes went after the group had read all, at least %d should", evicted, evictChunk)
	}

	// They can be read all the same.
	r.advance(time.Minute) // the session ends, and gives them back
	s = c.register("readers", "b").Session
	if p := c.pop(popRequest(s, "read", 1)); len(p.Rows) != 1 || c.bodyOf(&p, 0) != body {
		t.Fatalf("a message whose memory went did not come again: %d messages", len(p.Rows))
	}
}
