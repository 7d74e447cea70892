package broker

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/protocol"
)

func TestQueuesAreSharedOut(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(8, protocol.GroupRules{MoveMs: 5000, SessionTimeoutMs: 60_000})
	// The only consumer has all queues.
	a := c.register("g", "a").Session
	first := c.wantShare("alone", a, []uint16{0, 1, 2, 3, 4, 5, 6, 7}, nil)
	if first.Queues != 8 || first.Members != 1 {
		t.Errorf("%+v", first)
	}
	// A second one gets what the first gives up, and waits for it.
	b := c.register("g", "b").Session
	c.wantShare("the second, at first", b, nil, nil)
	mine := c.wantShare("the first, asked", a, []uint16{0, 1, 2, 3}, []uint16{4, 5, 6, 7})
	c.ok(protocol.OpGiveUpQueues, 0, &protocol.GiveUpQueuesRequest{Session: a, Topic: "jobs", Queues: []protocol.ClaimedQueue{
		{Queue: 5, Claim: mine.Own[5].Claim}, {Queue: 6, Claim: mine.Own[6].Claim + 1},
	}}, nil)
	c.wantShare("the second, with a queue", b, []uint16{5}, nil)
	// What is not given up in time is taken.
	r.advance(5500 * time.Millisecond)
	c.wantShare("the first, after its time", a, []uint16{0, 1, 2, 3}, nil)
	c.wantShare("the second, after that", b, []uint16{4, 5, 6, 7}, nil)
	// Who leaves, and who dies, leaves queues to others at once; nothing else moves.
	d := c.register("g", "d").Session
	c.wantShare("the third, at first", d, nil, nil)
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: b}, nil)
	c.wantShare("the first, which has lost none", a, []uint16{0, 1, 2, 3}, nil)
	c.wantShare("the third", d, []uint16{4, 5, 6, 7}, nil)
	// More consumers than queues: some wait.
	var rest []uint64
	for i := range 8 {
		rest = append(rest, c.register("g", fmt.Sprint("more", i)).Session)
		c.join(rest[i])
	}
	c.wantShare("the first of ten", a, []uint16{0}, []uint16{1, 2, 3})
	r.advance(10 * time.Second / 2)
	r.advance(time.Second)
	owners := 0
	for _, s := range append(rest, a, d) {
		if stay, move := queuesOf(c.join(s)); len(stay) > 1 || len(move) > 0 {
			t.Errorf("session %d has %v and gives up %v", s, stay, move)
		} else {
			owners += len(stay)
		}
	}
	if owners != 8 {
		t.Errorf("%d queues have an owner", owners)
	}
}

func TestPullAndCommit(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(2, protocol.GroupRules{})
	s := c.register("g", "a").Session
	share := c.join(s)
	// A pull waits for messages,
	waiting := c.start(protocol.OpPull, 0, func() *protocol.PullRequest { p := pullOf(s, share.Own[1]); p.AwaitMs = 60_000; return p }())
	c.sendTo(0, "other queue")
	if _, ok := c.peekAnswer(waiting); ok {
		t.Fatal("answered by a message of another queue")
	}
	c.sendTo(1, "a", "b", "c")
	p, got := c.pulled(c.wait(waiting))
	r.want(got, "a", "b", "c")
	if p.Next != 3 || p.End != 3 {
		t.Errorf("%+v", p)
	}
	// and what was not committed can be pulled again.
	if _, got := c.pulled(c.call(protocol.OpPull, 0, pullOf(s, share.Own[1]))); len(got) != 3 {
		t.Errorf("%q", got)
	}
	claim := share.Own[1].Claim
	for _, x := range []struct {
		what   string
		offset uint64
		claim  uint64
		want   protocol.CommitResult
	}{
		{"the work", 2, claim, protocol.CommitResult{Offset: 2}},
		{"the same again", 2, claim, protocol.CommitResult{Offset: 2}},
		{"less", 1, claim, protocol.CommitResult{Status: protocol.Invalid, Offset: 2}},
		{"beyond the end", 4, claim, protocol.CommitResult{Status: protocol.Invalid, Offset: 3}},
		{"another claim", 3, claim + 1, protocol.CommitResult{Status: protocol.NotOwner, Reason: protocol.ReasonReset, Offset: 2}},
	} {
		if got := c.commitTo(s, protocol.QueueOffset{Queue: 1, Claim: x.claim, Offset: x.offset}); got[0] != x.want {
			t.Errorf("commit of %s: %+v, want %+v", x.what, got[0], x.want)
		}
	}
	// Offsets and owners outlast a crash.
	r.restart()
	c = r.dial()
	again := c.join(s)
	if again.Own[1].Offset != 2 || again.Own[1].Claim != claim {
		t.Errorf("after a crash: %+v", again)
	}
	_, got = c.pulled(c.call(protocol.OpPull, 0, pullOf(s, again.Own[1])))
	r.want(got, "c")
}

