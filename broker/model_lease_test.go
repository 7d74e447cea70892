package broker

import (
	"cmp"
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// The model of leases: how they begin and end, what a receipt may still do, ACK, CHANGE_INVISIBLE, and what REGISTER
// reclaims.

// Leases

// lend makes e a lease of session s.
func (m *model) lend(e *modelEntry, s *modelSession, token uint64, endMs int64) {
	e.state, e.token, e.session, e.endMs, e.sinceMs = modelLeased, token, s.id, endMs, m.nowMs
	e.ordinal, e.newest, e.renewed, e.ready = 0, modelNewEnd, 0, 0
	e.unseen, e.taken, e.stalled, e.shortened = false, false, false, false
	e.counts.attempts++
	e.grants++
	g := m.groups[s.group]
	e.totalMs = g.rules.MaxTotalMs
	for _, x := range g.totals { // it may be a grant that a crash had taken
		if token <= x.token {
			e.totalMs = x.ms
			break
		}
	}
}

// setTotal changes the group's cap on the total time of a lease: that of new leases.
func (m *model) setTotal(group string, ms uint64) {
	g := m.groups[group]
	g.totals = append(g.totals, modelTotal{uint64(m.epoch)<<32 | uint64(m.numbers[m.epoch]), g.rules.MaxTotalMs})
	g.rules.MaxTotalMs = ms
}

// leaseMs is how long a lease is that is to be ms long.
func (g *modelGroup) leaseMs(ms int64) int64 {
	if g.rules.MaxTotalMs > 0 {
		return min(ms, int64(g.rules.MaxTotalMs))
	}
	return ms
}

// ownMs is how long a lease by p is of a message that asks for ms.
func (g *modelGroup) ownMs(p *modelPop, ms int64) int64 {
	usual := g.leaseMs(p.leaseMs)
	own := g.leaseMs(min(max(ms, 10), int64(g.rules.MaxInvisibleMs)))
	if ms == 0 || !p.asksNone || own < usual && !p.shorter {
		return usual
	}
	return own
}

// giveBackUnseen takes back the grant of the lease e: it does not count, and the message is in its place again.
func (m *model) giveBackUnseen(e *modelEntry) {
	m.refundStart(e)
	if m.giveBack(e, protocol.ReasonReleased, m.nowMs); e.state == modelWaiting {
		e.unseen = true
		e.counts.attempts--
	}
}

// refund ends the lease e.
func (m *model) giveBack(e *modelEntry, why protocol.Reason, visibleMs int64) {
	if e.cancelled {
		m.discard(e)
		return
	}
	e.state, e.why, e.endMs, e.sinceMs, e.ready = modelWaiting, why, visibleMs, m.nowMs, 0
	e.workerLost = false
	if visibleMs <= m.nowMs {
		e.ready = m.event
	}
}

func (m *model) settle(e *modelEntry, r modelReceipt) {
	// What was granted once has one receipt, whose repetition is OK without memory. All others are remembered. So is one
	// that the cursor has not come to, which may be so for a message whose first grant was lost in a crash.
	e.kept = e.grants > 1 || m.lostToken(r.token) || e.found && m.remembers(r)
	e.state, e.token, e.sinceMs, e.ready = modelSettled, r.token, m.nowMs, 0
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
		left = uint16(max(int(g.rules.MaxRenewals)-e.renewed, 0))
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

func (m *model) remaining(ms int64) uint32 { return uint32(max(ms-m.fineMs, 0)) }

// lostToken tells that a token, which was given out, is of a grant that a crash took from the log: its number
// is above the newest one that the log has of that epoch.
func (m *model) lostToken(token uint64) bool {
	epoch := uint32(token >> 32)
	return epoch != m.epoch && uint32(token) > m.numbers[epoch]
}

// Receipts

// find is what a receipt is about: its subscription and the entry of its message, nil while that is new. there is
// false when the subscription is another one by now, or a crash has taken the message.
func (m *model) find(r modelReceipt) (sub *modelSub, e *modelEntry, there bool) {
	sub = m.groups[r.group].subs[r.topic]
	if sub == nil || sub.id != r.sub || int(r.at.queue) >= len(sub.starts) { // a crash may have taken an added queue
		return nil, nil, false
	}
	if r.token <= sub.void[r.at.queue] || r.at.offset < sub.starts[r.at.queue] && sub.entries[r.at] == nil {
		return nil, nil, false
	}
	queue := m.topics[r.topic].queues[r.at.queue]
	if r.at.offset < uint64(len(queue)) && queue[r.at.offset].id == r.message {
		if e = sub.entries[r.at]; e == nil && !sub.isNew(r.at, &queue[r.at.offset]) && m.passed(r) {
			// A crash has taken the subscription that it was granted by, and the filter of the new one leaves it out.
			e = &modelEntry{state: modelSettled}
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

// judge decides what can be said of a receipt that session s presents before its lease is looked at.
func (m *model) judge(s *modelSession, r modelReceipt) (sub *modelSub, e *modelEntry, no *protocol.SettleResult) {
	if !r.authentic || r.group != s.group {
		return nil, nil, m.refusal(protocol.InvalidReceipt, protocol.ReasonNone, 0, 0)
	}
	sub, e, there := m.find(r)
	if r.session != s.id {
		return nil, nil, m.judgeOthers(r, e)
	}
	switch {
	case !there:
		no = m.refusal(protocol.Stale, protocol.ReasonReset, 0, 0)
	case e == nil && !m.lostToken(r.token):
		panic("a grant that the log has, of a message that it does not know")
	case e != nil && e.state == modelSettled && (e.token != r.token || e.discarded):
		no = m.settledBy(e, r)
	case e != nil && r.token < e.token:
		no = m.refusal(protocol.Stale, protocol.ReasonRegranted, e.token, e.sinceMs)
	}
	return sub, e, no
}

// judgeOthers refuses a receipt of another session. One that lives is another consumer's; one that has ended has
// taken its receipts with it.
func (m *model) judgeOthers(r modelReceipt, e *modelEntry) *protocol.SettleResult {
	of, known := m.sessions[r.session]
	why, endedMs, token := protocol.ReasonSessionExpired, int64(0), uint64(0)
	if known {
		why, endedMs = of.ended, of.endedMs
	}
	if e != nil {
		token = e.token
	}
	switch {
	case known && of.ended == protocol.ReasonNone:
		return m.refusal(protocol.InvalidReceipt, protocol.ReasonNone, 0, 0)
	case e != nil && e.discarded:
	case e != nil && e.state == modelSettled && !e.kept:
		return m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, 0, 0)
	case e != nil && e.state == modelSettled:
		return m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, token, e.sinceMs)
	}
	return m.refusal(protocol.Stale, why, token, endedMs)
}

// settledBy refuses r because its message is settled. How is told if it is remembered.
func (m *model) settledBy(e *modelEntry, r modelReceipt) *protocol.SettleResult {
	switch {
	case e.kept:
		return m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, e.token, e.sinceMs)
	case e.token == r.token:
		return m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, e.token, 0)
	}
	return m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, 0, 0)
}

