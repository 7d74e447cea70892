package top

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/plaintext"
)

// slow is after how long without an answer it says so.
const slow = 3 * time.Second

// away tells whether the figures are older than they should be.
func (s *screen) away() bool {
	return s.err != nil && !s.gone || !s.silent.IsZero() && s.now.Sub(s.silent) >= max(slow, 2*s.took)
}

// status is the line above the table: what is wrong, else what the table shows.
func (s *screen) status() string {
	at := s.work.Look.At.Format(time.TimeOnly)
	switch {
	case s.typing:
		return " filter: " + plaintext.Escape(s.filter) + selected.Render(" ")
	case s.gone:
		return bad.Render(fmt.Sprintf(" there is no group %s any more: Esc goes back", s.group))
	case s.away():
		why := s.reach
		if why == "" && s.err != nil {
			why = reason(s.err)
		}
		return bad.Render(fmt.Sprintf(" NO ANSWER for %s, showing data from %s. %s",
			span(s.now.Sub(s.work.Look.At)), at, why))
	case s.stopped:
		return warning.Render(fmt.Sprintf(" STOPPED at %s: Space resumes", at))
	}
	return " " + s.shows()
}

// reason is why there are no answers, in few words.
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

// shows says what is in the table.
func (s *screen) shows() string {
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

// leaseOrders are the orders in which a broker can tell leases, by the name of ours.
var leaseOrders = map[string]client.LeaseOrder{
	"LEASED FOR": client.LeasesByHeld, "LEFT": client.LeasesByRemaining, "ATTEMPT": client.LeasesByAttempt,
}