// A pull that waits on a queue which is to move is answered at once. Who has lost the queue commits nothing, and is
// told why.
func TestAQueueMoves(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(2, protocol.GroupRules{MoveMs: 2000})
	c.sendTo(1, "a", "b")
	a := c.register("g", "a").Session
	queue := c.join(a).Own[1]
	pull := pullOf(a, queue)
	pull.Offset, pull.AwaitMs = 2, 60_000
	waiting := c.start(protocol.OpPull, 0, pull)
	b := c.register("g", "b").Session
	c.join(b)
	if p, got := c.pulled(c.wait(waiting)); p.MoveMs != 2000 || len(got) != 0 || p.Next != 2 {
		t.Errorf("%+v, %q", p, got)
	}
	if !slices.ContainsFunc(c.pushes, func(p answer) bool { return p.Opcode == protocol.OpQueuesChanged }) {
		t.Error("nobody was told")
	}
	if got := c.commitTo(a, protocol.QueueOffset{Queue: 1, Claim: queue.Claim, Offset: 1}); got[0] != (protocol.CommitResult{Offset: 1}) {
		t.Errorf("a commit while the queue is to move: %+v", got)
	}
	waiting = c.start(protocol.OpPull, 0, pull) // is answered at once again
	c.wait(waiting)
	r.advance(2250 * time.Millisecond)
	if got := c.commitTo(a, protocol.QueueOffset{Queue: 1, Claim: queue.Claim, Offset: 2}); got[0] != (protocol.CommitResult{Status: protocol.NotOwner, Reason: protocol.ReasonMoved, Offset: 1}) {
		t.Errorf("a late commit: %+v", got)
	}
	if status, why := c.refused(protocol.OpPull, 0, pull); status != protocol.NotOwner || why.Reason != protocol.ReasonMoved {
		t.Errorf("a late pull: %s, %+v", status, why)
	}
	next := c.wantShare("the other", b, []uint16{1}, nil).Own[0]
	if next.Offset != 1 || next.Claim <= queue.Claim {
		t.Errorf("the other has %+v, before it was %+v", next, queue)
	}
	_, got := c.pulled(c.call(protocol.OpPull, 0, pullOf(b, next)))
	r.want(got, "b")
}

// A reset gives owners a new claim: what was under way is not committed.
func TestResetOfAssignedQueues(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(1, protocol.GroupRules{})
	c.sendTo(0, "a", "b", "c")
	s := c.register("g", "a").Session
	queue := c.join(s).Own[0]
	c.commitTo(s, protocol.QueueOffset{Claim: queue.Claim, Offset: 3})
	pull := pullOf(s, queue)
	pull.Offset, pull.AwaitMs = 3, 60_000
	waiting := c.start(protocol.OpPull, 0, pull)
	c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToOffset, At: 1}, nil)
	if a := c.wait(waiting); a.Status != protocol.NotOwner {
		t.Errorf("the pull that waited: %s", a.Status)
	}
	if got := c.commitTo(s, protocol.QueueOffset{Claim: queue.Claim, Offset: 3}); got[0] != (protocol.CommitResult{Status: protocol.NotOwner, Reason: protocol.ReasonReset, Offset: 1}) {
		t.Errorf("a commit of before: %+v", got)
	}
	queue = c.join(s).Own[0]
	_, got := c.pulled(c.call(protocol.OpPull, 0, pullOf(s, queue)))
	r.want(got, "b", "c")
}