// ended refuses a receipt whose lease is over.
func (m *model) ended(e *modelEntry) protocol.SettleResult {
	return protocol.SettleResult{Status: protocol.Stale, Reason: e.why, Token: e.token, AgoMs: uint64(m.nowMs - e.sinceMs)}
}

// found is the entry of a message whose newest grant, by the authentic receipt r, was lost in a crash: the
// receipt proves that it was made.
func (m *model) found(sub *modelSub, e *modelEntry, r modelReceipt) *modelEntry {
	if e == nil {
		e = &modelEntry{found: true}
		sub.entries[r.at] = e
	}
	return e
}

// ack settles by one receipt. It succeeds for the newest grant, while the lease runs or when it has ended by
// nothing but time; and for a grant lost in a crash, while nobody was granted the message since.
func (m *model) ack(s *modelSession, r modelReceipt) protocol.SettleResult {
	sub, e, no := m.judge(s, r)
	switch {
	case no != nil:
		return *no
	case e != nil && e.cancelled && r.token == e.token:
		return m.endCancelled(e, true)
	case e != nil && e.state == modelSettled: // by this receipt
	case e == nil || r.token > e.token:
		e = m.found(sub, e, r)
		e.counts.attempts++
		e.grants++
		if m.settle(e, r); e.cancelled {
			m.discard(e)
		}
	case e.state != modelLeased && e.why != protocol.ReasonExpired:
		return m.ended(e)
	default:
		m.settle(e, r)
	}
	return protocol.SettleResult{Status: protocol.OK, Token: r.token}
}

