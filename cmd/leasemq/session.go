package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

func (a *app) sessionCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "session",
		Short: "List and fence the sessions of consumers",
		Args:  onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.sessionList(), a.sessionFence())
	return c
}

// sessionLine is a session as JSON.
type sessionLine struct {
	Session  string  `json:"session"` // a string, because it may not fit a float64
	Group    string  `json:"group"`
	Consumer string  `json:"consumer"`
	Client   string  `json:"client"`
	SinceS   float64 `json:"since_s,omitempty"`
	SilentS  float64 `json:"silent_s"`
	Leases   int     `json:"leases"`
	OldestS  float64 `json:"oldest_lease_s,omitempty"`
	Acked    uint64  `json:"acked"`
	StalledS float64 `json:"stalled_s,omitempty"`

	AfterCrashS  float64 `json:"after_crash_s"`
	AfterFreezeS float64 `json:"after_freeze_s"`
}

func sessionLineOf(s *client.SessionStatus) sessionLine {
	return sessionLine{
		Session: fmt.Sprint(s.ID), Group: s.Group, Consumer: s.ConsumerID, Client: s.ClientInfo,
		SinceS: timetext.Seconds(s.Age), SilentS: timetext.Seconds(s.Silent), Leases: s.Leases,
		OldestS: timetext.Seconds(s.Oldest), Acked: s.Acked, StalledS: timetext.Seconds(s.Stalled),
		AfterCrashS: timetext.Seconds(s.AfterCrash), AfterFreezeS: timetext.Seconds(s.AfterFreeze),
	}
}

func (a *app) sessionList() *cobra.Command {
	var group string
	c := &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the connected consumers and their leases",
		Long: `Lists the sessions of the consumers of one group, or of all groups.

  SINCE    age of the session; - if it began before the broker's last start
  SILENT   time since the broker last heard from the consumer
  OLDEST   age of the consumer's oldest lease; a consumer with a much older lease than the others
           may be stuck
  STALLED  how long one of the consumer's handlers has run without finishing or reporting progress;
           shown only if a consumer is stalled
  ACKED    messages acked since the session began, or since the broker started
  CRASH    how soon other consumers would get its jobs if its process died
  FREEZE   the same if it froze, or lost its machine or network; a shorter lease ends sooner`,
		Args: noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			t := newTable("SESSION", "GROUP", "CONSUMER", "CLIENT", "SINCE", "SILENT", "LEASES", "OLDEST", "STALLED?", "ACKED",
				"CRASH", "FREEZE")
			lines := []sessionLine{}
			for s, err := range c.Sessions(ctx, group) {
				if err != nil {
					return err
				}
				t.add(s.ID, s.Group, escaped(s.ConsumerID), cmp.Or(escaped(s.ClientInfo), "-"), shownTime(s.Age), shownTime(s.Silent),
					s.Leases, shownTime(s.Oldest), optional{shownTime(s.Stalled), s.Stalled > 0}, s.Acked,
					s.AfterCrash, s.AfterFreeze)
				lines = append(lines, sessionLineOf(s))
			}
			if len(lines) == 0 && !a.json() {
				a.note("no sessions")
				return nil
			}
			return a.print(lines, t.write)
		}),
	}
	c.Flags().StringVar(&group, "group", "", "show only sessions of this group")
	return c
}

// fencedLine is the JSON result of "session fence".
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
		Short: "End a consumer's session and release its messages",
		Long: `Ends a session, as if a newer consumer with the same ID had connected. Other consumers get its
messages, and its late acks are refused. The consumer is notified and stops permanently, so restart
its process once you have fixed it. To release a single message, use 'leasemq lease release'.`,
		Args: oneArgument("the number of a session, as session list shows it"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			id, err := strconv.ParseUint(args[0], 10, 64)
			if err != nil {
				return usageError{fmt.Errorf("%q is not a session: a number is needed, as session list shows it", args[0])}
			}
			x, err := admin.FenceSession(ctx, c, group, id)
			if err != nil {
				return err
			}
			return a.print(fencedLine{args[0], x.Group, x.ConsumerID, x.Leases}, func(w io.Writer) {
				fmt.Fprintf(w, "fenced %s of %s, which held %s\n", escaped(x.ConsumerID), x.Group, counted(x.Leases, "message"))
			})
		}),
	}
	c.Flags().StringVar(&group, "group", "", "fence the session only if it belongs to this group")
	return c
}
