package broker

import (
	"sort"

	"github.com/leasemq/leasemq/access"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/state"
)

// backlogSlice is how many cursors one page of LIST_BACKLOG looks at, up to the queues of one topic more. Each page is
// a hold of the section, and the client asks for the next one, so that a million cursors hold up nobody.
const backlogSlice = 4096

// listBacklog tells what groups have still to do. A page begins at a topic's slot (upper half of From) and at a
// subscription's id in it.
func (e *section) listBacklog(o *op, r *protocol.ListBacklogRequest) {
	t := e.State.Topics
	slot, end, sub := max(uint32(r.From>>32), 1), t.End(), uint32(r.From)
	if r.Topic != "" {
		named, ok := t.Named(r.Topic)
		if !ok {
			o.refuse(protocol.TopicNotFound, 0, "no topic "+r.Topic)
			return
		}
		slot, end = named, named+1
	}
	var group uint32 // 0: all
	if r.Group != "" {
		g, ok := e.State.Sessions.GroupNamed(r.Group)
		if !ok {
			o.refuse(protocol.GroupNotFound, 0, "no group "+r.Group)
			return
		}
		group = g.ID
	}
	page := backlogPage{e: e, user: o.user, left: backlogSlice}
	for ; slot < end; slot, sub = slot+1, 0 {
		if page.left <= 0 {
			page.answer.Next = uint64(slot) << 32
			break
		}
		if !t.Used(slot) {
			continue
		}
		if next := page.addTopic(slot, sub, group); next != 0 {
			page.answer.Next = uint64(slot)<<32 | uint64(next)
			break
		}
	}
	e.answerReadingWith(o, &e.finds, func() (protocol.Body, error) {
		e.findOldest(&page)
		return &page.answer, nil
	})
}

// waitingMessage is a message that a pop gets now, and the row of its group.
type waitingMessage struct {
	state.MessageName
	row   int
	entry consumequeue.Entry // of its copy, if there is one
}

// firstWaiting gives out the messages of a queue of which one is the oldest that a pop gets now. The entry is that of
// its copy, if it was copied.
func (e *section) firstWaiting(sub lease.Sub, q uint16, pos *lease.Position, end uint64, give func(m *waitingMessage, copied bool)) {
	leases := e.State.Leases
	add := func(offset uint64) {
		m := waitingMessage{MessageName: state.MessageName{Topic: sub.Topic, Queue: q, Offset: offset}}
		var copied bool
		m.entry, copied = e.State.Topics.CopyAt(e.State.Topics.SlotOfQueue(sub.Topic, q), offset)
		give(&m, copied)
	}
	leases.EachReady(sub.Slot, q, func(offset uint64) bool { add(offset); return false })
	leases.EachUnseen(sub.Slot, q, func(offset uint64, _ bool) bool { add(offset); return false })
	if pos.OpenKeys > 0 {
		if offset, ok := leases.FirstOfOpen(sub.Slot, q); ok {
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

// backlogAhead is how many messages are passed over, that a group has settled ahead of its position, to find one that
// waits.
const backlogAhead = 64

// findOldest completes a page by how long the oldest messages have waited. It reads the log, so a worker does it.
func (e *Engine) findOldest(page *backlogPage) {
	nowMs := e.journal.WallMs(e.clock.Mono())
	for i := range page.first {
		m := &page.first[i]
		if ms, ok := e.readVisibleMs(m); ok {
			row := &page.answer.Rows[m.row]
			row.OldestMs = max(row.OldestMs, uint64(max(nowMs-ms, 1)))
		}
	}
}

// backlogPage is an answer that is being made.
type backlogPage struct {
	e      *section
	user   *access.User // who asks
	left   int          // cursors that may still be looked at; a topic counts as one
	answer protocol.ListBacklogAnswer
	first  []waitingMessage
}

// addTopic adds the rows of a topic, from the subscription with the id from on, for one group or for all (0). If the
// page is full before, next is the id of the subscription that it has no room for.
func (p *backlogPage) addTopic(slot, from, group uint32) (next uint32) {
	p.left--
	leases, id := p.e.State.Leases, p.e.State.Topics.At(slot).ID
	if group != 0 {
		if sub, ok := leases.Find(group, id); ok {
			p.addSub(slot, sub.Slot)
		}
		return 0
	}
	subs := leases.SubsOf(id) // by id
	if len(subs) == 0 && sees(p.user, protocol.NamesOfTopics, p.e.State.Topics.Name(slot)) {
		row := protocol.Backlog{Topic: p.e.State.Topics.Name(slot), Delayed: p.e.State.Delayed.OfTopic(id)}
		for _, q := range p.e.State.Topics.QueuesOf(slot) {
			row.Sent += p.e.State.Topics.Queue(q).Next
		}
		p.answer.Rows = append(p.answer.Rows, row)
	}
	for _, sub := range subs[sort.Search(len(subs), func(i int) bool { return leases.At(subs[i]).ID >= from }):] {
		if p.left <= 0 {
			return leases.At(sub).ID
		}
		p.addSub(slot, sub)
	}
	return 0
}

// addSub adds the row of one subscription.
func (p *backlogPage) addSub(topicSlot, subSlot uint32) {
	e := p.e
	t, sub := e.State.Topics, e.State.Leases.At(subSlot)
	if !sees(p.user, protocol.NamesOfGroups, e.State.Sessions.GroupName(sub.Group)) {
		return
	}
	row := protocol.Backlog{
		Topic: t.Name(topicSlot), Group: e.State.Sessions.GroupName(sub.Group), Leased: sub.Leased, Waiting: sub.Waiting,
		Delayed: e.State.Delayed.OfTopic(sub.Topic), Filtered: len(e.State.Leases.Filter(subSlot)) > 0,
	}
	var fresh, again, parked uint64 // never granted, ready to be granted again, and waiting for their key
	for q, queueSlot := range t.QueuesOf(topicSlot) {
		pos := e.State.Leases.Position(subSlot, uint16(q))
		// The answer leaves when the log has committed everything up to here, and all of it is visible then.
		fresh += t.Queue(queueSlot).Next - pos.Next - uint64(pos.Ahead)
		again += uint64(pos.Ready + pos.OpenKeys)
		row.Settled += pos.Settled
		parked += uint64(pos.Parked)
		row.ForKeys += uint64(pos.Parked + pos.Returned - pos.OpenKeys)
		row.HeldKeys += uint64(pos.HeldKeys)
		row.Sent += t.Queue(queueSlot).Next
		e.firstWaiting(sub, uint16(q), &pos, t.Queue(queueSlot).Next, func(m *waitingMessage, _ bool) {
			m.row = len(p.answer.Rows)
			p.first = append(p.first, *m)
		})
	}
	row.Dead = uint64(e.State.Leases.DeadOf(subSlot))
	row.Ready, row.Open = fresh+again, fresh+parked+sub.Leased+sub.Waiting
	if g, ok := e.State.Sessions.GroupByID(sub.Group); ok {
		row.PausedMs, row.Assigned = e.pauseLeft(&g.Rules.GroupRules), g.Rules.Assigned
	}
	if k := e.retention.Kept(); k != nil && k.For(sub, parked) {
		row.KeptLog, row.KeptWhy = e.log.Appended()-k.From, k.Why
	}
	p.answer.Rows = append(p.answer.Rows, row)
	p.left -= len(t.QueuesOf(topicSlot))
}