// change extends, shortens or gives back one lease.
func (m *model) change(s *modelSession, r modelReceipt, x *protocol.ChangeEntry) protocol.SettleResult {
	g := m.groups[s.group]
	sub, e, no := m.judge(s, r)
	switch {
	case no != nil && (no.Status == protocol.InvalidReceipt || r.session != s.id):
		return *no
	case x.Ordinal == 0 || x.InvisibleMs > g.rules.MaxInvisibleMs,
		x.InvisibleMs > 0 && (x.InvisibleMs < protocol.MinInvisibleMs || x.Cause >= protocol.CauseUnseen):
		return protocol.SettleResult{Status: protocol.Invalid}
	case no != nil:
		return *no
	case e != nil && e.cancelled && r.token == e.token:
		return m.endCancelled(e, x.Ordinal == e.ordinal+1 && asks(x) != modelNewEnd)
	case e != nil && e.state == modelSettled:
		return *m.settledBy(e, r)
	case (e == nil || r.token > e.token) && x.Cause == protocol.CauseUnseen: // a crash has taken it back already
		return protocol.SettleResult{Status: protocol.OK, Token: r.token}
	case e == nil || r.token > e.token:
		return m.changeLost(s, sub, e, r, x)
	case e.state != modelLeased && e.why == protocol.ReasonReleased && x.Ordinal <= e.ordinal && !e.taken:
		if !e.did(x) {
			return protocol.SettleResult{Status: protocol.Stale, Reason: protocol.ReasonOrdinal, Token: e.token}
		}
		return protocol.SettleResult{Status: protocol.OK, Token: e.token, RemainingMs: m.remaining(e.endMs)}
	case e.state != modelLeased:
		return m.ended(e)
	}
	return m.changeLease(e, x, g)
}

