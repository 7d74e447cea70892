package broker

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// TestMixedLimitsHoldAndKeepNoJobWaitingNeedlessly runs random jobs under random combinations of all limits. It judges
// the broker by what a provider would see, and shares no code with it.
func TestMixedLimitsHoldAndKeepNoJobWaitingNeedlessly(t *testing.T) {
	rnd, reached := testsize.Rand(t), map[string]int{}
	for round := range testsize.Choose(6, 12, 400) {
		seed := rnd.Uint64()
		t.Run(fmt.Sprint(round), func(t *testing.T) { runMixedLimits(t, rand.New(rand.NewPCG(seed, 0)), reached) })
	}
	for _, limit := range []string{"pause", "running", "rate", "burst", "budget", "booking", "none"} {
		if reached[limit] == 0 && !t.Failed() {
			t.Errorf("no round has reached the case %q: %v", limit, reached)
		}
	}
}

const (
	mixedPeriod   = 2 * time.Second
	mixedStep     = 50 * time.Millisecond
	mixedMaxUnits = 10
	// mixedCounted is the longest time for which the broker may count a start or a booking.
	mixedCounted = mixedPeriod + mixedPeriod/10
)

// mixedScope is a key or the whole group: its limits, and what a provider has seen of it.
type mixedScope struct {
	maxRunning, rate, burst, budget int // 0 is no limit

	pausedUntil time.Duration
	starts      []time.Duration
	bookings    []*mixedBooking
	backlog     int
}

type mixedBooking struct {
	at    time.Duration
	units int
}

type mixedJob struct {
	key     string
	receipt []byte
	units   int // 0 if it books nothing
	isAsked bool
	booking *mixedBooking
	atMs    uint64
}

type mixedRun struct {
	*rig
	c       *conn
	session uint64
	rnd     *rand.Rand
	scopes  map[string]*mixedScope // the group has the empty name
	running []*mixedJob
	reached map[string]int
}

var mixedKeys = []string{"a", "b", "c"}

func runMixedLimits(t *testing.T, rnd *rand.Rand, reached map[string]int) {
	sometimes := func(least, most int) int { return rnd.IntN(2) * (least + rnd.IntN(most-least+1)) }
	group := mixedScope{maxRunning: sometimes(2, 6), rate: sometimes(5, 20), burst: sometimes(2, 6), budget: sometimes(30, 90)}
	key := mixedScope{maxRunning: sometimes(1, 3), rate: sometimes(2, 8), burst: sometimes(2, 4), budget: sometimes(10, 40)}
	m := &mixedRun{rig: newRig(t, nil), rnd: rnd, scopes: map[string]*mixedScope{"": &group}, reached: reached}
	for _, name := range mixedKeys {
		m.scopes[name] = new(key)
	}
	periodMs := uint32(mixedPeriod.Milliseconds())
	rules := protocol.GroupRules{
		MaxRunning: uint32(group.maxRunning), MaxRate: uint32(group.rate), Burst: uint32(group.burst),
		Budget: uint32(group.budget), BudgetPerMs: periodMs,
		MaxPerKey: uint32(key.maxRunning), MaxKeyRate: uint32(key.rate), KeyRatePerMs: periodMs,
		KeyBurst: uint32(key.burst), KeyBudget: uint32(key.budget), KeyBudgetPerMs: periodMs,
		Fair: rnd.IntN(2) == 0, InvisibleMs: 600_000, SessionTimeoutMs: 300_000,
	}
	if group.rate != 0 {
		rules.RatePerMs = periodMs
	}
	t.Log(rules.Flags())
	m.c, m.session = m.keyed(rules)
	for range 300 {
		m.disturb()
		for _, j := range slices.Clone(m.running) {
			if hasEnded := m.work(j); hasEnded {
				m.running = slices.DeleteFunc(m.running, func(other *mixedJob) bool { return other == j })
			}
		}
		m.advance(mixedStep)
		m.startJobs()
	}
}

// disturb sends jobs, pauses a key or the group, or restarts the broker.
func (m *mixedRun) disturb() {
	key := mixedKeys[m.rnd.IntN(len(mixedKeys))]
	switch n := m.rnd.IntN(200); {
	case n < 25:
		jobs := 1 + m.rnd.IntN(4)
		m.c.send("jobs", slices.Repeat([]codec.Message{{OrderKey: key, Body: []byte(key)}}, jobs)...)
		m.commit()
		m.scopes[key].backlog += jobs
	case n < 29:
		if n == 28 {
			key = ""
		}
		pause := time.Duration(1+m.rnd.IntN(20)) * mixedStep
		m.c.ok(protocol.OpChangeLimits, 0, &protocol.ChangeLimitsRequest{
			PauseMs: uint64(pause.Milliseconds()), Group: "g", Key: key, WholeGroup: key == "",
		}, nil)
		m.scopes[key].pausedUntil = max(m.scopes[key].pausedUntil, m.clock.mono+pause)
	case n == 29:
		m.take()
	case n == 30:
		m.c.send("jobs", codec.Message{OrderKey: key, Body: []byte(key)}) // its record has the current lease clock
		m.scopes[key].backlog++
		m.restart()
		m.c = m.dial()
	}
}

func (m *mixedRun) scopesOf(key string) []*mixedScope {
	return []*mixedScope{m.scopes[key], m.scopes[""]}
}

