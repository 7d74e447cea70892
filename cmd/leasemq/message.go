package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

func (a *app) messageCommand() *cobra.Command {
	c := &cobra.Command{Use: "message", Short: "Find, show, cancel, signal or wait for a message", Args: onlyCommands, RunE: needsSubcommand}
	c.AddCommand(a.messageShow(), a.messageCancel(), a.messageSignal(), a.messageWake(), a.messageWait(), messageSearch(a))
	return c
}

func (a *app) messageCancel() *cobra.Command {
	var f handleFlags
	var key string
	var many client.CancelQuery
	action := cancelMany(&many)
	one := a.asks(func(ctx context.Context, c *client.Client, args []string) error {
		id, err := client.ParseMessageID(args[0])
		if err != nil {
			delayed, delayedErr := client.ParseDelayedID(args[0])
			if delayedErr != nil {
				return usageError{err}
			}
			return a.showCancelled(c.CancelJob(ctx, client.JobRef{Delayed: delayed, Group: f.group}))
		}
		return a.showCancelled(c.CancelJob(ctx, client.JobRef{ID: id, Group: f.group}))
	})
	byKey := a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
		return a.cancelByUniqueKey(ctx, c, f.topic, key, f.group)
	})
	all := a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
		return a.handleDead(ctx, c, action, &f)
	})
	c := &cobra.Command{
		Use:   "cancel {ID | --topic T --unique-key K | --group G --tag X | --group G --order-key K}",
		Short: "Cancel a message, or all open jobs with a tag or an order key",
		Long: `Cancels a message for one group, or for every group that reads its topic, and prints the state that
it had in each group. A cancelled message is not delivered again. If it is leased, its handler is
told to stop. If it is delayed, it is recalled.

In an assigned group, the owner of the queue continues with the next message. A message that the
owner has already prefetched may still run.

With --tag or --order-key, the command cancels all matching jobs of one group that are ready,
blocked, leased, retrying or suspended. It leaves dead letters, delayed messages, and messages that
are sent later. It says how many delayed messages match, and how to recall them. At a terminal, it
asks for confirmation. If it is interrupted, run it again.`,
		Args: func(c *cobra.Command, args []string) error {
			if c.Flags().Changed("tag") || c.Flags().Changed("order-key") {
				return checkCancelMany(c, args, &f)
			}
			if slices.ContainsFunc([]string{"dry-run", "rate", "yes"}, c.Flags().Changed) {
				return usageError{errors.New("--dry-run, --rate and --yes need --tag or --order-key")}
			}
			if byKey := f.topic != "" || key != ""; byKey == (len(args) > 0) || byKey && (f.topic == "" || key == "") ||
				len(args) > 1 {
				return usageError{errors.New("a message is found by its ID, or by --topic and --unique-key")}
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			if many.Tag != "" || many.OrderKey != "" {
				return all(c, args)
			}
			if key != "" {
				return byKey(c, args)
			}
			return one(c, args)
		},
	}
	flags := c.Flags()
	flags.StringVar(&f.group, "group", "", "cancel only for this group (default: all groups that read the topic)")
	flags.StringVar(&f.topic, "topic", "", "topic of the message; use it with --unique-key, --tag or --order-key")
	flags.StringVar(&key, "unique-key", "", "unique key with which the message was sent")
	flags.StringVar(&many.Tag, "tag", "", "cancel all open jobs of the group with this tag")
	flags.StringVar(&many.OrderKey, "order-key", "", "cancel all open jobs of the group with this order key")
	f.addOptions(c, action)
	return c
}

// cancelMany returns the action that cancels the open jobs with the tag and the order key in many.
func cancelMany(many *client.CancelQuery) jobAction {
	return jobAction{
		of: &jobState{noun: "open job", gone: "no longer open"}, done: "cancelled",
		question: "The group will not run them, and running handlers are stopped. Cancel them",
		call: func(
			c *client.Client, ctx context.Context, group string, q client.DeadQuery, o client.BulkOptions,
		) (client.BulkResult, error) {
			many.Topic, many.AnswerWithin = q.Topic, q.AnswerWithin
			return c.CancelMessages(ctx, group, *many, o)
		},
		after: func(ctx context.Context, a *app, c *client.Client, f *handleFlags) {
			a.noteDelayed(ctx, c, client.BacklogFilter{Group: f.group, Topic: f.topic}, delayedMatch{many.Tag, many.OrderKey})
		},
	}
}

