package leader

import (
	"slices"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// sessions opens and ends sessions.
type sessions struct {
	*Leader
	bySlot    []sessionState
	silent    silentSessions
	ownerless []uint64 // sessions of deleted users that have yet to be ended
	ends      endLog
	progress  *progressNotes
	endRecord codec.SessionEnd // reused, to avoid allocations

	interrupted *simplelru.LRU[interruptedJob, interruptions] // see leaving.go
}

type sessionState struct {
	id    uint64 // 0 if the slot is free
	gate  uint64 // end of the SESSION_START record
	acked uint64 // messages acked since the broker started
	// keyUse is what the session was last told about its group's key rules, and toldOn is the connection.
	keyUse protocol.KeyUse
	toldOn *Conn
}

// fenceSession ends a session as a newer registration of its consumer id would.
func (ss *sessions) fenceSession(o *request.Request, r *protocol.FenceSessionRequest) {
	group, ok := ss.GroupOrAll(o, r.Group)
	if !ok {
		return
	}
	s, status, why := ss.Session(r.Session)
	if known := status == protocol.OK || why.Reason != protocol.ReasonNone; known && group != 0 && s.Group != group {
		o.Refuse(protocol.SessionNotFound, 0,
			"the session does not belong to the group "+r.Group+" but to "+ss.State.Sessions.GroupName(s.Group))
		return
	}
	if status != protocol.OK {
		o.Status, o.Why = status, why
		return
	}
	a := protocol.FenceSessionAnswer{Leases: ss.State.Leases.Held(s.Slot), Group: ss.State.Sessions.GroupName(s.Group)}
	a.ConsumerID, _ = ss.State.Sessions.Names(s.Slot)
	ss.keys.BeginForFenced(&s)
	ss.endSession(s.ID, codec.EndFenced)
	o.Reply(&a)
}

func (ss *sessions) readRegister(o *Request, b []byte) error {
	r, err := request.Decode[protocol.RegisterRequest](&o.Request, b)
	if err != nil {
		return err
	}
	if r.Provisional && o.Version < 3 {
		return request.Refusal(protocol.Invalid, 0, "a provisional registration needs version 3 of the protocol")
	}
	for _, receipt := range r.Receipts {
		o.addTicket(&ss.Key, receipt)
	}
	return r.Validate()
}

func registerLogBytes(b []byte) int {
	return maxSessionEndBytes + len(b)/protocol.ReceiptBytes*reclaimBytes
}

// heartbeat answers a HEARTBEAT that the front could not answer without the lock, because the session has ended or has
// only just begun.
func (ss *sessions) heartbeat(o *request.Request, r *protocol.HeartbeatRequest) {
	if _, ok := ss.LiveSession(o, r.Session); ok {
		hasStandby := o.Features&protocol.FeatureStandbys != 0 && ss.HasStandby(ss.Clock.Mono())
		o.Reply(&protocol.HeartbeatAnswer{Draining: ss.Stopping(), Timestamp: r.Timestamp, HasStandby: hasStandby})
	}
}

// register opens a session. A retry, which has the same nonce, gets the session that the first request opened. Any
// other registration of the consumer id fences the previous session.
func (ss *sessions) register(o *Request) {
	r := o.Args.(*protocol.RegisterRequest)
	g, ok := ss.State.Sessions.GroupNamed(r.Group)
	switch {
	case ss.Stopping():
		o.Refused(node.ErrStopping)
		return
	case !ok && !o.Create:
		o.Refused(o.NotCreated(protocol.NamesOfGroups, r.Group))
		return
	case !ok:
		if o.Refused(ss.groups.Create(r.Group, protocol.GroupRules{}, 0, 0)) {
			return
		}
		g, _ = ss.State.Sessions.GroupNamed(r.Group)
		if r.Provisional {
			ss.groups.MakeProvisional(g.ID)
		}
		ss.noteFirstUse(&o.Request, "group create", "", r.Group)
	}
	if r.ReclaimMs > g.Rules.MaxInvisibleMs {
		o.Refused(overLimit("reclaimed lease", int64(r.ReclaimMs), g.Rules.MaxInvisibleMs))
		return
	}
	old, fenced := ss.State.Sessions.OfConsumer(g.ID, r.ConsumerID)
	if fenced {
		switch {
		case ss.belongsToAnother(old.ID, o.User):
			o.RefuseBecause(protocol.NotAllowed, protocol.ReasonNotGrantable,
				"the consumer id "+r.ConsumerID+" is in use by a session of another user: "+
					"choose another id, or end that session first")
			return
		case old.Nonce == r.Nonce:
			if live, ok := ss.State.Sessions.Live(old.ID); ok {
				live.Refresh(ss.NowMs())
			}
			ss.leases.reclaim(o, &old, r.ReclaimMs)
			ss.describeSession(o, &old)
			return
		case r.Previous != 0 && r.Previous != old.ID:
			o.Status, o.Why = protocol.SessionFenced, protocol.ErrorBody{
				Message: "another registration of the consumer id took over", Reason: protocol.ReasonSessionFenced,
			}
			return
		}
	}
	// All refusals come before the previous session is fenced.
	if n := ss.State.Sessions.Sessions(); n > ss.Limits.Sessions || n == ss.Limits.Sessions && !fenced {
		o.Refused(node.AtLimit("sessions", "sessions", ss.Limits.Sessions))
		return
	}
	if o.Refused(ss.Tx.Admit(node.NewState(o.Reserved))) {
		return
	}
	if fenced {
		cause := codec.EndFenced
		if r.Previous != old.ID {
			ss.noteTakeover(&o.Request, r.Group, &old)
			if ss.front.IsConnected(old.ID) {
				ss.keys.BeginForFenced(&old)
			} else if live, ok := ss.State.Sessions.Live(old.ID); ok { // this is the restart of a process that has ended
				cause = causeOfEnd(live, cause)
			}
		}
		ss.endSession(old.ID, cause)
	}
	if !r.Provisional {
		ss.groups.MakeOrdinary(g.ID)
	}
	s := ss.startSession(g.ID, r, o.User)
	ss.leases.reclaim(o, &s, r.ReclaimMs)
	ss.describeSession(o, &s)
}

// belongsToAnother reports whether a live session was registered by an existing user other than u.
func (ss *sessions) belongsToAnother(session uint64, u *access.User) bool {
	live, ok := ss.State.Sessions.Live(session)
	if !ok || u == nil || live.Owner() == u.ID {
		return false
	}
	_, exists := ss.State.Users.Rules().WithID(live.Owner())
	return exists
}

func (ss *sessions) startSession(group uint32, r *protocol.RegisterRequest, user *access.User) heartbeat.Session {
	rec := codec.SessionStart{
		Session: ss.State.Sessions.NextSessionID(ss.State.Epoch), Group: group, Nonce: r.Nonce,
		ConsumerID: []byte(r.ConsumerID), ClientInfo: []byte(r.ClientInfo),
	}
	ss.Tx.Append(&rec)
	if user != nil {
		ss.Tx.Append(&codec.SessionOwner{Session: rec.Session, User: user.ID})
	}
	s, _ := ss.State.Sessions.Session(rec.Session)
	nowMs := ss.NowMs()
	if live, ok := ss.State.Sessions.Live(s.ID); ok {
		live.Refresh(nowMs)
	}
	ss.add(&s, ss.Log.Appended(), nowMs)
	return s
}

// add begins to track a live session. Each subject forgets what it knew of the previous session in the slot.
func (ss *sessions) add(s *heartbeat.Session, gate uint64, nowMs int64) {
	resetSlot(&ss.bySlot, s.Slot, sessionState{id: s.ID, gate: gate})
	ss.subs.sessionStarted(s.Slot)
	ss.pops.sessionStarted(s.Slot)
	ss.waiting.AddSession(s.Slot)
	ss.stalls.SessionStarted(s, nowMs)
}

// countAcked counts n messages that the session in a slot has finished.
func (ss *sessions) countAcked(slot uint32, n uint64) { ss.bySlot[slot].acked += n }

// keyUseOf describes the key rules of a group for a connection with the given features.
func (ss *sessions) keyUseOf(group uint32, features uint64) protocol.KeyUse {
	switch {
	case !ss.State.Leases.Keys.HasKeyRules(group):
		return protocol.KeysUnused
	case features&protocol.FeatureUnratedKeys == 0 || ss.State.Leases.Keys.HasRates(group):
		return protocol.KeysUsed
	case ss.State.Leases.Keys.IsFair(group), ss.State.Leases.Keys.ForbidsPrefetch(group):
		// Such a group has to know which jobs are prefetched; see package prefetch.
		return protocol.KeysUsed
	}
	return protocol.KeysUnrated
}

// announceKeyRules informs the session of a pop if its group's key rules have changed. It repeats that on a new
// connection, because a push can be lost with the old one.
func (ss *sessions) announceKeyRules(w *Pop) {
	s, use := &ss.bySlot[w.sessSlot], ss.keyUseOf(w.group, w.conn.Features)
	if use != protocol.KeysUnused && (use != s.keyUse || w.conn != s.toldOn) {
		s.keyUse, s.toldOn = use, w.conn
		ss.notify(s.id, protocol.OpGroupByKey, &protocol.GroupByKey{Session: s.id, Unrated: use == protocol.KeysUnrated})
	}
}

// describeSession fills in the answer to a REGISTER. answerRegister signs the reclaimed receipts later.
func (ss *sessions) describeSession(o *Request, s *heartbeat.Session) {
	g, _ := ss.State.Sessions.GroupByID(s.Group)
	a := &o.registered
	a.Session, a.Generation = s.ID, s.ID
	a.HeartbeatMs, a.TimeoutMs = s.HeartbeatMs, s.TimeoutMs
	a.GroupVersion = g.Version
	a.InvisibleMs, a.MaxInvisibleMs = g.Rules.InvisibleMs, g.Rules.MaxInvisibleMs
	if a.MaxInFlight = 0; o.Features&protocol.FeatureInFlight != 0 {
		a.MaxInFlight = g.Rules.MaxInFlight
	}
	if a.ByKey = protocol.KeysNotTold; o.Features&protocol.FeatureByKey != 0 {
		a.ByKey = ss.keyUseOf(s.Group, o.Features)
		ss.bySlot[s.Slot].keyUse, ss.bySlot[s.Slot].toldOn = a.ByKey, o.Conn
	}
	o.Session = s.ID
}

// endSession ends a live session with one record that releases all its leases. Serve must follow.
func (ss *sessions) endSession(id uint64, cause codec.EndCause) {
	s, ok := ss.State.Sessions.Session(id)
	if !ok || s.Ended {
		return
	}
	g, _ := ss.State.Sessions.GroupByID(s.Group)
	ss.unsent.sessionEnding(id)
	held, silentMs, word := ss.State.Leases.Held(s.Slot), int64(0), endWords[cause]
	if live, ok := ss.State.Sessions.Live(id); ok {
		silentMs = live.SilentMs(ss.NowMs())
		switch diedMs, died := live.Died(); {
		case cause == codec.EndLeft && live.IsLeaving() && held > 0:
			word = stoppedWord
		case cause != codec.EndLeft && died:
			word = diedWord
			ss.releaseInherited(live, diedMs)
			ss.Stats.SessionsDied.Add(1)
		}
		ss.interruptHeld(&s, live, cause)
	}
	ss.keys.SessionEnding(&s, cause)
	rec := &ss.endRecord
	*rec = codec.SessionEnd{Session: id, Cause: cause, Releases: rec.Releases[:0]}
	nowMs := ss.Lease.Now()
	ss.State.Leases.HeldBy(s.Slot, func(sub uint32, q uint16, offset, token uint64, losses, failures uint8) {
		at := nowMs
		if cause != codec.EndLeft && losses > 0 { // the first loss is retried at once; later ones back off
			at += lease.FailureBackOffMs(&g.Rules.GroupRules, int(losses), ss.rnd)
		}
		lost := codec.Attempted{Sub: sub, Queue: q, Offset: offset, Token: token}
		at = ss.readyMs(lost, at)
		if cause != codec.EndLeft && ss.leases.loseAttempt(&s, lost, losses) {
			at = codec.DeadAtMs
		}
		rec.Releases = append(rec.Releases, codec.ReleaseEntry{
			Sub: sub, Queue: q, Offset: offset, Token: token, AtMs: at,
		})
	})
	shares, queues := slices.Clone(ss.State.Assigned.OfSession(id)), ss.State.Assigned.Owned(id)
	ss.Tx.Append(rec)
	ss.dead.WriteAttempts()
	ss.EntriesHandled += sessionWeight + len(rec.Releases) + len(ss.waiting.OfSession(s.Slot)) + len(shares)
	_, status, why := ss.Session(id)
	ss.pops.refuse(ss.waiting.OfSession(s.Slot), status, why)
	for _, n := range shares {
		if cause == codec.EndExpired {
			ss.silent.shareLater(n)
		} else {
			ss.shares.MarkUneven(n)
		}
	}
	for i := range rec.Releases {
		slot, _ := ss.State.Leases.Subs.SlotOf(rec.Releases[i].Sub)
		if cause == codec.EndExpired {
			ss.waiting.NoteLoss(slot, nowMs, int64(s.TimeoutMs))
		}
		ss.subs.markActive(slot, rec.Releases[i].Queue)
	}
	ss.logEnd(&s, word, silentMs, int(held), queues)
	ss.Stats.SessionsEnded.Add(1)
	ss.Stats.EndedBy[cause].Add(1)
	if cause == codec.EndExpired {
		ss.Measures.Of(s.Group).SessionsExpired++
	}
	ss.stalls.SessionEnded(&s)
	ss.Tasks.SessionEnded(id, nowMs)
	ss.declarations.SessionEnded(&s, nowMs)
	ss.bySlot[s.Slot].id, ss.bySlot[s.Slot].toldOn = 0, nil
	ss.front.SessionEnded(id, endReason(cause))
}

// unregister ends a session gracefully.
func (ss *sessions) unregister(o *request.Request, r *protocol.UnregisterRequest) {
	_, status, why := ss.Session(r.Session)
	if status != protocol.OK {
		if why.Reason == protocol.ReasonSessionLeft {
			return // a retry of a request that succeeded
		}
		o.Status, o.Why = status, why
		return
	}
	ss.endSession(r.Session, codec.EndLeft)
}

// endSessionsOf has Serve end the sessions of a deleted user. Deleting the last user turns log-ins off, so that user's
// sessions continue.
func (ss *sessions) endSessionsOf(user uint32) {
	// After LOGIN_REQUIRED a client would keep trying to log in, and its pop would not return.
	why := protocol.ErrorBody{Message: "the session's user was deleted", Reason: protocol.ReasonSessionFenced}
	for from, more := uint32(0), ss.State.Users.Rules().Len() > 0; more; {
		from, more = ss.State.Sessions.EachLive(from, expireSlice, func(live *heartbeat.Live) {
			if live.Owner() == user {
				ss.ownerless = append(ss.ownerless, live.ID)
				ss.pops.refuse(ss.waiting.OfSession(live.Slot), protocol.SessionFenced, why)
			}
		})
	}
}

// endOwnerlessSessions ends as many sessions of deleted users as fit in one hold of the lock, and reports whether more
// remain. Sessions that a crash leaves behind expire, because no client can send their heartbeats.
func (ss *sessions) endOwnerlessSessions() (more bool) {
	full := ss.EntriesHandled + node.EntriesPerHold
	for ; len(ss.ownerless) > 0 && ss.EntriesHandled < full; ss.ownerless = ss.ownerless[1:] {
		fence := func(*journal.Tx) {
			if s, known := ss.State.Sessions.Session(ss.ownerless[0]); known && !s.Ended {
				ss.keys.BeginForFenced(&s) // its handlers run until the worker learns of the deletion
				ss.endSession(s.ID, codec.EndFenced)
			}
		}
		if !ss.TryWrite(journal.Need{Bytes: maxSessionEndBytes}, fence) {
			return false // a later hold continues when the log's buffer has room
		}
	}
	return len(ss.ownerless) > 0
}

// endReason converts the cause of a session's end to its wire value.
func endReason(c codec.EndCause) protocol.Reason { return protocol.Reason(c) }
