package broker

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestUniqueKeys(t *testing.T) {
	// Given a topic in which a key stands for a minute,
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 4, UniqueKeyMs: 60_000}, nil)
	first := c.send("jobs", keyed("k", "1"), keyed("l", "2"))
	// when the key comes again within it, in this topic and in another, before and after a restart,
	for range 2 {
		if res := c.send("jobs", keyed("k", "again")); res[0] != first[0] {
			t.Fatalf("%+v, want %+v", res[0], first[0])
		}
		r.restart()
		c = r.dial()
	}
	if res := c.send("others", keyed("k", "elsewhere")); res[0].Status != protocol.OK || res[0].MessageID == first[0].MessageID {
		t.Fatalf("in another topic: %+v", res[0])
	}
	// then the message is not stored; but it is when the minute is over, or when the topic was emptied.
	r.advance(61 * time.Second)
	second := c.send("jobs", keyed("k", "later"))
	if second[0].MessageID == first[0].MessageID {
		t.Fatal("the key stood for longer than it should")
	}
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	if third := c.send("jobs", keyed("k", "afresh")); third[0].MessageID == second[0].MessageID || third[0].Status != protocol.OK {
		t.Fatalf("after a purge: %+v", third[0])
	}
	r.takeAll("jobs", 1)
}

// uniqueRig has the topic "jobs", whose keys last for 30 days at most, and follows the job with the key "k".
type uniqueRig struct {
	*rig
	c   *conn
	job protocol.SendResult // the newest message that was stored
}

func newUniqueRig(t *testing.T, until protocol.UniqueUntil, change func(*Options)) *uniqueRig {
	u := &uniqueRig{rig: newRig(t, func(o *Options) {
		o.SegmentBytes, o.RingBytes, o.Limits.MaxBodyBytes = 64<<10, 512<<10, 8<<10
		if change != nil {
			change(o)
		}
	})}
	u.c = u.dial()
	req := putUniqueUntil("jobs", until)
	req.Create, req.Queues, req.UniqueKeyMs = true, 1, protocol.MaxUniqueForMs
	u.c.ok(protocol.OpPutTopic, 0, req, nil)
	return u
}

// bind creates a group that reads the topic, and returns a session of it.
func (u *uniqueRig) bind(group string, tags ...string) uint64 {
	session := u.c.limited(group, protocol.GroupRules{InvisibleMs: 1000, MaxFailures: 2})
	u.c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: group, Topic: "jobs", Tags: tags}, nil)
	return session
}

// wantTaken sends m with the key "k", and checks whether it is dropped in favour of the newest job or stored.
func (u *uniqueRig) wantTaken(when string, want bool, m codec.Message) protocol.SendResult {
	u.t.Helper()
	m.UniqueKey = "k"
	res := u.c.send("jobs", m)[0]
	if taken := res.MessageID == u.job.MessageID; res.Status != protocol.OK || taken != want {
		u.t.Fatalf("%s: the send has the status %s, and the key is taken: %t", when, res.Status, taken)
	}
	if !want {
		u.job = res
	}
	u.commit()
	return res
}

func (u *uniqueRig) taken(when string) { u.t.Helper(); u.wantTaken(when, true, codec.Message{}) }
func (u *uniqueRig) free(when string)  { u.t.Helper(); u.wantTaken(when, false, codec.Message{}) }

func (u *uniqueRig) lease(session uint64) []byte {
	u.t.Helper()
	u.commit()
	p := u.c.pop(popRequest(session, "jobs", 1))
	if len(p.Rows) != 1 {
		u.t.Fatal("no job is ready")
	}
	return p.Rows[0].Receipt
}

func (u *uniqueRig) release(session uint64, cause protocol.Cause) {
	u.c.change(session, protocol.ChangeEntry{Receipt: u.lease(session), Ordinal: 1, Cause: cause})
}

