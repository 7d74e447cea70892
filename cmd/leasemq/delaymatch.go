package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// delayedMatch selects delayed messages by tag and order key. The zero value selects all.
type delayedMatch struct{ tag, orderKey string }

func (m *delayedMatch) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&m.tag, "tag", "", "select the messages with this tag")
	c.Flags().StringVar(&m.orderKey, "order-key", "", "select the messages with this order key")
}

// checkNotEmpty returns an error if one of the named flags has an empty value. An unset shell variable must not widen a
// selection.
func checkNotEmpty(c *cobra.Command, names ...string) error {
	for _, name := range names {
		if flag := c.Flags().Lookup(name); flag.Changed && flag.Value.String() == "" {
			return usageError{fmt.Errorf("--%s needs a value", name)}
		}
	}
	return nil
}

func (m delayedMatch) pages(c *client.Client, topic string, from time.Time) *client.DelayedPages {
	pages := c.DelayedPages(topic, from)
	pages.Tag, pages.OrderKey = m.tag, m.orderKey
	return pages
}

// flags returns the flags that select the same messages, quoted for a shell.
func (m delayedMatch) flags() (text string) {
	if m.tag != "" {
		text += " --tag " + shellWord(m.tag)
	}
	if m.orderKey != "" {
		text += " --order-key " + shellWord(m.orderKey)
	}
	return text
}

var plainWordPattern = regexp.MustCompile(`^[\w.:/@+-]+$`)

func shellWord(s string) string {
	if plainWordPattern.MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(escaped(s), "'", `'\''`) + "'"
}

// eachDelayedPage calls visit for each page of the matching messages of a topic. --timeout applies to each page.
func (a *app) eachDelayedPage(
	ctx context.Context, c *client.Client, topic string, m delayedMatch, visit func(context.Context, []client.DelayedInfo) error,
) error {
	pages := m.pages(c, topic, time.Time{})
	for {
		within, cancel := context.WithTimeout(ctx, a.timeout)
		list, err := pages.Next(within, protocol.MaxListDelayed)
		if len(list) > 0 {
			err = visit(within, list)
		}
		if cancel(); err != nil || len(list) == 0 {
			return err
		}
	}
}

func (a *app) countDelayed(ctx context.Context, c *client.Client, topic string, m delayedMatch) (n uint64, err error) {
	err = a.eachDelayedPage(ctx, c, topic, m, func(_ context.Context, list []client.DelayedInfo) error {
		n += uint64(len(list))
		return nil
	})
	return n, err
}

// noteDelayed says which matching messages of a group's topics are still delayed, and how to recall them.
func (a *app) noteDelayed(ctx context.Context, c *client.Client, f client.BacklogFilter, m delayedMatch) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	rows, err := c.Backlog(ctx, f)
	if err != nil {
		a.note("delayed messages are not cancelled: see leasemq delay recall --help")
	}
	for _, row := range rows {
		if row.Delayed == 0 {
			continue
		}
		recall := "leasemq delay recall --topic " + shellWord(row.Topic)
		switch n, err := a.countDelayed(ctx, c, row.Topic, m); {
		case errors.Is(err, client.ErrUnsupported):
			a.note("%s has %s, which are not cancelled; to recall one, run: %s ID",
				row.Topic, counted(row.Delayed, "delayed message"), recall)
		case err != nil:
			a.note("%s has %s, which are not cancelled; to recall those that match for all groups, run: %s%s",
				row.Topic, counted(row.Delayed, "delayed message"), recall, m.flags())
		case n > 0:
			a.note("not cancelled: %s of %s; to recall for all groups, run: %s%s",
				counted(n, "matching delayed message"), row.Topic, recall, m.flags())
		}
	}
}

var delayedMessages = &jobState{noun: "delayed message"}

// recallMatching recalls all delayed messages of a topic that match.
func (a *app) recallMatching(ctx context.Context, c *client.Client, m delayedMatch, f *handleFlags) (err error) {
	var result handledLine
	if result.Matched, err = a.countDelayed(ctx, c, f.topic, m); err != nil {
		return err
	}
	matching := delayedMessages.matching(result.Matched, f.topic)
	if f.options.DryRun || result.Matched == 0 {
		return a.print(result, func(w io.Writer) { fmt.Fprintln(w, matching) })
	}
	if a.note("%s", matching); !f.yes && isTerminal(a.stdin) && isTerminal(a.stderr) {
		if err := a.confirm(ctx, "No group will get them. Recall them"); err != nil {
			return err
		}
	}
	err = a.eachDelayedPage(ctx, c, f.topic, m, func(ctx context.Context, list []client.DelayedInfo) error {
		return recallPage(ctx, c, f.topic, list, &result)
	})
	if result.Matched = max(result.Matched, result.Done); err == nil {
		result.Gone = result.Matched - result.Done
	} else {
		a.note("run the same command again to process the rest")
	}
	return errors.Join(err, a.print(result, func(w io.Writer) {
		fmt.Fprintf(w, "recalled %d of %s of %s", result.Done, counted(result.Matched, delayedMessages.noun), f.topic)
		if result.Gone > 0 {
			fmt.Fprintf(w, "; %d were no longer delayed", result.Gone)
		}
		fmt.Fprintln(w)
	}))
}

// recallPage recalls the listed messages, and counts those that were still delayed.
func recallPage(ctx context.Context, c *client.Client, topic string, list []client.DelayedInfo, result *handledLine) error {
	ids := make([]client.DelayedID, len(list))
	for i := range list {
		ids[i] = list[i].ID
	}
	errs, failure := c.Recall(ctx, topic, ids...)
	for _, err := range errs {
		if err == nil {
			result.Done++
		} else if !errors.Is(err, client.ErrAlreadyDelivered) && !errors.Is(err, client.ErrNotPending) {
			failure = err
		}
	}
	return failure
}
