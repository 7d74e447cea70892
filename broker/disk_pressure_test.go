package broker

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// These tests fill a simulated disk with work, and expect the broker to recover by itself. A segment has 1 MiB, so all
// numbers of jobs are a 32nd of those with the default size.

const pressureSegment = 1 << 20

// pressureJob says what a job is and what its handler does. Sizes are in bytes, and 0 omits that part.
type pressureJob struct {
	body, checkpoint, value, child, result int
	delay                                  time.Duration
	sends                                  int  // the size of a job that it sends to the topic other, and does not await
	sleeps                                 bool // for a day
	poison                                 bool // all of its attempts fail

	checkpointed, suspended, done bool
}

type pressureLease struct {
	protocol.LeaseRow
	place lease.Receipt
}

// pressureRig is a broker on a small disk, with a producer and a worker. Each topic is read by the group of its name.
type pressureRig struct {
	*rig
	disk     *crashDisk
	c        *conn
	sessions map[string]uint64
	jobs     []*pressureJob // by the number at the start of the body
	open     map[string]int // confirmed jobs that are not done, by topic
	packing  *packing       // of its sends, or nil
	popSize  int
	failing  bool
	fatal    bool // a failure makes its job dead
	attempts int
	refusal  string // of the last pop, or ""
}

func newPressureRig(t *testing.T, diskBytes, retentionBytes int64) *pressureRig {
	p := &pressureRig{disk: newCrashDisk(), open: map[string]int{}, sessions: map[string]uint64{}, popSize: 8}
	p.disk.SetSpace(diskBytes)
	p.rig = newRig(t, func(o *Options) {
		o.Internal.FS, o.SegmentBytes, o.SnapshotBytes, o.Internal.Verify = unsyncedFS{p.disk}, pressureSegment, 8*pressureSegment, false
		o.Watermark, o.Retention.Bytes = 90, retentionBytes
	})
	p.connect()
	p.addTopic("t")
	return p
}

func (p *pressureRig) connect() {
	p.c = p.dial()
	p.c.hello(protocol.FeatureSteps | protocol.FeatureReject | protocol.FeatureMemoryHold | protocol.FeatureDiskHold)
	p.c.packing = p.packing
}

func (p *pressureRig) addTopic(name string) {
	p.c.createTopic(name, 2)
	p.c.createGroup(name, protocol.GroupRules{
		SessionTimeoutMs: protocol.MaxSessionTimeoutMs, HeartbeatMs: 60_000,
		BackOff: protocol.BackOffFixed, BackOffMinMs: 500, MaxFailures: 255,
	})
	p.c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: name, Topic: name}, nil)
}

// reopen restarts the broker. The worker then has to register again.
func (p *pressureRig) reopen() {
	p.restart()
	p.connect()
	clear(p.sessions)
}

// stateRetention restarts the broker with a stated age, which keeps it from deleting finished messages early.
func (p *pressureRig) stateRetention() {
	p.o.Retention.Age = retention.DefaultAge
	p.reopen()
}

// tick lets a second pass, in which the broker does its background work.
func (p *pressureRig) tick() {
	p.commit()
	p.pass(time.Second)
	p.until("the allocation of a segment", func() bool {
		free, _, _ := p.disk.Space("")
		files, _ := p.disk.ReadDir(filepath.Join(p.o.Dir, "log"))
		return len(files) == p.e.Log().Stats().Segments && (!p.e.Log().DiskFull() || free < pressureSegment)
	})
}

// accepts makes a request, which only a full disk may refuse.
func (p *pressureRig) accepts(code protocol.Opcode, request interface{ Append([]byte) []byte }, into decoder) bool {
	p.t.Helper()
	a := p.c.call(code, 0, request)
	if a.Status != protocol.OK && a.Status != protocol.Empty {
		var why protocol.ErrorBody
		if _ = why.Decode(a.body); a.Status != protocol.StoreFull {
			p.t.Fatalf("%s: %s: %s", code, a.Status, why.Message)
		}
		if code == protocol.OpPop || code == protocol.OpRegister {
			p.refusal = why.Message
		}
		return false
	}
	if err := into.Decode(a.body); err != nil {
		p.t.Fatal(err)
	}
	return true
}

