package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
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
	var all, show, yes, keep, handBack bool
	var o client.FilterOptions
	c := &cobra.Command{
		Use: "filter NAME --topic T [--tag TAG ... | --all | --keep | --hand-back]", Short: "Show or change a group's tag filter for a topic",
		Args: oneName("group"),
		Long: `Shows or changes the tag filter with which a group reads a topic.

Workers add the tags that they name, and get only the jobs with those tags. Only this command removes
a tag: change the filter, and then deploy the workers without it. Once you have set the filter, a worker
with a further tag waits until you add that tag, or until --hand-back lets workers add tags again.

A worker that names no tag does not start while the filter is one that other consumers have set. Use
--all if it should get every message, or --keep to make that filter yours.

The gateway refuses a RocketMQ consumer with a tag that the filter lacks. Always change the filter
first, and then deploy the consumers. Messages with a new tag wait meanwhile.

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
			if handBack {
				return a.asks(func(ctx context.Context, c *client.Client, args []string) error {
					r := protocol.HandBackRequest{Subject: protocol.SubjectFilter, Group: args[0], Topic: topic}
					if err := plumbing.HandBack(ctx, c, r); err != nil {
						return err
					}
					return a.done("updated", "group", args[0])
				})(command, args)
			}
			if keep {
				return a.asks(func(ctx context.Context, c *client.Client, args []string) error {
					if err := plumbing.KeepFilter(ctx, c, args[0], topic); err != nil {
						return err
					}
					return a.done("updated", "group", args[0])
				})(command, args)
			}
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
	flags.BoolVar(&keep, "keep", false, "keep the filter as it is, also for workers that name no tag")
	flags.BoolVar(&handBack, "hand-back", false, "let workers add their tags again")
	for _, other := range []string{"tag", "all", "dry-run"} {
		c.MarkFlagsMutuallyExclusive("hand-back", "keep", other)
	}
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
	if excluded != nil && !o.DryRun && !yes && isTerminal(a.stdin) && isTerminal(a.stderr) {
		isStale := false
		err := a.confirmLoss(ctx, "Change the filter", func() string {
			if isStale {
				excluded = a.countExcluded(ctx, c, group, topic, o.Tags)
			}
			isStale = true
			if excluded.String() == "" {
				return ""
			}
			return fmt.Sprintf("%s would skip %s.", group, excluded)
		})
		if err != nil {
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

// These constants limit the search for the jobs that a new filter excludes, and the list of their tags.
const (
	maxInspectedJobs = 100_000
	maxShownTags     = 10
)

// excludedJobs counts the jobs of a group that a new filter excludes.
type excludedJobs struct {
	Open    map[string]uint64 `json:"open"`    // by tag
	Delayed uint64            `json:"delayed"` // including those that the current filter excludes too
	Partial bool              `json:"partial"` // not all jobs were inspected
}

// countExcluded counts for at most countPatience. A failure only makes the result partial.
func (a *app) countExcluded(ctx context.Context, c *client.Client, group, topic string, tags []string) *excludedJobs {
	ctx, cancel := context.WithTimeout(ctx, countPatience)
	defer cancel()
	x, inspected := &excludedJobs{Open: map[string]uint64{}}, 0
	for m, err := range c.OpenMessages(ctx, group, topic) {
		if inspected++; err != nil || inspected > maxInspectedJobs {
			x.Partial = true
			return x
		}
		if !slices.Contains(tags, m.Tag()) {
			x.Open[m.Tag()]++
		}
	}
	delayed, err := admin.CountDelayed(ctx, c, topic)
	for _, tag := range slices.Compact(slices.Sorted(slices.Values(tags))) {
		if delayed > 0 {
			matching, failure := a.countDelayed(ctx, c, topic, delayedMatch{tag: tag})
			delayed, err = delayed-min(matching, delayed), errors.Join(err, failure)
		}
	}
	if x.Partial = err != nil; !x.Partial {
		x.Delayed = delayed
	}
	return x
}

// String lists the jobs. It is empty if there are none.
func (x *excludedJobs) String() string {
	tags := slices.SortedFunc(maps.Keys(x.Open), func(a, b string) int {
		return cmp.Or(cmp.Compare(x.Open[b], x.Open[a]), cmp.Compare(a, b))
	})
	var parts []string
	var others uint64
	for i, tag := range tags {
		switch {
		case i >= maxShownTags:
			others += x.Open[tag]
		case tag == "":
			parts = append(parts, counted(x.Open[tag], "job")+" without a tag")
		default:
			parts = append(parts, fmt.Sprintf("%s with the tag %q", counted(x.Open[tag], "job"), tag))
		}
	}
	if others > 0 {
		parts = append(parts, counted(others, "job")+" with other tags")
	}
	if x.Delayed > 0 {
		parts = append(parts, counted(x.Delayed, "delayed job"))
	}
	if x.Partial {
		parts = append(parts, "any jobs with other tags among those that could not be counted")
	}
	return strings.Join(parts, ", ")
}

// These constants limit the search for the names of a filter's tags.
const (
	tagActions  = 1000
	tagQueues   = 32
	tagMessages = 256 // at each end of a queue
)

// shownFilter is a group's tag filter for a topic, with the tag names found so far.
type shownFilter struct {
	Group   string   `json:"group"`
	Topic   string   `json:"topic"`
	All     bool     `json:"all"` // there is no filter
	Tags    []string `json:"tags"`
	Unnamed int      `json:"unnamed"` // the number of tags whose names were not found

	tried map[string]bool
}

func (a *app) showFilter(ctx context.Context, c *client.Client, group, topic string) error {
	search := tagSearch{client: c, actions: admin.ActionFilter{Group: group, Topic: topic, Max: tagActions}}
	f, err := search.find(ctx, group, topic)
	if err != nil {
		return err
	}
	return a.print(f, f.text)
}

// tagSearch finds the names of the tags in filters. However many filters it is asked for, it reads the action log and the
// list of topics at most once.
type tagSearch struct {
	client  *client.Client
	actions admin.ActionFilter // the part of the action log to read

	logged map[bindingName][]string // the tags that the action log names; nil until it is read
	queues map[string]int           // by topic; nil until the topics are listed
}

type bindingName struct{ group, topic string }

// find returns the filter of a group on a topic, with the names of as many tags as can be found.
func (s *tagSearch) find(ctx context.Context, group, topic string) (*shownFilter, error) {
	f := &shownFilter{Group: group, Topic: topic, Tags: []string{}, tried: map[string]bool{"": true}}
	if err := f.try(ctx, s.client, []string{codec.UnsubscribedTag}); err != nil {
		return nil, err
	}
	for _, search := range []func(context.Context, *shownFilter) error{s.searchActions, s.searchMessages} {
		if f.Unnamed == 0 {
			break
		}
		if err := search(ctx, f); err != nil && !errors.Is(err, client.ErrNotAllowed) {
			return nil, err
		}
	}
	slices.Sort(f.Tags)
	return f, nil
}

// try asks the broker which of the candidate tags are in the filter, adds them to f.Tags, and updates f.All and
// f.Unnamed.
func (f *shownFilter) try(ctx context.Context, c *client.Client, tags []string) error {
	var untried []string
	for _, tag := range tags {
		if !f.tried[tag] {
			f.tried[tag] = true
			untried = append(untried, tag)
		}
	}
	matched, all, err := clienthook.Of(c).MatchFilter(ctx, f.Group, f.Topic, untried...)
	if err != nil {
		return err
	}
	f.Tags = append(f.Tags, matched...)
	f.All, f.Unnamed = all == 0, max(all-len(f.Tags), 0)
	return nil
}

func (s *tagSearch) searchActions(ctx context.Context, f *shownFilter) error {
	if s.logged == nil {
		logged := map[bindingName][]string{}
		for x, err := range admin.Actions(ctx, s.client, s.actions) {
			if err != nil {
				return err
			}
			for _, prefix := range []string{"--tag ", "adds "} {
				if list, ok := strings.CutPrefix(x.Details, prefix); ok && x.Error == "" {
					name := bindingName{x.Group, x.Topic}
					logged[name] = append(logged[name], strings.Split(strings.TrimSuffix(list, " (declared by workers)"), ",")...)
				}
			}
		}
		s.logged = logged
	}
	return f.try(ctx, s.client, s.logged[bindingName{f.Group, f.Topic}])
}

func (s *tagSearch) searchMessages(ctx context.Context, f *shownFilter) error {
	if s.queues == nil {
		topics, err := s.client.ListTopics(ctx)
		if err != nil {
			return err
		}
		s.queues = map[string]int{}
		for _, t := range topics {
			s.queues[t.Name] = int(t.Queues)
		}
	}
	for queue := 0; queue < min(s.queues[f.Topic], tagQueues) && f.Unnamed > 0; queue++ {
		end, err := f.searchQueue(ctx, s.client, queue, 0)
		if err == nil && end > tagMessages && f.Unnamed > 0 {
			_, err = f.searchQueue(ctx, s.client, queue, end-tagMessages)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (f *shownFilter) searchQueue(ctx context.Context, c *client.Client, queue int, offset uint64) (end uint64, err error) {
	seen, err := c.Peek(ctx, f.Topic, queue, offset, tagMessages)
	if err != nil {
		return 0, err
	}
	var tags []string
	for _, m := range seen.Messages {
		tags = append(tags, m.Tag())
	}
	return seen.End, f.try(ctx, c, tags)
}

func (f *shownFilter) text(w io.Writer) {
	if f.All {
		fmt.Fprintf(w, "%s gets every message of %s\n", f.Group, f.Topic)
		return
	}
	if f.Unnamed == 0 && slices.Equal(f.Tags, []string{codec.UnsubscribedTag}) {
		fmt.Fprintln(w, unsubscribedNote(f.Group, f.Topic))
		return
	}
	var tags []string
	for _, tag := range f.Tags {
		tags = append(tags, strconv.Quote(tag))
	}
	if f.Unnamed > 0 {
		tags = append(tags, counted(f.Unnamed, "tag")+" of unknown name (see --help)")
	}
	fmt.Fprintf(w, "%s gets messages of %s with these tags: %s\n", f.Group, f.Topic, strings.Join(tags, ", "))
}
