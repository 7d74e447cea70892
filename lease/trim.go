package lease

// Outlasts reports whether a subscription keeps a message that its topic's limits remove from the queue. It keeps
// leased messages, dead letters, retried dead letters that have not had their next attempt, and jobs that have waited
// for one of their steps.
func (t *Table) Outlasts(slot uint32, queue uint16, offset uint64) bool {
	e := t.find(slot, queue, offset)
	return e != nil && (e.state == leased || e.state == dead || e.retried() || t.hasWaited(e))
}

// Trim applies the removal of a queue's messages below begin by its topic's limits. In every subscription, it drops the
// unfinished messages in [from, begin), except those for which Outlasts is true and kept reports that a copy exists. It
// then moves the cursors up to begin.
func (t *Table) Trim(topic uint32, queue uint16, from, begin uint64, stampMs int64, kept func(offset uint64) bool) {
	for _, slot := range t.Subs.OfTopic(topic) {
		if int(queue) >= len(t.queues[slot]) {
			t.violate("unknown queue %d of subscription %d is trimmed to offset %d", queue, t.subs.At(slot).id, begin)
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
		t.dropUpTo(ci, begin)
		t.Endings.Expire(slot, stampMs)
	}
}
