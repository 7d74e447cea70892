package holdup

import "slices"

// Group has the facts that can stop every pop of a group.
type Group struct {
	Paused   bool
	Draining bool // the broker is about to be stopped
	Rated    bool // the group has a rate
	RateRoom int  // the starts that this rate allows now

	LimitsRunning bool // the group has the rule max-running
	RunningRoom   int  // how many more jobs that rule allows to run

	Budgeted   bool // the whole group has a budget
	BudgetRoom int  // how many more jobs it lets start
}

// HasSharedLimit reports whether the topics of the group compete for a rate, a budget or the places of max-running.
func (g Group) HasSharedLimit() bool { return g.Rated || g.Budgeted || g.LimitsRunning }

// Session has the facts that can stop the pops of one session.
type Session struct {
	Leases, MaxLeases int
	RunsSuspect       bool // it gets no other job meanwhile
}

// OfPull returns the reasons that stop the PULLs of an assigned group. A PULL takes no lease, so no limit applies to it.
func OfPull(g Group) (why Set) {
	return when(g.Paused, Paused) | when(g.Draining, Drain)
}

// OfPop returns how many of the wanted jobs a POP may get, or the reasons why it may get none.
func OfPop(g Group, s Session, wanted int) (jobs int, why Set) {
	if why = g.Reasons() | s.Reasons(); why != 0 {
		return 0, why
	}
	if g.Rated {
		wanted = min(wanted, g.RateRoom)
	}
	if g.Budgeted {
		wanted = min(wanted, g.BudgetRoom)
	}
	if g.LimitsRunning {
		wanted = min(wanted, g.RunningRoom)
	}
	return min(wanted, s.MaxLeases-s.Leases), 0
}

// Reasons returns the reasons why no POP of the group gets a job.
func (g Group) Reasons() Set {
	return OfPull(g) | when(g.Rated && g.RateRoom == 0, Rate) | when(g.Budgeted && g.BudgetRoom == 0, Budget) |
		when(g.LimitsRunning && g.RunningRoom == 0, MaxRunning)
}

// Reasons returns the reasons why the session gets no job.
func (s Session) Reasons() Set {
	return when(s.Leases >= s.MaxLeases, SessionLeases) | when(s.RunsSuspect, Suspects)
}

// Limits bound the jobs of each queue of a subscription. A pop checks them for every job that it takes.
type Limits struct {
	MaxInFlight       int  // leases per queue
	UnsettledPerQueue int  // leased and requeued jobs per queue
	UnsettledFree     int  // what all groups have left of the limit on leased and requeued jobs
	BlockedFree       int  // how many more jobs may become blocked
	ShortOfMemory     bool // the subscription's retrying jobs leave no memory for first deliveries
	NoNewKeys         bool // the group's waiting keys leave no memory for further keys with a rate
}

// LeaseRoom returns how many more leases a queue with that many may have.
func (l *Limits) LeaseRoom(leased int) int { return max(l.MaxInFlight-leased, 0) }

// AllowsUnsettled reports whether a queue with that many unsettled jobs may have another. planned is the number of first
// deliveries, in any queue, that UnsettledFree does not count yet. A queue may have only as many unsettled jobs as are
// still free in the broker, so that it cannot take all the room.
func (l *Limits) AllowsUnsettled(unsettled, planned int) bool {
	return unsettled < min(l.UnsettledPerQueue, l.UnsettledFree-planned)
}

// CursorIsStuck reports whether the requeued jobs of a queue alone reach an unsettled limit. Its cursor then cannot move
// before one of them has finished.
func (l *Limits) CursorIsStuck(requeued int) bool { return !l.AllowsUnsettled(requeued, 0) }

// AllowsBlocking reports whether another job may become blocked, after planned ones that BlockedFree does not count yet.
func (l *Limits) AllowsBlocking(planned int) bool { return planned < l.BlockedFree }

// Subscription has all facts that the queues of a subscription have in common. Reports use it to tell what pops meet.
type Subscription struct {
	Group
	Limits
	Assigned  bool // its queues are pulled, not popped
	Keyed     bool // the group has a key rule
	Consumers int
	// AtRate says that the group has used up its rate. Unlike RateRoom, it does not flicker between the starts of a high rate.
	AtRate      bool
	Suspects    int      // ready jobs that must run alone, among the jobs whose reasons are asked for
	Reserved    []uint64 // the sessions that are kept free for a suspect, possibly of another topic
	ShortOfDisk bool     // a nearly full disk allows only a trickle of jobs, or none

	hasSessions   bool // AddSession was called
	ofAllSessions Set  // the reasons that stop every session that was added
}

// AddSession adds the facts of one of the group's sessions. A session's reason counts only if it stops every session that
// was added, because any other session could take the job. Reading sessions takes time, so a caller may add none.
func (s *Subscription) AddSession(id uint64, session Session) {
	why := session.Reasons() | when(slices.Contains(s.Reserved, id), Suspects)
	if s.hasSessions {
		why &= s.ofAllSessions
	}
	s.hasSessions, s.ofAllSessions = true, why
}

// Queue counts the jobs of one queue of a subscription.
type Queue struct {
	Leased    int
	Unsettled int // leased or requeued

	// The remaining fields count the jobs whose reasons are asked for: all that are due, or a single one.

	Ready, Blocked int
	New            int // those of both that were never delivered
	Unread         int // those of the new ones that the cursor has not reached

	KeyPaused   bool // the key of a single blocked job is paused
	KeyAtBudget bool // the budget of that key lets no job start
}

// Reasons returns why the ready and blocked jobs of a queue do not start. It is empty if there are none.
func (s *Subscription) Reasons(q Queue) Set {
	if q.Ready+q.Blocked == 0 {
		return 0
	}
	why := OfPull(s.Group) | when(s.Consumers == 0, NoConsumers) | when(q.Ready > 0 && s.ShortOfDisk, Disk)
	if s.Assigned {
		return why
	}
	why |= when(q.New > 0 && s.ShortOfMemory, Memory) | when(q.KeyPaused, KeyPaused) | when(q.KeyAtBudget, KeyBudget) |
		when(q.Blocked > 0, Keys)
	if q.Ready == 0 {
		return why
	}
	return why | s.Group.Reasons() | s.ofAllSessions |
		when(s.AtRate, Rate) |
		when(s.Suspects > 0, Suspects) |
		when(s.LeaseRoom(q.Leased) == 0, MaxInFlight) |
		when(q.Unread > 0 && s.NoNewKeys, KeyMemory) |
		when(q.New > 0 && !s.AllowsUnsettled(q.Unsettled, 0), Unsettled) |
		when(q.Unread > 0 && s.Keyed && !s.AllowsBlocking(0), BlockedLimit)
}

// WantsWorkers reports whether more workers could be of any use to the group.
func (g Group) WantsWorkers() bool {
	for r := range g.Reasons().All() {
		if r.demand == countNone {
			return false
		}
	}
	return true
}

// DemandRoom returns how many jobs of a queue may at most count for the demand of the group.
func (s *Subscription) DemandRoom(q Queue) int {
	room := s.LeaseRoom(q.Leased)
	for r := range s.Reasons(q).All() {
		switch r.demand {
		case countNone:
			return 0
		case countRedeliveries:
			room = min(room, q.Ready+q.Blocked-q.New)
		case countBehindCursor:
			room = min(room, q.Ready+q.Blocked-q.Unread)
		case countOnePerQueue:
			room = min(room, 1)
		}
	}
	return room
}

func when(applies bool, reason Set) Set {
	if applies {
		return reason
	}
	return 0
}
