package step

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/work/attempt"
)

var (
	// ErrSuspended is the error of a step that must wait. Return it, wrapped or not. It is client.ErrSuspended.
	ErrSuspended = client.ErrSuspended
	// ErrTimeout is matched by the *FailedError of a step whose time-out has passed.
	ErrTimeout = errors.New("the step has timed out")
)

// FailedError says that the last try of a function or children of a step have failed, that the step's time-out has passed,
// or that its signal has the wrong type. Parallel returns one for all branches that have failed.
//
// A job that returns the error, or wraps it with %w, is dead without a retry. "leasemq dlq retry" of that job then repeats
// the step: it tries the function again, retries the dead children, or restarts the time-out. A job that instead begins
// another step or succeeds has handled the failure, which becomes final. Its dead children are cancelled, so that nobody can
// retry a charge that was compensated.
type FailedError struct {
	Step     string
	TimedOut bool
	Children []FailedChild // in the order of their keys, or in All as they were given
	// Reason is the first 1,024 bytes of the error of the step's function, and ErrorType the name of its type, as %T prints it.
	Reason, ErrorType string
	// Branches has the errors of the failed branches of Parallel by their keys, with integers in decimal. The other fields
	// then describe the failure of the branch with the lowest key.
	Branches map[string]error

	badSignal error
	branches  []branchError // in the order of their keys
}

func failedRun(name string, e *attempt.RunError) *FailedError {
	return &FailedError{Step: name, TimedOut: e.Type == attempt.TimeoutType, Reason: e.Text, ErrorType: e.Type}
}

// FailedChild is a child that has ended without an ack or without its result, or that was cancelled at a time-out. It may
// have had effects.
type FailedChild struct {
	Key    string // in Gather and All; an integer is in decimal
	ID     client.MessageID
	Ending client.Ending // such as client.EndingDead or client.EndingCancelled
	Reason string        // the start of the last error of a dead child
}

// Error names the step and one failed child.
func (e *FailedError) Error() string {
	if len(e.branches) == 1 {
		return e.branches[0].Error()
	} else if len(e.branches) > 1 {
		return fmt.Sprintf("%d branches have failed: %v", len(e.branches), e.branches[0])
	}
	var text strings.Builder
	switch fmt.Fprintf(&text, "step %q ", e.Step); {
	case e.badSignal != nil:
		return text.String() + "cannot decode its signal: " + e.badSignal.Error()
	case e.TimedOut:
		text.WriteString("has timed out")
	default:
		text.WriteString("has failed")
	}
	if e.Reason != "" {
		text.WriteString(": " + e.Reason)
	}
	if len(e.Children) == 0 {
		return text.String()
	}
	c := e.Children[max(slices.IndexFunc(e.Children, func(c FailedChild) bool { return c.Reason != "" }), 0)]
	if len(e.Children) > 1 {
		fmt.Fprintf(&text, " for %d children", len(e.Children))
	}
	if fmt.Fprintf(&text, ": child %s", c.ID); c.Key != "" {
		fmt.Fprintf(&text, " (%q)", c.Key)
	}
	if fmt.Fprintf(&text, " is %s", c.Ending); c.Reason != "" {
		text.WriteString(": " + c.Reason)
	}
	return text.String()
}

// Unwrap returns a client.ErrReject, ErrTimeout after a time-out, and the errors of the failed branches.
func (e *FailedError) Unwrap() []error {
	errs := []error{client.ErrReject(e.Error())}
	if e.TimedOut {
		errs = append(errs, ErrTimeout)
	}
	for _, branch := range e.branches {
		errs = append(errs, branch.err)
	}
	return errs
}
