package drill

import (
	"testing"
	"time"
)

func TestEndings(t *testing.T) {
	const s = time.Second
	acked := func(l *Ledger, token uint64) {
		l.Delivered(0, token)
		l.Acked(0, token)
	}
	for _, c := range []struct {
		name                              string
		events                            func(l *Ledger, e *Endings)
		lost, back, two, left, checkpoint uint64
	}{
		{name: "dead in the end", left: 1, events: func(_ *Ledger, e *Endings) { e.Dead(0, 1, s, 2*s) }},
		{name: "dead, and gone", lost: 1, events: func(_ *Ledger, e *Endings) {
			e.Dead(0, 1, s, 2*s)
			e.forgetDead()
		}},
		{name: "retried, then acked", events: func(l *Ledger, e *Endings) {
			e.Dead(0, 1, s, 2*s)
			e.Retrying(0)
			e.Delivered(0, 2, 3*s, nil)
			acked(l, 2)
		}},
		{name: "dead, and delivered before that was known", left: 1, events: func(_ *Ledger, e *Endings) {
			e.Dead(0, 1, 2*s, 3*s)
			e.Delivered(0, 1, s, nil)
		}},
		{name: "dead, and delivered", back: 1, left: 1, events: func(_ *Ledger, e *Endings) {
			e.Dead(0, 1, s, 2*s)
			e.Delivered(0, 2, 3*s, nil)
		}},
		{name: "retried, and gone", lost: 1, events: func(_ *Ledger, e *Endings) {
			e.Dead(0, 1, s, 2*s)
			e.Retrying(0)
		}},
		{name: "a retry without an answer, and gone", lost: 1, events: func(_ *Ledger, e *Endings) {
			e.Dead(0, 1, s, 2*s)
			e.unanswered(0, false)
		}},
		{name: "a drop without an answer", events: func(_ *Ledger, e *Endings) {
			e.Dead(0, 1, s, 2*s)
			e.unanswered(0, true)
		}},
		{name: "dropped", events: func(_ *Ledger, e *Endings) { e.ended(0, endedDropped, s) }},
		{name: "dropped, and delivered", back: 1, events: func(_ *Ledger, e *Endings) {
			e.ended(0, endedDropped, s)
			e.Delivered(0, 2, s, nil)
		}},
		{name: "dropped, and a dead letter", two: 1, left: 1, events: func(_ *Ledger, e *Endings) {
			e.ended(0, endedDropped, s)
			e.Dead(0, 1, s, 2*s)
		}},
		{name: "cancelled, and acked", two: 1, events: func(l *Ledger, e *Endings) {
			acked(l, 1)
			e.ended(0, endedCancelled, s)
		}},
		{name: "the checkpoint comes again", lost: 1, events: func(_ *Ledger, e *Endings) {
			e.Saved(0, 1)
			e.Delivered(0, 2, s, appendCheckpoint(0, 1))
		}},
		{name: "the checkpoint is gone", lost: 1, checkpoint: 1, events: func(_ *Ledger, e *Endings) {
			e.Saved(0, 1)
			e.Delivered(0, 2, s, nil)
		}},
		{name: "an old checkpoint", lost: 1, checkpoint: 1, events: func(_ *Ledger, e *Endings) {
			e.Saved(0, 2)
			e.Delivered(0, 3, s, appendCheckpoint(0, 1))
		}},
	} {
		var l Ledger
		l.Acknowledged(l.Reserve(1))
		c.events(&l, &l.Endings)
		lost := l.Verdict().Lost
		got := l.Endings.Verdict()
		if lost != c.lost || got.Back != c.back || got.TwoPlaces != c.two || got.Left != c.left || got.CheckpointsLost != c.checkpoint {
			t.Errorf("%s: lost %d, %+v", c.name, lost, got)
		}
		if got.Broken() != (c.back+c.two+c.checkpoint > 0) || got.Broken() != (len(got.Examples) > 0) {
			t.Errorf("%s: broken %v, %q", c.name, got.Broken(), got.Examples)
		}
	}
}
