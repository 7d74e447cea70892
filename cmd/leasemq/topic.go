package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
)

const defaultQueues = 8

type topicRow struct {
	Name        string `json:"name"`
	ID          uint32 `json:"id"`
	Queues      int    `json:"queues"`
	Messages    uint64 `json:"messages"` // that are there
	Sent        uint64 `json:"sent"`     // ever
	UniqueKeyMs uint32 `json:"unique_key_ms"`
	limitsShown
	*topicBacklog
}

func (a *app) topicCommand() *cobra.Command {
	c := &cobra.Command{Use: "topic", Short: "Create, change, list, show, purge and delete topics", Args: onlyCommands, RunE: needsSubcommand}
	c.AddCommand(a.topicCreate(), a.topicUpdate(), a.topicList(), a.topicShow(), a.topicPurge(), a.topicDelete())
	return c
}

func (a *app) topicCreate() *cobra.Command {
	var o client.TopicOptions
	var limits topicLimits
	var cmd *cobra.Command
	cmd = &cobra.Command{
		Use:   "create NAME",
		Short: "Make a topic",
		Args:  oneName("topic"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			limits.setIn(&o, cmd, 0)
			if err := c.CreateTopicWith(ctx, args[0], o); err != nil {
				return err
			}
			return a.done("created", "topic", args[0])
		}),
	}
	cmd.Flags().IntVar(&o.Queues, "queues", defaultQueues, "number of queues; order is kept within a queue only")
	durationVar(cmd.Flags(), &o.UniqueKeyFor, "unique-for", 0, "how long a unique key keeps a second message out (default 10m)")
	limits.addTo(cmd)
	return cmd
}

func (a *app) topicUpdate() *cobra.Command {
	var o client.TopicOptions
	var limits topicLimits
	var cmd *cobra.Command
	cmd = &cobra.Command{
		Use:   "update NAME",
		Short: "Change the settings of a topic; what is not named stays",
		Args:  oneName("topic"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			limits.setIn(&o, cmd, -1)
			if err := c.UpdateTopicWith(ctx, args[0], o); err != nil {
				return err
			}
			return a.done("updated", "topic", args[0])
		}),
	}
	cmd.Flags().IntVar(&o.Queues, "queues", 0, "number of queues, never fewer than before")
	durationVar(cmd.Flags(), &o.UniqueKeyFor, "unique-for", 0, "how long a unique key keeps a second message out; counts for what is sent from now on")
	limits.addTo(cmd)
	cmd.MarkFlagsOneRequired("queues", "unique-for", "max-age", "max-size")
	return cmd
}

func (a *app) topicList() *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the topics, and what their groups have still to do",
		Long: `Lists the topics, the messages that each has and that were ever sent to it, those that become visible later (DELAYED), and what the groups
that read it have still to do: messages that a pop gets now (ready), that consumers hold (leased), and that were given back
or expired and come back later. <= is an upper bound, of a group that reads with a tag filter. -o json has all groups.
LIMITS are age and size, where a topic has some; DROPPED is what groups had not settled of the messages that these have removed.`,
		Args: noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			rows, known, err := a.listTopics(ctx, c, client.BacklogFilter{})
			if err != nil {
				return err
			}
			limited := slices.ContainsFunc(rows, func(r topicRow) bool { return r.limitsShown != (limitsShown{}) })
			return a.print(rows, func(w io.Writer) {
				fmt.Fprint(w, "TOPIC\tQUEUES\tMESSAGES\tSENT\tUNIQUE FOR")
				if limited {
					fmt.Fprint(w, "\tLIMITS\tDROPPED")
				}
				if known {
					fmt.Fprint(w, "\tDELAYED\tGROUPS")
				}
				fmt.Fprintln(w)
				for _, r := range rows {
					fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%s", r.Name, r.Queues, r.Messages, r.Sent, time.Duration(r.UniqueKeyMs)*time.Millisecond)
					if limited {
						fmt.Fprintf(w, "\t%s\t%d", r.limits(), r.Dropped)
					}
					if known {
						fmt.Fprintf(w, "\t%d\t%s", r.Delayed, r.text())
					}
					fmt.Fprintln(w)
				}
			})
		}),
	}
}

// listTopics asks for all topics, and what groups have still to do of those that the filter names. known is false when
// that is left out.
func (a *app) listTopics(ctx context.Context, c *client.Client, f client.BacklogFilter) (rows []topicRow, known bool, err error) {
	topics, err := c.ListTopics(ctx)
	if err != nil {
		return nil, false, err
	}
	limits, err := listLimits(ctx, c)
	if err != nil {
		return nil, false, err
	}
	backlog, known, err := a.listBacklog(ctx, c, f)
	if err != nil {
		return nil, false, err
	}
	byTopic := backlogByTopic(backlog)
	rows = make([]topicRow, 0, len(topics))
	for _, t := range topics {
		row := topicRow{t.Name, t.ID, int(t.Queues), t.Messages, t.Sent, t.UniqueKeyMs, shownLimits(limits[t.ID]), byTopic[t.Name]}
		if known && row.topicBacklog == nil { // made since
			row.topicBacklog = &topicBacklog{Groups: []topicWork{}}
		}
		rows = append(rows, row)
	}
	return rows, known, nil
}

func (a *app) topicPurge() *cobra.Command {
	return a.topicLoss("purge", "purged", "Let go of every message that a topic has now", (*client.Client).PurgeTopic)
}

func (a *app) topicDelete() *cobra.Command {
	c := a.topicLoss("delete", "deleted", "Delete a topic and its messages", (*client.Client).DeleteTopic)
	c.Aliases = deleteAliases
	return c
}

// topicLoss is purge and delete: both take messages from whoever still needs them.
func (a *app) topicLoss(verb, done, short string, call func(*client.Client, context.Context, string) error) *cobra.Command {
	c := &cobra.Command{Use: verb + " NAME", Short: short, Long: short + ". " + askHelp, Args: oneName("topic")}
	c.RunE = a.afterQuestion(c, "topic", lostOfTopic, func(ctx context.Context, c *client.Client, name string) error {
		if err := call(c, ctx, name); err != nil {
			return err
		}
		return a.done(done, "topic", name)
	})
	return c
}

// done says that a change was made.
func (a *app) done(what, kind, name string) error {
	return a.print(map[string]string{"done": what, kind: name}, func(w io.Writer) {
		fmt.Fprintf(w, "%s %s %s\n", kind, name, what)
	})
}
