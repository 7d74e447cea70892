package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/calendar/timetext"
)

// suspendedLine is a suspended job as JSON.
type suspendedLine struct {
	ID          string    `json:"id"`
	Topic       string    `json:"topic"`
	Tag         string    `json:"tag,omitempty"`
	SuspendedAt time.Time `json:"suspended_at"`
	Step        string    `json:"step"`
	Kind        string    `json:"kind"`
	LeftS       float64   `json:"left_s,omitempty"`
}

func (a *app) groupSuspended() *cobra.Command {
	var q client.SuspendedQuery
	var step string
	var most int
	c := &cobra.Command{
		Use:   "suspended GROUP",
		Short: "List the jobs that sleep, or wait for a signal or for their children",
		Long: `Lists the suspended jobs of a group, and the step that each of them waits for. 'leasemq message show'
lists all steps of a job, and 'leasemq message signal' sends a signal.

  LEFT  time until the sleep or the time-out ends`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 || most < 0 {
				return usageError{errors.New("give the name of one group, and a --max of 0 or more")}
			}
			return nil
		},
		RunE: a.connects(func(ctx context.Context, c *client.Client, args []string) error {
			var jobs []*client.SuspendedJob
			lines := []suspendedLine{}
			q.AnswerWithin = a.timeout
			for x, err := range c.SuspendedJobs(ctx, args[0], q) {
				if err != nil {
					return err
				}
				if step != "" && x.Step != step {
					continue
				}
				if most > 0 && len(jobs) == most {
					defer a.note("there are more than %d; --max 0 lists all", most)
					break
				}
				jobs = append(jobs, x)
				lines = append(lines, suspendedLine{x.ID.String(), x.Topic, x.Tag, x.SuspendedAt.UTC(), x.Step, x.Kind.String(), timetext.Seconds(x.Left)})
			}
			return a.print(lines, func(w io.Writer) {
				if len(jobs) == 0 {
					a.note("%s has no such suspended jobs", args[0])
					return
				}
				fmt.Fprintln(w, "ID\tSUSPENDED\tTOPIC\tTAG\tLEFT\tWAITS FOR")
				for _, x := range jobs {
					fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", x.ID, shownMoment(x.SuspendedAt), x.Topic, cmp.Or(escaped(x.Tag), "-"),
						shownTime(x.Left), summary.WaitsFor(x.Kind, x.Step))
				}
			})
		}),
	}
	c.Flags().StringVar(&q.Topic, "topic", "", "list only jobs of this topic")
	c.Flags().StringVar(&q.Tag, "tag", "", "list only jobs with this tag, such as the name of a task")
	c.Flags().StringVar(&step, "step", "", "list only jobs that wait in the step with this name")
	c.Flags().IntVar(&most, "max", 1000, "list at most this many jobs; 0 lists all")
	return c
}
