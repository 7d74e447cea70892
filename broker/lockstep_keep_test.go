package broker

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
)

// stepKeep appends a KEEP record, as retention does before it deletes the segment of unread messages. The messages get
// entries, which clients must not notice.
func (d *lockstep) stepKeep() {
	group, topic := one(d.rnd, d.groups...), one(d.rnd, d.topics...)
	sub := d.m.groups[group].subs[topic]
	if sub == nil {
		return
	}
	d.commit()
	sec := d.e.enter()
	defer sec.Unlock()
	table := sec.State.Leases
	slot, _ := table.SlotOf(sub.id)
	q := uint16(d.rnd.IntN(table.Queues(slot)))
	next := table.Position(slot, q).Next
	end := min(next+uint64(1+d.rnd.IntN(8)), uint64(len(d.m.topics[topic].queues[q])))
	if next >= end {
		return
	}
	rec := codec.Keep{Sub: sub.id}
	for offset := next; offset < end; offset++ {
		run := codec.GrantRun{Queue: q, Kind: codec.RunNew, Count: 1, Offset: offset}
		switch {
		case table.Known(slot, q, offset):
			run.Kind = codec.RunKnown
		case !sub.accepts(&d.m.topics[topic].queues[q][offset]):
			run.Kind = codec.RunSkipped
		}
		rec.Runs = append(rec.Runs, run)
	}
	var h codec.Header
	if _, err := sec.Tx.Write(journal.Need{Bytes: node.SmallRecordBytes}, func(tx *journal.Tx) { h = tx.Append(&rec) }); err != nil {
		return
	}
	for _, run := range rec.Runs {
		if at := (modelPlace{q, run.Offset}); run.Kind == codec.RunNew {
			sub.entries[at] = &modelEntry{
				state: modelRequeued, endReason: protocol.ReasonReleased, unseen: true, sinceMs: h.LeaseMs, readyEvent: d.m.event,
			}
			d.coverage["unread messages that are kept"]++
		}
	}
	d.logf("%s keeps %d:%d to %d of %s", group, q, next, end, topic)
}
