package leader

import (
	"cmp"
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/broker/internal/leader/keyhold"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/container/timingwheel"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/text/errorprint"
	"github.com/leasemq/leasemq/protocol"
)

// A consumer is stalled when it holds messages but has finished none and reported no progress for its group's
// StalledMs. Both its heartbeats (heartbeat/progress.go) and its requests (markProgress) show progress. A consumer
// whose heartbeats do not report on progress is never stalled.
//
// A busy consumer is also stalled while its client reports that one of its handlers makes no progress (noteReport).
// Only the leases of such handlers are released. The client repeats its report after every heartbeat.
//
// Clients measure real time, and their handlers may be waiting for the broker during an outage. Only the part of a
// reported time that the lease clock has counted is held against them.
//
// Each session has a timer for the earliest time at which it could be stalled, so a working session costs one check per
// StalledMs. The stalled mark is not in the log, and is detected again after a restart.

const (
	// stalledCheckMs is how often a stalled session is checked for progress.
	stalledCheckMs = 3000
	// maxStalledMs, about 34 years, keeps the rule within the range of a timer.
	maxStalledMs = 1 << 40
)

// stalls finds consumers that are stalled.
type stalls struct {
	*Leader
	bySession []sessionWork      // by session slot
	wheel     *timingwheel.Wheel // by session slot
	due       []*heartbeat.Live
	// changed lists the groups whose stall rules have changed, each with the next session to check.
	changed []changedGroup
}

type changedGroup struct {
	id   uint32
	from uint64
}

// sessionWork tracks the progress of a session. Its times are on the lease clock.
type sessionWork struct {
	progressMs int64 // when it last finished a message or reported progress
	stalledMs  int64 // when it was marked as stalled; 0 if it is not stalled
	sinceMs    int64 // when its progress stopped, if it is stalled
	report     stallReport
}

// stallReport is what remains of a session's newest REPORT_STALLED. The zero value reports no stalled handler.
type stallReport struct {
	sinceMs int64                // when the progress of the longest stalled handler stopped
	untilMs int64                // when the report expires
	leases  []keyhold.Revocation // the leases that the next check releases, if the session still holds them
}

// sessionStarted begins to watch a session.
func (sl *stalls) sessionStarted(s *heartbeat.Session, nowMs int64) {
	resetSlot(&sl.bySession, s.Slot, sessionWork{})
	g, _ := sl.State.Sessions.GroupByID(s.Group)
	sl.schedule(s.Slot, &g.Rules.GroupRules, nowMs)
}

// sessionEnded stops watching a session.
func (sl *stalls) sessionEnded(s *heartbeat.Session) {
	sl.unmarkStalled(s.Slot, s.Group)
	sl.wheel.Cancel(s.Slot)
}

// schedule sets the timer of a session whose last progress was at nowMs.
func (sl *stalls) schedule(slot uint32, rules *protocol.GroupRules, nowMs int64) {
	if rules.StalledMs != protocol.NeverStalled {
		sl.wheel.Schedule(slot, nowMs+stallMs(rules))
	}
}

func stallMs(rules *protocol.GroupRules) int64 { return int64(min(rules.StalledMs, maxStalledMs)) }

// markProgress notes that a session finished a message or reported progress at atMs on the lease clock.
func (sl *stalls) markProgress(slot uint32, atMs int64) {
	w := &sl.bySession[slot]
	w.progressMs = max(w.progressMs, atMs)
	if w.stalledMs != 0 {
		sl.wheel.Schedule(slot, sl.Lease.Now())
	}
}

// notePop counts a pop as progress if the session is stalled and has lost all its leases.
func (sl *stalls) notePop(slot uint32) {
	if sl.bySession[slot].stalledMs != 0 && sl.State.Leases.Held(slot) == 0 {
		sl.markProgress(slot, sl.NowMs())
	}
}

