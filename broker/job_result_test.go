package broker

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestResultsSurviveRestartsAndResetsButNotAPurge(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(3)
	c.finishWith(s, held[0], "in the snapshot")
	r.commit()
	r.take()
	c.finishWith(s, held[1], "in the log")
	if got := c.finishWith(s, held[2], strings.Repeat("x", protocol.MaxResultBytes+1)); got.Status != protocol.OK || got.Reason != protocol.ReasonResultLost {
		t.Errorf("a result above the limit: %+v", got)
	}
	r.restart()
	c = r.dial()
	c.wantResult(ids[0], protocol.ResultStored, "in the snapshot")
	c.wantResult(ids[1], protocol.ResultStored, "in the log")
	c.wantResult(ids[2], protocol.ResultLost, "the limit is 262144")

	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	if a := c.inspectJob(ids[0]); a.State != protocol.JobReady || string(a.Result) != "in the snapshot" {
		t.Errorf("after a reset: %+v", a)
	}
	waiting := c.parkWaits(ids[0], 1, c)[0]
	_, held = c.take(s, 1)
	c.finishWith(s, held[0], "of the second run")
	if a := c.wait(waiting); !bytes.HasSuffix(a.body, []byte("of the second run")) {
		t.Errorf("a wait after a reset: %s, %q", a.Status, a.body)
	}
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToLatest})
	c.wantResult(ids[1], protocol.ResultStored, "in the log")

	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	if a := c.inspectJob(ids[0]); a.ResultKind != protocol.ResultNone || c.stats()["results_kept"] != 0 {
		t.Errorf("after a purge: %+v", a)
	}
}

func TestWaitAppliesANewFilterToJobsThatRanBeforeAReset(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(2)
	withResult, withOutput := ids[0], ids[1]
	c.finishWith(s, held[0], "the answer")
	c.emit(s, held[1], 0, "never acked")
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	want := func(when string, acked, unacked protocol.Ending) {
		t.Helper()
		if a := c.inspectJob(withResult); a.Ending != acked || string(a.Result) != "the answer" {
			t.Errorf("%s: the job with a result has the ending %d and the result %q, want the ending %d", when, a.Ending, a.Result, acked)
		}
		if a := c.inspectJob(withOutput); a.Ending != unacked {
			t.Errorf("%s: the job with output has the ending %d, want %d", when, a.Ending, unacked)
		}
	}
	waiting := c.parkWaits(withResult, 1, c)[0]

	c.setFilter(false, "new")
	want("ahead of the cursor", protocol.EndingDone, protocol.EndingSkipped)
	r.advance(250 * time.Millisecond)
	if a := c.wait(waiting); !bytes.HasSuffix(a.body, []byte("the answer")) {
		t.Errorf("a parked wait: %s, %q", a.Status, a.body)
	}

	c.send("jobs", codec.Message{Tag: "new"})
	c.take(s, 1)
	want("behind the cursor", protocol.EndingDone, protocol.EndingSkipped)
}

func TestWaitReportsADeliveredJobThatTheFilterAccepts(t *testing.T) {
	c, s := newRig(t, nil).keyed(protocol.GroupRules{})
	jobs := c.send("jobs", codec.Message{Tag: "a"}, codec.Message{Tag: "a"})
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	c.setFilter(false, "a")
	_, held := c.take(s, 2)
	c.finishWith(s, held[0], "the answer")
	c.emit(s, held[1], 0, "output")
	c.ack(s, held[1])
	c.wantResult(jobs[0].MessageID, protocol.ResultStored, "the answer")
	c.wantResult(jobs[1].MessageID, protocol.ResultNone, "")

	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	for i, job := range jobs {
		if a := c.inspectJob(job.MessageID); a.State != protocol.JobReady {
			t.Errorf("job %d after a reset: %+v", i, a)
		}
	}
}

