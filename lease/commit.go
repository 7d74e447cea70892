package lease

import "github.com/leasemq/leasemq/codec"

// Commit applies a COMMIT record: the group has done the messages of some queues below an offset. In an assigned group
// nothing else moves the cursors forward, but for retention.
func (t *Table) Commit(r *codec.Commit, stampMs int64) {
	slot, ok := t.byID[r.Sub]
	if !ok {
		t.violate("commit of subscription %d", r.Sub)
		return
	}
	for _, q := range r.Queues {
		if int(q.Queue) >= len(t.queues[slot]) || q.Next <= t.cursors.At(t.queues[slot][q.Queue]).next {
			t.violate("commit of offset %d of queue %d of subscription %d", q.Next, q.Queue, r.Sub)
			continue
		}
		ci := t.queues[slot][q.Queue]
		n := t.pass(ci, q.Next)
		t.cursors.Mut(ci).settled += n
	}
	t.evict(slot, stampMs)
}