// noteReport handles REPORT_STALLED. It leaves the mark and the releases to the next tick.
func (sl *stalls) noteReport(o *request.Request, r *protocol.ReportStalledRequest) {
	s, ok := sl.LiveSession(o, r.Session)
	if !ok {
		return
	}
	nowMs, answer := sl.NowMs(), &protocol.ReportStalledAnswer{}
	defer o.Reply(answer)
	// After a restart, handlers that were waiting for the broker get one session timeout to continue.
	if live, ok := sl.State.Sessions.Live(s.ID); !ok || live.SteadyAt(nowMs) > nowMs {
		return
	}
	g, _ := sl.State.Sessions.GroupByID(s.Group)
	w := &sl.bySession[s.Slot]
	if len(r.Jobs) == 0 && w.report.untilMs != 0 {
		sl.markProgress(s.Slot, nowMs)
	}
	releases := g.Rules.OnStalled == protocol.OnStalledRelease && !g.Rules.Assigned && len(r.Jobs) > 0
	held := map[protocol.StalledJob]keyhold.Revocation{}
	if releases {
		for _, x := range sl.keys.LeasesOfSession(&s) {
			held[protocol.StalledJob{Token: x.Token, Queue: x.Queue, Offset: x.Offset}] = x
		}
		sl.EntriesHandled += len(held)
	}
	w.report = stallReport{sinceMs: nowMs}
	for i, x := range r.Jobs {
		idleMs := sl.Lease.CountedMs(int64(x.IdleMs))
		if uint64(idleMs) < g.Rules.StalledMs {
			continue
		}
		w.report.sinceMs, w.report.untilMs = min(w.report.sinceMs, nowMs-idleMs), nowMs+int64(s.TimeoutMs)
		x.IdleMs = 0
		switch lease, ok := held[x]; {
		case releases && !ok:
			answer.Revoked = append(answer.Revoked, uint16(i))
		case releases:
			w.report.leases = append(w.report.leases, lease)
		}
	}
	sl.wheel.Schedule(s.Slot, sl.Lease.Now())
}

// rulesChanged schedules a check of all sessions of a group if its stall rules have changed.
func (sl *stalls) rulesChanged(group uint32, old, rules *protocol.GroupRules) {
	if old.StalledMs != rules.StalledMs || old.OnStalled != rules.OnStalled {
		sl.changed = append(sl.changed, changedGroup{id: group})
	}
}

// tick checks some of the sessions that are due, and reports whether more are.
func (sl *stalls) tick(nowMs int64) (more bool) {
	if len(sl.changed) > 0 {
		g := &sl.changed[0]
		ids, next := sl.State.Sessions.LiveFrom(g.id, g.from, expireSlice)
		for _, id := range ids {
			if live, ok := sl.State.Sessions.Live(id); ok {
				sl.due = append(sl.due, live)
			}
		}
		if g.from = next; next == 0 {
			sl.changed = sl.changed[1:]
		}
	} else if len(sl.due) == 0 {
		more = sl.wheel.Advance(nowMs, expireSlice, func(slot uint32) {
			if live := sl.State.Sessions.LiveAt(slot); live != nil {
				sl.due = append(sl.due, live)
			}
		})
	}
	n := 0
	for entries := 0; n < len(sl.due) && entries < node.EntriesPerHold; n++ {
		if _, alive := sl.due[n].Seen(); alive {
			entries += 1 + sl.checkSession(sl.due[n], nowMs)
		}
	}
	sl.due = slices.Delete(sl.due, 0, n)
	return more || len(sl.due) > 0 || len(sl.changed) > 0
}