func TestWaitReportsAJobAsBlockedOnlyIfItsKeyHoldsItBack(t *testing.T) {
	const ready, blocked, leased, ended = protocol.JobReady, protocol.JobBlocked, protocol.JobLeased, protocol.JobEnded
	var c *conn
	var jobs []protocol.SendResult
	start := func(rules protocol.GroupRules) (session uint64) {
		c, session = newRig(t, nil).keyed(rules)
		jobs = c.send("jobs", slices.Repeat([]codec.Message{{OrderKey: "a"}}, 3)...)
		return session
	}
	want := func(when string, states ...protocol.JobState) {
		t.Helper()
		var got []protocol.JobState
		for _, job := range jobs {
			got = append(got, c.inspectJob(job.MessageID).State)
		}
		if !slices.Equal(got, states) {
			t.Errorf("%s: the states are %d, want %d", when, got, states)
		}
	}

	s := start(protocol.GroupRules{Ordered: true})
	_, held := c.take(s, 2)
	want("an ordered key is leased", leased, blocked, blocked)
	c.ack(s, held...)
	want("an ordered key is free", ended, ready, blocked)

	s = start(protocol.GroupRules{Fair: true})
	c.take(s, 1)
	want("a fair key has no limit", leased, ready, ready)
	c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{PerSecond: protocol.UnlimitedPerKey, Group: "g", Key: "a"}, nil)
	want("a fair key is paused", leased, blocked, blocked)
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s}, nil)
	c.r.advance(time.Second)
	want("a job has returned to its paused key", blocked, blocked, blocked)
}

func TestAResultOutlivesItsMessageUntilItsOwnSegmentGoes(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = 64<<10, time.Second })
	c, s, ids, held := r.leasedJobs(1)
	fill := func() {
		for range 6 {
			c.sendBodies("filler", slices.Repeat([]string{strings.Repeat("x", 2000)}, 25)...)
			r.commit()
			c.drainAll(s, "filler")
		}
		r.review(c, s)
	}
	fill()
	c.finishWith(s, held[0], "late")
	c.wantResult(ids[0], protocol.ResultStored, "late")
	fill()
	c.wantResult(ids[0], protocol.ResultLost, "retention has deleted")
}

func TestAFullDiskCostsTheResultButNotTheAck(t *testing.T) {
	const segment = 1 << 20
	r, disk := onHalfFullDisk(t, noReserve{unsyncedFS{mmaplog.OS}}, segment)
	c, s, ids, held := r.leasedJobs(2)
	disk.free.Store(50 * segment) // above the watermark
	r.clean()
	c.finishWith(s, held[0], "the answer")
	c.wantResult(ids[0], protocol.ResultStored, "the answer")

	disk.free.Store(segment) // enough for grants and acks, which even a record of the loss must not use up
	r.clean()
	if got := c.finishWith(s, held[1], "the answer"); got.Status != protocol.OK || got.Reason != protocol.ReasonResultLost {
		t.Fatalf("on a full disk: %+v", got)
	}
	c.wantResult(ids[1], protocol.ResultLost, "no disk space for results")
	if stats := c.stats(); stats["results_discarded"] != 1 || stats["results_kept"] != 1 {
		t.Errorf("%d results were discarded, and %d have a record", stats["results_discarded"], stats["results_kept"])
	}
}

func TestResultsDoNotUseUpAFullDisk(t *testing.T) {
	t.Parallel()
	_, c, s, held := onFullDisk(t, 250, 1)
	for _, receipt := range held {
		if got := c.finishWith(s, receipt, strings.Repeat("x", 10_000)); got.Status != protocol.OK {
			t.Fatalf("ack: %s", got.Status)
		}
	}
}

func TestWaitNeedsTheRightToLookAtTopicAndGroup(t *testing.T) {
	r, root := rigWithWorker(t)
	id := root.sendBodies("jobs", "x")[0].MessageID
	s := root.register("g", "a").Session
	_, held := root.take(s, 1)
	root.addUser("web")
	web := r.as("web")
	for _, rights := range [][]string{{"send topic:jobs"}, {"look topic:jobs"}, {"look group:g"}} {
		root.setRights("web", rights...)
		status, why := web.refusal(protocol.OpWait, &protocol.WaitRequest{MessageID: id})
		if status != protocol.NotAllowed || !strings.Contains(why.Message, `"look"`) || strings.Contains(why.Message, "jobs") {
			t.Errorf("with %q: %s, %s", rights, status, why.Message)
		}
	}

	for _, end := range []func(){
		func() { r.advance(250 * time.Millisecond) },
		func() { root.finishWith(s, held[0], "secret") }, // before the next tick
	} {
		root.setRights("web", "look topic:jobs", "look group:g")
		waiting := web.parkWaits(id, 1, root)[0]
		root.setRights("web", "look topic:jobs")
		end()
		if got := web.wait(waiting).Status; got != protocol.NotAllowed {
			t.Errorf("after the right was revoked: %s", got)
		}
	}
}

