package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// unsubscribeLine is the effect of unsubscribing a group from a topic.
type unsubscribeLine struct {
	Group   string `json:"group"`
	Topic   string `json:"topic"`
	DryRun  bool   `json:"dry_run"`
	Dropped uint64 `json:"dropped"` // unfinished jobs; an upper bound if the group has a filter
	Leased  uint64 `json:"leased"`  // part of Dropped
	Delayed uint64 `json:"delayed"` // delayed messages of the topic

	filtered bool
}

func (a *app) groupUnsubscribe() *cobra.Command {
	var topics []string
	var dryRun, yes bool
	c := &cobra.Command{
		Use: "unsubscribe NAME --topic T --yes", Short: "Stop a group from reading a topic, and drop its backlog there",
		Args: oneName("group"),
		Long: `Stops a group from reading a topic. Use it when the group's workers no longer read one of its topics,
whose backlog would otherwise keep the log until the disk is full.

The command drops the group's unfinished jobs in that topic, including leased and suspended ones. The
group skips all later messages, and its consumers of the topic are refused. Its dead letters stay, but
can only be retried with --to. Other groups are not affected. Without --yes, the command only says how
many jobs it would drop.

If the group's backlog has filled the disk, the broker frees space within seconds. A broker that has
--retention set also needs --retention-size for that.

The topic stays in the group's list, with the reserved tag filter ` + codec.UnsubscribedTag + `, and does not
count as unread. To subscribe again, run 'leasemq group filter NAME --topic T --all'. The group may then
also get the messages of the last minute, and 'leasemq group reset' delivers earlier ones.`,
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			if len(topics) == 0 {
				return usageError{errors.New("--topic is empty")}
			}
			lines, jobs := make([]unsubscribeLine, len(topics)), make([]string, len(topics))
			for i, topic := range topics {
				lines[i] = unsubscribeLine{Group: args[0], Topic: topic, DryRun: dryRun}
				if err := lines[i].count(ctx, c); err != nil {
					return err
				}
				jobs[i] = lines[i].jobs()
			}
			if !dryRun && !yes {
				return usageError{fmt.Errorf("%s would drop %s; confirm that with --yes", args[0], strings.Join(jobs, ", "))}
			}
			for _, line := range lines {
				if !dryRun {
					if err := unsubscribe(ctx, c, line.Group, line.Topic); err != nil {
						return err
					}
				}
				if err := a.print(line, line.text); err != nil {
					return err
				}
			}
			return nil
		}),
	}
	flags := c.Flags()
	flags.StringSliceVar(&topics, "topic", nil, "topic that the group stops reading; can be repeated")
	flags.BoolVar(&dryRun, "dry-run", false, "print the effect without changing anything")
	flags.BoolVarP(&yes, "yes", "y", false, "confirm that the jobs are dropped")
	c.MarkFlagRequired("topic")
	return c
}

func (l *unsubscribeLine) count(ctx context.Context, c *client.Client) error {
	if _, _, err := clienthook.Of(c).MatchFilter(ctx, l.Group, l.Topic); err != nil { // fails unless the group reads the topic
		return err
	}
	rows, err := c.Backlog(ctx, client.BacklogFilter{Group: l.Group, Topic: l.Topic})
	for _, x := range rows {
		l.Dropped, l.Leased, l.Delayed, l.filtered = x.Open, x.Leased, x.Delayed, x.Filtered
	}
	return err
}

// unsubscribe sets the filter first. If the reset then fails, the broker makes up for it within a minute.
func unsubscribe(ctx context.Context, c *client.Client, group, topic string) error {
	if _, err := c.SetFilter(ctx, group, topic, client.FilterOptions{Tags: []string{codec.UnsubscribedTag}}); err != nil {
		return err
	}
	if _, err := c.ResetGroup(ctx, group, client.Latest(), client.ResetOptions{Topic: topic}); err != nil {
		return fmt.Errorf("%s has unsubscribed from %s, but has not dropped its jobs yet: %w", group, topic, err)
	}
	return nil
}

func (l *unsubscribeLine) jobs() string {
	text := counted(l.Dropped, "unfinished job")
	if l.filtered && l.Dropped > 0 {
		text = "up to " + text
	}
	if l.Leased > 0 {
		text += fmt.Sprintf(" (%d leased)", l.Leased)
	}
	if l.Delayed > 0 {
		text += " and " + counted(l.Delayed, "delayed job")
	}
	return text + " of " + l.Topic
}

func (l *unsubscribeLine) text(w io.Writer) {
	if l.DryRun {
		fmt.Fprintf(w, "%s would drop %s; nothing was done: --dry-run\n", l.Group, l.jobs())
		return
	}
	fmt.Fprintf(w, "dropped %s\n%s\n", l.jobs(), unsubscribedNote(l.Group, l.Topic))
}

func unsubscribedNote(group, topic string) string {
	return fmt.Sprintf("%s has unsubscribed from %s; to subscribe again, run: leasemq group filter %[1]s --topic %[2]s --all",
		group, topic)
}

// unsubscribedTopics returns the topics in the backlog of a group from which it has unsubscribed.
func unsubscribedTopics(ctx context.Context, c *client.Client, backlog []client.Backlog) (topics []string, err error) {
	for _, x := range backlog {
		if !x.Filtered {
			continue
		}
		matched, all, err := clienthook.Of(c).MatchFilter(ctx, x.Group, x.Topic, codec.UnsubscribedTag)
		if _, refused := errors.AsType[*client.StatusError](err); err != nil && !refused { // the topic may be gone
			return nil, err
		}
		if len(matched) == 1 && all == 1 {
			topics = append(topics, x.Topic)
		}
	}
	return topics, nil
}

// explainSubscriptions names the topics from which the group has unsubscribed.
func (g *groupShown) explainSubscriptions(w io.Writer) {
	for _, topic := range g.Unsubscribed {
		fmt.Fprintf(w, "\n%s\n", unsubscribedNote(g.Name, topic))
	}
}
