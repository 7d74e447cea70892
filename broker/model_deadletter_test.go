package broker

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// This file models dead letters, cancellations and checkpoints. A message becomes dead when its holder rejects it, or
// when its failures, expiries or session losses reach a limit that its group has set.

// reachesLimit reports whether a count has reached a limit. A limit of 0 is not in force.
func reachesLimit(count int, limit uint8) bool { return limit > 0 && count >= int(limit) }

// makeDead ends the lease e, and makes its message a dead letter unless it was cancelled.
func (m *model) makeDead(e *modelEntry, why protocol.Reason) {
	if e.cancelled {
		m.discard(e)
		return
	}
	e.state, e.endReason, e.endMs, e.sinceMs, e.readyEvent = modelDead, why, 0, m.nowMs, 0
	rules := &m.groups[m.sessions[e.session].group].rules
	e.hasKey = e.hasKey && rules.Ordered && rules.OnDead == protocol.OnDeadHold
	e.workerLost = false
}

// retryDead returns a dead letter to its place in the queue, with no attempts.
func (m *model) retryDead(e *modelEntry) {
	e.counts, e.ordinal, e.lastChange, e.renewals = modelCounts{}, 0, modelNewEnd, 0
	m.requeue(e, protocol.ReasonReleased, m.nowMs)
	e.unseen, e.retried, e.wasDead = true, true, true
}

// discard finishes a message without an ack.
func (m *model) discard(e *modelEntry) {
	e.state, e.sinceMs, e.readyEvent, e.remembered, e.discarded, e.cancelled = modelFinished, m.nowMs, 0, true, true, false
}

// deadPlaces returns the dead letters of a subscription, sorted by queue and offset.
func (m *model) deadPlaces(group, topic string) (places []modelPlace) {
	if sub := m.groups[group].subs[topic]; sub != nil {
		for at, e := range sub.entries {
			if e.state == modelDead {
				places = append(places, at)
			}
		}
	}
	slices.SortFunc(places, func(a, b modelPlace) int {
		return slices.Compare([]uint64{uint64(a.queue), a.offset}, []uint64{uint64(b.queue), b.offset})
	})
	return places
}

// listDead compares all pages of a LIST_DEAD with the model, and returns their rows.
func (d *lockstep) listDead(group, topic string) []protocol.DeadLetter {
	places := d.m.deadPlaces(group, topic)
	req := protocol.ListDeadRequest{Group: group, Topic: topic, Max: uint16(one(d.rnd, 1, 3, 1000))}
	var rows []protocol.DeadLetter
	for more := true; more; {
		a := d.request(protocol.OpListDead, &req)
		var got protocol.ListDeadAnswer
		if a.Status != protocol.OK {
			d.fail("LIST_DEAD: %s", a.Status)
		}
		if err := got.Decode(a.body); err != nil {
			d.fail("LIST_DEAD: %v", err)
		}
		d.wantEqual("the number of dead letters", got.Dead, uint64(len(places)))
		rows = append(rows, got.Rows...)
		more, req.From = got.More, got.Next
	}
	var reported, want []string
	for i := range rows {
		x := &rows[i]
		reported = append(reported, fmt.Sprint(modelPlace{x.Queue, x.Offset}, x.Token, x.Attempts, x.Failures, x.Expiries, x.SessionLosses, x.End, x.MessageID))
	}
	for _, at := range places {
		e := d.m.groups[group].subs[topic].entries[at]
		end := protocol.AttemptLost
		switch {
		case e.endReason == protocol.ReasonExpired && !e.workerLost:
			end = protocol.AttemptExpired
		case e.endReason == protocol.ReasonReleased && e.revoked:
			end = protocol.AttemptTaken
		case e.endReason == protocol.ReasonReleased && e.lastChange == modelReject:
			end = protocol.AttemptRejected
		case e.endReason == protocol.ReasonReleased:
			end = protocol.AttemptFailed
		}
		want = append(want, fmt.Sprint(at, e.token, e.counts.attempts, e.counts.failures, e.counts.expiries, e.counts.losses, end,
			[16]byte(d.m.topics[topic].queues[at.queue][at.offset].id)))
	}
	d.wantEqual("dead letters", reported, want)
	return rows
}

// stepDead retries or drops some dead letters of a group, and sometimes repeats the request.
func (d *lockstep) stepDead(group string) {
	for _, topic := range d.topics {
		if d.m.groups[group].subs[topic] == nil {
			continue
		}
		rows := d.listDead(group, topic)
		if len(rows) == 0 {
			continue
		}
		code := one(d.rnd, protocol.OpRetryDead, protocol.OpRetryDead, protocol.OpDropDead)
		req := protocol.DeadRequest{Group: group, Topic: topic}
		for i := range rows {
			if d.rnd.IntN(3) > 0 {
				req.Entries = append(req.Entries, protocol.DeadRef{Queue: rows[i].Queue, Offset: rows[i].Offset, Token: rows[i].Token})
			}
		}
		d.changeDead(code, &req)
		if d.rnd.IntN(4) == 0 { // as if the answer was lost
			d.changeDead(code, &req)
		}
		d.awaitIdle()
	}
}

func (d *lockstep) changeDead(code protocol.Opcode, req *protocol.DeadRequest) {
	if len(req.Entries) == 0 {
		return
	}
	d.logf("%s of %d messages of %s in %s", code, len(req.Entries), req.Group, req.Topic)
	d.coverage[code.String()]++
	var want []protocol.Status
	d.m.event++
	for _, x := range req.Entries {
		e := d.m.groups[req.Group].subs[req.Topic].entries[modelPlace{x.Queue, x.Offset}]
		switch {
		case e.state != modelDead || e.token != x.Token:
			want = append(want, protocol.NotDead)
			continue
		case code == protocol.OpRetryDead:
			d.m.retryDead(e)
		default:
			d.m.discard(e)
			e.dropped = true
		}
		want = append(want, protocol.OK)
	}
	a := d.request(code, req)
	var got protocol.DeadAnswer
	if a.Status != protocol.OK {
		d.fail("%s: %s", code, a.Status)
	}
	if err := got.Decode(a.body); err != nil {
		d.fail("%s: %v", code, err)
	}
	d.wantEqual(code.String(), got.Results, want)
}

