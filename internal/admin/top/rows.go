package top

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"charm.land/lipgloss/v2"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

// Group is the backlog and the rates of a group.
type Group struct {
	client.Backlog // summed over all its topics
	Consumers      int
	Stalled        int  // stalled consumers
	In, Done       Rate // messages sent to its topics, and done, per second
	Topics         []string
	Failed         Rate // failed attempts per second

	failures   uint64 // failed attempts since the broker started
	lastMinute uint64 // failed attempts in the last minute
}

// failing reports whether jobs of the group are retrying, and a tenth or more of its recent attempts have failed.
func (g *Group) failing() bool {
	return summary.Retrying(&g.Backlog) > 0 && g.lastMinute > 0 && g.Done >= 0 && 9*Rate(g.lastMinute) >= 60*g.Done
}

type (
	lease   = *admin.Lease
	session = *client.SessionStatus
	kind    = *summary.Kind // a kind of error
)

// span formats a duration compactly, with at most its two largest units.
func span(d time.Duration) string {
	whole := d.Round(time.Second)
	switch {
	case d <= 0:
		return "-"
	case d < 10*time.Second:
		return fmt.Sprintf("%.1fs", d.Seconds())
	case whole < time.Minute:
		return fmt.Sprintf("%ds", whole/time.Second)
	case whole < time.Hour:
		return fmt.Sprintf("%dm%02ds", whole/time.Minute, whole%time.Minute/time.Second)
	case whole < 48*time.Hour:
		return fmt.Sprintf("%dh%02dm", whole/time.Hour, whole%time.Hour/time.Minute)
	}
	return fmt.Sprintf("%dd%02dh", whole/(24*time.Hour), whole%(24*time.Hour)/time.Hour)
}

// bound formats a count. For a group with a tag filter, the prefix "<=" marks it as an upper bound.
func bound(n uint64, filtered bool) string {
	if filtered && n > 0 {
		return fmt.Sprintf("<=%d", n)
	}
	return fmt.Sprint(n)
}

func number[T any](of func(T) uint64) func(T) string {
	return func(x T) string { return fmt.Sprint(of(x)) }
}

// descending returns a comparison that sorts rows by the given value, largest first.
func descending[T any, N cmp.Ordered](of func(T) N) func(a, b T) int {
	return func(a, b T) int { return cmp.Compare(of(b), of(a)) }
}

func styled[T any](style lipgloss.Style, when func(T) bool) func(T) lipgloss.Style {
	return func(x T) lipgloss.Style {
		if when(x) {
			return style
		}
		return plain
	}
}

// behind is the age of the oldest ready message at which a group counts as behind.
const behind = 10 * time.Second

func groupTable() *table[*Group] {
	// Whole seconds keep small differences from reordering the rows.
	oldest := func(g *Group) time.Duration { return g.Oldest.Truncate(time.Second) }
	retrying := func(g *Group) uint64 { return summary.Retrying(&g.Backlog) }
	blocked := func(g *Group) uint64 { return g.ForKeys }
	return &table[*Group]{
		empty: "there is no group yet",
		name:  func(g *Group) string { return g.Group },
		texts: func(g *Group) []string { return append([]string{g.Group}, g.Topics...) },
		columns: []column[*Group]{
			{title: "GROUP", text: func(g *Group) string { return g.Group }, alignLeft: true, grows: true,
				by: func(a, b *Group) int { return cmp.Compare(a.Group, b.Group) }, style: styled(bad, (*Group).failing)},
			{title: "READY", text: func(g *Group) string { return bound(g.Ready, g.Filtered) }, by: descending(func(g *Group) uint64 { return g.Ready })},
			{title: "LEASED", text: func(g *Group) string {
				if g.Assigned {
					return "assigned"
				}
				return fmt.Sprint(g.Leased)
			}, by: descending(func(g *Group) uint64 { return g.Leased })},
			{title: "RETRYING", text: number(retrying), by: descending(retrying), dropOrder: 1,
				style: styled(warning, func(g *Group) bool { return retrying(g) > 0 })},
			{title: "BLOCKED", text: number(blocked), dropOrder: 1, blank: func(g *Group) bool { return g.ForKeys == 0 }},
			{title: "SUSPENDED", text: number(func(g *Group) uint64 { return g.Suspended }), dropOrder: 1,
				blank: func(g *Group) bool { return g.Suspended == 0 }},
			{title: "DEAD", text: number(func(g *Group) uint64 { return g.Dead }), style: styled(bad, func(g *Group) bool { return g.Dead > 0 }), by: descending(func(g *Group) uint64 { return g.Dead })},
			{title: "OLDEST", text: func(g *Group) string { return span(g.Oldest) }, style: styled(warning, func(g *Group) bool { return g.Oldest >= behind }), by: descending(oldest)},
			{title: "IN/S", text: func(g *Group) string { return g.In.String() }, by: descending(func(g *Group) Rate { return g.In }), dropOrder: 4},
			{title: "DONE/S", text: func(g *Group) string { return g.Done.String() }, by: descending(func(g *Group) Rate { return g.Done }), dropOrder: 1},
			{title: "FAILED/S", text: func(g *Group) string { return g.Failed.String() }, dropOrder: 1,
				by: descending(func(g *Group) Rate { return g.Failed }), blank: func(g *Group) bool { return g.failures == 0 },
				style: styled(bad, func(g *Group) bool { return g.Failed > 0 })},
			{title: "CONS", text: func(g *Group) string {
				if g.Paused {
					return "paused"
				}
				if g.Stalled > 0 {
					return "stalled"
				}
				return fmt.Sprint(g.Consumers)
			}, style: styled(warning, func(g *Group) bool { return g.Paused || g.Stalled > 0 || g.Consumers == 0 && g.Ready > 0 }), by: descending(func(g *Group) int { return g.Consumers }), dropOrder: 2},
			{title: "TOPICS", text: func(g *Group) string { return strings.Join(g.Topics, " ") }, alignLeft: true, maxWidth: 40, dropOrder: 5},
		},
		sortBy: 7,
	}
}

