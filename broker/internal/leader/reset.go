package leader

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/keyhold"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// maxResetBytes bounds the log space of a RESET record and the new claims of its queues.
const maxResetBytes = 2*node.SmallRecordBytes + (codec.NewStartBytes+codec.QueueOwnerBytes)*protocol.MaxQueuesPerTopic

// resetNeed returns what the reset of a subscription requires of the log.
func (sb *subscriptions) resetNeed(subSlot uint32) journal.Need {
	return journal.Need{Bytes: maxResetBytes, Disk: diskClassOf(sb.State.Leases.Filter(subSlot)), What: "a reset"}
}

// resetGroup moves a group's position in a topic, and binds the group if necessary. A worker completes the request,
// because it may search the log.
func (ad *admin) resetGroup(o *request.Request, r *protocol.ResetGroupRequest) {
	b, bound, ok := ad.subs.bindingOf(o, r.Group, r.Topic)
	sub, _ := ad.State.Leases.Find(b.group, b.topic)
	switch n := len(r.Queues); {
	case !ok, n > 0 && !node.HasQueue(o, int(r.Queues[n-1]), len(b.spans)):
		return
	case r.DryRun:
		o.Action = nil
	case bound && o.Refused(ad.Tx.Admit(ad.subs.resetNeed(sub.Slot))), !bound && !ad.subs.mayBind(o, r.Topic):
		return
	}
	features, version := o.Features, o.Version
	o.Lookup(&ad.FindWorkers, func() (protocol.Body, error) {
		var start foundStart
		var a *protocol.ResetGroupAnswer
		if r.To == protocol.ResetToTime {
			var err error
			if start, err = ad.searchResetTime(r, &b, &sub, bound); err != nil {
				return nil, err
			}
		}
		if !bound {
			usual, err := ad.subs.findStarts(&b)
			if err != nil {
				return nil, err
			}
			if a, sub.ID, err = ad.subs.bindAtReset(r, &b, usual.offsets, start.offsets); err != nil {
				return nil, err
			}
		}
		if a == nil {
			if !r.DryRun {
				ad.copier.Flush(func() []uint32 { return ad.State.Leases.Subs.OfTopic(b.topic) })
			}
			var err error
			if a, err = ad.moveGroup(r, sub.ID, start.offsets, features); err != nil {
				return nil, err
			}
		}
		if version >= 3 {
			a.DeletedBeforeMs = start.deletedBeforeMs
		}
		return a, nil
	})
}

// searchResetTime finds the offsets of a reset to a time. It reads the log, so a worker calls it without the lock.
func (ad *admin) searchResetTime(r *protocol.ResetGroupRequest, b *binding, sub *lease.Sub, bound bool) (foundStart, error) {
	ms, err := ad.PastMs(r.At)
	if err != nil {
		return foundStart{}, err
	}
	starts, err := ad.SearchTime(b.topic, b.spans, ms)
	if err != nil {
		return foundStart{}, err
	}
	spans := make([]node.QueueSpan, len(b.spans)) // the other queues stay empty
	for q, span := range b.spans {
		if len(r.Queues) > 0 && !slices.Contains(r.Queues, uint16(q)) {
			continue
		}
		spans[q] = span
		if bound {
			starts[q] = ad.SearchCopies(sub, uint16(q), span.Begin, starts[q], ms)
		}
	}
	return foundStart{starts, ad.DeletedBefore(b.topic, spans, starts, ms)}, nil
}

