package leader

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/text/errorprint"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// countRefusedRenewal counts a renewal if it was refused. A renewal that arrives after its own holder's ack is harmless
// and does not count.
func (ls *leases) countRefusedRenewal(group uint32, res *protocol.SettleResult, r *lease.Receipt) {
	if res.Status == protocol.OK || res.Status == protocol.AlreadySettled && res.Token == r.Token {
		return
	}
	m := ls.Measures.Of(group)
	m.RenewalsRefused++
	ls.Stats.RenewalsRefused.Add(1)
	if res.Status == protocol.RenewLimit {
		m.RenewalsUsedUp++
		ls.Stats.RenewalsUsedUp.Add(1)
	}
}

// countLostRenewals counts the renewals of an ended session as refused. group is 0 if the session is unknown.
func (ls *leases) countLostRenewals(group uint32, entries []protocol.ChangeEntry) {
	for i := range entries {
		if x := &entries[i]; group != 0 && x.Cause == protocol.CauseRenew && x.InvisibleMs > 0 {
			ls.Measures.Of(group).RenewalsRefused++
			ls.Stats.RenewalsRefused.Add(1)
		}
	}
}

// readChange reads a CHANGE_INVISIBLE, without the lock.
func (ls *leases) readChange(o *Request, b []byte) error {
	o.changeRequest.Tracebacks = nil // a refused FAIL may have left some
	r := &o.changeRequest.ChangeInvisibleRequest
	if err := r.Decode(b); err != nil {
		return err
	}
	if err := r.Validate(); err != nil {
		return err
	}
	ls.addChangeTickets(o)
	return nil
}

// readFail reads a FAIL, without the lock.
func (ls *leases) readFail(o *Request, b []byte) error {
	r := &o.changeRequest
	if err := r.Decode(b); err != nil {
		return err
	}
	if err := r.Validate(); err != nil {
		return err
	}
	ls.addChangeTickets(o)
	return nil
}

// addChangeTickets checks the entries of a CHANGE_INVISIBLE or FAIL, and the signatures of their receipts.
func (ls *leases) addChangeTickets(o *Request) {
	r := &o.changeRequest
	o.Client.Touch(r.Session)
	for i := range r.Entries {
		x := &r.Entries[i]
		t := o.addTicket(&ls.Key, x.Receipt)
		if err := x.Validate(); err != nil {
			t.bad, _ = protocol.Refusal(err)
		}
		if i > 0 && x.Reason == r.Entries[i-1].Reason {
			t.print = o.tickets[i-1].print
		} else {
			t.print = errorprint.Of(x.Reason)
		}
	}
}

func changeLogBytes(b []byte) int {
	return len(b)/protocol.ReceiptBytes*changeBytes + len(b) + node.SmallRecordBytes
}

// failLogBytes leaves out the tracebacks, which are written only if the log's buffer has room to spare.
func failLogBytes(b []byte) int {
	const maxBytes = protocol.MaxFailEntries*(changeBytes+protocol.MaxCheckpointBytes) + node.SmallRecordBytes
	return min(changeLogBytes(b), maxBytes)
}

