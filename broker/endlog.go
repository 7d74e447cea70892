package broker

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/logline"
)

// Ends of sessions are logged one by one, with what is needed to tell why messages have moved. Where many end together,
// as with a network, the first ones are, and then one line has the number of the others.

const (
	mostEndsLogged = 20
	endLogTime     = 10 * time.Second
	// mostGroupsLogged is how many groups the line about the others names: those with most of them.
	mostGroupsLogged = 10
)

type endLog struct {
	began  time.Duration // monotonic clock of the first end of the running time
	lines  int           // written since
	groups map[string]int
	leases int // of those that are only counted
}

// logEnd logs the end of a session. silentMs is how long it had not been heard of, leases and queues are how many it
// had.
func (e *section) logEnd(s *heartbeat.Session, cause codec.EndCause, silentMs int64, leases, queues int) {
	level := slog.LevelInfo
	if cause == codec.EndLeft { // as it should be
		level = slog.LevelDebug
	}
	if !e.logger.Enabled(e.ctx, level) {
		return
	}
	group := e.State.Sessions.GroupName(s.Group)
	l := &e.ends
	if level == slog.LevelInfo && !e.logger.Enabled(e.ctx, slog.LevelDebug) {
		e.tellEnds(false)
		if l.lines == 0 {
			l.began = e.clock.Mono()
		}
		if l.lines == mostEndsLogged {
			if l.groups == nil {
				l.groups = map[string]int{}
			}
			l.groups[group]++
			l.leases += leases
			return
		}
		l.lines++
	}
	consumer, _ := e.State.Sessions.Names(s.Slot)
	g, _ := e.State.Sessions.GroupByID(s.Group)
	args := []any{
		"group", group, "consumer", consumer, "session", s.ID, "generation", s.ID, "cause", endWords[cause],
		"silent_ms", silentMs, "leases", leases, "group_version", g.Version,
	}
	if g.Rules.Assigned {
		args = append(args, "queues", queues)
	}
	e.Later(func() { e.logger.Log(logline.Counted(e.ctx), level, "a session has ended", args...) })
}

var endWords = map[codec.EndCause]string{codec.EndExpired: "silent", codec.EndFenced: "fenced", codec.EndLeft: "left"}

// tellEnds logs the ends that were only counted, when their time is over or whatever is left.
func (e *section) tellEnds(all bool) {
	l := &e.ends
	if l.lines == 0 || !all && e.clock.Mono()-l.began < endLogTime {
		return
	}
	groups, leases := l.groups, l.leases
	*l = endLog{}
	if len(groups) == 0 {
		return
	}
	e.Later(func() {
		sessions := 0
		for _, n := range groups {
			sessions += n
		}
		e.logger.Info("more sessions have ended", "times", sessions, "groups", mostOf(groups), "leases", leases)
	})
}

// mostOf names those with the most of something, each with its number.
func mostOf(n map[string]int) string {
	names := slices.SortedFunc(maps.Keys(n), func(a, b string) int { return cmp.Or(cmp.Compare(n[b], n[a]), cmp.Compare(a, b)) })
	var words []string
	for _, name := range names[:min(len(names), mostGroupsLogged)] {
		words = append(words, fmt.Sprintf("%s %d", name, n[name]))
	}
	if rest := len(names) - mostGroupsLogged; rest > 0 {
		words = append(words, fmt.Sprintf("and %d others", rest))
	}
	return strings.Join(words, ", ")
}
