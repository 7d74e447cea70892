package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// taskRig has the task "t" on the topic "jobs", and a group "audit" that reads the topic without declaring any task.
type taskRig struct {
	*uniqueRig
	rule    protocol.UniqueRule
	workers map[string]uint64 // the session of each group that has one
}

const taskRigTimeout = 10 * time.Second

func newTaskRig(t *testing.T, rule protocol.UniqueRule) *taskRig {
	rule.Tag, rule.Declared = "t", true
	u := &taskRig{uniqueRig: newTimedRig(t, protocol.UniqueUntilWindow, 0, nil), rule: rule, workers: map[string]uint64{}}
	u.c = u.dialWithFeatures()
	u.join("audit")
	return u
}

func (u *taskRig) join(group string) {
	if u.c.call(protocol.OpShowSources, 0, &protocol.NameRequest{Name: group}).Status != protocol.OK {
		u.c.createGroup(group, protocol.GroupRules{SessionTimeoutMs: uint32(taskRigTimeout.Milliseconds()), InvisibleMs: 3_600_000})
		u.c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: group, Topic: "jobs"}, nil)
	}
	u.workers[group] = u.c.register(group, "w").Session
}

func (u *taskRig) declare(group string, schedules ...protocol.TaskSchedule) {
	r := protocol.DeclareRequest{Session: u.workers[group], Group: group, Topic: "jobs", Tasks: []protocol.UniqueRule{u.rule}, Schedules: schedules}
	u.c.ok(protocol.OpDeclare, 0, &r, new(protocol.DeclareAnswer))
}

func (u *taskRig) start(group string) {
	u.join(group)
	u.declare(group)
}

func (u *taskRig) stop(group string) {
	u.c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: u.workers[group]}, nil)
	delete(u.workers, group)
}

func (u *taskRig) wait(d time.Duration) {
	var sessions []uint64
	for _, s := range u.workers {
		sessions = append(sessions, s)
	}
	u.c.keepAlive(d, sessions...)
}

func (u *taskRig) finish(group string) { u.c.ack(u.workers[group], u.lease(u.workers[group])) }

func (u *taskRig) taken(when string) { u.t.Helper(); u.wantTaken(when, true, tagged("t")) }
func (u *taskRig) free(when string)  { u.t.Helper(); u.wantTaken(when, false, tagged("t")) }

// restartTwice calls check after a replay of the log, and after a start from a snapshot.
func (u *taskRig) restartTwice(check func()) {
	for range 2 {
		u.restart()
		u.c = u.dialWithFeatures()
		check()
		u.take()
	}
}

// writeTaskGroups leaves a task with a group, and a key with a tag. The topic and the group both get the name.
func (r *rig) writeTaskGroups(name string) {
	c, rule := r.dialWithFeatures(), protocol.UniqueRule{Tag: "t", Until: protocol.UniqueUntilEnded, Declared: true}
	c.ok(protocol.OpDeclare, 0, &protocol.DeclareRequest{Create: true, Group: name, Topic: name, Tasks: []protocol.UniqueRule{rule}}, nil)
	c.send(name, codec.Message{Tag: "t", UniqueKey: "k"})
}

var untilEnded = protocol.UniqueRule{Until: protocol.UniqueUntilEnded}

func TestAGroupThatDoesNotRunATaskFreesNoneOfItsKeys(t *testing.T) {
	t.Parallel()
	for _, until := range []protocol.UniqueUntil{protocol.UniqueUntilEnded, protocol.UniqueUntilStarted} {
		u := newTaskRig(t, protocol.UniqueRule{Until: until})
		u.start("g")
		u.free("at first")
		u.finish("audit")
		u.taken("after the audit")
		u.restartTwice(func() { u.taken("before the worker has declared again") })
		u.stop("g")
		u.wait(time.Minute)
		u.restartTwice(func() { u.taken("without workers") })
		u.start("g")
		u.finish("g")
		u.free("after the job")
		u.finish("g")
		u.free("while only the audit is behind")
	}
}