// changeLost is the change of a lease whose grant was lost in a crash: it is granted to its holder again, with
// the same token, and how many changes it had is lost: the one at hand is the next.
func (m *model) changeLost(s *modelSession, sub *modelSub, e *modelEntry, r modelReceipt,
	x *protocol.ChangeEntry) protocol.SettleResult {
	g := m.groups[s.group]
	probe := modelEntry{found: true}
	if e != nil {
		probe = *e
	}
	m.lend(&probe, s, r.token, m.fineMs)
	probe.ordinal, probe.newest = x.Ordinal-1, modelNewEnd
	extends := x.Cause == protocol.CauseRenew && x.InvisibleMs > 0
	if differsLostBudget {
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
	if extends && m.held(s.id) >= m.leasesPerSession {
		return protocol.SettleResult{Status: protocol.LimitExceeded, Token: r.token}
	}
	*m.found(sub, e, r) = probe
	_ = m.start(g, key, m.nowMs, 0)
	return a
}

// asks is what a change asks for.
func asks(x *protocol.ChangeEntry) modelChange {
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

// did tells whether x, whose ordinal was used, asks for what was done then.
func (e *modelEntry) did(x *protocol.ChangeEntry) bool {
	if x.Ordinal < e.ordinal {
		return asks(x) == modelNewEnd
	}
	return asks(x) == e.newest || asks(x) == modelUnseen && e.newest == modelRelease || asks(x) == modelReject && e.newest == modelFail
}

// changeLease changes a lease that runs.
func (m *model) changeLease(e *modelEntry, x *protocol.ChangeEntry, g *modelGroup) protocol.SettleResult {
	a := protocol.SettleResult{Status: protocol.OK, Token: e.token}
	toMs := m.fineMs + int64(x.InvisibleMs)
	switch {
	case x.Ordinal > e.ordinal+1, x.Ordinal <= e.ordinal && !e.did(x):
		return protocol.SettleResult{Status: protocol.Stale, Reason: protocol.ReasonOrdinal, Token: e.token}
	case x.Ordinal <= e.ordinal: // done already
	case x.Cause == protocol.CauseRenew && x.InvisibleMs > 0 && toMs > e.endMs:
		noneLeft := g.rules.MaxRenewals != protocol.UnlimitedRenewals && e.renewed >= int(g.rules.MaxRenewals)
		if noneLeft || e.totalMs > 0 && toMs > e.sinceMs+int64(e.totalMs) {
			a.Status = protocol.RenewLimit
			break
		}
		e.endMs, e.shortened = toMs, false
		e.renewed++
		e.ordinal = x.Ordinal
	case x.Cause == protocol.CauseRenew && x.InvisibleMs > 0: // shorter: free
		e.shortened = e.shortened || e.endMs-toMs >= max((e.endMs-e.sinceMs+4)/5, 1) // not by what a client takes for the time of its call
		e.endMs = toMs
		e.ordinal = x.Ordinal
	case x.Cause == protocol.CauseUnseen:
		m.event++
		e.ordinal, e.newest = x.Ordinal, modelUnseen
		m.giveBackUnseen(e)
		return a
	default:
		m.event++
		e.ordinal, e.newest = x.Ordinal, asks(x)
		if x.Cause == protocol.CauseReject || x.Cause == protocol.CauseFailed && reaches(e.counts.failures+1, g.rules.MaxFailures) {
			e.counts.failures++
			m.die(e, protocol.ReasonReleased)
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
		m.giveBack(e, protocol.ReasonReleased, toMs)
		a.RemainingMs = m.remaining(toMs)
		return a
	}
	a.RemainingMs = m.remaining(e.endMs)
	a.RenewalsLeft, a.BudgetMs = g.budget(e)
	return a
}

// reclaim grants session s again, for ms, what its receipts name and nobody was granted since: what waits after an
// expiry or the end of its session, and what a crash has taken the grant of. Any other receipt is refused like its
// ack. got is what the broker says, whose tokens are taken over. The second result is what the new receipts mean.
func (m *model) reclaim(s *modelSession, receipts []modelReceipt, ms uint32, got []protocol.Reclaimed) (
	want []protocol.Reclaimed, means []modelReceipt, err error) {
	g := m.groups[s.group]
	leaseMs := g.leaseMs(int64(cmp.Or(ms, g.rules.InvisibleMs)))
	var last uint32  // subscription
	var token uint64 // of the record of the receipts of last
	m.event++
	for _, r := range receipts {
		if of := m.sessions[r.session]; r.group == s.group && (of == nil || of.ended != protocol.ReasonNone) {
			m.answered(r.session, r)
		}
	}
	for i, r := range receipts {
		var no *protocol.SettleResult
		var sub *modelSub
		var e *modelEntry
		there := false
		of := m.sessions[r.session]
		good := r.authentic && r.group == s.group && (of == nil || of.ended != protocol.ReasonNone || of == s)
		if good {
			sub, e, there = m.find(r)
			if r.sub != last || g.byKey() { // there each has a record of its own
				last, token = r.sub, 0
			}
		}
		switch {
		case !good:
			no = m.refusal(protocol.InvalidReceipt, protocol.ReasonNone, 0, 0)
		case !there:
			no = m.refusal(protocol.Stale, protocol.ReasonReset, 0, 0)
		case e != nil && e.state == modelSettled:
			if no = m.settledBy(e, r); e.discarded {
				no.Token = 0 // no receipt has acked it
			}
		case e != nil && e.state == modelLeased && e.session == s.id: // it has it already
		case e != nil && (e.state == modelLeased || r.token < e.token):
			no = m.refusal(protocol.Stale, protocol.ReasonRegranted, e.token, e.sinceMs)
		case e != nil && e.token == r.token && e.why == protocol.ReasonReleased:
			no = m.refusal(protocol.Stale, protocol.ReasonReleased, e.token, e.sinceMs)
		case !m.mayGoOn(g, r.topic, r.at, e):
			no = m.refuseForKey(e)
		case m.held(s.id) >= m.leasesPerSession:
			no = m.refusal(protocol.LimitExceeded, protocol.ReasonNone, 0, 0)
		case i >= len(got) || got[i].Status != protocol.OK:
			return nil, nil, fmt.Errorf("receipt %d is not granted again: %+v, %+v, %+v", i, r, e, sub.starts)
		default:
			if token == 0 {
				if err := m.newToken(got[i].Token); err != nil {
					return nil, nil, err
				}
				token = got[i].Token
			}
			e = m.found(sub, e, r)
			m.lend(e, s, token, m.fineMs+leaseMs)
			_ = m.start(g, m.keyAt(r.topic, r.at), m.nowMs, 0)
		}
		if no != nil {
			want = append(want, protocol.Reclaimed{Status: no.Status, Reason: no.Reason, Token: no.Token, AgoMs: no.AgoMs})
			means = append(means, modelReceipt{})
			continue
		}
		row := m.row(g, e)
		want = append(want, protocol.Reclaimed{
			Status: protocol.OK, Token: row.Token, Attempt: row.Attempt,
			RemainingMs: row.RemainingMs, RenewalsLeft: row.RenewalsLeft, BudgetMs: row.BudgetMs,
		})
		r.session, r.token = s.id, e.token
		means = append(means, r)
	}
	return want, means, nil
}
