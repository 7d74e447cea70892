package broker

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/errorprint"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// ticket is one receipt of a request, its signature checked outside the section.
type ticket struct {
	receipt lease.Receipt
	good    bool
	bad     protocol.Status // of a CHANGE entry whose values are out of bounds
	print   uint64          // fingerprint of its reason
}

func readAck(l *Loop, o *op, b []byte) error {
	if o.ackRequest == nil {
		o.ackRequest = new(protocol.AckRequest)
	}
	if err := o.ackRequest.Decode(b); err != nil {
		return err
	}
	if err := o.ackRequest.Validate(); err != nil {
		return err
	}
	l.touch(o.conn, o.ackRequest.Session)
	l.prepareAck(o)
	return nil
}

func readChange(l *Loop, o *op, b []byte) error {
	if o.changeRequest == nil {
		o.changeRequest = new(protocol.ChangeInvisibleRequest)
	}
	if err := o.changeRequest.Decode(b); err != nil {
		return err
	}
	if err := o.changeRequest.Validate(); err != nil {
		return err
	}
	l.touch(o.conn, o.changeRequest.Session)
	l.prepareChange(o)
	return nil
}

func worstOfAck(b []byte) int    { return len(b)/protocol.ReceiptBytes*perSettle + worstSmall }
func worstOfChange(b []byte) int { return len(b)/protocol.ReceiptBytes*perChange + len(b) + worstSmall }

func answerSettled(dst []byte, o *op) []byte {
	dst = protocol.AppendSettleAnswerHead(dst, len(o.settled))
	for i := range o.settled {
		dst = protocol.AppendSettleResult(dst, &o.settled[i])
	}
	return dst
}

func (l *Loop) prepareAck(o *op) {
	o.tickets = o.tickets[:0]
	for i := range o.ackRequest.Entries {
		var t ticket
		t.good = l.e.key.Parse(o.ackRequest.Entries[i].Receipt, &t.receipt)
		o.tickets = append(o.tickets, t)
	}
}

func (l *Loop) prepareChange(o *op) {
	o.tickets = o.tickets[:0]
	for i := range o.changeRequest.Entries {
		x := &o.changeRequest.Entries[i]
		var t ticket
		t.good = l.e.key.Parse(x.Receipt, &t.receipt)
		if err := x.Validate(); err != nil {
			t.bad, _ = protocol.Refusal(err)
		}
		if i > 0 && x.Reason == o.changeRequest.Entries[i-1].Reason {
			t.print = o.tickets[i-1].print
		} else {
			t.print = errorprint.Of(x.Reason)
		}
		o.tickets = append(o.tickets, t)
	}
}

// session finds the live session that a call names, or says what the caller is told.
func (e *section) session(id uint64) (heartbeat.Session, protocol.Status, protocol.ErrorBody) {
	s, ok := e.State.Sessions.Session(id)
	switch {
	case !ok:
		return s, protocol.SessionNotFound, protocol.ErrorBody{Message: "no such session"}
	case !s.Ended:
		return s, protocol.OK, protocol.ErrorBody{}
	}
	ago := uint64(max(e.lease.Now()-s.EndedMs, 0))
	switch s.Cause {
	case codec.EndFenced:
		return s, protocol.SessionFenced, protocol.ErrorBody{
			Message: "a newer registration of the consumer id took over, or somebody has fenced the session", Reason: protocol.ReasonSessionFenced, Detail: ago,
		}
	case codec.EndLeft:
		return s, protocol.SessionNotFound, protocol.ErrorBody{
			Message: "the session has unregistered", Reason: protocol.ReasonSessionLeft, Detail: ago,
		}
	}
	return s, protocol.SessionNotFound, protocol.ErrorBody{
		Message: "the session has ended: it was silent for its timeout, or for its close grace after its connection was closed", Reason: protocol.ReasonSessionExpired, Detail: ago,
	}
}

