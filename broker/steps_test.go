package broker

import (
	"bytes"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/system/cpusteal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// stepRig is a broker with the topic and the group t, and one session whose client knows steps.
type stepRig struct {
	*rig
	c        *conn
	session  uint64
	features uint64 // in addition to those of a worker of version 0.6
}

func newStepRig(t testing.TB, change func(*Options)) *stepRig {
	r := &stepRig{rig: newRig(t, func(o *Options) {
		if o.SegmentBytes = 64 << 10; change != nil {
			change(o)
		}
	})}
	r.connect()
	r.c.createTopic("t", 1)
	r.c.createGroup("t", protocol.GroupRules{
		InvisibleMs: protocol.MaxInvisibleMs, SessionTimeoutMs: protocol.MaxSessionTimeoutMs, HeartbeatMs: 60_000, BackOff: protocol.BackOffNone,
	})
	r.session = r.c.register("t", "w").Session
	return r
}

func (r *stepRig) connect() {
	r.c = r.dial()
	r.c.hello(protocol.FeatureSteps | protocol.FeatureReject | r.features)
}

// take pops all ready jobs.
func (r *stepRig) take() []protocol.LeaseRow {
	r.commit()
	return r.c.pop(popRequest(r.session, "t", protocol.MaxPopMessages)).Rows
}

// takeOne pops the only ready job.
func (r *stepRig) takeOne() []byte {
	r.t.Helper()
	rows := r.take()
	if len(rows) != 1 {
		r.t.Fatalf("%d jobs are ready, want 1", len(rows))
	}
	return rows[0].Receipt
}

// end ends a lease that has had no change.
func (r *stepRig) end(receipt []byte, cause protocol.Cause) {
	r.t.Helper()
	if got := r.c.change(r.session, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: cause, Reason: "no"})[0]; got.Status != protocol.OK {
		r.t.Fatalf("%s: %+v", cause, got)
	}
}

// list describes the steps of the job at an offset.
func (r *stepRig) list(offset uint64) (rows []string) {
	for from, more := uint32(0), true; more; {
		var a protocol.ListStepsAnswer
		r.c.ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: "t", Topic: "t", Offset: offset, From: from, MaxValueBytes: 100}, &a)
		for _, x := range a.Rows {
			if !x.HasValue && x.State != protocol.StepClosed {
				x.Value = nil
			}
			rows = append(rows, fmt.Sprintf("%s %s/%s %s %s", x.Kind, x.Name, x.Key, x.State, x.Value))
		}
		from, more = a.Next, a.Next != 0
	}
	return rows
}

func (r *stepRig) wantSteps(offset uint64, want ...string) {
	r.t.Helper()
	if got := r.list(offset); !slices.Equal(got, want) {
		r.t.Fatalf("the job has the steps %q, want %q", got, want)
	}
}

func TestACutAtAnyRecordOfAFanOutLosesAndDuplicatesNoChild(t *testing.T) {
	t.Parallel()
	keys := []string{"a", "b", "c"}
	for cut, cuts := 0, 1; cut < cuts; cut++ {
		r := newStepRig(t, func(o *Options) { o.Fsync = mmaplog.SyncNever })
		r.c.sendBodies("t", "parent")
		r.c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: "t", Topic: "t"}, nil)
		before := r.e.Log().Appended() // the first cut also loses the grant
		parent := r.takeOne()
		r.c.step(r.session, parent, fanOut(t, "t", keys...)...)
		records := r.recordsFrom(before)
		r.e.Abort()
		r.cut(records[cut])
		cuts = len(records)
		r.open()
		r.connect()

		r.c.sendBodies("t", "stranger") // it takes the offset of a child that was cut off
		r.c.step(r.session, parent, fanOut(t, "t", keys...)...)
		r.end(parent, protocol.CauseSuspended)
		r.commit()
		var bodies []string
		children := r.c.pop(popRequest(r.session, "t", 10))
		for i, row := range children.Rows {
			bodies = append(bodies, r.c.bodyOf(&children, i))
			r.c.finishWith(r.session, row.Receipt, "of "+bodies[i])
		}
		if slices.Sort(bodies); !slices.Equal(bodies, []string{"a", "b", "c", "stranger"}) {
			t.Fatalf("after a cut at record %d, the jobs are %q", cut, bodies)
		}
		r.takeOne()
		r.wantSteps(0, "gather g/ done ", "child g/a done of a", "child g/b done of b", "child g/c done of c")
	}
}