func pressureBody(number, bytes int) string {
	return fmt.Sprintf("%08d", number) + strings.Repeat("x", max(bytes-8, 0))
}

func (p *pressureRig) encode(job pressureJob) []byte {
	m := codec.Message{Body: []byte(pressureBody(len(p.jobs), job.body)), Delayed: job.delay > 0, DeliverAt: uint64(job.delay.Milliseconds())}
	p.jobs = append(p.jobs, &job)
	b, err := m.Append(nil)
	if err != nil {
		p.t.Fatal(err)
	}
	return b
}

// send sends n equal jobs, and reports whether they were accepted.
func (p *pressureRig) send(topic string, n int, job pressureJob) bool {
	request := protocol.SendRequest{Topic: topic, Queue: protocol.AnyQueue}
	for range n {
		request.Messages = append(request.Messages, p.encode(job))
	}
	if !p.accepts(protocol.OpSend, &request, &protocol.SendAnswer{}) {
		return false
	}
	p.open[topic] += n
	if p.ahead(); p.e.Log().DiskFull() {
		p.tick()
	}
	return true
}

// workOneSecond runs jobs until none is ready, a pop is refused, or a quarter of a segment is written.
func (p *pressureRig) workOneSecond(topic string) {
	defer p.tick()
	if p.refusal = ""; p.sessions[topic] == 0 {
		var a protocol.RegisterAnswer
		if !p.accepts(protocol.OpRegister, &protocol.RegisterRequest{Group: topic, ConsumerID: fmt.Sprint("w", p.next)}, &a) {
			return
		}
		p.sessions[topic] = a.Session
	}
	for end := p.e.Log().Appended() + pressureSegment/4; p.e.Log().Appended() < end; {
		var a protocol.PopAnswer
		if !p.accepts(protocol.OpPop, popRequest(p.sessions[topic], topic, p.popSize), &a) || len(a.Rows) == 0 {
			return
		}
		for i := range a.Rows {
			row := pressureLease{LeaseRow: a.Rows[i]}
			p.e.node.Key.Parse(row.Receipt, &row.place)
			p.run(topic, &row, p.c.bodyOf(&a, i))
		}
	}
}

// run is one attempt of a job. It checks that the job has all that the broker has confirmed.
func (p *pressureRig) run(topic string, row *pressureLease, body string) {
	number, _ := strconv.Atoi(body[:8])
	job, session := p.jobs[number], p.sessions[topic]
	if job.done || body != pressureBody(number, job.body) || job.checkpointed && len(row.Checkpoint) != job.checkpoint {
		p.t.Fatalf("job %d (%+v) has a body of %d bytes and a checkpoint of %d", number, job, len(body), len(row.Checkpoint))
	}
	p.attempts++
	var answer protocol.AckAnswer
	mayRun := job.value+job.child == 0 || row.Steps&protocol.JobMayHaveSteps != 0
	if mayRun && job.checkpoint > 0 && !job.checkpointed {
		p.c.ok(protocol.OpCheckpoint, 0, &protocol.CheckpointRequest{Session: session, Receipt: row.Receipt, Data: make([]byte, job.checkpoint)}, &answer)
		job.checkpointed = answer.Results[0].Status == protocol.OK
	}
	var result protocol.SettleResult
	if end := p.runSteps(topic, row, job); end != nil {
		end.Receipt, end.Ordinal = row.Receipt, 1
		result = p.c.change(session, *end)[0]
	} else {
		if job.done = true; job.result > 0 {
			result = p.c.finishWith(session, row.Receipt, strings.Repeat("r", job.result))
		} else {
			result = p.c.ack(session, row.Receipt)[0]
		}
		p.open[topic]--
	}
	if result.Status != protocol.OK {
		p.t.Fatalf("the attempt of job %d ends with %+v", number, result)
	}
}

