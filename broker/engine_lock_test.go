package broker

import (
	"fmt"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/protocol"
)

// One of many costs the same as one of few, and many at once take many holds of the section.

// TestSessionsThatLeaveCountByWhatTheyHeld in a hold of the section.
func TestSessionsThatLeaveCountByWhatTheyHeld(t *testing.T) {
	const sessions, held = 8, node.EntriesPerHold
	r := newRig(t, unverified)
	c := r.dial()
	var leave []protocol.Body
	for i := range sessions {
		c.sendBodies("jobs", slices.Repeat([]string{"job"}, held)...)
		s := c.register("g", fmt.Sprint(i)).Session
		for n := 0; n < held; {
			n += len(c.pop(popRequest(s, "jobs", protocol.MaxPopMessages)).Rows)
		}
		leave = append(leave, &protocol.UnregisterRequest{Session: s})
	}
	if got := r.holds(func() { c.batch(protocol.OpUnregister, leave...) }); got < sessions {
		t.Errorf("%d leases were released in %d holds", sessions*held, got)
	}
	if got := r.e.node.State.Leases.Leased(); got != 0 {
		t.Errorf("%d leases are left", got)
	}
}

// TestPopsBehindASearchGoOnInSlices, in their order, and the newest of a slot takes the place of the one before.
func TestPopsBehindASearchGoOnInSlices(t *testing.T) {
	t.Parallel()
	const sessions = 3 * node.EntriesPerHold
	r := newRig(t, unverified)
	// Given one worker, which is busy, and a loop that notes how many answers a hold has brought,
	workers := &r.e.leader().PopWorkers
	workers.Stop()
	workers.Stopped = false
	workers.Start(1)
	free, answers := make(chan struct{}), make(chan int, sessions)
	workers.Add(nil, func() { <-free })
	var l *Loop
	l = r.e.NewLoop(func() {
		select {
		case <-free:
			answers <- r.e.front.Inspect(l, nil).Inbox
		default:
		}
	})
	r.loop = l
	c := r.greeted()
	c.createTopic("jobs", 1)
	at := c.sendEvery("jobs", 3, time.Second)
	c.createGroup("g", protocol.GroupRules{From: wallMs(at[2])})
	var pop *protocol.PopRequest
	var ids []uint64
	for i := range sessions {
		pop = popRequest(c.register("g", fmt.Sprint(i)).Session, "jobs", 1)
		pop.Sequence = 1
		ids = append(ids, c.start(protocol.OpPop, 0, pop))
	}
	repeated := c.start(protocol.OpPop, 0, pop)
	// when the search is over,
	close(free)
	// then no hold has answered more than a slice.
	for before := 0; before <= sessions; {
		n := <-answers
		if n-before > node.EntriesPerHold {
			t.Errorf("%d pops are answered in one hold", n-before)
		}
		before = max(before, n)
	}
	if got := c.bodiesOf(c.popped(c.wait(ids[0]))); !slices.Equal(got, []string{"2"}) {
		t.Errorf("the first pop gets %q", got)
	}
	if a, b := c.wait(ids[sessions-1]), c.wait(repeated); a.Status != protocol.Superseded || b.Status != protocol.Empty {
		t.Errorf("a pop that was repeated: %s, and %s", a.Status, b.Status)
	}
}

