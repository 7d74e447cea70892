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
func (d *describer) attempts(l *Line, rec *decoded) {
	var t detail
	switch {
	case rec.attempts != nil:
		r := rec.attempts
		d.session(l, r.Session)
		fmt.Fprintf(&t, "%s, error %q:", enumName(attemptEnds, r.End), r.Error)
		entries := make([]codec.ReleaseEntry, len(r.Messages))
		for i, m := range r.Messages {
			entries[i] = codec.ReleaseEntry{Sub: m.Sub, Queue: m.Queue, Offset: m.Offset, Token: m.Token}
		}
		d.releases(l, &t, entries)
	case rec.history != nil:
		r := rec.history
		d.messages(l, &t, r.Sub, fmt.Sprintf("%d attempts", len(r.Attempts)), codec.HeldMessage{Queue: r.Queue, Offset: r.Offset})
	case rec.checkpoint != nil:
		r := rec.checkpoint
		d.messages(l, &t, r.Sub, fmt.Sprintf("%d bytes", len(r.Data)), codec.HeldMessage{Queue: r.Queue, Offset: r.Offset})
	case rec.step != nil:
		r := rec.step
		what := fmt.Sprintf("%s %s %016x", enumName(stepOps, r.Op), protocol.StepKind(r.Kind), r.Hash)
		if len(r.Name) > 0 {
			what += fmt.Sprintf(" %q, %d bytes", r.Name, len(r.Value))
		}
		d.messages(l, &t, r.Job.Sub, what, codec.HeldMessage{Queue: r.Job.Queue, Offset: r.Job.Offset})
	case rec.stepsEnd != nil:
		fmt.Fprintf(&t, "%d jobs, %d children", len(rec.stepsEnd.Jobs), len(rec.stepsEnd.Children))
	case rec.retry != nil:
		d.messages(l, &t, rec.retry.Sub, "ready again", rec.retry.Messages...)
	case rec.tooLate != nil:
		d.messages(l, &t, rec.tooLate.Sub, "dead", rec.tooLate.Messages...)
	case rec.discard != nil:
		d.messages(l, &t, rec.discard.Sub, enumName(discardCauses, rec.discard.Cause), rec.discard.Messages...)
	case rec.published != nil:
		d.messages(l, &t, rec.published.Sub, "copied to the dead-letter topic", rec.published.Messages...)
	}
	l.Detail = t.text()
}

var stepOps = map[codec.StepOp]string{
	codec.StepAdd: "add", codec.StepAwait: "await", codec.StepTimeOut: "time out", codec.StepClose: "close", codec.StepCopy: "copy",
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
