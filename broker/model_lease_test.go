package broker

import (
	"cmp"
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// This file models leases: how they begin and end, and what ACK, CHANGE_INVISIBLE and REGISTER do with a receipt.

// Leases

// startLease makes e a lease of session s.
func (m *model) startLease(e *modelEntry, s *modelSession, token uint64, endMs int64) {
	e.state, e.token, e.session, e.endMs, e.sinceMs, e.grantedMs = modelLeased, token, s.id, endMs, m.nowMs, m.nowMs
	e.ordinal, e.lastChange, e.renewals, e.readyEvent = 0, modelNewEnd, 0, 0
	e.unseen, e.revoked, e.stalled, e.shortened = false, false, false, false
	e.counts.attempts++
	e.grants++
	g := m.groups[s.group]
	e.totalMs = g.rules.MaxTotalMs
	for _, x := range g.formerTotals { // a restored grant may be older than the current limit
		if token <= x.token {
			e.totalMs = x.ms
			break
		}
	}
}

// setMaxTotal changes a group's MaxTotalMs, which applies only to later grants.
func (m *model) setMaxTotal(group string, ms uint64) {
	g := m.groups[group]
	g.formerTotals = append(g.formerTotals, modelTotal{uint64(m.epoch)<<32 | uint64(m.newestGrant[m.epoch]), g.rules.MaxTotalMs})
	g.rules.MaxTotalMs = ms
}

// capLeaseMs limits the length of a lease to MaxTotalMs.
func (g *modelGroup) capLeaseMs(ms int64) int64 {
	if g.rules.MaxTotalMs > 0 {
		return min(ms, int64(g.rules.MaxTotalMs))
	}
	return ms
}

// messageLeaseMs returns the length of the lease that p gets for a message which asks for ms. 0 asks for nothing.
func (g *modelGroup) messageLeaseMs(p *modelPop, ms int64) int64 {
	usual := g.capLeaseMs(p.leaseMs)
	own := g.capLeaseMs(min(max(ms, 10), int64(g.rules.MaxInvisibleMs)))
	if ms == 0 || !p.usesDefaultLease || own < usual && !p.acceptsShorterLeases {
		return usual
	}
	return own
}

// releaseUnseen undoes the grant of the lease e. The attempt does not count, and the message returns to its place.
func (m *model) releaseUnseen(e *modelEntry) {
	m.refundStart(e)
	if m.requeue(e, protocol.ReasonReleased, m.nowMs); e.state == modelRequeued {
		e.unseen = true
		e.counts.attempts--
	}
}

// requeue ends the lease e. The message is ready again at visibleMs, unless it was cancelled.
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
	// The broker need not remember a message that had only one receipt, because any ack of it is a repetition. It
	// remembers all other messages, and also a restored message that the cursor has yet to pass.
	e.remembered = e.grants > 1 || m.isLostToken(r.token) || e.restored && m.groups[r.group].subs[r.topic].isUnread(r.at)
	e.state, e.token, e.sinceMs, e.readyEvent = modelFinished, r.token, m.nowMs, 0
}

// backOffMs returns the wait after the n-th failure.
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

// budget returns how many renewals a lease has left, and by how much they can extend it.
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

// isLostToken reports whether a crash has removed the grant of a token from the log.
func (m *model) isLostToken(token uint64) bool {
	epoch := uint32(token >> 32)
	return epoch != m.epoch && uint32(token) > m.newestGrant[epoch]
}

// Receipts

// find returns the subscription of a receipt and the entry of its message, which is nil for a new message. exists is
// false if a reset, a purge or a crash has invalidated the receipt.
func (m *model) find(r modelReceipt) (sub *modelSub, e *modelEntry, exists bool) {
	sub = m.groups[r.group].subs[r.topic]
	if sub == nil || sub.id != r.sub || int(r.at.queue) >= len(sub.starts) { // a crash may have undone the addition of a queue
		return nil, nil, false
	}
	if r.token <= sub.voidUpTo[r.at.queue] || r.at.offset < sub.starts[r.at.queue] && sub.entries[r.at] == nil {
		return nil, nil, false
	}
	queue := m.topics[r.topic].queues[r.at.queue]
	if r.at.offset < uint64(len(queue)) && queue[r.at.offset].id == r.message {
		if e = sub.entries[r.at]; e == nil && !sub.isNew(r.at, &queue[r.at.offset]) && m.cursorHasPassed(r) {
			// A crash has undone the subscription of the grant, and the filter of the new one has skipped the message.
			e = &modelEntry{state: modelFinished}
		}
		return sub, e, true
	}
	return nil, nil, false
}

