// Package repair defines the advice with which a worker ends the error of a job that is dead after a failed step.
//
// The broker stores only the text of an error, so the console and the workers of parent jobs read the advice from that text.
// These phrases are therefore stored data, and must not change.
package repair

import "strings"

// The phrases of advice.
const (
	Retry       = "resume the job with dlq retry"
	FromStep    = "resume the job with " + FromStepCommand
	SignalAgain = "send the signal again, and " + Retry
	ChildFirst  = "repair the child " // the child's id follows

	// FromStepCommand is the part that all advice to retry from a step has, also that of the Python package.
	FromStepCommand = "dlq retry --from-step"
)

// Advice is what the error of a dead job advises. The zero value means that it has no advice.
type Advice struct {
	Retry bool // it is set together with each of the others

	FromStep, SignalAgain, ChildFirst bool
}

// Read returns the advice in the stored error of a dead job.
func Read(storedError string) Advice {
	has := func(phrase string) bool { return strings.Contains(storedError, phrase) }
	a := Advice{FromStep: has(FromStepCommand), SignalAgain: has(SignalAgain), ChildFirst: has(ChildFirst)}
	a.Retry = has(Retry) || a.NeedsMoreThanRetry()
	return a
}

// NeedsMoreThanRetry reports whether a plain retry would not repair the job.
func (a Advice) NeedsMoreThanRetry() bool { return a.FromStep || a.SignalAgain || a.ChildFirst }
