package retention

import (
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
	"github.com/leasemq/leasemq/mmaplog"
)

// This file copies the steps of unfinished jobs out of a segment that is being deleted. A step that cannot be copied
// keeps its old position, from which its readers can tell that it is lost.

// stepsPerWrite and stepBytesPerWrite bound the copies that one hold of the journal lock appends.
const stepsPerWrite, stepBytesPerWrite = 256, 256 << 10

// eachStep calls visit, without the lock, with the steps that have a record in s, until visit fails.
func (r *Retention) eachStep(s segment, visit func([]steptable.Records) error) error {
	for from, more := uint32(0), true; more; more = from != 0 {
		var list []steptable.Records
		r.Hold(func(tx *journal.Tx) { list, from = tx.State.Steps.Between(s.first, s.end, from, measureBatch) })
		if err := visit(list); err != nil {
			return err
		}
	}
	return nil
}

// stepBytes estimates the size of copies of the steps in s.
func (r *Retention) stepBytes(s segment) (bytes int64) {
	_ = r.eachStep(s, func(list []steptable.Records) error {
		for i := range list {
			bytes += int64(list[i].Bytes)
		}
		return nil
	})
	return bytes
}

// moveSteps copies the segment's steps forward.
func (d *deletion) moveSteps() error {
	r := d.r
	if !d.plan.Keeps.Has(plan.Steps) {
		r.Logger.Error("the log is over its hard limit, so saved steps are deleted and their jobs will be rejected",
			"bytes", r.stepBytes(d.segment))
		return nil
	}
	reader := history.Reader{Log: r.log, ReadAt: r.messages.ReadLog}
	return r.eachStep(d.segment, func(list []steptable.Records) (err error) {
		for err == nil && len(list) > 0 {
			list, err = d.moveSomeSteps(&reader, list)
		}
		return err
	})
}

// moveSomeSteps copies the first steps of list, and returns the others.
func (c *copier) moveSomeSteps(reader *history.Reader, list []steptable.Records) (rest []steptable.Records, err error) {
	var copies []codec.Step
	bytes := 0
	for ; len(list) > 0 && len(copies) < stepsPerWrite && bytes < stepBytesPerWrite; list = list[1:] {
		step, err := reader.Step(list[0].Position, list[0].Result)
		switch {
		case errors.Is(err, mmaplog.ErrClosed), errors.Is(err, mmaplog.ErrRestorePending):
			return nil, readLater(c.r.messages.Later(err, "position", list[0].Position))
		case err != nil && !errors.Is(err, mmaplog.ErrRemoved):
			c.r.Logger.Error("a saved step is damaged and cannot be kept", "position", list[0].Position, "error", err)
		}
		if step.From != 0 {
			copies = append(copies, step)
			bytes += codec.Padded(codec.HeaderBytes + step.Bytes())
		}
	}
	return list, c.ifCurrent(func(tx *journal.Tx) error {
		return c.writeCopy(tx, bytes+maxSmallBytes, func(tx *journal.Tx) {
			for i := range copies {
				if now, ok := tx.State.Steps.RecordsOf(copies[i].Job, copies[i].Hash); ok && now.Position == copies[i].From {
					tx.Append(&copies[i])
				}
			}
		})
	})
}