// checkTicket says what can be said of a receipt before the lease table is asked; done is false when it must be.
func (e *section) checkTicket(t *ticket, s *heartbeat.Session) (res protocol.SettleResult, done bool) {
	r := &t.receipt
	if !t.good || r.Group != s.Group {
		return protocol.SettleResult{Status: protocol.InvalidReceipt}, true
	}
	if _, ok := e.State.Topics.WithID(r.Topic); !ok {
		return protocol.SettleResult{Status: protocol.TopicNotFound}, true
	}
	if r.Session == s.ID {
		return res, false
	}
	of, ok := e.State.Sessions.Session(r.Session)
	if ok && !of.Ended {
		return protocol.SettleResult{Status: protocol.InvalidReceipt}, true
	}
	v := lease.Verdict{Status: protocol.Stale, Reason: protocol.ReasonSessionExpired}
	if ok {
		v.Reason, v.AtMs = endReason(of.Cause), of.EndedMs
	}
	var settled bool
	var sinceMs int64
	if settled, v.Token, sinceMs = e.State.Leases.Newest(r); settled {
		v.Status, v.Reason, v.AtMs = protocol.AlreadySettled, protocol.ReasonSettled, sinceMs
	}
	return e.result(&v), true
}

func (e *Engine) result(v *lease.Verdict) protocol.SettleResult {
	res := protocol.SettleResult{Status: v.Status, Reason: v.Reason, Token: v.Token}
	if v.Reason != protocol.ReasonNone && v.AtMs > 0 {
		res.AgoMs = uint64(max(e.lease.Now()-v.AtMs, 0))
	}
	return res
}

// ack decides an ACK: a verdict for each entry, one SETTLE record for each run of entries of one subscription.
func (e *section) ack(o *op) {
	s, status, why := e.session(o.ackRequest.Session)
	if status != protocol.OK {
		o.status, o.why = status, why
		return
	}
	rec := &e.scratch.settle
	*rec = codec.Settle{Session: s.ID, Runs: rec.Runs[:0]}
	o.settled = o.settled[:0]
	nowMs := e.lease.Fine(e.clock.Mono())
	e.getsOn(s.Slot, nowMs)
	var measures *groupMeasures
	for i := range o.tickets {
		t := &o.tickets[i]
		if t.good && (rec.Sub != t.receipt.Sub || pendingSettle(rec.Runs, t.receipt.Queue, t.receipt.Offset)) {
			e.flushSettle(rec) // before anything is said of the message
			rec.Sub = t.receipt.Sub
		}
		res, done := e.checkTicket(t, &s)
		if !done {
			v := e.State.Leases.CheckAck(&t.receipt)
			if v.Apply {
				addSettle(rec, &t.receipt, v.Lost)
				if measures == nil {
					measures = e.measures.of(s.Group)
				}
				if v.Status == protocol.OK {
					e.measureAck(measures, &t.receipt, &v, nowMs)
					e.sessRun[s.Slot].acked++
				}
			}
			res = e.result(&v)
			e.countAck(&v, o.ackRequest.Entries[i].Duplicate)
		}
		o.settled = append(o.settled, res)
	}
	e.flushSettle(rec)
}

func (e *Engine) countAck(v *lease.Verdict, duplicate bool) {
	switch {
	case v.Status != protocol.OK:
		e.stats.staleAcks.Add(1)
		return
	case v.Late:
		e.stats.lateAcks.Add(1)
	}
	if v.Apply {
		e.stats.acked.Add(1)
	}
	if duplicate {
		e.stats.duplicates.Add(1)
	}
}

// pendingSettle tells whether the record being built covers an offset already, as it does when a receipt
// stands in the batch twice.
func pendingSettle(runs []codec.SettleRun, q uint16, offset uint64) bool {
	for i := len(runs) - 1; i >= 0; i-- {
		if r := &runs[i]; r.Queue == q && offset >= r.Offset && offset < r.Offset+uint64(r.Count) {
			return true
		}
	}
	return false
}

func addSettle(rec *codec.Settle, r *lease.Receipt, lost bool) {
	if n := len(rec.Runs); n > 0 {
		last := &rec.Runs[n-1]
		if last.Queue == r.Queue && last.Token == r.Token && last.Lost == lost && last.Offset+uint64(last.Count) == r.Offset {
			last.Count++
			return
		}
	}
	rec.Runs = append(rec.Runs, codec.SettleRun{Queue: r.Queue, Lost: lost, Count: 1, Offset: r.Offset, Token: r.Token})
}