func TestTheGroupOfAWorkerThatMayOnlyConsumeHoldsTheKeysOfAnOperatorsRule(t *testing.T) {
	t.Parallel()
	u := newTaskRig(t, untilEnded)
	u.c.putUniqueRules("jobs", protocol.UniqueRule{Tag: "t", Until: protocol.UniqueUntilEnded})
	u.join("g")
	u.stop("g")
	u.c.addUser("root")
	u.as("root").addUser("worker", "consume group:g", "consume topic:jobs")
	u.c = u.as("worker")
	u.workers["g"] = u.c.register("g", "w").Session
	u.declare("g")
	u.c = u.as("root")
	u.join("audit")
	u.free("at first")
	u.finish("audit")
	u.taken("after the audit")
}

func TestAJobHasEndedWhenBothGroupsOfItsTaskHaveFinishedIt(t *testing.T) {
	t.Parallel()
	u := newTaskRig(t, untilEnded)
	u.start("fast")
	u.start("slow")
	u.free("at first")
	u.finish("fast")
	u.taken("while one group has the job")
	u.restartTwice(func() {
		u.declare("fast")
		u.wait(3 * taskRigTimeout)
		u.taken("before the slow worker has declared again")
		u.declare("slow")
	})
	u.stop("slow")
	u.wait(taskRigTimeout - time.Second)
	u.taken("while the slow worker restarts")
	u.start("slow")
	u.finish("slow")
	u.free("after both")
}

func TestAJobHasStartedWhenOneGroupOfItsTaskHasStartedIt(t *testing.T) {
	t.Parallel()
	u := newTaskRig(t, protocol.UniqueRule{Until: protocol.UniqueUntilStarted})
	u.start("fast")
	u.start("slow")
	u.free("at first")
	u.taken("before any start")
	u.lease(u.workers["fast"])
	u.free("when the running job may have missed a change")
}

func TestAGroupThatNoLongerRunsATaskHoldsNoneOfItsKeys(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(u *taskRig){
		"renamed": func(u *taskRig) {
			u.start("new")
			u.finish("new")
			u.wait(taskRigTimeout + time.Second)
		},
		"renamed, with workers that end at once": func(u *taskRig) {
			u.wait(time.Second)
			u.start("new")
			u.finish("new")
			u.stop("new")
			u.wait(taskRigTimeout + time.Second)
		},
		"deleted": func(u *taskRig) { u.c.ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: "old"}, nil) },
		"filtered": func(u *taskRig) {
			u.c.ok(protocol.OpSetFilter, 0, &protocol.SetFilterRequest{Group: "old", Topic: "jobs", Tags: []string{"other"}}, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			u := newTaskRig(t, untilEnded)
			u.start("old")
			u.free("at first")
			u.finish("audit")
			u.stop("old")
			u.taken("before the change")
			leave(u)
			u.free("after the change")
			u.restartTwice(func() { u.taken("by the next job") })
		})
	}
}

func TestARuleStaysWhileANewLeaderHasYetToHearAWorkerOfAnotherGroup(t *testing.T) {
	t.Parallel()
	u := newTaskRig(t, untilEnded)
	u.start("silent")
	u.restart()
	u.c, u.rule = u.dialWithFeatures(), protocol.UniqueRule{Tag: "t"}
	u.start("g")
	u.wait(time.Minute)
	if len(u.c.uniqueRules("jobs").Rules) != 1 {
		t.Fatal("the rule is removed beside a worker that may rely on it")
	}
	u.stop("silent")
	u.wait(3 * taskRigTimeout)
	if rules := u.c.uniqueRules("jobs").Rules; len(rules) != 0 {
		t.Errorf("after that worker's end, the rules are %+v", rules)
	}
}

func TestAGroupThatDoesNotRunATaskLetsNoTickOverlap(t *testing.T) {
	t.Parallel()
	message, _ := (&codec.Message{Tag: "t"}).Append(nil)
	for _, skipIfOpen := range []bool{false, true} {
		u := newTaskRig(t, untilEnded)
		if skipIfOpen {
			u.rule = protocol.UniqueRule{Tag: "t"}
		}
		u.join("g")
		u.declare("g", protocol.TaskSchedule{Name: "t", Topic: "jobs", EveryMs: 1000, SkipIfOpen: skipIfOpen, Message: message})
		u.wait(time.Second)
		u.finish("audit")
		u.wait(3 * time.Second)
		if got := u.c.schedules()[0]; got.Sent != 1 {
			t.Errorf("with skip-if-open %t, %d ticks are sent beside an open job", skipIfOpen, got.Sent)
		}
	}
}

