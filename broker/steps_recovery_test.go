package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader/send"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// newRecoveryRig is newStepRig for a client with protocol.FeatureStepRecovery.
func newRecoveryRig(t testing.TB, change func(*Options)) *stepRig {
	r := newStepRig(t, change)
	r.features = protocol.FeatureStepRecovery
	r.connect()
	return r
}

func (r *stepRig) signal(id [16]byte, name, key, value string) protocol.SignalOutcome {
	var a protocol.SignalAnswer
	r.c.ok(protocol.OpSignal, 0, &protocol.SignalRequest{MessageID: id, Name: name, Key: key, Value: []byte(value)}, &a)
	return a.Outcome
}

// suspendNew sends a job, and suspends it after some steps.
func (r *stepRig) suspendNew(entries ...protocol.StepEntry) (id [16]byte) {
	id = r.c.sendBodies("t", "job")[0].MessageID
	receipt := r.takeOne()
	r.c.step(r.session, receipt, entries...)
	r.end(receipt, protocol.CauseSuspended)
	return id
}

func (r *stepRig) restartFromSnapshot() {
	r.cover()
	r.restart()
	r.connect()
}

func TestTheBrokerCancelsOverdueChildrenWithoutTheParentsWorker(t *testing.T) {
	t.Parallel()
	r, entries := newStepRig(t, nil), fanOut(t, "t", "done", "dead", "slow")
	entries[0].Ms = 2300 // between two sweeps
	r.suspendNew(entries...)
	children := r.take()
	r.c.finishWith(r.session, children[0].Receipt, "in time")
	r.end(children[1].Receipt, protocol.CauseReject)
	r.advance(2200 * time.Millisecond)
	r.wantSteps(0, "gather g/ open ", "child g/done done in time", "child g/dead failed ", "child g/slow open ")
	r.advance(100 * time.Millisecond)
	want := []string{"gather g/ timed_out ", "child g/done done in time", "child g/dead closed no", "child g/slow timed_out "}
	r.wantSteps(0, want...)
	if got := r.c.ack(r.session, children[2].Receipt)[0]; got.Status == protocol.OK {
		t.Errorf("the late ack gets %+v", got)
	}
	r.live(10) // retention moves the reason
	r.wantSteps(0, want...)
}

func TestALateSignalIsRefusedWithoutTheJobsWorker(t *testing.T) {
	t.Parallel()
	r := newStepRig(t, nil)
	id := r.suspendNew(protocol.StepEntry{Op: protocol.AwaitSignal, Name: "ok", Ms: 1000})
	r.clock.add(time.Second) // without a tick
	if got := r.signal(id, "ok", "", "late"); got != protocol.SignalTooLate {
		t.Errorf("the signal has the outcome %d", got)
	}
}

func TestAnOldWorkerGetsOnlyTheStepsThatItCanRead(t *testing.T) {
	t.Parallel()
	const runs, postpones = protocol.JobHasSteps | protocol.JobMayHaveSteps, protocol.JobHasSteps
	for _, x := range []struct {
		entry protocol.StepEntry
		want  protocol.StepFlags
	}{
		{protocol.StepEntry{Op: protocol.NoteFailure, Name: "a"}, runs},
		{protocol.StepEntry{Op: protocol.SaveFailure, Name: "a"}, postpones},
		{protocol.StepEntry{Op: protocol.AwaitSignal, Name: "a", Key: "ok"}, postpones},
		{protocol.StepEntry{Op: protocol.AwaitSignalKeepOpen, Name: "ok"}, postpones},
	} {
		r := newStepRig(t, nil)
		id := r.suspendNew(x.entry, protocol.StepEntry{Op: protocol.AwaitSignal, Name: "ok"})
		r.signal(id, "ok", "1", "first")
		r.signal(id, "ok", "2", "second")
		row := r.take()[0]
		var a protocol.ListStepsAnswer
		r.c.ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: "t", Topic: "t", MaxValueBytes: 9, Receipt: row.Receipt}, &a)
		if row.Steps != x.want || a.Details != nil || x.want == runs && (len(a.Rows) != 2 || string(a.Rows[1].Value) != "first") {
			t.Errorf("after %+v, the worker gets the flags %b and the steps %+v", x.entry, row.Steps, a)
		}
	}
}

