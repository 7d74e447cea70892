package client

import (
	"errors"
	"time"
)

// What a run does while nothing is heard from the broker; see OutageRule.

// sessionDue looks whether the session has become silent: then it may have ended at the broker, and others may
// have its messages.
func (k *keeper) sessionDue(now time.Time, due *dueList) {
	r := k.r
	if until := r.session.AliveUntil(); now.Before(until) {
		k.set(&k.alive, until)
		r.ready.Broadcast() // workers that have seen the former moment pass
		return
	}
	k.drop(&k.alive)
	r.silent = true
	silence := r.session.silence()
	why := lostBecause(ErrSessionLost, silence)
	for j := range r.jobs.all {
		if j.state == jobRunning && r.opts.OnOutage != ContinueInOutage {
			due.over = r.cancel(due.over, j.work, why)
		}
	}
	s, n := r.session, len(due.over)
	due.notes = append(due.notes, func() {
		r.log.Warn("the session may have ended", "session", s.ID(), "error", silence, "cancelled", n)
	})
}

// heardOf resumes when a heartbeat of the silent s was answered: it has not ended.
func (r *consumerRun) heardOf(s *Session) {
	until := s.AliveUntil()
	r.mu.Lock()
	again := r.session == s && r.silent && time.Now().Before(until)
	if again {
		r.silent = false
		r.keeper.set(&r.keeper.alive, until)
		r.ready.Broadcast()
		r.signalRoom()
	}
	r.mu.Unlock()
	if again {
		r.log.Info("heartbeats are answered again", "session", s.ID())
	}
}

// askEvery is how often the broker is asked about a lease that is over by this side's clock, while its handler goes on.
const askEvery = time.Second

// goesOn tells whether the handler of j goes on though its lease is over by this side's clock: nothing is heard from
// the broker, and ContinueInOutage was asked for. The caller holds r.mu.
func (r *consumerRun) goesOn(j *job) bool {
	return r.opts.OnOutage == ContinueInOutage && j.state == jobRunning && !j.work.cancelled && j.lost == nil &&
		(r.silent || j.renewing || j.unanswered)
}

// ask has the broker asked for the lease of j, as soon as it hears: it says whether somebody else has the message. The
// caller holds r.mu.
func (k *keeper) ask(j *job, now time.Time, due *dueList) {
	k.set(&j.moment, now.Add(askEvery))
	if !j.renewing {
		length := k.r.leaseLength(j)
		j.renewing = true
		due.renew = append(due.renew, renewal{job: j, held: j.held, ask: length, left: length})
	}
}

// outlives tells whether handlers go on though s is over: nothing was heard from the broker for too long, and the
// next session may have their messages again. The caller holds r.mu.
func (r *consumerRun) outlives(s *Session) bool {
	return r.opts.OnOutage == ContinueInOutage && !r.stopping && errors.Is(s.Err(), ErrSessionNotFound)
}