func TestAChildDoesNotStartAfterItsTimeOutIfACrashCutsOffItsCancellation(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, func(o *Options) { o.Fsync = mmaplog.SyncNever })
	r.c.sendBodies("t", "parent")
	parent, entries := r.takeOne(), fanOut(t, "t", "k")
	entries[0].Ms = 1000
	r.c.step(r.session, parent, entries...)
	before := r.e.Log().Appended()
	r.advance(time.Second)
	records := r.recordsFrom(before) // the time-out, and the cancellation
	r.e.Abort()
	r.cut(records[1])
	r.open()
	r.connect()
	if rows := r.take(); len(rows) != 0 {
		t.Errorf("the pop gets %d jobs", len(rows))
	}
	r.wantSteps(0, "gather g/ timed_out ", "child g/k timed_out ")
}

func (r *stepRig) inspect(id [16]byte) (a protocol.WaitAnswer) {
	r.c.ok(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: id, Topic: "t"}, &a)
	return a
}

// live lets days pass, in each of which retention deletes the log that the others have filled.
func (r *stepRig) live(days int) {
	for day := 0; day < days; day += 5 {
		first := r.e.Log().First()
		r.fill(r.dial(), "old", 3)
		r.cover()
		r.pass(5 * 24 * time.Hour)
		r.calm()
		if r.pass(time.Minute); r.e.Log().First() == first {
			r.t.Fatalf("no log was deleted on day %d", day)
		}
	}
}

func TestStepsOutlastRetentionAndTheHoldOfTheirGroup(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	id := r.c.sendBodies("t", "parent")[0].MessageID
	parent := r.takeOne()
	r.c.step(r.session, parent, save("first", "kept"), protocol.StepEntry{Op: protocol.StartSleep, Name: "month", Ms: 30 * 24 * 3600_000})
	r.end(parent, protocol.CauseSuspended)
	r.c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: r.session}, nil)
	r.live(25)
	if job := r.inspect(id); job.State != protocol.JobSuspended || job.Progress != "month" {
		t.Fatalf("after 25 days the job is %+v", job)
	}
	r.restart()
	r.connect()
	r.live(5)

	r.session = r.c.register("t", "w").Session
	parent = r.takeOne()
	r.c.step(r.session, parent, fanOut(t, "t", "good", "bad")...)
	r.end(parent, protocol.CauseSuspended)
	children := r.take()
	r.c.finishWith(r.session, children[0].Receipt, "result")
	r.end(children[1].Receipt, protocol.CauseReject)
	r.end(r.takeOne(), protocol.CauseReject)
	r.live(20)

	r.session = r.c.register("t", "w2").Session
	dead := r.c.dead(protocol.ListDeadRequest{Group: "t"})[0]
	r.c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "t", Topic: "t", Entries: []protocol.DeadRef{{Token: dead.Token}}}, nil)
	both := r.take()
	r.c.finishWith(r.session, both[1].Receipt, "repaired")
	r.wantSteps(0, "run first/ done kept", "sleep month/ done ", "gather g/ done ", "child g/good done result", "child g/bad done repaired")

	r.c.ack(r.session, both[0].Receipt)
	r.live(5)
	written := r.e.node.Changes()
	r.pass(time.Hour)
	if steps := r.c.stat("steps"); steps != 0 || r.e.Log().Stats().Segments > 3 || r.e.node.Changes() != written {
		t.Errorf("%d steps and %d segments remain, and %d records were added", steps, r.e.Log().Stats().Segments, r.e.node.Changes()-written)
	}
}

