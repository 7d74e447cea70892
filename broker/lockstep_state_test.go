package broker

import (
	"slices"

	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// drain has one more consumer of each group pop and ack every message. The groups drain together, because the unsettled
// and blocked messages of one can hold back the other.
func (d *lockstep) drain() {
	d.logf("everything is drained")
	var clients []*client
	for _, group := range d.groups {
		d.liftLimits(group)
		clients = append(clients, &client{group: group, consumer: "drain"})
	}
	for i := 0; i < 60 && slices.ContainsFunc(d.groups, d.hasUnfinished); i++ {
		for _, x := range clients {
			if !d.hasUnfinished(x.group) {
				continue
			}
			d.registerIfEnded(x)
			d.stepDead(x.group)
			for _, topic := range d.topics {
				for n := 1; n > 0; {
					n = d.drainSome(x, topic)
				}
			}
		}
		d.tick(drainTickMs)
	}
	for _, group := range d.groups {
		shareLimits := d.m.limits != modelNoLimits
		if d.hasUnfinished(group) && !d.awaitsTime(group) && !(shareLimits && slices.ContainsFunc(d.groups, d.awaitsTime)) {
			d.fail("messages are left in %s", group)
		}
	}
}

// drainTickMs is the time that passes after each round of pops of a drain.
const drainTickMs = 500

// awaitsTime reports whether a group has a message whose lease or wait may outlast the last pop of the drain.
func (d *lockstep) awaitsTime(group string) bool {
	g := d.m.groups[group]
	for _, sub := range g.subs {
		for _, e := range sub.entries {
			if e.state != modelFinished && (e.endMs > d.m.nowMs-drainTickMs || g.rules.BackOff == protocol.BackOffLevels) {
				return true
			}
		}
	}
	return false
}

func (d *lockstep) registerIfEnded(x *client) {
	if !d.isLive(x.session) {
		d.replaceWorker(x)
	}
}

func (d *lockstep) drainSome(x *client, topic string) int {
	had := len(d.receipts)
	d.pop(x, popRequest(x.session, topic, 256), false)
	return d.ackSince(x, had)
}

// ackSince acks the receipts of a client from an index on, and returns their number.
func (d *lockstep) ackSince(x *client, had int) int {
	req := &protocol.AckRequest{Session: x.session}
	for _, r := range d.receipts[had:] {
		if d.receiptByBytes[string(r.bytes)].session == x.session {
			req.Entries = append(req.Entries, protocol.AckEntry{Receipt: r.bytes})
		}
	}
	if len(req.Entries) == 0 {
		return 0
	}
	s, refusal := d.m.touchSession(x.session)
	a := d.request(protocol.OpAck, req)
	d.checkRefusal("ack", a, refusal)
	var got protocol.AckAnswer
	if err := got.Decode(a.body); err != nil {
		d.fail("ack: %v", err)
	}
	for i, e := range req.Entries {
		d.wantEqual("ack", got.Results[i], d.m.finish(s, d.receiptByBytes[string(e.Receipt)], ""))
	}
	d.awaitIdle()
	return len(req.Entries)
}

func (d *lockstep) hasUnfinished(group string) bool {
	for topic, sub := range d.m.groups[group].subs {
		for q, queue := range d.m.topics[topic].queues {
			for offset, message := range queue {
				at := modelPlace{uint16(q), uint64(offset)}
				if e := sub.entries[at]; e == nil && sub.isNew(at, &message) || e != nil && e.state != modelFinished {
					return true
				}
			}
		}
	}
	return false
}

// compare compares the state of the engine with that of the model.
func (d *lockstep) compare() {
	d.commit()
	for name, topic := range d.m.topics {
		slot, _ := d.e.node.State.Topics.Named(name)
		for i, q := range d.e.node.State.Topics.QueuesOf(slot) {
			d.wantEqual("the beginning of a queue", d.e.node.State.Topics.Queue(q).Begin, topic.begins[i])
		}
	}
	for name, g := range d.m.groups {
		for topic, sub := range g.subs {
			d.compareSub(name, topic, sub)
		}
		group, ok := d.e.node.State.Sessions.GroupNamed(name)
		if !ok || group.Version != g.version {
			d.fail("%s is at version %d, not %d", name, group.Version, g.version)
		}
	}
	d.compareMetrics()
	d.compareCounters()
	d.compareKeyHolds()
	d.compareBlocked()
	for id, s := range d.m.sessions {
		got, ok := d.e.node.State.Sessions.Session(id)
		if !ok || got.Ended != (s.endReason != protocol.ReasonNone) ||
			got.Ended && (protocol.Reason(got.Cause) != s.endReason || got.EndedMs != s.endedMs) {
			d.fail("session %d is %+v, not %+v", id, got, s)
		}
		if got.Ended {
			continue
		}
		d.wantEqual("leases of a session", int(d.e.node.State.Leases.Held(got.Slot)), d.m.leaseCount(id))
		for n, slot := range s.slots {
			mark := d.e.node.State.Leases.PopMarks.At(got.Slot, n)
			d.wantEqual("a pop slot", [2]uint64{mark.Sequence, mark.Token}, [2]uint64{slot.sequence, slot.token})
		}
	}
}

func (d *lockstep) compareSub(group, topic string, sub *modelSub) {
	table := d.e.node.State.Leases
	g, _ := d.e.node.State.Sessions.GroupNamed(group)
	topicSlot, _ := d.e.node.State.Topics.Named(topic)
	topicID := d.e.node.State.Topics.At(topicSlot).ID
	at, ok := table.Find(g.ID, topicID)
	if !ok || at.ID != sub.id {
		d.fail("the subscription of %s to %s is %d, not %d", group, topic, at.ID, sub.id)
	}
	leased, waiting := d.m.counts(group, topic)
	d.wantEqual("counts of a subscription", [2]uint64{at.Leased, at.Waiting}, [2]uint64{leased, waiting})
	d.wantEqual("dead letters of a subscription", int(table.At(at.Slot).Dead), len(d.m.deadPlaces(group, topic)))
	for q, queue := range d.m.topics[topic].queues {
		pos := table.Position(at.Slot, uint16(q))
		ready := map[uint64]bool{}
		table.EachReady(at.Slot, uint16(q), func(offset uint64) bool {
			ready[offset] = true
			return true
		})
		table.EachUnseen(at.Slot, uint16(q), func(offset uint64, first bool) bool {
			ready[offset] = true
			if e := sub.entries[modelPlace{uint16(q), offset}]; e == nil || !e.unseen || first != (e.counts.attempts == 0 && e.ordinal > 0) {
				d.fail("the message at %d:%d is in its place, first attempt: %t; it is %+v", q, offset, first, e)
			}
			return true
		})
		table.Keys.EachForKey(at.Slot, uint16(q), func(offset uint64) bool {
			ready[offset] = true
			return true
		})
		passed := uint64(0)
		for offset := range uint64(len(queue)) {
			e := sub.entries[modelPlace{uint16(q), offset}]
			probe := lease.Receipt{
				Topic: topicID, Group: g.ID, Sub: sub.id, Queue: uint16(q), Offset: offset, ID: queue[offset].id,
			}
			if e != nil {
				probe.Token = e.token
			}
			void := sub.voidUpTo[uint16(q)]
			d.compareMessage(at.Slot, &probe, e, ready[offset], void > 0 && probe.Token <= void)
			if e != nil && e.state == modelFinished && !e.removed && offset < pos.Next {
				passed++
			}
		}
		if pos.Settled != passed {
			d.fail("%d messages of queue %d are settled, not %d", pos.Settled, q, passed)
		}
	}
}

// compareMessage compares one message of a subscription. probe is a receipt with the model's token, and void says that
// a reset has invalidated that token.
func (d *lockstep) compareMessage(slot uint32, probe *lease.Receipt, e *modelEntry, ready, void bool) {
	table := d.e.node.State.Leases
	differ := func(what string, got, want any) {
		d.fail("the message at %d:%d, %s:\n got %+v\nwant %+v", probe.Queue, probe.Offset, what, got, want)
	}
	if e == nil {
		if table.Known(slot, probe.Queue, probe.Offset) {
			differ("new", false, true)
		}
		return
	}
	got, leased := table.Granted(slot, probe.Queue, probe.Offset)
	if leased != (e.state == modelLeased) {
		differ("leased", leased, !leased)
	}
	if is := e.state == modelRequeued && e.readyEvent > 0; ready != is {
		differ("ready", ready, is)
	}
	v := table.CheckAck(probe)
	var want lease.Verdict
	switch e.state {
	case modelLeased:
		is := lease.Granted{
			Token: e.token, Attempts: uint16(e.counts.attempts), Renewals: uint16(e.renewals), Ordinal: uint16(e.ordinal),
			Failures: uint8(e.counts.failures), Expiries: uint8(e.counts.expiries), Losses: uint8(e.counts.losses),
			EndMs: e.endMs, SinceMs: e.sinceMs, After: got.After,
		}
		if (got.Checkpoint != 0) != (len(e.checkpoint) > 0) {
			differ("its checkpoint", got.Checkpoint, string(e.checkpoint))
		}
		if got.Checkpoint = 0; got != is {
			differ("the lease", got, is)
		}
		holder, _, _ := table.Holder(probe.Sub, probe.Queue, probe.Offset)
		if s := d.e.node.State.Sessions.SessionAt(holder).ID; s != e.session {
			differ("its holder", s, e.session)
		}
		want = lease.Verdict{Status: protocol.OK, Apply: true, Token: e.token, Renewals: uint16(e.renewals), EndMs: e.endMs}
	case modelRequeued, modelDead:
		want = lease.Verdict{Status: protocol.Stale, Reason: e.endReason, Token: e.token, AtMs: e.sinceMs}
		switch e.endReason {
		case protocol.ReasonExpired:
			want = lease.Verdict{Status: protocol.OK, Apply: true, Late: true, Token: e.token, Renewals: uint16(e.renewals)}
		case protocol.ReasonSessionFenced, protocol.ReasonSessionLeft:
			want.Reason = protocol.ReasonSessionExpired // the table does not know why the session ended
		}
	case modelFinished:
		want = lease.Verdict{Status: protocol.OK, Token: e.token}
		if e.discarded {
			want = lease.Verdict{Status: protocol.AlreadySettled, Reason: protocol.ReasonSettled, Token: e.token, AtMs: e.sinceMs}
		}
	}
	if void {
		want = lease.Verdict{Status: protocol.Stale, Reason: protocol.ReasonReset}
	} else if e.cancelled {
		want = lease.Verdict{Status: protocol.AlreadySettled, Reason: protocol.ReasonSettled, Apply: true, Token: e.token, AtMs: e.sinceMs}
	}
	if v != want {
		differ("its ack", v, want)
	}
}