// change decides a CHANGE_INVISIBLE or a FAIL.
func (ls *leases) change(o *Request) {
	tracebacks := o.changeRequest.Tracebacks
	o.changeRequest.Tracebacks = nil // a request that is kept for reuse must not hold on to them
	if session := o.changeRequest.Session; ls.State.Leases.Keys.HasKeyHolds(session) {
		ls.endHolds(o, func(i int, r *lease.Receipt) bool { // a renewal shows that the handler is still running
			x := &o.changeRequest.Entries[i]
			return r.Session == session && (x.Cause != protocol.CauseRenew || x.InvisibleMs == 0)
		})
	}
	s, ok := ls.LiveSession(&o.Request, o.changeRequest.Session)
	if !ok {
		ls.countLostRenewals(s.Group, o.changeRequest.Entries)
		return
	}
	g, _ := ls.State.Sessions.GroupByID(s.Group)
	nowMs := ls.NowMs()
	maxFailures, full := ls.declarations.MaxFailuresOf(&s, &g), !ls.dead.HasRoom()
	if full {
		maxFailures = 0
	}
	rec := ls.beginChange(0, s.ID)
	o.settled = o.settled[:0]
	for i := range o.tickets {
		t, x := &o.tickets[i], &o.changeRequest.Entries[i]
		if t.good && (rec.Sub != t.receipt.Sub || pendingChange(rec.Entries, t.receipt.Queue, t.receipt.Offset)) {
			ls.flushChange(rec)
			rec.Sub = t.receipt.Sub
		}
		res, done := ls.checkTicket(t, &s)
		switch {
		case done:
		case t.bad != protocol.OK:
			res.Status = t.bad
		case int64(x.InvisibleMs) > int64(g.Rules.MaxInvisibleMs):
			res.Status, res.BudgetMs = protocol.Invalid, g.Rules.MaxInvisibleMs
		default:
			cause, invisibleMs := x.Cause, int64(x.InvisibleMs)
			declines := cause == protocol.CausePostponed && invisibleMs > 0 && ls.planner.declinesTask(s.Slot, &t.receipt, nowMs)
			if declines {
				cause, invisibleMs = protocol.CauseUnseen, 0
			} else if cause == protocol.CausePostponed && invisibleMs > 0 {
				invisibleMs = ls.planner.postponementMs(rec.Sub, nowMs, invisibleMs, int64(g.Rules.MaxInvisibleMs))
			}
			change := lease.Change{
				Ordinal: x.Ordinal, Cause: cause, InvisibleMs: invisibleMs, MaxFailures: maxFailures, Full: full,
			}
			ls.steps.CompleteChange(&t.receipt, &change)
			c := ls.State.Leases.CheckChange(&t.receipt, change, g.Rules.Of(t.receipt.Token), nowMs, ls.rnd)
			restores := c.Lost && c.Entry.Kind <= codec.ChangeShortened
			if restores && c.Apply {
				ls.flushChange(rec) // apply this request's earlier releases before checking the limits
			}
			switch {
			case !c.Apply:
			case restores && ls.keys.KeyRefuses(&t.receipt):
				c = lease.Changed{Verdict: lease.Verdict{Status: protocol.Stale, Reason: protocol.ReasonRegranted}}
			case restores && int(ls.State.Leases.Held(s.Slot)) >= ls.Limits.LeasesPerSession:
				c = lease.Changed{Verdict: lease.Verdict{Status: protocol.LimitExceeded, Token: c.Token}}
			case (c.Entry.Kind == codec.ChangeRenewed || c.Entry.Kind == codec.ChangeShortened) &&
				ls.Tx.Admit(node.NewState(changeBytes)) != nil,
				len(x.Checkpoint) > 0 && !ls.mayCheckpoint():
				c = lease.Changed{Verdict: lease.Verdict{Status: protocol.StoreFull, Token: c.Token}}
			default:
				if len(x.Checkpoint) > 0 && !c.Lost { // first, because a client repeats a change that a crash has lost
					ls.keepCheckpoint(&t.receipt, x.Checkpoint)
				}
				if c.Entry.Kind == codec.ChangePostponed && x.InvisibleMs == 0 {
					ls.sessions.interruptRelease(&s, rec.Sub, &c.Entry)
				}
				rec.Entries = append(rec.Entries, c.Entry)
				ls.planner.noteChange(rec.Sub, &c.Entry)
				failure := deadletter.Attempt{Error: x.Reason, Print: t.print}
				if tracebacks != nil {
					failure.Traceback = tracebacks[i]
				}
				if c.Entry.Kind != codec.ChangePostponed && !declines {
					ls.changeEnds(&s, rec.Sub, &c.Entry, failure)
				} else if x.InvisibleMs > 0 { // clients release jobs by a postponement without a delay
					ls.notePostponement(rec.Sub, &c.Entry, x.Reason, t.print)
				}
				if restores || c.Lost && len(x.Checkpoint) > 0 {
					ls.flushChange(rec) // later checks must see the restored lease
				}
				if restores {
					ls.waiting.WakeSession(s.Slot) // a suspect that the session holds no longer runs alone
				}
				if len(x.Checkpoint) > 0 && c.Lost {
					ls.keepCheckpoint(&t.receipt, x.Checkpoint)
				}
			}
			res = ls.settleResult(&c.Verdict)
			res.RenewalsLeft = c.RenewalsLeft
			res.RemainingMs = uint32(min(c.RemainingMs, 1<<32-1))
			res.BudgetMs = uint32(min(c.BudgetMs, 1<<32-1))
			ls.countChange(s.Group, &c)
		}
		if x.Cause == protocol.CauseRenew && x.InvisibleMs > 0 {
			ls.countRefusedRenewal(s.Group, &res, &t.receipt)
		} else if x.Cause != protocol.CauseUnseen {
			ls.stalls.MarkProgress(s.Slot, nowMs)
		}
		o.settled = append(o.settled, res)
	}
	ls.flushChange(rec)
}

