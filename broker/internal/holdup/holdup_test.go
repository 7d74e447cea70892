package holdup

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func TestEveryReasonHasOneRowThatFitsTheWire(t *testing.T) {
	next, causes := Set(1), map[string]bool{}
	for r := range all.All() {
		if r.Set != next || causes[r.Cause] {
			t.Errorf("the row of %s is out of order, or repeats a cause", r.Cause)
		}
		if r.Cause == "" || r.Name == "" || r.Sentence == "" || r.Remedy == "" || len(r.Text()) > protocol.MaxFieldBytes {
			t.Errorf("a text is missing or too long: %+v", r)
		}
		next, causes[r.Cause] = next<<1, true
	}
	if next != all+1 {
		t.Errorf("the reason %#x has no row", uint32(next))
	}
}

func TestAPopGetsWhatItsGroupAndItsSessionAllow(t *testing.T) {
	const wanted = 10
	idle := Session{MaxLeases: 100}
	for _, test := range []struct {
		name    string
		group   Group
		session Session
		jobs    int
		why     Set
	}{
		{"no limit", Group{}, idle, wanted, 0},
		{"a pause and a drain", Group{Paused: true, Draining: true}, idle, 0, Paused | Drain},
		{"a rate with room", Group{Rated: true, RateRoom: 3}, idle, 3, 0},
		{"a rate without room", Group{Rated: true}, idle, 0, Rate},
		{"a group below max-running", Group{LimitsRunning: true, RunningRoom: 2, Rated: true, RateRoom: 3}, idle, 2, 0},
		{"a group at max-running", Group{LimitsRunning: true}, idle, 0, MaxRunning},
		{"a budget with room", Group{Budgeted: true, BudgetRoom: 2}, idle, 2, 0},
		{"a budget without room", Group{Budgeted: true}, idle, 0, Budget},
		{"a nearly full session", Group{}, Session{Leases: 98, MaxLeases: 100}, 2, 0},
		{"a full session", Group{}, Session{Leases: 100, MaxLeases: 100}, 0, SessionLeases},
		{"a session above a lowered limit", Group{}, Session{Leases: 101, MaxLeases: 100}, 0, SessionLeases},
		{"a session that runs a suspect", Group{}, Session{Leases: 1, MaxLeases: 100, RunsSuspect: true}, 0, Suspects},
	} {
		if jobs, why := OfPop(test.group, test.session, wanted); jobs != test.jobs || why != test.why {
			t.Errorf("%s: %d jobs because of [%v], want %d because of [%v]", test.name, jobs, why, test.jobs, test.why)
		}
		report := unlimited()
		report.Group = test.group
		report.AddSession(1, test.session)
		if why := report.Reasons(Queue{Ready: 1}); why != test.why {
			t.Errorf("%s: a report names [%v], but the pop meets [%v]", test.name, why, test.why)
		}
	}
}

// unlimited returns a subscription that no reason applies to.
func unlimited() Subscription {
	return Subscription{Consumers: 1, Limits: Limits{MaxInFlight: 10, UnsettledPerQueue: 100, UnsettledFree: 1000, BlockedFree: 1000}}
}

