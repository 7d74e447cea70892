package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

// backlogHelp is the part of the help that explains the backlog columns.
const backlogHelp = `
  READY     messages that a consumer can pop now
  LEASED    messages that consumers hold
  RETRYING  messages that wait for their next attempt
  OPEN      the sum of ready, leased, retrying, blocked and suspended messages
  DELAYED   messages whose delivery time has not come
  BLOCKED   messages that wait for their order key, if there are any; see 'leasemq group keys'
  SUSPENDED jobs that wait for one of their steps, if there are any; see 'leasemq group suspended'
  DEAD      dead letters, if there are any; see 'leasemq dlq'
  OLDEST    age of the oldest ready message, if a group is more than 10 s behind

For a group with a tag filter, READY and OPEN are upper bounds and start with <=, because the broker
counts filtered messages until a pop has skipped them. A group reads a topic once it is bound to it,
by --topic or by its first pop.`

// openWork is the backlog of a group, in one topic or summed over all topics that it reads.
type openWork struct {
	Ready     uint64  `json:"ready"`
	Open      uint64  `json:"open"`
	Delayed   uint64  `json:"delayed"`
	Retrying  uint64  `json:"retrying,omitempty"`
	ForKeys   uint64  `json:"for_keys,omitempty"`  // blocked messages
	HeldKeys  uint64  `json:"held_keys,omitempty"` // order keys that have blocked messages
	Suspended uint64  `json:"suspended,omitempty"`
	Dead      uint64  `json:"dead,omitempty"`
	OldestS   float64 `json:"oldest_s,omitempty"` // how long the oldest ready message has been ready
	Filtered  bool    `json:"filtered,omitempty"` // Ready, Open and Delayed are upper bounds
}

// ready and open format their counts for a table. The prefix "<=" marks an upper bound.
func (x *openWork) ready() string { return x.bound(x.Ready) }
func (x *openWork) open() string  { return x.bound(x.Open) }

func (x *openWork) bound(n uint64) string {
	if x.Filtered && n > 0 {
		return fmt.Sprintf("<=%d", n)
	}
	return fmt.Sprint(n)
}

// topicWork is the backlog of one group in one topic.
type topicWork struct {
	Topic   string `json:"topic,omitempty"`
	Group   string `json:"group,omitempty"`
	Leased  uint64 `json:"leased"`
	Waiting uint64 `json:"waiting"`
	openWork
	KeptLog uint64  `json:"kept_log_bytes,omitempty"` // old log that is retained only for these messages
	KeptWhy string  `json:"kept_log_why,omitempty"`
	Pause   pauseMs `json:"pause_ms,omitempty"` // the group's pause
}

// listBacklog fetches the backlog rows that match f. If the broker does not answer in time, as with a million
// queues, it returns known == false and no error, and the caller omits the counts.
func (a *app) listBacklog(ctx context.Context, c *client.Client, f client.BacklogFilter) (rows []client.Backlog, known bool, err error) {
	rows, err = c.Backlog(ctx, f)
	if errors.Is(err, context.DeadlineExceeded) {
		a.note("the ready counts are left out: the broker did not report them within %v (--timeout)", a.timeout)
		return nil, false, nil
	}
	return rows, err == nil, err
}

func workOf(x *client.Backlog) openWork {
	return openWork{
		Ready: x.Ready, Open: x.Open, Delayed: x.Delayed, Retrying: summary.Retrying(x), ForKeys: x.ForKeys,
		HeldKeys: x.HeldKeys, Dead: x.Dead, OldestS: timetext.Seconds(x.Oldest), Filtered: x.Filtered, Suspended: x.Suspended,
	}
}

// behindS is the age, in seconds, of the oldest ready message at which a group counts as behind.
const behindS = 10

// oldest is the cell of the column OLDEST, which a table has if a group is behind.
func (x *openWork) oldest() optional {
	if x.Ready == 0 {
		return optional{"-", x.OldestS >= behindS}
	}
	return optional{time.Duration(x.OldestS * float64(time.Second)).Round(time.Second), x.OldestS >= behindS}
}

// unlessZero is the cell of a column that a table has if some row has a count in it.
func unlessZero(n uint64) optional { return optional{n, n > 0} }

// topicBacklog is the backlog that a list of topics shows for each topic.
type topicBacklog struct {
	Delayed uint64      `json:"delayed"`
	Groups  []topicWork `json:"groups"` // the groups that read the topic, largest backlog first

	HiddenGroups int `json:"hidden_groups,omitempty"` // further readers that the user may not see
	// Expiring says that the topic has no group, and does not keep its messages for one.
	Expiring bool `json:"expiring,omitempty"`

	KeptLog uint64 `json:"kept_log_bytes,omitempty"` // log that retention must keep for the topic's unfinished jobs
	KeptWhy string `json:"kept_log_why,omitempty"`
}

func hiddenGroupsText(n int) string { return counted(n, "group") + " that you may not see" }

