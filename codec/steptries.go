package codec

// These rows need format version 16.
const (
	RowJobTries  RowKind = 153 // belongs to the preceding RowStepJob
	RowStepTries RowKind = 156 // belongs to the preceding step
)

// JobTriesRow completes a job of which a step has been retried.
//
//wire:record
type JobTriesRow struct {
	Token   uint64 // of the latest lease under which the job has awaited a retry
	Excused uint8  // how many of the job's failures were failed tries of its steps
}

// StepTriesRow completes a step that has failed tries, or that its job awaits through the operations of format version 16.
//
//wire:record
type StepTriesRow struct {
	Failures uint8
	Awaited  bool
}