// stepCancel cancels a message in one group or in all.
func (d *lockstep) stepCancel() {
	topic := one(d.rnd, d.topics...)
	queues := d.m.topics[topic].queues
	q := d.rnd.IntN(len(queues))
	begin := int(d.m.topics[topic].begins[q])
	if len(queues[q]) == begin {
		return
	}
	at := modelPlace{uint16(q), uint64(begin + d.rnd.IntN(len(queues[q])-begin))}
	req := protocol.CancelRequest{MessageID: queues[q][at.offset].id, Group: one(d.rnd, "", d.groups[0], d.groups[1])}
	d.logf("%s%v is cancelled in %q", topic, at, req.Group)
	d.coverage["cancels"]++
	a := d.request(protocol.OpCancel, &req)
	var got protocol.CancelAnswer
	if a.Status != protocol.OK {
		d.fail("CANCEL: %s", a.Status)
	}
	if err := got.Decode(a.body); err != nil {
		d.fail("CANCEL: %v", err)
	}
	reported := map[string]protocol.CancelledIn{}
	for _, x := range got.Groups {
		reported[x.Group] = x
	}
	want := map[string]protocol.CancelledIn{}
	d.m.event++
	for _, group := range d.groups {
		sub := d.m.groups[group].subs[topic]
		if sub == nil || req.Group != "" && req.Group != group {
			continue
		}
		e := sub.entries[at]
		x := protocol.CancelledIn{Group: group, Was: protocol.GroupWaiting, Cancelled: true}
		switch {
		case e == nil && sub.skipped[at] && sub.accepts(&queues[q][at.offset]): // CANCEL judges by the current filter
			x.Was, x.Cancelled = protocol.GroupSettled, false
		case e == nil && !sub.isNew(at, &queues[q][at.offset]):
			x.Was, x.Cancelled = protocol.GroupSkipped, false
		case e == nil:
			e = &modelEntry{}
			sub.entries[at] = e
		case e.state == modelLeased && e.cancelled:
			x.Was, x.Cancelled = protocol.GroupDropped, false
		case e.state == modelLeased && d.m.countsAgainstKey(d.m.groups[group], topic, at):
			x.Was = protocol.GroupRunning
			e.cancelled = true
			want[group] = x
			continue
		case e.state == modelLeased:
			x.Was = protocol.GroupRunning
		case e.state == modelDead:
			x.Was = protocol.GroupDead
		case e.state == modelFinished && e.discarded:
			x.Was, x.Cancelled = protocol.GroupDropped, false
		case e.state == modelFinished:
			x.Was, x.Cancelled = reported[group].Was, false // SETTLED, or SKIPPED if the filter has changed
		}
		if x.Cancelled {
			d.m.discard(e)
		}
		want[group] = x
	}
	d.wantEqual("CANCEL", reported, want)
	d.awaitIdle()
}

// checkpoint stores data with the message of the receipt r.
func (m *model) checkpoint(s *modelSession, r modelReceipt, data []byte) protocol.SettleResult {
	sub, e, refusal := m.checkReceipt(s, r)
	switch {
	case refusal != nil:
		return *refusal
	case e != nil && e.cancelled && r.token == e.token:
		return m.endCancelled(e, false)
	case e != nil && e.state == modelFinished:
		return protocol.SettleResult{Status: protocol.AlreadySettled, Reason: protocol.ReasonSettled, Token: r.token}
	case e == nil: // a crash has lost the grant, and the message stays ready
		m.event++
		e = m.ensureEntry(sub, e, r)
		m.requeue(e, protocol.ReasonReleased, m.nowMs)
		e.unseen, e.sinceMs = true, 0
		fallthrough
	case r.token > e.token:
		e.retried = e.retried || e.hasNoAttempt() && len(data) > 0 // the topic's limits keep it like a retried dead letter
	case e.state != modelLeased:
		return m.refuseEnded(e)
	}
	e.checkpoint, e.savedEpoch = data, m.epoch
	return protocol.SettleResult{Status: protocol.OK, Token: r.token}
}

func (d *lockstep) stepCheckpoint() {
	session, list := d.randomReceipts()
	if list == nil {
		return
	}
	d.serial++
	req := protocol.CheckpointRequest{Session: session, Receipt: d.maybeCorrupt(list[0].bytes), Data: fmt.Append(nil, one(d.rnd, "", "page "), d.serial)}
	if d.rnd.IntN(8) == 0 {
		req.Data = nil
	}
	d.checkpoint(&req)
}

func (d *lockstep) checkpoint(req *protocol.CheckpointRequest) {
	s, refusal := d.m.touchSession(req.Session)
	d.logf("session %x keeps %q", req.Session, req.Data)
	a := d.request(protocol.OpCheckpoint, req)
	if d.checkRefusal("checkpoint", a, refusal) {
		return
	}
	var got protocol.AckAnswer
	if err := got.Decode(a.body); err != nil {
		d.fail("checkpoint: %v", err)
	}
	r := d.receiptByBytes[string(req.Receipt)]
	d.checkEntryResult("checkpoint", 0, got.Results[0], d.m.checkpoint(s, r, req.Data), d.m.isLostToken(r.token))
	d.awaitIdle()
}
