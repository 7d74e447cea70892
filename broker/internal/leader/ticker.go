package leader

import (
	"math"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/background"
)

const (
	tickFineMs   = 10  // while a deadline is near
	tickCoarseMs = 250 // otherwise
	nearMs       = 1000
	indexTickMs  = 1000
	// longStopMs is how much time the lease clock may lose before that is logged.
	longStopMs = 10_000
	// stalledLogMs is how long the log may commit nothing before it counts as stalled rather than slow.
	stalledLogMs = 10_000
	// maxSlowTickMs is the most slow time that one tick adds. A heartbeat since the previous tick does not excuse any of
	// it, so it must stay below the margin of 200 ms by which a client stops its work early.
	maxSlowTickMs = 150
)

// FineTick is the time between ticks while a deadline is near or a pop is held back.
const FineTick = tickFineMs * time.Millisecond

// ticker is the background loop that advances the lease clock and runs the timers.
type ticker struct {
	*Leader
	loop background.Loop

	// Guarded by the journal lock.
	coarse    bool
	indexedMs int64
	// The previous readings of the monotonic clock and the lease clock, and for how long the latter has been behind.
	monoMs, leaseMs, behindMs int64
	reportedStop              bool
	// The previous reading of the log's stable position, and the monotonic time at which the log last kept up or advanced.
	stable     uint64
	advancedMs int64
}

func (tk *ticker) start() {
	tk.loop.Start(nil, func(run background.Run) time.Duration {
		next := tk.tick(run)
		tk.cleaner.Poke()
		return next
	})
}

// noteStart sets the readings from which lost time is counted. It needs the lock.
func (tk *ticker) noteStart() { tk.monoMs, tk.leaseMs = tk.Clock.Mono().Milliseconds(), tk.Lease.Now() }

// stop ends the loop and waits for it. It must be called without the lock.
func (tk *ticker) stop() {
	tk.loop.Stop()
	tk.loop.Wait()
}

// wakeForNearDeadline ends a long sleep of the loop if a deadline has become near.
func (tk *ticker) wakeForNearDeadline() {
	if tk.coarse && !tk.Options.Manual && tk.deadlineIsNear() {
		tk.coarse = false
		tk.Later(tk.loop.Kick)
	}
}

// stopIndexTicks keeps all later ticks from reaching the queue index.
func (tk *ticker) stopIndexTicks() { tk.indexedMs = math.MaxInt64 / 2 }

// deadlineIsNear reports whether a timer is due within nearMs or a pop is held back.
func (tk *ticker) deadlineIsNear() bool {
	if tk.waiting.FullConns() > 0 || tk.waits.HoldsBack() {
		return true
	}
	soon := tk.Lease.Now() + nearMs
	if at, ok := tk.State.Leases.NextTimer(); ok && at <= soon {
		return true
	}
	if at, ok := tk.State.Sessions.NextTimer(); ok && at <= soon {
		return true
	}
	if at, ok := tk.shares.NextDeadline(); ok && at <= soon {
		return true
	}
	if at, ok := tk.waits.NextTimer(); ok && at <= soon {
		return true
	}
	at, ok := tk.waiting.NextTimer()
	return ok && at <= soon
}

// Tick runs one tick, for Options.Manual. It takes the lock.
func (ld *Leader) Tick() { ld.ticker.tick(background.ByHand()) }

// tick advances the lease clock, runs all due timers, and returns the time until the next tick. It takes the lock.
func (tk *ticker) tick(run background.Run) time.Duration {
	tk.encoder.TrimCache(tk.Clock.Mono())
	tk.Messages.TrimCache()
	var rest node.Rest
	for first := true; ; first = false {
		more, held := tk.tickOnce(run, first)
		if !more {
			break
		}
		rest.Take(held, tk.Sleep)
	}
	tk.Lock()
	defer tk.Unlock()
	near := tk.deadlineIsNear() || tk.sessions.silent.any() || tk.Lease.Stopped(tk.Clock.Mono())
	tk.coarse = !near
	if near {
		return tickFineMs * time.Millisecond
	}
	return tickCoarseMs * time.Millisecond
}