// idCells is wide enough for a generated consumer ID.
const idCells = 26

// progress formats a lease's progress report. The age comes first, so that a truncated cell still shows who is stuck.
func progress(x lease) string {
	if x.ProgressAge == 0 {
		return "-"
	}
	said := span(x.ProgressAge) + " ago"
	if x.Progress != "" {
		said += ": " + plaintext.Escape(x.Progress)
	}
	return said
}

func leaseTable(group string, command func(words ...string) string) *table[lease] {
	last := func(x lease) string {
		if x.LastEnd == client.AttemptUnknown {
			return "-"
		}
		return plaintext.Error(x.LastError, x.LastEnd)
	}
	return &table[lease]{
		empty: "no message is leased",
		name:  func(x lease) string { return x.ID.String() },
		texts: func(x lease) []string {
			return []string{x.ID.String(), x.Topic, x.Tag, x.Key, x.ConsumerID, x.ClientInfo, x.LastError}
		},
		columns: []column[lease]{
			{title: "CONSUMER", text: func(x lease) string { return plaintext.Escape(x.ConsumerID) }, alignLeft: true, maxWidth: idCells},
			{title: "LEASED FOR", text: func(x lease) string { return span(max(x.Held, 1)) },
				by: descending(func(x lease) time.Duration { return x.Held })},
			{title: "LEFT", text: func(x lease) string { return span(x.Left) }, by: func(a, b lease) int { return cmp.Compare(a.Left, b.Left) }},
			{title: "ATTEMPT", text: func(x lease) string { return fmt.Sprint(x.Attempt) }, style: styled(warning, func(x lease) bool { return x.Attempt > 1 }), by: descending(func(x lease) int { return x.Attempt })},
			{title: "TASK", text: func(x lease) string { return plaintext.Escape(x.Tag) }, alignLeft: true, maxWidth: 30, blank: func(x lease) bool { return x.Tag == "" }},
			{title: "KEY", text: func(x lease) string { return plaintext.Escape(x.Key) }, alignLeft: true, maxWidth: 20, dropOrder: 3},
			{title: "TOPIC", text: func(x lease) string { return x.Topic }, alignLeft: true, maxWidth: 20, dropOrder: 5},
			{title: "PROGRESS", text: progress, alignLeft: true, maxWidth: 22, dropOrder: 1, blank: func(x lease) bool { return x.ProgressAge == 0 }},
			{title: "MESSAGE", text: func(x lease) string { return x.ID.String() }, alignLeft: true, dropOrder: 4},
			{title: "CLIENT", text: func(x lease) string { return plaintext.Escape(x.ClientInfo) }, alignLeft: true, maxWidth: 50, dropOrder: 6},
			{title: "LAST ERROR", text: last, alignLeft: true, grows: true, dropOrder: 2, blank: func(x lease) bool { return x.LastEnd == client.AttemptUnknown }},
		},
		sortBy: 1,
		more: func(x lease) [][2]string {
			return [][2]string{
				{"message", x.ID.String()}, {"topic", fmt.Sprintf("%s, queue %d, offset %d", x.Topic, x.Queue, x.Offset)}, {"key", plaintext.Escape(x.Key)},
				{"consumer", plaintext.Escape(x.ConsumerID)}, {"client", plaintext.Escape(x.ClientInfo)}, {"session", fmt.Sprint(x.SessionID)},
				{"leased for", plaintext.Length(max(x.Held, 1))}, {"left", plaintext.Length(x.Left)},
				{"renewals", fmt.Sprint(x.Renewals)},
				{"attempt", fmt.Sprintf("%d (before: %d failed, %d expired, %d lost with their session)", x.Attempt, x.Failures, x.Expiries, x.SessionLosses)},
				{"progress", plaintext.Progress(x.Progress, x.ProgressAge)}, {"last error", last(x)},
				{"", ""}, {"history", command("message show", x.ID.String())},
				{"release it", command("lease release --group", group, x.ID.String())},
			}
		},
	}
}

