package broker

import (
	"cmp"
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// The model of leases: how they begin and end, what a receipt may still do, ACK, CHANGE_INVISIBLE, and what REGISTER
// reclaims.

// Leases

// startLease makes e a lease of session s.
func (m *model) startLease(e *modelEntry, s *modelSession, token uint64, endMs int64) {
	e.state, e.token, e.session, e.endMs, e.sinceMs = modelLeased, token, s.id, endMs, m.nowMs
	e.ordinal, e.lastChange, e.renewals, e.readyEvent = 0, modelNewEnd, 0, 0
	e.unseen, e.revoked, e.stalled, e.shortened = false, false, false, false
	e.counts.attempts++
	e.grants++
	g := m.groups[s.group]
	e.totalMs = g.rules.MaxTotalMs
	for _, x := range g.formerTotals { // it may be a grant that a crash had taken
		if token <= x.token {
			e.totalMs = x.ms
			break
		}
	}
}

// setMaxTotal changes the group's cap on the total time of a lease: that of new leases.
func (m *model) setMaxTotal(group string, ms uint64) {
	g := m.groups[group]
	g.formerTotals = append(g.formerTotals, modelTotal{uint64(m.epoch)<<32 | uint64(m.newestGrant[m.epoch]), g.rules.MaxTotalMs})
	g.rules.MaxTotalMs = ms
}

// capLeaseMs is how long a lease is that is to be ms long.
func (g *modelGroup) capLeaseMs(ms int64) int64 {
	if g.rules.MaxTotalMs > 0 {
		return min(ms, int64(g.rules.MaxTotalMs))
	}
	return ms
}

// messageLeaseMs is how long a lease by p is of a message that asks for ms.
func (g *modelGroup) messageLeaseMs(p *modelPop, ms int64) int64 {
	usual := g.capLeaseMs(p.leaseMs)
	own := g.capLeaseMs(min(max(ms, 10), int64(g.rules.MaxInvisibleMs)))
	if ms == 0 || !p.usesDefaultLease || own < usual && !p.acceptsShorterLeases {
		return usual
	}
	return own
}

// releaseUnseen takes back the grant of the lease e: it does not count, and the message is in its place again.
func (m *model) releaseUnseen(e *modelEntry) {
	m.refundStart(e)
	if m.requeue(e, protocol.ReasonReleased, m.nowMs); e.state == modelRequeued {
		e.unseen = true
		e.counts.attempts--
	}
}

// refund ends the lease e.
func (m *model) requeue(e *modelEntry, why protocol.Reason, visibleMs int64) {
	if e.cancelled {
		m.discard(e)
		return
	}
	e.state, e.endReason, e.endMs, e.sinceMs, e.readyEvent = modelRequeued, why, visibleMs, m.nowMs, 0
	e.workerLost = false
	if visibleMs <= m.nowMs {
		e.readyEvent = m.event
	}
}

func (m *model) finishByAck(e *modelEntry, r modelReceipt) {
	// What was granted once has one receipt, whose repetition is OK without memory. All others are remembered. So is one
	// that the cursor has not come to, which may be so for a message whose first grant was lost in a crash.
	e.remembered = e.grants > 1 || m.isLostToken(r.token) || e.restored && m.groups[r.group].subs[r.topic].isUnread(r.at)
	e.state, e.token, e.sinceMs, e.readyEvent = modelFinished, r.token, m.nowMs, 0
}

// backOffMs is the wait after the n-th failure.
func (g *modelGroup) backOffMs(n int) int64 {
	switch g.rules.BackOff {
	case protocol.BackOffNone:
		return 0
	case protocol.BackOffFixed:
		return int64(g.rules.BackOffMinMs)
	case protocol.BackOffLevels:
		s := []int64{10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1200, 1800, 3600, 7200}
		return 1000 * s[min(n, len(s))-1]
	}
	panic("a back-off with jitter")
}

// budget is what renewals can still do for a lease.
func (g *modelGroup) budget(e *modelEntry) (left uint16, ms uint32) {
	left = protocol.UnlimitedRenewals
	if g.rules.MaxRenewals != protocol.UnlimitedRenewals {
		left = uint16(max(int(g.rules.MaxRenewals)-e.renewals, 0))
	}
	switch {
	case left == 0:
		return 0, 0
	case e.totalMs > 0:
		return left, uint32(max(e.sinceMs+int64(e.totalMs)-e.endMs, 0))
	case left == protocol.UnlimitedRenewals:
		return left, protocol.UnlimitedBudget
	}
	return left, uint32(min(int64(left)*int64(g.rules.MaxInvisibleMs), int64(protocol.UnlimitedBudget)))
}

func (m *model) remainingMs(ms int64) uint32 { return uint32(max(ms-m.fineMs, 0)) }

// isLostToken tells that a token, which was given out, is of a grant that a crash took from the log: its number
// is above the newest one that the log has of that epoch.
func (m *model) isLostToken(token uint64) bool {
	epoch := uint32(token >> 32)
	return epoch != m.epoch && uint32(token) > m.newestGrant[epoch]
}

// Receipts

// find is what a receipt is about: its subscription and the entry of its message, nil while that is new. there is
// false when the subscription is another one by now, or a crash has taken the message.
func (m *model) find(r modelReceipt) (sub *modelSub, e *modelEntry, exists bool) {
	sub = m.groups[r.group].subs[r.topic]
	if sub == nil || sub.id != r.sub || int(r.at.queue) >= len(sub.starts) { // a crash may have taken an added queue
		return nil, nil, false
	}
	if r.token <= sub.voidUpTo[r.at.queue] || r.at.offset < sub.starts[r.at.queue] && sub.entries[r.at] == nil {
		return nil, nil, false
	}
	queue := m.topics[r.topic].queues[r.at.queue]
	if r.at.offset < uint64(len(queue)) && queue[r.at.offset].id == r.message {
		if e = sub.entries[r.at]; e == nil && !sub.isNew(r.at, &queue[r.at.offset]) && m.cursorHasPassed(r) {
			// A crash has taken the subscription that it was granted by, and the filter of the new one leaves it out.
			e = &modelEntry{state: modelFinished}
		}
		return sub, e, true
	}
	return nil, nil, false
}

// refusal is the result of an entry that was refused for something that happened at sinceMs, 0: unknown.
func (m *model) refusal(status protocol.Status, reason protocol.Reason, token uint64,
	sinceMs int64) *protocol.SettleResult {
	a := &protocol.SettleResult{Status: status, Reason: reason, Token: token}
	if sinceMs > 0 {
		a.AgoMs = uint64(m.nowMs - sinceMs)
	}
	return a
}

// checkReceipt decides what can be said of a receipt that session s presents before its lease is looked at.
func (m *model) checkReceipt(s *modelSession, r modelReceipt) (sub *modelSub, e *modelEntry, refusal *protocol.SettleResult) {
	if !r.authentic || r.group != s.group {
		return nil, nil, m.refusal(protocol.InvalidReceipt, protocol.ReasonNone, 0, 0)
	}
	sub, e, exists := m.find(r)
	if r.session != s.id {
		return nil, nil, m.refuseForeignReceipt(r, e)
	}
	switch {
	case !exists:
		refusal = m.refusal(protocol.Stale, protocol.ReasonReset, 0, 0)
	case e == nil && !m.isLostToken(r.token):
		panic("a grant that the log has, of a message that it does not know")
	case e != nil && e.state == modelFinished && (e.token != r.token || e.discarded):
		refusal = m.refuseFinished(e, r)
	case e != nil && r.token < e.token:
		refusal = m.refusal(protocol.Stale, protocol.ReasonRegranted, e.token, e.sinceMs)
	}
	return sub, e, refusal
}

// refuseForeignReceipt refuses a receipt of another session. One that lives is another consumer's; one that has ended has
// taken its receipts with it.
func (m *model) refuseForeignReceipt(r modelReceipt, e *modelEntry) *protocol.SettleResult {
	of, known := m.sessions[r.session]
	why, endedMs, token := protocol.ReasonSessionExpired, int64(0), uint64(0)
	if known {
		why, endedMs = of.endReason, of.endedMs
	}
	if e != nil {
		token = e.token
	}
	switch {
	case known && of.endReason == protocol.ReasonNone:
		return m.refusal(protocol.InvalidReceipt, protocol.ReasonNone, 0, 0)
	case e != nil && e.discarded:
	case e != nil && e.state == modelFinished && !e.remembered:
		return m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, 0, 0)
	case e != nil && e.state == modelFinished:
		return m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, token, e.sinceMs)
	}
	return m.refusal(protocol.Stale, why, token, endedMs)
}