// flushSettle appends and applies what has been gathered.
func (e *section) flushSettle(rec *codec.Settle) {
	if len(rec.Runs) == 0 {
		return
	}
	for i := range rec.Runs {
		for run, n := &rec.Runs[i], uint32(0); run.Lost && n < run.Count; n++ {
			e.displace(rec.Sub, run.Queue, run.Offset+uint64(n))
		}
	}
	e.Append(rec)
	for i := range rec.Runs {
		e.freed(rec.Sub, rec.Runs[i].Queue, rec.Session)
	}
	e.uncap()
	rec.Runs = rec.Runs[:0]
}

// displace is called before a record of a grant that a crash has lost: by the log an older lease of the message may live
// still, and ends with it.
func (e *section) displace(subID uint32, q uint16, offset uint64) {
	if holder, _, ok := e.State.Leases.Holder(subID, q, offset); ok {
		e.freed(subID, q, e.sessRun[holder].id)
	}
}

// freed notes that leases of a queue and of a session are over: what a cap held back may go on.
func (e *section) freed(subID uint32, q uint16, session uint64) {
	if slot, ok := e.State.Leases.SlotOf(subID); ok {
		e.markActive(slot, q)
	}
	if s, ok := e.State.Sessions.Session(session); ok && len(e.sessRun[s.Slot].waiters) > 0 {
		for _, w := range e.sessRun[s.Slot].waiters {
			if w.list == sessionFull {
				e.moveWaiter(w, inLine)
			}
			e.markDirty(w.sub)
		}
	}
}

// uncap has pops looked at that the cap on all unsettled messages held back, when there is room again.
func (e *section) uncap() {
	e.unparked()
	if !e.capped || e.State.Leases.Unsettled() > e.cappedBelow {
		return
	}
	e.lookAtPops()
}

// lookAtPops has all pops looked at that wait.
func (e *section) lookAtPops() {
	e.capped = false
	for slot := range e.subRun {
		if e.subRun[slot].id != 0 {
			e.markDirty(uint32(slot))
		}
	}
}

// change decides a CHANGE_INVISIBLE.
func (e *section) change(o *op) {
	s, status, why := e.session(o.changeRequest.Session)
	if status != protocol.OK {
		o.status, o.why = status, why
		e.countLostRenewals(s.Group, o.changeRequest.Entries)
		return
	}
	g, _ := e.State.Sessions.GroupByID(s.Group)
	nowMs := e.lease.Fine(e.clock.Mono())
	maxFailures, full := g.Rules.Limits.Failures, !e.mayDie()
	if full {
		maxFailures = 0
	}
	rec := &e.scratch.change
	*rec = codec.Change{Session: s.ID, Entries: rec.Entries[:0]}
	o.settled = o.settled[:0]
	for i := range o.tickets {
		t, x := &o.tickets[i], &o.changeRequest.Entries[i]
		if t.good && (rec.Sub != t.receipt.Sub || pendingChange(rec.Entries, t.receipt.Queue, t.receipt.Offset)) {
			e.flushChange(rec)
			rec.Sub = t.receipt.Sub
		}
		res, done := e.checkTicket(t, &s)
		switch {
		case done:
		case t.bad != protocol.OK:
			res.Status = t.bad
		case len(x.Checkpoint) > 0 && !e.keepsAttempts():
			res.Status = protocol.Unsupported
		case int64(x.InvisibleMs) > int64(g.Rules.MaxInvisibleMs):
			res.Status, res.BudgetMs = protocol.Invalid, g.Rules.MaxInvisibleMs
		default:
			cause := x.Cause
			if cause == protocol.CauseUnseen && !e.undoes() {
				cause = protocol.CauseRenew // with no time: given back
			}
			c := e.State.Leases.CheckChange(&t.receipt, lease.Change{
				Ordinal: x.Ordinal, Cause: cause, InvisibleMs: int64(x.InvisibleMs), MaxFailures: maxFailures, Full: full,
			}, g.Rules.Of(t.receipt.Token), nowMs, e.rnd)
			lends := c.Lost && c.Entry.Kind <= codec.ChangeShortened
			if lends && c.Apply {
				e.flushChange(rec) // what this request gives back does not count
			}
			switch {
			case !c.Apply:
			case lends && int(e.State.Leases.Held(s.Slot)) >= e.limits.LeasesPerSession:
				c = lease.Changed{Verdict: lease.Verdict{Status: protocol.LimitExceeded, Token: c.Token}}
			case (c.Entry.Kind == codec.ChangeRenewed || c.Entry.Kind == codec.ChangeShortened) && !e.diskFor(perChange, grantReserve),
				len(x.Checkpoint) > 0 && !e.mayCheckpoint():
				c = lease.Changed{Verdict: lease.Verdict{Status: protocol.StoreFull, Token: c.Token}}
			default:
				if len(x.Checkpoint) > 0 && !c.Lost { // before the change: if a crash takes only that, it is repeated
					e.keepCheckpoint(&t.receipt, x.Checkpoint)
				}
				rec.Entries = append(rec.Entries, c.Entry)
				e.changeEnds(&s, rec.Sub, &c.Entry, x.Reason, t.print)
				if lends || c.Lost && len(x.Checkpoint) > 0 {
					e.flushChange(rec) // so that the leases of the session, and of the message, are what they are
				}
				if len(x.Checkpoint) > 0 && c.Lost {
					e.keepCheckpoint(&t.receipt, x.Checkpoint)
				}
			}
			res = e.result(&c.Verdict)
			res.RenewalsLeft = c.RenewalsLeft
			res.RemainingMs = uint32(min(c.RemainingMs, 1<<32-1))
			res.BudgetMs = uint32(min(c.BudgetMs, 1<<32-1))
			e.countChange(s.Group, &c)
		}
		if x.Cause == protocol.CauseRenew && x.InvisibleMs > 0 {
			e.countRefusedRenewal(s.Group, &res, &t.receipt)
		} else if x.Cause != protocol.CauseUnseen {
			e.getsOn(s.Slot, nowMs)
		}
		o.settled = append(o.settled, res)
	}
	e.flushChange(rec)
}

