package history

import "github.com/leasemq/leasemq/codec"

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

// readOutcome sets the value of step from the record that has acked or closed its child, or from a copy of that record.
func (r *Reader) readOutcome(position uint64, step *codec.Step) error {
	h, payload, err := r.readWithValue(position)
	if err != nil {
		return err
	}
	if h.Type == codec.TypeStep {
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
