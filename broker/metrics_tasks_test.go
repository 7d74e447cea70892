package broker

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

func longLease(session uint64, most int) *protocol.PopRequest {
	r := popRequest(session, "jobs", most)
	r.InvisibleMs = 600_000
	return r
}

func TestRowsOfTasksAddUpToTheCountersOfTheirGroup(t *testing.T) {
	rng := testsize.Rand(t)
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 3)
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxFailures: 2}}, nil)
	s := c.register("g", "first").Session
	c.declare(s, "task0")
	for round := range 80 {
		for range 4 { // more tags than can have rows, and some jobs without a tag
			c.send("jobs", codec.Message{Tag: []string{"", "task0", fmt.Sprint("task", rng.IntN(400))}[min(rng.IntN(5), 2)]})
		}
		short := popRequest(s, "jobs", 5)
		short.InvisibleMs = 1500
		p := c.pop(short)
		for _, receipt := range receipts(&p) {
			switch rng.IntN(5) {
			case 0, 1:
				c.ack(s, receipt)
			case 2:
				c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed, Reason: "no route"})
			case 3:
				c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseReject})
			}
		}
		if round%7 == 0 { // the worker is killed, and its successor fences it
			var a protocol.RegisterAnswer
			c.ok(protocol.OpRegister, 0, &protocol.RegisterRequest{Group: "g", ConsumerID: "first", Nonce: [16]byte{byte(round + 1), 7}}, &a)
			s = a.Session
		}
		r.beatFor(c, s, time.Second)
	}

	rows, _ := c.tasks()
	var sum protocol.TaskRow
	for _, x := range rows {
		sum.Done, sum.Failed, sum.Expired, sum.Lost = sum.Done+x.Done, sum.Failed+x.Failed, sum.Expired+x.Expired, sum.Lost+x.Lost
		sum.Died, sum.Dead, sum.Leased = sum.Died+x.Died, sum.Dead+x.Dead, sum.Leased+x.Leased
		sum.Ready, sum.Retrying = sum.Ready+x.Ready, sum.Retrying+x.Retrying
	}
	var measured protocol.MeasureGroupAnswer
	var failures protocol.ListFailuresAnswer
	c.ok(protocol.OpMeasureGroup, 0, &protocol.NameRequest{Name: "g"}, &measured)
	c.ok(protocol.OpListFailures, 0, nil, &failures)
	backlog := r.e.AllGroups()
	exported := uint64(0)
	for _, x := range r.e.MeasureTasks(func(string) bool { return true }) {
		if exported += x.Done + x.Failed + x.Expired + x.Lost; x.Task != "" && x.Task != "task0" {
			t.Errorf("the undeclared task %q has metrics", x.Task)
		}
	}
	for name, x := range map[string][2]uint64{
		"done": {sum.Done, measured.Acked}, "failed": {sum.Failed, measured.Failures}, "died": {sum.Died, measured.DeadMade},
		"unsuccessful": {sum.Failed + sum.Expired + sum.Lost, failures.Groups[0].Total},
		"exported":     {exported, measured.Acked + failures.Groups[0].Total},
		"dead":         {uint64(sum.Dead), backlog.Dead}, "leased": {uint64(sum.Leased), backlog.Leased},
		"ready": {uint64(sum.Ready), backlog.Ready}, "retrying": {uint64(sum.Retrying), backlog.BackingOff},
	} {
		if x[0] != x[1] {
			t.Errorf("%s: the rows have %d, and the group has %d", name, x[0], x[1])
		}
	}
	if sum.Expired == 0 || sum.Lost == 0 || rows[""].Done == 0 || rows["(other)"].Done == 0 {
		t.Errorf("some case was not reached: %+v", sum)
	}
}