// changeEnds notes the attempt that a change ends, if it has failed.
func (e *section) changeEnds(s *heartbeat.Session, sub uint32, x *codec.ChangeEntry, reason string, print uint64) {
	end := codec.AttemptFailed
	switch x.Kind {
	case codec.ChangeFailed:
	case codec.ChangeRejected:
		end = codec.AttemptRejected
	default:
		return
	}
	e.stats.failures.Add(1)
	e.measures.of(s.Group).failures++
	if x.AtMs == codec.DeadAtMs {
		e.countDead(s.Group)
	}
	e.attemptEnds(endedAttempt{end, s.ID, reason, print, codec.Attempted{Sub: sub, Queue: x.Queue, Offset: x.Offset, Token: x.Token}})
}

// undoes tells whether the log can say that a grant does not count.
func (e *Engine) undoes() bool { return e.log.Version() >= 2 }

// unseenKind is the change by which the broker takes back what its holder has not heard of.
func (e *Engine) unseenKind() codec.ChangeKind {
	if e.undoes() {
		return codec.ChangeUnseen
	}
	return codec.ChangeTaken
}

func (e *section) countChange(group uint32, c *lease.Changed) {
	switch {
	case c.Status != protocol.OK:
		e.stats.staleChanges.Add(1)
	case c.Apply && c.Entry.Kind == codec.ChangeRenewed:
		e.stats.renewals.Add(1)
		e.measures.of(group).renewals++
	case c.Apply && c.Entry.Kind != codec.ChangeShortened:
		e.stats.releases.Add(1)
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

// flushChange appends and applies what has been gathered.
func (e *section) flushChange(rec *codec.Change) {
	if len(rec.Entries) == 0 {
		return
	}
	for i := range rec.Entries {
		if x := &rec.Entries[i]; x.Lost {
			e.displace(rec.Sub, x.Queue, x.Offset)
		}
	}
	e.Append(rec)
	e.writeAttempts()
	for i := range rec.Entries {
		if k := rec.Entries[i].Kind; k > codec.ChangeShortened && k != codec.ChangeExtended && k != codec.ChangeFitted {
			e.freed(rec.Sub, rec.Entries[i].Queue, rec.Session)
		}
	}
	rec.Entries = rec.Entries[:0]
}
