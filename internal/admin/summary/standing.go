package summary

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
)

// This file says where a job with steps stands.

// maxNamedSteps is how many steps one sentence names.
const maxNamedSteps = 5

// IsRetrying reports whether s is a function that waits for its next try.
func IsRetrying(s *client.Step) bool {
	return s.Kind == client.StepRun && s.State == client.StepFailed && s.Failures > 0
}

// IsAwaited reports whether s is a sleep, a wait or a gather that its job still waits for.
func IsAwaited(s *client.Step) bool { return s.Awaited && s.State == client.StepOpen }

// Awaited returns the sleeps, waits and gathers that the job waits for, oldest first.
func (s *Steps) Awaited() []*client.Step { return s.filter(IsAwaited) }

func (s *Steps) filter(keep func(*client.Step) bool) (list []*client.Step) {
	for i := range s.List {
		if x := &s.List[i].Step; keep(x) {
			list = append(list, x)
		}
	}
	return list
}

// IsOpen reports whether a job in a state can continue without an operator.
func IsOpen(state client.JobState) bool {
	return slices.Contains([]client.JobState{client.JobWaiting, client.JobRunning, client.JobSuspended}, state)
}

// Standing returns the sentences that say what an open job is running, will retry and waits for.
func (s *Steps) Standing(state client.JobState) (sentences []string) {
	if !IsOpen(state) {
		return nil
	}
	add := func(beginning string, steps []*client.Step, describe func(*client.Step) string) {
		var parts []string
		for _, x := range steps[:min(len(steps), maxNamedSteps)] {
			parts = append(parts, describe(x))
		}
		if more := len(steps) - len(parts); more > 0 {
			parts = append(parts, fmt.Sprint(more, " more"))
		}
		if n := len(parts); n > 1 {
			sentences = append(sentences, beginning+strings.Join(parts[:n-1], ", ")+" and "+parts[n-1]+".")
		} else if n == 1 {
			sentences = append(sentences, beginning+parts[0]+".")
		}
	}
	named := func(x *client.Step) string { return fmt.Sprintf("%q", x.Name) }
	add("The job is running ", s.filter(IsRunning), named)
	add("The job will retry ", s.filter(IsRetrying), named)
	add("The job waits for ", s.Awaited(), func(x *client.Step) string { return WaitsFor(x.Kind, x.SignalName()) })
	return sentences
}

// SuspendedFor completes the sentence "The job waits for", for a job in a list.
func SuspendedFor(job *client.SuspendedJob) string {
	name := job.Step
	if job.Kind == client.StepWait {
		name = job.Signal
	}
	if job.WaitsForSeveral {
		return WaitsFor(job.Kind, name) + " and other steps"
	}
	return WaitsFor(job.Kind, name)
}

// TriesOf describes the tries of a function that has failed before and may still succeed, or returns "".
func TriesOf(s *client.Step) string {
	switch {
	case IsRunning(s) && s.Failures > 0:
		return fmt.Sprint("try ", s.Failures+1)
	case !IsRetrying(s):
		return ""
	case s.Failures == 1:
		return "1 failed try"
	}
	return fmt.Sprint(s.Failures, " failed tries")
}