const topicWindow = protocol.DefaultUniqueKeyMs * time.Millisecond

var forADay = protocol.UniqueRule{ForMs: 86_400_000}

// evict sends messages without keys, whose records let the table evict and sweep.
func (u *uniqueRig) evict() {
	for range 3 {
		u.advance(20 * time.Millisecond)
		u.c.send("others", codec.Message{})
	}
}

func TestTheRuleOfAWorkerThatStartsLaterExtendsTheKeyOfItsFirstJob(t *testing.T) {
	t.Parallel()
	for _, startsAfter := range []time.Duration{time.Second, 2 * topicWindow} {
		u := newTaskRig(t, forADay)
		u.stop("audit")
		u.c.ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: "audit"}, nil)
		u.free("at first")
		other := codec.Message{Tag: "other", UniqueKey: "other"}
		first := u.c.send("jobs", other)[0]
		u.advance(startsAfter)
		u.evict()
		u.restartTwice(func() {})
		u.start("g")
		u.finish("g")
		u.finish("g")
		u.stop("g")
		u.advance(24*time.Hour - time.Minute - startsAfter)
		u.evict()
		u.restartTwice(func() { u.taken("shortly before the day is over") })
		u.c.ok(protocol.OpWait, 0, &protocol.WaitRequest{Topic: "jobs", UniqueKey: []byte("k")}, new(protocol.WaitAnswer))
		if n := u.e.node.State.Stored.Keys(); n != 1 || u.c.send("jobs", other)[0] == first {
			t.Errorf("the broker has %d keys, and must not keep the one of another tag", n)
		}
		u.advance(time.Minute)
		u.free("a day after the send")
	}
}

func TestAnExtensionEndsWithItsRule(t *testing.T) {
	t.Parallel()
	u := newTimedRig(t, protocol.UniqueUntilWindow, 0, nil)
	u.wantTaken("at first", false, tagged("t"))
	s := u.bind("g")
	u.c.ack(s, u.lease(s))
	u.c.putUniqueRules("jobs", protocol.UniqueRule{Tag: "t", ForMs: forADay.ForMs})
	u.advance(2 * topicWindow)
	u.evict()
	u.wantTaken("with the rule", true, tagged("t"))
	u.c.ok(protocol.OpPutUniqueRules, 0, &protocol.PutUniqueRulesRequest{Topic: "jobs", Removed: []string{"t"}}, nil)
	u.evict()
	if n := u.e.node.State.Stored.Keys(); n != 0 {
		t.Errorf("the broker still has %d keys", n)
	}
	u.wantTaken("without the rule", false, tagged("t"))
}

func TestARecallFreesAnExtendedKey(t *testing.T) {
	t.Parallel()
	u := newTimedRig(t, protocol.UniqueUntilWindow, 0, nil)
	m := after(time.Hour, "delayed")
	m.Tag = "t"
	u.wantTaken("at first", false, m)
	u.c.putUniqueRules("jobs", protocol.UniqueRule{Tag: "t", ForMs: forADay.ForMs})
	u.advance(2 * topicWindow)
	u.evict()
	u.c.recall("jobs", refOf(u.job))
	u.reopen()
	u.wantTaken("after the recall", false, m)
}

func TestAGroupWithAFilterHoldsTheKeyOfAJobFromBeforeTheRule(t *testing.T) {
	t.Parallel()
	u := newTimedRig(t, protocol.UniqueUntilWindow, 0, nil)
	u.bind("g", "t")
	u.wantTaken("at first", false, tagged("t"))
	u.c.putUniqueRules("jobs", protocol.UniqueRule{Tag: "t", Until: protocol.UniqueUntilEnded})
	u.wantTaken("while the job is ready", true, tagged("t"))
}
