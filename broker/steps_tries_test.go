package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// failedTry returns the entries that store the nth failure of a step, whose next try is due after a delay.
func failedTry(name string, n uint8, delay time.Duration) []protocol.StepEntry {
	return []protocol.StepEntry{
		{Op: protocol.NoteFailure, Name: name, Data: []byte("busy")},
		{Op: protocol.ScheduleRetry, Name: name, Data: []byte{n}, Ms: uint64(delay.Milliseconds())},
	}
}

// awaitAll returns the entries that make a job await the stored steps with these names.
func awaitAll(names ...string) (entries []protocol.StepEntry) {
	for _, name := range names {
		entries = append(entries, protocol.StepEntry{Op: protocol.AwaitAlso, Name: name})
	}
	entries[0].Op = protocol.AwaitOnly
	return entries
}

func awaitSignal(name string) protocol.StepEntry {
	return protocol.StepEntry{Op: protocol.AwaitSignal, Name: name}
}

func (r *stepRig) wantNoneReady(when string) {
	r.t.Helper()
	if rows := r.take(); len(rows) != 0 {
		r.t.Fatalf("%s, %d jobs are ready", when, len(rows))
	}
}

// writeStepTries leaves a job that is retrying for one step while it waits for another.
func (r *rig) writeStepTries(name string) {
	c := r.dial()
	c.createTopic(name, 1)
	id, s := c.sendBodies(name, "branches")[0].MessageID, c.register(name, "w").Session
	run := func(cause protocol.Cause, entries ...protocol.StepEntry) {
		r.commit()
		receipt := c.pop(popRequest(s, name, 1)).Rows[0].Receipt
		c.step(s, receipt, entries...)
		c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: cause})
	}
	run(protocol.CauseFailed, append(failedTry("charge", 1, time.Hour), awaitSignal("first"))...)
	c.ok(protocol.OpSignal, 0, &protocol.SignalRequest{MessageID: id, Name: "first"}, nil)
	run(protocol.CauseSuspended, append([]protocol.StepEntry{awaitSignal("second")}, awaitAll("charge", "second")...)...)
}

func TestTheTriesAndTheWaitsOfAJobOutlastRestarts(t *testing.T) {
	t.Parallel()
	for _, fromSnapshot := range []bool{false, true} {
		r := newRecoveryRig(t, nil)
		restart := func() {
			if fromSnapshot {
				r.cover()
			}
			r.restart()
			r.connect()
		}
		id := r.c.sendBodies("t", "job")[0].MessageID
		receipt := r.takeOne()
		r.c.step(r.session, receipt, append(failedTry("charge", 3, time.Minute), awaitSignal("approved"))...)
		restart()
		r.end(receipt, protocol.CauseFailed)
		restart()
		r.advance(2 * time.Second)
		r.wantNoneReady("before the signal")

		r.signal(id, "approved", "", "yes")
		receipt = r.takeOne()
		var list protocol.ListStepsAnswer
		r.c.ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{Group: "t", Topic: "t", Receipt: receipt, WithTries: true}, &list)
		if tries := list.Tries[0]; tries.Failures != 3 || tries.RetryInMs < 50_000 || list.Excused != 1 {
			t.Fatalf("the step has %+v, and %d failures are excused, want 3 failures, almost a minute, and 1", tries, list.Excused)
		}
		r.c.step(r.session, receipt, awaitAll("charge")...)
		r.end(receipt, protocol.CauseSuspended)
		restart()
		r.advance(40 * time.Second)
		r.wantNoneReady("before the retry")
		r.advance(21 * time.Second)
		if rows := r.take(); len(rows) != 1 || rows[0].Attempt != 2 || rows[0].Failures != 1 {
			t.Fatalf("the pop gets %+v, want the second attempt after one failure", rows)
		}
	}
}

func TestAJobWithManyWaitsResumesForHalfOfThemOrAfterItsPatience(t *testing.T) {
	t.Parallel()
	const waits, patience = 100, 10 * time.Second
	r := newRecoveryRig(t, nil)
	id := r.c.sendBodies("t", "job")[0].MessageID
	receipt := r.takeOne()
	var names []string
	for i := range waits + 1 {
		names = append(names, fmt.Sprint(i))
		r.c.step(r.session, receipt, awaitSignal(names[i]))
	}
	suspend := func() {
		r.c.step(r.session, receipt, awaitAll(names...)...)
		r.end(receipt, protocol.CauseSuspended)
	}
	signalNext := func() {
		r.signal(id, names[0], "", "yes")
		names = names[1:]
	}
	suspend()
	signalNext()
	r.advance(patience - time.Second)
	r.wantNoneReady("soon after one signal")
	r.advance(2 * time.Second)
	receipt = r.takeOne()

	suspend()
	for range waits/2 - 1 {
		signalNext()
	}
	r.wantNoneReady("with fewer than half of the signals")
	signalNext()
	receipt = r.takeOne()

	suspend()
	r.advance(patience)
	r.wantNoneReady("without a signal")
	signalNext()
	r.takeOne()
}

func TestAWorkerThatKnowsNoTriesCannotReadAJobWithSeveralWaits(t *testing.T) {
	t.Parallel()
	r := newRecoveryRig(t, nil)
	id := r.c.sendBodies("t", "job")[0].MessageID
	receipt := r.takeOne()
	r.c.step(r.session, receipt, append([]protocol.StepEntry{awaitSignal("a"), awaitSignal("b")}, awaitAll("a", "b")...)...)
	r.end(receipt, protocol.CauseSuspended)
	r.signal(id, "a", "", "yes")
	receipt = r.takeOne()
	list := &protocol.ListStepsRequest{Group: "t", Topic: "t", Receipt: receipt}
	if a := r.c.call(protocol.OpListSteps, 0, list); a.Status != protocol.Unsupported {
		t.Errorf("the list has the status %s, want UNSUPPORTED", a.Status)
	}
	r.c.step(r.session, receipt, awaitSignal("b"))
	r.c.ok(protocol.OpListSteps, 0, list, nil)
}

func TestTheGroupsLimitEndsAStepWhoseWorkerDoesNotKnowIt(t *testing.T) {
	t.Parallel()
	const limit = 3
	r := newRecoveryRig(t, nil)
	r.c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "t", Rules: protocol.GroupRules{MaxFailures: limit}}, nil)
	r.c.sendBodies("t", "job")
	r.end(r.takeOne(), protocol.CauseFailed) // outside steps
	for n := range uint8(limit) {
		receipt := r.takeOne()
		r.c.step(r.session, receipt, failedTry("charge", n+1, 0)...)
		r.end(receipt, protocol.CauseFailed)
		r.advance(time.Second)
	}
	if dead := r.c.stat("dead_letters"); dead != 1 {
		t.Errorf("%d jobs are dead, want 1", dead)
	}
}
