package leader

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/waitlist"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// This file connects pops with package waitlist, and answers the pops that get no jobs.

// waitlistEnv implements waitlist.Env.
type waitlistEnv struct{ ld *Leader }

func (e waitlistEnv) Try(w *Pop, nowMs int64, expired bool) (waitlist.Outcome, int) {
	ld := e.ld
	outcome := ld.pops.try(w, nowMs)
	switch {
	case outcome == waitlist.Granted:
		return outcome, w.serveWeight()
	case outcome == waitlist.Searching && ld.planner.bySub[w.sub].sorting.unfinished:
		outcome = waitlist.Sorting
	case outcome == waitlist.Searching && w.isSelective:
		outcome = waitlist.OtherTags
	case outcome == waitlist.LogFull && expired:
		if err := ld.Tx.Admit(grantNeed); err != nil { // the disk is the cause, so a short wait would not help
			ld.pops.setRefusal(w, err)
			outcome = waitlist.Refused
		}
	}
	return outcome, 1
}

func (waitlistEnv) Answer(w *Pop) { w.conn.Answer(w) }

func (e waitlistEnv) AnswerEmpty(w *Pop) {
	e.ld.pops.setEmpty(w)
	w.conn.Answer(w)
}

func (e waitlistEnv) MayHaveJobs(sub uint32, queue int) bool {
	active := e.ld.subs.bySlot[sub].active
	if queue == waitlist.AnyQueue {
		return slices.ContainsFunc(active, func(b uint64) bool { return b != 0 })
	}
	return active.has(uint16(queue))
}

func (e waitlistEnv) RateTurns(sub uint32, nowMs int64) []uint32 {
	return e.ld.State.Leases.Keys.RateTurns(e.ld.State.Leases.At(sub).Group, nowMs)
}

func (e waitlistEnv) IsSilent(session uint32, sinceMs, nowMs int64) bool {
	live := e.ld.State.Sessions.LiveAt(session)
	return live != nil && live.LastSeen() < sinceMs && live.Missed(nowMs)
}

func (waitlistEnv) IsReading(w *Pop) bool { return w.conn.Reading() }

func (e waitlistEnv) WakeEnded(nowMs int64) { e.ld.planner.wakeEnded(nowMs) }

// serveWeight returns the cost of a granted pop against the limit of Serve. The cost is higher while clients have much
// unread output, because thousands of pops may then be due and every other request ends with a call of Serve.
func (w *Pop) serveWeight() int {
	if w.conn.Congested() {
		return (len(w.result.Rows) + popWeight) * congestedWeight
	}
	return len(w.result.Rows)
}

// wait keeps w until it is granted messages or its await time is over.
func (ps *pops) wait(w *Pop) {
	terms := waitlist.Terms{
		Sub: w.sub, Session: w.sessSlot, Queue: waitlist.AnyQueue, Repeats: w.repeats != 0,
		AwaitMs: w.awaitMs, DueMs: w.dueMs, Began: w.Began,
	}
	if w.pull.on {
		terms.Queue = int(w.pull.queue)
	}
	ps.waiting.Add(w, &w.conn.waiting, terms)
	if len(w.conn.waiting.Pops()) > maxPopsWithBuffers {
		w.result.Rows, w.result.Terms = nil, nil
	}
}

// waitOrRefuse makes a new pop wait, or refuses it if too many are waiting. If again is set, Serve retries it.
func (ps *pops) waitOrRefuse(w *Pop, again bool) (done bool) {
	if err := ps.checkWaitingLimits(w); err != nil {
		ps.setRefusal(w, err)
		return true
	}
	ps.wait(w)
	if again {
		ps.waiting.Wake(w.sub)
	}
	return false
}

// checkWaitingLimits returns a refusal if the session or the connection has reached its limit on waiting pops. The
// session's limit does not apply to pulls, of which it may have one for each queue that it owns.
func (ps *pops) checkWaitingLimits(w *Pop) error {
	switch {
	case !w.pull.on && len(ps.waiting.OfSession(w.sessSlot)) >= protocol.MaxSessionWaitingPops:
		return request.Refusal(protocol.LimitExceeded, protocol.MaxSessionWaitingPops,
			"the session has too many waiting pops")
	case len(w.conn.waiting.Pops()) >= protocol.MaxWaitingPops:
		return request.Refusal(protocol.LimitExceeded, protocol.MaxWaitingPops,
			"the connection has too many waiting pops")
	}
	return nil
}

// setRefusal sets the outcome of w to a refusal, which waits for everything appended so far.
func (ps *pops) setRefusal(w *Pop, err error) {
	w.Status, w.refusal = protocol.Refusal(err)
	w.Gate = ps.Log.Appended()
}

// setEmpty sets the outcome of w to EMPTY, or to LIMIT_EXCEEDED if a limit withholds its messages.
func (ps *pops) setEmpty(w *Pop) {
	if err := ps.planner.limitRefusal(w); err != nil {
		ps.setRefusal(w, err)
		return
	}
	sub := ps.State.Leases.At(w.sub)
	w.Status = protocol.Empty
	w.result.Leased, w.result.Waiting = sub.Leased, sub.Waiting
	w.Gate = ps.Log.Appended()
}

// refuse answers waiting pops with a status. It copies list, because the waitlist may modify it.
func (ps *pops) refuse(list []*Pop, s protocol.Status, why protocol.ErrorBody) {
	for _, w := range slices.Clone(list) {
		ps.waiting.Remove(w)
		w.Status, w.refusal, w.Gate = s, why, ps.Log.Appended()
		w.conn.Answer(w)
	}
}

// refuseWith is refuse for a refusal that is an error.
func (ps *pops) refuseWith(list []*Pop, err error) {
	status, why := protocol.Refusal(err)
	ps.refuse(list, status, why)
}

// failAll refuses all waiting pops, because the store has failed.
func (ps *pops) failAll() { ps.refuseWith(slices.Collect(ps.waiting.All()), journal.ErrFailed) }

// withdraw removes waiting pops, gives them an empty outcome, and returns them. The caller appends any record that is the
// reason, and then passes the pops to answerWithdrawn.
func (ps *pops) withdraw(list []*Pop) []*Pop {
	for _, w := range list {
		ps.waiting.Remove(w)
		ps.setEmpty(w)
	}
	return list
}

// answerWithdrawn answers withdrawn pops when everything appended so far is stable.
func (ps *pops) answerWithdrawn(list []*Pop) {
	for _, w := range list {
		w.Gate = ps.Log.Appended()
		w.conn.Answer(w)
	}
}