func TestWaitsAreBoundedAndEndWithTheirTimeOrConnection(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.Internal.Verify = false })
	c, _, ids, _ := r.leasedJobs(1)
	web := r.dial()
	web.parkWaits(ids[0], protocol.MaxWaits, c)
	if status, _ := web.refusal(protocol.OpWait, &protocol.WaitRequest{MessageID: ids[0]}); status != protocol.LimitExceeded {
		t.Errorf("one wait too many: %s", status)
	}
	r.loop.Close(web)
	if n := c.stats()["waits_parked"]; n != 0 {
		t.Errorf("a closed connection has %d waits", n)
	}

	waiting := c.parkWaits(ids[0], 1, c)[0]
	r.advance(protocol.MaxWaitMs * time.Millisecond)
	if a := c.wait(waiting); a.Status != protocol.OK || protocol.JobState(a.body[0]) == protocol.JobEnded {
		t.Errorf("after the await time: %s, %q", a.Status, a.body)
	}
	waiting = c.parkWaits(ids[0], 1, c)[0]
	r.loop.Drain()
	if got := c.wait(waiting).Status; got != protocol.Draining {
		t.Errorf("in a shutdown: %s", got)
	}
}

func TestAReaderThatNeverReadsGetsFewResults(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(1)
	silent, result := r.dial(), strings.Repeat("x", protocol.MaxResultBytes)
	waiting := silent.parkWaits(ids[0], 100, c)
	if got := c.finishWith(s, held[0], result); got.Status != protocol.OK {
		t.Fatal(got.Status)
	}
	r.until("the end of the workers' jobs", func() bool { return r.loop.Pending() == 0 })
	if unread := len(silent.out) + silent.kept; unread > 5<<20 {
		t.Errorf("%d bytes wait for a client that does not read", unread)
	}
	c.wantResult(ids[0], protocol.ResultStored, result)
	for _, id := range waiting { // it starts to read
		if a := silent.wait(id); len(a.body) < len(result) {
			t.Fatalf("%s with %d bytes", a.Status, len(a.body))
		}
	}
}

func TestOutputHasNoGapsAndStaysWithinItsLimits(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.OutputBytes = 1 << 20 })
	c, s, ids, held := r.leasedJobs(3)
	for _, x := range []struct {
		offset int
		data   string
		want   protocol.OutputResult
	}{
		{0, "one ", protocol.OutputResult{Length: 4}},
		{0, "one two ", protocol.OutputResult{Length: 8}},
		{4, "two ", protocol.OutputResult{Length: 8}},
		{9, "gap", protocol.OutputResult{Length: 8}},
		{8, strings.Repeat("x", protocol.MaxOutputBytes), protocol.OutputResult{Status: protocol.TooLarge, Length: 8}},
	} {
		if got := c.emit(s, held[0], x.offset, x.data); got != x.want {
			t.Errorf("%.10q at %d: %+v", x.data, x.offset, got)
		}
	}
	if a := c.inspectJob(ids[0]); string(a.Output) != "one two " {
		t.Errorf("the output is %q", a.Output)
	}

	large := strings.Repeat("x", 600<<10)
	c.emit(s, held[1], 0, large)
	if got := c.emit(s, held[2], 0, large); got.Status != protocol.LimitExceeded || c.stats()["output_refused"] != 2 {
		t.Errorf("above the broker's limit: %+v", got)
	}
	c.ack(s, held[1])
	r.advance(3 * time.Second)
	if got := c.emit(s, held[2], 0, large); got.Status != protocol.OK {
		t.Errorf("the output of an ended attempt has not made room: %+v", got)
	}

	r.restart()
	if got := r.dial().emit(s, held[0], 8, "three"); got != (protocol.OutputResult{}) {
		t.Errorf("after a restart: %+v", got)
	}
}

