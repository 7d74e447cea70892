// Package stalls finds the consumers that make no progress. It knows neither the lease table nor the log. It reads what
// a session holds, and has leases released, through its [Env].
//
// A consumer is stalled when it holds messages but has finished none and reported no progress for its group's
// StalledMs. Both its heartbeats (heartbeat/progress.go) and its requests ([Detector.MarkProgress]) show progress. A
// consumer whose heartbeats do not report on progress is never stalled.
//
// A busy consumer is also stalled while its client reports that one of its handlers makes no progress
// ([Detector.Report]). Only the leases of such handlers are released. The client repeats its report after every
// heartbeat.
//
// Clients measure real time, and their handlers may be waiting for the broker during an outage. Only the part of a
// reported time that the lease clock has counted is held against them.
//
// Each session has a timer for the earliest time at which it could be stalled, so a working session costs one check per
// StalledMs. The stalled mark is not in the log, and is detected again after a restart.
//
// The caller must hold the journal lock. Sessions are named by their slots, and all times are on the lease clock.
package stalls

import (
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/container/timingwheel"
	"github.com/leasemq/leasemq/protocol"
)

// Env is what the detector needs from the broker.
type Env interface {
	// Holding summarizes what a session holds.
	Holding(live *heartbeat.Live) Holding
	// Leases lists the leases of a session. The detector may modify the result.
	Leases(live *heartbeat.Live) []Lease
	// LeasedSince returns when a lease of a session was granted. isSent is false while its answer waits for the disk.
	LeasedSince(live *heartbeat.Live, x Lease) (ms int64, isSent bool)
	// Release takes leases away from a stalled session. If it fails, a later check tries again.
	Release(live *heartbeat.Live, list []Lease)

	// Count reports that a session of a group has become stalled, or that it no longer is.
	Count(group uint32, isStalled bool)
	// Log writes a line to the broker's log.
	Log(level slog.Level, message string, args ...any)
}

// Clock is the lease clock.
type Clock interface {
	// Now returns the time of the latest tick.
	Now() int64
	// CountedMs returns how much of the latest realMs of real time the clock has counted.
	CountedMs(realMs int64) int64
}

// Holding summarizes what a session holds.
type Holding struct {
	Leases   uint32
	OldestMs int64 // when its oldest lease was granted
	// HasWork says that the consumer could be working on one of its leases.
	HasWork bool
	Queues  int // that it owns as a member of an assigned group
}

// Lease names a lease of a session.
type Lease struct {
	Sub    uint32 // slot
	Queue  uint16
	Offset uint64
	Token  uint64
}

const (
	// stalledCheckMs is how often a stalled session is checked for progress.
	stalledCheckMs = 3000
	// maxStalledMs, about 34 years, keeps the rule within the range of a timer.
	maxStalledMs = 1 << 40
)

// Detector finds consumers that are stalled.
type Detector struct {
	env      Env
	clock    Clock
	sessions *heartbeat.Registry

	bySession []sessionWork      // by session slot
	wheel     *timingwheel.Wheel // by session slot
	due       []*heartbeat.Live
	// changed lists the groups whose stall rules have changed, each with the next session to check.
	changed []changedGroup
}

// New returns a detector that watches no session yet.
func New(env Env, clock Clock, sessions *heartbeat.Registry) *Detector {
	return &Detector{env: env, clock: clock, sessions: sessions, wheel: timingwheel.New(0)}
}

type changedGroup struct {
	id   uint32
	from uint64
}

// sessionWork tracks the progress of a session.
type sessionWork struct {
	progressMs int64 // when it last finished a message or reported progress
	stalledMs  int64 // when it was marked as stalled; 0 if it is not stalled
	sinceMs    int64 // when its progress stopped, if it is stalled
	report     stallReport
}

// stallReport is what remains of a session's newest REPORT_STALLED. The zero value reports no stalled handler.
type stallReport struct {
	sinceMs int64   // when the progress of the longest stalled handler stopped
	untilMs int64   // when the report expires
	leases  []Lease // the leases that the next check releases, if the session still holds them
}

// SessionStarted begins to watch a session.
func (d *Detector) SessionStarted(s *heartbeat.Session, nowMs int64) {
	for int(s.Slot) >= len(d.bySession) {
		d.bySession = append(d.bySession, sessionWork{})
	}
	d.bySession[s.Slot] = sessionWork{}
	g, _ := d.sessions.GroupByID(s.Group)
	d.schedule(s.Slot, &g.Rules.GroupRules, nowMs)
}

// SessionEnded stops watching a session.
func (d *Detector) SessionEnded(s *heartbeat.Session) {
	d.unmarkStalled(s.Slot, s.Group)
	d.wheel.Cancel(s.Slot)
}

