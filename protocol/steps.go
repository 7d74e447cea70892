package protocol

import (
	"fmt"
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
)

// StepKind says what a stored step is.
type StepKind uint8

const (
	StepRun    StepKind = 1 // the saved value of a function
	StepSleep  StepKind = 2 // a pause
	StepWait   StepKind = 3 // a wait for the signal of the same name
	StepSend   StepKind = 4 // a child that is not awaited
	StepGather StepKind = 5 // a wait for children
	StepChild  StepKind = 6 // one child of the StepGather of the same name; its key tells it from the others
	StepSignal StepKind = 7 // a value from outside the job; its name is independent of the names of the other kinds
)

// StepState is the state of a stored step.
type StepState uint8

const (
	StepOpen     StepState = 1 // it waits for its time, its signal or its children; a child has not ended
	StepDone     StepState = 2
	StepFailed   StepState = 3 // the child has ended without an ack, or some child of the step has; a retry can reopen it
	StepClosed   StepState = 4 // like StepFailed, but the parent has made the failure final
	StepTimedOut StepState = 5 // the time-out of the wait, or of the child's step, was saved first
	StepLost     StepState = 6 // its record is damaged, or the result of the child was discarded
)

// StepOp says what an entry of STEP does. Every operation is safe to repeat, because an existing step wins.
type StepOp uint8

const (
	// SaveValue adds a StepRun with the value Data. Ms is how long its function has run.
	SaveValue StepOp = 1
	// StartSleep adds a StepSleep of Ms milliseconds, and makes it the step that the job awaits.
	StartSleep StepOp = 2
	// AwaitSignal adds a StepWait with a time-out of Ms milliseconds, or none if Ms is 0, and makes it the step that the
	// job awaits. If the time-out has passed and there is no signal, it saves the time-out.
	AwaitSignal StepOp = 3
	// SendChild adds a StepSend, and stores the encoded message Data in Topic.
	SendChild StepOp = 4
	// BeginGather adds a StepGather with a time-out of Ms milliseconds, or none if Ms is 0.
	BeginGather StepOp = 5
	// AddChild adds the StepChild Key to the StepGather Name, and stores the encoded message Data in Topic.
	AddChild StepOp = 6
	// AwaitChildren makes a StepGather the step that the job awaits. If the time-out has passed and a child is open, it
	// saves the time-out, and the broker cancels the remaining children.
	AwaitChildren StepOp = 7
	// CloseChild makes the failure of the child Key final, with Data as its reason, and cancels the child if it is dead.
	// It does nothing if the child is open or done.
	CloseChild StepOp = 8
)

// StepRequest changes the steps of a leased job. The broker decides the entries in order. If it refuses one, it refuses
// the request, and the earlier entries stay in effect.
//
//wire:layout "STEP request" Session Entries:max=MaxStepEntries Receipt
type StepRequest struct {
	Session uint64
	Entries []StepEntry // 1 to MaxStepEntries
	Receipt []byte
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
	return checkBatchData(len(m.Entries), total)
}

// Validate checks the operation, the name and the limits of an entry. It does not check the message of a child.
func (m *StepEntry) Validate() error {
	if err := CheckStepName(m.Name); err != nil {
		return err
	}
	switch {
	case m.Op < SaveValue || m.Op > CloseChild:
		return invalid(uint64(CloseChild), "step %q has the unknown operation %d", m.Name, m.Op)
	case len(m.Key) > MaxFieldBytes:
		return invalid(MaxFieldBytes, "a key of step %q has %d bytes, but the limit is %d", m.Name, len(m.Key), MaxFieldBytes)
	case m.Key != "" && m.Op != AddChild && m.Op != CloseChild:
		return invalid(0, "step %q has a key, but only an awaited child can have one", m.Name)
	case m.Ms > MaxStepMs:
		return invalid(MaxStepMs, "the time of step %q is more than 100 years", m.Name)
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
	stepKindNames  = [...]string{"unknown", "run", "sleep", "wait", "send", "gather", "child", "signal"}
	stepStateNames = [...]string{"unknown", "open", "done", "failed", "closed", "timed_out", "lost"}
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
