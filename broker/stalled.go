package broker

import (
	"cmp"
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/errorprint"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/timingwheel"
)

// A consumer is stalled when it holds messages and, for as long as its group's rule says, has finished none and told of
// no progress. Its heartbeats say since when (heartbeat/still.go), and what it has asked for since counts, too
// (getsOn). Those whose heartbeats say nothing are never stalled.
//
// Each session has a timer at which it could be stalled at the earliest, so that one that works costs nothing but a
// look in all that time. A mark lives in memory: after a restart it comes again.

const (
	// stalledLookMs is how often a stalled session is looked at: its heartbeats may say that it gets on.
	stalledLookMs = 3000
	// mostStalledMs keeps the rule within what a timer can have: 34 years.
	mostStalledMs = 1 << 40
)

type stallWatch struct {
	wheel *timingwheel.Wheel // by slot of the session
	due   []*heartbeat.Live
	// ruled are groups whose rule has changed, with the session from which on theirs have still to be looked at.
	ruled []ruledGroup
}

type ruledGroup struct {
	id   uint32
	from uint64
}

// sessionWork is what the broker knows of the work of a session.
type sessionWork struct {
	gotOnMs   int64 // lease clock at which it has last finished a message, or told of progress
	stalledMs int64 // lease clock at which it was found to be stalled; 0: it is not
	sinceMs   int64 // since when it gets nowhere, if it is stalled
}

// expectStall sets the timer of a session that gets on at nowMs.
func (e *section) expectStall(slot uint32, rules *protocol.GroupRules, nowMs int64) {
	if rules.StalledMs != protocol.NeverStalled {
		e.stalls.wheel.Schedule(slot, nowMs+stallMs(rules))
	}
}

func stallMs(rules *protocol.GroupRules) int64 { return int64(min(rules.StalledMs, mostStalledMs)) }

// getsOn notes that a session has finished something, or has told of progress, at the lease clock atMs.
func (e *section) getsOn(slot uint32, atMs int64) {
	w := &e.sessRun[slot].work
	w.gotOnMs = max(w.gotOnMs, atMs)
	if w.stalledMs != 0 {
		e.stalls.wheel.Schedule(slot, e.lease.Now())
	}
}

// takesMore notes a pop: who has lost all that it could not finish, and asks for more, gets on.
func (e *section) takesMore(slot uint32) {
	if e.sessRun[slot].work.stalledMs != 0 && e.State.Leases.Held(slot) == 0 {
		e.getsOn(slot, e.lease.Fine(e.clock.Mono()))
	}
}

// stallRules has the sessions of a group looked at, since its rules have changed.
func (e *section) stallRules(group uint32, old, rules *protocol.GroupRules) {
	if old.StalledMs != rules.StalledMs || old.OnStalled != rules.OnStalled {
		e.stalls.ruled = append(e.stalls.ruled, ruledGroup{id: group})
	}
}

// watchStalls looks at the sessions whose time has come, a slice of them. It tells whether there are more.
func (e *section) watchStalls(nowMs int64) (more bool) {
	s := &e.stalls
	if len(s.ruled) > 0 {
		g := &s.ruled[0]
		ids, next := e.State.Sessions.LiveFrom(g.id, g.from, expireSlice)
		for _, id := range ids {
			if live, ok := e.State.Sessions.Live(id); ok {
				s.due = append(s.due, live)
			}
		}
		if g.from = next; next == 0 {
			s.ruled = s.ruled[1:]
		}
	} else if len(s.due) == 0 {
		more = s.wheel.Advance(nowMs, expireSlice, func(slot uint32) {
			if live := e.State.Sessions.LiveAt(slot); live != nil {
				s.due = append(s.due, live)
			}
		})
	}
	n := 0
	for entries := 0; n < len(s.due) && entries < sectionEntries; n++ {
		if _, alive := s.due[n].Seen(); alive {
			entries += 1 + e.lookAtWork(s.due[n], nowMs)
		}
	}
	s.due = slices.Delete(s.due, 0, n)
	return more || len(s.due) > 0 || len(s.ruled) > 0
}

// lookAtWork marks a session as stalled, or as getting on again, and sets its next timer. It returns how many leases it
// has released.
func (e *section) lookAtWork(live *heartbeat.Live, nowMs int64) (released int) {
	g, _ := e.State.Sessions.GroupByID(live.Group)
	rules, w := &g.Rules.GroupRules, &e.sessRun[live.Slot].work
	if rules.StalledMs == protocol.NeverStalled {
		e.notStalled(live, nowMs)
		e.stalls.wheel.Cancel(live.Slot)
		return 0
	}
	sinceMs, tells := live.StillSince()
	oldestMs, holds := e.State.Leases.OldestOf(live.Slot)
	if !holds && tells { // in an assigned group it has no leases, and what it says is all that is known
		holds = e.State.Assigned.Owned(live.ID) > 0
	}
	sinceMs = max(sinceMs, oldestMs, w.gotOnMs)
	steadyMs, still := live.SteadyAt(nowMs), holds && tells && nowMs-sinceMs >= stallMs(rules)
	switch {
	case steadyMs > nowMs:
		e.stalls.wheel.Schedule(live.Slot, steadyMs)
	case still:
		if w.stalledMs == 0 {
			w.stalledMs, w.sinceMs = nowMs, sinceMs
			e.noteStalled(live, rules, nowMs)
		}
		if rules.OnStalled == protocol.OnStalledRelease {
			released = e.takeFromStalled(live)
		}
		e.stalls.wheel.Schedule(live.Slot, nowMs+stalledLookMs)
	case w.stalledMs != 0 && !holds && w.gotOnMs < w.stalledMs: // it has lost all that it had, and nobody knows more
		e.stalls.wheel.Schedule(live.Slot, nowMs+stalledLookMs)
	default:
		e.notStalled(live, nowMs)
		if !holds || !tells {
			sinceMs = nowMs
		}
		e.expectStall(live.Slot, rules, sinceMs)
	}
	return released
}