func TestTheHolderSeesASignalThatPrecedesItsWait(t *testing.T) {
	t.Parallel()
	r := newRecoveryRig(t, nil)
	id := r.c.sendBodies("t", "job")[0].MessageID
	receipt := r.takeOne()
	r.signal(id, "stop", "", "early")
	var a protocol.ListStepsAnswer
	r.c.ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: "t", Topic: "t", MaxValueBytes: 9, Receipt: receipt}, &a)
	if len(a.Rows) != 1 || string(a.Rows[0].Value) != "early" {
		t.Errorf("the holder gets the steps %+v", a.Rows)
	}
}

func TestOnlyASavedStepResetsTheFailuresOfItsJob(t *testing.T) {
	t.Parallel()
	r := newRecoveryRig(t, nil)
	r.c.sendBodies("t", "job")
	r.end(r.takeOne(), protocol.CauseFailed)
	row := r.take()[0]
	for _, x := range []struct {
		entries []protocol.StepEntry
		want    uint8
	}{
		{[]protocol.StepEntry{{Op: protocol.NoteFailure, Name: "charge"}}, 2},
		{[]protocol.StepEntry{save("log", ""), {Op: protocol.RestoreFailures, Name: "charge", Ms: 2}}, 3},
		{[]protocol.StepEntry{{Op: protocol.SaveFailure, Name: "charge"}}, 1},
	} {
		r.c.step(r.session, row.Receipt, x.entries...)
		r.end(row.Receipt, protocol.CauseFailed)
		if row = r.take()[0]; row.Failures != x.want {
			t.Errorf("after %+v, the job has %d failures, want %d", x.entries, row.Failures, x.want)
		}
	}
}

func TestAFinishedJobKeepsItsStepsUntilRetentionDeletesThem(t *testing.T) {
	t.Parallel()
	r := newRecoveryRig(t, nil)
	id := r.suspendNew(save("draft", "text"), protocol.StepEntry{Op: protocol.AwaitSignal, Name: "turn", Key: "chat", Ms: 60_000})
	r.advance(11 * time.Second)
	r.signal(id, "chat", "1", "hello")
	r.signal(id, "chat", "2", "bye")
	r.c.ack(r.session, r.takeOne())
	if n := r.c.stat("signals_unread"); n != 1 {
		t.Errorf("%d signals count as unread", n)
	}
	r.restartFromSnapshot()
	r.wantSteps(0, "run draft/ done text", "wait turn/chat done hello", "signal chat/1 done hello", "signal chat/2 done bye")
	var a protocol.ListStepsAnswer
	r.c.ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: "t", Topic: "t"}, &a)
	if !a.Finished || a.Details[1].EndedMs-a.Rows[1].AddedMs != 11_000 || a.Details[2].Unread || !a.Details[3].Unread {
		t.Errorf("the steps are %+v", a)
	}
	r.live(10)
	r.advance(time.Second)
	r.wantSteps(0)
}

