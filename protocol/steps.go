package protocol

import (
	"cmp"
	"fmt"
	"math"
	"unicode/utf8"
)

// The limits of steps.
const (
	MaxStepEntries    = 1000      // in one STEP, and rows in one answer to LIST_STEPS
	MaxStepValueBytes = 256 << 10 // one saved value or signal
	// MaxJobSteps and MaxJobStepBytes limit the steps of one job, and the bytes of their values and of its children's
	// results. A job that has reached either limit gets no new step. Its signals may use a tenth of each in addition.
	MaxJobSteps     = 10_000
	MaxJobStepBytes = 64 << 20
	MaxJobChildren  = 10_000                          // that one job may await
	MaxStepMs       = 100 * 365 * 24 * 60 * 60 * 1000 // a sleep or a time-out
)

// JobIsFull is the reason for rejecting a job that has reached MaxJobSteps or MaxJobStepBytes.
const JobIsFull = "the job has reached its limit of 10,000 steps or 64 MiB of saved values: save references to large " +
	"values, or continue in a new job"

// StepFlags describe the steps of a delivered job. The broker sets them only on a connection with FeatureSteps.
type StepFlags uint8

const (
	// JobHasSteps says that an earlier attempt has stored steps. Signals do not count.
	JobHasSteps StepFlags = 1 << 0
	// JobMayHaveSteps says that the broker admits steps for the job. Without it, a worker must postpone a job that needs
	// steps, because the cluster is being upgraded or the broker is near its limit on steps.
	JobMayHaveSteps StepFlags = 1 << 1
	// JobHasStepRecovery says that the connection has FeatureStepRecovery, and that the log's format can hold its steps.
	JobHasStepRecovery StepFlags = 1 << 2
	// JobNeedsStepRecovery says that the job has steps which a worker without FeatureStepRecovery would misread. Such a
	// worker gets neither this flag nor JobMayHaveSteps.
	JobNeedsStepRecovery StepFlags = 1 << 3

	knownStepFlags = JobHasSteps | JobMayHaveSteps | JobHasStepRecovery | JobNeedsStepRecovery
)

// StepKind says what a stored step is.
type StepKind uint8

const (
	StepRun    StepKind = 1 // the value or the failure of a function
	StepSleep  StepKind = 2 // a pause
	StepWait   StepKind = 3 // a wait for the signal that its key names, or else for that of its own name
	StepSend   StepKind = 4 // a child that is not awaited
	StepGather StepKind = 5 // a wait for children
	StepChild  StepKind = 6 // one child of the StepGather of the same name; its key tells it from the others
	StepSignal StepKind = 7 // a value from outside the job; its name is independent of the names of the other kinds
	StepRewind StepKind = 8 // an operator has retried the job from the step with this name
)

// StepState is the state of a stored step.
type StepState uint8

const (
	StepOpen      StepState = 1 // it waits for its time, its signal or its children; a child has not ended
	StepDone      StepState = 2
	StepFailed    StepState = 3 // the function, the child or some child of the step has failed; a retry can reopen it
	StepClosed    StepState = 4 // like StepFailed, but the job has made the failure final
	StepTimedOut  StepState = 5 // the time-out of the wait, or of the child's step, was saved first
	StepLost      StepState = 6 // its record is damaged, or the result of the child was discarded
	StepExpired   StepState = 7 // the job has finished, and retention has deleted the step's record
	StepCancelled StepState = 8 // the step was still open when the job finished
)

// StepOp says what an entry of STEP does. Every operation is safe to repeat, because an existing step wins.
type StepOp uint8

const (
	// SaveValue adds a StepRun with the value Data. Ms is how long its function has run.
	SaveValue StepOp = 1
	// StartSleep adds a StepSleep of Ms milliseconds, and makes it the step that the job awaits.
	StartSleep StepOp = 2
	// AwaitSignal adds a StepWait with a time-out of Ms milliseconds, or none if Ms is 0, and makes it the step that the
	// job awaits. If the time-out has passed and there is no signal, it saves the time-out. The wait takes the oldest unread
	// signal with the name Key, or with its own name if Key is empty. A Key needs JobHasStepRecovery.
	AwaitSignal StepOp = 3
	// SendChild adds a StepSend, and stores the encoded message Data in Topic. With FeatureStepRecovery, Ms is a Priority
	// that replaces the normal one, unless the message has an order key or the topic has no priorities.
	SendChild StepOp = 4
	// BeginGather adds a StepGather with a time-out of Ms milliseconds, or none if Ms is 0.
	BeginGather StepOp = 5
	// AddChild adds the StepChild Key to the StepGather Name, and stores its message as SendChild does.
	AddChild StepOp = 6
	// AwaitChildren makes a StepGather the step that the job awaits. If the time-out has passed and a child is open, it
	// saves the time-out, and the broker cancels the remaining children.
	AwaitChildren StepOp = 7
	// CloseChild makes the failure of the child Key final, with Data as its reason, and cancels the child if it is dead.
	// It does nothing if the child is open or done.
	CloseChild StepOp = 8
)