// changeEnds notes the end of an attempt if the change fails, rejects or suspends the job. failure holds its error.
func (ls *leases) changeEnds(s *heartbeat.Session, sub uint32, x *codec.ChangeEntry, failure deadletter.Attempt) {
	end := codec.AttemptFailed
	switch x.Kind {
	case codec.ChangeFailed:
	case codec.ChangeRejected:
		end = codec.AttemptRejected
	case codec.ChangeSuspended, codec.ChangeStillRetrying:
		ls.noteSuspension(sub, x)
		return
	default:
		return
	}
	ls.Stats.Failures.Add(1)
	ls.Measures.Of(s.Group).Failures++
	failure.End, failure.Session = end, s.ID
	failure.Message = codec.Attempted{Sub: sub, Queue: x.Queue, Offset: x.Offset, Token: x.Token}
	if x.AtMs == codec.DeadAtMs {
		ls.dead.CountDead(s.Group, &failure.Message)
	} else {
		ls.planner.noteRetry(&failure.Message)
	}
	ls.dead.NoteAttemptEnd(failure)
}

func (ls *leases) countChange(group uint32, c *lease.Changed) {
	switch {
	case c.Status != protocol.OK:
		ls.Stats.StaleChanges.Add(1)
	case c.Apply && c.Entry.Kind == codec.ChangeRenewed:
		ls.Stats.Renewals.Add(1)
		ls.Measures.Of(group).Renewals++
	case c.Apply && (c.Entry.Kind == codec.ChangeSuspended || c.Entry.Kind == codec.ChangeStillRetrying):
		ls.Stats.Suspensions.Add(1)
	case c.Apply && c.Entry.Kind != codec.ChangeShortened:
		ls.Stats.Releases.Add(1)
	}
}

func pendingChange(list []codec.ChangeEntry, q uint16, offset uint64) bool {
	for i := len(list) - 1; i >= 0; i-- {
		if list[i].Queue == q && list[i].Offset == offset {
			return true
		}
	}
	return false
}

// beginChange returns the reused CHANGE record, with entries, for flushChange.
func (ls *leases) beginChange(sub uint32, session uint64, entries ...codec.ChangeEntry) *codec.Change {
	rec := &ls.scratch.change
	*rec = codec.Change{Sub: sub, Session: session, Entries: append(rec.Entries[:0], entries...)}
	return rec
}