// tickOnce runs as many due timers as fit in one hold. It reports whether more are due and how long it held the lock,
// which it takes.
func (tk *ticker) tickOnce(run background.Run, first bool) (more bool, held time.Duration) {
	tk.Lock()
	defer tk.Unlock()
	began := time.Now()
	if !run.Current() {
		return false, 0
	}
	if tk.HasFailed.Load() {
		tk.pops.failAll()
		return tk.waits.Tick(tk.Lease.Now()), 0
	}
	// The clock advances in every hold, so that many due timers do not delay short leases.
	switch {
	case tk.Stopping(): // clients rely on no lease or session expiring during a shutdown
	case tk.Options.Manual: // the test's clock outruns any disk
		tk.Lease.Tick(tk.Clock.Mono())
	default:
		tk.Tx.TickLeaseClock(false)
	}
	tk.reportStoppedClock()
	if first && !tk.Stopping() {
		if nowMs := tk.Lease.Now(); nowMs-tk.indexedMs >= indexTickMs {
			tk.indexedMs = nowMs
			tk.Index.Tick(nowMs)
		}
		tk.front.Tick(tk.waiting.FullConns() > 0 || tk.waits.HoldsBack())
	}
	nowMs := tk.Lease.Now()
	// After a refusal the next tick finds the same work.
	tk.TryWrite(journal.Need{Bytes: expireSlice*32 + node.SmallRecordBytes}, func(*journal.Tx) {
		more = tk.runTimers(nowMs, first)
	})
	more = tk.subs.skipUnsubscribed(nowMs) || more
	return more, time.Since(began)
}

// reportStoppedClock counts the time that the lease clock has lost, and logs when much is lost in a short time.
func (tk *ticker) reportStoppedClock() {
	monoMs, leaseMs := tk.Clock.Mono().Milliseconds(), tk.Lease.Now()
	ranMs := leaseMs - tk.leaseMs
	lostMs := monoMs - tk.monoMs - ranMs
	tk.monoMs, tk.leaseMs = monoMs, leaseMs
	if lostMs <= 1 || tk.Stopping() { // the two clocks round differently
		lostMs = 0
	}
	tk.Stats.LeaseClockStoppedMs.Add(uint64(lostMs))
	tk.countSlowTime(ranMs, lostMs)
	// Time in which the clock runs makes up for lost time, so that a clock that crawls is reported once.
	tk.behindMs = min(max(tk.behindMs+lostMs-ranMs, 0), longStopMs)
	if tk.behindMs == longStopMs && !tk.reportedStop {
		tk.reportedStop = true
		tk.Later(func() {
			tk.Logger.Warn("the lease clock stands still, so leases expire late: commits are slow, or the process was paused")
		})
	} else if tk.behindMs == 0 && tk.reportedStop {
		tk.reportedStop = false
		tk.Later(func() { tk.Logger.Info("the lease clock runs normally again") })
	}
}

// countSlowTime lets the time that the lease clock has lost since the previous tick count for sessions, if it was lost to
// slow commits. A late tick means that the process was paused. A stall stops counting as soon as it can be told from a
// slow commit, because no job could move during it, and the workers' machines may share the failure.
func (tk *ticker) countSlowTime(ranMs, lostMs int64) {
	if ranMs+lostMs <= journal.MaxStepMs && tk.monoMs-tk.advancedMs <= stalledLogMs {
		tk.State.Sessions.AddSlow(min(lostMs, maxSlowTickMs))
	}
	if stable := tk.Journal.Stable(); stable != tk.stable || ranMs > 0 {
		tk.stable, tk.advancedMs = stable, tk.monoMs
	}
}