// runSteps returns how the attempt ends, or nil if the job is done.
func (p *pressureRig) runSteps(topic string, row *pressureLease, job *pressureJob) *protocol.ChangeEntry {
	postpone := &protocol.ChangeEntry{Cause: protocol.CausePostponed, InvisibleMs: 5000}
	var answer protocol.StepAnswer
	step := func(entries ...protocol.StepEntry) bool {
		return row.Steps&protocol.JobMayHaveSteps != 0 &&
			p.accepts(protocol.OpStep, &protocol.StepRequest{Session: p.sessions[topic], Receipt: row.Receipt, Entries: entries}, &answer)
	}
	switch {
	case job.value > 0 && !job.suspended && !step(save("v", strings.Repeat("v", job.value))):
		return postpone
	case p.failing && p.fatal:
		p.open[topic]--
		return &protocol.ChangeEntry{Cause: protocol.CauseReject, Reason: strings.Repeat("e", 200)}
	case p.failing || job.poison:
		return &protocol.ChangeEntry{Cause: protocol.CauseFailed, Reason: strings.Repeat("e", 200)}
	case job.suspended:
		p.wantIntactSteps(topic, row)
	case job.sleeps:
		if !step(protocol.StepEntry{Op: protocol.StartSleep, Name: "nap", Ms: 86_400_000}) {
			return postpone
		}
		return &protocol.ChangeEntry{Cause: protocol.CauseSuspended}
	case job.sends > 0:
		if !step(protocol.StepEntry{Op: protocol.SendChild, Name: "s", Topic: "other", Data: p.encode(pressureJob{body: job.sends})}) {
			return postpone
		}
		p.open["other"]++
	case job.child > 0:
		entries := fanOut(p.t, topic, "child")
		entries[1].Data = p.encode(pressureJob{body: job.child, result: 20})
		if !step(entries[:2]...) {
			return postpone
		}
		if answer.Results[1].Added {
			p.open[topic]++
		}
		if job.suspended = step(entries[2]); !job.suspended {
			return postpone
		}
		return &protocol.ChangeEntry{Cause: protocol.CauseSuspended}
	}
	return nil
}

func (p *pressureRig) wantIntactSteps(topic string, row *pressureLease) {
	var a protocol.ListStepsAnswer
	at := row.place
	p.c.ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: topic, Topic: topic, Queue: at.Queue, Offset: at.Offset, MaxValueBytes: 100}, &a)
	if len(a.Rows) < 2 {
		p.t.Fatalf("the parent at offset %d has the steps %+v", at.Offset, a.Rows)
	}
	for _, x := range a.Rows {
		if x.State == protocol.StepLost || x.State == protocol.StepOpen {
			p.t.Fatalf("the parent at offset %d resumes with a %s that is %s: %s", at.Offset, x.Kind, x.State, x.Value)
		}
	}
}

// failFor lets every attempt fail for so many seconds.
func (p *pressureRig) failFor(seconds int) {
	p.failing = true
	for range seconds {
		p.workOneSecond("t")
	}
	p.failing = false
}

// within repeats second, which takes a second, until done returns true.
func (p *pressureRig) within(seconds int, what string, second func(), done func() bool) {
	p.t.Helper()
	for ; !done(); second() {
		if seconds--; seconds < 0 {
			free, _, _ := p.disk.Space("")
			log := p.e.Log()
			p.t.Fatalf("gave up waiting for %s. Open jobs: %v; %d segments with %d bytes left; %d bytes free and %d reserved; "+
				"%d copies; the oldest segment is held by %q; the last pop got %q", what, p.open, log.Stats().Segments, log.DiskFree(),
				free, log.Reserved(), p.copied(), p.e.leader().Retention.Held(), p.refusal)
		}
	}
}

