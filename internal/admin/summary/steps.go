package summary

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
)

// Step is a step of a job or a signal, with the children that it has sent.
type Step struct {
	client.Step
	Children []client.Step // those that have failed first, then the open ones
}

// Steps are the steps of a job in one group, in the order in which they were stored. The tries that its holder has
// only reported come last, and have no AddedAt.
type Steps struct {
	List     []Step
	Finished bool  // the job has finished
	Err      error // why they could not be read
}

// StepsOf reads the steps of a job, with values of at most maxValueBytes, or whole ones if that is 0. The user sees
// none without the right to look at the group.
func StepsOf(ctx context.Context, c *client.Client, m *client.MessageStatus, job *client.JobStatus, maxValueBytes int) (s Steps) {
	var tries []client.Step
	var triesErr error
	if job.State == client.JobRunning { // first, so that a function that ends meanwhile is in one of the lists
		tries, triesErr = reportedTries(ctx, c, m, job.Group)
	}
	stored, err := c.ListSteps(ctx, client.StepsOptions{
		Group: job.Group, Topic: m.Topic, Queue: m.Queue, Offset: m.Offset, MaxValueBytes: maxValueBytes,
	})
	if err = cmp.Or(err, triesErr); !errors.Is(err, client.ErrNotAllowed) {
		s.Err = err
	}
	for i := range stored.Steps {
		switch x := &stored.Steps[i]; {
		case IsRetrying(x) && !IsOpen(job.State):
			x.Failures, x.Left = 0, 0
		case job.State == client.JobRunning && x.State == client.StepOpen && x.Kind != client.StepChild:
			x.Awaited = true // the broker learns of all awaited steps only when the attempt ends
		}
	}
	s.List, s.Finished = NestSteps(addTries(stored.Steps, tries)), stored.Finished
	return s
}

// NestSteps moves the children among stored steps into their gathers.
func NestSteps(stored []client.Step) (list []Step) {
	gathers := map[string]int{}
	for _, x := range stored {
		if i, ok := gathers[x.Name]; ok && x.Kind == client.StepChild {
			list[i].Children = append(list[i].Children, x)
			continue
		}
		if x.Kind == client.StepGather {
			gathers[x.Name] = len(list)
		}
		list = append(list, Step{Step: x})
	}
	for _, i := range gathers {
		slices.SortStableFunc(list[i].Children, func(a, b client.Step) int { return Urgency(&a) - Urgency(&b) })
	}
	return list
}

// Urgency orders children by their need for an operator: those that have failed come first, and the done ones last.
func Urgency(child *client.Step) int {
	switch child.State {
	case client.StepDone, client.StepExpired:
		return 2
	case client.StepOpen, client.StepCancelled:
		return 1
	}
	return 0
}

// WaitsFor completes the sentence "The job waits for", for a step of a kind. For a wait, name is that of its signal.
func WaitsFor(kind client.StepKind, name string) string {
	switch kind {
	case client.StepSleep:
		return fmt.Sprintf("the end of the sleep %q", name)
	case client.StepWait:
		return fmt.Sprintf("the signal %q", name)
	}
	return fmt.Sprintf("the children of %q", name)
}

// StepStateName returns the name that people see for the state of a step. A child has the name of its ending.
func StepStateName(s *client.Step) string {
	switch {
	case s.State == client.StepLost, s.State == client.StepExpired:
	case IsRunning(s):
		return "running"
	case IsRetrying(s):
		return "retrying"
	case s.Kind == client.StepSend:
		return "sent"
	case s.Kind == client.StepRewind:
		return "retried from here"
	case s.Unread:
		return "unread"
	case s.Uncaught && s.Kind == client.StepWait && s.State == client.StepDone:
		return "mistyped signal"
	case s.Uncaught && s.State != client.StepTimedOut:
		return "failed"
	case s.State == client.StepFailed && s.Ending != "":
		return string(s.Ending)
	case s.State == client.StepClosed: // the parent has gone on, so the failure is final
		return cmp.Or(string(s.Ending), "failed") + ", handled"
	}
	return strings.ReplaceAll(s.State.String(), "_", " ")
}

// StepTook returns how long a step has taken, or 0 if it waits or the time is unknown.
func StepTook(s *client.Step) time.Duration {
	switch {
	case s.Kind == client.StepRun, s.Kind == client.StepChild && s.State == client.StepDone:
		return s.Duration
	case s.AddedAt.IsZero() || s.EndedAt.IsZero():
		return 0
	}
	return max(s.EndedAt.Sub(s.AddedAt), 0)
}

// RewindWarning tells an operator the risk of a retry from a step.
const RewindWarning = "Forgotten steps run again with new idempotency keys, so their effects, such as a charge, can happen twice."

// CountChildren returns a text such as "1 dead; 7 open; 92 done".
func (s *Step) CountChildren() string {
	var names []string
	counts := map[string]int{}
	for i := range s.Children {
		name := StepStateName(&s.Children[i])
		if counts[name]++; counts[name] == 1 {
			names = append(names, name)
		}
	}
	for i, name := range names {
		names[i] = fmt.Sprint(counts[name], " ", name)
	}
	return strings.Join(names, "; ")
}

// ParentOf returns the id of the job whose step has sent m, or "". A sender can put any text into the property.
func ParentOf(m *client.StoredMessage) string {
	text, _ := m.Property(codec.PropertyParent)
	if id, err := client.ParseMessageID(text); err == nil {
		return id.String()
	}
	return ""
}

// StepOf returns the name of the step that a suspended job waits for, or "".
func StepOf(job *client.JobView) string {
	if job.State != string(client.JobSuspended) {
		return ""
	}
	return job.Progress
}

// SignalValue returns the value of a signal that a person has written. It refuses anything but JSON, because that
// would kill the job. An empty text is null.
func SignalValue(text []byte) ([]byte, error) {
	if len(text) == 0 {
		return []byte("null"), nil
	}
	err := json.Unmarshal(text, new(json.RawMessage))
	if err == nil && !utf8.Valid(text) {
		err = errors.New("it is not UTF-8")
	}
	if err != nil {
		return nil, fmt.Errorf(`the value of a signal must be JSON, such as true, "yes" or {"by": "ann"}: %w`, err)
	}
	return text, nil
}