// Who fails again and again at a message that is cancelled gets the queue anew, and goes on behind it. Others are not
// disturbed.
func TestCancelInAssignedQueues(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(1, protocol.GroupRules{})
	sent := c.sendBodies("jobs", "a", "b", "c", "d", "e")
	r.commit()
	s := c.register("g", "a").Session
	queue := c.join(s).Own[0]
	c.commitTo(s, protocol.QueueOffset{Claim: queue.Claim, Offset: 1})
	cancel := func(i int) protocol.OwnedQueue {
		t.Helper()
		var a protocol.CancelAnswer
		c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: sent[i].MessageID}, &a)
		if len(a.Groups) != 1 || a.Groups[0].Cancelled != (i > 0) {
			t.Errorf("message %d: %+v", i, a)
		}
		return c.join(s).Own[0]
	}
	if cancel(0).Claim != queue.Claim || cancel(2).Claim != queue.Claim {
		t.Error("a message that the owner is not at takes its claim")
	}
	second := cancel(1)
	if second.Claim <= queue.Claim || second.Offset != 1 {
		t.Errorf("the message that it is at: %+v, before %+v", second, queue)
	}
	if third := cancel(3); third.Claim <= second.Claim { // b and c are passed
		t.Errorf("the message that it is at then: %+v, before %+v", third, second)
	} else {
		queue = third
	}
	p, got := c.pulled(c.call(protocol.OpPull, 0, pullOf(s, queue)))
	r.want(got, "e")
	if got := c.commitTo(s, protocol.QueueOffset{Claim: queue.Claim, Offset: p.Next}); got[0] != (protocol.CommitResult{Offset: 5}) {
		t.Errorf("a commit behind what was cancelled: %+v", got[0])
	}
}

func TestOneWayOfConsuming(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(1, protocol.GroupRules{})
	s := c.register("g", "a").Session
	if status, _ := c.refused(protocol.OpPop, 0, popRequest(s, "jobs", 1)); status != protocol.GroupModeConflict {
		t.Errorf("a pop in an assigned group: %s", status)
	}
	if status, _ := c.refused(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Unassigned: true}}); status != protocol.GroupModeConflict {
		t.Errorf("another way beside a consumer: %s", status)
	}
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s}, nil)
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Unassigned: true}}, nil)
	s = c.register("g", "a").Session
	if status, _ := c.refused(protocol.OpJoinTopic, 0, &protocol.JoinTopicRequest{Session: s, Topic: "jobs"}); status != protocol.GroupModeConflict {
		t.Errorf("a share in a group of pops: %s", status)
	}
	c.sendTo(0, "a")
	if p := c.pop(popRequest(s, "jobs", 1)); len(p.Rows) != 1 {
		t.Fatalf("%+v", p)
	}
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s}, nil)
	if status, _ := c.refused(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Assigned: true}}); status != protocol.GroupModeConflict {
		t.Errorf("assigned queues beside unsettled messages: %s", status)
	}
}

// A session has a pull that waits for each of its queues, however many they are.
func TestPullsOfManyQueuesWait(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(protocol.MaxSessionWaitingPops+10, protocol.GroupRules{})
	s := c.register("g", "a").Session
	var waiting []uint64
	for _, q := range c.join(s).Own {
		pull := pullOf(s, q)
		pull.AwaitMs = 60_000
		waiting = append(waiting, c.start(protocol.OpPull, 0, pull))
	}
	for q, id := range waiting {
		if a, ok := c.peekAnswer(id); ok {
			t.Fatalf("the pull of queue %d does not wait: %s", q, a.Status)
		}
	}
}