// checkSession sets or clears the stalled mark of a session and sets its next timer. It returns the number of leases
// that it examined.
func (sl *stalls) checkSession(live *heartbeat.Live, nowMs int64) (examined int) {
	g, _ := sl.State.Sessions.GroupByID(live.Group)
	rules, w := &g.Rules.GroupRules, &sl.bySession[live.Slot]
	reported := w.report.leases
	w.report.leases = nil
	if rules.StalledMs == protocol.NeverStalled {
		sl.clearStalled(live, nowMs)
		sl.wheel.Cancel(live.Slot)
		return 0
	}
	sinceMs, reports := live.StillSince()
	oldestMs, holds := sl.State.Leases.OldestOf(live.Slot)
	holds = holds && !sl.unsent.waitsForAll(live.ID, live.Slot)
	if !holds && reports { // a member of an assigned group has queues instead of leases
		holds = sl.State.Assigned.Owned(live.ID) > 0
	}
	sinceMs = max(nowMs-sl.Lease.CountedMs(nowMs-sinceMs), oldestMs, w.progressMs)
	steadyMs, still := live.SteadyAt(nowMs), holds && reports && nowMs-sinceMs >= stallMs(rules)
	hung := nowMs < w.report.untilMs && nowMs-w.report.sinceMs >= stallMs(rules)
	switch {
	case steadyMs > nowMs:
		sl.wheel.Schedule(live.Slot, steadyMs)
	case still || hung:
		if hung {
			w.sinceMs = w.report.sinceMs
		} else if w.stalledMs == 0 {
			w.sinceMs = sinceMs
		}
		if w.stalledMs == 0 {
			w.stalledMs = nowMs
			sl.noteStalled(live, rules, still, nowMs)
		}
		if rules.OnStalled == protocol.OnStalledRelease && (still || len(reported) > 0) {
			s := sl.State.Sessions.SessionAt(live.Slot)
			leases := sl.keys.LeasesOfSession(&s)
			if examined = len(leases); !still {
				leases = intersect(leases, reported)
			}
			// A younger lease has not had the rule's time. The client may report one, because it measures real time,
			// which includes the time in which the broker was down.
			sl.releaseLeases(live, slices.DeleteFunc(leases, func(x keyhold.Revocation) bool {
				return nowMs-sl.State.Leases.Look(x.Sub, x.Queue, x.Offset).SinceMs < stallMs(rules) ||
					sl.unsent.find(live.ID, x.Token) != nil
			}))
		}
		sl.wheel.Schedule(live.Slot, nowMs+stalledCheckMs)
	case w.stalledMs != 0 && !holds && w.progressMs < w.stalledMs: // it has lost its leases but shown no progress
		sl.wheel.Schedule(live.Slot, nowMs+stalledCheckMs)
	default:
		sl.clearStalled(live, nowMs)
		if !holds || !reports {
			sinceMs = nowMs
		}
		sl.schedule(live.Slot, rules, sinceMs)
	}
	return examined
}

// intersect removes the leases from list that are not in wanted.
func intersect(list, wanted []keyhold.Revocation) []keyhold.Revocation {
	set := make(map[keyhold.Revocation]bool, len(wanted))
	for _, x := range wanted {
		set[x] = true
	}
	return slices.DeleteFunc(list, func(x keyhold.Revocation) bool { return !set[x] })
}

// noteStalled counts and logs a session that was found to be stalled, either entirely or in some of its handlers.
func (sl *stalls) noteStalled(live *heartbeat.Live, rules *protocol.GroupRules, entirely bool, nowMs int64) {
	m := sl.Measures.Of(live.Group)
	m.StalledNow++
	m.Stalled++
	sl.Stats.StalledNow.Add(1)
	sl.Stats.Stalled.Add(1)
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
	sl.logStall(slog.LevelWarn, what, live, "messages", sl.State.Leases.Held(live.Slot),
		"queues", sl.State.Assigned.Owned(live.ID),
		"for", time.Duration(nowMs-sl.bySession[live.Slot].sinceMs)*time.Millisecond)
}