func consumerTable(group string, command func(words ...string) string) *table[session] {
	return &table[session]{
		empty: "no consumer is connected",
		name:  func(x session) string { return fmt.Sprint(x.ID) },
		texts: func(x session) []string { return []string{x.ConsumerID, x.ClientInfo, fmt.Sprint(x.ID)} },
		columns: []column[session]{
			{title: "CONSUMER", text: func(x session) string { return plaintext.Escape(x.ConsumerID) }, alignLeft: true, maxWidth: idCells, by: func(a, b session) int { return cmp.Compare(a.ConsumerID, b.ConsumerID) }},
			{title: "LEASES", text: func(x session) string { return fmt.Sprint(x.Leases) },
				by: descending(func(x session) int { return x.Leases })},
			{title: "OLDEST", text: func(x session) string { return span(x.Oldest) },
				by: descending(func(x session) time.Duration { return x.Oldest })},
			{title: "STALLED", text: func(x session) string { return span(x.Stalled) }, style: styled(warning, func(x session) bool { return x.Stalled > 0 }), blank: func(x session) bool { return x.Stalled == 0 }},
			{title: "DONE", text: func(x session) string { return fmt.Sprint(x.Acked) }, by: descending(func(x session) uint64 { return x.Acked }), dropOrder: 3},
			{title: "LAST SEEN", text: func(x session) string { return span(max(x.Silent, 1)) + " ago" },
				by: descending(func(x session) time.Duration { return x.Silent })},
			{title: "CONNECTED", text: func(x session) string { return span(x.Age) },
				by: descending(func(x session) time.Duration { return x.Age }), dropOrder: 2},
			{title: "CLIENT", text: func(x session) string { return plaintext.Escape(x.ClientInfo) }, alignLeft: true, grows: true, dropOrder: 1},
		},
		sortBy: 2,
		more: func(x session) [][2]string {
			stalled := "no"
			if x.Stalled > 0 {
				stalled = "for " + plaintext.Length(x.Stalled) + ": one or more of its handlers report no progress"
			}
			return [][2]string{
				{"consumer", plaintext.Escape(x.ConsumerID)}, {"client", plaintext.Escape(x.ClientInfo)}, {"session", fmt.Sprint(x.ID)},
				{"connected", plaintext.Length(x.Age)}, {"last seen", plaintext.Length(max(x.Silent, 1)) + " ago"},
				{"leases", fmt.Sprint(x.Leases)}, {"oldest", plaintext.Length(x.Oldest)},
				{"stalled", stalled}, {"done", fmt.Sprint(x.Acked)},
				{"", ""}, {"fence it", command("session fence --group", group, fmt.Sprint(x.ID))},
			}
		},
	}
}

func failureTable(group string, command func(words ...string) string) *table[kind] {
	newest := func(x kind) string {
		if x.Newest.IsZero() {
			return "-"
		}
		return x.Newest.Local().Format(time.DateTime)
	}
	return &table[kind]{
		empty: "there are no dead letters",
		name:  func(x kind) string { return string(x.Kind) + x.Tag },
		texts: func(x kind) []string { return []string{x.Error, x.Tag, string(x.End), string(x.Kind)} },
		columns: []column[kind]{
			{title: "MESSAGES", text: number(func(x kind) uint64 { return x.Count }), by: descending(func(x kind) uint64 { return x.Count })},
			{title: "NEWEST", text: newest, by: func(a, b kind) int { return b.Newest.Compare(a.Newest) }},
			{title: "TASK", text: func(x kind) string { return plaintext.Escape(x.Task()) }, alignLeft: true, maxWidth: 30, blank: func(x kind) bool { return x.Task() == "" }},
			{title: "ERROR", text: func(x kind) string { return plaintext.Error(x.Error, x.End) }, alignLeft: true, grows: true},
		},
		more: func(x kind) [][2]string {
			which := "--kind " + string(x.Kind)
			if x.Tag != "" {
				which += " --tag '" + strings.ReplaceAll(plaintext.Escape(x.Tag), "'", `'\''`) + "'"
			}
			return [][2]string{
				{"messages", fmt.Sprint(x.Count)}, {"newest", newest(x)}, {"error", plaintext.Error(x.Error, x.End)},
				{"", ""}, {"list them", command("dlq list --group", group, which)}, {"retry them", command("dlq retry --group", group, which)},
			}
		},
	}
}
