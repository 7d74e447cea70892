package broker

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// These tests check that unique keys and schedules agree with pops about start deadlines.

func withDeadline(m codec.Message, within time.Duration) codec.Message {
	m.Properties = []codec.Property{{Name: codec.PropertyStartWithin, Value: fmt.Sprint(within.Milliseconds())}}
	return m
}

func (u *uniqueRig) postpone(session uint64, by time.Duration) {
	u.c.change(session, protocol.ChangeEntry{
		Receipt: u.lease(session), Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: uint32(by.Milliseconds()),
	})
}

// takeAway leases the job and has an operator release it, which adds an attempt to its history.
func (u *uniqueRig) takeAway(session uint64) {
	u.lease(session)
	u.c.ok(protocol.OpChangeLease, 0, &protocol.ChangeLeaseRequest{Group: "g", Topic: "jobs", Offset: u.job.Offset}, nil)
}

// retryOnlyDeadLetter retries the dead letter of the group g, which must have exactly one.
func (c *conn) retryOnlyDeadLetter() {
	c.r.t.Helper()
	dead := c.dead(protocol.ListDeadRequest{Group: "g"})
	if len(dead) != 1 {
		c.r.t.Fatalf("the group has %d dead letters, want 1", len(dead))
	}
	ref := protocol.DeadRef{Offset: dead[0].Offset, Token: dead[0].Token}
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{ref}}, nil)
}

// delivers reports whether a pop delivers the message with an id. It acks everything that is ready.
func (u *uniqueRig) delivers(id codec.MessageID) (found bool) {
	u.commit()
	session := u.c.register("g", "worker").Session
	p := u.c.pop(popRequest(session, "jobs", 10))
	for i := range p.Rows {
		_, assigned, _, _ := codec.ReadRecord(p.Record(i))
		found = found || codec.ParseMessagePlace(assigned).ID == id
		u.c.ack(session, p.Rows[i].Receipt)
	}
	return found
}

func TestUniqueKeyIsTakenOnlyIfAPopWouldDeliverItsJob(t *testing.T) {
	const within = 2 * time.Second
	job, delayed := withDeadline(codec.Message{}, within), withDeadline(after(3*time.Second, ""), within)
	wait := func(d time.Duration) func(*uniqueRig, uint64) { return func(u *uniqueRig, _ uint64) { u.advance(d) } }
	dieAndRetry := func(u *uniqueRig, s uint64) {
		u.advance(3 * time.Second)
		u.c.pop(popRequest(s, "jobs", 1))
		u.c.retryOnlyDeadLetter()
	}
	reschedule := func(u *uniqueRig, _ uint64) {
		u.c.reschedule("jobs", refOf(u.job), time.Second)
		u.advance(3500 * time.Millisecond)
	}
	for _, x := range []struct {
		name    string
		job     codec.Message
		do      func(u *uniqueRig, session uint64)
		readyIn time.Duration
		taken   bool
	}{
		{"ready at the deadline", job, wait(within), 0, true},
		{"ready after the deadline", job, wait(within + time.Millisecond), 0, false},
		{"retrying until before the deadline", job, func(u *uniqueRig, s uint64) { u.postpone(s, time.Second) }, time.Second, true},
		{"retrying until after the deadline", job, func(u *uniqueRig, s uint64) { u.postpone(s, 3*time.Second) }, 3 * time.Second, false},
		{"delayed", delayed, wait(2500 * time.Millisecond), time.Second, true},
		{"delayed and in time", delayed, wait(4 * time.Second), 0, true},
		{"delayed and late", delayed, wait(5500 * time.Millisecond), 0, false},
		{"rescheduled and late", delayed, reschedule, 0, false},
		{"a retried dead letter", job, dieAndRetry, 0, true},
		{"a retried dead letter that fails again", job, func(u *uniqueRig, s uint64) {
			dieAndRetry(u, s)
			u.release(s, protocol.CauseFailed)
		}, 0, true},
		{"a retried dead letter that is postponed", job, func(u *uniqueRig, s uint64) {
			dieAndRetry(u, s)
			u.postpone(s, 3*time.Second)
		}, 3 * time.Second, true},
		{"a retried dead letter whose history has lost its death", job, func(u *uniqueRig, s uint64) {
			dieAndRetry(u, s)
			for range codec.MaxAttempts + 1 {
				u.takeAway(s)
			}
		}, 0, true},
		{"late, with a checkpoint but no attempt", job, func(u *uniqueRig, s uint64) {
			u.c.change(s, protocol.ChangeEntry{Receipt: u.lease(s), Ordinal: 1, Cause: protocol.CauseUnseen, Checkpoint: []byte("x")})
			u.advance(3 * time.Second)
		}, 0, false},
	} {
		t.Run(x.name, func(t *testing.T) {
			u := newUniqueRig(t, protocol.UniqueUntilEnded, nil)
			u.bind("g")
			for _, recovery := range []string{"no restart", "a replay", "a snapshot"} {
				u.c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
				first := u.wantTaken("at first", false, x.job)
				x.do(u, u.c.register("g", "worker").Session)
				if recovery == "a snapshot" {
					u.take()
				}
				if recovery != "no restart" {
					u.reopen()
				}
				u.wantTaken("after "+recovery, x.taken, codec.Message{})
				if u.advance(x.readyIn); u.delivers(first.MessageID) != x.taken {
					t.Errorf("after %s the key is taken: %t, but a pop disagrees", recovery, x.taken)
				}
			}
		})
	}
}

