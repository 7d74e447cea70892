package query

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// listLeases answers with a page of a group's leases. A worker reads their keys and errors from the log.
func (qs *Queries) listLeases(o *request.Request, r *protocol.ListLeasesRequest) {
	g, subs, ok := qs.Subscriptions(o, r.Group, r.Topic)
	if !ok {
		return
	}
	a := &protocol.ListLeasesAnswer{}
	for _, slot := range subs {
		a.Leases += qs.State.Leases.At(slot).Leased
	}
	holder := uint32(0) // any
	if r.ConsumerID != "" {
		s, lives := qs.State.Sessions.OfConsumer(g.ID, r.ConsumerID)
		if !lives {
			o.Reply(a)
			return
		}
		holder = s.Slot
	}
	rows := qs.heldFrom(a, subs, r, holder)
	suspect := qs.suspectRows(o, a.Rows)
	if r.Brief {
		a.Suspects = suspectsAmong(a.Rows, suspect)
		o.Reply(a)
		return
	}
	user, withTags := o.User, o.Features&protocol.FeatureTasks != 0
	o.Lookup(&qs.PeekWorkers, func() (protocol.Body, error) {
		describe, told := qs.Describer(false), a.Rows[:0]
		for i := range rows {
			letter, ok, err := describe(&rows[i])
			if err != nil {
				return nil, node.Unreadable(rows[i].Name, err)
			}
			if !ok { // it was settled and deleted meanwhile
				continue
			}
			x := a.Rows[i]
			x.MessageID, x.Key, x.End, x.Error = letter.MessageID, letter.Key, letter.End, letter.Error
			if !request.MaySee(user, protocol.NamesOfTopics, x.Topic) {
				x.Key, rows[i].Tag, x.Progress, x.ProgressMs = "", "", "", 0
				if x.Error != "" {
					x.Error = hiddenError(x.Topic)
				}
			}
			if told = append(told, x); withTags {
				a.Tags = append(a.Tags, rows[i].Tag)
			}
		}
		a.Rows, a.Suspects = told, suspectsAmong(told, suspect)
		return a, nil
	})
}

// suspectRows returns the positions of the rows whose messages are suspects, or nil if the client lacks the feature.
func (qs *Queries) suspectRows(o *request.Request, rows []protocol.Lease) map[protocol.DeadMark]bool {
	if o.Features&protocol.FeatureSuspects == 0 {
		return nil
	}
	places := map[protocol.DeadMark]bool{}
	for i := range rows {
		x := &rows[i]
		if slot, _ := qs.State.Leases.Subs.SlotOf(x.Sub); qs.State.Leases.IsSuspect(slot, x.Queue, x.Offset) {
			places[protocol.DeadMark{Sub: x.Sub, Queue: x.Queue, Offset: x.Offset}] = true
		}
	}
	return places
}

// suspectsAmong returns the indexes of the rows that are in places.
func suspectsAmong(rows []protocol.Lease, places map[protocol.DeadMark]bool) (list []uint16) {
	for i := range rows {
		if x := &rows[i]; places[protocol.DeadMark{Sub: x.Sub, Queue: x.Queue, Offset: x.Offset}] {
			list = append(list, uint16(i))
		}
	}
	return list
}

// heldFrom fills a page with what the state knows about leases, and sets where the next page begins. It returns the
// rows by which the rest is read from the log.
func (qs *Queries) heldFrom(a *protocol.ListLeasesAnswer, subs []uint32, r *protocol.ListLeasesRequest, holder uint32) (rows []node.MessageRow) {
	nowMs, left := qs.NowMs(), deadSlice
	for sub, at := range qs.queuesFrom(subs, r.From, func(sub *lease.Sub) bool { return sub.Leased > 0 }) {
		q := at.Queue
		if left == 0 {
			a.More, a.Next = true, at
			return rows
		}
		rest, next, more := qs.State.Leases.EachHeld(sub.Slot, q, at.Offset, left-1, func(h *lease.Held) bool {
			heldMs := qs.HeldMs(h.Token, h.SinceMs, nowMs)
			switch {
			case holder != 0 && h.Holder != holder, heldMs < r.HeldMs:
				return true
			case len(a.Rows) == int(r.Max):
				return false
			}
			x := protocol.Lease{
				Sub: sub.ID, Queue: q, Offset: h.Offset, Token: h.Token,
				Session: qs.State.Sessions.SessionAt(h.Holder).ID,
				HeldMs:  heldMs, LeftMs: uint64(max(h.EndMs-nowMs, 0)),
				Renewals: h.Renewals, Attempt: h.Attempts,
				Failures: h.Failures, Expiries: h.Expiries, SessionLosses: h.Losses,
			}
			if !r.Brief {
				x.Topic = qs.State.Topics.Name(qs.State.Topics.SlotOf(sub.Topic))
				x.ConsumerID, x.ClientInfo = qs.State.Sessions.Names(h.Holder)
				x.Progress, x.ProgressMs = qs.leader.Progress(x.Session, h.Token, q, h.Offset, nowMs)
				rows = append(rows, qs.RowOf(sub, q, lease.DeadLetter{Offset: h.Offset, Note: h.Note}))
			}
			a.Rows = append(a.Rows, x)
			return true
		})
		if left = rest; more {
			a.More, a.Next = true, protocol.DeadMark{Sub: sub.ID, Queue: q, Offset: next}
			return rows
		}
	}
	return rows
}
