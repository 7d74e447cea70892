package client

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Backlog is what one group has still to do on one topic that it reads, in messages.
type Backlog struct {
	Topic string
	Group string // empty: no group reads the topic. Then only Delayed and Sent are known

	Ready   uint64 // visible and not leased: the next pops get them
	Leased  uint64 // held by consumers
	Waiting uint64 // given back or expired, and not leased again; Ready has those whose wait is over, too
	Open    uint64 // everything visible or leased that is not settled, each message once: 0 when the group is done
	Delayed uint64 // sent to the topic to become visible later
	Dead    uint64 // dead letters of the group; the others do not count them
	// Oldest is for how long the oldest message has been visible that a pop gets now; 0: there is none. It is how far
	// the group is behind in time.
	Oldest time.Duration

	// Settled is how many messages the group has settled since it began with the topic or since the topic was purged,
	// and Sent how many were ever sent to the topic, without those that are still delayed. Both only grow, a purge
	// aside: two calls give the rates of the time between them.
	Settled, Sent uint64

	// ForKeys is how many messages wait until their order key has room (GroupOptions.Ordered, MaxPerKey, MaxKeyRate), and
	// HeldKeys how many keys have such messages. Ready does not count them, Open does.
	ForKeys, HeldKeys uint64

	// Assigned: each queue belongs to one consumer (GroupOptions.Assigned). Client.GroupOffsets tells which.
	Assigned bool

	// Filtered: the group reads with a tag filter. Ready, Open and Delayed are then upper bounds, since messages that
	// the filter leaves out are counted until a pop has passed them.
	Filtered bool

	// KeptLog is how many bytes of log stay for these messages although they are old enough to be deleted: from the
	// oldest file to the end of the log. 0: none. KeptWhy says why, for people.
	KeptLog uint64
	KeptWhy string

	// Paused: the group gets no messages (Client.PauseGroup), for PauseLeft or, if that is 0, until it is resumed.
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

// pauseOf tells whether a group is paused, and for how much longer; 0: the pause has no end.
func pauseOf(ms uint64) (paused bool, left time.Duration) {
	if ms == 0 || ms > math.MaxInt64/uint64(time.Millisecond) {
		return ms != 0, 0
	}
	return true, time.Duration(ms) * time.Millisecond
}

// BacklogFilter says what Client.Backlog is to tell. The zero value: everything.
type BacklogFilter struct {
	Topic string // empty: all
	Group string // empty: all, and the topics that no group reads
}

// Backlog tells what groups have still to do: a row for each topic and each group that reads it, by topic, then by
// group. A group reads a topic from its first pop on. The figures are exact at the moment at which the broker reads
// them, but for Backlog.Filtered and for messages that retention has taken from the middle of a queue; with many topics
// and groups those of one row may be some milliseconds older than those of another.
//
// Errors: ErrTopicNotFound and ErrGroupNotFound for a name in f, ErrUnsupported from a broker that is older than this
// call.
func (c *Client) Backlog(ctx context.Context, f BacklogFilter) ([]Backlog, error) {
	request := protocol.ListBacklogRequest{Topic: f.Topic, Group: f.Group}
	illegal := request.Validate()
	found := map[BacklogFilter]Backlog{} // a topic that is emptied between two pages comes twice
	for {
		var page protocol.ListBacklogAnswer
		if err := c.admin(ctx, protocol.OpListBacklog, illegal, &request, &page); err != nil {
			return nil, err
		}
		for i := range page.Rows {
			row := backlogOf(&page.Rows[i])
			found[BacklogFilter{row.Topic, row.Group}] = row
		}
		if request.From = page.Next; page.Next == 0 {
			break
		}
	}
	list := make([]Backlog, 0, len(found))
	for _, row := range found {
		list = append(list, row)
	}
	slices.SortFunc(list, func(a, b Backlog) int { return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Group, b.Group)) })
	return list, nil
}
