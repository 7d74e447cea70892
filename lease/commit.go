package lease

import "github.com/leasemq/leasemq/codec"

// Commit applies a COMMIT record, which marks all messages below an offset as done in each listed queue. In an assigned
// group, only commits and retention move the cursors forward.
func (t *Table) Commit(r *codec.Commit, stampMs int64) {
	slot, ok := t.Subs.SlotOf(r.Sub)
	if !ok {
		t.violate("commit for unknown subscription %d", r.Sub)
		return
	}
	for _, q := range r.Queues {
		if int(q.Queue) >= len(t.queues[slot]) || q.Next <= t.cursors.At(t.queues[slot][q.Queue]).next {
			t.violate("commit of offset %d does not advance queue %d of subscription %d", q.Next, q.Queue, r.Sub)
			continue
		}
		ci := t.queues[slot][q.Queue]
		n := t.advanceCursor(ci, q.Next)
		t.cursors.Mut(ci).finished += n
	}
	t.Endings.Expire(slot, stampMs)
}