func TestTheResultOfAChildOutlastsItsExpiryWhileASiblingIsOpen(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, func(o *Options) { o.Retention.Age = retention.DefaultAge }) // a stated age deletes results
	r.c.sendBodies("t", "parent")
	parent := r.takeOne()
	fastID := r.c.step(r.session, parent, fanOut(t, "t", "fast", "slow")...).Results[1].MessageID
	r.end(parent, protocol.CauseSuspended)
	children := r.take()
	r.c.finishWith(r.session, children[0].Receipt, "early")
	r.c.step(r.session, children[1].Receipt, protocol.StepEntry{Op: protocol.StartSleep, Name: "nap", Ms: 9 * 24 * 3600_000})
	r.end(children[1].Receipt, protocol.CauseSuspended)
	r.c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: r.session}, nil)
	r.live(10)
	if a := r.c.call(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: fastID, Topic: "t"}); bytes.Contains(a.body, []byte("early")) {
		t.Fatal("the result of the first child has not expired")
	}

	r.session = r.c.register("t", "w").Session
	r.c.finishWith(r.session, r.takeOne(), "late")
	r.takeOne()
	r.wantSteps(0, "gather g/ done ", "child g/fast done early", "child g/slow done late")
}

func TestSegmentsFullOfLiveStepsAreNotCopiedInCircles(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	r.c.sendBodies("t", "job")
	job := r.takeOne()
	for i := range 60 {
		r.c.step(r.session, job, save(fmt.Sprint(i), strings.Repeat("v", 8000)))
	}
	r.end(job, protocol.CauseSuspended)
	before := r.e.Log().Appended()
	for range 4 {
		r.cover()
		r.pass(retention.DefaultAge + time.Hour)
	}
	if grown := r.e.Log().Appended() - before; grown > 64<<10 {
		t.Errorf("retention has appended %d bytes", grown)
	}
}

func TestADamagedStepIsReportedAsLostAlsoAfterItsSegmentIsDeleted(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	r.c.sendBodies("t", "job")
	job := r.takeOne()
	r.c.step(r.session, job, save("a", "<damaged value>"), save("b", "good"))
	r.end(job, protocol.CauseReject)
	r.fill(r.c, "old", 3)
	r.leaveOnDisk()
	(&mendRig{rig: r.rig}).damage("<damaged value>", 0, 1)
	r.connect()
	r.wantSteps(0, "run / lost ", "run b/ done good")
	r.live(5)
	r.wantSteps(0, "run / lost ", "run b/ done good")
}

func TestClientsWithoutTheFeatureSeeNoSteps(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	id := r.c.sendBodies("t", "job")[0].MessageID
	job := r.takeOne()
	r.c.step(r.session, job, protocol.StepEntry{Op: protocol.StartSleep, Name: "nap", Ms: 1000})
	r.end(job, protocol.CauseSuspended)
	r.c = r.dial()
	r.c.hello(protocol.FeatureResults)
	if state := r.inspect(id).State; state != protocol.JobRetrying {
		t.Errorf("the job has the state %d", state)
	}
	r.advance(2 * time.Second)
	if rows := r.take(); len(rows) != 1 || rows[0].Steps != 0 {
		t.Errorf("the pop gets %+v", rows)
	}
}

func TestRightsToChildrenAndSignals(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	id := r.c.sendBodies("t", "job")[0].MessageID
	r.c.createTopic("other", 1)
	r.c.addUser("root")
	root := r.as("root")
	root.addUser("worker", "consume t", "send topic:other")
	root.addUser("sender", "send,look topic:t")
	root.addUser("approver", "signal topic:t")
	root.addUser("stranger", "signal topic:other")

	r.c = r.as("worker")
	job := r.takeOne()
	r.c.step(r.session, job, protocol.StepEntry{Op: protocol.SendChild, Name: "s", Topic: "other", Data: encoded(t, "")})
	for _, topic := range []string{"t", "other"} { // the worker may not send to the first, nor wait in the second
		if a := r.c.call(protocol.OpStep, 0, &protocol.StepRequest{Session: r.session, Receipt: job, Entries: fanOut(t, topic, "k")}); a.Status != protocol.NotAllowed {
			t.Errorf("a child in %s is answered with %s", topic, a.Status)
		}
	}
	signal := &protocol.SignalRequest{MessageID: id, Name: "ok"}
	if a := r.as("sender").call(protocol.OpSignal, 0, signal); a.Status != protocol.NotAllowed {
		t.Errorf("the signal of a sender is answered with %s", a.Status)
	}
	for user, want := range map[string]protocol.SignalOutcome{"stranger": protocol.SignalNotFound, "approver": protocol.SignalStored} {
		var a protocol.SignalAnswer
		if r.as(user).ok(protocol.OpSignal, 0, signal, &a); a.Outcome != want {
			t.Errorf("the signal of %s has the outcome %d, want %d", user, a.Outcome, want)
		}
	}
}