// clearStalled clears the stalled mark of a session, if it has one, and logs the recovery.
func (sl *stalls) clearStalled(live *heartbeat.Live, nowMs int64) {
	if w := &sl.bySession[live.Slot]; w.stalledMs != 0 {
		sl.logStall(slog.LevelInfo, "a stalled consumer is making progress again", live,
			"after", time.Duration(nowMs-w.sinceMs)*time.Millisecond)
		sl.unmarkStalled(live.Slot, live.Group)
	}
}

func (sl *stalls) unmarkStalled(slot, group uint32) {
	if w := &sl.bySession[slot]; w.stalledMs != 0 {
		w.stalledMs = 0
		sl.Measures.Of(group).StalledNow--
		sl.Stats.StalledNow.Add(-1)
	}
}

func (sl *stalls) logStall(level slog.Level, what string, live *heartbeat.Live, more ...any) {
	consumer, _ := sl.State.Sessions.Names(live.Slot)
	args := append([]any{"group", live.GroupName(), "consumer", consumer, "session", live.ID}, more...)
	sl.Later(func() { sl.Logger.Log(sl.Ctx, level, what, args...) })
}

// stalledText is the error of an attempt that ends because its consumer is stalled.
const stalledText = "its consumer was stalled: no progress for longer than the group allows"

// releaseLeases releases leases of a stalled session as CHANGE_LEASE would, except that each counts as an expiry. If
// the write is refused, a later check tries again.
func (sl *stalls) releaseLeases(live *heartbeat.Live, list []keyhold.Revocation) {
	need := journal.Need{Bytes: len(list)*changeBytes + node.SmallRecordBytes}
	if len(list) > 0 {
		sl.TryWrite(need, func(*journal.Tx) { sl.writeReleases(live, list) })
	}
}

// writeReleases appends the releases of leases of a stalled session, and notifies its client.
func (sl *stalls) writeReleases(live *heartbeat.Live, list []keyhold.Revocation) {
	sl.keys.BeginBriefly(list)
	slices.SortStableFunc(list, func(a, b keyhold.Revocation) int { return cmp.Compare(a.Sub, b.Sub) })
	g, _ := sl.State.Sessions.GroupByID(live.Group)
	for len(list) > 0 {
		sub := sl.State.Leases.At(list[0].Sub)
		rec := sl.leases.beginChange(sub.ID, live.ID)
		for i := 0; i < len(list) && list[i].Sub == sub.Slot; i++ {
			x := codec.ChangeEntry{
				Queue: list[i].Queue, Kind: codec.ChangeStalled, Offset: list[i].Offset, Token: list[i].Token,
			}
			ended := codec.Attempted{Sub: sub.ID, Queue: x.Queue, Offset: x.Offset, Token: x.Token}
			_, expiries, ok := sl.State.Leases.Holder(sub.ID, x.Queue, x.Offset)
			if ok && sl.dead.ReachesLimit(g.ID, &ended, int(expiries)+1, g.Rules.Limits.Expiries) {
				x.AtMs = codec.DeadAtMs
			}
			sl.dead.NoteAttemptEnd(deadletter.Attempt{
				End: codec.AttemptTaken, Session: live.ID, Error: stalledText, Print: stalledPrint, Message: ended,
			})
			rec.Entries = append(rec.Entries, x)
		}
		released := len(rec.Entries)
		sl.leases.flushChange(rec)
		topic := sl.State.Topics.Name(sl.State.Topics.SlotOf(sub.Topic))
		for _, x := range list[:released] {
			sl.notify(live.ID, protocol.OpLeaseChanged, &protocol.LeaseChanged{
				Session: live.ID, Token: x.Token, Queue: x.Queue, Offset: x.Offset, Topic: topic,
			})
		}
		list = list[released:]
	}
	// The session's waiting pops would get the same messages again. End them, so that the client learns of the releases
	// first.
	sl.pops.answerWithdrawn(sl.pops.withdraw(withoutRepetitions(sl.waiting.OfSession(live.Slot))))
}

var stalledPrint = errorprint.Of(stalledText)