func (u *uniqueRig) cancel() {
	u.c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{Topic: "jobs", UniqueKey: []byte("k")}, nil)
}

func (u *uniqueRig) reopen() {
	u.restart()
	u.c = u.dial()
}

func TestWhatFreesAUniqueKey(t *testing.T) {
	const never, started, always = 0, 1, 2 // under which rules the key is free
	steps := []struct {
		name string
		free int
		do   func(u *uniqueRig, session uint64)
	}{
		{"ready", never, func(*uniqueRig, uint64) {}},
		{"released unseen", never, func(u *uniqueRig, s uint64) { u.release(s, protocol.CauseUnseen) }},
		{"leased", started, func(u *uniqueRig, s uint64) { u.lease(s) }},
		{"retrying", started, func(u *uniqueRig, s uint64) { u.release(s, protocol.CauseFailed) }},
		{"expired", started, func(u *uniqueRig, s uint64) { u.lease(s); u.advance(2 * time.Second) }},
		{"done", always, func(u *uniqueRig, s uint64) { u.c.ack(s, u.lease(s)) }},
		{"rejected", always, func(u *uniqueRig, s uint64) { u.release(s, protocol.CauseReject) }},
		{"dead", always, func(u *uniqueRig, s uint64) {
			u.release(s, protocol.CauseFailed)
			u.release(s, protocol.CauseFailed)
		}},
		{"cancelled while ready", always, func(u *uniqueRig, _ uint64) { u.cancel() }},
		{"cancelled while leased", always, func(u *uniqueRig, s uint64) { u.lease(s); u.cancel() }},
		{"skipped by a reset", always, func(u *uniqueRig, _ uint64) {
			u.c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToLatest})
		}},
		{"purged", always, func(u *uniqueRig, _ uint64) {
			u.c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
		}},
		{"deleted by the topic's limit", always, func(u *uniqueRig, s uint64) {
			u.c.limit("jobs", 1000, 0)
			u.beatFor(u.c, s, 70*time.Second)
		}},
	}
	for _, until := range []protocol.UniqueUntil{protocol.UniqueUntilStarted, protocol.UniqueUntilEnded} {
		t.Run(until.String(), func(t *testing.T) {
			u := newUniqueRig(t, until, nil)
			u.bind("g")
			for _, step := range steps {
				u.c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
				u.free("at first")
				step.do(u, u.c.register("g", "worker").Session)
				free := step.free == always || step.free == started && until == protocol.UniqueUntilStarted
				u.wantTaken(step.name, !free, codec.Message{})
				u.taken("after the job that was " + step.name)
			}
			u.reopen()
			u.taken("after a restart")
		})
	}
}

func TestUniqueKeyFollowsItsDelayedJob(t *testing.T) {
	u := newUniqueRig(t, protocol.UniqueUntilEnded, nil)
	u.bind("g")
	u.wantTaken("at first", false, after(time.Hour, "recalled"))
	u.taken("while it is delayed")
	u.c.recall("jobs", refOf(u.job))
	u.wantTaken("after a recall", false, after(300*time.Hour, "moved"))

	u.fillAndRetire(2) // copies the job, and takes snapshots
	u.reopen()
	u.taken("after retention has copied it")
	moved := u.c.reschedule("jobs", refOf(u.job), time.Second)
	u.reopen()
	if res := u.wantTaken("after it was rescheduled", true, codec.Message{}); res.Handle != moved.Handle {
		t.Errorf("the duplicate has the handle %x, want %x", res.Handle, moved.Handle)
	}

	u.c.send("jobs", after(500*time.Millisecond, "due first"))
	u.advance(2 * time.Second)
	u.reopen()
	if res := u.wantTaken("when it is ready", true, codec.Message{}); res.Offset != 1 || res.Handle != 0 {
		t.Errorf("the duplicate has the result %+v, want offset 1", res)
	}
	s := u.c.register("g", "worker").Session
	u.c.ack(s, u.lease(s))
	u.taken("when another job is done")
	u.c.ack(s, u.lease(s))
	u.free("when it is done")
}

