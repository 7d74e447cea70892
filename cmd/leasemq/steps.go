package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/protocol"
)

// The table of "message show" has this many children of each step, and this many bytes of each value.
const (
	shownChildren  = 10
	shownStepValue = 100
)

// readSteps returns the steps of a message for each of its groups.
func (a *app) readSteps(ctx context.Context, c *client.Client, m *client.MessageStatus) []summary.Steps {
	maxValueBytes := shownStepValue
	if a.json() {
		maxValueBytes = 0
	}
	steps := make([]summary.Steps, len(m.Groups))
	for i := range m.Groups {
		steps[i] = summary.StepsOf(ctx, c, m, &m.Groups[i], maxValueBytes)
	}
	return steps
}

// statusWithSteps is the JSON of "message show".
type statusWithSteps struct {
	messagejson.Status
	Steps      []messagejson.Step `json:"steps,omitempty"`
	StepsError string             `json:"steps_error,omitempty"` // why steps may be missing
}

func withSteps(status messagejson.Status, steps []summary.Steps) statusWithSteps {
	x := statusWithSteps{Status: status}
	for i := range steps {
		if x.Steps = append(x.Steps, messagejson.Steps(status.Groups[i].Group, &steps[i])...); steps[i].Err != nil {
			x.StepsError = steps[i].Err.Error()
		}
	}
	return x
}

func showSteps(w io.Writer, m *client.MessageStatus, job *client.JobStatus, steps *summary.Steps) {
	if steps.Err != nil {
		fmt.Fprintf(w, "\nThe steps of %s cannot be read: %s\n", job.Group, escaped(steps.Err.Error()))
	}
	if len(steps.List) == 0 {
		return
	}
	fmt.Fprintf(w, "\nsteps of %s\nNAME\tKIND\tSTATE\tADDED\tDURATION\tLEFT\tJOB\tVALUE\n", job.Group)
	for i := range steps.List {
		s := &steps.List[i]
		showStep(w, s.Name, &s.Step, s.CountChildren())
		for k := range s.Children[:min(len(s.Children), shownChildren)] {
			showStep(w, "  "+cmp.Or(s.Children[k].Key, s.Name), &s.Children[k], "")
		}
		if more := len(s.Children) - shownChildren; more > 0 {
			fmt.Fprintf(w, "  ...\t\t\t\t\t\t\t%d more; -o json has all\n", more)
		}
	}
	if s := steps.Awaited(); s != nil && job.State == client.JobSuspended {
		fmt.Fprintf(w, "\nThe job waits for %s.\n", summary.WaitsFor(s.Kind, s.Name))
		if s.Kind == protocol.StepWait {
			fmt.Fprintf(w, "To send it, run: leasemq message signal --group %s %s NAME JSON\n", job.Group, m.ID)
		}
	}
}

func showStep(w io.Writer, name string, s *client.Step, value string) {
	id := "-"
	if s.ID != (client.MessageID{}) {
		id = s.ID.String()
	}
	if value == "" {
		if value = escaped(strings.ToValidUTF8(string(s.Value), "\uFFFD")); len(s.Value) < s.ValueBytes {
			value += fmt.Sprintf(" ... (%d bytes)", s.ValueBytes)
		}
	}
	fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", cmp.Or(escaped(name), "?"), s.Kind, summary.StepStateName(s),
		shownMoment(s.AddedAt), shownTime(s.Duration), shownTime(s.Left), id, cmp.Or(value, "-"))
}