// moveGroup decides a reset and, unless it is a dry run, appends it. starts are the offsets of the requested time. It
// takes the lock.
func (ad *admin) moveGroup(
	r *protocol.ResetGroupRequest, subID uint32, starts []uint64, features uint64,
) (*protocol.ResetGroupAnswer, error) {
	if err := ad.Ctx.Err(); err != nil { // the search was cut short
		return nil, err
	}
	ad.Lock()
	defer ad.Unlock()
	slot, ok := ad.State.Leases.Subs.SlotOf(subID)
	if !ok {
		return nil, &protocol.RequestError{
			Status: protocol.TopicNotFound, Message: "the topic or the group was deleted or purged during the reset",
		}
	}
	rec, a := codec.Reset{Sub: subID, DropDead: r.DropDead}, &protocol.ResetGroupAnswer{}
	topicSlot, _ := ad.State.Topics.WithID(ad.State.Leases.At(slot).Topic)
	more := 0 // growth of the unacked messages, which will include the blocked and dead copies
	for i, span := range ad.SpansOf(topicSlot) {
		q := uint16(i)
		if len(r.Queues) > 0 && !slices.Contains(r.Queues, q) {
			continue
		}
		next, err := newStart(r, q, span, starts)
		if err != nil {
			return nil, err
		}
		rec.Queues = append(rec.Queues, codec.NewStart{Queue: q, Next: next})
		x := ad.State.Leases.CheckReset(slot, q, next, span.Begin, r.DropDead)
		before := ad.State.Leases.Position(slot, q)
		more += int(x.Copies) - int(before.Leased+before.Waiting)
		a.Rows = append(a.Rows, protocol.ResetQueue{
			Queue: q, Before: before.Next, Next: max(next, span.Begin),
			Again: x.Again, Passed: x.Passed, Leased: x.Leased, Dead: x.Dead,
		})
	}
	counts, undelivered := ad.keepSuspended(slot, r.To, &rec, a.Rows)
	if more += undelivered; more > 0 && more > (ad.Limits.Unsettled-ad.State.Leases.Unsettled())/2 {
		return nil, node.AtLimit("the reset would leave too many unacked messages", "unsettled",
			ad.Limits.Unsettled)
	}
	if features&protocol.FeatureStepRecovery != 0 {
		a.Suspended = counts
	}
	if err := ad.keepCancelled(slot, &rec, a.Rows); err != nil || r.DryRun {
		return a, err
	}
	_, err := ad.Tx.Write(ad.subs.resetNeed(slot), func(*journal.Tx) { ad.reset(slot, r.Topic, &rec) })
	ad.serveWaitingPops()
	return a, err
}

// keepSuspended decides whether a reset keeps the suspended jobs and the awaited children. If so, it updates rec and the
// counts in rows. It returns the number of suspended jobs for each row, or nil if there are none, and the number of
// kept children that were never delivered.
func (ad *admin) keepSuspended(
	slot uint32, to protocol.ResetTo, rec *codec.Reset, rows []protocol.ResetQueue,
) (_ []protocol.ResetSuspended, undelivered int) {
	if ad.State.Steps.IsEmpty() {
		return nil, 0
	}
	counts, total := make([]protocol.ResetSuspended, len(rows)), uint64(0)
	keeps := to != protocol.ResetToLatest
	for i, n := range ad.State.Leases.CountKept(slot, rec.Queues) {
		if !keeps {
			counts[i].Ended = n.SuspendedBelow
		} else if n != (lease.KeptJobs{}) {
			counts[i].Kept, rows[i].Passed, rec.KeepSuspended = n.Suspended, rows[i].Passed-n.Below, true
			undelivered += int(n.Undelivered)
		}
		total += counts[i].Kept + counts[i].Ended
	}
	if total == 0 {
		return nil, undelivered
	}
	return counts, undelivered
}

// keepCancelled decides whether a reset keeps the cancellations from its new position on. If so, it updates rec and the
// counts in rows.
func (ad *admin) keepCancelled(slot uint32, rec *codec.Reset, rows []protocol.ResetQueue) error {
	if isReplay(rows) {
		return nil
	}
	starts := make([]codec.NewStart, len(rows))
	for i := range rows {
		starts[i] = codec.NewStart{Queue: rows[i].Queue, Next: rows[i].Next}
	}
	passed := 0 // a cancelled message that the group has passed needs an entry again
	for i, offsets := range ad.State.Leases.CancelledFrom(slot, starts) {
		rows[i].Again -= uint64(len(offsets))
		for _, offset := range offsets {
			rec.KeepCancelled = true
			if offset < rows[i].Before {
				passed++
			}
		}
	}
	if passed > 0 && ad.State.Leases.Tracked()+passed > ad.Limits.Unsettled {
		return node.AtLimit("the reset would leave too many cancelled jobs ahead of the group", "unsettled",
			ad.Limits.Unsettled)
	}
	return nil
}