func TestOnlyAResetToTheEndEndsSuspendedJobs(t *testing.T) {
	t.Parallel()
	for _, ordered := range []bool{false, true} {
		r := newRecoveryRig(t, nil)
		r.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "t", Rules: protocol.GroupRules{Ordered: ordered}}, nil)
		sendKey := func(key string) [16]byte {
			return r.c.send("t", codec.Message{OrderKey: key})[0].MessageID
		}
		suspended, ready, leased, ended := sendKey("a"), sendKey("b"), sendKey("c"), sendKey("d")
		for _, row := range r.take() {
			r.c.step(r.session, row.Receipt, protocol.StepEntry{Op: protocol.AwaitSignal, Name: "ok"})
			r.end(row.Receipt, protocol.CauseSuspended)
		}
		sendKey("done")
		r.c.ack(r.session, r.takeOne())
		r.signal(leased, "ok", "", "")
		revoked := r.takeOne()
		r.signal(ready, "ok", "", "")
		sendKey("a") // in an ordered group, the suspended job blocks it

		reset := func(to protocol.ResetTo, at uint64, want protocol.ResetSuspended) {
			for _, dryRun := range []bool{true, false} {
				var a protocol.ResetGroupAnswer
				r.c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "t", Topic: "t", To: to, At: at, DryRun: dryRun}, &a)
				if !slices.Equal(a.Suspended, []protocol.ResetSuspended{want}) || a.Rows[0].Passed != want.Ended {
					t.Fatalf("the reset answers %+v, want %+v", a, want)
				}
			}
		}
		ackAll := func() (n int) {
			for rows := r.take(); len(rows) > 0; rows = r.take() {
				for _, row := range rows {
					r.c.ack(r.session, row.Receipt)
					n++
				}
			}
			return n
		}
		reset(protocol.ResetToEarliest, 0, protocol.ResetSuspended{Kept: 4})
		r.restartFromSnapshot()
		reset(protocol.ResetToOffset, 4, protocol.ResetSuspended{Kept: 4})
		if got := r.c.ack(r.session, revoked)[0]; got.Status != protocol.Stale {
			t.Errorf("the ack of the revoked lease gets %+v", got)
		}
		r.restartFromSnapshot()
		before := ackAll()
		r.signal(suspended, "ok", "", "")
		if got, want := [2]int{before, ackAll()}, map[bool][2]int{false: {4, 1}, true: {3, 2}}[ordered]; got != want {
			t.Errorf("ordered %v: %v jobs run before and after the signal, want %v", ordered, got, want)
		}
		reset(protocol.ResetToLatest, 0, protocol.ResetSuspended{Ended: 1})
		if got := r.signal(ended, "ok", "", ""); got != protocol.SignalEnded {
			t.Errorf("the signal has the outcome %d", got)
		}
	}
}

func TestAResetKeepsTheAwaitedChildrenThatWereNeverDelivered(t *testing.T) {
	t.Parallel()
	for _, ordered := range []bool{false, true} {
		for _, offsets := range [][]uint64{{5}, {3, 5}, {5, 1, 5}, {5, 1}} {
			r := newRecoveryRig(t, nil)
			r.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "t", Rules: protocol.GroupRules{Ordered: ordered}}, nil)
			entries := fanOut(t, "t", "a", "b", "c")
			for i := range 3 {
				child := codec.Message{OrderKey: "k", Body: []byte(entries[i+1].Key)}
				entries[i+1].Data, _ = child.Append(nil)
			}
			r.suspendNew(entries...)
			r.c.sendBodies("t", "stranger")
			if ordered { // the first child now blocks the others
				for _, row := range r.take() {
					r.end(row.Receipt, protocol.CauseFailed)
				}
			}
			passed := uint64(0)
			for _, at := range offsets {
				var a protocol.ResetGroupAnswer
				r.c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "t", Topic: "t", To: protocol.ResetToOffset, At: at}, &a)
				passed = max(passed, a.Rows[0].Passed)
				r.restartFromSnapshot()
			}
			var ran []string
			for range 6 {
				r.commit()
				popped := r.c.pop(popRequest(r.session, "t", 10))
				for i, row := range popped.Rows {
					if body := r.c.bodyOf(&popped, i); body != "stranger" || offsets[len(offsets)-1] == 5 {
						ran = append(ran, body)
					}
					r.c.ack(r.session, row.Receipt)
				}
			}
			if passed != 1 || !slices.Equal(ran, []string{"a", "b", "c", "job"}) {
				t.Errorf("ordered %v, resets to %v: %d jobs are skipped, and %q run", ordered, offsets, passed, ran)
			}
		}
	}
}