// A log may go on without its newest messages: a power loss took them, or they are not in a backup. Others get their
// offsets, so nobody goes on behind them.
func TestOwnersBeginAnewWhereMessagesMayBeLost(t *testing.T) {
	t.Parallel()
	for how, lose := range map[string]func(*rig, *machineClock){
		"the machine went down": func(_ *rig, m *machineClock) { m.boot[0]++ },
		"a backup was restored": func(r *rig, _ *machineClock) {
			if err := os.RemoveAll(filepath.Join(r.o.Dir, "queues")); err != nil {
				t.Fatal(err)
			}
		},
		"the log was repaired": func(r *rig, _ *machineClock) {
			if err := os.WriteFile(journal.CutFile(r.o.Dir), nil, 0o644); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(how, func(t *testing.T) {
			r, m := machineRig(t, nil)
			c := r.assigned(2, protocol.GroupRules{})
			c.sendTo(1, "a", "b")
			s := c.register("g", "a").Session
			queue := c.join(s).Own[1]
			c.commitTo(s, protocol.QueueOffset{Queue: 1, Claim: queue.Claim, Offset: 1})
			r.restart()
			c = r.dial()
			if again := c.join(s).Own[1]; again.Claim != queue.Claim {
				t.Errorf("after a kill: %+v, before %+v", again, queue)
			}
			r.commit()
			r.e.Abort()
			lose(r, m)
			r.open()
			c = r.dial()
			pull := pullOf(s, queue)
			pull.Offset = 2
			if status, why := c.refused(protocol.OpPull, 0, pull); status != protocol.NotOwner || why.Reason != protocol.ReasonReset {
				t.Errorf("a pull that goes on: %s, %+v", status, why)
			}
			if got := c.commitTo(s, protocol.QueueOffset{Queue: 1, Claim: queue.Claim, Offset: 2}); got[0].Status != protocol.NotOwner {
				t.Errorf("a commit of before: %+v", got)
			}
			again := c.join(s).Own[1]
			if again.Claim <= queue.Claim || again.Offset != 1 {
				t.Errorf("%+v, before %+v", again, queue)
			}
			r.restart() // that is over now
			if c = r.dial(); c.join(s).Own[1] != again {
				t.Errorf("%+v, before %+v", c.join(s).Own[1], again)
			}
		})
	}
}

// When queues move, those are told whom it concerns: not everybody who waits for a queue. Who misses that sees another
// version.
func TestWhoIsToldOfQueues(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(2, protocol.GroupRules{})
	session := map[string]uint64{}
	version := func(name string) uint64 {
		t.Helper()
		var a protocol.HeartbeatAnswer
		c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session[name]}, &a)
		return a.GroupVersion
	}
	// told does something, and checks who is told.
	told := func(what string, do func(), want ...string) {
		t.Helper()
		before := version("a")
		c.pushes = nil
		do()
		r.commit()
		c.read()
		var got []string
		for _, p := range c.pushes {
			var m protocol.QueuesChanged
			if p.Opcode == protocol.OpQueuesChanged && m.Decode(p.body) == nil {
				for name, s := range session {
					if s == m.Session {
						got = append(got, name)
					}
				}
			}
		}
		slices.Sort(got)
		if !slices.Equal(slices.Compact(got), want) {
			t.Errorf("%s: %v are told, want %v", what, got, want)
		}
		if changed := version("a") > before; changed != (len(want) > 0) {
			t.Errorf("%s: another version: %t", what, changed)
		}
	}
	for _, name := range []string{"a", "b", "c", "d"} {
		session[name] = c.register("g", name).Session
	}
	c.join(session["a"])
	told("a queue is to move", func() { c.join(session["b"]) }, "a")
	told("one more waits", func() { c.join(session["c"]) })
	own := c.join(session["a"]).Own
	up := &protocol.GiveUpQueuesRequest{Session: session["a"], Topic: "jobs", Queues: []protocol.ClaimedQueue{{Queue: 1, Claim: own[1].Claim}}}
	told("it moves", func() { c.ok(protocol.OpGiveUpQueues, 0, up, nil) }, "a", "b")
	told("its owner leaves", func() { c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: session["b"]}, nil) }, "c")
}

// Everybody who takes part in a topic is told that it is gone, also who waits for a queue.
func TestMembersAreToldOfADeletedTopic(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(1, protocol.GroupRules{})
	c.join(c.register("g", "a").Session)
	b := c.register("g", "b").Session
	version := c.join(b).GroupVersion
	c.pushes = nil
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	r.commit()
	c.read()
	told := slices.ContainsFunc(c.pushes, func(p answer) bool {
		var m protocol.QueuesChanged
		return p.Opcode == protocol.OpQueuesChanged && m.Decode(p.body) == nil && m.Session == b
	})
	var beat protocol.HeartbeatAnswer
	c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: b}, &beat)
	if !told || beat.GroupVersion <= version {
		t.Errorf("told: %t, version %d after %d", told, beat.GroupVersion, version)
	}
}

