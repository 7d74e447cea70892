package top

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

func TestRates(t *testing.T) {
	var w Work
	at := time.Date(2026, 12, 24, 12, 0, 0, 0, time.UTC)
	look := func(after time.Duration, epoch, sent uint64, rows ...client.Backlog) {
		at = at.Add(after)
		l := &Look{At: at, Stats: map[string]uint64{"epoch": epoch, "messages_sent": sent}, Backlog: rows, Groups: []admin.GroupSummary{{Name: "g"}, {Name: "h"}}}
		w.Take(l)
	}
	row := func(topic, group string, sent, settled uint64) client.Backlog {
		return client.Backlog{Topic: topic, Group: group, Sent: sent, Settled: settled}
	}
	check := func(what string, sent, in, done, other Rate) {
		t.Helper()
		g, h := w.Of("g"), w.Of("h")
		if w.Sent != sent || g.In != in || g.Done != done || h.In != other {
			t.Errorf("%s: %v sent, %v in, %v done, %v in of the other, not %v, %v, %v, %v", what, w.Sent, g.In, g.Done, h.In, sent, in, done, other)
		}
	}
	look(0, 1, 1000, row("a", "g", 1000, 10), row("a", "h", 1000, 0))
	check("the first look", unknown, unknown, unknown, unknown)
	look(2*time.Second, 1, 1100, row("a", "g", 1100, 30), row("a", "h", 1100, 0))
	check("two groups of a topic", 50, 50, 10, 50)
	look(20*time.Millisecond, 1, 1101, row("a", "g", 1101, 30), row("a", "h", 1101, 0))
	check("a look at once", 50, 50, 10, 50)
	look(980*time.Millisecond, 1, 1200, row("a", "g", 1200, 30), row("a", "h", 1200, 0), row("b", "g", 1_000_000, 0))
	check("another topic with a past", 100, 100, 0, 100)
	look(time.Second, 1, 1200, row("a", "g", 5, 0), row("b", "g", 1_000_010, 7))
	check("a topic that was made anew", 0, 10, 7, unknown)
	look(time.Second, 2, 9000, row("a", "g", 90000, 90000))
	check("a start of the broker", unknown, unknown, unknown, unknown)
	look(2*time.Second, 2, 9001, row("a", "g", 90001, 90000))
	check("after the start", 0.5, 0.5, 0, unknown)
	if len(w.sent.seen) != 1 || len(w.settled.seen) != 1 {
		t.Errorf("counters of topics that are gone are kept: %v, %v", w.sent.seen, w.settled.seen)
	}
	for r, want := range map[Rate]string{unknown: "-", 0: "0", 0.01: "0.1", 0.5: "0.5", 12.4: "12", 123456.7: "123457"} {
		if r.String() != want {
			t.Errorf("%f is shown as %s", float64(r), r)
		}
	}
}

func TestSpans(t *testing.T) {
	for d, want := range map[time.Duration]string{
		-1: "-", 1: "0.0s", 9940 * time.Millisecond: "9.9s", 12400 * time.Millisecond: "12s", 59600 * time.Millisecond: "1m00s", 41*time.Minute + 12*time.Second: "41m12s",
		26*time.Hour + 10*time.Minute: "26h10m", 77 * time.Hour: "3d05h",
	} {
		if got := span(d); got != want {
			t.Errorf("%v is shown as %s, not %s", d, got, want)
		}
	}
}

// Of 10,000 groups, only the visible ones are formatted.
func TestLongListsAreCutFirst(t *testing.T) {
	groups := make([]*Group, 10_000)
	for i := range groups {
		groups[i] = &Group{Backlog: client.Backlog{Group: fmt.Sprintf("group-%05d", i), Oldest: time.Duration(i) * time.Second}}
	}
	table, texts := groupTable(), 0
	oldest := table.columns[5].text
	table.columns[5].text = func(g *Group) string { texts++; return oldest(g) }
	table.set(groups)
	lines := table.lines(80, 20)
	if g, _ := table.at(); len(lines) != 20 || g.Group != "group-09999" || texts == 0 || texts > 2*len(lines) {
		t.Errorf("%d lines from %d texts, first %s", len(lines), texts, g.Group)
	}
}

func TestFailedRateCountsAttemptsNotDeadLetters(t *testing.T) {
	var w Work
	for s := range uint64(2) {
		w.Take(&Look{
			At: time.Unix(int64(s), 0), Stats: map[string]uint64{"dead_letters_made": 0},
			Backlog: []client.Backlog{{Topic: "t", Group: "g"}}, Groups: []admin.GroupSummary{{Name: "g"}},
			FailedAttempts: map[string]client.FailedAttempts{"g": {Total: 600 * s}},
		})
	}
	if g := w.Of("g"); w.Failed != 600 || w.Died != 0 || g.Failed != 600 {
		t.Errorf("%v failed (%v in the group) and %v died per second", w.Failed, g.Failed, w.Died)
	}
}