func (p *pressureRig) wantDrained(topic string) {
	p.t.Helper()
	p.within(280, "an empty backlog", func() { p.workOneSecond(topic) }, func() bool { return p.open[topic] == 0 })
}

func (p *pressureRig) wantSendsToResume() {
	p.t.Helper()
	p.within(60, "an accepted send", p.tick, func() bool { return p.send("t", 1, pressureJob{}) })
}

func (p *pressureRig) wantDiskHold() {
	p.t.Helper()
	var backlog protocol.ListBacklogAnswer
	if p.c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{Group: "t"}, &backlog); len(backlog.DiskHolds) != 1 {
		p.t.Errorf("the group's backlog has the disk holds %v", backlog.DiskHolds)
	}
	var demand protocol.ShowDemandAnswer
	if p.c.ok(protocol.OpShowDemand, 0, &protocol.NameRequest{Name: "t"}, &demand); demand.Handlers != 2 {
		p.t.Errorf("the group demands %d handlers, want one for each queue", demand.Handlers)
	}
}

func (p *pressureRig) workUntilRefused() {
	p.t.Helper()
	p.within(100, "a refused pop", func() { p.workOneSecond("t") }, func() bool { return p.refusal != "" || p.open["t"] == 0 })
}

func TestPressureOfFailingJobsEndsWhenTheirHandlersWork(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 9*pressureSegment, 8*pressureSegment)
	for range 170 {
		if !p.send("t", 10, pressureJob{body: 3000}) {
			t.Fatalf("only %d jobs fit", p.open["t"])
		}
	}
	p.failFor(40)
	before := p.attempts
	if p.failFor(20); p.attempts == before || p.attempts > before+20 || !strings.Contains(p.refusal, "keep failing") {
		t.Errorf("the failing group got %d jobs in 20 seconds, and the refusal %q", p.attempts-before, p.refusal)
	}
	p.wantDiskHold()
	if p.c.stat("pops_held_for_disk") == 0 {
		t.Error("the refused pops were not counted")
	}
	clear(p.sessions)
	p.wantDrained("t")
	p.wantSendsToResume()
}

func TestPressureOfParentsLetsTheirChildrenRun(t *testing.T) {
	t.Parallel()
	for _, childBytes := range []int{100, 40_000} {
		t.Run(fmt.Sprint(childBytes), func(t *testing.T) {
			p := newPressureRig(t, 10*pressureSegment, 8*pressureSegment)
			for p.send("t", 1, pressureJob{body: 40_000, child: childBytes}) {
			}
			p.wantDrained("t")
			p.wantSendsToResume()
		})
	}
}

func TestPressureMakesNoJobWaitForSleepingOnes(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 10*pressureSegment, 8*pressureSegment)
	p.addTopic("other")
	p.send("other", 1000, pressureJob{sleeps: true})
	p.within(10, "sleeping jobs", func() { p.workOneSecond("other") }, func() bool { return p.attempts == 1000 })
	for p.send("t", 1, pressureJob{body: 40_000, value: 10}) {
	}
	p.tick()
	p.wantDrained("t")
}

func TestPressureKeepsFinishedStepsOutOfTheSnapshots(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 10*pressureSegment, 0)
	p.send("t", 1, pressureJob{value: 10})
	p.wantDrained("t")
	if n := p.e.node.State.Steps.NumFinishedSteps(); n != 1 {
		t.Fatalf("%d finished steps are kept on an empty disk", n)
	}
	for p.send("t", 1, pressureJob{body: 40_000}) {
	}
	p.within(10, "the end of the steps", p.tick, func() bool { return p.e.node.State.Steps.NumFinishedSteps() == 0 })
}

