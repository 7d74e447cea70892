package broker

import (
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/protocol"
)

// With this memory, the budget is 512 KiB, and a group's share is about 2,800 retrying jobs.
const (
	smallMemoryBytes = 4 << 20
	outageJobs       = 4000
	outageBackOff    = 5 * time.Second
)

// inSmallMemory calls open under a small GOMEMLIMIT. That setting is global, so the test must not be parallel.
func inSmallMemory(open func()) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(smallMemoryBytes))
	open()
}

// memoryRig is a broker with little memory, whose group jobs has a backlog of outageJobs.
type memoryRig struct {
	*rig
	lines   *logtest.Buffer
	c       *conn
	session uint64
	lastJob [16]byte
}

func newMemoryRig(t *testing.T, limits Limits, rules protocol.GroupRules) *memoryRig {
	r := &memoryRig{}
	inSmallMemory(func() { r.rig, r.lines = limitedRig(t, limits) })
	r.c = r.greeted()
	r.c.createTopic("jobs", 1)
	rules.SessionTimeoutMs = protocol.MaxSessionTimeoutMs
	r.session = r.c.limited("jobs", rules)
	jobs := make([]codec.Message, outageJobs)
	for i := range jobs {
		jobs[i].OrderKey = strconv.Itoa(i)
	}
	for batch := range slices.Chunk(jobs, 1000) {
		r.lastJob = r.c.send("jobs", batch...)[len(batch)-1].MessageID
	}
	return r
}

// work pops jobs and passes them to end until a pop gets none. It returns their number, and the status of that pop.
func (r *memoryRig) work(session uint64, end func(receipts [][]byte)) (jobs int, last protocol.Status) {
	for {
		a := r.c.call(protocol.OpPop, 0, longLease(session, 100))
		if a.Status != protocol.OK {
			return jobs, a.Status
		}
		p := r.c.popped(a)
		jobs += len(p.Rows)
		end(receipts(&p))
	}
}

func (r *memoryRig) failAll() (jobs int, last protocol.Status) {
	return r.work(r.session, func(receipts [][]byte) {
		var failures []protocol.ChangeEntry
		for _, receipt := range receipts {
			failures = append(failures, protocol.ChangeEntry{
				Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed, Reason: "the database is down",
				InvisibleMs: uint32(outageBackOff.Milliseconds()),
			})
		}
		r.c.change(r.session, failures...)
	})
}

func (r *memoryRig) ackAll(session uint64) (jobs int) {
	jobs, _ = r.work(session, func(receipts [][]byte) { r.c.ack(session, receipts...) })
	return jobs
}

func TestFailingJobsStayWithinTheMemoryAndAllRunAfterTheOutage(t *testing.T) {
	for name, rules := range map[string]protocol.GroupRules{"plain": {}, "ordered": {Ordered: true}, "fair": {Fair: true}} {
		t.Run(name, func(t *testing.T) {
			r := newMemoryRig(t, Limits{}, rules)
			if n, last := r.failAll(); n < 1000 || n > 3000 || last != protocol.LimitExceeded {
				t.Fatalf("%d jobs have started, and the next pop is %s", n, last)
			}
			if n := strings.Count(r.lines.String(), "share of the broker's memory"); n != 1 {
				t.Errorf("the log has %d warnings:\n%s", n, r.lines)
			}

			r.commit()
			inSmallMemory(r.restart)
			r.c = r.greeted()
			if n, _ := r.failAll(); n != 0 {
				t.Errorf("%d more jobs have started after a restart", n)
			}
			if n := r.ackAll(r.c.limited("healthy", protocol.GroupRules{})); n != outageJobs {
				t.Errorf("another group has finished %d jobs, want %d", n, outageJobs)
			}

			r.advance(outageBackOff + time.Second)
			if n := r.ackAll(r.session); n != outageJobs {
				t.Errorf("%d jobs have finished after the outage, want %d", n, outageJobs)
			}
		})
	}
}

