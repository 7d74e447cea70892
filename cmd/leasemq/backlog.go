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
	"github.com/leasemq/leasemq/internal/summary"
)

// backlogHelp explains the columns to people.
const backlogHelp = `
  READY     messages that a consumer can pop now
  LEASED    messages that consumers hold
  RETRYING  messages that wait for their next attempt
  OPEN      the sum of ready, leased, retrying and blocked messages
  DELAYED   messages whose delivery time has not come
  BLOCKED   messages that wait for their order key, if there are any; see 'leasemq group keys'
  DEAD      dead letters, if there are any; see 'leasemq dlq'
  OLDEST    age of the oldest ready message, if a group is more than 10 s behind

For a group with a tag filter, READY and OPEN are upper bounds and start with <=, because the broker
counts filtered messages until a pop has skipped them. A group reads a topic once it is bound to it,
by --topic or by its first pop.`

// openWork is what a group has still to do, of one topic or of all that it reads.
type openWork struct {
	Ready    uint64  `json:"ready"`
	Open     uint64  `json:"open"`
	Delayed  uint64  `json:"delayed"`
	Retrying uint64  `json:"retrying,omitempty"`
	ForKeys  uint64  `json:"for_keys,omitempty"`  // wait until their order key has room
	HeldKeys uint64  `json:"held_keys,omitempty"` // keys that have such messages
	Dead     uint64  `json:"dead,omitempty"`
	OldestS  float64 `json:"oldest_s,omitempty"` // for how long the oldest of those that are ready has been visible
	Filtered bool    `json:"filtered,omitempty"` // ready, open and delayed are upper bounds
}

// ready and open are the columns: "<=" says that a figure is an upper bound.
func (x *openWork) ready() string { return x.bound(x.Ready) }
func (x *openWork) open() string  { return x.bound(x.Open) }

func (x *openWork) bound(n uint64) string {
	if x.Filtered && n > 0 {
		return fmt.Sprintf("<=%d", n)
	}
	return fmt.Sprint(n)
}

// topicWork is what a group has still to do of one topic.
type topicWork struct {
	Topic   string `json:"topic,omitempty"`
	Group   string `json:"group,omitempty"`
	Leased  uint64 `json:"leased"`
	Waiting uint64 `json:"waiting"`
	openWork
	KeptLog uint64  `json:"kept_log_bytes,omitempty"` // log that is old enough to be deleted and stays for these messages
	KeptWhy string  `json:"kept_log_why,omitempty"`
	Pause   pauseMs `json:"pause_ms,omitempty"` // of the group
}

// listBacklog asks what groups have still to do. If known is false the figures are to be left out: an older broker
// cannot tell them, and with a million queues and groups there may be no time for it.
func (a *app) listBacklog(ctx context.Context, c *client.Client, f client.BacklogFilter) (rows []client.Backlog, known bool, err error) {
	rows, err = c.Backlog(ctx, f)
	switch {
	case errors.Is(err, client.ErrUnsupported):
		return nil, false, nil
	case errors.Is(err, context.DeadlineExceeded):
		a.note("the ready counts are left out: the broker did not report them within %v (--timeout)", a.timeout)
		return nil, false, nil
	}
	return rows, err == nil, err
}

func workOf(x *client.Backlog) openWork {
	return openWork{
		Ready: x.Ready, Open: x.Open, Delayed: x.Delayed, Retrying: summary.Retrying(x), ForKeys: x.ForKeys,
		HeldKeys: x.HeldKeys, Dead: x.Dead, OldestS: x.Oldest.Seconds(), Filtered: x.Filtered,
	}
}

// behindS is from when on a group counts as behind, in seconds.
const behindS = 10

// lateColumns are columns that are left out while they have nothing to say.
type lateColumns struct{ forKeys, dead, oldest bool }

func (l *lateColumns) look(x *openWork) {
	l.forKeys = l.forKeys || x.ForKeys > 0
	l.dead, l.oldest = l.dead || x.Dead > 0, l.oldest || x.OldestS >= behindS
}

func (l *lateColumns) head(w io.Writer) {
	if l.forKeys {
		fmt.Fprint(w, "\tBLOCKED")
	}
	if l.dead {
		fmt.Fprint(w, "\tDEAD")
	}
	if l.oldest {
		fmt.Fprint(w, "\tOLDEST")
	}
}

func (l *lateColumns) row(w io.Writer, x *openWork) {
	if l.forKeys {
		fmt.Fprintf(w, "\t%d", x.ForKeys)
	}
	if l.dead {
		fmt.Fprintf(w, "\t%d", x.Dead)
	}
	switch {
	case l.oldest && x.Ready == 0:
		fmt.Fprint(w, "\t-")
	case l.oldest:
		fmt.Fprintf(w, "\t%v", time.Duration(x.OldestS*float64(time.Second)).Round(time.Second))
	}
}

// topicBacklog is what a list of topics tells beside each: what is delayed, and what its groups have still to do.
type topicBacklog struct {
	Delayed uint64      `json:"delayed"`
	Groups  []topicWork `json:"groups"` // that read it, those with most to do before the others

	HiddenGroups int `json:"hidden_groups,omitempty"` // that read it too, and that the user may not see
}

func hiddenGroupsText(n int) string { return counted(n, "group") + " that you may not see" }

func backlogByTopic(rows []client.Backlog) map[string]*topicBacklog {
	topics := map[string]*topicBacklog{}
	for i := range rows {
		x := &rows[i]
		t := topics[x.Topic]
		if t == nil {
			t = &topicBacklog{Delayed: x.Delayed, HiddenGroups: x.HiddenGroups, Groups: []topicWork{}}
			topics[x.Topic] = t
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

// shownGroups is how many groups a line of a list of topics has room for.
const shownGroups = 3

// text is the groups in a few words.
func (t *topicBacklog) text() string {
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
		var figures []string
		add := func(figure, what string) {
			if figure != "0" {
				figures = append(figures, figure+" "+what)
			}
		}
		add(g.ready(), "ready")
		add(fmt.Sprint(g.Leased), "leased")
		add(fmt.Sprint(g.Retrying), "retrying")
		add(fmt.Sprint(g.ForKeys), "blocked")
		add(fmt.Sprint(g.Dead), "dead")
		if len(figures) == 0 && t.Delayed > 0 {
			figures = []string{"nothing due yet"}
		} else if len(figures) == 0 {
			figures = []string{"nothing open"}
		}
		if g.Pause != 0 {
			figures = append(figures, "paused")
		}
		parts = append(parts, g.Group+": "+strings.Join(figures, ", "))
	}
	if t.HiddenGroups > 0 {
		parts = append(parts, hiddenGroupsText(t.HiddenGroups))
	}
	return strings.Join(parts, "; ")
}

// showTopics prints a row for each topic of a group.
func showTopics(w io.Writer, topics []topicWork) {
	var late lateColumns
	for i := range topics {
		late.look(&topics[i].openWork)
	}
	fmt.Fprint(w, "\nTOPIC\tREADY\tLEASED\tRETRYING\tOPEN\tDELAYED")
	late.head(w)
	fmt.Fprintln(w)
	for i := range topics {
		x := &topics[i]
		fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%s\t%d", x.Topic, x.ready(), x.Leased, x.Retrying, x.open(), x.Delayed)
		late.row(w, &x.openWork)
		fmt.Fprintln(w)
	}
	for i := range topics {
		if x := &topics[i]; x.KeptLog > 0 {
			fmt.Fprintf(w, "\n%d MiB of old log are kept for %s: %s\n", (x.KeptLog+1<<20-1)>>20, x.Topic, x.KeptWhy)
		}
	}
}
