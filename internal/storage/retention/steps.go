package retention

import (
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
)

// This file copies the steps of unfinished jobs out of a segment that is being deleted. A step that cannot be copied
// keeps its old position, from which its readers can tell that it is lost.

// stepsPerWrite and stepBytesPerWrite bound the copies that one hold of the journal lock appends.
const stepsPerWrite, stepBytesPerWrite = 256, 256 << 10

// eachStep calls visit, without the lock, with the steps that have a record in the log range [first, end), until visit
// returns false.
func (r *Retention) eachStep(first, end uint64, visit func([]steptable.Records) bool) (all bool) {
	for from, more := uint32(0), true; more; more = from != 0 {
		var list []steptable.Records
		r.Hold(func(tx *journal.Tx) { list, from = tx.State.Steps.Between(first, end, from, measureBatch) })
		if !visit(list) {
			return false
		}
	}
	return true
}

// stepBytes estimates the size of copies of the steps in the log range [first, end).
func (r *Retention) stepBytes(first, end uint64) (bytes int64) {
	r.eachStep(first, end, func(list []steptable.Records) bool {
		for i := range list {
			bytes += int64(list[i].Bytes)
		}
		return true
	})
	return bytes
}

// moveSteps copies the segment's steps forward. It returns false if the segment must stay for now.
func (s *segment) moveSteps() (ok bool, err error) {
	r := s.r
	bytes, smallBytes := r.stepBytes(s.first, s.end), r.log.Recovery().SegmentBytes/CopyShare
	if bytes == 0 {
		return true, nil
	}
	if !s.sparse && bytes > smallBytes {
		switch worth, err := s.worthCopying(); {
		case err != nil:
			return false, err
		case !worth && s.force:
			r.Logger.Error("the log is over its hard limit, so saved steps are deleted and their jobs will be rejected", "bytes", bytes)
			return true, nil
		case !worth:
			s.holdForNeeded()
			return false, nil
		}
	}
	reader := history.Reader{Log: r.log, ReadAt: r.messages.ReadLog}
	return r.eachStep(s.first, s.end, func(list []steptable.Records) bool {
		for ok = true; ok && len(list) > 0; {
			list, ok = s.moveSomeSteps(&reader, list)
		}
		return ok
	}), nil
}

// moveSomeSteps copies the first steps of list, and returns the others. ok is false if the pass must end.
func (s *segment) moveSomeSteps(reader *history.Reader, list []steptable.Records) (rest []steptable.Records, ok bool) {
	var copies []codec.Step
	bytes := 0
	for ; len(list) > 0 && len(copies) < stepsPerWrite && bytes < stepBytesPerWrite; list = list[1:] {
		step, err := reader.Step(list[0].Position, list[0].Result)
		switch {
		case errors.Is(err, mmaplog.ErrClosed), errors.Is(err, mmaplog.ErrRestorePending):
			s.holdForRead(s.r.messages.Later(err, "position", list[0].Position))
			return nil, false
		case err != nil && !errors.Is(err, mmaplog.ErrRemoved):
			s.r.Logger.Error("a saved step is damaged and cannot be kept", "position", list[0].Position, "error", err)
		}
		if step.From != 0 {
			copies = append(copies, step)
			bytes += codec.Padded(codec.HeaderBytes + codec.StepFieldBytes + len(step.Name) + len(step.Key) + len(step.Value))
		}
	}
	return list, s.ifCurrent(func(tx *journal.Tx) bool {
		return s.writeCopy(tx, bytes+maxSmallBytes, func(tx *journal.Tx) {
			for i := range copies {
				if now, ok := tx.State.Steps.RecordsOf(copies[i].Job, copies[i].Hash); ok && now.Position == copies[i].From {
					tx.Append(&copies[i])
				}
			}
		})
	})
}
