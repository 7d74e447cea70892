package lease

// Outlasts tells whether a message stays with a subscription when the limits of its topic remove it: it is leased, a
// dead letter, or one that was retried and has not had its attempt.
func (t *Table) Outlasts(slot uint32, queue uint16, offset uint64) bool {
	e := t.find(slot, queue, offset)
	return e != nil && (e.state == leased || e.state == dead || e.retried())
}

// Trim applies that the limits of a topic have removed the messages of a queue below begin. What waits of those from
// from on is dropped, and what outlasts that but has no copy, as kept tells. Cursors go on at begin.
func (t *Table) Trim(topic uint32, queue uint16, from, begin uint64, stampMs int64, kept func(offset uint64) bool) {
	for _, slot := range t.ofTopic[topic] {
		if int(queue) >= len(t.queues[slot]) {
			t.violate("queue %d of subscription %d begins at %d", queue, t.subs.At(slot).id, begin)
			continue
		}
		ci := t.queues[slot][queue]
		var gone []uint64
		t.UnsettledBetween(slot, queue, from, begin, func(offset uint64) bool {
			if !t.Outlasts(slot, queue, offset) || !kept(offset) {
				gone = append(gone, offset)
			}
			return true
		})
		for _, offset := range gone {
			t.drop(ci, offset, stampMs)
		}
		t.passTo(ci, begin)
		t.evict(slot, stampMs)
	}
}
