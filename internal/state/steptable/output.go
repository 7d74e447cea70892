package steptable

import (
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// The record of a saved function can hold its live output. The table knows only its length, which counts apart from that
// of the values.

var outputRowBytes = codec.RowBytes(&codec.StepOutputRow{}) + codec.RowBlockBytes

// OutputBytes returns how much output the steps of a job hold.
func (t *Table) OutputBytes(p codec.JobPlace) int {
	if i := t.findJob(p); i != 0 {
		return int(t.jobs.Rows.At(i).outputBytes)
	}
	return 0
}

// countOutput is the part of countStep that concerns the output of s.
func (t *Table) countOutput(s *step, n int) {
	if s.outputBytes > 0 {
		bytes := n * int(s.outputBytes)
		t.jobs.Rows.Mut(s.job).outputBytes += uint32(bytes)
		t.logBytes += int64(bytes)
		t.numOutputs += n
	}
}

func (l *Loader) output(b []byte) error {
	var r codec.StepOutputRow
	if err := r.Decode(b); err != nil {
		return err
	}
	if l.job == 0 || l.t.jobs.Rows.At(l.job).last == 0 {
		return errors.New("the output of a step follows no step")
	}
	s := l.t.steps.Rows.Mut(l.t.jobs.Rows.At(l.job).last)
	if s.kind != protocol.StepRun || s.outputBytes != 0 || r.Bytes == 0 {
		return errors.New("the output of a step is empty, is a duplicate or follows no function")
	}
	s.outputBytes = r.Bytes
	l.t.countOutput(s, 1)
	return nil
}
