package waitlist

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/holdup"
)

type testPop struct {
	Entry[*testPop]
	name string
}

// broker is an Env whose subscriptions have a number of jobs each. Every pop takes one.
type broker struct {
	*List[*testPop]
	t     *testing.T
	nowMs int64
	conn  Conn[*testPop]
	added int

	jobs      [slots]int
	stoppedBy [slots]holdup.Set  // by subscription
	forced    map[string]Outcome // by name of the pop
	silent    [slots]bool        // by session
	reading   bool
	turns     []uint32

	events []string // "a?" is an attempt that decides nothing, "a+" an answer with a job, and "a-" an empty one
}

const (
	slots   = 3
	awaitMs = 1000
	plenty  = 1000
)

func newBroker(t *testing.T) *broker {
	b := &broker{t: t, nowMs: 1, forced: map[string]Outcome{}}
	b.List = New[*testPop](b)
	for slot := range uint32(slots) {
		b.AddSubscription(slot)
		b.AddSession(slot)
	}
	return b
}

func (b *broker) Try(p *testPop, _ int64, _ bool) (Outcome, int) {
	sub := p.terms.Sub
	outcome, forced := b.forced[p.name]
	switch {
	case outcome == OutputFull:
		b.AwaitOutput(&b.conn, sub, p.terms.Began)
	case outcome == IndexLoading:
		b.AwaitIndex(sub)
	case forced:
	case b.stoppedBy[sub] != 0 || b.jobs[sub] == 0:
		b.Park(sub, b.stoppedBy[sub])
		outcome = Nothing
	default:
		b.jobs[sub]--
		return Granted, 1
	}
	b.events = append(b.events, p.name+"?")
	return outcome, 0
}

func (b *broker) Answer(p *testPop)      { b.answered(p, "+") }
func (b *broker) AnswerEmpty(p *testPop) { b.answered(p, "-") }

func (b *broker) answered(p *testPop, how string) {
	if p.IsWaiting() {
		b.t.Errorf("%s is answered while it is in the list", p.name)
	}
	b.events = append(b.events, p.name+how)
}

func (b *broker) MayHaveJobs(sub uint32, queue int) bool   { return b.jobs[sub] > 0 && queue <= 0 }
func (b *broker) RateTurns(uint32, int64) []uint32         { return slices.Clone(b.turns) }
func (b *broker) IsSilent(session uint32, _, _ int64) bool { return b.silent[session] }
func (b *broker) IsReading(*testPop) bool                  { return b.reading }
func (b *broker) WakeEnded(int64)                          {}

// add adds a long poll. change may modify its terms.
func (b *broker) add(name string, sub, session uint32, change ...func(*Terms)) *testPop {
	b.added++
	p := &testPop{name: name}
	terms := Terms{Sub: sub, Session: session, Queue: AnyQueue, AwaitMs: awaitMs, Began: time.Duration(b.added)}
	for _, f := range change {
		f(&terms)
	}
	terms.DueMs = b.nowMs + terms.AwaitMs
	b.Add(p, &b.conn, terms)
	return p
}

func withoutAwait(t *Terms) { t.AwaitMs = 0 }

func (b *broker) send(sub uint32, jobs int) {
	b.jobs[sub] += jobs
	b.Wake(sub)
}

// serve serves all woken lines, and compares the events since the last comparison.
func (b *broker) serve(want string) {
	b.t.Helper()
	if b.Serve(b.nowMs, plenty) {
		b.t.Error("Serve has left work")
	}
	b.expect(want)
}

// pass lets time pass, and compares the events since the last comparison.
func (b *broker) pass(ms int64, want string) {
	b.t.Helper()
	b.nowMs += ms
	b.Expire(b.nowMs, plenty)
	b.expect(want)
}

func (b *broker) expect(want string) {
	b.t.Helper()
	if got := strings.Join(b.events, " "); got != want {
		b.t.Errorf("the events are %q, want %q", got, want)
	}
	b.events = nil
}

