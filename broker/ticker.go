package broker

import (
	"time"

	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/codec"
)

const (
	tickFineMs   = 10  // while a deadline is near
	tickCoarseMs = 250 // else
	nearMs       = 1000
	indexTickMs  = 1000
)

// ticker is the background loop that moves the lease clock and proposes what time brings about.
type ticker struct {
	background.Loop

	// Guarded by the section.
	coarse    bool
	indexedMs int64
}

func (t *ticker) start(e *Engine) {
	t.Start(nil, func(run background.Run) time.Duration {
		next := e.tick(run)
		e.cleaner.poke(e)
		return next
	})
}

func (t *ticker) stop() {
	t.Stop()
	t.Wait()
}

// tickSoon tells whether the ticker sleeps long and should not. It is asked inside the section.
func (e *section) tickSoon() bool {
	if !e.ticking.coarse || e.o.Manual || !e.near() {
		return false
	}
	e.ticking.coarse = false
	return true
}

// near tells whether something is due within a second.
func (e *section) near() bool {
	if e.fullConns > 0 {
		return true
	}
	soon := e.lease.Now() + nearMs
	if at, ok := e.State.Leases.NextTimer(); ok && at <= soon {
		return true
	}
	if at, ok := e.State.Sessions.NextTimer(); ok && at <= soon {
		return true
	}
	if e.movesMs != 0 && e.movesMs <= soon {
		return true
	}
	at, ok := e.waiters.wheel.Next()
	return ok && at <= soon
}

// Tick is a tick by hand, for tests.
func (e *Engine) Tick() { e.tick(background.ByHand()) }

// tick moves the lease clock, ends what is over, and tells when to come back.
func (e *Engine) tick(run background.Run) time.Duration {
	var rest rest
	for first := true; ; first = false {
		more, held := e.tickOnce(run, first)
		if !more {
			break
		}
		rest.take(held, e.sleep)
	}
	sec := e.enter()
	defer sec.leave()
	near := sec.near() || sec.silent.any()
	e.ticking.coarse = !near
	if near {
		return tickFineMs * time.Millisecond
	}
	return tickCoarseMs * time.Millisecond
}

// tickOnce is one hold of the section. It handles a slice of what is due, and tells whether more is and how long it
// took.
func (e *Engine) tickOnce(run background.Run, first bool) (more bool, held time.Duration) {
	sec := e.enter()
	defer sec.leave()
	began := time.Now()
	if !run.Current() {
		return false, 0
	}
	if e.failed.Load() {
		sec.failWaiters()
		return false, 0
	}
	// A broker that is stopping grants nothing, and clients count on it that it ends nothing either.
	if !e.draining.Load() {
		e.lease.Tick(e.clock.Mono()) // also while much is due: who holds a lease of a second need not wait for that
	}
	if first && !e.draining.Load() {
		if nowMs := e.lease.Now(); nowMs-e.ticking.indexedMs >= indexTickMs {
			e.ticking.indexedMs = nowMs
			e.index.Tick(nowMs)
		}
		for _, l := range sec.loops {
			if l.ticked.Store(true); sec.fullConns > 0 { // nobody tells when the system has taken output
				sec.wakeSoon(l)
			}
		}
	}
	nowMs := e.lease.Now()
	const worst = expireSlice*32 + worstSmall
	if !sec.Claim(worst) {
		return false, 0 // the next tick proposes again
	}
	defer sec.Release(worst)
	if first {
		if sec.WatchClocks() {
			sec.Later(e.delays.Kick) // its timer has slept, too
		}
		sec.noteClocks()
		sec.dropOldDead()
	}
	more = sec.expireLeases(nowMs)
	more = sec.watchSessions(nowMs) || more
	sec.takeMoving(nowMs)
	more = sec.watchStalls(nowMs) || more
	more = sec.tickWaiters(nowMs, expireSlice) || more
	sec.tellEnds(false)
	sec.endPauses()
	sec.endWithholding(nowMs)
	sec.recordClock()
	sec.PromiseNewest()
	sec.removeEntriesTo(e.journal.Stable())
	sec.settleDown(nil)
	return more, time.Since(began)
}

// expireLeases ends leases whose time is over, a slice of them in one record.
func (e *section) expireLeases(nowMs int64) (more bool) {
	rec := &e.scratch.expire
	rec.Entries, more = e.State.Leases.Advance(nowMs, expireSlice, rec.Entries[:0])
	if len(rec.Entries) == 0 {
		return more
	}
	holders := e.scratch.holders[:0] // session of each lease, which only the lease knows
	for i := range rec.Entries {
		x := &rec.Entries[i]
		session := uint64(0)
		if holder, expiries, ok := e.State.Leases.Holder(x.Sub, x.Queue, x.Offset); ok {
			s := e.State.Sessions.SessionAt(holder)
			session = s.ID
			slot, _ := e.State.Leases.SlotOf(x.Sub)
			ended, _ := e.State.Leases.Granted(slot, x.Queue, x.Offset)
			e.measures.late.Add(nowMs - ended.EndMs)
			e.measures.of(s.Group).expired++
			over := codec.Attempted{Sub: x.Sub, Queue: x.Queue, Offset: x.Offset, Token: x.Token}
			if g, ok := e.State.Sessions.GroupByID(s.Group); ok && e.tooOften(g.ID, &over, int(expiries)+1, g.Rules.Limits.Expiries) {
				x.AtMs = codec.DeadAtMs
			}
			e.attemptEnds(endedAttempt{codec.AttemptExpired, session, "", 0, over})
			if live, ok := e.State.Sessions.Live(session); ok {
				live.AddLost()
				e.stats.expiredAlive.Add(1)
				e.measures.of(s.Group).expiredAlive++
			}
		}
		holders = append(holders, session)
	}
	e.scratch.holders = holders
	e.Append(rec)
	e.writeAttempts()
	for i := range rec.Entries {
		e.freed(rec.Entries[i].Sub, rec.Entries[i].Queue, holders[i])
	}
	e.stats.expired.Add(uint64(len(rec.Entries)))
	return more
}

// recordClock keeps the lease clock of an idle broker in the log while something runs by it.
func (e *section) recordClock() {
	_, leases := e.State.Leases.NextTimer()
	if !leases && e.State.Sessions.Sessions() == 0 || e.log.DiskFull() { // pops and acks need the room more
		return
	}
	e.KeepClock()
}
