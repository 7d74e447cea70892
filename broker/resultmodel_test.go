package broker

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestResultsStayAsLongAsPromised combines results with retention, limits, purges, resets, restarts and a full disk.
// After each step it compares every job of the topic "jobs" with a model of what a waiter must get.
func TestResultsStayAsLongAsPromised(t *testing.T) {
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
	m := &resultModel{random: rand.New(rand.NewPCG(seed, 0)), policy: policy, disk: &faultFS{FS: mmaplog.OS}}
	m.rig = newRig(t, func(o *Options) { o.FS, o.SegmentBytes, o.Retention, o.Verify = m.disk, resultSegment, policy, false })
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