func TestALineIsServedOldestFirstUntilTheJobsRunOut(t *testing.T) {
	b := newBroker(t)
	for _, name := range []string{"a", "b", "c", "d"} {
		b.add(name, 0, 0)
	}
	b.add("immediate", 0, 0, withoutAwait)
	b.add("elsewhere", 1, 0)
	b.serve("")
	b.send(0, 2)
	b.serve("a+ b+ c? immediate? immediate-")
	b.serve("")
}

func TestServeStopsAtItsLimitAndContinuesLater(t *testing.T) {
	b := newBroker(t)
	b.add("a", 0, 0)
	b.add("b", 0, 0)
	b.send(0, 2)
	if !b.Serve(b.nowMs, 1) || b.IsIdle() {
		t.Error("Serve does not report the work that it has left")
	}
	b.expect("a+")
	b.serve("b+")
}

func TestAFullLogKeepsTheLineWokenWithoutAskingForAnotherCall(t *testing.T) {
	b := newBroker(t)
	b.add("a", 0, 0)
	b.forced["a"] = LogFull
	b.send(0, 1)
	b.serve("a?")
	clear(b.forced)
	b.serve("a+")
}

func TestOtherSubscriptionsGoBeforeOneThatSorts(t *testing.T) {
	b := newBroker(t)
	b.add("other", 0, 0)
	b.add("fair", 1, 0)
	b.forced["fair"] = Sorting
	b.send(0, 1)
	b.send(1, 1)
	b.Serve(b.nowMs, plenty)
	clear(b.forced)
	b.serve("fair? other+ fair+")
}

func TestTheEndOfAReasonWakesOnlyItsSubscriptionsOldestFirst(t *testing.T) {
	b := newBroker(t)
	b.stoppedBy = [slots]holdup.Set{holdup.Unsettled, holdup.Memory, holdup.Unsettled}
	for sub, name := range []string{"first", "memory", "second"} {
		b.add(name, uint32(sub), 0)
		b.send(uint32(sub), 1)
		b.serve(name + "?")
	}
	b.End(holdup.Drain)
	b.serve("")
	clear(b.stoppedBy[:])
	b.End(holdup.Unsettled)
	b.serve("first+ second+")
	b.EndWhere(holdup.Memory, func(uint32) bool { return false })
	b.serve("")
	if b.AnyParked(holdup.Unsettled) || !b.IsParked(1, holdup.Memory) {
		t.Error("the list has kept a reason that has ended, or lost one that has not")
	}
	b.EndWhere(holdup.Memory, func(sub uint32) bool { return sub == 1 })
	b.serve("memory+")
}

func TestAPopLeavesTheLineWhileItsSessionHasNoRoom(t *testing.T) {
	for name, wake := range map[string]func(*broker){
		"its session":      func(b *broker) { b.WakeSession(1) },
		"its subscription": func(b *broker) { b.WakeWithSessions(0) },
		"all":              func(b *broker) { b.WakeAll() },
	} {
		for _, outcome := range []Outcome{SessionFull, SessionBusy} {
			t.Run(name, func(t *testing.T) {
				b := newBroker(t)
				b.add("full", 0, 1)
				b.add("free", 0, 2)
				b.forced["full"] = outcome
				b.send(0, 1)
				b.serve("full? free+")
				clear(b.forced)
				b.send(0, 1)
				b.serve("")
				wake(b)
				b.serve("full+")
			})
		}
	}
}

func TestAPopThatASuspectPassesStaysInLine(t *testing.T) {
	b := newBroker(t)
	b.add("reserved", 0, 0)
	b.add("free", 0, 1)
	b.forced["reserved"] = Passed
	b.send(0, 1)
	b.serve("reserved? free+")
	clear(b.forced)
	b.send(0, 1)
	b.serve("reserved+")
}

func TestNoPopOvertakesOneThatWaitsForTheIndex(t *testing.T) {
	b := newBroker(t)
	b.add("a", 0, 0)
	b.add("b", 0, 0)
	b.forced["a"] = IndexLoading
	b.send(0, 2)
	b.serve("a?")
	clear(b.forced)
	b.IndexLoaded()
	b.serve("a+ b+")
}