func TestPressureOfDyingJobsLeavesRoomForTheOthers(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 10*pressureSegment, 8*pressureSegment)
	for p.send("t", 50, pressureJob{body: 1000}) {
	}
	sent := p.open["t"]
	p.fatal = true
	if p.failFor(30); p.open["t"] < sent/2 {
		t.Errorf("only %d of %d jobs have survived", p.open["t"], sent)
	}
	p.wantDrained("t")
	p.wantSendsToResume()
}

// All histories begin in the oldest segment, and together they fill several.
func TestPressureOfLongHistoriesEndsWhileTheirJobsFail(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 10*pressureSegment, 100*pressureSegment)
	p.send("t", 700, pressureJob{poison: true})
	p.within(100, "a deleted segment", func() { p.workOneSecond("t") }, func() bool { return p.e.Log().First() > pressureSegment })
	p.wantSendsToResume()
}

func TestPressureOfPoisonJobsLetsLaterJobsRun(t *testing.T) {
	t.Parallel()
	const poisonJobs = 300
	p := newPressureRig(t, 10*pressureSegment, 8*pressureSegment)
	for range poisonJobs / 10 {
		p.send("t", 10, pressureJob{body: 100, poison: true})
	}
	p.failFor(1)
	for p.send("t", 10, pressureJob{body: 4000}) {
	}
	p.failFor(20)
	p.within(60, "the healthy jobs", func() { p.workOneSecond("t") }, func() bool { return p.open["t"] == poisonJobs })
	p.wantSendsToResume()
}

// retryAfterAnHour keeps the failed jobs of t from coming back during a test.
func (p *pressureRig) retryAfterAnHour() {
	const hourMs = 3_600_000
	rules := protocol.GroupRules{BackOff: protocol.BackOffFixed, BackOffMinMs: hourMs, BackOffMaxMs: hourMs}
	p.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "t", Rules: rules}, nil)
}

func TestPressureOfFirstFailuresLetsLaterJobsRun(t *testing.T) {
	t.Parallel()
	const poisonJobs = 1560
	p := newPressureRig(t, 32*pressureSegment, 32*pressureSegment)
	p.retryAfterAnHour()
	for range poisonJobs / 10 {
		p.send("t", 10, pressureJob{body: 9000, poison: true})
	}
	for p.send("t", 10, pressureJob{body: 9000}) {
	}
	p.tick()
	p.within(30, "the healthy jobs", func() { p.workOneSecond("t") }, func() bool { return p.open["t"] == poisonJobs })
	p.wantSendsToResume()
}

func TestPressureOfFirstFailuresLeavesRoomForOtherGroups(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 10*pressureSegment, 8*pressureSegment)
	p.retryAfterAnHour()
	p.addTopic("other")
	for p.send("t", 100, pressureJob{poison: true}) && p.send("other", 10, pressureJob{body: 4000}) {
	}
	p.tick()
	p.popSize = 1
	p.workUntilRefused()
	if !strings.Contains(p.refusal, "keep failing") {
		t.Fatalf("after %d attempts, the refusal is %q", p.attempts, p.refusal)
	}
	p.popSize = 8
	p.wantDrained("other")
}

// Jobs that have begun may send beyond the watermark, and the workers of the other topic come only when the disk is full.
func TestPressureOfUnawaitedChildrenIsWorkedOff(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 10*pressureSegment, 8*pressureSegment)
	p.addTopic("other")
	p.workOneSecond("other")
	p.send("t", 400, pressureJob{sends: 30_000})
	for range 120 {
		p.workOneSecond("t")
	}
	if p.open["t"] == 0 {
		t.Fatal("the children have not filled the disk")
	}
	p.wantDrained("other")
	p.wantDrained("t")
}