func TestUniqueKeyOfADelayedJobFromBeforeTheRule(t *testing.T) {
	u := newUniqueRig(t, protocol.UniqueUntilWindow, nil)
	u.wantTaken("at first", false, after(3*time.Second, "old"))
	u.c.ok(protocol.OpPutTopic, 0, putUniqueUntil("jobs", protocol.UniqueUntilEnded), nil)
	u.taken("while it is delayed")
	u.advance(4 * time.Second)
	u.taken("when it is ready")
	s := u.bind("g")
	u.c.ack(s, u.lease(s))
	u.free("when it has ended")
}

func TestUniqueKeyWithSeveralGroups(t *testing.T) {
	u := newUniqueRig(t, protocol.UniqueUntilEnded, nil)
	u.bind("abandoned")
	s := u.bind("g")
	u.free("at first")
	u.taken("while both groups have it open")
	u.c.ack(s, u.lease(s))
	u.free("when one group is done")
}

// A send is never dropped in favour of a job that one of its groups will skip.
func TestUniqueKeyWithTagFilters(t *testing.T) {
	u := newUniqueRig(t, protocol.UniqueUntilEnded, nil)
	u.bind("reads-a", "a")
	s := u.bind("reads-b", "b")
	delayed := after(time.Hour, "a")
	delayed.Tag = "a"
	u.wantTaken("at first", false, delayed)
	u.take()
	u.reopen()
	u.wantTaken("for the tag of the delayed job", true, tagged("a"))
	u.wantTaken("for another group than that of the delayed job", false, tagged("b"))
	u.wantTaken("for another group than that of the ready job", false, tagged("a"))
	req := popRequest(s, "jobs", 10)
	req.FilterTags = []string{"b"}
	u.c.pop(req)
	u.reopen()
	u.wantTaken("when a group that does not read the tag has skipped the job", true, tagged("a"))
}

func TestUniqueKeyWithoutGroupsLastsUntilRetention(t *testing.T) {
	u := newUniqueRig(t, protocol.UniqueUntilEnded, nil)
	u.free("at first")
	u.taken("while the job is stored")
	u.c.keepNothing("jobs")
	u.fillAndRetire(2)
	u.free("when retention has deleted the job")
}

func TestUniqueKeyOfAJobThatRetentionHasCopied(t *testing.T) {
	u := newUniqueRig(t, protocol.UniqueUntilEnded, func(o *Options) { o.Retention.Age = time.Second })
	s := u.bind("g")
	u.free("at first")
	receipt := u.lease(s)
	u.c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, InvisibleMs: 3_600_000})
	u.fill(u.c, "old", 3)
	u.cover()
	u.beatFor(u.c, s, 2*retention.ReviewEveryMs*time.Millisecond)
	u.review(u.c, s)
	if u.copied() == 0 || u.e.Log().First() == mmaplog.FirstPosition {
		t.Fatal("retention has not replaced the job by a copy")
	}
	u.taken("while the copy is leased")
	u.c.ack(s, receipt)
	u.free("when the copy is done")
}

func TestUniqueKeyInAnAssignedGroup(t *testing.T) {
	u := newUniqueRig(t, protocol.UniqueUntilEnded, nil)
	u.c.hello(protocol.Features)
	u.c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Assigned: true}}, nil)
	s := u.c.register("g", "worker").Session
	queue := u.c.join(s).Own[0]
	u.free("at first")
	u.c.pulled(u.c.call(protocol.OpPull, 0, pullOf(s, queue)))
	u.taken("before the commit")
	u.c.commitTo(s, protocol.QueueOffset{Claim: queue.Claim, Offset: 1})
	u.free("after the commit")

	u.c.ok(protocol.OpPutTopic, 0, putUniqueUntil("jobs", protocol.UniqueUntilStarted), nil)
	u.wantTaken("as soon as the job is ready", false, after(time.Hour, "delayed"))
	u.taken("while the job is delayed")
}