// refuseFinished refuses r because its message is settled. How is told if it is remembered.
func (m *model) refuseFinished(e *modelEntry, r modelReceipt) *protocol.SettleResult {
	switch {
	case e.remembered:
		return m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, e.token, e.sinceMs)
	case e.token == r.token:
		return m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, e.token, 0)
	}
	return m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, 0, 0)
}

// refuseEnded refuses a receipt whose lease is over.
func (m *model) refuseEnded(e *modelEntry) protocol.SettleResult {
	return protocol.SettleResult{Status: protocol.Stale, Reason: e.endReason, Token: e.token, AgoMs: uint64(m.nowMs - e.sinceMs)}
}

// ensureEntry is the entry of a message whose newest grant, by the authentic receipt r, was lost in a crash: the
// receipt proves that it was made.
func (m *model) ensureEntry(sub *modelSub, e *modelEntry, r modelReceipt) *modelEntry {
	if e == nil {
		e = &modelEntry{restored: true}
		sub.entries[r.at] = e
	}
	return e
}

// ack settles by one receipt. It succeeds for the newest grant, while the lease runs or when it has ended by
// nothing but time; and for a grant lost in a crash, while nobody was granted the message since.
func (m *model) ack(s *modelSession, r modelReceipt) protocol.SettleResult {
	sub, e, refusal := m.checkReceipt(s, r)
	switch {
	case refusal != nil:
		return *refusal
	case e != nil && e.cancelled && r.token == e.token:
		return m.endCancelled(e, true)
	case e != nil && e.state == modelFinished: // by this receipt
	case e == nil || r.token > e.token:
		e = m.ensureEntry(sub, e, r)
		e.counts.attempts++
		e.grants++
		if m.finishByAck(e, r); e.cancelled {
			m.discard(e)
		}
	case e.state != modelLeased && e.endReason != protocol.ReasonExpired:
		return m.refuseEnded(e)
	default:
		m.finishByAck(e, r)
	}
	return protocol.SettleResult{Status: protocol.OK, Token: r.token}
}

