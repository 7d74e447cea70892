package clienthook

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// StepChange is one operation on the steps of a job. protocol.StepOp says which fields it uses. Message is
// client.Message.
type StepChange[Message any] struct {
	Op        protocol.StepOp
	Name, Key string
	Duration  time.Duration // rounded up to milliseconds
	Value     []byte
	Child     *Message // without a delay, a unique key or a queue
	// InheritPriority gives Child the job's priority instead of the normal one, unless it has an order key or its topic has
	// no priorities.
	InheritPriority bool
	// InheritOrderKey gives Child, which has no order key, that of the job, if it is in the job's topic and the group
	// is fair or limits its keys, but is not ordered.
	InheritOrderKey bool
	Output          protocol.StepOutput // package client sets it for protocol.SaveValue
}

// Emitter says which step has emitted some output. It is zero for the code outside steps.
type Emitter struct {
	Step       string
	Candidates []string // the running functions, if it is unknown whether one of them is the emitter
}

// StepTries completes the list of steps that the holder of a job gets.
type StepTries struct {
	// AreCounted says that the broker counts the tries of each step, and lets a job await several steps. It is false
	// before a cluster's upgrade to 0.13 is complete.
	AreCounted bool
	Excused    int // how many of the job's failures were failed tries of its steps
}

// StepSupport holds what a pop has said about the steps of a job.
type StepSupport struct {
	// Admitted says that the broker admits steps for the job.
	Admitted bool
	// NeedsRecovery says that the job has a saved failure or a wait for a repeated signal, or was retried from a step. Code
	// that does not know those must not run it.
	NeedsRecovery bool
	// Restarts says that the attempt should end after it has saved a value. Only tasktest sets it.
	Restarts bool
}

// ReportTarget identifies a lease in the memory of one run of the broker. A report on running steps is lost when it changes.
type ReportTarget struct {
	Session, Token uint64
	BrokerEpoch    uint32
}