// work lets a job take its next action, and reports whether it has ended.
func (m *mixedRun) work(j *mixedJob) (hasEnded bool) {
	switch {
	case j.units > 0 && j.booking == nil && (j.isAsked || m.rnd.IntN(2) == 0):
		m.book(j)
		return false
	case m.rnd.IntN(6) > 0:
		return false
	case j.booking != nil:
		used := m.rnd.IntN(j.units + 4)
		m.c.correct(j.key, j.atMs, uint32(j.units), uint32(used))
		if j.booking.units = min(j.units, used); used > j.units {
			for _, s := range m.scopesOf(j.key) {
				s.bookings = append(s.bookings, &mixedBooking{m.clock.mono, used - j.units})
			}
		}
	}
	m.c.ack(m.session, j.receipt)
	return true
}

func (m *mixedRun) book(j *mixedJob) {
	a := m.c.book(m.session, j.receipt, j.key, uint32(j.units))
	othersWait := slices.ContainsFunc(m.running, func(other *mixedJob) bool { return other != j && other.waits() })
	j.isAsked = true
	if a.RetryMs != 0 {
		m.reached["booking"]++
		isShort := func(s *mixedScope) bool { return s.budget != 0 && m.booked(s, mixedCounted)+j.units > s.budget }
		if !othersWait && !slices.ContainsFunc(m.scopesOf(j.key), isShort) {
			m.t.Fatalf("at %v, %d units of the key %s wait although both budgets cover them", m.clock.mono, j.units, j.key)
		}
		return
	}
	j.booking, j.atMs = &mixedBooking{m.clock.mono, j.units}, a.AtMs
	for _, s := range m.scopesOf(j.key) {
		if s.bookings = append(s.bookings, j.booking); s.budget != 0 && m.booked(s, mixedPeriod) > s.budget {
			m.t.Fatalf("at %v, %d units are booked of a budget of %d", m.clock.mono, m.booked(s, mixedPeriod), s.budget)
		}
	}
}

func (j *mixedJob) waits() bool { return j.isAsked && j.booking == nil }

// booked returns the units that were booked within the last span.
func (m *mixedRun) booked(s *mixedScope, span time.Duration) (units int) {
	for _, b := range s.bookings {
		if m.clock.mono-b.at < span {
			units += b.units
		}
	}
	return units
}

// started returns the number of starts within the last span.
func (m *mixedRun) started(s *mixedScope, span time.Duration) int {
	first, _ := slices.BinarySearch(s.starts, m.clock.mono-span+1)
	return len(s.starts) - first
}

// count returns the number of running jobs of a scope that match.
func (m *mixedRun) count(s *mixedScope, match func(*mixedJob) bool) (n int) {
	for _, j := range m.running {
		if slices.Contains(m.scopesOf(j.key), s) && match(j) {
			n++
		}
	}
	return n
}

func anyMixedJob(*mixedJob) bool { return true }

// startJobs takes all jobs that the broker offers. It checks that no limit forbids those, and that one may forbid each
// of the others.
func (m *mixedRun) startJobs() {
	keys, held := m.c.take(m.session, protocol.MaxPopMessages)
	for i, key := range keys {
		m.running = append(m.running, &mixedJob{key: key, receipt: held[i], units: m.rnd.IntN(mixedMaxUnits + 1)})
		m.scopes[key].backlog--
		for _, s := range m.scopesOf(key) {
			s.starts = append(s.starts, m.clock.mono)
			if limit := m.exceededLimit(s); limit != "" {
				m.t.Fatalf("at %v, a job of the key %s has started against the limit %q", m.clock.mono, key, limit)
			}
			if s.rate != 0 && m.started(s, mixedStep) > 1 {
				m.reached["burst"]++
			}
		}
	}
	for _, key := range mixedKeys {
		ofKey, ofGroup := m.possibleLimit(m.scopes[key]), m.possibleLimit(m.scopes[""])
		m.reached[ofKey]++
		m.reached[ofGroup]++
		if m.scopes[key].backlog > 0 && ofKey == "none" && ofGroup == "none" {
			m.t.Fatalf("at %v, a job of the key %s waits although all limits allow it", m.clock.mono, key)
		}
	}
}

// exceededLimit returns the limit of a scope that its latest start has broken, or "".
func (m *mixedRun) exceededLimit(s *mixedScope) string {
	switch {
	case m.clock.mono < s.pausedUntil:
		return "pause"
	case s.maxRunning != 0 && m.count(s, anyMixedJob) > s.maxRunning:
		return "running"
	case s.rate != 0 && m.started(s, mixedPeriod) > s.rate:
		return "rate"
	case s.rate != 0 && m.started(s, mixedStep) > max(s.burst, 1):
		return "burst"
	case s.budget != 0 && m.booked(s, mixedPeriod) >= s.budget:
		return "budget"
	}
	return ""
}

// possibleLimit returns a limit of a scope that may forbid its next start, or "none".
func (m *mixedRun) possibleLimit(s *mixedScope) string {
	numUnbooked := m.count(s, func(j *mixedJob) bool { return j.booking == nil })
	switch {
	case m.clock.mono <= s.pausedUntil+mixedStep:
		return "pause"
	case s.maxRunning != 0 && m.count(s, anyMixedJob) >= s.maxRunning:
		return "running"
	case s.rate != 0 && (m.started(s, mixedCounted) >= s.rate || m.started(s, mixedCounted/time.Duration(s.rate)) > 0):
		return "rate"
	case s.budget != 0 && m.count(s, (*mixedJob).waits) > 0,
		s.budget != 0 && m.booked(s, mixedCounted)+(numUnbooked+1)*mixedMaxUnits > s.budget:
		return "budget"
	}
	return "none"
}
