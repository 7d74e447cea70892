package broker

import (
	"slices"

	"github.com/leasemq/leasemq/access"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

func readRegister(l *Loop, o *op, b []byte) error {
	r, err := decoded[protocol.RegisterRequest](o, b)
	if err != nil {
		return err
	}
	l.prepareRegister(o, r)
	return r.Validate()
}

func worstOfRegister(b []byte) int { return worstSessionID + len(b)/protocol.ReceiptBytes*perReclaim }

func readHeartbeat(_ *Loop, o *op, b []byte) error {
	r, err := decoded[protocol.HeartbeatRequest](o, b)
	if err != nil {
		return err
	}
	return r.ValidateWith(o.conn.features)
}

// heartbeatCall answers a HEARTBEAT that the loop could not answer by itself: of a session that does not live, or that
// began a moment ago.
func (e *section) heartbeatCall(o *op, r *protocol.HeartbeatRequest) {
	if _, status, why := e.session(r.Session); status != protocol.OK {
		o.status, o.why = status, why
		return
	}
	a := protocol.HeartbeatAnswer{Draining: e.draining.Load(), Timestamp: r.Timestamp}
	o.body = a.Append(o.body[:0])
}

// register opens a session. The retry of a lost answer, told by its nonce, gets the session that the
// first one opened; any other registration of the consumer id fences the one before.
func (e *section) register(o *op, r *protocol.RegisterRequest) {
	g, ok := e.State.Sessions.GroupNamed(r.Group)
	switch {
	case e.draining.Load():
		o.refuse(protocol.Draining, 0, "the broker is stopping")
		return
	case !ok && !o.create:
		o.refuse(protocol.GroupNotFound, 0, "no group "+r.Group)
		return
	case !ok:
		var status protocol.Status
		if status, o.why = e.createGroup(r.Group, protocol.GroupRules{}); status != protocol.OK {
			o.status = status
			return
		}
		g, _ = e.State.Sessions.GroupNamed(r.Group)
		e.noteFirstUse(o, "group create", "", r.Group)
	}
	if r.ReclaimMs > g.Rules.MaxInvisibleMs {
		o.refuse(protocol.Invalid, uint64(g.Rules.MaxInvisibleMs), overLimit("reclaimed lease", int64(r.ReclaimMs), g.Rules.MaxInvisibleMs))
		return
	}
	old, fenced := e.State.Sessions.OfConsumer(g.ID, r.ConsumerID)
	if fenced {
		switch {
		case old.Nonce == r.Nonce:
			if live, ok := e.State.Sessions.Live(old.ID); ok {
				live.Refresh(e.lease.Fine(e.clock.Mono()))
			}
			e.reclaim(o, &old, r.ReclaimMs)
			e.answerRegister(o, &old)
			return
		case r.Previous != 0 && r.Previous != old.ID:
			o.status, o.why = protocol.SessionFenced, protocol.ErrorBody{
				Message: "another registration of the consumer id took over", Reason: protocol.ReasonSessionFenced,
			}
			return
		}
	}
	if !e.diskFor(o.worst, grantReserve) { // before anybody is fenced
		o.status, o.why = protocol.StoreFull, e.noSpace("new state", worstSmall, grantReserve)
		return
	}
	if fenced {
		if r.Previous != old.ID {
			e.noteTakeover(o, r.Group, &old)
		}
		e.endSession(old.ID, codec.EndFenced)
	}
	if e.State.Sessions.Sessions() >= e.limits.Sessions {
		o.status, o.why = protocol.LimitExceeded, atLimit("sessions", "sessions", e.limits.Sessions)
		return
	}
	s := e.startSession(g.ID, r, o.user)
	e.reclaim(o, &s, r.ReclaimMs)
	e.answerRegister(o, &s)
}

// startSession begins a session.
func (e *section) startSession(group uint32, r *protocol.RegisterRequest, user *access.User) heartbeat.Session {
	rec := codec.SessionStart{
		Session: e.State.Sessions.NextSessionID(e.State.Epoch), Group: group, Nonce: r.Nonce,
		ConsumerID: []byte(r.ConsumerID), ClientInfo: []byte(r.ClientInfo),
	}
	e.Append(&rec)
	if user != nil {
		e.Append(&codec.SessionOwner{Session: rec.Session, User: user.ID})
	}
	s, _ := e.State.Sessions.Session(rec.Session)
	e.sessRun = fit(e.sessRun, s.Slot)
	e.sessRun[s.Slot] = sessionRun{id: s.ID, gate: e.log.Appended()}
	nowMs := e.lease.Fine(e.clock.Mono())
	if live, ok := e.State.Sessions.Live(s.ID); ok {
		live.Refresh(nowMs)
	}
	g, _ := e.State.Sessions.GroupByID(group)
	e.expectStall(s.Slot, &g.Rules.GroupRules, nowMs)
	return s
}

// answerRegister tells a session. The receipts of what it has reclaimed are made outside of the section.
func (e *section) answerRegister(o *op, s *heartbeat.Session) {
	g, _ := e.State.Sessions.GroupByID(s.Group)
	a := &o.register
	a.Session, a.Generation = s.ID, s.ID
	a.HeartbeatMs, a.TimeoutMs = s.HeartbeatMs, s.TimeoutMs
	a.GroupVersion = g.Version
	a.InvisibleMs, a.MaxInvisibleMs = g.Rules.InvisibleMs, g.Rules.MaxInvisibleMs
	if a.MaxInFlight = 0; o.conn.features&protocol.FeatureInFlight != 0 {
		a.MaxInFlight = g.Rules.MaxInFlight
	}
	if a.ByKey = protocol.KeysNotTold; o.conn.features&protocol.FeatureByKey != 0 {
		if a.ByKey = protocol.KeysUnused; e.State.Leases.HasKeyRules(s.Group) {
			a.ByKey = protocol.KeysUsed
			e.sessRun[s.Slot].byKey = true
		}
	}
	o.session = s.ID
}

// endSession ends a live session: one record that releases everything it holds. Whoever waits for what
// it held is served before the section is left.
func (e *section) endSession(id uint64, cause codec.EndCause) {
	s, ok := e.State.Sessions.Session(id)
	if !ok || s.Ended {
		return
	}
	g, _ := e.State.Sessions.GroupByID(s.Group)
	silentMs := int64(0)
	if live, ok := e.State.Sessions.Live(id); ok {
		silentMs = max(e.lease.Fine(e.clock.Mono())-live.LastSeen(), 0)
	}
	rec := &e.scratch.end
	*rec = codec.SessionEnd{Session: id, Cause: cause, Releases: rec.Releases[:0]}
	nowMs := e.lease.Now()
	e.State.Leases.HeldBy(s.Slot, func(sub uint32, q uint16, offset, token uint64, losses, failures uint8) {
		at := nowMs
		if cause != codec.EndLeft && losses > 0 { // after the first loss at once, then as failures
			at += lease.FailureBackOffMs(&g.Rules.GroupRules, int(losses), e.rnd)
		}
		if cause != codec.EndLeft {
			lost := codec.Attempted{Sub: sub, Queue: q, Offset: offset, Token: token}
			if e.tooOften(g.ID, &lost, int(losses)+1, g.Rules.Limits.SessionLosses) {
				at = codec.DeadAtMs
			}
			e.attemptEnds(endedAttempt{codec.AttemptLost, id, "", 0, lost})
		}
		rec.Releases = append(rec.Releases, codec.ReleaseEntry{Sub: sub, Queue: q, Offset: offset, Token: token, AtMs: at})
	})
	shares, queues := slices.Clone(e.State.Assigned.OfSession(id)), e.State.Assigned.Owned(id)
	e.Append(rec)
	e.writeAttempts()
	e.done += sessionWeight + len(rec.Releases) + len(e.sessRun[s.Slot].waiters) + len(shares)
	_, status, why := e.session(id)
	e.refuseWaiters(e.sessRun[s.Slot].waiters, status, why)
	for _, n := range shares {
		if cause == codec.EndExpired {
			e.silent.shareLater(n)
		} else {
			e.unevenShare(n)
		}
	}
	for i := range rec.Releases {
		slot, _ := e.State.Leases.SlotOf(rec.Releases[i].Sub)
		if cause == codec.EndExpired {
			e.subRun[slot].noteLoss(nowMs, int64(s.TimeoutMs))
		}
		e.markActive(slot, rec.Releases[i].Queue)
	}
	e.logEnd(&s, cause, silentMs, len(rec.Releases), queues)
	e.stats.sessionsEnded.Add(1)
	e.stats.endedBy[cause].Add(1)
	if cause == codec.EndExpired {
		e.measures.of(s.Group).sessionsExpired++
	}
	e.unmarkStalled(s.Slot, s.Group)
	e.stalls.wheel.Cancel(s.Slot)
	e.sessRun[s.Slot].id = 0
	for _, l := range e.loops {
		l.put(inboxItem{ended: id, reason: endReason(cause), gate: e.log.Appended()})
		e.wakeSoon(l)
	}
}

// unregister ends a session in order.
func (e *section) unregister(o *op, r *protocol.UnregisterRequest) {
	_, status, why := e.session(r.Session)
	if status != protocol.OK {
		if why.Reason == protocol.ReasonSessionLeft {
			return // the repetition of one that was done
		}
		o.status, o.why = status, why
		return
	}
	e.endSession(r.Session, codec.EndLeft)
}

// connClosed has sessions end with their connection, when nobody speaks for them within their close grace. One that the
// broker has closed itself ends nothing.
func (e *Engine) connClosed(c *connState) {
	if c.peer.ClosedByBroker() || e.draining.Load() {
		e.sessions.Forget(&c.beats)
		return
	}
	for e.sessions.Bound(&c.beats) {
		e.closeSlice(c)
	}
}

func (e *Engine) closeSlice(c *connState) {
	sec := e.enter()
	defer sec.leave()
	sec.State.Sessions.Closed(&c.beats, e.lease.Fine(e.clock.Mono()), expireSlice)
}
