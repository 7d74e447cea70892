package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

// This file is "dlq retry --from-step".

func (f *handleFlags) checkFromStep(c *cobra.Command) error {
	if f.fromStep == "" || f.id == "" {
		return usageError{errors.New("--from-step needs the name of a step, and the --id of one job")}
	}
	for _, name := range slices.Concat(deadFilters, []string{"to", "everything", "rate"}) {
		if name != "id" && name != "topic" && c.Flags().Changed(name) {
			return usageError{fmt.Errorf("--from-step retries the job with the given --id in place, so it cannot be used with --%s", name)}
		}
	}
	return nil
}

// rewoundLine is the JSON result of a retry from a step.
type rewoundLine struct {
	handledLine
	Forgotten []messagejson.Step `json:"forgotten"`
}

func (a *app) retryFromStep(ctx context.Context, c *client.Client, f *handleFlags) error {
	id, err := parseMessageName(f.id)
	if err != nil {
		return err
	}
	job := client.JobRef{ID: id, Group: f.group, Topic: f.topic}
	forgotten, unread, err := a.forgottenSteps(ctx, c, job, f.fromStep)
	if err != nil {
		return err
	}
	explain := func(w io.Writer) {
		fmt.Fprintf(w, "A retry from %q forgets these steps:\n", f.fromStep)
		if showStepTable(w, forgotten); len(unread) > 0 {
			fmt.Fprintln(w, "\nThese unread signals stay, and the job's next waits will read them:")
			showStepTable(w, unread)
		}
		fmt.Fprintf(w, "\n%s\n", summary.RewindWarning)
	}
	asks := !f.options.DryRun && !f.yes && isTerminal(a.stdin) && isTerminal(a.stderr)
	if asks {
		table := tabwriter.NewWriter(a.stderr, 0, 0, 2, ' ', 0)
		explain(table)
		if err := errors.Join(table.Flush(), a.confirm(ctx, "Retry the job")); err != nil {
			return err
		}
	}
	line := rewoundLine{handledLine{Matched: 1}, messagejson.Steps(f.group, &summary.Steps{List: forgotten})}
	result := "nothing was done: --dry-run"
	if !f.options.DryRun {
		within, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		if err := admin.RetryFromStep(within, c, job, f.fromStep); err != nil {
			return err
		}
		line.Done, result = 1, fmt.Sprintf("retried %s from the step %q", id, f.fromStep)
		defer notePause(ctx, a, c, f)
	}
	return a.print(line, func(w io.Writer) {
		if !asks {
			explain(w)
		}
		fmt.Fprintln(w, result)
	})
}

// forgottenSteps returns what a retry of a dead job from a step would forget, and the unread signals, which stay.
func (a *app) forgottenSteps(ctx context.Context, c *client.Client, job client.JobRef, step string) (forgotten, unread []summary.Step, err error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	m, err := c.FindJob(ctx, client.JobRef{ID: job.ID})
	if err != nil {
		return nil, nil, err
	}
	stored, err := c.ListSteps(ctx, client.StepsOptions{
		Group: job.Group, Topic: m.Topic, Queue: m.Queue, Offset: m.Offset, Name: step, Forgotten: true, MaxValueBytes: a.stepValueBytes(),
	})
	switch {
	case err != nil:
		return nil, nil, err
	case !slices.ContainsFunc(m.Groups, func(g client.JobStatus) bool { return g.Group == job.Group && g.State == client.JobDead }):
		return nil, nil, fmt.Errorf("the job is not dead in the group %s, and only a dead job can be retried from a step", job.Group)
	case len(stored.Steps) == 0:
		return nil, nil, fmt.Errorf("the job has stored no step %q: 'leasemq message show %s' lists its steps", step, job.ID)
	}
	all := summary.StepsOf(ctx, c, m, &client.JobStatus{Group: job.Group}, shownStepValue)
	return summary.NestSteps(stored.Steps), slices.DeleteFunc(all.List, func(s summary.Step) bool { return !s.Unread }), all.Err
}