// change extends, shortens or gives back one lease.
func (m *model) change(s *modelSession, r modelReceipt, x *protocol.ChangeEntry) protocol.SettleResult {
	g := m.groups[s.group]
	sub, e, refusal := m.checkReceipt(s, r)
	switch {
	case refusal != nil && (refusal.Status == protocol.InvalidReceipt || r.session != s.id):
		return *refusal
	case x.Ordinal == 0 || x.InvisibleMs > g.rules.MaxInvisibleMs,
		x.InvisibleMs > 0 && (x.InvisibleMs < protocol.MinInvisibleMs || x.Cause >= protocol.CauseUnseen):
		return protocol.SettleResult{Status: protocol.Invalid}
	case refusal != nil:
		return *refusal
	case e != nil && e.cancelled && r.token == e.token:
		return m.endCancelled(e, x.Ordinal == e.ordinal+1 && changeKind(x) != modelNewEnd)
	case e != nil && e.state == modelFinished:
		return *m.refuseFinished(e, r)
	case (e == nil || r.token > e.token) && x.Cause == protocol.CauseUnseen: // a crash has taken it back already
		return protocol.SettleResult{Status: protocol.OK, Token: r.token}
	case e == nil || r.token > e.token:
		return m.changeLost(s, sub, e, r, x)
	case e.state != modelLeased && e.endReason == protocol.ReasonReleased && x.Ordinal <= e.ordinal && !e.revoked:
		if !e.repeatsChange(x) {
			return protocol.SettleResult{Status: protocol.Stale, Reason: protocol.ReasonOrdinal, Token: e.token}
		}
		return protocol.SettleResult{Status: protocol.OK, Token: e.token, RemainingMs: m.remainingMs(e.endMs)}
	case e.state != modelLeased:
		return m.refuseEnded(e)
	}
	return m.changeLease(e, x, g)
}

