package broker

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/history"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/state"
)

// listLeases answers a page of the leases of a group. It looks at deadSlice messages at most, so that a million leases
// hold up nobody. What stands in the log is read by a worker.
func (e *section) listLeases(o *op, r *protocol.ListLeasesRequest) {
	g, subs, ok := e.subscriptions(o, r.Group, r.Topic)
	if !ok {
		return
	}
	a := &protocol.ListLeasesAnswer{}
	for _, slot := range subs {
		a.Leases += e.State.Leases.At(slot).Leased
	}
	holder := uint32(0) // any
	if r.ConsumerID != "" {
		s, lives := e.State.Sessions.OfConsumer(g.ID, r.ConsumerID)
		if !lives {
			o.body = a.Append(o.body[:0])
			return
		}
		holder = s.Slot
	}
	rows := e.heldFrom(a, subs, r, holder)
	if r.Brief {
		o.body = a.Append(o.body[:0])
		return
	}
	e.answerReading(o, func() (protocol.Body, error) {
		reader, told := history.Reader{Log: e.log}, a.Rows[:0]
		for i := range rows {
			letter, ok, err := e.describeDead(&reader, &rows[i], false)
			if err != nil {
				return nil, err
			}
			if !ok { // it was settled and deleted meanwhile
				continue
			}
			x := a.Rows[i]
			x.MessageID, x.Key, x.End, x.Error = letter.MessageID, letter.Key, letter.End, letter.Error
			told = append(told, x)
		}
		a.Rows = told
		return a, nil
	})
}

// heldFrom puts the numbers of leases into a page, and the mark of the next one. rows are what the rest is read by.
func (e *section) heldFrom(a *protocol.ListLeasesAnswer, subs []uint32, r *protocol.ListLeasesRequest, holder uint32) (rows []deadRow) {
	nowMs, left := e.lease.Fine(e.clock.Mono()), deadSlice
	for _, slot := range subs { // by id
		sub := e.State.Leases.At(slot)
		if sub.ID < r.From.Sub || sub.Leased == 0 {
			continue
		}
		topicSlot, _ := e.State.Topics.WithID(sub.Topic)
		topic := e.State.Topics.Name(topicSlot)
		from := r.From
		if sub.ID != from.Sub {
			from = protocol.DeadMark{}
		}
		for q := from.Queue; int(q) < e.State.Leases.Queues(slot); q++ {
			offset := uint64(0)
			if q == from.Queue {
				offset = from.Offset
			}
			if left == 0 {
				a.More, a.Next = true, protocol.DeadMark{Sub: sub.ID, Queue: q, Offset: offset}
				return rows
			}
			rest, next, more := e.State.Leases.EachHeld(slot, q, offset, left-1, func(h *lease.Held) bool {
				switch {
				case holder != 0 && h.Holder != holder, nowMs-h.SinceMs < int64(min(r.HeldMs, 1<<62)):
					return true
				case len(a.Rows) == int(r.Max):
					return false
				}
				x := protocol.Lease{
					Sub: sub.ID, Queue: q, Offset: h.Offset, Token: h.Token, Session: e.State.Sessions.SessionAt(h.Holder).ID,
					HeldMs: uint64(max(nowMs-h.SinceMs, 0)), LeftMs: uint64(max(h.EndMs-nowMs, 0)),
					Renewals: h.Renewals, Attempt: h.Attempts, Failures: h.Failures, Expiries: h.Expiries, SessionLosses: h.Losses,
				}
				if !r.Brief {
					x.Topic = topic
					x.ConsumerID, x.ClientInfo = e.State.Sessions.Names(h.Holder)
					x.Progress, x.ProgressMs = e.progressOf(heldMessage{x.Session, h.Token, q, h.Offset}, nowMs)
					row := deadRow{sub: sub.ID, name: state.MessageName{Topic: sub.Topic, Queue: q, Offset: h.Offset}, topic: topic}
					row.Offset, row.Note = h.Offset, h.Note
					row.entry, row.copied = e.State.Topics.CopyAt(e.State.Topics.SlotOfQueue(sub.Topic, q), h.Offset)
					rows = append(rows, row)
				}
				a.Rows = append(a.Rows, x)
				return true
			})
			if left = rest; more {
				a.More, a.Next = true, protocol.DeadMark{Sub: sub.ID, Queue: q, Offset: next}
				return rows
			}
		}
	}
	return rows
}