func TestUniqueKeyAfterTheDeadline(t *testing.T) {
	job := withDeadline(codec.Message{}, 500*time.Millisecond)
	u := newUniqueRig(t, protocol.UniqueUntilEnded, nil)
	u.wantTaken("at first", false, job)
	u.advance(time.Second)
	u.wantTaken("without a group", false, job)

	u.c.hello(protocol.Features)
	u.c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "a", Rules: protocol.GroupRules{Assigned: true}}, nil)
	u.c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: "a", Topic: "jobs"}, nil)
	u.advance(time.Second)
	u.taken("in an assigned group, which ignores deadlines")

	u = newUniqueRig(t, protocol.UniqueUntilEnded, nil)
	s := u.bind("g")
	u.wantTaken("at first", false, job)
	u.lease(s)
	u.advance(750 * time.Millisecond)
	u.taken("while the job runs")

	u = newUniqueRig(t, protocol.UniqueUntilStarted, nil)
	u.bind("g")
	u.wantTaken("at first", false, job)
	u.advance(time.Second)
	u.free("for a job that will never start")
}

func (r *scheduleRig) put(c *conn, m codec.Message) {
	r.s.Message, _ = m.Append(nil)
	c.putSchedule(r.s)
}

func TestTickIsNotSkippedForAJobThatCannotStart(t *testing.T) {
	for _, x := range []struct {
		name          string
		first, second codec.Message // the schedule's message at its first and its second tick
		want          []int64
	}{
		{"the deadline has passed", withDeadline(tagged("a"), 2*time.Second), withDeadline(tagged("a"), 2*time.Second), []int64{3, 6}},
		{"the back-off ends after it", withDeadline(tagged("a"), time.Minute), withDeadline(tagged("a"), time.Minute), []int64{3, 6}},
		{"the back-off ends before it", withDeadline(tagged("a"), time.Hour), withDeadline(tagged("a"), time.Hour), []int64{3}},
		{"only the previous job has one", withDeadline(tagged("a"), time.Minute), tagged("a"), []int64{3, 6}},
		{"only the next job has one", tagged("a"), withDeadline(tagged("a"), time.Second), []int64{3}},
	} {
		t.Run(x.name, func(t *testing.T) {
			r := newScheduleRig(t, func(o *Options) { o.Clock.(*testClock).wall = time.Unix(1_800_000_000, 0) })
			c := r.dial()
			r.s.EveryMs, r.s.SkipIfOpen = 3000, true
			r.put(c, x.first)
			rules := protocol.GroupRules{BackOff: protocol.BackOffFixed, BackOffMinMs: 600_000}
			c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
			s := c.register("g", "w").Session
			r.advance(3 * time.Second)
			r.commit()
			p := c.pop(popRequest(s, "jobs", 1))
			c.change(s, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed})
			r.put(c, x.second)
			r.advance(3 * time.Second)
			r.wantTicks(x.want...)
		})
	}
}

func TestTickIsNotSkippedForAJobThatItsGroupFiltersOut(t *testing.T) {
	r := newScheduleRig(t, nil)
	c := r.dial()
	c.limited("g", protocol.GroupRules{})
	c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: "g", Topic: "jobs", Tags: []string{"right"}}, nil)
	r.s.SkipIfOpen = true
	r.put(c, tagged("wrong"))
	r.advance(time.Second)
	r.put(c, tagged("right"))
	r.advance(2 * time.Second)
	r.wantTicks(1, 2)
}

func TestStartDeadlineCountsFromTheTick(t *testing.T) {
	for late, want := range map[time.Duration]int{time.Hour: 1, time.Hour + time.Millisecond: 0, 10 * time.Hour: 0} {
		r := newScheduleRig(t, nil)
		r.s.EveryMs = 24 * 3_600_000
		r.put(r.dial(), withDeadline(codec.Message{}, time.Hour))
		tick := time.UnixMilli(int64(r.dial().schedules()[0].NextMs))
		down := tick.Sub(r.clock.wall) + late
		r.clock.add(down)
		r.restart()
		r.e.FireDue()
		r.wantCounts(1, 0, 0)
		r.commit()
		c := r.dial()
		s := c.register("g", "w").Session
		if p := c.pop(popRequest(s, "jobs", 1)); len(p.Rows) != want {
			t.Errorf("%v after the tick, a pop delivers %d jobs, want %d", late, len(p.Rows), want)
		}

		// A handler that copies the properties of its job sends a message whose deadline counts from the send.
		m := withDeadline(codec.Message{}, time.Second)
		m.Properties = append(m.Properties, codec.Property{Name: codec.PropertyTick, Value: strconv.FormatInt(tick.UnixMilli(), 10)})
		c.send("jobs", m)
		r.commit()
		if p := c.pop(popRequest(s, "jobs", 1)); len(p.Rows) != 1 {
			t.Errorf("%v after the tick, a message with its properties is not delivered", late)
		}
	}
}