// These operations need JobHasStepRecovery.
const (
	// SaveFailure adds a StepRun in the state StepClosed. Data is the text of its error, Key the name of the error's type,
	// and Ms how long its function has run.
	SaveFailure StepOp = 9
	// NoteFailure is like SaveFailure, but only tells operators about a failure that is not final. The step has the state
	// StepFailed, and the job's holder does not see it. A later step with its name, or a retry of the dead job, removes it.
	NoteFailure StepOp = 10
	// AwaitSignalKeepOpen is like AwaitSignal, but the job accepts the signal after the time-out too, for a later wait.
	AwaitSignalKeepOpen StepOp = 11
	// MarkUncaught says that the job has not handled the failure, the time-out or the mistyped signal of a stored step. A
	// retry of the dead job then undoes the failure or the time-out, and a signal for the dead job replaces the mistyped
	// one. A new step or a retry removes the mark.
	MarkUncaught StepOp = 12
	// RestoreFailures raises the job's count of failures to Ms, so that steps which were added after the failure of the step
	// Name do not give that step new retries.
	RestoreFailures StepOp = 13
)

// A broker refuses these operations with UNSUPPORTED until its log has format version 16.
const (
	// ScheduleRetry follows NoteFailure. It stores the one byte of Data as the number of the step's failed tries, and makes the
	// job await the next try. That is due after Ms, or after the group's back-off if Ms is 0. If the lease then ends with a
	// failure, that failure does not count for the job, which is retrying until it can continue.
	ScheduleRetry StepOp = 14
	// AwaitOnly makes a stored sleep, wait, gather or retry the only step that the job awaits.
	AwaitOnly StepOp = 15
	// AwaitAlso adds such a step to those that the job awaits.
	AwaitAlso StepOp = 16
)

// CountedFailures returns how many of a job's failures count for its limits, if some were failed tries of its steps. A
// count that has saturated counts in full, so that it still reaches every limit.
func CountedFailures(all, excused uint8) int {
	if all == math.MaxUint8 {
		return int(all)
	}
	return max(int(all)-int(excused), 0)
}

// AddsStep reports whether the operation can add a step that counts as progress of the job.
func (op StepOp) AddsStep() bool {
	return op <= AddChild || op == SaveFailure || op == AwaitSignalKeepOpen
}

func (op StepOp) takesKey() bool {
	switch op {
	case AwaitSignal, AddChild, CloseChild, SaveFailure, NoteFailure, AwaitSignalKeepOpen:
		return true
	}
	return false
}

// StepRequest changes the steps of a leased job. The broker decides the entries in order. If it refuses one, it refuses
// the request, and the earlier entries stay in effect.
//
//wire:layout "STEP request" Session Entries:max=MaxStepEntries Receipt Outputs:max=MaxStepEntries,placeholder
//wire:layout InheritedKeys:max=MaxStepEntries,optional
type StepRequest struct {
	Session uint64
	Entries []StepEntry // 1 to MaxStepEntries
	Receipt []byte
	Outputs []StepOutput // none, or one for each entry; needs version 3
	// InheritedKeys is empty, or has for each entry the job's order key if a child may inherit it, and otherwise "". It
	// needs version 3.
	InheritedKeys []string
}

// StepEntry is one operation on a step. StepOp says which fields it uses.
//
//wire:layout Op Ms Name Key Topic:name Data:long
type StepEntry struct {
	Op    StepOp
	Ms    uint64
	Name  string // 1 to MaxFieldBytes bytes
	Key   string
	Topic string
	Data  []byte
}

// StepAnswer has one result for each entry of a StepRequest.
//
//wire:layout "STEP answer" Full Results:max=MaxStepEntries
type StepAnswer struct {
	Full    bool // the job has reached MaxJobSteps or MaxJobStepBytes
	Results []StepResult
}

// StepResult is the state of a step after an entry. LIST_STEPS returns its value.
//
//wire:layout snake_case State Added MessageID
type StepResult struct {
	State     StepState
	Added     bool     // the entry has added the step; if not, its Data was ignored
	MessageID [16]byte // of the child of a StepSend or StepChild
}

