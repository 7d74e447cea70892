package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
)

func (a *app) sessionCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "session",
		Short: "See which consumers are connected, and end the session of one",
		Args:  onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.sessionList(), a.sessionFence())
	return c
}

// sessionLine is a session as JSON.
type sessionLine struct {
	Session  string  `json:"session"` // as a string: it may not fit a double
	Group    string  `json:"group"`
	Consumer string  `json:"consumer"`
	Client   string  `json:"client"`
	SinceS   float64 `json:"since_s,omitempty"`
	SilentS  float64 `json:"silent_s"`
	Leases   int     `json:"leases"`
	OldestS  float64 `json:"oldest_lease_s,omitempty"`
	Acked    uint64  `json:"acked"`
	StalledS float64 `json:"stalled_s,omitempty"`
}

func sessionLineOf(s *client.SessionStatus) sessionLine {
	return sessionLine{
		fmt.Sprint(s.ID), s.Group, s.ConsumerID, s.ClientInfo, s.Age.Seconds(), s.Silent.Seconds(), s.Leases, s.Oldest.Seconds(), s.Acked, s.Stalled.Seconds(),
	}
}

func (a *app) sessionList() *cobra.Command {
	var group string
	c := &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the consumers that are connected, and what they hold",
		Long: `Lists the sessions of consumers, of one group or of all.

SINCE   for how long the session has lived; -: it is older than the start of the broker
SILENT  since its last sign of life
OLDEST  for how long it has had the message that it has had for longest: much longer than others, and it may be stuck
STALLED it holds messages, and for so long it has finished none and told of no progress; shown if there is such a consumer
ACKED   messages that it has finished since it began, or since the start of the broker`,
		Args: noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			var list []*client.SessionStatus
			lines := []sessionLine{}
			for s, err := range c.Sessions(ctx, group) {
				if err != nil {
					return err
				}
				list = append(list, s)
				lines = append(lines, sessionLineOf(s))
			}
			return a.print(lines, func(w io.Writer) {
				if len(list) == 0 {
					a.note("no sessions")
					return
				}
				stalled := slices.ContainsFunc(list, func(s *client.SessionStatus) bool { return s.Stalled > 0 })
				fmt.Fprint(w, "SESSION\tGROUP\tCONSUMER\tCLIENT\tSINCE\tSILENT\tLEASES\tOLDEST")
				if stalled {
					fmt.Fprint(w, "\tSTALLED")
				}
				fmt.Fprintln(w, "\tACKED")
				for _, s := range list {
					fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%s\t%s\t%d\t%s", s.ID, s.Group, escaped(s.ConsumerID), cmp.Or(escaped(s.ClientInfo), "-"),
						shownTime(s.Age), shownTime(s.Silent), s.Leases, shownTime(s.Oldest))
					if stalled {
						fmt.Fprintf(w, "\t%s", shownTime(s.Stalled))
					}
					fmt.Fprintf(w, "\t%d\n", s.Acked)
				}
			})
		}),
	}
	c.Flags().StringVar(&group, "group", "", "only those of this group")
	return c
}

// fencedLine is a session that was ended, as JSON.
type fencedLine struct {
	Session  string `json:"session"`
	Group    string `json:"group"`
	Consumer string `json:"consumer"`
	Leases   int    `json:"leases"`
}

func (a *app) sessionFence() *cobra.Command {
	var group string
	c := &cobra.Command{
		Use:   "fence SESSION",
		Short: "End the session of a consumer, and give its messages to others",
		Long: `Ends a session as a newer consumer with the same id would: others get its messages, and its late acks are refused. The consumer is
told, and stops for good: start its process again when it is well. For a single message use lease release.`,
		Args: oneArgument("the number of a session, as session list shows it"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			id, err := strconv.ParseUint(args[0], 10, 64)
			if err != nil {
				return usageError{fmt.Errorf("%q is not a session: a number is needed, as session list shows it", args[0])}
			}
			x, err := c.FenceSession(ctx, group, id)
			if err != nil {
				return err
			}
			return a.print(fencedLine{args[0], x.Group, x.ConsumerID, x.Leases}, func(w io.Writer) {
				fmt.Fprintf(w, "fenced %s of %s, which held %s\n", escaped(x.ConsumerID), x.Group, counted(x.Leases, "message"))
			})
		}),
	}
	c.Flags().StringVar(&group, "group", "", "only if it is of this group")
	return c
}
