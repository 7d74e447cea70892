package broker

import (
	"strings"
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func newOutputRig(t testing.TB, change func(*Options)) *stepRig {
	r := newStepRig(t, change)
	r.features = protocol.FeatureStepRecovery
	r.connect()
	return r
}

func (r *stepRig) saveWithOutput(receipt []byte, name, output string) {
	r.t.Helper()
	r.c.ok(protocol.OpStep, 0, &protocol.StepRequest{
		Session: r.session, Receipt: receipt, Entries: []protocol.StepEntry{save(name, "1")},
		Outputs: []protocol.StepOutput{{State: protocol.StepOutputWhole, Data: []byte(output)}},
	}, new(protocol.StepAnswer))
}

// replay lists the steps as a worker does. One of 0.12 does not ask for their tries and outputs.
func (r *stepRig) replay(receipt []byte, name string, isCurrent bool) (a protocol.ListStepsAnswer) {
	r.t.Helper()
	r.c.ok(protocol.OpListSteps, 0, &protocol.ListStepsRequest{
		Group: "t", Topic: "t", MaxValueBytes: 100, Name: name, Receipt: receipt, WithTries: isCurrent,
	}, &a)
	return a
}

// followAfter returns what a reader gets after the answer a, without waiting.
func (r *stepRig) followAfter(id [16]byte, a protocol.WaitAnswer) (next protocol.WaitAnswer) {
	r.t.Helper()
	r.c.ok(protocol.OpWait, 0, &protocol.WaitRequest{
		MessageID: id, Follow: true, Token: a.Token, Offset: a.Offset + uint32(len(a.Output)),
	}, &next)
	return next
}

func TestTheOutputOfAStepOutlastsRetentionAndARestart(t *testing.T) {
	t.Parallel()
	r := newOutputRig(t, nil)
	r.c.sendBodies("t", "job")
	held := r.takeOne()
	r.saveWithOutput(held, "look", "Let me look.")
	r.c.step(r.session, held, protocol.StepEntry{Op: protocol.StartSleep, Name: "week", Ms: 7 * 24 * 3600_000})
	r.end(held, protocol.CauseSuspended)
	r.c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: r.session}, nil)
	savedBelow := r.e.Log().Appended()
	r.live(6)
	r.restart()
	r.connect()
	r.live(2)
	if r.e.Log().First() < savedBelow {
		t.Fatal("retention has not moved the step")
	}
	r.session = r.c.register("t", "w").Session
	x := r.replay(r.takeOne(), "", true).Outputs[0]
	if x.State != protocol.StepOutputWhole || string(x.Data) != "Let me look." {
		t.Errorf("the step has the output %+v", x)
	}
}

func TestTheOutputOfStepsHasItsOwnQuota(t *testing.T) {
	t.Parallel()
	r := newOutputRig(t, func(o *Options) { o.SegmentBytes, o.RingBytes = 8<<20, 8<<20 })
	r.c.sendBodies("t", "job")
	held := r.takeOne()
	r.saveWithOutput(held, "all", strings.Repeat("x", protocol.MaxOutputBytes))
	r.restart()
	r.connect()
	r.saveWithOutput(held, "excess", "x")
	r.wantSteps(0, "run all/ done 1", "run excess/ done 1")
	a := r.replay(held, "all", true)
	all, excess := a.Outputs[0], r.replay(held, "excess", true).Outputs[0]
	if len(all.Data) != protocol.MaxOutputBytes || excess.State != protocol.StepOutputPartial {
		t.Errorf("the first step has %d bytes of output, and the second %+v", len(all.Data), excess)
	}
	if a.Bytes != 2 {
		t.Errorf("%d bytes count as values, want 2", a.Bytes)
	}
}

func TestAReaderLosesWhatACrashedTryHasEmitted(t *testing.T) {
	t.Parallel()
	for _, again := range []string{"Well. Paris.", "Well. ", "Well. The capital of France"} {
		r := newOutputRig(t, nil)
		id := r.c.sendBodies("t", "job")[0].MessageID
		held := r.takeOne()
		r.saveWithOutput(held, "greet", "Well. ")
		r.c.emit(r.session, held, 0, "Well. The capital of")
		first := r.followAfter(id, protocol.WaitAnswer{})
		r.end(held, protocol.CauseFailed)

		held = r.takeOne()
		if a := r.followAfter(id, first); a.Token != first.Token {
			t.Error("the reader starts again before the replay has sent anything")
		}
		r.c.emit(r.session, held, 0, again)
		r.c.ack(r.session, held)
		a, text := r.followAfter(id, first), ""
		if a.Token == first.Token {
			text = string(first.Output)
		}
		if text += string(a.Output); text != again || a.State != protocol.JobEnded || a.OutputIncomplete {
			t.Errorf("the reader ends with %q after %+v, want %q", text, a, again)
		}
	}
}

func TestAReaderIsToldIfAReplayLacksTheOutputOfSavedSteps(t *testing.T) {
	t.Parallel()
	for name, replay := range map[string]func(*stepRig, []byte){
		"a worker of 0.12": func(r *stepRig, held []byte) {
			r.replay(held, "", false)
			r.c.emit(r.session, held, 0, "It is in stock, and ships today.")
			r.c.ack(r.session, held)
		},
		"a death before the replay": func(r *stepRig, held []byte) { r.end(held, protocol.CauseReject) },
	} {
		r := newOutputRig(t, nil)
		id := r.c.sendBodies("t", "job")[0].MessageID
		held := r.takeOne()
		r.c.emit(r.session, held, 0, "Let me look.")
		r.saveWithOutput(held, "look", "Let me look.")
		r.end(held, protocol.CauseFailed)
		replay(r, r.takeOne())
		if a := r.followAfter(id, protocol.WaitAnswer{}); !a.OutputIncomplete {
			t.Errorf("after %s, the reader gets %+v", name, a)
		}
	}
}