func TestLeasesAreNotHeldForMemory(t *testing.T) {
	r := newMemoryRig(t, Limits{}, protocol.GroupRules{})
	r.failAll()
	if n, _ := r.work(r.c.limited("slow", protocol.GroupRules{}), func([][]byte) {}); n != outageJobs {
		t.Errorf("a group without failures has %d leases, want %d", n, outageJobs)
	}
}

func TestExplicitUnsettledLimitOverridesTheMemory(t *testing.T) {
	const shareOfOneQueue = 3500
	r := newMemoryRig(t, Limits{Unsettled: 2 * shareOfOneQueue}, protocol.GroupRules{})
	if n, _ := r.failAll(); n != shareOfOneQueue {
		t.Errorf("%d jobs have started, want %d", n, shareOfOneQueue)
	}
	r.e.Adjust(Adjustable{})
	if n, _ := r.failAll(); n != 0 {
		t.Errorf("%d more jobs have started after the limit was removed", n)
	}
}

// Postponed parents wait for the steps that only children can free.
func TestChildrenAreNotHeldForMemoryWhileStepsAreCrowded(t *testing.T) {
	r := newMemoryRig(t, Limits{Steps: 4}, protocol.GroupRules{})
	parent := r.c.pop(longLease(r.session, 1)).Rows[0].Receipt
	r.c.step(r.session, parent, fanOut(t, "jobs", "a", "b")...)
	const children = 2
	if n, _ := r.failAll(); n != outageJobs-1+children {
		t.Errorf("%d jobs have started, want %d", n, outageJobs-1+children)
	}
}

func TestWaitingPopContinuesWhenAnotherGroupFreesMemory(t *testing.T) {
	r := newMemoryRig(t, Limits{}, protocol.GroupRules{})
	other := r.c.limited("other", protocol.GroupRules{})
	var leases [][]byte
	r.work(other, func(receipts [][]byte) { leases = append(leases, receipts...) })
	r.failAll()
	request := longLease(r.session, 1)
	request.AwaitMs = 60_000
	id := r.c.start(protocol.OpPop, 0, request)
	r.advance(time.Second)
	if _, answered := r.c.peekAnswer(id); answered {
		t.Fatal("the pop was not held")
	}
	for batch := range slices.Chunk(leases, 1000) {
		r.c.ack(other, batch...)
	}
	r.advance(time.Second)
	if p := r.c.popped(r.c.wait(id)); len(p.Rows) != 1 || p.Rows[0].Attempt != 1 {
		t.Errorf("the pop has got %+v, want a new job", p.Rows)
	}
}

func TestReportsNameAHoldForMemory(t *testing.T) {
	r := newMemoryRig(t, Limits{}, protocol.GroupRules{})
	old := r.dial()
	old.hello(protocol.Features &^ protocol.FeatureMemoryHold)
	check := func(when string, c *conn, held bool) {
		t.Helper()
		var a protocol.ListBacklogAnswer
		c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{}, &a)
		if holdup := c.inspectJob(r.lastJob).Holdup; (len(a.MemoryHolds) == 1) != held || (holdup == protocol.WaitMemory) != held {
			t.Errorf("%s: the backlog has the holds %v, and the last job the holdup %d", when, a.MemoryHolds, holdup)
		}
	}
	r.c.pop(longLease(r.session, 1))
	check("before the outage", r.c, false)
	r.failAll()
	check("during the outage", r.c, true)
	check("for an older client", old, false)

	var demand protocol.ShowDemandAnswer
	if r.c.ok(protocol.OpShowDemand, 0, &protocol.NameRequest{Name: "jobs"}, &demand); demand.Handlers != 1 {
		t.Errorf("the demand is %d, want only the one lease", demand.Handlers)
	}
	used, budget, held := r.c.stat("state_memory_bytes"), r.c.stat("state_memory_budget_bytes"), r.c.stat("pops_held_for_memory")
	if used < budget/4*3 || used > budget || held != 1 {
		t.Errorf("the state takes %d of %d bytes, and %d pops were held", used, budget, held)
	}
}