func TestAResultThatItsReaderMayNotSeeIsHiddenAndStopsTheParent(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	r.c.sendBodies("t", "parent")
	r.c.createTopic("other", 1)
	parent := r.takeOne()
	r.c.step(r.session, parent, fanOut(t, "other", "k")...)
	r.commit()
	session := r.c.register("other", "w").Session
	r.c.finishWith(session, r.c.pop(popRequest(session, "other", 1)).Rows[0].Receipt, "secret")
	r.c.addUser("root")
	root := r.as("root")
	root.addUser("without-topic", "consume t", "look group:other")
	root.addUser("without-group", "consume t", "look topic:other")
	root.addUser("with-both", "consume t", "look other")

	for user, want := range map[string]struct {
		value  string
		holder protocol.Status
	}{"without-topic": {"", protocol.NotAllowed}, "without-group": {"", protocol.NotAllowed}, "with-both": {"secret", protocol.OK}} {
		r.c = r.as(user)
		r.wantSteps(0, "gather g/ done ", "child g/k done "+want.value)
		if a := r.c.call(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: "t", Topic: "t", Receipt: parent}); a.Status != want.holder {
			t.Errorf("the holder %s is answered with %s, want %s", user, a.Status, want.holder)
		}
	}
}

func TestAPurgedChildIsReportedAsDropped(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	r.c.createTopic("children", 1)
	r.c.createGroup("children", protocol.GroupRules{})
	r.c.pop(popRequest(r.c.register("children", "w").Session, "children", 1)) // binds the group to the topic
	r.c.sendBodies("t", "parent")
	parent := r.takeOne()
	r.c.step(r.session, parent, fanOut(t, "children", "k")...)
	r.end(parent, protocol.CauseSuspended)
	r.c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "children"}, nil)

	var a protocol.ListStepsAnswer
	r.c.ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: "t", Topic: "t", MaxValueBytes: 100}, &a)
	if len(a.Rows) != 2 || a.Rows[1].Ending != protocol.EndingDropped {
		t.Fatalf("the job has the steps %+v, want a gather and its dropped child", a.Rows)
	}
}

func TestAChildWhoseResultAFullDiskRefusesIsReportedAsLost(t *testing.T) {
	t.Parallel()
	const segment = 1 << 20
	disk := newSmallDisk(noReserve{unsyncedFS{mmaplog.OS}}, 500*segment, 1000*segment)
	r := newStepRig(t, func(o *Options) { o.Internal.FS, o.Watermark, o.SegmentBytes = disk, 90, segment })
	r.c.sendBodies("t", "parent")
	parent := r.takeOne()
	r.c.step(r.session, parent, fanOut(t, "t", "k")...)
	r.end(parent, protocol.CauseSuspended)
	child := r.takeOne()
	disk.free.Store(segment) // enough for grants and acks, but not for results
	r.clean()

	before := r.e.Log().Appended()
	if got := r.c.finishWith(r.session, child, "paid"); got.Status != protocol.OK || got.Reason != protocol.ReasonResultLost {
		t.Fatalf("the ack is answered with %+v", got)
	}
	if records := append(r.recordsFrom(before), r.e.Log().Appended()); records[1]-records[0] > node.SettleBytes {
		t.Errorf("the ack has appended %d bytes", records[1]-records[0])
	}
	r.wantSteps(0, "gather g/ done ", "child g/k lost ")
	disk.free.Store(500 * segment)
	r.restart()
	r.connect()
	r.wantSteps(0, "gather g/ done ", "child g/k lost ")
}

