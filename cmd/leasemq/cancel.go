package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
)

// cancelledLine is what became of a message in one group, as JSON.
type cancelledLine struct {
	Group     string `json:"group"`
	Was       string `json:"was"`
	Cancelled bool   `json:"cancelled"`
}

func (a *app) messageCancel() *cobra.Command {
	var topic, key, group string
	c := &cobra.Command{
		Use:   "cancel {ID | --topic T --unique-key K}",
		Short: "Have a message given to nobody any more",
		Long: `Cancels a message, for one group or for all that read its topic: what waits never runs, and where it runs, its handler is told
to stop. In an assigned group the consumer that is at it goes on behind it; one that a consumer has read ahead may still run. It prints
what each group did with the message. One that is delayed is taken back.`,
		Args: func(c *cobra.Command, args []string) error {
			if byKey := topic != "" || key != ""; byKey == (len(args) > 0) || byKey && (topic == "" || key == "") || len(args) > 1 {
				return usageError{errors.New("a message is found by its ID, or by --topic and --unique-key")}
			}
			return nil
		},
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			if len(args) == 0 {
				return a.showCancelled(c.CancelMessageByKey(ctx, topic, key, group))
			}
			id, err := client.ParseMessageID(args[0])
			if err != nil {
				delayed, delayedErr := client.ParseDelayedID(args[0])
				if delayedErr != nil {
					return usageError{err}
				}
				return a.showCancelled(c.CancelDelayed(ctx, delayed, group))
			}
			return a.showCancelled(c.CancelMessage(ctx, id, group))
		}),
	}
	c.Flags().StringVar(&group, "group", "", "only for this group (default: all that read the topic)")
	c.Flags().StringVar(&topic, "topic", "", "topic of the message with --unique-key")
	c.Flags().StringVar(&key, "unique-key", "", "unique key with which the message was sent")
	return c
}

func (a *app) showCancelled(jobs []client.CancelledJob, err error) error {
	if err != nil {
		return err
	}
	lines := make([]cancelledLine, 0, len(jobs))
	for _, j := range jobs {
		lines = append(lines, cancelledLine{j.Group, string(j.Was), j.Cancelled})
	}
	return a.print(lines, func(w io.Writer) {
		if len(jobs) == 0 {
			fmt.Fprintln(w, "no group has it, and none that reads the topic by now will get it")
			return
		}
		fmt.Fprintln(w, "GROUP\tWAS\tCANCELLED")
		for _, j := range jobs {
			done := "yes"
			if !j.Cancelled {
				done = "no, it was over"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\n", j.Group, j.Was, done)
		}
	})
}