// TestAMemberWithoutAQueueJoinsAtNoCost, however many queues there are.
func TestAMemberWithoutAQueueJoinsAtNoCost(t *testing.T) {
	const queues, more = 512, 500
	r := newRig(t, unverified)
	c := r.assigned(queues, protocol.GroupRules{})
	var sessions []uint64
	for i := range queues + more {
		sessions = append(sessions, c.register("g", fmt.Sprint(i)).Session)
	}
	for _, s := range sessions[:queues] {
		c.join(s)
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for _, s := range sessions[queues:] {
		if a := c.join(s); len(a.Own) != 0 {
			t.Fatalf("it has %d queues", len(a.Own))
		}
	}
	runtime.ReadMemStats(&after)
	if each := (after.TotalAlloc - before.TotalAlloc) / more; each > 8*queues {
		t.Errorf("a member that joins takes %d bytes", each)
	}
}

// TestManySharesAreBalancedInSlices, and all of them in the end.
func TestManySharesAreBalancedInSlices(t *testing.T) {
	const groups, queues = 12, 512
	r := newRig(t, unverified)
	c, sessions := r.manyShares(groups, 1)
	served := func() (n int) {
		for _, s := range sessions {
			if r.e.node.State.Assigned.Owned(s) == queues {
				n++
			}
		}
		return n
	}
	c.start(protocol.OpUpdateTopic, 0, &protocol.UpdateTopicRequest{Name: "jobs", Queues: queues})
	if got := served(); got == 0 || got > 1+node.EntriesPerHold/(queues-1) {
		t.Errorf("%d groups got their queues in one hold", got)
	}
	// Who asks need not wait for its turn.
	if a := c.join(sessions[groups-1]); len(a.Own) != queues {
		t.Errorf("the last group has %d queues", len(a.Own))
	}
	for r.e.leader().Inspect().WorkLeft {
		r.loop.Wake()
	}
	if got := served(); got != groups {
		t.Errorf("%d groups have their queues", got)
	}
}

// TestPopsOfFullSessionsAreOutOfTheWay of others, until their session has room.
func TestPopsOfFullSessionsAreOutOfTheWay(t *testing.T) {
	const sessions = 20
	r := newRig(t, func(o *Options) { o.Limits.LeasesPerSession = 1 })
	c := r.dial()
	c.createTopic("jobs", 1)
	var ids, first, second []uint64
	for i := range sessions {
		s := c.register("g", fmt.Sprint(i)).Session
		ids, first, second = append(ids, s), append(first, c.waitFor(s, time.Minute)), append(second, c.waitFor(s, time.Minute))
	}
	c.sendBodies("jobs", slices.Repeat([]string{"job"}, sessions+1)...)
	held := c.popped(c.wait(first[7]))
	if r.e.leader().Inspect().InLine > 0 {
		t.Error("each message has the pop of a full session retried")
	}
	c.ack(ids[7], receipts(&held)...)
	if got := c.popped(c.wait(second[7])); len(got.Rows) != 1 {
		t.Errorf("%d messages when the session has room", len(got.Rows))
	}
}

// TestALoopLooksAtSilentSessionsInSlices, and at the last of them, too.
func TestALoopLooksAtSilentSessionsInSlices(t *testing.T) {
	t.Parallel()
	r := newRig(t, unverified)
	c := r.dial()
	for i := range 3 * markSlice {
		c.register("g", fmt.Sprint(i))
	}
	r.advance(time.Millisecond)
	last := r.dial()
	spared := last.register("g", "last").Session
	last.backlog = true
	for range 10_010 / 250 { // no loop runs: all are found silent in the same round
		r.clock.addMono(250 * time.Millisecond)
		r.e.Tick()
	}
	pauses := 0
	for r.e.node.State.Sessions.Sessions() > 1 {
		r.clock.addMono(time.Millisecond)
		r.e.Tick()
		for r.loop.Wake(); r.inspect(nil).Marking; r.loop.Wake() {
			pauses++
		}
	}
	r.advance(time.Second)
	if _, ok := r.e.node.State.Sessions.Live(spared); !ok || pauses == 0 {
		t.Errorf("the session with unread requests lives: %v; the loop has paused %d times", ok, pauses)
	}
}

// TestAFullSessionLosesALeaseToALostGrant, and has room for its waiting pop then.
func TestAFullSessionLosesALeaseToALostGrant(t *testing.T) {
	for name, use := range map[string]func(c *conn, session uint64, receipt []byte) []protocol.SettleResult{
		"ack": func(c *conn, session uint64, receipt []byte) []protocol.SettleResult { return c.ack(session, receipt) },
		"renewal": func(c *conn, session uint64, receipt []byte) []protocol.SettleResult {
			return c.change(session, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseRenew, InvisibleMs: 60_000})
		},
	} {
		t.Run(name, func(t *testing.T) {
			// Given a crash that takes the end of b's lease, and the grant of its message to a,
			r := newRig(t, func(o *Options) { o.Limits.LeasesPerSession = 2 })
			c := r.dial()
			c.createTopic("jobs", 1)
			c.sendBodies("jobs", "first")
			a, b := c.register("g", "a").Session, c.register("g", "b").Session
			short := popRequest(b, "jobs", 1)
			short.InvisibleMs = 2000
			c.pop(short)
			r.commit()
			end := r.e.Log().Appended()
			r.advance(3 * time.Second)
			lost := c.pop(popRequest(a, "jobs", 1))
			r.commit()
			r.e.Abort()
			r.cut(end)
			r.open()
			// and a pop of b that waits since b is full,
			c = r.dial()
			first, second := c.waitFor(b, time.Minute), c.waitFor(b, time.Minute)
			c.sendBodies("jobs", "second", "third")
			c.wait(first)
			// when a uses its receipt, then that pop is served.
			if got := use(c, a, receipts(&lost)[0]); got[0].Status != protocol.OK {
				t.Fatal(got[0].Status)
			}
			r.commit()
			if got, ok := c.peekAnswer(second); !ok || got.Status != protocol.OK {
				t.Errorf("answered: %v, with %s", ok, got.Status)
			}
		})
	}
}