func TestEarlySignalsCannotKeepTheirJobsFromStarting(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, func(o *Options) { o.Limits.Steps = 4 })
	r.c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: "t", Topic: "t"}, nil)
	sent := r.c.sendBodies("t", "a", "b", "c")
	r.commit()
	signal := func(job int) protocol.Status {
		return r.c.call(protocol.OpSignal, 0, &protocol.SignalRequest{MessageID: sent[job].MessageID, Name: "ok"}).Status
	}
	for job, want := range []protocol.Status{protocol.OK, protocol.OK, protocol.LimitExceeded} {
		if got := signal(job); got != want {
			t.Errorf("the signal for job %d is answered with %s, want %s", job, got, want)
		}
	}
	rows := r.take()
	if len(rows) != 3 || rows[2].Steps != protocol.JobMayHaveSteps {
		t.Fatalf("the pop gets %+v, want three jobs that may have steps", rows)
	}
	r.c.step(r.session, rows[2].Receipt, save("started", ""))
	if got := signal(2); got != protocol.OK {
		t.Errorf("the signal for a job that has started is answered with %s", got)
	}
}

func TestTheSnapshotOfALargeFanOutFitsTheRoomThatIsReservedForIt(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	r.c.sendBodies("t", "parent")
	var keys []string
	for i := range 300 {
		keys = append(keys, fmt.Sprint(i))
	}
	r.c.step(r.session, r.takeOne(), fanOut(t, "t", keys...)...)
	if err := r.e.Check(); err != nil {
		t.Error(err)
	}
}

func TestLimitsOfOneJob(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, func(o *Options) { o.SegmentBytes, o.Internal.Verify = 4<<20, false })
	r.c.sendBodies("t", "job")
	job, full := r.takeOne(), false
	for batch := range protocol.MaxJobSteps / protocol.MaxStepEntries {
		if full {
			t.Fatalf("the job is full after %d batches", batch)
		}
		entries := make([]protocol.StepEntry, protocol.MaxStepEntries)
		for i := range entries {
			entries[i] = save(fmt.Sprint(batch, "/", i), "")
		}
		full = r.c.step(r.session, job, entries...).Full
	}
	r.c.step(r.session, job, save("its function has run", ""))
	a := r.c.call(protocol.OpStep, 0, &protocol.StepRequest{Session: r.session, Receipt: job, Entries: fanOut(t, "t")})
	if n := len(r.list(0)); !full || a.Status != protocol.TooLarge || n != protocol.MaxJobSteps+1 {
		t.Errorf("full: %t; a further step is answered with %s; %d steps are listed", full, a.Status, n)
	}
}

// BenchmarkSleepingJobs reports the memory of a million sleeping jobs, and the CPU time of the ticks of one second.
func BenchmarkSleepingJobs(b *testing.B) {
	const jobs = 1 << 20
	defer cpusteal.Now().ReportTo(b)
	r := newStepRig(b, func(o *Options) { o.SegmentBytes, o.Internal.Verify = 256<<20, false })
	heapBytes := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	before := heapBytes()
	for range jobs / protocol.MaxPopMessages {
		r.c.sendBodies("t", make([]string, protocol.MaxPopMessages)...)
		var suspensions []protocol.ChangeEntry
		var last uint64
		for _, row := range r.take() {
			sleep := protocol.StepEntry{Op: protocol.StartSleep, Name: "nap", Ms: 30 * 24 * 3600_000}
			last = r.c.start(protocol.OpStep, 0, &protocol.StepRequest{Session: r.session, Receipt: row.Receipt, Entries: []protocol.StepEntry{sleep}})
			suspensions = append(suspensions, protocol.ChangeEntry{Receipt: row.Receipt, Ordinal: 1, Cause: protocol.CauseSuspended})
		}
		r.c.wait(last)
		r.c.change(r.session, suspensions...)
		r.connect() // a connection of the rig keeps its answers
	}
	perJob := (heapBytes() - before) / jobs
	for b.Loop() {
		r.advance(time.Second)
	}
	b.ReportMetric(perJob, "bytes/job")
	b.ReportMetric(float64(r.c.stat("messages_suspended")), "jobs")
}