// changeLost is the change of a lease whose grant was lost in a crash: it is granted to its holder again, with
// the same token, and how many changes it had is lost: the one at hand is the next.
func (m *model) changeLost(s *modelSession, sub *modelSub, e *modelEntry, r modelReceipt,
	x *protocol.ChangeEntry) protocol.SettleResult {
	g := m.groups[s.group]
	probe := modelEntry{restored: true}
	if e != nil {
		probe = *e
	}
	m.startLease(&probe, s, r.token, m.fineMs)
	probe.ordinal, probe.lastChange = x.Ordinal-1, modelNewEnd
	extends := x.Cause == protocol.CauseRenew && x.InvisibleMs > 0
	if restoredBudgetUsesFineClock {
		probe.sinceMs = m.fineMs
	}
	a := m.changeLease(&probe, x, g)
	probe.sinceMs = m.nowMs
	if a.Status != protocol.OK {
		return a
	}
	key := m.keyAt(r.topic, r.at)
	if extends && (e == nil || e.state != modelLeased) && !m.mayRun(g, key) {
		return protocol.SettleResult{Status: protocol.Stale, Reason: protocol.ReasonRegranted}
	}
	if extends && m.leaseCount(s.id) >= m.leasesPerSession {
		return protocol.SettleResult{Status: protocol.LimitExceeded, Token: r.token}
	}
	*m.ensureEntry(sub, e, r) = probe
	_ = m.countKeyStart(g, key, m.nowMs, 0)
	return a
}

// changeKind is what a change asks for.
func changeKind(x *protocol.ChangeEntry) modelChange {
	switch {
	case x.Cause == protocol.CauseFailed:
		return modelFail
	case x.Cause == protocol.CausePostponed:
		return modelPostpone
	case x.Cause == protocol.CauseUnseen:
		return modelUnseen
	case x.Cause == protocol.CauseReject:
		return modelReject
	case x.InvisibleMs == 0:
		return modelRelease
	}
	return modelNewEnd
}

// repeatsChange tells whether x, whose ordinal was used, asks for what was done then.
func (e *modelEntry) repeatsChange(x *protocol.ChangeEntry) bool {
	if x.Ordinal < e.ordinal {
		return changeKind(x) == modelNewEnd
	}
	return changeKind(x) == e.lastChange || changeKind(x) == modelUnseen && e.lastChange == modelRelease || changeKind(x) == modelReject && e.lastChange == modelFail
}

// changeLease changes a lease that runs.
func (m *model) changeLease(e *modelEntry, x *protocol.ChangeEntry, g *modelGroup) protocol.SettleResult {
	a := protocol.SettleResult{Status: protocol.OK, Token: e.token}
	toMs := m.fineMs + int64(x.InvisibleMs)
	switch {
	case x.Ordinal > e.ordinal+1, x.Ordinal <= e.ordinal && !e.repeatsChange(x):
		return protocol.SettleResult{Status: protocol.Stale, Reason: protocol.ReasonOrdinal, Token: e.token}
	case x.Ordinal <= e.ordinal: // done already
	case x.Cause == protocol.CauseRenew && x.InvisibleMs > 0 && toMs > e.endMs:
		noneLeft := g.rules.MaxRenewals != protocol.UnlimitedRenewals && e.renewals >= int(g.rules.MaxRenewals)
		if noneLeft || e.totalMs > 0 && toMs > e.sinceMs+int64(e.totalMs) {
			a.Status = protocol.RenewLimit
			break
		}
		e.endMs, e.shortened = toMs, false
		e.renewals++
		e.ordinal = x.Ordinal
	case x.Cause == protocol.CauseRenew && x.InvisibleMs > 0: // shorter: free
		e.shortened = e.shortened || e.endMs-toMs >= max((e.endMs-e.sinceMs+4)/5, 1) // not by what a client takes for the time of its call
		e.endMs = toMs
		e.ordinal = x.Ordinal
	case x.Cause == protocol.CauseUnseen:
		m.event++
		e.ordinal, e.lastChange = x.Ordinal, modelUnseen
		m.releaseUnseen(e)
		return a
	default:
		m.event++
		e.ordinal, e.lastChange = x.Ordinal, changeKind(x)
		if x.Cause == protocol.CauseReject || x.Cause == protocol.CauseFailed && reachesLimit(e.counts.failures+1, g.rules.MaxFailures) {
			e.counts.failures++
			m.makeDead(e, protocol.ReasonReleased)
			return a
		}
		if x.Cause == protocol.CauseFailed {
			e.counts.failures++
			if x.InvisibleMs == 0 {
				toMs = m.fineMs + g.backOffMs(e.counts.failures)
			}
		}
		if toMs == m.fineMs { // no wait: visible at once
			toMs = m.nowMs
		}
		m.requeue(e, protocol.ReasonReleased, toMs)
		a.RemainingMs = m.remainingMs(toMs)
		return a
	}
	a.RemainingMs = m.remainingMs(e.endMs)
	a.RenewalsLeft, a.BudgetMs = g.budget(e)
	return a
}

