package steptable

import (
	"cmp"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file pairs waits with signals. The pairs follow from the order of the steps, so snapshots do not store them.

// signalName returns the NameHash of a signal, or of the signal that a wait takes.
func (s *step) signalName() uint64 { return cmp.Or(s.signalHash, s.hash&^signalBit) }

// isUnpaired reports whether s is an open wait or an unread signal.
func (s *step) isUnpaired() bool {
	return (s.kind == protocol.StepWait || s.kind == protocol.StepSignal) && s.link == 0 && !s.timedOut
}

// pair gives an open wait the oldest unread signal of its name, or an unread signal the oldest open wait.
func (t *Table) pair(i uint32) {
	s := t.steps.Rows.At(i)
	if !s.isUnpaired() || t.jobs.Rows.At(s.job).signals == 0 {
		return
	}
	for k, other := range t.stepsOf(s.job) {
		if other.kind != s.kind && other.isUnpaired() && other.signalName() == s.signalName() {
			t.steps.Rows.Mut(i).link = k
			t.steps.Rows.Mut(k).link = i
			return
		}
	}
}

// newestWait returns the last wait of job ji for the signals with a NameHash, or 0.
func (t *Table) newestWait(ji uint32, name uint64) (wait uint32) {
	for i, s := range t.stepsOf(ji) {
		if s.kind == protocol.StepWait && s.signalName() == name {
			wait = i
		}
	}
	return wait
}

// SignalDecision says what becomes of a signal.
type SignalDecision struct {
	Outcome   protocol.SignalOutcome
	Record    codec.Step // stores the signal, once it has the job's id and the value
	IsAwaited bool       // the signal lets the job continue
	Displaces bool       // it removes a mistyped signal that has another key
}

// DecideSignal decides a signal for an open or dead job. The caller must first have applied the job's TimeOuts.
func (t *Table) DecideSignal(p codec.JobPlace, name, key string, nowMs int64) SignalDecision {
	d := SignalDecision{Outcome: protocol.SignalStored, Record: codec.Step{
		Op: codec.StepAdd, Kind: uint8(protocol.StepSignal), Job: p, Hash: Hash(protocol.StepSignal, name, key), AddedMs: nowMs,
		Name: []byte(name), Key: []byte(key),
	}}
	if key != "" {
		d.Record.GatherHash = NameHash(name)
	}
	var wait step
	if i := t.newestWait(t.findJob(p), NameHash(name)); i != 0 {
		wait = *t.steps.Rows.At(i)
	}
	same := t.findStep(p, d.Record.Hash)
	// A new key is another event, whose sender knows nothing of the mistake. A running job may have read the signal after all.
	mayCorrect := (same != 0 || key == "") && t.world.LookAtJob(p).Progress == lease.Dead
	switch {
	case mayCorrect && wait.canReplaceSignal(same):
		d.Record.Op, d.IsAwaited, d.Displaces = codec.StepReplace, true, same == 0
	case same != 0:
		d.Outcome = protocol.SignalDuplicate
	case wait.timedOut && !wait.has(flagKeepOpen):
		d.Outcome = protocol.SignalTooLate
	default:
		d.IsAwaited = wait.isUnpaired()
	}
	return d
}

// canReplaceSignal reports whether the wait s has read a mistyped signal whose place a new one can take. same is the stored
// signal with the name and the key of the new one, or 0.
func (s *step) canReplaceSignal(same uint32) bool {
	return s.link != 0 && (same == 0 && s.has(flagUncaught) || same == s.link && s.has(marks))
}

// replaceSignal applies a StepReplace, and reports whether it fits. A signal with another key than the mistyped one
// overtakes no unread signal.
func (t *Table) replaceSignal(same uint32, r *codec.Step, position uint64) bool {
	i := t.newestWait(t.findJob(r.Job), cmp.Or(r.GatherHash, r.Hash&^signalBit))
	if i == 0 || !t.steps.Rows.At(i).canReplaceSignal(same) {
		return false
	}
	if same != 0 {
		t.overwrite(same, r, position)
	} else {
		t.removeStep(t.steps.Rows.At(i).link)
		t.steps.Rows.Mut(i).link = 0
		t.pair(i)
		t.add(r, position)
	}
	wait := t.steps.Rows.Mut(i)
	if wait.flags &^= marks; wait.link == t.findStep(r.Job, r.Hash) {
		wait.flags |= flagCorrected
	}
	return true
}