// schedule sets the timer of a session whose last progress was at nowMs.
func (d *Detector) schedule(slot uint32, rules *protocol.GroupRules, nowMs int64) {
	if rules.StalledMs != protocol.NeverStalled {
		d.wheel.Schedule(slot, nowMs+stallMs(rules))
	}
}

func stallMs(rules *protocol.GroupRules) int64 { return int64(min(rules.StalledMs, maxStalledMs)) }

// MarkProgress notes that a session finished a message or reported progress at atMs.
func (d *Detector) MarkProgress(slot uint32, atMs int64) {
	w := &d.bySession[slot]
	w.progressMs = max(w.progressMs, atMs)
	if w.stalledMs != 0 {
		d.wheel.Schedule(slot, d.clock.Now())
	}
}

// StalledSince reports whether a session is stalled, and when its progress stopped.
func (d *Detector) StalledSince(slot uint32) (sinceMs int64, isStalled bool) {
	w := &d.bySession[slot]
	return w.sinceMs, w.stalledMs != 0
}

// Report notes the handlers that a client names in REPORT_STALLED. It leaves the mark and the releases to the next
// tick. It returns the indexes of the jobs whose leases are gone already, and the number of leases that it examined.
func (d *Detector) Report(
	s *heartbeat.Session, jobs []protocol.StalledJob, nowMs int64,
) (revoked []uint16, examined int) {
	// After a restart, handlers that were waiting for the broker get one session timeout to continue.
	live, ok := d.sessions.Live(s.ID)
	if !ok || live.SteadyAt(nowMs) > nowMs {
		return nil, 0
	}
	g, _ := d.sessions.GroupByID(s.Group)
	w := &d.bySession[s.Slot]
	if len(jobs) == 0 && w.report.untilMs != 0 {
		d.MarkProgress(s.Slot, nowMs)
	}
	releases := g.Rules.OnStalled == protocol.OnStalledRelease && !g.Rules.Assigned && len(jobs) > 0
	held := map[protocol.StalledJob]Lease{}
	if releases {
		for _, x := range d.env.Leases(live) {
			held[protocol.StalledJob{Token: x.Token, Queue: x.Queue, Offset: x.Offset}] = x
		}
	}
	w.report = stallReport{sinceMs: nowMs}
	for i, x := range jobs {
		idleMs := d.clock.CountedMs(int64(x.IdleMs))
		if uint64(idleMs) < g.Rules.StalledMs {
			continue
		}
		w.report.sinceMs, w.report.untilMs = min(w.report.sinceMs, nowMs-idleMs), nowMs+int64(s.TimeoutMs)
		x.IdleMs = 0
		switch lease, ok := held[x]; {
		case releases && !ok:
			revoked = append(revoked, uint16(i))
		case releases:
			w.report.leases = append(w.report.leases, lease)
		}
	}
	d.wheel.Schedule(s.Slot, d.clock.Now())
	return revoked, len(held)
}

// RulesChanged schedules a check of all sessions of a group if its stall rules have changed.
func (d *Detector) RulesChanged(group uint32, old, rules *protocol.GroupRules) {
	if old.StalledMs != rules.StalledMs || old.OnStalled != rules.OnStalled {
		d.changed = append(d.changed, changedGroup{id: group})
	}
}

// Tick checks some of the sessions that are due, and reports whether more are. It collects at most maxSessions
// sessions, and stops when it has examined maxEntries sessions and leases.
func (d *Detector) Tick(nowMs int64, maxSessions, maxEntries int) (more bool) {
	if len(d.changed) > 0 {
		g := &d.changed[0]
		ids, next := d.sessions.LiveFrom(g.id, g.from, maxSessions)
		for _, id := range ids {
			if live, ok := d.sessions.Live(id); ok {
				d.due = append(d.due, live)
			}
		}
		if g.from = next; next == 0 {
			d.changed = d.changed[1:]
		}
	} else if len(d.due) == 0 {
		more = d.wheel.Advance(nowMs, maxSessions, func(slot uint32) {
			if live := d.sessions.LiveAt(slot); live != nil {
				d.due = append(d.due, live)
			}
		})
	}
	n := 0
	for entries := 0; n < len(d.due) && entries < maxEntries; n++ {
		if _, alive := d.due[n].Seen(); alive {
			entries += 1 + d.checkSession(d.due[n], nowMs)
		}
	}
	d.due = slices.Delete(d.due, 0, n)
	return more || len(d.due) > 0 || len(d.changed) > 0
}