func backlogByTopic(rows []client.Backlog) map[string]*topicBacklog {
	topics := map[string]*topicBacklog{}
	for i := range rows {
		x := &rows[i]
		t := topics[x.Topic]
		if t == nil {
			t = &topicBacklog{Delayed: x.Delayed, HiddenGroups: x.HiddenGroups, Expiring: x.Expiring, Groups: []topicWork{}}
			topics[x.Topic] = t
		}
		if x.KeptLog > 0 {
			t.KeptLog, t.KeptWhy = x.KeptLog, x.KeptWhy
		}
		if x.Group != "" {
			t.Groups = append(t.Groups, topicWork{Group: x.Group, Leased: x.Leased, Waiting: x.Waiting, openWork: workOf(x), Pause: pauseOf(x.Paused, x.PauseLeft)})
		}
	}
	for _, t := range topics {
		slices.SortStableFunc(t.Groups, func(a, b topicWork) int { return cmp.Compare(b.Open+b.Dead, a.Open+a.Dead) })
	}
	return topics
}

// shownGroups is the maximum number of groups in one row of a list of topics.
const shownGroups = 3

// text summarizes the backlogs of the topic's groups for the GROUPS column.
func (t *topicBacklog) text() string {
	if t.Expiring {
		return "no group reads it; its messages expire"
	}
	if len(t.Groups)+t.HiddenGroups == 0 {
		return "no group reads it"
	}
	var parts []string
	for i := range t.Groups {
		if i == shownGroups {
			parts = append(parts, fmt.Sprintf("and %d more", len(t.Groups)-i))
			break
		}
		g := &t.Groups[i]
		var counts []string
		add := func(figure, what string) {
			if figure != "0" {
				counts = append(counts, figure+" "+what)
			}
		}
		add(g.ready(), "ready")
		add(fmt.Sprint(g.Leased), "leased")
		add(fmt.Sprint(g.Retrying), "retrying")
		add(fmt.Sprint(g.ForKeys), "blocked")
		add(fmt.Sprint(g.Suspended), "suspended")
		add(fmt.Sprint(g.Dead), "dead")
		if len(counts) == 0 && t.Delayed > 0 {
			counts = []string{"nothing due yet"}
		} else if len(counts) == 0 {
			counts = []string{"nothing open"}
		}
		if g.Pause != 0 {
			counts = append(counts, "paused")
		}
		parts = append(parts, g.Group+": "+strings.Join(counts, ", "))
	}
	if t.HiddenGroups > 0 {
		parts = append(parts, hiddenGroupsText(t.HiddenGroups))
	}
	return strings.Join(parts, "; ")
}

// showTopics prints a row for each topic of a group.
func showTopics(w io.Writer, topics []topicWork) {
	t := newTable("TOPIC", "READY", "LEASED", "RETRYING", "OPEN", "DELAYED", "BLOCKED?", "SUSPENDED?", "DEAD?", "OLDEST?")
	for _, x := range topics {
		t.add(x.Topic, x.ready(), x.Leased, x.Retrying, x.open(), x.Delayed,
			unlessZero(x.ForKeys), unlessZero(x.Suspended), unlessZero(x.Dead), x.oldest())
	}
	fmt.Fprintln(w)
	t.write(w)
	if i := slices.IndexFunc(topics, func(x topicWork) bool { return x.KeptLog > 0 }); i >= 0 {
		showKeptLog(w, topics[i].KeptLog, topics[i].KeptWhy)
	}
}

// showKeptLog says why retention cannot delete a part of the log.
func showKeptLog(w io.Writer, bytes uint64, why string) {
	fmt.Fprintf(w, "\n%d MiB of log cannot be deleted: %s\n", (bytes+1<<20-1)>>20, why)
}

// pauseMs is the remaining time of a group's pause in milliseconds. It is 0 if the group is not paused, and unlimited
// if the pause has no end.
type pauseMs int64

func pauseOf(paused bool, left time.Duration) pauseMs {
	return pauseMs(messagejson.PauseMs(paused, left))
}

// until formats the PAUSED UNTIL column.
func (p pauseMs) until() string {
	switch {
	case p == 0:
		return "-"
	case p < 0:
		return "resumed"
	}
	return time.Now().Add(time.Duration(p) * time.Millisecond).Format(time.DateTime)
}

// note returns a sentence that says until when the group is paused.
func (p pauseMs) note(group string) string {
	if p < 0 {
		return fmt.Sprintf("group %s is paused, until leasemq group resume %s", group, group)
	}
	return fmt.Sprintf("group %s is paused until %s", group, p.until())
}

// fetchGroupMode asks the broker whether a group is paused and whether it is assigned.
func fetchGroupMode(ctx context.Context, c *client.Client, group string) (groupMode, error) {
	g, err := plumbing.ShowGroup(ctx, c, group)
	if err != nil {
		return groupMode{}, err
	}
	pause := pauseMs(g.Rules.PauseMs)
	if g.Rules.PauseMs == protocol.PauseForever {
		pause = unlimited
	}
	return groupMode{pause, g.Rules.Assigned}, nil
}