func TestUniqueKeyTimeIsTheUpperBound(t *testing.T) {
	u := newUniqueRig(t, protocol.UniqueUntilEnded, nil)
	u.c.ok(protocol.OpUpdateTopic, 0, &protocol.UpdateTopicRequest{Name: "jobs", UniqueKeyMs: 2000}, nil)
	u.wantTaken("at first", false, after(time.Second, "first"))
	u.advance(2500 * time.Millisecond)
	u.wantTaken("after the time", false, after(time.Hour, "second"))
	u.advance(time.Second)
	u.taken("within the time of the second job")
}

func TestUniqueKeyIsReusedAtTheLimitOnKeys(t *testing.T) {
	u := newUniqueRig(t, protocol.UniqueUntilEnded, func(o *Options) { o.Limits.UniqueKeys = 2 })
	s := u.bind("g")
	u.free("at first")
	u.c.ack(s, u.lease(s))
	if res := u.c.send("jobs", keyed("other", ""))[0]; res.Status != protocol.LimitExceeded {
		t.Errorf("a new key gets %s, although the key of the ended job counts for the limit", res.Status)
	}
	u.free("at the limit")
}

func TestRepeatedSendOfAnEndedJobIsStoredOnce(t *testing.T) {
	u := newUniqueRig(t, protocol.UniqueUntilEnded, nil)
	s := u.bind("g")
	u.wantTaken("at first", false, fromProducer(7, 1, "job"))
	u.c.ack(s, u.lease(s))
	u.wantTaken("for the same sequence number", true, fromProducer(7, 1, "job"))
	u.wantTaken("for the next sequence number", false, fromProducer(7, 2, "job"))
}

// If a crash lost the grant, the job would look ready while it runs, and a send would be dropped in its favour.
func TestGrantThatFreesAUniqueKeyWaitsForTheDisk(t *testing.T) {
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	u := newUniqueRig(t, protocol.UniqueUntilStarted, func(o *Options) { o.Internal.FS, o.Fsync = disk, mmaplog.SyncAlways })
	s := u.bind("g")
	u.free("at first")
	disk.hold.Lock()
	id := u.c.start(protocol.OpPop, 0, popRequest(s, "jobs", 1))
	u.loop.Wake()
	if _, ok := u.c.peekAnswer(id); ok {
		t.Error("the pop was answered before its grant was flushed")
	}
	disk.hold.Unlock()
	if p := u.c.popped(u.c.wait(id)); len(p.Rows) != 1 {
		t.Errorf("the pop has %d messages", len(p.Rows))
	}
}

func TestUniqueUntilRefusals(t *testing.T) {
	u := newUniqueRig(t, protocol.UniqueUntilWindow, nil)
	u.bind("g")
	req := popRequest(u.c.register("reader", "w").Session, protocol.DeadLetterPrefix+"g", 1)
	u.c.call(protocol.OpPop, protocol.FlagCreate, req)
	for want, req := range map[string]*protocol.PutTopicRequest{
		"must be one of window, started, ended": putUniqueUntil("jobs", 3),
		"a topic of dead letters must keep":     putUniqueUntil(req.Topic, protocol.UniqueUntilEnded),
	} {
		var why protocol.ErrorBody
		a := u.c.call(protocol.OpPutTopic, 0, req)
		if err := why.Decode(a.body); err != nil || a.Status != protocol.Invalid || !strings.Contains(why.Message, want) {
			t.Errorf("%s: %q (%v), want %q", a.Status, why.Message, err, want)
		}
	}
}

// These tests check that unique keys and schedules agree with pops about start deadlines.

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
	t.Parallel()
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
	t.Parallel()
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
	t.Parallel()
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
