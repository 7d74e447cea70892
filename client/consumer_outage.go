package client

import (
	"errors"
	"time"
)

// This file decides what a run does while the broker does not answer. See OutageRule.

// sessionDue checks whether the session's AliveUntil has passed. If so, the broker may have ended the session and
// redelivered its messages, so the handlers are cancelled, unless OnOutage is ContinueInOutage.
func (k *keeper) sessionDue(now time.Time, due *dueList) {
	r := k.r
	if until := r.session.AliveUntil(); now.Before(until) {
		k.set(&k.alive, until)
		r.ready.Broadcast() // workers may be waiting because the previous AliveUntil had passed
		return
	}
	k.drop(&k.alive)
	r.silent = true
	silence := r.session.silence()
	why := lostBecause(ErrSessionLost, silence)
	for j := range r.jobs.all {
		if j.state == jobRunning && r.opts.OnOutage != ContinueInOutage {
			due.cancellations = r.cancel(due.cancellations, j.work, why)
		}
	}
	s, n := r.session, len(due.cancellations)
	due.logs = append(due.logs, func() {
		r.log.Warn("the session may have ended", "session", s.ID(), "error", silence, "cancelled", n)
	})
}

// resume lets handlers start again after an overdue heartbeat of s was answered, which proves that s is still alive.
func (r *consumerRun) resume(s *Session) {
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

// askEvery is how often the keeper tries to renew a lease that has expired by the local clock while its handler
// continues.
const askEvery = time.Second

// continuesPastDeadline reports whether the handler of j keeps running although its lease has expired by the local
// clock. That requires ContinueInOutage, and that the broker is not answering. The caller holds r.mu.
func (r *consumerRun) continuesPastDeadline(j *job) bool {
	return r.opts.OnOutage == ContinueInOutage && j.state == jobRunning && !j.work.cancelled && j.lost == nil &&
		(r.silent || j.renewing || j.unanswered)
}

// ask starts a renewal of the expired lease of j, and schedules the next attempt. The answer will show whether another
// worker has the message. The caller holds r.mu.
func (k *keeper) ask(j *job, now time.Time, due *dueList) {
	k.set(&j.alarm, now.Add(askEvery))
	if !j.renewing {
		length := k.r.leaseLength(j)
		j.renewing = true
		due.renew = append(due.renew, renewal{job: j, lease: j.lease, ask: length, left: length})
	}
}

// outlives reports whether the handlers keep running although s has ended. With ContinueInOutage they do after a
// session timeout, because the next session may reclaim their leases. The caller holds r.mu.
func (r *consumerRun) outlives(s *Session) bool {
	return r.opts.OnOutage == ContinueInOutage && !r.stopping && errors.Is(s.Err(), ErrSessionNotFound)
}
