package codec

// These rows need format version 16.
const (
	RowJobTries  RowKind = 153 // belongs to the preceding RowStepJob
	RowStepTries RowKind = 156 // belongs to the preceding step
)

// JobTriesRow completes a job of which a step has been retried.
type JobTriesRow struct {
	Token   uint64 // of the latest lease under which the job has awaited a retry
	Excused uint8  // how many of the job's failures were failed tries of its steps
}

// Append appends the row to dst.
func (r *JobTriesRow) Append(dst []byte) []byte {
	return append(le.AppendUint64(dst, r.Token), r.Excused)
}

// Decode reads a row. It returns ErrFields if the row is malformed.
func (r *JobTriesRow) Decode(b []byte) error {
	f := fields{b: b}
	*r = JobTriesRow{f.u64(), f.u8()}
	return f.end()
}

// StepTriesRow completes a step that has failed tries, or that its job awaits through the operations of format version 16.
type StepTriesRow struct {
	Failures uint8
	Awaited  bool
}

// Append appends the row to dst.
func (r *StepTriesRow) Append(dst []byte) []byte { return append(dst, r.Failures, boolByte(r.Awaited)) }

// Decode reads a row. It returns ErrFields if the row is malformed.
func (r *StepTriesRow) Decode(b []byte) error {
	f := fields{b: b}
	*r = StepTriesRow{f.u8(), f.bool()}
	return f.end()
}
