package history

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// Step reads a step, and returns it as a copy of its records. position is that of its STEP record. result is that of
// the record with the result or the reason of its child, or 0. If only that second record is lost, Step still returns
// the first, with a FromResult of 0 and the error. Records are restored from other nodes as by Result.
func (r *Reader) Step(position, result uint64) (step codec.Step, err error) {
	if err := r.restoring(position, func(uint64) error { return r.readStep(position, &step) }); err != nil {
		return codec.Step{}, err
	}
	step.Op, step.Token, step.From, step.FromResult = codec.StepCopy, 0, position, 0
	if result != 0 && result != position {
		step.ResultKind, step.Value = codec.ResultNone, nil
		err = r.restoring(result, func(uint64) error { return r.readOutcome(result, &step) })
	}
	if err == nil {
		step.FromResult = result
	}
	return step, err
}

func (r *Reader) readStep(position uint64, step *codec.Step) error {
	h, payload, err := r.readWithValue(position)
	if err == nil && h.Type != codec.TypeStep {
		err = codec.ErrNoRecord
	}
	if err != nil {
		return err
	}
	return step.Decode(payload)
}

// readOutcome sets the value of step from the record that has acked or closed its child, from a copy of that record, or
// from that of the child's last attempt.
func (r *Reader) readOutcome(position uint64, step *codec.Step) error {
	h, payload, err := r.readWithValue(position)
	if err != nil {
		return err
	}
	switch h.Type {
	case codec.TypeAttempts, codec.TypeTracedAttempts, codec.TypeHistory, codec.TypeTracedHistory:
		step.Value, err = r.lastError(position)
		return err
	case codec.TypeStep:
		var outcome codec.Step
		err = outcome.Decode(payload)
		step.ResultKind, step.Value = outcome.ResultKind, outcome.Value
		return err
	}
	var ack codec.ResultCopy
	err = decodeResult(&h, payload, &ack)
	step.ResultKind, step.Value = ack.Kind, ack.Data
	return err
}

// lastError returns the error of the newest attempt in the record at position.
func (r *Reader) lastError(position uint64) ([]byte, error) {
	switch err := r.read(position); {
	case err != nil:
		return nil, err
	case !r.hasHistory():
		return slices.Clone(r.attempts.Error), nil
	case len(r.history.Attempts) > 0:
		return slices.Clone(r.history.Attempts[0].Error), nil
	}
	return nil, nil
}