func TestJobsFromBeforeARestartCountForTheirTasks(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.limited("g", protocol.GroupRules{})
	c.send("jobs", tagged("charge"), tagged("mail"), tagged("charge"), tagged("resize"))
	p := c.pop(longLease(s, 3))
	if _, err := r.e.Snapshot(); err != nil { // so that recovery does not load the index
		t.Fatal(err)
	}
	r.beatFor(c, s, 2*time.Second)
	r.restart()
	c = r.greeted()
	began := uint64(r.e.node.Clock.Wall().UnixMilli())
	r.beatFor(c, s, 2*time.Second)
	c.ack(s, p.Rows[0].Receipt, p.Rows[2].Receipt)
	c.change(s, protocol.ChangeEntry{Receipt: p.Rows[1].Receipt, Ordinal: 1, Cause: protocol.CauseReject, Reason: "no address"})

	rows, a := c.tasks()
	if len(rows) != 3 || rows["charge"].Done != 2 || rows["mail"].Error != "no address" || rows["mail"].Dead != 1 || rows["resize"].Ready != 1 {
		t.Errorf("%+v", rows)
	}
	if a.BeganMs != began {
		t.Errorf("counting began at %d, want %d", a.BeganMs, began)
	}
}

func TestADamagedTagNamesNoTask(t *testing.T) {
	m := newMendRig(t, nil)
	c := m.greeted()
	c.createTopic("jobs", 1)
	c.send("jobs", codec.Message{Tag: "shop.charge"}, codec.Message{Tag: "shop.mail"})
	c.createGroup("g", protocol.GroupRules{})
	c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: "g", Topic: "jobs"}, nil)
	m.leaveOnDisk()
	m.damage("shop.charge", 0, 1)
	if rows, _ := m.greeted().tasks(); len(rows) != 2 || rows["(other)"].Ready != 1 || rows["shop.mail"].Ready != 1 {
		t.Errorf("%+v", rows)
	}
}

func TestASuspendedJobIsCountedAsSuchUntilItWakes(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.limited("g", protocol.GroupRules{})
	c.send("jobs", tagged("checkout"))
	receipt := c.pop(longLease(s, 1)).Rows[0].Receipt
	c.step(s, receipt, protocol.StepEntry{Op: protocol.StartSleep, Name: "pause", Ms: 10_000})
	c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseSuspended})
	for _, want := range []struct{ suspended, ready uint32 }{{1, 0}, {0, 1}} {
		rows, _ := c.tasks()
		if x := rows["checkout"]; x.Suspended != want.suspended || x.Ready != want.ready || x.Retrying != 0 || x.Postponed+x.Failed != 0 {
			t.Errorf("want %+v, got %+v", want, x)
		}
		r.beatFor(c, s, 11*time.Second)
	}
}

func TestARowHasTheTimesOfItsTask(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.limited("g", protocol.GroupRules{})
	c.declare(s, "slow", "idle")
	sent := c.send("jobs", tagged("slow"))
	r.beatFor(c, s, 5*time.Second)
	p := c.pop(longLease(s, 1))
	r.beatFor(c, s, 30*time.Second)
	c.ack(s, receipts(&p)...)

	var a protocol.ListTasksAnswer
	c.ok(protocol.OpListTasks, 0, &protocol.ListTasksRequest{Tag: "slow"}, &a)
	if x := a.Rows[0]; len(a.Rows) != 1 || x.WaitP50Ms != 5000 || x.RunP99Ms != 30_000 || x.Workers != 1 {
		t.Errorf("%+v", a.Rows)
	}
	if len(a.Jobs) != 1 || a.Jobs[0].MessageID != sent[0].MessageID || !slices.Equal(a.Workers, []string{"host-g"}) {
		t.Errorf("jobs %+v, workers %q", a.Jobs, a.Workers)
	}
}