// reclaim grants session s again, for ms, what its receipts name and nobody was granted since: what waits after an
// expiry or the end of its session, and what a crash has taken the grant of. Any other receipt is refused like its
// ack. got is what the broker says, whose tokens are taken over. The second result is what the new receipts mean.
func (m *model) reclaim(s *modelSession, receipts []modelReceipt, ms uint32, got []protocol.Reclaimed) (
	want []protocol.Reclaimed, meaning []modelReceipt, err error) {
	g := m.groups[s.group]
	leaseMs := g.capLeaseMs(int64(cmp.Or(ms, g.rules.InvisibleMs)))
	var last uint32  // subscription
	var token uint64 // of the record of the receipts of last
	m.event++
	for _, r := range receipts {
		if of := m.sessions[r.session]; r.group == s.group && (of == nil || of.endReason != protocol.ReasonNone) {
			m.handlerReturned(r.session, r)
		}
	}
	for i, r := range receipts {
		var refusal *protocol.SettleResult
		var sub *modelSub
		var e *modelEntry
		exists := false
		of := m.sessions[r.session]
		good := r.authentic && r.group == s.group && (of == nil || of.endReason != protocol.ReasonNone || of == s)
		if good {
			sub, e, exists = m.find(r)
			if r.sub != last || g.hasKeyRules() { // there each has a record of its own
				last, token = r.sub, 0
			}
		}
		switch {
		case !good:
			refusal = m.refusal(protocol.InvalidReceipt, protocol.ReasonNone, 0, 0)
		case !exists:
			refusal = m.refusal(protocol.Stale, protocol.ReasonReset, 0, 0)
		case e != nil && e.state == modelFinished:
			if refusal = m.refuseFinished(e, r); e.discarded {
				refusal.Token = 0 // no receipt has acked it
			}
		case e != nil && e.state == modelLeased && e.session == s.id: // it has it already
		case e != nil && (e.state == modelLeased || r.token < e.token):
			refusal = m.refusal(protocol.Stale, protocol.ReasonRegranted, e.token, e.sinceMs)
		case e != nil && e.token == r.token && e.endReason == protocol.ReasonReleased:
			refusal = m.refusal(protocol.Stale, protocol.ReasonReleased, e.token, e.sinceMs)
		case !m.mayReclaim(g, r.topic, r.at, e):
			refusal = m.refuseForKey(g, e)
		case m.leaseCount(s.id) >= m.leasesPerSession:
			refusal = m.refusal(protocol.LimitExceeded, protocol.ReasonNone, 0, 0)
		case i >= len(got) || got[i].Status != protocol.OK:
			return nil, nil, fmt.Errorf("receipt %d is not granted again: %+v, %+v, %+v", i, r, e, sub.starts)
		default:
			if token == 0 {
				if err := m.checkNewToken(got[i].Token); err != nil {
					return nil, nil, err
				}
				token = got[i].Token
			}
			e = m.ensureEntry(sub, e, r)
			m.startLease(e, s, token, m.fineMs+leaseMs)
			_ = m.countKeyStart(g, m.keyAt(r.topic, r.at), m.nowMs, 0)
		}
		if refusal != nil {
			want = append(want, protocol.Reclaimed{Status: refusal.Status, Reason: refusal.Reason, Token: refusal.Token, AgoMs: refusal.AgoMs})
			meaning = append(meaning, modelReceipt{})
			continue
		}
		row := m.row(g, e)
		want = append(want, protocol.Reclaimed{
			Status: protocol.OK, Token: row.Token, Attempt: row.Attempt,
			RemainingMs: row.RemainingMs, RenewalsLeft: row.RenewalsLeft, BudgetMs: row.BudgetMs,
		})
		r.session, r.token = s.id, e.token
		meaning = append(meaning, r)
	}
	return want, meaning, nil
}
