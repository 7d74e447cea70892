package codec

// StepOutputFormat is the first format version in which a STEP record can have output.
const StepOutputFormat = 16

// StepOutputFieldBytes is what output adds to a STEP record besides its data.
const StepOutputFieldBytes = 5

// RowStepOutput is a StepOutputRow. It belongs to the preceding step, and needs StepOutputFormat.
const RowStepOutput RowKind = 155

// StepOutputRow says that the record of a step has output.
//
//wire:record
type StepOutputRow struct {
	Bytes uint32
}

// Bytes returns the length of the record's payload.
func (r *Step) Bytes() int {
	n := StepFieldBytes + len(r.Name) + len(r.Key) + len(r.Value)
	if r.hasOutput() {
		n += StepOutputFieldBytes + len(r.Output)
	}
	return n
}

func (r *Step) hasOutput() bool { return r.OutputState != 0 || len(r.Output) > 0 }

func (r *Step) appendOutput(dst []byte) []byte {
	if !r.hasOutput() {
		return dst
	}
	return appendBlob(append(dst, r.OutputState), r.Output)
}

// decodeOutput reads the rest of the payload.
func (r *Step) decodeOutput(f *fields) error {
	if r.OutputState, r.Output = 0, nil; len(f.b) == 0 {
		return f.end()
	}
	r.OutputState = f.u8()
	if r.Output = f.blob(); !r.hasOutput() {
		return ErrFields
	}
	return f.end()
}