// Another topic's large children have used all the room for children, and only the parents can free a segment.
func TestPressureLetsParentsSendSmallChildrenIntoTheLastRoom(t *testing.T) {
	t.Parallel()
	for name, parent := range map[string]pressureJob{
		"awaited": {body: 40_000, child: 100}, "unawaited": {body: 40_000, sends: 100},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPressureRig(t, 10*pressureSegment, 8*pressureSegment)
			p.addTopic("other")
			p.addTopic("fan")
			for range 100 {
				p.send("t", 1, parent)
			}
			p.send("fan", 200, pressureJob{sends: 30_000})
			for range 60 {
				p.workOneSecond("fan")
			}
			if p.open["fan"] == 0 {
				t.Fatal("the large children have not filled the disk")
			}
			p.wantDrained("t")
		})
	}
}

// fillWithTwoTopics sends 70% of the jobs to t and the rest to other, and works on t until pops are refused.
func (p *pressureRig) fillWithTwoTopics() {
	for p.send("t", 7, pressureJob{body: 4000, checkpoint: 1000}) && p.send("other", 3, pressureJob{body: 4000}) {
	}
	p.workUntilRefused()
}

func TestPressureEndsWithAPurge(t *testing.T) {
	t.Parallel()
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprintf("restart=%t", restart), func(t *testing.T) {
			p := newPressureRig(t, 20*pressureSegment, 0)
			p.stateRetention()
			p.addTopic("other")
			p.fillWithTwoTopics()
			p.c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "t"}, nil)
			if restart {
				p.reopen()
			}
			p.wantSendsToResume()
			p.wantDrained("other")
		})
	}
}

func TestPressureEndsWithTheSettingThatTheRefusalNames(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 20*pressureSegment, 0)
	p.stateRetention()
	p.addTopic("other")
	if p.fillWithTwoTopics(); !strings.Contains(p.refusal, "--retention-size") {
		t.Fatalf("the refusal is %q", p.refusal)
	}
	p.wantDiskHold()
	p.o.Retention.Bytes = 100 * pressureSegment
	p.reopen()
	p.wantDrained("t")
	p.wantSendsToResume()
	p.wantDrained("other")
}

// Nothing of the oldest segment is needed by then, so the workers need not leave room for copies.
func TestPressureLetsWorkersUseTheRoomThatNoCopyNeeds(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 10*pressureSegment, 0)
	p.stateRetention()
	for p.send("t", 10, pressureJob{body: 4000, checkpoint: 700}) {
	}
	p.wantDrained("t")
	if left := p.e.Log().DiskFree(); left > pressureSegment*3/4 {
		t.Errorf("the jobs have left %d bytes, so they have not needed the last segment", left)
	}
}

// Each segment holds one message, and the rest of it only looks like garbage.
func TestPressureWithoutGarbageCopiesTheLogAtMostOnce(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 20*pressureSegment, 0)
	for p.send("t", 1, pressureJob{body: pressureSegment * 6 / 10}) {
	}
	for range 100 {
		p.tick()
	}
	if copied := int(p.copied()); copied > p.open["t"] {
		t.Errorf("%d jobs were copied %d times", p.open["t"], copied)
	}
	p.wantDrained("t")
}

// Without a watermark, the broker keeps no floor, and failing jobs fill the disk as they did up to version 0.6.
func TestPressureOnACompletelyFullDiskEndsWithTwoMoreSegments(t *testing.T) {
	t.Parallel()
	const diskBytes = 9*pressureSegment + pressureSegment/4
	p := newPressureRig(t, diskBytes, 8*pressureSegment)
	p.o.Watermark = 0
	p.reopen()
	p.e.Log().GiveReserve(diskBytes)
	for range 170 {
		p.send("t", 10, pressureJob{body: 3000})
	}
	p.failFor(40)
	p.o.Watermark = 90
	p.reopen()
	p.disk.SetSpace(diskBytes + 2*pressureSegment)
	p.wantDrained("t")
	p.wantSendsToResume()
}

func TestPressureOfRandomLoadsIsWorkedOff(t *testing.T) {
	t.Parallel()
	first := testsize.Seed()
	for seed := first; seed < first+uint64(testsize.Choose(1, 3, 60)); seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { workOffRandomLoad(t, rand.New(rand.NewPCG(seed, 0)), false) })
		t.Run(fmt.Sprint("blocks,seed=", seed), func(t *testing.T) { workOffRandomLoad(t, rand.New(rand.NewPCG(seed, 0)), true) })
	}
}

