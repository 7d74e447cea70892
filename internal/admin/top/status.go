package top

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

// slow is how long a poll may go unanswered before the screen reports it.
const slow = 3 * time.Second

// stale reports whether the data is out of date, because the last poll failed or is overdue.
func (s *screen) stale() bool {
	return s.err != nil && !s.gone || !s.unansweredSince.IsZero() && s.now.Sub(s.unansweredSince) >= max(slow, 2*s.took)
}

// status returns the line above the table. It shows a problem if there is one, and otherwise describes the table.
func (s *screen) status() string {
	at := s.work.Look.At.Format(time.TimeOnly)
	switch {
	case s.typing:
		return " filter: " + plaintext.Escape(s.filter) + selected.Render(" ")
	case s.gone:
		return bad.Render(fmt.Sprintf(" there is no group %s any more: Esc goes back", s.group))
	case s.stale():
		why := s.reach
		if why == "" && s.err != nil {
			why = reason(s.err)
		}
		return bad.Render(fmt.Sprintf(" NO ANSWER for %s, showing data from %s. %s",
			span(s.now.Sub(s.work.Look.At)), at, why))
	case s.stopped:
		return warning.Render(fmt.Sprintf(" STOPPED at %s: Space resumes", at))
	}
	return " " + s.describeTable()
}

// reason briefly explains why polls get no answer, given the error of a poll or of Reach.
func reason(err error) string {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno.Error()
	}
	switch {
	case err == nil:
		return "the broker is slow"
	case errors.Is(err, context.DeadlineExceeded):
		return "the broker does not respond"
	}
	return plaintext.Escape(strings.TrimPrefix(err.Error(), "leasemq: "))
}

// describeTable returns what the table lists, with its filter and sort order.
func (s *screen) describeTable() string {
	shown, all := s.table().size()
	found := ""
	if s.filter != "" {
		found = fmt.Sprintf(", %d with %q", shown, s.filter)
	}
	if s.group == "" && s.work.Look.Group != "" {
		return "loading ..."
	}
	if s.group == "" {
		return fmt.Sprintf("%s%s, by %s", counted(all, "group"), found, s.table().order())
	}
	g := s.work.Of(s.group)
	if g == nil {
		return "loading ..."
	}
	names := []string{
		fmt.Sprintf("leases %d", g.Leased), fmt.Sprintf("consumers %d", g.Consumers), fmt.Sprintf("dead letters %d",
			g.Dead),
	}
	for i := range names {
		if names[i] = fmt.Sprintf("%d %s", i+1, names[i]); List(i) == s.list {
			names[i] = selected.Render("[" + names[i] + "]")
		} else {
			names[i] = " " + names[i] + " "
		}
	}
	text := strings.Join(names, " ") + "  by " + s.table().order() + found
	switch look := s.work.Look; {
	case look.Group != s.group || look.List != s.list:
		text += ", loading ..."
	case s.list == Leases && uint64(all) < g.Leased && all == firstLeases:
		text += fmt.Sprintf(", the first %d", all)
	case s.list == Failures && look.Failed < g.Dead:
		text += fmt.Sprintf(", of %d so far", look.Failed)
	}
	return text
}

func counted(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// leaseOrders maps the titles of sortable columns to the broker's sort orders.
var leaseOrders = map[string]admin.LeaseOrder{
	"LEASED FOR": admin.LeasesByHeld, "LEFT": admin.LeasesByRemaining, "ATTEMPT": admin.LeasesByAttempt,
}
