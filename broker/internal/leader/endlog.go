package leader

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
	"github.com/leasemq/leasemq/internal/system/logline"
)

// Each ended session is logged, so that an operator can see why messages have moved. When many sessions end together,
// as in a network outage, only maxEndsLogged are logged per endLogTime, and one summary line counts the rest.

const (
	maxEndsLogged = 20
	endLogTime    = 10 * time.Second
	// maxGroupsLogged is how many groups the summary line names.
	maxGroupsLogged = 10
)

type endLog struct {
	began  time.Duration // monotonic clock at the start of the current period
	lines  int           // lines written in this period
	groups map[string]int
	leases int // leases of the sessions that were only counted
}

// logEnd logs the end of a session, with how long it had been silent and how many leases and queues it held.
func (ss *sessions) logEnd(s *heartbeat.Session, cause string, silentMs int64, leases, queues int) {
	level := slog.LevelInfo
	if cause == endWords[codec.EndLeft] { // a normal exit
		level = slog.LevelDebug
	}
	if !ss.Logger.Enabled(ss.Ctx, level) {
		return
	}
	group := ss.State.Sessions.GroupName(s.Group)
	l := &ss.ends
	if level == slog.LevelInfo && !ss.Logger.Enabled(ss.Ctx, slog.LevelDebug) {
		ss.flushEndLog(false)
		if l.lines == 0 {
			l.began = ss.Clock.Mono()
		}
		if l.lines == maxEndsLogged {
			if l.groups == nil {
				l.groups = map[string]int{}
			}
			l.groups[group]++
			l.leases += leases
			return
		}
		l.lines++
	}
	consumer, _ := ss.State.Sessions.Names(s.Slot)
	g, _ := ss.State.Sessions.GroupByID(s.Group)
	args := []any{
		"group", group, "consumer", consumer, "session", s.ID, "generation", s.ID, "cause", cause,
		"silent_ms", silentMs, "leases", leases, "group_version", g.Version,
	}
	if g.Rules.Assigned {
		args = append(args, "queues", queues)
	}
	ss.Later(func() { ss.Logger.Log(logline.Counted(ss.Ctx), level, "a session has ended", args...) })
}

var endWords = map[codec.EndCause]string{codec.EndExpired: "silent", codec.EndFenced: "fenced", codec.EndLeft: "left"}

// These causes are more exact than the one in the record.
const (
	diedWord    = "died"    // its will was executed
	stoppedWord = "stopped" // it was leaving, and has ended with unfinished jobs
)

// flushEndLog writes the summary line if the period is over or all is set.
func (ss *sessions) flushEndLog(all bool) {
	l := &ss.ends
	if l.lines == 0 || !all && ss.Clock.Mono()-l.began < endLogTime {
		return
	}
	groups, leases := l.groups, l.leases
	*l = endLog{}
	if len(groups) == 0 {
		return
	}
	ss.Later(func() {
		sessions := 0
		for _, n := range groups {
			sessions += n
		}
		ss.Logger.Info("more sessions have ended", "times", sessions, "groups", mostOf(groups), "leases", leases)
	})
}

// mostOf formats the names that have the highest counts, each with its count.
func mostOf(n map[string]int) string {
	names := slices.SortedFunc(maps.Keys(n), func(a, b string) int {
		return cmp.Or(cmp.Compare(n[b], n[a]), cmp.Compare(a, b))
	})
	var words []string
	for _, name := range names[:min(len(names), maxGroupsLogged)] {
		words = append(words, fmt.Sprintf("%s %d", name, n[name]))
	}
	if rest := len(names) - maxGroupsLogged; rest > 0 {
		words = append(words, fmt.Sprintf("and %d others", rest))
	}
	return strings.Join(words, ", ")
}