// checkCancelMany checks a command line that has --tag or --order-key.
func checkCancelMany(c *cobra.Command, args []string, f *handleFlags) error {
	if err := checkNotEmpty(c, "tag", "order-key", "topic"); err != nil {
		return err
	}
	switch {
	case len(args) > 0 || c.Flags().Changed("unique-key"):
		return usageError{errors.New("--tag and --order-key cannot be combined with an ID or --unique-key")}
	case f.group == "":
		return usageError{errors.New("--tag and --order-key need --group")}
	}
	return f.checkRate(c)
}

func (a *app) showCancelled(jobs []client.CancelledJob, err error) error {
	lines, err := messagejson.Cancellations(jobs, err)
	if err != nil {
		return err
	}
	return a.print(lines, func(w io.Writer) {
		if len(jobs) == 0 {
			fmt.Fprintln(w, "the delayed message was recalled: no group will get it")
			return
		}
		fmt.Fprintln(w, "GROUP\tWAS\tCANCELLED")
		for _, j := range jobs {
			done := "yes"
			if !j.Cancelled {
				done = "no, it had already ended"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\n", j.Group, summary.StateName(j.Was, j.Ending), done)
		}
	})
}

func (a *app) messageSignal() *cobra.Command {
	var job client.JobRef
	var name, key string
	var value []byte
	c := &cobra.Command{
		Use:   "signal {ID | --topic T --unique-key K} NAME [JSON]",
		Short: "Send a signal to a job with steps",
		Long: `Stores a value for the job's wait for the name NAME, and resumes the job if it is waiting. The job
may be open or dead, and need not have reached its wait. The value is JSON of at most 256 KiB, and
null by default. The user needs the right signal on the topic.

The first signal with a name and a --key wins, so the command is safe to repeat. To send several
signals of one name, give each its own key. If the job has died of a mistyped signal, the new one
replaces it, and you can then retry the job. The command fails if the job has ended, if the time-out
of its wait has passed, or if the job is still delayed.

A job is found by its unique key until it has finished and --unique-for has passed. For a
task, the key begins with the task's name and a colon.`,
		Args: func(c *cobra.Command, args []string) (err error) {
			if c.Flags().Changed("key") && key == "" {
				return usageError{errors.New("--key needs a value")}
			}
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
			duplicate, err := c.SignalWithKey(ctx, job, name, key, value)
			if err != nil && !errors.Is(err, client.ErrSignalDiffers) {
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
	addStepJobFlags(c, &job)
	c.Flags().StringVar(&key, "key", "", "`KEY` that tells this signal from others of its name")
	return c
}

// addStepJobFlags adds the flags that identify a job with steps.
func addStepJobFlags(c *cobra.Command, job *client.JobRef) {
	c.Flags().StringVar(&job.Topic, "topic", "", "topic of the job; required with --unique-key")
	c.Flags().StringVar(&job.UniqueKey, "unique-key", "", "unique key with which the message was sent")
	c.Flags().StringVar(&job.Group, "group", "", "group of the job (default: the group with the topic's name, or the only one)")
}

func (a *app) messageWake() *cobra.Command {
	var job client.JobRef
	c := &cobra.Command{
		Use:   "wake {ID | --topic T --unique-key K}",
		Short: "End the sleep of a job with steps",
		Long: `Ends the sleep of a suspended job, which then continues with its next step. The command fails if the
job is not sleeping. It does not end a wait for a signal or for children. The user needs the rights
to look at the job and to manage its group.`,
		Args: func(_ *cobra.Command, args []string) error { return parseJob(args, &job) },
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			switch woken, err := admin.Wake(ctx, c, job); {
			case err != nil:
				return err
			case !woken:
				return errors.New("the job is not sleeping: 'leasemq message show' prints its state")
			}
			return a.print(map[string]bool{"woken": true}, func(w io.Writer) { fmt.Fprintln(w, "woke the job") })
		}),
	}
	addStepJobFlags(c, &job)
	return c
}
