package leader

import (
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// No consumer may use the subscription of a group that has unsubscribed from a topic (see package unsubscribed). The
// leader resets it to the end of the topic from time to time, so that it keeps no log.

const skipUnsubscribedMs = 60_000

var errUnsubscribed = request.Refusal(protocol.FilterConflict, 0,
	"the group has unsubscribed from the topic; leasemq group filter with --all or --tag subscribes it again")

// unsubscribedPass is the progress of skipUnsubscribed.
type unsubscribedPass struct {
	dueMs   int64 // on the lease clock
	subSlot uint32
}

// diskClassOf returns when a full disk refuses to change a subscription that has or gets this filter. Unsubscribing frees
// space, so it is refused last.
func diskClassOf(filter []uint64) journal.DiskClass {
	if codec.IsUnsubscribed(filter) {
		return journal.ForDrops
	}
	return journal.ForState
}

// filterConflict returns the refusal of a request whose tags do not fit the filter of a subscription.
func (sb *subscriptions) filterConflict(subSlot uint32) error {
	if sb.IsUnsubscribed(subSlot) {
		return errUnsubscribed
	}
	return errOtherFilter
}

// skipUnsubscribed resets at most one subscription, and reports whether more may be due.
func (sb *subscriptions) skipUnsubscribed(nowMs int64) (more bool) {
	pass := &sb.skipping
	if nowMs < pass.dueMs || sb.Stopping() {
		return false
	}
	for int(pass.subSlot) < len(sb.bySlot) {
		slot := pass.subSlot
		pass.subSlot++
		if sb.bySlot[slot].id != 0 && sb.IsUnsubscribed(slot) {
			sb.skipToEnd(slot)
			return true
		}
	}
	*pass = unsubscribedPass{dueMs: nowMs + skipUnsubscribedMs}
	return false
}

func (sb *subscriptions) skipToEnd(subSlot uint32) {
	sub := sb.State.Leases.At(subSlot)
	topicSlot := sb.State.Topics.SlotOf(sub.Topic)
	rec := codec.Reset{Sub: sub.ID}
	for q, span := range sb.SpansOf(topicSlot) {
		pos := sb.State.Leases.Position(subSlot, uint16(q))
		if pos.Next < span.Next || pos.Leased+pos.Waiting+pos.Parked+pos.Suspended > 0 {
			rec.Queues = append(rec.Queues, codec.NewStart{Queue: uint16(q), Next: span.Next})
		}
	}
	if len(rec.Queues) > 0 {
		sb.TryWrite(sb.resetNeed(subSlot), func(*journal.Tx) { sb.admin.reset(subSlot, sb.State.Topics.Name(topicSlot), &rec) })
		sb.serveWaitingPops()
	}
}