func TestAPullIsTriedOnlyForJobsOfItsQueue(t *testing.T) {
	b := newBroker(t)
	b.add("idle", 0, 0, func(t *Terms) { t.Queue = 1 })
	b.add("active", 0, 0, func(t *Terms) { t.Queue = 0 })
	b.send(0, 2)
	b.serve("active+")
}

func TestAnExpiredPopIsEmptyOnlyAfterAFinishedSearch(t *testing.T) {
	b := newBroker(t)
	b.add("plain", 0, 0)
	b.pass(awaitMs-1, "")
	b.pass(1, "plain? plain-")

	b.add("before", 1, 0, func(t *Terms) { t.AwaitMs = 2 * awaitMs })
	b.add("filtered", 1, 0)
	b.forced["filtered"] = Searching
	b.pass(awaitMs, "filtered? filtered?")
	clear(b.forced)
	b.serve("before? filtered? filtered-")

	b.add("cold", 2, 0, withoutAwait)
	b.forced["cold"] = IndexLoading
	b.pass(1, "cold?")
	clear(b.forced)
	b.jobs[2] = 1
	b.pass(undecidedRetryMs, "cold+")
}

func TestThePopsOfAClientThatDoesNotReadCostNothing(t *testing.T) {
	b := newBroker(t)
	b.add("older", 0, 0)
	b.add("newer", 1, 0)
	b.forced["older"], b.forced["newer"], b.reading = OutputFull, OutputFull, true
	b.send(0, 1)
	b.serve("older?")
	b.reading = false
	b.send(0, 1)
	b.send(1, 1)
	b.serve("newer? older?")
	b.send(0, 1)
	b.serve("")
	b.pass(2*awaitMs, "")
	if b.FullConns() != 1 || !b.conn.WillWake(0) {
		t.Errorf("%d connections are full, or nothing will wake the pop", b.FullConns())
	}
	clear(b.forced)
	b.OutputDrained(&b.conn)
	b.serve("older+ newer+")
	if b.FullConns() != 0 {
		t.Error("the connection is still full")
	}
}

func TestAfterALossThePopsOfWorkersThatMayBeDeadComeLast(t *testing.T) {
	const timeoutMs = 100
	b := newBroker(t)
	b.add("dead", 0, 0)
	b.add("alive", 0, 1)
	b.nowMs++
	b.NoteLoss(0, b.nowMs, timeoutMs)
	b.send(0, 1)
	b.serve("alive+ dead?")
	b.nowMs += timeoutMs / 2
	b.silent[0] = true
	b.add("later", 0, 0) // a pop that was sent after the loss shows life
	b.send(0, 1)
	b.serve("dead- later+")
}

func TestTheTopicsUnderARateAreServedInTurn(t *testing.T) {
	b := newBroker(t)
	b.turns = []uint32{1, 2, 0}
	for sub, name := range []string{"third", "first", "second"} {
		b.add(name, uint32(sub), 0)
	}
	if b.HasRivals(0, b.nowMs) {
		t.Error("topics without jobs are rivals")
	}
	b.jobs = [slots]int{1, 1, 1}
	if !b.HasRivals(0, b.nowMs) {
		t.Error("a new pop may overtake the waiting ones")
	}
	b.Wake(0)
	b.serve("first+ second+ third+")
}

func TestARemovedPopLeavesNoTrace(t *testing.T) {
	b := newBroker(t)
	first, second, third := b.add("a", 0, 0), b.add("b", 0, 0, withoutAwait), b.add("c", 0, 0)
	b.Remove(first)
	b.Remove(second)
	for name, pops := range map[string][]*testPop{
		"list": slices.Collect(b.All()), "session": b.OfSession(0), "subscription": b.OfSubscription(0), "connection": b.conn.Pops(),
	} {
		if !slices.Equal(pops, []*testPop{third}) {
			t.Errorf("the %s has %d pops, want only the third", name, len(pops))
		}
	}
	b.Remove(third)
	b.Publish()
	if _, timed := b.NextTimer(); timed || b.HasPops() || b.HasLine(0) || b.bySub[0].overdue != 0 {
		t.Error("the list is not empty")
	}
}
