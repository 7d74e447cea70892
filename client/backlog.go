package client

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Backlog counts the messages of one topic by their state in one group.
type Backlog struct {
	Topic string
	Group string // empty if no visible group reads the topic; then only the topic's counts are set

	// HiddenGroups is the number of groups that read the topic and have no row, because the user has no right to see
	// them. It is 0 if BacklogFilter.Group is set.
	HiddenGroups int

	Ready   uint64 // ready for the next pop
	Leased  uint64 // leased to consumers
	Waiting uint64 // retrying, suspended, or ready again after an earlier lease; the latter also count as Ready
	Open    uint64 // ready, blocked, leased, retrying or suspended; 0 when the group has caught up
	Delayed uint64 // delayed messages of the topic
	Dead    uint64 // dead letters, which the other fields do not count
	// Suspended is the number of jobs that sleep, or wait for a signal or for their children.
	Suspended uint64
	// Oldest is how long the oldest ready message has been available, which measures the group's lag. It is 0 if no
	// message is ready.
	Oldest time.Duration

	// Settled is the number of messages that the group has finished since it was bound to the topic, or since the topic
	// was last purged. Sent is the number of messages ever sent to the topic, except those that are still delayed.
	// Apart from a purge, both only grow, so two calls give a rate.
	Settled, Sent uint64

	// ForKeys is the number of messages that are blocked by their order key (GroupOptions.Ordered, MaxPerKey,
	// MaxKeyRate). They count as Open, but not as Ready. HeldKeys is the number of keys that have blocked messages.
	ForKeys, HeldKeys uint64

	// The next four fields say what keeps ready messages from starting. They are zero if no message is ready, and with a
	// broker that is too old to report them.
	Suspects      uint64 // ready messages that have lost two sessions, and must each run alone in a consumer
	Isolated      int    // consumers of the group that run a suspect, and so get nothing else
	AtRate        bool   // the group has used up GroupOptions.MaxRate
	AtMaxInFlight bool   // a queue with ready messages has GroupOptions.MaxInFlight leases

	// Assigned reports whether each queue belongs to one consumer. Client.GroupOffsets returns the owners.
	Assigned bool

	// Filtered reports whether the group has a tag filter. If so, Ready, Open and Delayed are upper bounds, because
	// they include excluded messages until a pop has skipped them.
	Filtered bool

	// KeptLog is the number of bytes of log that retention cannot delete because of these messages, measured from the
	// oldest file to the end of the log. KeptWhy gives the reason in words.
	KeptLog uint64
	KeptWhy string

	// Paused reports whether the group is paused. PauseLeft is the remaining time, or 0 if the pause lasts until
	// Client.ResumeGroup.
	Paused    bool
	PauseLeft time.Duration
}

func backlogOf(x *protocol.Backlog) Backlog {
	b := Backlog{
		Topic: x.Topic, Group: x.Group, Ready: x.Ready, Leased: x.Leased, Waiting: x.Waiting, Open: x.Open, Delayed: x.Delayed,
		Filtered: x.Filtered, KeptLog: x.KeptLog, KeptWhy: x.KeptWhy, Dead: x.Dead, Settled: x.Settled, Sent: x.Sent, ForKeys: x.ForKeys, HeldKeys: x.HeldKeys, Assigned: x.Assigned,
		Oldest: time.Duration(min(x.OldestMs, math.MaxInt64/uint64(time.Millisecond))) * time.Millisecond,
	}
	b.Paused, b.PauseLeft = pauseOf(x.PausedMs)
	return b
}

// pauseOf decodes the remaining time of a group's pause. left is 0 if the pause has no end.
func pauseOf(ms uint64) (paused bool, left time.Duration) {
	if ms == 0 || ms > math.MaxInt64/uint64(time.Millisecond) {
		return ms != 0, 0
	}
	return true, time.Duration(ms) * time.Millisecond
}

// BacklogFilter selects rows for Client.Backlog. The zero value selects all.
type BacklogFilter struct {
	Topic string // empty selects all topics
	Group string // empty selects all groups, and the topics that no group reads
}

// Backlog returns a row for each topic and each group that is bound to it, sorted by topic and then by group. Subscribe
// or the first pop binds a group.
//
// The counts of a row are exact when the broker reads them, unless the group has a tag filter or retention has deleted
// messages from the middle of a queue. With many topics and groups, rows may be read a few milliseconds apart.
//
// Errors: ErrTopicNotFound or ErrGroupNotFound for a name in f; ErrUnsupported if the broker is too old for this call.
func (c *Client) Backlog(ctx context.Context, f BacklogFilter) ([]Backlog, error) {
	request := protocol.ListBacklogRequest{Topic: f.Topic, Group: f.Group}
	illegal := request.Validate()
	found := map[BacklogFilter]Backlog{} // a topic that is purged between two pages is listed twice
	for {
		var page protocol.ListBacklogAnswer
		if err := c.admin(ctx, protocol.OpListBacklog, illegal, &request, &page); err != nil {
			return nil, err
		}
		holdups := make(map[int]protocol.Holdup, len(page.Holdups))
		for _, x := range page.Holdups {
			holdups[int(x.Row)] = x
		}
		suspended := make(map[int]uint64, len(page.Suspended))
		for _, x := range page.Suspended {
			suspended[int(x.Row)] = x.Jobs
		}
		for i := range page.Rows {
			row, x := backlogOf(&page.Rows[i]), holdups[i]
			row.Suspects, row.Isolated, row.AtRate, row.AtMaxInFlight = uint64(x.Suspects), int(x.Isolated), x.AtRate, x.AtMaxInFlight
			row.Suspended = suspended[i]
			found[BacklogFilter{row.Topic, row.Group}] = row
		}
		if request.From = page.Next; page.Next == 0 {
			break
		}
	}
	var hidden map[string]int
	if f.Group == "" {
		var err error
		if hidden, err = c.HiddenGroups(ctx); err != nil {
			return nil, err
		}
	}
	list := make([]Backlog, 0, len(found))
	for _, row := range found {
		row.HiddenGroups = hidden[row.Topic]
		list = append(list, row)
	}
	slices.SortFunc(list, func(a, b Backlog) int { return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Group, b.Group)) })
	return list, nil
}