func TestAReasonAppliesOnlyToTheJobsThatItStops(t *testing.T) {
	var (
		unread   = Queue{Leased: 4, Unsettled: 4, Ready: 20, New: 20, Unread: 20}
		returned = Queue{Leased: 4, Unsettled: 24, Ready: 20}
		blocked  = Queue{Leased: 4, Unsettled: 4, Blocked: 20, New: 20}
		drained  = Queue{Leased: 4, Unsettled: 4}
	)
	const leaseRoom = 6
	var met Set
	for _, test := range []struct {
		name   string
		change func(s *Subscription)
		queue  Queue
		why    Set
		demand int
	}{
		{"busy workers", func(*Subscription) {}, unread, 0, leaseRoom},
		{"a pause", func(s *Subscription) { s.Paused = true }, unread, Paused, 0},
		{"a pause without a backlog", func(s *Subscription) { s.Paused = true }, drained, 0, leaseRoom},
		{"no consumers", func(s *Subscription) { s.Consumers = 0 }, unread, NoConsumers, leaseRoom},
		{"a drain", func(s *Subscription) { s.Draining = true }, unread, Drain, leaseRoom},
		{"a drain of blocked jobs", func(s *Subscription) { s.Draining = true }, blocked, Drain | Keys, leaseRoom},
		{"a full disk", func(s *Subscription) { s.ShortOfDisk = true }, unread, Disk, 1},
		{"no memory for new jobs", func(s *Subscription) { s.ShortOfMemory = true }, unread, Memory, 0},
		{"no memory for returned jobs", func(s *Subscription) { s.ShortOfMemory = true }, returned, 0, leaseRoom},
		{"no memory for new keys", func(s *Subscription) { s.NoNewKeys = true }, unread, KeyMemory, 0},
		{"no memory for keys, and returned jobs", func(s *Subscription) { s.NoNewKeys = true }, returned, 0, leaseRoom},
		{"no memory for most jobs", func(s *Subscription) { s.ShortOfMemory = true }, Queue{Ready: 20, New: 18}, Memory, 2},
		{"a queue at its unsettled limit", func(s *Subscription) { s.UnsettledPerQueue = 4 }, unread, Unsettled, leaseRoom},
		{"a queue at its share", func(s *Subscription) { s.UnsettledFree = 4 }, unread, Unsettled, leaseRoom},
		{"a queue below its share", func(s *Subscription) { s.UnsettledFree = 5 }, unread, 0, leaseRoom},
		{"returned jobs at the unsettled limit", func(s *Subscription) { s.UnsettledFree = 0 }, returned, 0, leaseRoom},
		{"the blocked limit", func(s *Subscription) { s.Keyed, s.BlockedFree = true, 0 }, unread, BlockedLimit, leaseRoom},
		{"the blocked limit without key rules", func(s *Subscription) { s.BlockedFree = 0 }, unread, 0, leaseRoom},
		{"a ready suspect", func(s *Subscription) { s.Suspects = 1 }, returned, Suspects, leaseRoom},
		{"a suspect of another topic", func(s *Subscription) { s.Reserved = []uint64{1}; s.AddSession(1, Session{MaxLeases: 1}) }, unread, Suspects, leaseRoom},
		{"a full session", func(s *Subscription) { s.AddSession(1, Session{Leases: 1, MaxLeases: 1}) }, unread, SessionLeases, leaseRoom},
		{"a high rate", func(s *Subscription) { s.Rated, s.RateRoom, s.AtRate = true, 1, true }, unread, Rate, leaseRoom},
		{"a rate and blocked jobs", func(s *Subscription) { s.AtRate = true }, blocked, Keys, leaseRoom},
		{"a key at its budget", func(*Subscription) {}, Queue{Leased: 4, Blocked: 1, KeyAtBudget: true}, KeyBudget | Keys, leaseRoom},
		{"a paused key", func(*Subscription) {}, Queue{Leased: 4, Blocked: 1, KeyPaused: true}, KeyPaused | Keys, leaseRoom},
		{"a budget", func(s *Subscription) { s.Budgeted = true }, unread, Budget, leaseRoom},
		{"max running", func(s *Subscription) { s.LimitsRunning = true }, unread, MaxRunning, leaseRoom},
		{"max in flight", func(s *Subscription) { s.MaxInFlight = 4 }, unread, MaxInFlight, 0},
		{"a lowered max in flight", func(s *Subscription) { s.MaxInFlight = 2 }, unread, MaxInFlight, 0},
		{"an assigned group", func(s *Subscription) { s.Assigned, s.Draining, s.UnsettledFree = true, true, 0 }, unread, Drain, leaseRoom},
	} {
		s := unlimited()
		test.change(&s)
		if why, demand := s.Reasons(test.queue), s.DemandRoom(test.queue); why != test.why || demand != test.demand {
			t.Errorf("%s: [%v] and room for a demand of %d, want [%v] and %d", test.name, why, demand, test.why, test.demand)
		}
		met |= test.why
	}
	if met != all {
		t.Errorf("no case has the reasons [%v]", all&^met)
	}
}

func TestASessionsReasonCountsOnlyIfItStopsEverySession(t *testing.T) {
	var (
		busy    = Session{Leases: 1, MaxLeases: 2}
		full    = Session{Leases: 2, MaxLeases: 2}
		suspect = Session{Leases: 1, MaxLeases: 2, RunsSuspect: true}
	)
	for _, test := range []struct {
		name     string
		sessions []Session
		reserved []uint64 // indexes into sessions
		why      Set
	}{
		{"one runs a suspect", []Session{suspect, busy, suspect}, nil, 0},
		{"one is reserved", []Session{busy, busy}, []uint64{0}, 0},
		{"one is full", []Session{busy, full}, nil, 0},
		{"all run a suspect or are reserved", []Session{suspect, busy}, []uint64{1}, Suspects},
		{"all are full", []Session{full, full}, nil, SessionLeases},
	} {
		s := unlimited()
		s.Reserved = test.reserved
		for id, session := range test.sessions {
			s.AddSession(uint64(id), session)
		}
		if why := s.Reasons(Queue{Ready: 1}); why != test.why {
			t.Errorf("%s: [%v], want [%v]", test.name, why, test.why)
		}
	}
}

func TestTheLimitsOfAGroupRankAboveTheReasonsOfItsSessions(t *testing.T) {
	for _, limit := range []Set{Rate, MaxInFlight} {
		if first := (limit | Suspects | SessionLeases).First(); first.Set != limit {
			t.Errorf("%s ranks above %v", first.Cause, limit)
		}
	}
}

func TestOnlyAPauseScalesTheWorkersDown(t *testing.T) {
	if (Group{Paused: true}).WantsWorkers() || !(Group{Draining: true, Rated: true}).WantsWorkers() {
		t.Error("a paused group wants workers, or a drained one at its rate wants none")
	}
}