func TestATaskIsUnknownOnlyIfAllWorkersHaveDeclaredTheirTasks(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.limited("g", protocol.GroupRules{})
	c.send("jobs", tagged("resize"))
	c.pop(longLease(s, 1))
	want := func(when string, unknown bool) {
		t.Helper()
		if rows, _ := c.tasks(); rows["resize"].Flags&protocol.TaskUnknown != 0 != unknown {
			t.Errorf("%s: %+v", when, rows["resize"])
		}
	}
	want("without declarations", false)
	c.declare(s, "charge")
	want("with one worker", true)
	newer := c.register("g", "newer").Session
	want("beside a worker that has declared nothing", false)
	c.declare(newer, "charge", "resize")
	want("beside a worker that has it", false)
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: newer}, nil)
	want("after that worker has left", true)
}

func TestTheReasonOfAPostponementIsListedAndReachesWaiters(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.limited("g", protocol.GroupRules{})
	sent := c.send("jobs", tagged("resize"), tagged("resize"), tagged("resize"))
	p := c.pop(longLease(s, 3))
	why := postponed(p.Rows[0].Receipt, time.Minute)
	why.Reason = "unknown task"
	c.change(s, why, postponed(p.Rows[1].Receipt, 0))

	list := func(c *conn, print uint64) (a protocol.ListOpenAnswer) {
		c.ok(protocol.OpListOpen, 0, &protocol.ListOpenRequest{Retrying: true, Page: protocol.ListDeadRequest{Group: "g", Max: 9, Print: print}}, &a)
		return a
	}
	first := list(c, 0).Rows[0]
	if got := list(c, first.Print).Rows; first.Error != "unknown task" || first.End != protocol.AttemptPostponed || len(got) != 1 {
		t.Errorf("listed %+v, and by its fingerprint %+v", first, got)
	}
	if rows, _ := c.tasks(); rows["resize"].Postponed != 1 || rows["resize"].Reason != "unknown task" || rows["resize"].FailingMs != 0 {
		t.Errorf("%+v", rows["resize"])
	}
	old := r.dial()
	old.hello(protocol.Features &^ protocol.FeatureTasks)
	for i, want := range []protocol.WaitAnswer{{Holdup: protocol.WaitPostponed, Error: "unknown task"}, {Holdup: protocol.WaitBusy}} {
		if got := c.inspectJob(sent[i].MessageID); got.Holdup != want.Holdup || got.Error != want.Error {
			t.Errorf("job %d: %+v", i, got)
		}
		if got := old.inspectJob(sent[i].MessageID); got.Holdup != protocol.WaitNoHoldup || got.Error != "" {
			t.Errorf("job %d, for an older client: %+v", i, got)
		}
	}
	if got := list(old, 0).Rows[0]; got.Error != "" || got.Print != 0 {
		t.Errorf("for an older client: %+v", got)
	}
}

func TestAUserLearnsNothingAboutTheTasksOfAHiddenTopic(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.limited("g", protocol.GroupRules{})
	c.declare(s, "secret")
	c.send("jobs", tagged("secret"), tagged("secret"), tagged("secret"))
	p := c.pop(longLease(s, 3))
	why := postponed(p.Rows[0].Receipt, time.Minute)
	why.Reason = "secret"
	c.change(s, why, protocol.ChangeEntry{Receipt: p.Rows[1].Receipt, Ordinal: 1, Cause: protocol.CauseReject, Reason: "secret"})
	c.addUser("root", "manage *")
	root := r.as("root")
	root.addUser("clerk", "look group:g")
	clerk := r.as("clerk")

	page := protocol.ListDeadRequest{Group: "g", Max: 9}
	for _, x := range []struct {
		code            protocol.Opcode
		request, answer protocol.Body
	}{
		{protocol.OpListTasks, &protocol.ListTasksRequest{}, &protocol.ListTasksAnswer{}},
		{protocol.OpListTasks, &protocol.ListTasksRequest{Group: "g", Census: true, Tag: "secret"}, &protocol.ListTasksAnswer{}},
		{protocol.OpListLeases, &protocol.ListLeasesRequest{Group: "g", Max: 9}, &protocol.ListLeasesAnswer{}},
		{protocol.OpListOpen, &protocol.ListOpenRequest{Page: page, Retrying: true}, &protocol.ListOpenAnswer{}},
	} {
		for user, want := range map[*conn]bool{root: true, clerk: false} {
			user.ok(x.code, 0, x.request, x.answer)
			if got := bytes.Contains(x.answer.Append(nil), []byte("secret")); got != want {
				t.Errorf("%s, as root %t: %+v", x.code, want, x.answer)
			}
		}
	}
	if status, _ := clerk.refusal(protocol.OpListTasks, &protocol.ListTasksRequest{Topic: "jobs"}); status != protocol.NotAllowed {
		t.Errorf("a list of the hidden topic: %s", status)
	}
}

