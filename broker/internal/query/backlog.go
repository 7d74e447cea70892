package query

import (
	"slices"
	"sort"

	"github.com/leasemq/leasemq/broker/internal/holdup"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// BacklogSlice is about how many cursors one page of LIST_BACKLOG covers; a subscription is never split. Each page
// takes one hold of the lock, so that a million cursors do not block other requests.
const BacklogSlice = 4096

// listBacklog answers with a page of the groups' backlogs. From holds a topic slot in its upper half and a subscription
// id in its lower half. The pages of one group follow its subscriptions, and need no slot.
func (qs *Queries) listBacklog(o *request.Request, r *protocol.ListBacklogRequest) {
	slot, end, sub := max(uint32(r.From>>32), 1), qs.State.Topics.End(), uint32(r.From)
	if r.Topic != "" {
		named, ok := qs.Topic(o, r.Topic)
		if !ok {
			return
		}
		slot, end = named, named+1
	}
	group, ok := qs.GroupOrAll(o, r.Group)
	if !ok {
		return
	}
	page := backlogPage{qs: qs, user: o.User, features: o.Features, left: BacklogSlice}
	switch {
	case group == 0:
		page.answer.Next = page.addTopics(slot, end, sub)
	case r.Topic == "":
		page.answer.Next = uint64(page.addSubs(qs.State.Leases.Subs.OfGroup(group), sub))
	default:
		if x, ok := qs.State.Leases.Find(group, qs.State.Topics.At(slot).ID); ok {
			page.addSub(x.Slot)
		}
	}
	o.Lookup(&qs.FindWorkers, func() (protocol.Body, error) {
		qs.findOldest(&page)
		return &page.answer, nil
	})
}

// endFor returns where a queue ends for a subscription at pos. New messages are no backlog of a group that has
// unsubscribed, although its cursor follows them only from time to time.
func (qs *Queries) endFor(subSlot, queueSlot uint32, pos *lease.Position) uint64 {
	if qs.IsUnsubscribed(subSlot) {
		return pos.Next + uint64(pos.Ahead)
	}
	return qs.State.Topics.Queue(queueSlot).Next
}

// firstWaiting calls give for each message of a queue that may be its oldest ready one. If the message has a copy, its
// Entry is that of the copy.
func (qs *Queries) firstWaiting(sub lease.Sub, q uint16, pos *lease.Position, end uint64, give func(m *node.WaitingMessage, copied bool)) {
	leases := qs.State.Leases
	add := func(offset uint64) {
		m := node.WaitingMessage{MessageName: state.MessageName{Topic: sub.Topic, Queue: q, Offset: offset}}
		var copied bool
		m.Entry, copied = qs.State.Topics.CopyAt(qs.State.Topics.SlotOfQueue(sub.Topic, q), offset)
		give(&m, copied)
	}
	leases.EachReady(sub.Slot, q, func(offset uint64) bool { add(offset); return false })
	leases.EachUnseen(sub.Slot, q, func(offset uint64, _ bool) bool { add(offset); return false })
	leases.EachAsideTag(sub.Slot, q, func(_, offset uint64) { add(offset) })
	if pos.OpenKeys > 0 {
		if offset, ok := leases.Keys.FirstOfOpen(sub.Slot, q); ok {
			add(offset)
		}
	}
	if pos.OpenKeys > 0 && leases.Keys.IsFair(sub.Group) { // its first key is the least busy one
		if offset, ok := leases.Keys.OldestOfOpen(sub.Slot, q); ok {
			add(offset)
		}
	}
	for offset := pos.Next; offset < min(end, pos.Next+backlogAhead); offset++ {
		if pos.Ahead == 0 || !leases.Known(sub.Slot, q, offset) {
			add(offset)
			break
		}
	}
}

// backlogAhead is how far firstWaiting looks past the cursor for a message that was not delivered out of order.
const backlogAhead = 64

// findOldest adds the age of the oldest ready message to each row. It reads the log and runs without the lock.
func (qs *Queries) findOldest(page *backlogPage) {
	nowMs := qs.DelayNowMs()
	for i := range page.first {
		m := &page.first[i]
		if ms, ok := qs.ReadVisibleMsBriefly(*m); ok {
			row := &page.answer.Rows[m.Row]
			row.OldestMs = max(row.OldestMs, uint64(max(nowMs-ms, 1)))
		}
	}
}

// backlogPage builds one answer to LIST_BACKLOG.
type backlogPage struct {
	qs       *Queries
	user     *access.User
	features uint64 // of the client
	left     int    // how many more cursors fit; a topic counts as one
	answer   protocol.ListBacklogAnswer
	first    []node.WaitingMessage

	queues []holdup.Queue // of the latest row
}

// addTopics adds the rows of the topics from slot up to end, starting at the subscription id from in the first one. It
// returns the From of the next page, or 0.
func (p *backlogPage) addTopics(slot, end, from uint32) (next uint64) {
	for ; slot < end; slot, from = slot+1, 0 {
		if p.left <= 0 {
			return uint64(slot) << 32
		}
		if !p.qs.State.Topics.Used(slot) {
			continue
		}
		if sub := p.addTopic(slot, from); sub != 0 {
			return uint64(slot)<<32 | uint64(sub)
		}
	}
	return 0
}

// addTopic adds the rows of a topic, as addSubs does. A topic without a visible group gets a row of its own.
func (p *backlogPage) addTopic(slot, from uint32) (next uint32) {
	p.left--
	leases, id := p.qs.State.Leases, p.qs.State.Topics.At(slot).ID
	subs := leases.Subs.OfTopic(id) // by id
	visible := func(sub uint32) bool { return p.qs.seesGroupOf(p.user, sub) }
	if !slices.ContainsFunc(subs, visible) && request.MaySee(p.user, protocol.NamesOfTopics, p.qs.State.Topics.Name(slot)) {
		row := protocol.Backlog{Topic: p.qs.State.Topics.Name(slot), Delayed: p.qs.State.Delayed.OfTopic(id), Sent: p.qs.State.Topics.Sent(slot)}
		if k := p.qs.leader.Kept(); k != nil && k.ForTopic(id) {
			row.KeptLog, row.KeptWhy = p.qs.Log.Appended()-k.From, k.Why
		}
		if p.features&protocol.FeatureExpiringTopics != 0 && len(subs) == 0 && !p.qs.State.AwaitsGroup(id) {
			p.answer.Expiring = append(p.answer.Expiring, uint32(len(p.answer.Rows)))
		}
		p.answer.Rows = append(p.answer.Rows, row)
	}
	return p.addSubs(subs, from)
}

// addSubs adds the rows of subscriptions that are sorted by id, starting at the id from. If the page fills up, it returns
// the id of the first subscription that did not fit.
func (p *backlogPage) addSubs(subs []uint32, from uint32) (next uint32) {
	leases := p.qs.State.Leases
	for _, sub := range subs[sort.Search(len(subs), func(i int) bool { return leases.At(subs[i]).ID >= from }):] {
		if p.left <= 0 {
			return leases.At(sub).ID
		}
		p.addSub(sub)
	}
	return 0
}

// addSub adds the row of one subscription.
func (p *backlogPage) addSub(subSlot uint32) {
	qs := p.qs
	t, sub := qs.State.Topics, qs.State.Leases.At(subSlot)
	if !request.MaySee(p.user, protocol.NamesOfGroups, qs.State.Sessions.GroupName(sub.Group)) {
		return
	}
	topicSlot := t.SlotOf(sub.Topic)
	row := protocol.Backlog{
		Topic: t.Name(topicSlot), Group: qs.State.Sessions.GroupName(sub.Group), Leased: sub.Leased, Waiting: sub.Waiting + sub.Suspended,
		Delayed: qs.State.Delayed.OfTopic(sub.Topic), Filtered: len(qs.State.Leases.Filter(subSlot)) > 0,
	}
	var unread, parked uint64
	p.queues = p.queues[:0]
	keysLeft := keysPerReport
	for q, queueSlot := range t.QueuesOf(topicSlot) {
		pos := qs.State.Leases.Position(subSlot, uint16(q))
		// The answer is sent when the log is stable up to here, and all of these messages are visible by then.
		end := qs.endFor(subSlot, queueSlot, &pos)
		jobs := node.QueueFacts(&pos, end, qs.State.Leases.Keys.ReadyOfKeys(subSlot, uint16(q), &keysLeft))
		p.queues = append(p.queues, jobs)
		unread += uint64(jobs.Unread)
		row.Ready += uint64(jobs.Ready)
		row.Settled += pos.Settled
		parked += uint64(pos.Parked)
		row.ForKeys += uint64(jobs.Blocked)
		row.HeldKeys += uint64(pos.HeldKeys)
		row.Sent += t.Queue(queueSlot).Next
		qs.firstWaiting(sub, uint16(q), &pos, end, func(m *node.WaitingMessage, _ bool) {
			m.Row = len(p.answer.Rows)
			p.first = append(p.first, *m)
		})
	}
	row.Dead = uint64(qs.State.Leases.At(subSlot).Dead)
	row.Open = unread + parked + sub.Leased + row.Waiting
	if p.features&protocol.FeatureSteps != 0 && sub.Suspended > 0 {
		p.answer.Suspended = append(p.answer.Suspended, protocol.SuspendedCount{Row: uint32(len(p.answer.Rows)), Jobs: sub.Suspended})
	}
	if g, ok := qs.State.Sessions.GroupByID(sub.Group); ok {
		row.PausedMs, row.Assigned = qs.PauseLeft(&g.Rules.GroupRules), g.Rules.Assigned
	}
	if k := qs.leader.Kept(); k != nil && k.For(sub, parked) {
		row.KeptLog, row.KeptWhy = qs.Log.Appended()-k.From, k.Why
	}
	p.answer.Rows = append(p.answer.Rows, row)
	p.left -= len(t.QueuesOf(topicSlot)) + (keysPerReport-keysLeft)/keysPerCursor
	if row.Ready+row.ForKeys > 0 {
		p.addHoldups(&sub)
	}
}