// isReplay reports whether a reset moves a group back and skips no open job. A cursor alone does not tell the direction,
// because it has already passed the jobs that are blocked or retrying.
func isReplay(rows []protocol.ResetQueue) bool {
	return slices.ContainsFunc(rows, func(x protocol.ResetQueue) bool { return x.Next < x.Before }) &&
		!slices.ContainsFunc(rows, func(x protocol.ResetQueue) bool { return x.Passed > 0 })
}

// newStart returns the offset at which a group continues in a queue. An offset before the queue's beginning still
// matters, because it selects among the older messages that were kept for the group.
func newStart(r *protocol.ResetGroupRequest, q uint16, span node.QueueSpan, starts []uint64) (uint64, error) {
	var next uint64
	switch r.To {
	case protocol.ResetToLatest:
		next = span.Next
	case protocol.ResetToTime:
		if int(q) < len(starts) { // otherwise the queue was added during the search
			next = starts[q]
		}
	case protocol.ResetToOffset:
		if next = r.At; next > span.Next {
			return 0, &protocol.RequestError{
				Status: protocol.Invalid, Detail: span.Next,
				Message: fmt.Sprintf("offset %d is past the end of queue %d, which is %d", r.At, q, span.Next),
			}
		}
	}
	return next, nil
}

// reset appends a RESET and notifies the holders of the revoked leases. Waiting pops continue at the new position.
func (ad *admin) reset(slot uint32, topic string, rec *codec.Reset) {
	group := ad.State.Leases.At(slot).Group
	held := ad.heldOf(slot, topic, rec)
	ad.holdKeysForReset(slot, held)
	ad.shares.ClaimBeforeReset(slot, rec)
	ad.Tx.Append(rec)
	ad.subs.restart(slot, rec.Queues)
	var pushes []request.Push
	for session, list := range held {
		for i := range list {
			pushes = append(pushes, request.Push{Session: session, Body: &list[i]})
		}
	}
	ad.notifyAll(protocol.OpLeaseChanged, pushes...)
	ad.subs.leasesEnded([]uint32{group})
}

// heldOf lists the leases that a reset revokes, by session.
func (ad *admin) heldOf(slot uint32, topic string, rec *codec.Reset) map[uint64][]protocol.LeaseChanged {
	held := map[uint64][]protocol.LeaseChanged{}
	var queues queueSet
	for _, q := range rec.Queues {
		queues.put(q.Queue, true)
	}
	for _, x := range ad.keys.LeasesOfSub(slot) {
		if queues.has(x.Queue) {
			got, _ := ad.State.Leases.Granted(slot, x.Queue, x.Offset)
			held[x.Session] = append(held[x.Session], protocol.LeaseChanged{
				Session: x.Session, Token: x.Token, Queue: x.Queue,
				Offset: x.Offset, Ordinal: uint32(got.Ordinal), Topic: topic,
			})
		}
	}
	return held
}

// holdKeysForReset holds the keys of the leases that a reset is about to revoke.
func (ad *admin) holdKeysForReset(slot uint32, held map[uint64][]protocol.LeaseChanged) {
	var answering, silent []keyhold.Revocation
	for session, leases := range held {
		list := &answering
		if s, _ := ad.State.Sessions.Session(session); ad.pops.bySession[s.Slot].stopsSilently {
			list = &silent
		}
		for _, x := range leases {
			*list = append(*list, keyhold.Revocation{Session: session, Sub: slot, Queue: x.Queue, Offset: x.Offset})
		}
	}
	ad.keys.Begin(answering)
	ad.keys.BeginBriefly(silent)
}

// stopsSilently reports whether a client with these features stops a handler on LEASE_CHANGED and never answers.
func stopsSilently(features uint64) bool {
	return features&(protocol.FeatureLeaseChanged|protocol.FeatureAnswersRevoked) == protocol.FeatureLeaseChanged
}