// refusal returns the result of a refused entry. sinceMs is when the cause occurred, or 0 if that is unknown.
func (m *model) refusal(status protocol.Status, reason protocol.Reason, token uint64,
	sinceMs int64) *protocol.SettleResult {
	a := &protocol.SettleResult{Status: status, Reason: reason, Token: token}
	if sinceMs > 0 {
		a.AgoMs = uint64(m.nowMs - sinceMs)
	}
	return a
}

// checkReceipt applies the checks that all requests make of a receipt from session s. refusal is nil if it passes them.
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

// refuseForeignReceipt refuses a receipt of another session. It is invalid while that session is live, and stale
// afterwards.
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

// refuseFinished refuses r because its message is finished. The result has the details that the broker remembers.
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

// ensureEntry returns e, or creates the entry of a message whose only grant a crash has lost. The receipt r proves that
// grant.
func (m *model) ensureEntry(sub *modelSub, e *modelEntry, r modelReceipt) *modelEntry {
	if e == nil {
		e = &modelEntry{restored: true}
		sub.entries[r.at] = e
	}
	return e
}

// ack finishes the message of a receipt. It succeeds for the latest grant, while its lease lasts or after it has
// expired. It also succeeds for a grant that a crash has lost, unless the message was granted again.
func (m *model) ack(s *modelSession, r modelReceipt) protocol.SettleResult {
	sub, e, refusal := m.checkReceipt(s, r)
	switch {
	case refusal != nil:
		return *refusal
	case e != nil && e.cancelled && r.token == e.token:
		return m.endCancelled(e, true)
	case e != nil && e.state == modelFinished: // a repeated ack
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

// change renews, shortens or releases one lease.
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
	case (e == nil || r.token > e.token) && x.Cause == protocol.CauseUnseen: // the crash has already undone the grant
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

// changeLost changes a lease whose grant a crash has lost. The holder gets the lease back with the same token. The
// number of earlier changes is lost too, so the broker accepts any ordinal.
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

// changeKind returns the kind of change that x asks for.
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

// repeatsChange reports whether x, whose ordinal was already used, asks for the same kind of change as before.
func (e *modelEntry) repeatsChange(x *protocol.ChangeEntry) bool {
	if x.Ordinal < e.ordinal {
		return changeKind(x) == modelNewEnd
	}
	return changeKind(x) == e.lastChange || changeKind(x) == modelUnseen && e.lastChange == modelRelease || changeKind(x) == modelReject && e.lastChange == modelFail
}

// changeLease changes a current lease.
func (m *model) changeLease(e *modelEntry, x *protocol.ChangeEntry, g *modelGroup) protocol.SettleResult {
	a := protocol.SettleResult{Status: protocol.OK, Token: e.token}
	toMs := m.fineMs + int64(x.InvisibleMs)
	switch {
	case x.Ordinal > e.ordinal+1, x.Ordinal <= e.ordinal && !e.repeatsChange(x):
		return protocol.SettleResult{Status: protocol.Stale, Reason: protocol.ReasonOrdinal, Token: e.token}
	case x.Ordinal <= e.ordinal: // a repeated change
	case x.Cause == protocol.CauseRenew && x.InvisibleMs > 0 && toMs > e.endMs:
		noneLeft := g.rules.MaxRenewals != protocol.UnlimitedRenewals && e.renewals >= int(g.rules.MaxRenewals)
		if noneLeft || e.totalMs > 0 && toMs > e.sinceMs+int64(e.totalMs) {
			a.Status = protocol.RenewLimit
			break
		}
		e.endMs, e.shortened = toMs, false
		e.renewals++
		e.ordinal = x.Ordinal
	case x.Cause == protocol.CauseRenew && x.InvisibleMs > 0: // shortening uses no renewal
		e.shortened = e.shortened || e.endMs-toMs >= max((e.endMs-e.sinceMs+4)/5, 1) // by at least a fifth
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
		if toMs == m.fineMs { // without a wait, the message is ready at once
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

// reclaim leases the messages of receipts to the new session s for ms, unless they were granted again in the meantime.
// A message qualifies if its lease has expired, its session has ended, or a crash has lost its grant. The model takes
// the new tokens from got, the broker's results. It returns the expected results, and the content of the new receipts.
func (m *model) reclaim(s *modelSession, receipts []modelReceipt, ms uint32, got []protocol.Reclaimed) (
	want []protocol.Reclaimed, meaning []modelReceipt, err error) {
	g := m.groups[s.group]
	leaseMs := g.capLeaseMs(int64(cmp.Or(ms, g.rules.InvisibleMs)))
	var last uint32  // the subscription of the previous receipt
	var token uint64 // of the grant that consecutive receipts of one subscription share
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
			if r.sub != last || g.hasKeyRules() { // with key rules, each receipt gets its own grant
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
		case e != nil && e.state == modelLeased && e.session == s.id: // a repeated reclaim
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
			e.grantedMs = m.fineMs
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
