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

// topicLimitsHelp says what the limits of a topic do.
const topicLimitsHelp = `
--max-age and --max-size limit what the topic keeps. The broker deletes the oldest messages beyond
these limits EVEN IF A GROUP HAS NOT PROCESSED THEM. A leased message stays with its consumer, and a
dead letter stays for as long as its group keeps it. The age of a delayed message counts from its
due time.

The broker's own --retention and --retention-size also apply, and the stricter limit wins. A value
of 0 removes a limit.`

// topicLimits are the flags of the limits of a topic.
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

// setIn puts the limits that were named into the options of a request. zero is what 0 stands for there.
func (l *topicLimits) setIn(o *client.TopicOptions, c *cobra.Command, zero int64) {
	if o.MaxAge = l.age; l.age == 0 && c.Flags().Changed("max-age") {
		o.MaxAge = time.Duration(zero)
	}
	if o.MaxBytes = int64(l.size); l.size == 0 && c.Flags().Changed("max-size") {
		o.MaxBytes = zero
	}
}

// limitsShown are the limits of a topic and what they have removed, for who has some.
type limitsShown struct {
	MaxAgeMs uint64 `json:"max_age_ms,omitempty"`
	MaxBytes uint64 `json:"max_bytes,omitempty"`
	Removed  uint64 `json:"removed_by_limits,omitempty"`
	Dropped  uint64 `json:"dropped_by_limits,omitempty"` // unsettled ones, for each group that had not settled them
}

// listLimits asks for the limits of topics; an older broker has none.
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

// limits are age and size in a few words; "-" where there are none.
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
