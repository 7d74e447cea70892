package protocol

// StepOutputState says how much of the live output of a step's function is stored with its value.
type StepOutputState uint8

const (
	// StepOutputUnknown is the state of a step that a worker or a broker of 0.12 has saved, and of every other kind of step.
	StepOutputUnknown StepOutputState = 0
	StepOutputWhole   StepOutputState = 1 // all of it, which may be nothing
	StepOutputPartial StepOutputState = 2 // some of it is missing
)

// StepOutput is the live output of a step's function, which a replay emits again. The stored output of a job's steps has
// at most MaxOutputBytes, and does not count for MaxJobStepBytes.
//
//wire:layout State Data:long
type StepOutput struct {
	State StepOutputState
	Data  []byte
}

// OutputsBytes returns the length of the encoded request's end that holds Outputs.
func (m *StepRequest) OutputsBytes() int {
	if len(m.Outputs) == 0 {
		return 0
	}
	const countBytes, fieldBytes = 4, 5
	n := countBytes
	for i := range m.Outputs {
		n += fieldBytes + len(m.Outputs[i].Data)
	}
	return n
}

func (m *StepRequest) validateOutputs() error {
	if len(m.Outputs) != 0 && len(m.Outputs) != len(m.Entries) {
		return invalid(0, "the request has %d entries, but %d outputs", len(m.Entries), len(m.Outputs))
	}
	for i := range m.Outputs {
		x, entry := &m.Outputs[i], &m.Entries[i]
		switch isUnknown := x.State == StepOutputUnknown; {
		case x.State > StepOutputPartial, isUnknown && len(x.Data) > 0:
			return invalid(uint64(StepOutputPartial), "the output of step %q has the invalid state %d", entry.Name, x.State)
		case !isUnknown && entry.Op != SaveValue:
			return invalid(0, "step %q has output, but the operation %d takes none", entry.Name, entry.Op)
		}
	}
	return nil
}