// A pull that finds nothing is EMPTY, whatever limits hold back the pops of other groups.
func TestLimitsOfPopsHoldBackNoPull(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.Unsettled = 2 })
	c := r.assigned(2, protocol.GroupRules{})
	c.sendTo(0, "a", "b", "c")
	c.sendTo(1, "a", "b", "c")
	for other := c.register("pops", "a").Session; c.call(protocol.OpPop, 0, popRequest(other, "jobs", 3)).Status == protocol.OK; {
	}
	s := c.register("g", "a").Session
	pull := pullOf(s, c.join(s).Own[0])
	pull.Offset = 3
	if a := c.call(protocol.OpPull, 0, pull); a.Status != protocol.Empty {
		t.Errorf("%s", a.Status)
	}
}

// A queue can be read once more from an earlier offset. A pull that cannot be served at once, since the broker is
// drained, is served afterwards.
func TestPullOfAnEarlierOffsetWaits(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(1, protocol.GroupRules{})
	c.sendTo(0, "a")
	s := c.register("g", "a").Session
	pull := pullOf(s, c.join(s).Own[0])
	pull.Offset = 1
	c.call(protocol.OpPull, 0, pull) // there is nothing new
	c.ok(protocol.OpPrepareStop, 0, &protocol.PrepareStopRequest{ForMs: 60_000}, nil)
	pull.Offset, pull.AwaitMs = 0, 60_000
	waiting := c.start(protocol.OpPull, 0, pull)
	c.ok(protocol.OpPrepareStop, 0, &protocol.PrepareStopRequest{}, nil)
	r.commit()
	a, ok := c.peekAnswer(waiting)
	if !ok {
		t.Fatal("it waits on")
	}
	_, got := c.pulled(a)
	r.want(got, "a")
}

// Whatever a crash leaves of a reset, no owner of before commits the queue back to where he was.
func TestACrashWithinAReset(t *testing.T) {
	var ends []uint64 // of all records
	r := newRig(t, func(o *Options) {
		o.Internal.Observe = func(end uint64, _ func() state.Hash) { ends = append(ends, end) }
	})
	c := r.assigned(1, protocol.GroupRules{})
	c.sendTo(0, "a", "b", "c")
	s := c.register("g", "a").Session
	queue := c.join(s).Own[0]
	c.commitTo(s, protocol.QueueOffset{Claim: queue.Claim, Offset: 3})
	first := len(ends)
	c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "g", Topic: "jobs"}, nil)
	r.commit()
	r.e.Abort()
	whole, cuts := r.o.Dir, slices.Clone(ends[first-1:])
	if len(cuts) < 3 {
		t.Fatalf("the reset has written %d records", len(cuts)-1)
	}
	for _, cut := range cuts {
		r.o.Dir = testdir.New(t)
		if err := os.CopyFS(r.o.Dir, os.DirFS(whole)); err != nil {
			t.Fatal(err)
		}
		files, err := filepath.Glob(filepath.Join(r.o.Dir, "log", "*"))
		if err != nil || len(files) == 0 {
			t.Fatal(files, err)
		}
		if err := os.Truncate(files[0], int64(cut)); err != nil {
			t.Fatal(err)
		}
		if err := os.Truncate(files[0], r.o.SegmentBytes); err != nil { // zeros
			t.Fatal(err)
		}
		r.open()
		c = r.dial()
		if again := c.join(s).Own[0]; again.Offset != 3 && again.Claim == queue.Claim {
			t.Errorf("cut at %d: %+v", cut, again)
		}
		r.e.Abort()
	}
	r.o.Dir = whole
	r.open()
}

// Pulls know no keys, so a key that is paused would go on.
func TestAssignedGroupsHaveNoLimitsOfKeys(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(1, protocol.GroupRules{})
	pause := protocol.SetKeyLimitRequest{Group: "g", Key: "a", PerSecond: protocol.UnlimitedPerKey}
	if a := c.call(protocol.OpSetKeyLimit, 0, &pause); a.Status != protocol.GroupModeConflict {
		t.Errorf("a key of an assigned group is paused: %s", a.Status)
	}
	pause.Group = "h"
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "h"}, nil)
	c.ok(protocol.OpSetKeyLimit, 0, &pause, nil)
	assigned := protocol.GroupRequest{Name: "h", Rules: protocol.GroupRules{Assigned: true}}
	if a := c.call(protocol.OpUpdateGroup, 0, &assigned); a.Status != protocol.GroupModeConflict {
		t.Errorf("a group with a paused key becomes assigned: %s", a.Status)
	}
}