func workOffRandomLoad(t *testing.T, random *rand.Rand, inBlocks bool) {
	diskBytes := 7*pressureSegment + random.Int64N(7*pressureSegment)
	p := newPressureRig(t, diskBytes, diskBytes/2+random.Int64N(diskBytes))
	if diskBytes%2 == 0 {
		p.o.Retention.Bytes = 0
		p.reopen()
	}
	sometimes := func(most int) int { return random.IntN(most) * (random.IntN(3) / 2) }
	kinds := make([]pressureJob, 1+random.IntN(4))
	for i := range kinds {
		kinds[i] = pressureJob{
			checkpoint: sometimes(1000), value: sometimes(1000), child: sometimes(2000), result: sometimes(2000),
			delay: time.Duration(sometimes(90)) * time.Second, body: 1000 << random.IntN(5),
		}
		if x := &kinds[i]; x.child > 0 { // the manual's limit: a parent writes at most a quarter of its size
			const recordBytes = 1500
			x.body = max(x.body, 4*(recordBytes+x.checkpoint+x.value+x.child))
		}
	}
	if inBlocks { // without compression, because the limits on what a job may write count its stored size
		p.packing = &packing{uncompressed: true}
		p.connect()
		kinds = append(kinds, pressureJob{body: 2000, checkpoint: sometimes(500)})
	}
	p.popSize = 1 << random.IntN(7)
	t.Logf("a disk of %d bytes, pops of %d, and the jobs %v", diskBytes, p.popSize, kinds)
	for p.send("t", 5, kinds[random.IntN(len(kinds))]) {
		if random.IntN(100) == 0 {
			p.failFor(1)
		}
	}
	if inBlocks && p.c.stat("messages_stored_in_blocks") == 0 {
		t.Fatal("no block was stored")
	}
	if p.failFor(random.IntN(60)); random.IntN(2) == 0 {
		p.reopen()
	}
	p.wantDrained("t")
	p.wantSendsToResume()
}

func TestDelayedMessagesThatFillOverHalfOfTheDiskDoNotStopSendsForGood(t *testing.T) {
	t.Parallel()
	const diskBytes = 40 * pressureSegment
	p := newPressureRig(t, diskBytes, 0)
	p.c.createTopic("reminders", 1)
	for p.e.Log().Appended() < diskBytes/2 {
		p.send("reminders", jobsPerRound, pressureJob{body: earlyJobBytes, delay: 100 * time.Hour})
	}
	for range diskBytes / (jobsPerRound * earlyJobBytes) {
		// A round frees nothing while it copies the delayed messages, and each of its segments may have to wait a tick
		// for the next file.
		for waitedSeconds := 0; !p.finishRound(earlyJob); waitedSeconds++ {
			if waitedSeconds > diskBytes/pressureSegment {
				t.Fatalf("sends stay refused, with the log held by %q", p.e.leader().Retention.Held())
			}
			p.tick()
		}
	}
}

func TestRefusalNamesABackupThatKeepsFinishedJobs(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, earlyDisk, 0)
	p.finishRounds(earlyDisk/2, earlyJob)
	backup := p.c.beginBackup().Backup
	for p.finishRound(earlyJob) {
		p.c.call(protocol.OpReadBackup, 0, &protocol.ReadBackupRequest{Backup: backup, Of: protocol.BackupLog, Length: 1}) // keeps it open
	}
	if why := p.refusalOfSend(p.c); !strings.Contains(why, "kept for a backup") {
		t.Fatalf("the refusal is %q", why)
	}
	p.c.ok(protocol.OpEndBackup, 0, &protocol.EndBackupRequest{Backup: backup}, nil)
	p.wantSendsToResume()
}