func TestACensusStopsAtItsLimitAndSaysSo(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.Internal.Verify = false })
	c := r.greeted()
	c.createTopic("jobs", 2)
	s := c.limited("g", protocol.GroupRules{})
	batch := make([]codec.Message, 1000)
	for i := range 101 {
		for j := range batch {
			batch[j].Tag = fmt.Sprint(i, "-", j)
		}
		c.send("jobs", batch...)
	}
	c.pop(longLease(s, 10))
	rows, a := c.tasks()
	ready, leased := 0, 0
	for _, x := range rows {
		ready, leased = ready+int(x.Ready), leased+int(x.Leased)
	}
	if a.AtLeast != protocol.CensusReady || ready < 99_990 || ready > 100_000 || leased != 10 || len(rows) > 2*tasks.MaxUndeclaredOf+1 {
		t.Errorf("%d rows with %d ready and %d leased jobs; incomplete parts: %b", len(rows), ready, leased, a.AtLeast)
	}
}

func TestAttemptsAreTimedUnlessTheyArePostponed(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.limited("g", protocol.GroupRules{})
	c.send("jobs", tagged("done"), tagged("failed"), tagged("postponed"), tagged("suspended"), tagged("lost"), tagged("expired"))
	p := c.pop(longLease(s, 5))
	short := popRequest(s, "jobs", 1)
	short.InvisibleMs = 7500
	c.pop(short)
	r.beatFor(c, s, 10*time.Second)
	c.ack(s, p.Rows[0].Receipt)
	c.step(s, p.Rows[3].Receipt, protocol.StepEntry{Op: protocol.StartSleep, Name: "pause", Ms: 10_000})
	c.change(s, protocol.ChangeEntry{Receipt: p.Rows[1].Receipt, Ordinal: 1, Cause: protocol.CauseReject},
		protocol.ChangeEntry{Receipt: p.Rows[2].Receipt, Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: 60_000},
		protocol.ChangeEntry{Receipt: p.Rows[3].Receipt, Ordinal: 1, Cause: protocol.CauseSuspended})
	r.advance(5 * time.Minute)

	_, a := r.greeted().tasks()
	if len(a.Attempts) != 6 {
		t.Fatalf("%+v", a)
	}
	for i, x := range a.Rows {
		if all := a.Attempts[i]; x.Tag == "postponed" {
			if all.Runs != 0 {
				t.Errorf("a postponement is timed: %+v", all)
			}
		} else if all.Runs != 1 || all.P99Ms < 7500 || x.Tag != "lost" && all.P99Ms > 10_000 || x.Runs != x.Done {
			t.Errorf("%s: the attempts are %+v, and %d count as acked", x.Tag, all, x.Runs)
		}
	}
	if m := r.e.MeasureTasks(func(string) bool { return true })[0]; m.Run.Sum != 10_000 || m.Attempt.Sum < 5*7500 {
		t.Errorf("the metrics have %d ms of acked attempts, and %d ms of all", m.Run.Sum, m.Attempt.Sum)
	}
	old := r.dial()
	old.hello(protocol.Features &^ protocol.FeatureAttemptTimes)
	if _, a := old.tasks(); len(a.Attempts) > 0 {
		t.Error("a client without the feature gets a list that it cannot decode")
	}
}
