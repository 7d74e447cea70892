package stalls

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/protocol"
)

const (
	second  = 1000
	ruleMs  = 60 * second
	groupID = 1
)

// world is one consumer, its clock and its leases. It implements Env and Clock.
type world struct {
	*Detector
	t        *testing.T
	registry *heartbeat.Registry
	rules    protocol.GroupRules
	session  heartbeat.Session
	live     *heartbeat.Live

	nowMs    int64
	outageMs int64 // real time that the clock has not counted
	isMute   bool  // heartbeats do not report on progress
	queues   int
	leases   []Lease
	grantMs  map[Lease]int64
	unsent   map[Lease]bool
	isFull   bool // releases fail

	numStalled int
	lines      []string
}

func newWorld(t *testing.T, onStalled protocol.OnStalled) *world {
	w := &world{t: t, registry: heartbeat.New(), grantMs: map[Lease]int64{}, unsent: map[Lease]bool{}}
	w.Detector = New(w, w, w.registry)
	w.putRules(codec.OpCreate, protocol.GroupRules{StalledMs: ruleMs, OnStalled: onStalled}.WithDefaults())
	id := w.registry.NextSessionID(1)
	w.registry.StartSession(&codec.SessionStart{Session: id, Group: groupID, ConsumerID: []byte("worker")}, 0)
	w.session, _ = w.registry.Session(id)
	w.live, _ = w.registry.Live(id)
	w.SessionStarted(&w.session, 0)
	return w
}

func (w *world) putRules(op codec.Op, rules protocol.GroupRules) {
	if err := w.registry.GroupRules(heartbeat.GroupRecord(op, groupID, "g", &rules, 0), 0, 0); err != nil {
		w.t.Fatal(err)
	}
	w.rules = rules
}

func (w *world) Now() int64                   { return w.nowMs }
func (w *world) CountedMs(realMs int64) int64 { return max(realMs-w.outageMs, 0) }

func (w *world) Holding(*heartbeat.Live) Holding {
	h := Holding{Leases: uint32(len(w.leases)), Queues: w.queues}
	if len(w.leases) > 0 {
		h.OldestMs, h.HasWork = w.grantMs[w.leases[0]], len(w.unsent) < len(w.leases)
	}
	return h
}

func (w *world) Leases(*heartbeat.Live) []Lease { return slices.Clone(w.leases) }

func (w *world) LeasedSince(_ *heartbeat.Live, x Lease) (int64, bool) {
	return w.grantMs[x], !w.unsent[x]
}

func (w *world) Release(_ *heartbeat.Live, list []Lease) {
	w.leases = slices.DeleteFunc(w.leases, func(x Lease) bool { return !w.isFull && slices.Contains(list, x) })
}

func (w *world) Count(_ uint32, isStalled bool) {
	if isStalled {
		w.numStalled++
	} else {
		w.numStalled--
	}
}

func (w *world) Log(_ slog.Level, message string, args ...any) {
	w.lines = append(w.lines, fmt.Sprint(message, args))
}

func (w *world) grant() Lease {
	x := Lease{Offset: uint64(len(w.grantMs)), Token: 1}
	w.leases, w.grantMs[x] = append(w.leases, x), w.nowMs
	return x
}

// advance lets ms pass, with a heartbeat and a tick in each second.
func (w *world) advance(ms int64) {
	for end := w.nowMs + ms; w.nowMs < end; {
		w.nowMs += second
		w.live.Refresh(w.nowMs)
		w.registry.Beat(w.live, w.nowMs)
		if !w.isMute {
			w.live.Tell(uint32(len(w.leases)+w.queues), uint32(w.nowMs+w.outageMs))
		}
		for w.Tick(w.nowMs, 10, 10) {
		}
	}
}

// work lets ms pass, in which the consumer finishes a job in each second.
func (w *world) work(ms int64) {
	for range ms / second {
		w.MarkProgress(w.session.Slot, w.nowMs)
		w.advance(second)
	}
}

func (w *world) want(when string, isStalled bool, leases ...Lease) {
	w.t.Helper()
	if _, got := w.StalledSince(w.session.Slot); got != isStalled || (w.numStalled == 1) != isStalled {
		w.t.Errorf("%s: stalled is %v, with a count of %d, want %v", when, got, w.numStalled, isStalled)
	}
	if !slices.Equal(w.leases, leases) {
		w.t.Errorf("%s: the leases are %v, want %v", when, w.leases, leases)
	}
}