// TestResultsStayAsLongAsPromised combines results with retention, limits, purges, resets, restarts and a full disk.
// After each step it compares every job of the topic "jobs" with a model of what a waiter must get.
func TestResultsStayAsLongAsPromised(t *testing.T) {
	t.Parallel()
	policies := []Retention{{}, {Age: 5 * time.Minute}, {Bytes: 6 * resultSegment}, {HardBytes: 10 * resultSegment}}
	first := testsize.Seed()
	for i := range uint64(testsize.Choose(1, 4, 100)) {
		runTrial(t, first+i, func(t *testing.T, seed uint64) {
			m := newResultModel(t, seed, policies[(seed-1)%uint64(len(policies))])
			steps := []func(){
				m.finishJobs, m.finishJobs, m.finishJobs, m.fillOtherTopic, m.fillOtherTopic, m.emptyOtherTopic, m.emptyOtherTopic,
				m.review, m.review, m.runAgain, m.restart,
			}
			for round := range 3 {
				m.random.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
				for _, step := range steps {
					step()
					m.check()
				}
				if round == 1 {
					m.emptyOwnTopic()
					m.check()
				}
			}
			m.drainFullDisk()
			m.check()
		})
	}
}

const resultSegment = 1 << 20

// modelJob is a finished job, as the model knows it.
type modelJob struct {
	protocol.SendResult
	result   string // of its latest run; empty after a plain ack
	failure  string // the error of its first attempt, if that failed
	position uint64 // the end of the log before its first run
	ended    time.Time
	// mayBeGone is set when something that is allowed to delete the job's outcome may have done so.
	mayBeGone bool
	forgotten bool // a reset has discarded its attempts and, unless it has a result, its ending
}

type resultModel struct {
	*rig
	random  *rand.Rand
	policy  Retention
	disk    *faultFS
	c       *conn
	jobs    []*modelJob
	trimmed int // the number of jobs that the latest operation on their own topic may have deleted
	results int // the number of results so far, which makes each one unique
}

func newResultModel(t *testing.T, seed uint64, policy Retention) *resultModel {
	m := &resultModel{random: rand.New(rand.NewPCG(seed, 0)), policy: policy, disk: &faultFS{FS: unsyncedFS{mmaplog.OS}}}
	m.rig = newRig(t, func(o *Options) {
		o.Internal.FS, o.SegmentBytes, o.Retention, o.Internal.Verify = m.disk, resultSegment, policy, false
	})
	m.c, _ = m.keyed(protocol.GroupRules{InvisibleMs: 3_600_000})
	m.c.createTopic("other", 1)
	return m
}

// session returns a new session, because earlier ones time out while retention runs.
func (m *resultModel) session() uint64 { return m.c.register("g", "a").Session }

// finish ends the only ready job, with or without a result.
func (m *resultModel) finish(session uint64, job *modelJob) {
	_, held := m.c.take(session, 1)
	if len(held) != 1 {
		m.t.Fatalf("the job at offset %d was not delivered", job.Offset)
	}
	if job.result, job.ended = "", m.clock.wall; m.random.IntN(3) == 0 {
		m.c.acksEach(session, held)
		return
	}
	m.results++
	job.result = fmt.Sprint(m.results, strings.Repeat("r", m.random.IntN(1<<m.random.IntN(16))))
	if got := m.c.finishWith(session, held[0], job.result); got.Status != protocol.OK || got.Reason != 0 {
		m.t.Fatalf("the result was not stored: %+v", got)
	}
}

func (m *resultModel) finishJobs() {
	s := m.session()
	for range 1 + m.random.IntN(6) {
		job := &modelJob{position: m.e.Log().Appended(), SendResult: m.c.sendBodies("jobs", "x")[0]}
		if m.jobs = append(m.jobs, job); m.random.IntN(4) == 0 {
			job.failure = fmt.Sprint("failure of job ", len(m.jobs))
			m.c.failOnce(s, "jobs", job.failure)
			m.c.keepAlive(2*time.Second, s)
		}
		m.finish(s, job)
	}
}

func (m *resultModel) fillOtherTopic() {
	for range 2 + m.random.IntN(12) {
		m.c.sendBodies("other", strings.Repeat("x", 200_000))
		m.commit()
	}
}

func (m *resultModel) emptyOtherTopic() {
	if m.random.IntN(5) == 0 {
		m.c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "other"}, nil)
		m.c.createTopic("other", 1)
		return
	}
	m.empty("other")
}

// empty purges a topic or gives it a limit.
func (m *resultModel) empty(topic string) {
	switch m.random.IntN(4) {
	case 0:
		m.c.limit(topic, 1000, 0)
	case 1:
		m.c.limit(topic, uint64((720 * time.Hour).Milliseconds()), 1<<20)
	default:
		m.c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: topic}, nil)
	}
}