// noteStalled counts and logs a session that was found to be stalled.
func (e *section) noteStalled(live *heartbeat.Live, rules *protocol.GroupRules, nowMs int64) {
	m := e.measures.of(live.Group)
	m.stalledNow++
	m.stalled++
	e.stats.stalledNow.Add(1)
	e.stats.stalled.Add(1)
	what := "a consumer is stalled: it holds messages, finishes none and tells of no progress"
	switch {
	case rules.Assigned: // it holds no messages that others could get
		what = "a consumer is stalled: it has queues, finishes no message of them and tells of no progress"
	case rules.OnStalled == protocol.OnStalledRelease:
		what += "; others get them"
	}
	e.logStall(slog.LevelWarn, what, live, "messages", e.State.Leases.Held(live.Slot), "queues", e.State.Assigned.Owned(live.ID), "for", time.Duration(nowMs-e.sessRun[live.Slot].work.sinceMs)*time.Millisecond)
}

// notStalled ends the mark of a session, if it has one.
func (e *section) notStalled(live *heartbeat.Live, nowMs int64) {
	if w := &e.sessRun[live.Slot].work; w.stalledMs != 0 {
		e.logStall(slog.LevelInfo, "a consumer that was stalled gets on", live, "after", time.Duration(nowMs-w.sinceMs)*time.Millisecond)
		e.unmarkStalled(live.Slot, live.Group)
	}
}

func (e *section) unmarkStalled(slot, group uint32) {
	if w := &e.sessRun[slot].work; w.stalledMs != 0 {
		w.stalledMs = 0
		e.measures.of(group).stalledNow--
		e.stats.stalledNow.Add(-1)
	}
}

func (e *section) logStall(level slog.Level, what string, live *heartbeat.Live, more ...any) {
	consumer, _ := e.State.Sessions.Names(live.Slot)
	args := append([]any{"group", live.GroupName(), "consumer", consumer, "session", live.ID}, more...)
	e.Later(func() { e.logger.Log(e.ctx, level, what, args...) })
}

// stalledText is the error of attempts that end since their consumer is stalled.
const stalledText = "its consumer was stalled: no progress for longer than the group allows"

// takeFromStalled releases what a stalled session holds, as CHANGE_LEASE would; but each lease counts as one that has
// expired. It returns how many there were: none if the log has no room now.
func (e *section) takeFromStalled(live *heartbeat.Live) int {
	n := int(e.State.Leases.Held(live.Slot))
	worst := n*perChange + worstSmall
	if n == 0 || e.log.Version() < 6 || !e.Claim(worst) {
		return 0
	}
	defer e.Release(worst)
	type taken struct {
		sub uint32
		codec.ChangeEntry
	}
	list := make([]taken, 0, n)
	e.State.Leases.HeldBy(live.Slot, func(sub uint32, q uint16, offset, token uint64, _, _ uint8) {
		list = append(list, taken{sub, codec.ChangeEntry{Queue: q, Kind: codec.ChangeStalled, Offset: offset, Token: token}})
	})
	slices.SortStableFunc(list, func(a, b taken) int { return cmp.Compare(a.sub, b.sub) })
	g, _ := e.State.Sessions.GroupByID(live.Group)
	rec := &e.scratch.change
	for len(list) > 0 {
		sub := list[0].sub
		*rec = codec.Change{Sub: sub, Session: live.ID, Entries: rec.Entries[:0]}
		for i := 0; i < len(list) && list[i].sub == sub; i++ {
			x := &list[i]
			ended := codec.Attempted{Sub: sub, Queue: x.Queue, Offset: x.Offset, Token: x.Token}
			if _, expiries, ok := e.State.Leases.Holder(sub, x.Queue, x.Offset); ok && e.tooOften(g.ID, &ended, int(expiries)+1, g.Rules.Limits.Expiries) {
				x.AtMs = codec.DeadAtMs
			}
			e.attemptEnds(endedAttempt{codec.AttemptTaken, live.ID, stalledText, stalledPrint, ended})
			rec.Entries = append(rec.Entries, x.ChangeEntry)
		}
		released := len(rec.Entries)
		e.flushChange(rec)
		slot, _ := e.State.Leases.SlotOf(sub)
		topic := e.State.Topics.Name(e.State.Topics.SlotOf(e.State.Leases.At(slot).Topic))
		for i := range list[:released] {
			e.tellHolder(live.ID, protocol.FeatureLeaseChanged, protocol.OpLeaseChanged, &protocol.LeaseChanged{
				Session: live.ID, Token: list[i].Token, Queue: list[i].Queue, Offset: list[i].Offset, Topic: topic,
			})
		}
		list = list[released:]
	}
	e.uncap()
	// Its pops that wait would get the messages again. It learns first that they are gone, and then it may ask anew.
	for _, w := range slices.Clone(e.sessRun[live.Slot].waiters) {
		e.endWait(w)
	}
	return n
}

var stalledPrint = errorprint.Of(stalledText)