func TestAConsumerIsStalledUntilItMakesProgress(t *testing.T) {
	w := newWorld(t, protocol.OnStalledMark)
	w.advance(10 * ruleMs)
	w.want("without leases", false)
	x := w.grant()
	w.advance(ruleMs - second)
	w.want("just before the rule's time", false, x)
	w.advance(2 * second)
	w.want("after the rule's time", true, x)
	if sinceMs, _ := w.StalledSince(w.session.Slot); sinceMs != w.grantMs[x] {
		t.Errorf("stalled since %d ms, want the time of the grant, %d ms", sinceMs, w.grantMs[x])
	}
	w.advance(ruleMs)
	w.work(2 * ruleMs)
	w.want("while it works", false, x)
	if len(w.lines) != 2 || !strings.Contains(w.lines[0], "is stalled") || !strings.Contains(w.lines[1], "again") {
		t.Errorf("want one line about the stall and one about the recovery, got %q", w.lines)
	}
}

func TestWhatCountsAsAStall(t *testing.T) {
	for name, c := range map[string]struct {
		prepare   func(*world)
		isStalled bool
	}{
		"a lease":                          {func(w *world) { w.grant() }, true},
		"an assigned queue":                {func(w *world) { w.queues = 1 }, true},
		"a lease that was not sent":        {func(w *world) { w.unsent[w.grant()] = true }, false},
		"heartbeats without progress data": {func(w *world) { w.grant(); w.isMute = true }, false},
	} {
		w := newWorld(t, protocol.OnStalledMark)
		c.prepare(w)
		w.advance(ruleMs + second)
		w.want(name, c.isStalled, w.leases...)
	}
}

func TestOnlyOldAndSentLeasesAreReleased(t *testing.T) {
	w := newWorld(t, protocol.OnStalledRelease)
	old, unsent := w.grant(), w.grant()
	w.unsent[unsent] = true
	w.advance(ruleMs / 2)
	young := w.grant()
	w.isFull = true
	w.advance(ruleMs/2 + second)
	w.want("while the log is full", true, old, unsent, young)
	w.isFull = false
	w.advance(stalledCheckMs)
	w.want("at the next check", true, unsent, young)
}

func TestLosingAllLeasesIsNoProgress(t *testing.T) {
	w := newWorld(t, protocol.OnStalledRelease)
	w.grant()
	w.advance(3 * ruleMs)
	w.want("after the release", true)
	w.SessionEnded(&w.session)
	w.want("after the end of the session", false)
}

func TestABusyConsumerLosesOnlyTheLeaseOfItsStalledHandler(t *testing.T) {
	w := newWorld(t, protocol.OnStalledRelease)
	hung, slow := w.grant(), w.grant()
	w.work(2 * ruleMs)
	jobs := []protocol.StalledJob{
		{Token: slow.Token, Offset: slow.Offset, IdleMs: ruleMs - 1},
		{Token: hung.Token, Offset: hung.Offset, IdleMs: ruleMs},
	}
	if revoked, examined := w.Report(&w.session, jobs, w.nowMs); len(revoked) != 0 || examined != 2 {
		t.Errorf("the first report has revoked %v, and examined %d leases", revoked, examined)
	}
	w.work(second)
	w.want("after the report", true, slow)
	if revoked, _ := w.Report(&w.session, jobs, w.nowMs); !slices.Equal(revoked, []uint16{1}) {
		t.Errorf("the repeated report has revoked %v, want the second job", revoked)
	}
	w.Report(&w.session, nil, w.nowMs)
	w.work(second)
	w.want("after an empty report", false, slow)
}

func TestAnOutageIsNotHeldAgainstAHandler(t *testing.T) {
	w := newWorld(t, protocol.OnStalledRelease)
	x := w.grant()
	w.work(2 * ruleMs)
	w.outageMs = ruleMs
	w.Report(&w.session, []protocol.StalledJob{{Token: x.Token, Offset: x.Offset, IdleMs: ruleMs + second}}, w.nowMs)
	w.work(second)
	w.want("after the report", false, x)
}

func TestAChangedRuleAppliesAtTheNextTick(t *testing.T) {
	w := newWorld(t, protocol.OnStalledMark)
	x := w.grant()
	w.advance(ruleMs / 2)
	for _, stalledMs := range []uint64{ruleMs / 3, protocol.NeverStalled} {
		old, rules := w.rules, w.rules
		rules.StalledMs = stalledMs
		w.putRules(codec.OpUpdate, rules)
		w.RulesChanged(groupID, &old, &rules)
		w.advance(second)
		w.want(fmt.Sprint("with a rule of ", stalledMs, " ms"), stalledMs != protocol.NeverStalled, x)
	}
}
