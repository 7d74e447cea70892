package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const topicLimitsHelp = `
--max-age and --max-size limit what the topic keeps. The broker deletes the oldest messages beyond
these limits EVEN IF A GROUP HAS NOT PROCESSED THEM. A leased message stays with its consumer, and a
dead letter stays for as long as its group keeps it. The age of a delayed message counts from its
due time.

The broker's own --retention and --retention-size also apply, and the stricter limit wins. A value
of 0 removes a limit.`

// topicLimits holds the flags --max-age and --max-size.
type topicLimits struct {
	age  time.Duration
	size byteSize
}

func (l *topicLimits) addTo(c *cobra.Command) {
	c.Long = c.Short + ".\n" + topicLimitsHelp
	durationVar(c.Flags(), &l.age, "max-age", 0,
		"delete messages older than this, even unprocessed ones; 0 is no limit")
	c.Flags().Var(&l.size, "max-size",
		"delete the oldest messages beyond this size, even unprocessed ones; 0 is no limit")
	c.Flags().Lookup("max-size").DefValue = ""
}

// setIn copies the limits from the flags to o. An explicit 0, which means no limit, is replaced by zero, the request's
// value for that.
func (l *topicLimits) setIn(o *client.TopicOptions, c *cobra.Command, zero int64) {
	if o.MaxAge = l.age; l.age == 0 && c.Flags().Changed("max-age") {
		o.MaxAge = time.Duration(zero)
	}
	if o.MaxBytes = int64(l.size); l.size == 0 && c.Flags().Changed("max-size") {
		o.MaxBytes = zero
	}
}

// limitsShown holds a topic's limits and the number of messages that they have deleted.
type limitsShown struct {
	MaxAgeMs uint64 `json:"max_age_ms,omitempty"`
	MaxBytes uint64 `json:"max_bytes,omitempty"`
	Removed  uint64 `json:"removed_by_limits,omitempty"`
	Dropped  uint64 `json:"dropped_by_limits,omitempty"` // deleted messages, once per group that had not finished them
}

// listLimits fetches the limits of topics by ID. It returns nil for a broker that is too old to have them.
func listLimits(ctx context.Context, c *client.Client) (map[uint32]client.TopicLimits, error) {
	limits, err := c.TopicLimits(ctx)
	if errors.Is(err, client.ErrUnsupported) {
		return nil, nil
	}
	return limits, err
}

func shownLimits(l client.TopicLimits) limitsShown {
	return limitsShown{uint64(l.MaxAge.Milliseconds()), uint64(l.MaxBytes), l.Removed, l.Dropped}
}

// limits formats the maximum age and size for a table, or returns "-" if there are no limits.
func (l *limitsShown) limits() string {
	age, size := protocol.TextOfMs(l.MaxAgeMs), protocol.TextOfBytes(l.MaxBytes)
	switch {
	case l.MaxAgeMs != 0 && l.MaxBytes != 0:
		return age + ", " + size
	case l.MaxAgeMs != 0:
		return age
	case l.MaxBytes != 0:
		return size
	}
	return "-"
}

func (a *app) topicShow() *cobra.Command {
	return &cobra.Command{
		Use:   "show NAME",
		Short: "Show the settings, limits and groups of a topic",
		Args:  oneName("topic"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			rows, _, err := a.listTopics(ctx, c, client.BacklogFilter{Topic: args[0]})
			if err != nil {
				return err
			}
			for i := range rows {
				if rows[i].Name == args[0] {
					return a.print(&rows[i], rows[i].show)
				}
			}
			return client.ErrTopicNotFound
		}),
	}
}

func (r *topicRow) show(w io.Writer) {
	fmt.Fprintf(w, "topic %s\n", r.Name)
	fmt.Fprintf(w, "queues\t%d\nmessages\t%d\nsent, ever\t%d\n", r.Queues, r.Messages, r.Sent)
	fmt.Fprintf(w, "unique for\t%s\n", protocol.TextOfMs(uint64(r.UniqueKeyMs)))
	for i := range protocol.TopicRuleTable {
		x := &protocol.TopicRuleTable[i]
		fmt.Fprintf(w, "%s\t%s\n", x.Name, x.Text(x.Get(&r.rules)))
	}
	if r.Priorities {
		fmt.Fprintf(w, "queues by priority\t%s\n", levelsText(r.rules.LevelQueues))
	}
	if r.Removed+r.Dropped > 0 {
		fmt.Fprintf(w, "removed by the limits\t%d\nof these, not done in a group\t%d\n", r.Removed, r.Dropped)
	}
	if r.topicBacklog != nil {
		fmt.Fprintf(w, "delayed\t%d\ngroups\t%s\n", r.Delayed, r.topicBacklog.text())
	}
}
