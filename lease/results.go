package lease

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// This file connects the table with outcomes.Results.

// Result applies the RESULT record at a log position, which acks a message and stores its result.
func (t *Table) Result(r *codec.Result, position uint64, stampMs int64) {
	violations := t.violations
	run := [1]codec.SettleRun{{Queue: r.Queue, Lost: r.Lost, Count: 1, Offset: r.Offset, Token: r.Token}}
	t.Settle(&codec.Settle{Sub: r.Sub, Session: r.Session, Runs: run[:]}, stampMs)
	if t.violations != violations {
		return
	}
	slot, _ := t.Subs.SlotOf(r.Sub)
	t.Results.Add(slot, &codec.KeptResult{
		ID: r.ID, Queue: r.Queue, Kind: r.Kind, Offset: r.Offset, Position: position, SinceMs: stampMs,
	})
}

// results writes the results of a subscription.
func (w *rowWriter) results(slot uint32) {
	for row := range w.v.results.Rows(slot) {
		if !w.row(codec.RowResults, row.Append(w.buf)) {
			return
		}
	}
}

// results loads a row of results of the current subscription.
func (l *Loader) results(b []byte) error {
	var row codec.ResultsRow
	if err := row.Decode(b); err != nil {
		return err
	}
	for i := range row.Results {
		x := &row.Results[i]
		if l.sub == 0 || int(x.Queue) >= len(l.t.queues[l.sub]) || !l.t.Results.Load(l.sub, x) {
			return fmt.Errorf("the result of message %s is a duplicate or belongs to an unknown queue", x.ID)
		}
	}
	return nil
}