func (m *resultModel) emptyOwnTopic() {
	m.empty("jobs")
	for _, job := range m.jobs {
		job.mayBeGone = true
	}
	m.trimmed = len(m.jobs)
	m.review()
	m.c.limit("jobs", 0, 0)
}

func (m *resultModel) review() { m.reviews(1 + m.random.IntN(4)) }

func (m *resultModel) restart() {
	m.rig.restart()
	m.c = m.dial()
}

// runAgain resets the group, and finishes the newest jobs a second time.
func (m *resultModel) runAgain() {
	again := m.jobs[max(m.trimmed, len(m.jobs)-1-m.random.IntN(8)):]
	if len(again) == 0 || again[0].mayBeGone {
		return
	}
	m.c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToOffset, At: again[0].Offset})
	s := m.session()
	for _, job := range m.jobs {
		job.failure, job.forgotten = "", true
	}
	for _, job := range again {
		job.forgotten = false
		m.finish(s, job)
	}
}

// drainFullDisk checks that results do not keep a backlog from finishing when no segment can be added.
func (m *resultModel) drainFullDisk() {
	const backlog, batch = 600, 50
	s := m.session()
	for range backlog / batch {
		m.c.sendBodies("jobs", slices.Repeat([]string{"x"}, batch)...)
	}
	m.c.limit("other", 0, 0)
	m.commit()
	m.ahead()
	m.disk.full.Store(true)
	defer m.disk.full.Store(false)
	m.c.sendUntilRefused(&protocol.SendRequest{Topic: "other", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(m.t, strings.Repeat("x", 4000))}})
	for done := 0; done < backlog; done += batch {
		a := m.c.call(protocol.OpPop, 0, popRequest(s, "jobs", batch))
		if a.Status != protocol.OK {
			m.t.Fatalf("on a full disk, a pop gets %s after %d of %d jobs: %q", a.Status, done, backlog, a.body)
		}
		finish := protocol.FinishRequest{Session: s}
		for _, row := range m.c.popped(a).Rows {
			finish.Entries = append(finish.Entries, protocol.FinishEntry{ResultKind: protocol.ResultStored, Receipt: row.Receipt, Result: make([]byte, 1000)})
		}
		var acked protocol.AckAnswer
		m.c.ok(protocol.OpFinish, 0, &finish, &acked)
		if n := len(acked.Results); n != batch || slices.ContainsFunc(acked.Results, func(x protocol.SettleResult) bool { return x.Status != protocol.OK }) {
			m.t.Fatalf("on a full disk, the acks get %+v", acked.Results)
		}
	}
}

// expires reports whether the policy for the whole log may have deleted a job.
func (m *resultModel) expires(job *modelJob) bool {
	if limit := uint64(max(m.policy.Bytes, m.policy.HardBytes)); limit > 0 {
		const slack = 3 * resultSegment // the job's own segment, the newest one, and the one that is allocated ahead
		return m.e.Log().Appended()-job.position+slack > limit
	}
	return m.policy.Age > 0 && m.clock.wall.Sub(job.ended) > m.policy.Age/2
}

func (m *resultModel) check() {
	m.t.Helper()
	for _, job := range m.jobs {
		job.mayBeGone = job.mayBeGone || m.expires(job)
		a, result := m.c.inspectJob(job.MessageID), ""
		if a.ResultKind == protocol.ResultStored {
			result = string(a.Result)
		}
		switch {
		case result != "" && result != job.result:
			m.t.Fatalf("job %d has the result %.10q, want %.10q", job.Offset, result, job.result)
		case a.State != protocol.JobEnded && a.State != protocol.JobUnknown:
			m.t.Fatalf("job %d is open again: %+v", job.Offset, a)
		case job.mayBeGone:
		case job.result == "" && job.forgotten && a.Ending == protocol.EndingUnknown:
		case a.Ending != protocol.EndingDone || result != job.result:
			m.t.Fatalf("job %d has the ending %d and the result %.60q of kind %d, want %.10q", job.Offset, a.Ending, a.Result, a.ResultKind, job.result)
		case job.failure != "":
			if list := m.c.attempts("g", "jobs", job.SendResult).Attempts; len(list) == 0 || list[len(list)-1].Error != job.failure {
				m.t.Fatalf("job %d has the attempts %+v, want the error %q", job.Offset, list, job.failure)
			}
		}
	}
}