// runTimers runs some of the due timers, and reports whether more are due.
func (tk *ticker) runTimers(nowMs int64, first bool) (more bool) {
	if first {
		if tk.Tx.WatchClocks() {
			tk.Later(tk.Delays.Kick) // the machine was suspended, and so was the scheduler's timer
		}
		tk.Tx.NoteClocks()
		tk.dead.DropExpired()
		tk.planner.retryReservedPops()
		tk.planner.retryAsideJobs()
		tk.planner.wakeWithMemory()
	}
	more = tk.unsent.extendDue(nowMs) || tk.leases.expireLeases(nowMs)
	more = tk.keys.Expire(nowMs) || more
	more = tk.sessions.watchSessions(nowMs) || more
	tk.shares.TakeOverdueQueues(nowMs)
	more = tk.stalls.Tick(nowMs, expireSlice, node.EntriesPerHold) || more
	more = tk.declarations.Tick(nowMs) || more
	more = tk.waiting.Expire(nowMs, expireSlice) || more
	more = tk.waits.Tick(nowMs) || more
	more = tk.steps.Sweep(nowMs) || more
	tk.sessions.flushEndLog(false)
	tk.subs.endPauses()
	tk.groups.EndKeyPauses()
	more = tk.removeLapsedAccounts() || more
	tk.subs.endDrain(nowMs)
	tk.recordClock()
	tk.Tx.PromiseNewest()
	tk.serveWaitingPops()
	return more
}

// endAttemptByTime counts an expired lease and decides whether its message becomes a dead letter. It returns the
// holder, and whether the expiry counts as a session loss.
func (tk *ticker) endAttemptByTime(x *codec.ReleaseEntry, nowMs int64) (session uint64, lost bool) {
	holder, expiries, ok := tk.State.Leases.Holder(x.Sub, x.Queue, x.Offset)
	if !ok {
		return 0, false
	}
	s := tk.State.Sessions.SessionAt(holder)
	slot, _ := tk.State.Leases.Subs.SlotOf(x.Sub)
	ended, _ := tk.State.Leases.Granted(slot, x.Queue, x.Offset)
	tk.Measures.Late.Add(nowMs - ended.EndMs)
	tk.Measures.Of(s.Group).Expired++
	if live, ok := tk.State.Sessions.Live(s.ID); ok {
		if live.Overdue(nowMs) { // no late ack is to be expected
			x.AtMs = nowMs
		}
		live.AddLost()
		tk.Stats.ExpiredAlive.Add(1)
		tk.Measures.Of(s.Group).ExpiredAlive++
	}
	over := codec.Attempted{Sub: x.Sub, Queue: x.Queue, Offset: x.Offset, Token: x.Token}
	dead := false
	if lost = tk.planner.isAbsent(holder, nowMs); lost {
		x.AtMs = tk.sessions.readyMs(over, x.AtMs)
		dead = tk.leases.loseAttempt(&s, over, ended.Losses)
	} else {
		g, ok := tk.State.Sessions.GroupByID(s.Group)
		dead = ok && tk.dead.ReachesLimit(g.ID, &over, int(expiries)+1, g.Rules.Limits.Expiries)
		tk.dead.NoteAttemptEnd(deadletter.Attempt{End: codec.AttemptExpired, Session: s.ID, Message: over})
	}
	if dead {
		x.AtMs = codec.DeadAtMs
	} else {
		tk.planner.noteRetry(&over)
	}
	return s.ID, lost
}

// recordClock records the lease clock of an idle broker for as long as leases or sessions depend on it. The leader of a
// cluster always does, because its followers set their clocks by its records.
func (tk *ticker) recordClock() {
	_, leases := tk.State.Leases.NextTimer()
	q := tk.Options.Quorum
	needed := leases || tk.State.Sessions.Sessions() > 0 || q != nil
	if free, full := tk.Journal.DiskRoom(); full {
		// The space is left to pops and acks, unless a follower needs a record between two snapshots to delete a segment.
		needed = q != nil && q.Followers().AnyDeleting && free > int64(tk.Journal.SegmentBytes()/16)
	}
	if needed {
		tk.Tx.KeepClock()
	}
}

// Clean runs one pass of the cleaner, for Options.Manual. It takes the lock.
func (ld *Leader) Clean() { ld.cleaner.Pass(background.ByHand()) }

// SendTicks sends the due ticks of schedules and returns the time until it is due again, for Options.Manual. It takes
// the lock.
func (ld *Leader) SendTicks() time.Duration { return ld.schedules.Pass(background.ByHand()) }
