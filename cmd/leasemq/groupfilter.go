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

// filterLine is the result of changing a group's tag filter.
type filterLine struct {
	Group   string   `json:"group"`
	Topic   string   `json:"topic"`
	Tags    []string `json:"tags"`
	DryRun  bool     `json:"dry_run"`
	Changed bool     `json:"changed"`
	Skipped uint64   `json:"skipped"`
	Waiting uint64   `json:"waiting"`
	// Excluded is set if the filter changes to some tags.
	Excluded *excludedJobs `json:"excluded,omitempty"`
}

func (a *app) groupFilter() *cobra.Command {
	var topic string
	var all, show, yes bool
	var o client.FilterOptions
	c := &cobra.Command{
		Use: "filter NAME --topic T [--tag TAG ... | --all]", Short: "Show or change a group's tag filter for a topic",
		Args: oneName("group"),
		Long: `Shows or changes the tag filter with which a group reads a topic.

A consumer keeps working if it asks for all tags of the filter, or for no tags. To change the filter
without an outage, start the consumers with both the old and the new tags, change the filter, and
then remove the old tags from the consumers.

Leased jobs finish as usual. Other messages that do not match the new filter are skipped, including
retrying ones. Messages that were skipped earlier stay skipped; use 'leasemq group reset' to deliver
them. The command lists the jobs that it skips. If there are any, it first asks at a terminal. --yes
skips the question, and scripts are never asked. A filter therefore cannot pause a task. Give such a
task its own topic, and pause its group.

Without --tag and --all, the command shows the filter. The broker stores only hashes of the tags, so
the command looks for their names in the action log and in the topic's oldest and newest messages.
It reports how many tags it could not name.`,
		PreRunE: func(c *cobra.Command, _ []string) error {
			show = !c.Flags().Changed("tag") && !c.Flags().Changed("all")
			if !show && all == (len(o.Tags) > 0) {
				return usageError{errors.New("use either --tag, which can be repeated, or --all for every message")}
			}
			if err := checkTags(o.Tags); err != nil {
				return usageError{fmt.Errorf("%w, or --all for every message", err)}
			}
			return nil
		},
		RunE: func(command *cobra.Command, args []string) error {
			if show {
				return a.asks(func(ctx context.Context, c *client.Client, args []string) error {
					return a.showFilter(ctx, c, args[0], topic)
				})(command, args)
			}
			return a.connects(func(ctx context.Context, c *client.Client, args []string) error {
				return a.changeFilter(ctx, c, args[0], topic, o, yes)
			})(command, args)
		},
	}
	flags := c.Flags()
	flags.StringVar(&topic, "topic", "", "topic that the group reads")
	flags.StringSliceVar(&o.Tags, "tag", nil, "deliver only messages with one of these tags")
	flags.BoolVar(&all, "all", false, "remove the filter and deliver every message")
	flags.BoolVar(&o.DryRun, "dry-run", false, "print the effect without changing anything")
	flags.BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	c.MarkFlagRequired("topic")
	return c
}

func (a *app) changeFilter(ctx context.Context, c *client.Client, group, topic string, o client.FilterOptions, yes bool) error {
	set := func(dryRun bool) (*client.FilterChange, error) {
		ctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		return c.SetFilter(ctx, group, topic, client.FilterOptions{Tags: o.Tags, DryRun: dryRun})
	}
	var excluded *excludedJobs
	if len(o.Tags) > 0 {
		x, err := set(true)
		if err != nil && !errors.Is(err, client.ErrNotAllowed) { // a user may manage a group without looking at it
			return err
		}
		if err != nil || x.Changed {
			excluded = a.countExcluded(ctx, c, group, topic, o.Tags)
		}
	}
	if excluded != nil && excluded.String() != "" && !o.DryRun && !yes && isTerminal(a.stdin) && isTerminal(a.stderr) {
		if err := a.confirm(ctx, fmt.Sprintf("%s would skip %s. Change the filter", group, excluded)); err != nil {
			return err
		}
	}
	x, err := set(o.DryRun)
	if err != nil {
		return err
	}
	line := filterLine{group, topic, append([]string{}, o.Tags...), o.DryRun, x.Changed, x.Skipped, x.Waiting, excluded}
	return a.print(line, func(w io.Writer) { line.text(w) })
}

// checkTags rejects a tag that looks like a list or a pattern. Filters match tags literally, so the group would skip
// the intended messages.
func checkTags(tags []string) error {
	for _, tag := range tags {
		if tag != strings.TrimSpace(tag) || strings.ContainsAny(tag, "*|") {
			return fmt.Errorf(
				"--tag: %q matches only messages with exactly that tag. Write tags with commas and no spaces, as in "+
					"--tag paid,refund",
				tag)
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
		fmt.Fprintf(w, "skipped messages stay skipped: %s\n", counted(l.Skipped, "message"))
	}
	switch {
	case l.Excluded == nil || l.Excluded.String() == "":
	case l.DryRun:
		fmt.Fprintf(w, "it would skip %s\n", l.Excluded)
	default:
		fmt.Fprintf(w, "it skips %s\n", l.Excluded)
	}
}
