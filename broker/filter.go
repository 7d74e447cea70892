package broker

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// The tag filter is that of the subscription. SET_FILTER changes it, and never a pop: while workers are replaced, old and
// new ones would change it back and forth, and each change passes messages for good. So a pop that asks for more than
// the group's filter lets through gets what fits, and its worker is told.

const otherFilter = "the group reads the topic with another tag filter; leasemq group filter changes it"

func filterHashes(tags []string) []uint64 {
	hashes := make([]uint64, 0, len(tags))
	for _, tag := range tags {
		hashes = append(hashes, codec.TagHash(tag))
	}
	slices.Sort(hashes)
	return slices.Compact(hashes)
}

// fitsFilter tells whether a pop that asks for some tags, by their hashes, may read with the filter of a subscription.
func (e *section) fitsFilter(w *waiter, sub *lease.Sub, asked []uint64) bool {
	have := e.State.Leases.Filter(sub.Slot)
	if slices.Equal(have, asked) {
		return true
	}
	if len(have) == 0 || len(asked) > 0 && slices.ContainsFunc(have, func(tag uint64) bool { return !slices.Contains(asked, tag) }) {
		return false
	}
	if run := &e.sessRun[w.sessSlot]; !slices.Contains(run.filtered, sub.ID) {
		run.filtered = append(run.filtered, sub.ID)
		topicSlot, _ := e.State.Topics.WithID(sub.Topic)
		e.tellHolder(w.session, protocol.FeatureFilterDiffers, protocol.OpFilterDiffers, &protocol.FilterDiffers{
			Session: w.session, Topic: e.State.Topics.Name(topicSlot),
		})
	}
	return true
}

// setFilter changes the tag filter of a subscription.
func (e *section) setFilter(o *op, r *protocol.SetFilterRequest) {
	sub, ok := e.subscription(o, r.Group, r.Topic)
	if !ok {
		return
	}
	filter := filterHashes(r.Tags)
	a := protocol.SetFilterAnswer{Changed: !slices.Equal(e.State.Leases.Filter(sub.Slot), filter), Waiting: sub.Waiting}
	for q := range e.State.Leases.Queues(sub.Slot) {
		a.Skipped += e.State.Leases.Position(sub.Slot, uint16(q)).Skipped
	}
	if r.DryRun {
		have := e.State.Leases.Filter(sub.Slot)
		a.Has = uint8(len(have))
		for i, tag := range r.Tags {
			if slices.Contains(have, codec.TagHash(tag)) {
				a.Shared |= 1 << i
			}
		}
	}
	o.body = a.Append(o.body[:0])
	switch {
	case r.DryRun:
		o.action = nil
		return
	case !a.Changed:
		return
	case e.log.Version() < 5:
		o.refuse(protocol.StoreFull, 0, oldSegment("a filter is changed"))
		return
	case !e.diskFor(worstSmall, grantReserve):
		o.status, o.why = protocol.StoreFull, e.noSpace("new state", worstSmall, grantReserve)
		return
	}
	waited := e.waitersOf(sub.Slot)
	for _, w := range waited { // they ask again, and are told if their filter fits no more
		e.unpark(w)
		e.answerEmpty(w)
	}
	e.Append(&codec.Filter{Sub: sub.ID, Filter: filter})
	e.subRun[sub.Slot].gate = e.log.Appended()
	for _, w := range waited {
		w.gate = e.log.Appended()
		e.hand(w)
	}
	for q := range e.State.Leases.Queues(sub.Slot) {
		e.markActive(sub.Slot, uint16(q))
	}
}