// flushChange appends the entries of rec, if there are any, and empties it.
func (ls *leases) flushChange(rec *codec.Change) {
	if len(rec.Entries) == 0 {
		return
	}
	lost := false
	var unkeyed []codec.ChangeEntry // the others count as a start of their key when the record is applied
	for i := range rec.Entries {
		if x := &rec.Entries[i]; x.Lost {
			ls.freeOlderLease(rec.Sub, x.Queue, x.Offset)
			lost = true
			if slot, ok := ls.State.Leases.Subs.SlotOf(rec.Sub); ok &&
				!ls.State.Leases.KnowsKey(slot, x.Queue, x.Offset) {
				unkeyed = append(unkeyed, *x)
			}
		} else if x.Kind == codec.ChangeUnseen {
			ls.keys.RefundStart(rec.Sub, x.Queue, x.Offset)
		}
	}
	ls.Tx.Append(rec)
	ls.dead.WriteAttempts()
	if lost {
		ls.keys.LearnLostKeys(rec, unkeyed)
	}
	for i := range rec.Entries {
		if k := rec.Entries[i].Kind; k > codec.ChangeShortened && k != codec.ChangeExtended && k != codec.ChangeFitted {
			ls.subs.leaseEnded(rec.Sub, rec.Entries[i].Queue, rec.Session)
		}
	}
	rec.Entries = rec.Entries[:0]
}

// loseAttempt notes that an attempt ends as a session loss with the next record, and reports whether that makes the
// message a dead letter. losses does not include this one.
func (ls *leases) loseAttempt(s *heartbeat.Session, m codec.Attempted, losses uint8) (dead bool) {
	g, _ := ls.State.Sessions.GroupByID(s.Group)
	limit, alone := g.Rules.Limits.SessionLosses, ls.State.Leases.RunsAlone(s.Slot)
	live := ls.State.Sessions.LiveAt(s.Slot)
	isLeaving := live != nil && live.IsLeaving()
	if isLeaving && limit != 0 { // a low limit is meant for crashes
		limit = max(limit, lease.SuspectLosses+1)
	}
	if limit <= lease.SuspectLosses {
		dead = ls.dead.ReachesLimit(g.ID, &m, int(losses)+1, limit)
	} else { // the job may never have started in the attempts that made it a suspect
		dead = alone && ls.dead.ReachesLimit(g.ID, &m, int(losses)+1-lease.SuspectLosses, limit)
	}
	ended := deadletter.Attempt{End: codec.AttemptLost, Session: s.ID, Message: m}
	switch died := ls.sessions.hasDied(s.Slot); {
	case isLeaving:
		ended.Error, ended.Print = interruptedText, interruptedPrint
	case died && alone:
		ended.Error, ended.Print = processDiedAloneText, processDiedAlonePrint
	case died:
		ended.Error, ended.Print = processDiedText, processDiedPrint
	case alone:
		ended.Error, ended.Print = diedAloneText, diedAlonePrint
	}
	ls.dead.NoteAttemptEnd(ended)
	if dead {
		ls.sessions.forgetInterruptions(m)
	}
	return dead
}

// expireLeases ends at most expireSlice expired leases. The lease of an absent holder counts as a session loss, because
// a lease often expires before the session of a dead worker does.
func (ls *leases) expireLeases(nowMs int64) (more bool) {
	due, more := ls.State.Leases.Advance(nowMs, expireSlice, ls.scratch.due[:0])
	due = slices.DeleteFunc(due, func(x codec.ReleaseEntry) bool { return ls.sessions.interruptExpired(x, nowMs) })
	if ls.scratch.due = due; len(due) == 0 {
		return more
	}
	expired, abandoned := &ls.scratch.expire, &ls.scratch.abandon
	expired.Entries, abandoned.Entries = expired.Entries[:0], abandoned.Entries[:0]
	holders := ls.scratch.holders[:0] // the session of each lease; the record does not name it
	for _, x := range due {
		session, lost := ls.ticker.endAttemptByTime(&x, nowMs)
		if holders = append(holders, session); lost {
			abandoned.Entries = append(abandoned.Entries, x)
		} else {
			expired.Entries = append(expired.Entries, x)
		}
	}
	ls.scratch.holders = holders
	if len(expired.Entries) > 0 {
		ls.Tx.Append(expired)
	}
	if len(abandoned.Entries) > 0 {
		ls.Tx.Append(abandoned)
	}
	ls.dead.WriteAttempts()
	for i := range due {
		ls.subs.leaseEnded(due[i].Sub, due[i].Queue, holders[i])
	}
	ls.Stats.Expired.Add(uint64(len(due)))
	return more
}
