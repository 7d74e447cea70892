package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

func (a *app) messageSignal() *cobra.Command {
	var job client.JobRef
	var name string
	var value []byte
	c := &cobra.Command{
		Use:   "signal {ID | --topic T --unique-key K} NAME [JSON]",
		Short: "Send a signal to a job with steps",
		Long: `Stores a value for the job's wait with the name NAME, and resumes the job if it is waiting. The job
may be open or dead, and need not have reached its wait. The value is JSON of at most 256 KiB, and
null by default. The user needs the right signal on the topic.

The first signal with a name wins, so the command is safe to repeat. It fails if the job has ended,
if the time-out of its wait has passed, or if the job is still delayed.

A job is found by its unique key for as long as the topic remembers the key (--unique-for). For a
task, the key begins with the task's name and a colon.`,
		Args: func(_ *cobra.Command, args []string) (err error) {
			ids := 1
			if job.UniqueKey != "" {
				ids = 0
			}
			if len(args) <= ids || len(args) > ids+2 {
				return usageError{errors.New("give the job's ID or --topic and --unique-key, the name of the signal, and its JSON as one argument")}
			}
			if name = args[ids]; len(args) == ids+2 {
				value = []byte(args[ids+1])
			}
			if value, err = summary.SignalValue(value); err != nil {
				return usageError{err}
			}
			return parseJob(args[:ids], &job)
		},
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			duplicate, err := c.Signal(ctx, job, name, value)
			if err != nil {
				return err
			}
			return a.print(map[string]bool{"duplicate": duplicate}, func(w io.Writer) {
				if duplicate {
					fmt.Fprintf(w, "the job already has the signal %q, and keeps its first value\n", name)
				} else {
					fmt.Fprintf(w, "stored the signal %q\n", name)
				}
			})
		}),
	}
	c.Flags().StringVar(&job.Topic, "topic", "", "topic of the job; required with --unique-key")
	c.Flags().StringVar(&job.UniqueKey, "unique-key", "", "unique key with which the message was sent")
	c.Flags().StringVar(&job.Group, "group", "", "group of the job (default: the group with the topic's name, or the only one)")
	return c
}
