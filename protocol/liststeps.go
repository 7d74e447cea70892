package protocol

import "cmp"

// ListStepsRequest asks for a page of the steps of a job, in the order in which they were stored.
//
//wire:layout "LIST_STEPS request" snake_case Group:name Topic:name Queue Offset From MaxValueBytes Name Receipt
//wire:layout Forgotten:placeholder WithTries:optional
type ListStepsRequest struct {
	Group  string
	Topic  string
	Queue  uint16
	Offset uint64
	From   uint32 // ListStepsAnswer.Next of the previous page; 0 for the first
	// MaxValueBytes cuts each value to that length. MaxStepValueBytes returns all values whole.
	MaxValueBytes uint32
	Name          string // only the step with this name, its children and the signals of that name; empty: all
	// Receipt, if not empty, has the request refused unless it is that of the job's current lease.
	Receipt []byte
	// Forgotten selects instead what a retry from the step Name would forget. It needs FeatureStepRecovery.
	Forgotten bool
	// WithTries asks for ListStepsAnswer.Tries, and for the failures that are not final even with a Receipt. It needs version 3.
	// A request with a Receipt is refused without it if the job awaits several steps. With a Receipt, it also asks for
	// ListStepsAnswer.Outputs, which the holder must emit again.
	WithTries bool
}

// WithTriesBytes returns the length of the encoded request's end that exists only because of WithTries.
func (m *ListStepsRequest) WithTriesBytes() int {
	switch {
	case !m.WithTries:
		return 0
	case m.Forgotten:
		return 1
	}
	return 2
}

// ListStepsAnswer is a page of steps. A job that has finished has none, except with FeatureStepRecovery.
//
//wire:layout "LIST_STEPS answer" Full Bytes Next Rows:max=MaxStepEntries Details:max=MaxStepEntries,optional
//wire:layout Finished:placeholder Tries:max=MaxStepEntries,optional Excused:placeholder
//wire:layout Outputs:max=MaxStepEntries,optional
type ListStepsAnswer struct {
	Full  bool   // as in StepAnswer
	Bytes uint64 // what counts for MaxJobStepBytes
	Next  uint32 // where the next page begins; 0 after the last
	Rows  []StepRow

	Details  []StepDetail // one for each row; only with FeatureStepRecovery
	Finished bool         // the job has finished; only after Details

	Tries   []StepTries // one for each row; only for WithTries, and once the log has format version 16
	Excused uint8       // how many of the job's failures were failed tries of its steps; only after Tries

	Outputs []StepOutput // one for each row; only with Tries, for a request with a Receipt
}

// StepTries completes a StepRow. It is zero unless ScheduleRetry has counted the failure of that step.
//
//wire:layout Failures RetryInMs
type StepTries struct {
	Failures  uint8  // its failed tries
	RetryInMs uint64 // the time until its next try; 0 if that is due
}

// StepDetail completes a StepRow.
//
//wire:layout EndedMs Uncaught KeepOpen Unread
type StepDetail struct {
	EndedMs  uint64 // when the step ended, in ms since 1970; 0 if it is open, or if the time is unknown
	Uncaught bool   // the step has the mark of MarkUncaught
	KeepOpen bool   // the wait was added by AwaitSignalKeepOpen
	Unread   bool   // no wait has taken the signal
}

// StepRow describes one step. If its record is damaged, it has the state StepLost and no name.
//
//wire:layout snake_case Kind State Awaited Name Key AddedMs Ms LeftMs MessageID Topic:name Queue Offset Ending HasValue
//wire:layout ValueBytes Value:long
type StepRow struct {
	Kind    StepKind
	State   StepState
	Awaited bool // it is among the steps that the job has last waited for
	Name    string
	Key     string // StepEntry.Key or SignalRequest.Key
	AddedMs uint64 // when it was stored, in ms since 1970
	// Ms is the StepEntry.Ms that added the step. For a child that is done, it is the time until its ack.
	Ms     uint64
	LeftMs uint64 // while it is open: the time until its sleep ends or its time-out passes; 0 if there is none

	// These fields describe the message of a StepSend or StepChild. Topic is empty if that topic was deleted.
	MessageID [16]byte
	Topic     string
	Queue     uint16
	Offset    uint64
	Ending    Ending // of a StepChild that is neither open nor timed out

	// HasValue says that Value is the value of a StepRun or StepSignal, or the result of a child. With
	// FeatureStepRecovery, a StepWait has the value of its signal. For a failure and for a lost step, Value is the reason as text.
	HasValue   bool
	ValueBytes uint32 // the length of the whole value
	Value      []byte
}

// Validate checks the names.
func (m *ListStepsRequest) Validate() error {
	if m.Name != "" || m.Forgotten {
		if err := CheckStepName(m.Name); err != nil {
			return err
		}
	}
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic))
}
