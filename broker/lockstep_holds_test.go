package broker

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/pick"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/protocol"
)

// The steps in this file give the broker reasons to hold ready messages back: small limits, small records, and an index that
// is damaged or not in memory.

// chooseLimits gives half of the histories small limits on unsettled or blocked messages.
func (d *lockstep) chooseLimits() {
	limits := modelNoLimits
	switch d.rnd.IntN(10) {
	case 0, 1:
		limits.unsettled = one(d.rnd, 7, 12, 20)
	case 2:
		limits.unsettledPerQueue = one(d.rnd, 2, 3, 5)
	case 3:
		limits.blocked = one(d.rnd, 2, 5, 12)
	case 4:
		limits = modelLimits{one(d.rnd, 12, 30), one(d.rnd, 3, 6), one(d.rnd, 5, 80)}
	}
	if d.historyNumber == fairHistory {
		limits.unsettled = 7
	}
	orDefault := func(limit int) int { return limit % modelNoLimit }
	d.o.Limits.Unsettled, d.o.Limits.UnsettledQueue = orDefault(limits.unsettled), orDefault(limits.unsettledPerQueue)
	d.o.Limits.Parked, d.m.limits = orDefault(limits.blocked), limits
	d.logf("the limits are %+v", limits)
	d.e.Adjust(Adjustable{Limits: d.o.Limits})
}

// checkLimitStatus checks whether a pop that got no message was rightly told of a limit, or rightly not.
func (d *lockstep) checkLimitStatus(status protocol.Status, mayBeEmpty, mayBeRefused bool) {
	switch {
	case status == protocol.Empty && !mayBeEmpty:
		d.fail("the pop gets EMPTY although a limit holds its messages back")
	case status == protocol.LimitExceeded && !mayBeRefused:
		d.fail("the pop gets LIMIT_EXCEEDED although no limit holds a message back")
	case status == protocol.LimitExceeded:
		d.coverage["pops that a limit holds back"]++
	}
}

// exceedsUnsettledLimit reports whether an operator's request was refused by a small limit on unsettled messages. The
// model does not predict those refusals.
func (d *lockstep) exceedsUnsettledLimit(a answer) bool {
	return a.Status == protocol.LimitExceeded && d.m.limits.unsettled != modelNoLimit
}

// observe copies into the model what the documents leave to the broker: how far each cursor has read, and which keys it
// has recorded since a change of the key rules. The broker must be idle.
func (d *lockstep) observe() {
	sec := d.e.enter()
	defer sec.Unlock()
	table := sec.State.Leases
	for _, g := range d.m.groups {
		for _, sub := range g.subs {
			slot, _ := table.Subs.SlotOf(sub.id)
			sub.cursors = map[uint16]uint64{}
			for q := range uint16(len(sub.starts)) {
				sub.cursors[q] = table.Position(slot, q).Next
			}
			if g.keys.rulesChanged {
				for at, e := range sub.entries {
					e.hasKey = table.HasKey(slot, at.queue, at.offset)
				}
			}
		}
	}
}

// compareBlocked checks the number of blocked messages against the model and against its limit.
func (d *lockstep) compareBlocked() {
	if d.m.limits.blocked == modelNoLimit {
		return
	}
	blocked := d.e.node.State.Leases.Keys.Parked()
	if blocked > d.m.limits.blocked {
		d.fail("%d messages are blocked, and the limit is %d", blocked, d.m.limits.blocked)
	}
	d.wantEqual("blocked messages", blocked, d.m.blockedCount())
}

// stepBurst sends a backlog to a topic, and has one client pop until a limit stops it.
func (d *lockstep) stepBurst() {
	x, topic := one(d.rnd, d.clients...), one(d.rnd, d.topics...)
	d.registerIfEnded(x)
	for range 1 + d.rnd.IntN(3) {
		d.sendTo(topic)
	}
	had := len(d.receipts)
	for range 1 + d.rnd.IntN(2) {
		d.pop(x, popRequest(x.session, topic, one(d.rnd, 3, 20)), false)
	}
	if d.rnd.IntN(2) == 0 {
		d.ackSince(x, had)
	}
}

// fairHistory is the number of the history that begins with stepFairBursts. Its first group is fair without further key
// rules, and its limit on unsettled messages is about the size of a burst.
const fairHistory = 4

// stepFairBursts has a fair group work off one burst after another. Other steps leave a backlog, so that a fair group
// sorts anyway. Here each first pop has to find out whether the limits force it to choose.
func (d *lockstep) stepFairBursts(x *client, topic string) {
	d.registerIfEnded(x)
	for range 30 {
		for q := range int32(len(d.m.topics[topic].queues)) {
			if n := one(d.rnd, 0, 1, 1, 2, 3, 4, 4); n > 0 { // a busy key is ahead of a quiet one
				d.nextSend = &sendChoice{queue: q, keys: append(slices.Repeat([]string{"a"}, n-1), one(d.rnd, "", "b", "c"))}
				d.sendTo(topic)
			}
		}
		for d.hasUnfinished(x.group) || d.m.groups[x.group].subs[topic] == nil {
			if d.drainSome(x, topic) == 0 {
				break
			}
		}
	}
	d.nextSend = nil
}