// changeLease ends or extends a lease without its holder, who is told.
func (e *section) changeLease(o *op, r *protocol.ChangeLeaseRequest) {
	sub, ok := e.subscription(o, r.Group, r.Topic)
	if !ok || !e.hasQueue(o, &sub, r.Queue) {
		return
	}
	h, reason, sinceMs, ok := e.State.Leases.HeldAt(sub.Slot, r.Queue, r.Offset, r.Token)
	if !ok {
		o.refuse(protocol.NotLeased, 0, "nobody holds the message: "+becameOf(reason))
		if o.why.Reason = reason; sinceMs > 0 {
			o.why.Detail = uint64(max(e.lease.Now()-sinceMs, 0))
		}
		return
	}
	s, nowMs := e.State.Sessions.SessionAt(h.Holder), e.lease.Fine(e.clock.Mono())
	a := protocol.ChangeLeaseAnswer{Token: h.Token, Session: s.ID, HeldMs: uint64(max(nowMs-h.SinceMs, 0))}
	a.ConsumerID, _ = e.State.Sessions.Names(h.Holder)
	entry := codec.ChangeEntry{Queue: r.Queue, Kind: codec.ChangeTaken, Offset: r.Offset, Token: h.Token}
	if r.ExtendMs > 0 {
		if entry.Kind, entry.AtMs = codec.ChangeExtended, h.EndMs+int64(r.ExtendMs); !e.mayExtend(o, r, &s, &h, entry.AtMs, nowMs) {
			return
		}
		a.LeftMs = uint64(max(entry.AtMs-nowMs, 0))
	} else {
		e.stats.releases.Add(1)
		e.attemptEnds(endedAttempt{codec.AttemptTaken, s.ID, "", 0, codec.Attempted{Sub: sub.ID, Queue: r.Queue, Offset: r.Offset, Token: h.Token}})
	}
	rec := &e.scratch.change
	*rec = codec.Change{Sub: sub.ID, Session: s.ID, Entries: append(rec.Entries[:0], entry)}
	e.flushChange(rec)
	e.tellHolder(s.ID, protocol.FeatureLeaseChanged, protocol.OpLeaseChanged, &protocol.LeaseChanged{
		Session: s.ID, Token: h.Token, Queue: r.Queue, Offset: r.Offset, Ordinal: uint32(h.Ordinal), ExtendMs: r.ExtendMs, LeftMs: a.LeftMs, Topic: r.Topic,
	})
	o.body = a.Append(o.body[:0])
}

// becameOf says what became of a message that nobody holds, or somebody else than was meant.
func becameOf(why protocol.Reason) string {
	switch why {
	case protocol.ReasonNone:
		return "it was not given out yet"
	case protocol.ReasonSettled:
		return "it is settled"
	case protocol.ReasonRegranted:
		return "it was given out again since, and that lease has another token"
	case protocol.ReasonExpired:
		return "its lease has ended by time"
	case protocol.ReasonSessionExpired:
		return "the session of its holder has ended"
	}
	return "its holder gave it back, or it was released before"
}

// mayExtend tells whether a lease may end at atMs, or refuses the request.
func (e *section) mayExtend(o *op, r *protocol.ChangeLeaseRequest, s *heartbeat.Session, h *lease.Held, atMs, nowMs int64) bool {
	g, _ := e.State.Sessions.GroupByID(s.Group)
	rules := g.Rules.Of(h.Token)
	most, rule := nowMs+int64(rules.MaxInvisibleMs), "the longest lease"
	if total := h.SinceMs + int64(rules.MaxTotalMs); rules.MaxTotalMs > 0 && total < most {
		most, rule = total, "the longest time of a lease in all"
	}
	switch {
	case !e.keepsAttempts():
		o.refuse(protocol.StoreFull, 0, oldSegment("a lease is extended"))
	case !e.diskFor(perChange, grantReserve):
		o.status, o.why = protocol.StoreFull, e.noSpace("leases that last for longer", perChange, grantReserve)
	case atMs > most && !r.Beyond:
		possible := max(most-h.EndMs, 0)
		o.refuse(protocol.RenewLimit, uint64(possible), fmt.Sprintf("the rules of the group (%s) allow an extension by %d ms", rule, possible))
	default:
		return true
	}
	return false
}