func TestAReplayOfAnOrderedGroupPassesASuspendedJobAndKeepsItsKeyBlocked(t *testing.T) {
	t.Parallel()
	r := newRecoveryRig(t, nil)
	r.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "t", Rules: protocol.GroupRules{Ordered: true}}, nil)
	send := func(body string) [16]byte {
		return r.c.send("t", codec.Message{OrderKey: body[:1], Body: []byte(body)})[0].MessageID
	}
	run := func() (bodies []string) {
		for {
			r.commit()
			popped := r.c.pop(popRequest(r.session, "t", 1))
			if len(popped.Rows) == 0 {
				return bodies
			}
			bodies = append(bodies, r.c.bodyOf(&popped, 0))
			r.c.ack(r.session, popped.Rows[0].Receipt)
		}
	}
	send("a1")
	run()
	id, receipt := send("a2"), r.takeOne()
	r.c.step(r.session, receipt, protocol.StepEntry{Op: protocol.AwaitSignal, Name: "ok"})
	r.end(receipt, protocol.CauseSuspended)
	send("a3")
	send("b1")
	r.c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "t", Topic: "t"}, nil)
	r.advance(time.Second)
	before := run()
	r.restartFromSnapshot()
	r.signal(id, "ok", "", "")
	if got := fmt.Sprint(before, run()); got != "[b1] [a1 a2 a3]" {
		t.Errorf("before and after the signal, the group runs %s", got)
	}
}

func TestAReplayKeepsTheChildrenOfASuspendedJobAndIgnoresItsStartDeadline(t *testing.T) {
	t.Parallel()
	r := newRecoveryRig(t, nil)
	resetTo := func(offset uint64) {
		r.c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "t", Topic: "t", To: protocol.ResetToOffset, At: offset}, nil)
	}
	id := r.c.send("t", codec.Message{Properties: []codec.Property{{Name: codec.PropertyStartWithin, Value: "1000"}}})[0].MessageID
	parent := r.takeOne()
	r.c.step(r.session, parent, fanOut(t, "t", "k")...)
	r.end(parent, protocol.CauseSuspended)
	r.takeOne()
	resetTo(2)
	r.advance(2 * time.Second)
	r.c.finishWith(r.session, r.takeOne(), "kept")
	r.wantSteps(0, "gather g/ done ", "child g/k done kept")

	resetTo(0)
	r.inspect(id) // a wait ends a job that has missed its start deadline
	if rows := r.take(); len(rows) != 2 {
		t.Errorf("the replay delivers %d jobs, want the parent and its child", len(rows))
	}
}

func TestAChildInheritsAPriorityWhereItCan(t *testing.T) {
	t.Parallel()
	r := newRecoveryRig(t, nil)
	r.c.sendBodies("t", "parent")
	parent := r.takeOne()
	stating := func(priority string) []codec.Property {
		return []codec.Property{{Name: codec.PropertyStartWithin, Value: "9000"}, {Name: codec.PropertyPriority, Value: priority}}
	}
	for i, x := range []struct {
		topic string
		child codec.Message
		want  protocol.Priority
	}{
		{"new", codec.Message{Properties: stating("normal")}, protocol.PriorityHigh},
		{"new", codec.Message{}, protocol.PriorityHigh},
		{"new", codec.Message{Properties: stating("low")}, protocol.PriorityLow},
		{"new", codec.Message{OrderKey: "k"}, protocol.PriorityNormal},
		{"new", codec.Message{Properties: slices.Repeat([]codec.Property{{Name: "p"}}, codec.MaxProperties)}, protocol.PriorityNormal},
		{"t", codec.Message{}, protocol.PriorityNormal},
	} {
		data, err := x.child.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		entry := protocol.StepEntry{Op: protocol.SendChild, Name: fmt.Sprint(i), Topic: x.topic, Data: data, Ms: uint64(protocol.PriorityHigh)}
		r.c.ok(protocol.OpStep, protocol.FlagCreate, &protocol.StepRequest{Session: r.session, Receipt: parent, Entries: []protocol.StepEntry{entry}}, nil)
		var a protocol.ListStepsAnswer
		r.c.ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: "t", Topic: "t", Name: entry.Name}, &a)
		if got := protocol.Priority(a.Rows[0].Queue / send.NewTopicQueues); got != x.want {
			t.Errorf("child %d has the priority %s, want %s", i, got, x.want)
		}
	}
}
