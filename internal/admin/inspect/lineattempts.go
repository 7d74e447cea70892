package inspect

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

var attemptEnds = map[codec.AttemptEnd]string{
	codec.AttemptFailed: "failed", codec.AttemptRejected: "rejected", codec.AttemptExpired: "expired",
	codec.AttemptLost: "session lost", codec.AttemptTooLate: "start deadline missed", codec.AttemptTaken: "revoked",
}

var discardCauses = map[codec.DiscardCause]string{
	codec.DiscardDropped: "dropped", codec.DiscardTooOld: "too old", codec.DiscardCancelled: "cancelled",
}

// attempts describes the records about attempts, checkpoints, dead letters and cancellations.
func (d *describer) attempts(l *Line, rec codec.StateRecord) {
	var t detail
	switch r := rec.(type) {
	case *codec.Attempts:
		d.session(l, r.Session)
		fmt.Fprintf(&t, "%s, error %q:", enumName(attemptEnds, r.End), r.Error)
		entries := make([]codec.ReleaseEntry, len(r.Messages))
		for i, m := range r.Messages {
			entries[i] = codec.ReleaseEntry{Sub: m.Sub, Queue: m.Queue, Offset: m.Offset, Token: m.Token}
		}
		d.releases(l, &t, entries)
	case *codec.History:
		d.messages(l, &t, r.Sub, fmt.Sprintf("%d attempts", len(r.Attempts)), codec.HeldMessage{Queue: r.Queue, Offset: r.Offset})
	case *codec.Checkpoint:
		d.messages(l, &t, r.Sub, fmt.Sprintf("%d bytes", len(r.Data)), codec.HeldMessage{Queue: r.Queue, Offset: r.Offset})
	case *codec.Step:
		what := fmt.Sprintf("%s %s %016x", enumName(stepOps, r.Op), protocol.StepKind(r.Kind), r.Hash)
		if len(r.Name) > 0 {
			what += fmt.Sprintf(" %q, %d bytes", r.Name, len(r.Value))
		}
		d.messages(l, &t, r.Job.Sub, what, codec.HeldMessage{Queue: r.Job.Queue, Offset: r.Job.Offset})
	case *codec.StepsEnd:
		fmt.Fprintf(&t, "%d jobs, %d children:", len(r.Jobs), len(r.Children))
		for i, job := range r.Jobs {
			d.addMessage(l, job.Sub, job.Queue, job.Offset, i == 0)
			t.item("sub %d %d:%d", job.Sub, job.Queue, job.Offset)
		}
		for _, child := range r.Children {
			d.touched.run(child.Topic, child.Queue, child.Offset, 1)
			t.item("child %s %d:%d", d.names.topic(child.Topic), child.Queue, child.Offset)
		}
	case *codec.StepsExpire:
		fmt.Fprintf(&t, "jobs that finished until %d ms", r.UntilMs)
	case *codec.Retry:
		d.messages(l, &t, r.Sub, "ready again", r.Messages...)
	case *codec.TooLate:
		d.messages(l, &t, r.Sub, "dead", r.Messages...)
	case *codec.Discard:
		d.messages(l, &t, r.Sub, enumName(discardCauses, r.Cause), r.Messages...)
	case *codec.Published:
		d.messages(l, &t, r.Sub, "copied to the dead-letter topic", r.Messages...)
	}
	l.Detail = t.text()
}

var stepOps = map[codec.StepOp]string{
	codec.StepAdd: "add", codec.StepAwait: "await", codec.StepTimeOut: "time out", codec.StepClose: "close", codec.StepCopy: "copy",
	codec.StepFail: "fail", codec.StepNote: "note the failure of", codec.StepKeepOpen: "add and keep open", codec.StepReplace: "replace",
	codec.StepRewind: "add", codec.StepUncaught: "mark as uncaught", codec.StepWake: "wake", codec.StepRestoreFailures: "restore the failures of",
	codec.StepRetry: "schedule the retry of", codec.StepAwaitOnly: "await only", codec.StepAwaitAlso: "also await",
	codec.StepResume: "resume the job of",
}

// messages lists the messages of one subscription that a record concerns. what summarizes the record.
func (d *describer) messages(l *Line, t *detail, sub uint32, what string, list ...codec.HeldMessage) {
	topic := d.setSubscription(l, sub)
	fmt.Fprintf(t, "sub %d, %s:", sub, what)
	for _, m := range list {
		d.touched.run(topic, m.Queue, m.Offset, 1)
		t.item("%d:%d", m.Queue, m.Offset)
	}
}
