package broker

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// This file models how jobs end. The broker may call an ending unknown only for a message that precedes the group's newest
// reset or filter change, and never if the message was cancelled or dropped since that reset.

// noteFilterChange notes that the filter of sub changes when its cursors are at next. A power loss can undo the change,
// so the note only ever grows.
func (d *lockstep) noteFilterChange(sub *modelSub, next []uint64) {
	if d.cursorsAtFilterChange == nil {
		d.cursorsAtFilterChange = map[uint32][]uint64{}
	}
	old := d.cursorsAtFilterChange[sub.id]
	next = append(slices.Clone(next), old[min(len(old), len(next)):]...)
	for q := range old {
		next[q] = max(next[q], old[q])
	}
	d.cursorsAtFilterChange[sub.id] = next
}

// allowedEndings returns what the broker may report for a message of a subscription.
func (d *lockstep) allowedEndings(sub *modelSub, at modelPlace, x *modelMessage) (allowed []protocol.Ending) {
	switch e := sub.entries[at]; {
	case e == nil && sub.isNew(at, x):
		return []protocol.Ending{protocol.EndingNone}
	case e == nil:
		allowed = append(allowed, protocol.EndingSkipped)
	case e.dropped || e.removed:
		return []protocol.Ending{protocol.EndingDropped}
	case e.discarded || e.cancelled:
		return []protocol.Ending{protocol.EndingCancelled}
	case e.state == modelDead:
		return []protocol.Ending{protocol.EndingDead}
	case e.state != modelFinished:
		return []protocol.Ending{protocol.EndingNone}
	default:
		allowed = append(allowed, protocol.EndingDone)
	}
	next := d.cursorsAtFilterChange[sub.id]
	if sub.voidUpTo[at.queue] != 0 && at.offset < sub.starts[at.queue] ||
		int(at.queue) < len(next) && at.offset < next[at.queue] {
		allowed = append(allowed, protocol.EndingUnknown)
	}
	return allowed
}

// compareEndings looks up a few messages, and checks their endings in all groups.
func (d *lockstep) compareEndings() {
	for range 3 {
		topic := one(d.rnd, d.topics...)
		queues := d.m.topics[topic].queues
		q := d.rnd.IntN(len(queues))
		begin := d.m.topics[topic].begins[q]
		if uint64(len(queues[q])) == begin {
			continue
		}
		at := modelPlace{uint16(q), begin + d.rnd.Uint64N(uint64(len(queues[q]))-begin)}
		message := &queues[q][at.offset]
		var got protocol.FindMessageAnswer
		one(d.rnd, d.conns...).ok(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: message.id}, &got)
		for i, ending := range got.Endings { // none on a connection without the feature
			group := got.Groups[i].Group
			if allowed := d.allowedEndings(d.m.groups[group].subs[topic], at, message); !slices.Contains(allowed, ending) {
				d.fail("the ending of %s%v in %s is %d, want one of %v", topic, at, group, ending, allowed)
			}
			d.coverage[fmt.Sprint("ending ", ending)]++
		}
	}
}