// checkSession sets or clears the stalled mark of a session and sets its next timer. It returns the number of leases
// that it examined.
func (d *Detector) checkSession(live *heartbeat.Live, nowMs int64) (examined int) {
	g, _ := d.sessions.GroupByID(live.Group)
	rules, w := &g.Rules.GroupRules, &d.bySession[live.Slot]
	reported := w.report.leases
	w.report.leases = nil
	if rules.StalledMs == protocol.NeverStalled {
		d.clearStalled(live, nowMs)
		d.wheel.Cancel(live.Slot)
		return 0
	}
	sinceMs, reports := live.StillSince()
	holding := d.env.Holding(live)
	holds := holding.HasWork || reports && holding.Queues > 0
	sinceMs = max(nowMs-d.clock.CountedMs(nowMs-sinceMs), holding.OldestMs, w.progressMs)
	steadyMs, still := live.SteadyAt(nowMs), holds && reports && nowMs-sinceMs >= stallMs(rules)
	hung := nowMs < w.report.untilMs && nowMs-w.report.sinceMs >= stallMs(rules)
	switch {
	case steadyMs > nowMs:
		d.wheel.Schedule(live.Slot, steadyMs)
	case still || hung:
		if hung {
			w.sinceMs = w.report.sinceMs
		} else if w.stalledMs == 0 {
			w.sinceMs = sinceMs
		}
		if w.stalledMs == 0 {
			w.stalledMs = nowMs
			d.noteStalled(live, rules, still, nowMs)
		}
		if rules.OnStalled == protocol.OnStalledRelease && (still || len(reported) > 0) {
			leases := d.env.Leases(live)
			if examined = len(leases); !still {
				leases = intersect(leases, reported)
			}
			// A younger lease has not had the rule's time. The client may report one, because it measures real time,
			// which includes the time in which the broker was down.
			leases = slices.DeleteFunc(leases, func(x Lease) bool {
				grantedMs, isSent := d.env.LeasedSince(live, x)
				return nowMs-grantedMs < stallMs(rules) || !isSent
			})
			if len(leases) > 0 {
				d.env.Release(live, leases)
			}
		}
		d.wheel.Schedule(live.Slot, nowMs+stalledCheckMs)
	case w.stalledMs != 0 && !holds && w.progressMs < w.stalledMs: // it has lost its leases but shown no progress
		d.wheel.Schedule(live.Slot, nowMs+stalledCheckMs)
	default:
		d.clearStalled(live, nowMs)
		if !holds || !reports {
			sinceMs = nowMs
		}
		d.schedule(live.Slot, rules, sinceMs)
	}
	return examined
}

// intersect removes the leases from list that are not in wanted.
func intersect(list, wanted []Lease) []Lease {
	set := make(map[Lease]bool, len(wanted))
	for _, x := range wanted {
		set[x] = true
	}
	return slices.DeleteFunc(list, func(x Lease) bool { return !set[x] })
}

// noteStalled counts and logs a session that was found to be stalled, either entirely or in some of its handlers.
func (d *Detector) noteStalled(live *heartbeat.Live, rules *protocol.GroupRules, entirely bool, nowMs int64) {
	d.env.Count(live.Group, true)
	what := "a consumer is stalled: it holds messages, but finishes none and reports no progress"
	switch {
	case !entirely:
		what = "a consumer is stalled: one of its handlers reports no progress"
		if rules.OnStalled == protocol.OnStalledRelease && !rules.Assigned {
			what += "; that handler's lease is released"
		}
	case rules.Assigned: // it has no leases to release
		what = "a consumer is stalled: it owns queues, but finishes no message and reports no progress"
	case rules.OnStalled == protocol.OnStalledRelease:
		what += "; its leases are released"
	}
	holding := d.env.Holding(live)
	d.logStall(slog.LevelWarn, what, live, "messages", holding.Leases, "queues", holding.Queues,
		"for", time.Duration(nowMs-d.bySession[live.Slot].sinceMs)*time.Millisecond)
}

// clearStalled clears the stalled mark of a session, if it has one, and logs the recovery.
func (d *Detector) clearStalled(live *heartbeat.Live, nowMs int64) {
	if w := &d.bySession[live.Slot]; w.stalledMs != 0 {
		d.logStall(slog.LevelInfo, "a stalled consumer is making progress again", live,
			"after", time.Duration(nowMs-w.sinceMs)*time.Millisecond)
		d.unmarkStalled(live.Slot, live.Group)
	}
}

func (d *Detector) unmarkStalled(slot, group uint32) {
	if w := &d.bySession[slot]; w.stalledMs != 0 {
		w.stalledMs = 0
		d.env.Count(group, false)
	}
}

func (d *Detector) logStall(level slog.Level, what string, live *heartbeat.Live, more ...any) {
	consumer, _ := d.sessions.Names(live.Slot)
	args := append([]any{"group", live.GroupName(), "consumer", consumer, "session", live.ID}, more...)
	d.env.Log(level, what, args...)
}