// Validate checks every entry, and the size of the batch.
func (m *StepRequest) Validate() error {
	total := 0
	for i := range m.Entries {
		if err := m.Entries[i].Validate(); err != nil {
			return err
		}
		total += len(m.Entries[i].Data)
	}
	if len(m.Entries) > MaxStepEntries {
		return checkEntries(len(m.Entries), MaxStepEntries)
	}
	return cmp.Or(checkBatchData(len(m.Entries), total), m.validateOutputs(), m.validateInheritedKeys())
}

func (m *StepRequest) validateInheritedKeys() error {
	if n := len(m.InheritedKeys); n != 0 && n != len(m.Entries) {
		return invalid(0, "a request with %d entries has %d inherited keys", len(m.Entries), n)
	}
	for i, key := range m.InheritedKeys {
		if x := &m.Entries[i]; key != "" && x.Op != SendChild && x.Op != AddChild {
			return invalid(0, "step %q has an inherited key, but the operation %d sends no child", x.Name, x.Op)
		}
	}
	return nil
}

// Version3Bytes returns the length of the end of the body that needs version 3 of the protocol.
func (m *StepRequest) Version3Bytes() int {
	const countBytes = 4
	if len(m.InheritedKeys) == 0 {
		return m.OutputsBytes()
	}
	n := max(m.OutputsBytes(), countBytes) + countBytes
	for _, key := range m.InheritedKeys {
		n += 1 + len(key)
	}
	return n
}

// Validate checks the operation, the name and the limits of an entry. It does not check the message of a child.
func (m *StepEntry) Validate() error {
	if err := CheckStepName(m.Name); err != nil {
		return err
	}
	switch {
	case m.Op < SaveValue || m.Op > AwaitAlso:
		return invalid(uint64(AwaitAlso), "step %q has the unknown operation %d", m.Name, m.Op)
	case len(m.Key) > MaxFieldBytes:
		return invalid(MaxFieldBytes, "a key of step %q has %d bytes, but the limit is %d", m.Name, len(m.Key), MaxFieldBytes)
	case m.Key != "" && !m.Op.takesKey():
		return invalid(0, "step %q has a key, but the operation %d takes none", m.Name, m.Op)
	case (m.Op == AwaitSignal || m.Op == AwaitSignalKeepOpen) && !utf8.ValidString(m.Key):
		return CheckStepName(m.Key)
	case m.Ms > MaxStepMs:
		return invalid(MaxStepMs, "the time of step %q is more than 100 years", m.Name)
	case m.Op == ScheduleRetry && (len(m.Data) != 1 || m.Data[0] == 0):
		return invalid(0, "the retry of step %q needs one byte of data with the number of its failed tries", m.Name)
	case m.Op == SendChild || m.Op == AddChild:
		return CheckName("topic", m.Topic)
	case m.Op == CloseChild && len(m.Data) > MaxFieldBytes:
		return invalid(MaxFieldBytes, "the reason in step %q has %d bytes, but the limit is %d", m.Name, len(m.Data), MaxFieldBytes)
	}
	return checkStepValue(m.Name, m.Data)
}

// CheckStepName returns an error unless name is valid for a step or a signal: UTF-8 of 1 to MaxFieldBytes bytes.
func CheckStepName(name string) error {
	if name == "" || len(name) > MaxFieldBytes || !utf8.ValidString(name) {
		return invalid(MaxFieldBytes, "the name of a step or signal must be UTF-8 of 1 to %d bytes", MaxFieldBytes)
	}
	return nil
}

func checkStepValue(name string, value []byte) error {
	if len(value) <= MaxStepValueBytes {
		return nil
	}
	return &RequestError{Status: TooLarge, Detail: MaxStepValueBytes, Message: fmt.Sprintf(
		"the value of %q has %d bytes, but the limit is %d: store it elsewhere and save its name", name, len(value), MaxStepValueBytes)}
}

var (
	stepKindNames  = [...]string{"unknown", "run", "sleep", "wait", "send", "gather", "child", "signal", "rewind"}
	stepStateNames = [...]string{"unknown", "open", "done", "failed", "closed", "timed_out", "lost", "expired", "cancelled"}
)

// String returns the name of the kind in lower case, such as "sleep".
func (k StepKind) String() string { return nameAt(stepKindNames[:], int(k)) }

// String returns the name of the state in lower case, such as "timed_out".
func (s StepState) String() string { return nameAt(stepStateNames[:], int(s)) }

// nameAt returns names[i], or the first name if there is no such element.
func nameAt(names []string, i int) string {
	if i >= len(names) {
		i = 0
	}
	return names[i]
}
