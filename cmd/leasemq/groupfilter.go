package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
)

// filterLine is what a changed filter meets.
type filterLine struct {
	Group   string   `json:"group"`
	Topic   string   `json:"topic"`
	Tags    []string `json:"tags"`
	DryRun  bool     `json:"dry_run"`
	Changed bool     `json:"changed"`
	Skipped uint64   `json:"skipped"`
	Waiting uint64   `json:"waiting"`
}

func (a *app) groupFilter() *cobra.Command {
	var topic string
	var all, show bool
	var o client.FilterOptions
	c := &cobra.Command{
		Use: "filter NAME --topic T [--tag TAG ... | --all]", Short: "Show or change the tags with which a group reads a topic", Args: oneName("group"),
		Long: `Changes the tag filter with which a group reads a topic. Consumers go on if they ask for all tags of the filter, or for none. So start
consumers with the old tags and the new ones, change the filter, and take the old tags from the consumers afterwards.

Messages that the group has passed stay passed; leasemq group reset brings them back. What is held is finished. What comes back, or waits, and
does not fit is passed.

Without --tag and --all it shows the filter. The broker keeps hashes of the tags. Their names are looked for in the log of actions and in
the oldest and newest messages of the topic; tags that are in neither are counted.`,
		PreRunE: func(c *cobra.Command, _ []string) error {
			show = !c.Flags().Changed("tag") && !c.Flags().Changed("all")
			if !show && all == (len(o.Tags) > 0) {
				return usageError{errors.New("either --tag, which can be there more than once, or --all for every message")}
			}
			if err := checkTags(o.Tags); err != nil {
				return usageError{fmt.Errorf("%w, or --all for every message", err)}
			}
			return nil
		},
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			if show {
				return a.showFilter(ctx, c, args[0], topic)
			}
			x, err := c.SetFilter(ctx, args[0], topic, o)
			if err != nil {
				return err
			}
			line := filterLine{args[0], topic, append([]string{}, o.Tags...), o.DryRun, x.Changed, x.Skipped, x.Waiting}
			return a.print(line, func(w io.Writer) { line.text(w) })
		}),
	}
	flags := c.Flags()
	flags.StringVar(&topic, "topic", "", "topic that the group reads")
	flags.StringSliceVar(&o.Tags, "tag", nil, "only messages with one of these tags")
	flags.BoolVar(&all, "all", false, "every message")
	flags.BoolVar(&o.DryRun, "dry-run", false, "only say what would happen")
	c.MarkFlagRequired("topic")
	return c
}

// checkTags finds a tag that is probably meant as a list or a pattern. A filter would pass the messages that were meant.
func checkTags(tags []string) error {
	for _, tag := range tags {
		if tag != strings.TrimSpace(tag) || strings.ContainsAny(tag, "*|") {
			return fmt.Errorf("--tag: %q fits only messages with exactly that tag. Write tags with commas and no spaces, as in --tag paid,refund", tag)
		}
	}
	return nil
}

func (l *filterLine) text(w io.Writer) {
	what := "every message of " + l.Topic
	if len(l.Tags) > 0 {
		what = fmt.Sprintf("messages of %s with the tag %s", l.Topic, escaped(strings.Join(l.Tags, " or ")))
	}
	switch {
	case !l.Changed:
		fmt.Fprintf(w, "%s gets %s, as before\n", l.Group, what)
		return
	case l.DryRun:
		fmt.Fprintf(w, "%s would get %s; nothing was done: --dry-run\n", l.Group, what)
	default:
		fmt.Fprintf(w, "%s gets %s\n", l.Group, what)
	}
	if l.Skipped > 0 {
		fmt.Fprintf(w, "what it has passed stays passed: %s\n", counted(l.Skipped, "message"))
	}
	if l.Waiting > 0 {
		fmt.Fprintf(w, "of %d that came back and wait, those that do not fit are passed\n", l.Waiting)
	}
}