// stepRetryAheadOfCursor has an ordered group reject its newest messages, go back, and retry them ahead of its cursor.
func (d *lockstep) stepRetryAheadOfCursor() {
	x, topic := one(d.rnd, d.clients...), one(d.rnd, d.topics...)
	if !d.m.groups[x.group].rules.Ordered || !d.isLive(x.session) {
		return
	}
	had := len(d.receipts)
	d.pop(x, popRequest(x.session, topic, 20), false)
	list, req := slices.Clone(d.receipts[had:]), protocol.ChangeInvisibleRequest{Session: x.session}
	for _, r := range list {
		req.Entries = append(req.Entries, protocol.ChangeEntry{Receipt: r.bytes, Ordinal: 1, Cause: protocol.CauseReject})
	}
	if len(list) == 0 {
		return
	}
	d.change(&req, list)
	d.reset(protocol.ResetGroupRequest{Group: x.group, Topic: topic, To: protocol.ResetToEarliest})
	d.stepDead(x.group)
	for range 3 {
		d.pop(x, popRequest(x.session, topic, 1), false)
	}
}

// stepDisturbedPop has a client pop while the index is not in memory or is damaged, or while records are small.
func (d *lockstep) stepDisturbedPop() {
	x, topic := one(d.rnd, d.clients...), one(d.rnd, d.topics...)
	if !d.isLive(x.session) || d.m.groups[x.group].subs[topic] == nil {
		return
	}
	d.awaitIdle()
	d.m.disturbance = one(d.rnd, unloadedIndex, unloadedIndex, lostIndexEntry, smallRecords, smallRecords)
	d.logf("the next pop meets %s", d.m.disturbance)
	pop := func() { d.pop(x, popRequest(x.session, topic, one(d.rnd, 1, 3, 20)), false) }
	switch d.m.disturbance {
	case unloadedIndex:
		d.unloadIndex(topic)
		pop()
		d.loadIndex()
	case lostIndexEntry:
		repair := d.damageIndex(x.group, topic)
		pop()
		repair()
	case smallRecords:
		d.m.groups[x.group].subs[topic].turnUnknown = true
		d.e.leader().LimitGrantRecords(pick.RecordSize{Runs: 1 + d.rnd.IntN(3), Skipped: 1 + d.rnd.IntN(3), Keys: 1 + d.rnd.IntN(4)})
		pop()
		d.e.leader().LimitGrantRecords(pick.RecordSize{})
	}
	d.awaitIdle()
	d.m.disturbance = ""
	d.awaitIdle()
}

// damageIndex erases the index entry of a message that is due in a group, if there is one. The broker repairs only
// entries that have left the memory once, so the caller must call repair.
func (d *lockstep) damageIndex(group, topic string) (repair func()) {
	var due []modelPlace
	for q, queue := range d.m.topics[topic].queues {
		for offset := d.m.topics[topic].begins[q]; offset < uint64(len(queue)); offset++ {
			if at := (modelPlace{uint16(q), offset}); d.m.isDue(d.m.groups[group], topic, at) {
				due = append(due, at)
			}
		}
	}
	if d.m.lostTopic = ""; len(due) == 0 {
		return func() {}
	}
	at, other := one(d.rnd, due...), consumequeue.Entry{}
	d.m.lostTopic, d.m.lostAt = topic, at
	d.logf("the index entry of %v is lost", at)
	swap := func() {
		sec := d.e.enter()
		defer sec.Unlock()
		slot, _ := sec.State.Topics.Named(topic)
		b, _ := sec.Index.Queue(sec.State.Topics.At(slot).ID, at.queue).Block(at.offset)
		b.Entries[at.offset-b.First], other = other, b.Entries[at.offset-b.First]
	}
	swap()
	return func() {
		d.e.node.Mender.Wait()
		swap()
		for _, name := range d.groups { // like the end of a repair, an update has the waiting pops retried
			d.conns[0].ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: name}, nil)
		}
	}
}

// holdName is the name under which a reason for holding a job counts as reached.
func holdName(h pick.Hold) string { return fmt.Sprint("groups with key rules that meet ", h) }

// allHoldNames returns holdName of every reason except KeyMemory, because the model has no memory budget.
func allHoldNames() (names []string) {
	for h := pick.Hold(1); h <= pick.AllHolds; h <<= 1 {
		if h != pick.KeyMemory {
			names = append(names, holdName(h))
		}
	}
	return names
}

// countHolds notes the reasons for which the current engine has held jobs. It must be called before the engine stops.
func (d *lockstep) countHolds() {
	for h, met := pick.Hold(1), d.e.leader().Inspect().KeyedHolds; h <= pick.AllHolds; h <<= 1 {
		if met&h != 0 {
			d.coverage[holdName(h)]++
		}
	}
}

// unloadIndex makes the index read the entries of some queues from their files again, as it does after a restart.
func (d *lockstep) unloadIndex(topic string) {
	if err := d.e.node.Index.Sync(); err != nil {
		d.fail("the index was not stored: %v", err)
	}
	sec := d.e.enter()
	defer sec.Unlock()
	slot, _ := sec.State.Topics.Named(topic)
	for i := range sec.State.Topics.At(slot).Queues {
		q, unload := sec.Index.Queue(sec.State.Topics.At(slot).ID, i), d.rnd.IntN(3) > 0
		for offset := q.Begin(); unload && offset < q.End(); offset += consumequeue.BlockEntries {
			if b, ok := q.Block(offset); ok {
				b.From = b.To
			}
		}
	}
}
