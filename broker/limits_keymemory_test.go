package broker

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// With smallMemoryBytes, a group's share is about 4,400 keys without jobs, or 2,900 with jobs. The last grant record
// may add more, especially when a fair group sorts its backlog.
const (
	ratedKeys, mostRatedKeys = 2 * outageJobs, 6500
	keyPeriod                = 20 * time.Second
)

func oncePer(period time.Duration) protocol.GroupRules {
	return protocol.GroupRules{MaxKeyRate: 1, KeyRatePerMs: uint32(period.Milliseconds())}
}

// sendKeys sends jobsPerKey adjacent jobs for each key from first up to end.
func (r *memoryRig) sendKeys(first, end, jobsPerKey int) {
	var jobs []codec.Message
	for key := first; key < end; key++ {
		jobs = append(jobs, slices.Repeat([]codec.Message{{OrderKey: strconv.Itoa(key)}}, jobsPerKey)...)
	}
	for batch := range slices.Chunk(jobs, 1000) {
		r.lastJob = r.c.send("jobs", batch...)[len(batch)-1].MessageID
	}
}

// ackUntilHeld finishes jobs until the group's keys fill their share of the memory, and returns their number.
func (r *memoryRig) ackUntilHeld() (jobs int) {
	r.t.Helper()
	jobs, last := r.work(r.session, func(receipts [][]byte) { r.c.ack(r.session, receipts...) })
	if jobs > mostRatedKeys || last != protocol.LimitExceeded {
		r.t.Fatalf("%d keys have started, and the next pop is %s; want at most %d, and a refusal", jobs, last, mostRatedKeys)
	}
	return jobs
}

func TestKeysThatWaitForTheirRateStayWithinTheMemory(t *testing.T) {
	for _, kind := range []string{"plain", "ordered", "fair"} {
		t.Run(kind, func(t *testing.T) {
			rules := oncePer(keyPeriod)
			rules.Ordered, rules.Fair = kind == "ordered", kind == "fair"
			r := newMemoryRig(t, Limits{}, rules)
			r.sendKeys(outageJobs, ratedKeys, 1)
			done := r.ackUntilHeld()
			if used, budget := r.c.stat("state_memory_bytes"), r.c.stat("state_memory_budget_bytes"); used < budget/4*3 || used > budget/4*5 {
				t.Errorf("the state takes %d of %d bytes", used, budget)
			}
			var backlog protocol.ListBacklogAnswer
			r.c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{}, &backlog)
			if len(backlog.Reasons) != 1 || backlog.Reasons[0].Cause != "key_memory" || r.c.inspectJob(r.lastJob).HoldupCause != "key_memory" {
				t.Errorf("the backlog is held up by %+v, and its last job by %q", backlog.Reasons, r.c.inspectJob(r.lastJob).HoldupCause)
			}
			if n := strings.Count(r.lines.String(), "keys with recent starts or bookings"); n != 1 {
				t.Errorf("the log has %d warnings:\n%s", n, r.lines)
			}

			r.commit()
			inSmallMemory(r.restart)
			r.c = r.greeted()
			if n := r.ackUntilHeld(); n != 0 {
				t.Errorf("%d more keys have started after a restart", n)
			}
			if n := r.ackAll(r.c.limited("other", protocol.GroupRules{})); n != ratedKeys {
				t.Errorf("another group has finished %d jobs, want %d", n, ratedKeys)
			}

			request := longLease(r.session, 1)
			request.AwaitMs = 60_000
			waiting := r.c.start(protocol.OpPop, 0, request)
			r.advance(keyPeriod - time.Second)
			if _, answered := r.c.peekAnswer(waiting); answered {
				t.Fatal("a pop was answered before the period has ended")
			}
			r.advance(3 * time.Second)
			done += len(r.c.popped(r.c.wait(waiting)).Rows)
			if done += r.ackAll(r.session); done != ratedKeys {
				t.Errorf("%d jobs have started after one period, want %d", done, ratedKeys)
			}
		})
	}
}

func TestKeysWithBlockedJobsStayWithinTheMemoryAndKeepTheirRate(t *testing.T) {
	r := newMemoryRig(t, Limits{}, oncePer(keyPeriod))
	r.ackAll(r.session)
	r.advance(keyPeriod + time.Second)
	const jobsPerKey = 2
	r.sendKeys(outageJobs, outageJobs+ratedKeys, jobsPerKey)
	done := r.ackUntilHeld()
	for period := 0; done < ratedKeys*jobsPerKey; period++ {
		r.advance(keyPeriod - time.Second)
		if n := r.ackAll(r.session); n != 0 || period == 10 {
			t.Fatalf("in period %d, %d jobs have started early, and %d are done", period, n, done)
		}
		r.advance(2 * time.Second)
		done += r.ackAll(r.session)
	}
}

func TestShorterPeriodEndsTheHoldOnNewKeys(t *testing.T) {
	r := newMemoryRig(t, Limits{}, oncePer(time.Hour))
	r.sendKeys(outageJobs, ratedKeys, 1)
	done := r.ackUntilHeld()
	r.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "jobs", Rules: oncePer(time.Second)}, nil)
	r.advance(3 * time.Second)
	if done += r.ackAll(r.session); done != ratedKeys {
		t.Errorf("%d jobs are done, want %d", done, ratedKeys)
	}
}

func TestManyKeysWithAShortPeriodAreNotHeld(t *testing.T) {
	r := newMemoryRig(t, Limits{}, oncePer(time.Second))
	for round := 1; round <= 4; round++ {
		if n := r.ackAll(r.session); n != outageJobs || r.c.stat("pops_held_for_memory") != 0 {
			t.Fatalf("round %d has finished %d jobs, and %d pops were held", round, n, r.c.stat("pops_held_for_memory"))
		}
		r.advance(1500 * time.Millisecond)
		r.sendKeys(round*outageJobs, (round+1)*outageJobs, 1)
	}
}
