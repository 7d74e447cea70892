package lease

import "github.com/leasemq/leasemq/codec"

// Keep applies a KEEP record. It moves cursors past messages that have never been delivered, and gives each an entry
// that is ready and keeps its place in the queue. Retention can then delete the old part of the queue.
func (t *Table) Keep(r *codec.Keep, stampMs int64) {
	slot, ok := t.Subs.SlotOf(r.Sub)
	if !ok {
		t.violate("KEEP record for unknown subscription %d", r.Sub)
		return
	}
	for i := range r.Runs {
		run := &r.Runs[i]
		if int(run.Queue) >= len(t.queues[slot]) || !run.Kind.Passes() {
			t.violate("KEEP record for queue %d of subscription %d has an unknown queue or a run of invalid kind %d",
				run.Queue, r.Sub, run.Kind)
			continue
		}
		ci := t.queues[slot][run.Queue]
		if run.Kind != codec.RunNew {
			t.grantRun(&grantBatch{stampMs: stampMs}, ci, run)
			if run.Kind == codec.RunKnown && t.OnReady != nil { // a job of an ordered group may have waited for the cursor
				t.OnReady(slot, run.Queue)
			}
			continue
		}
		c := t.cursors.Mut(ci)
		if run.Offset != c.next || c.ahead > 0 && t.anyKnown(ci, c, run) {
			t.violate("KEEP run at offset %d overlaps an entry or does not begin at the cursor, which is at %d",
				run.Offset, c.next)
			continue
		}
		for offset := run.Offset; offset < run.Offset+uint64(run.Count); offset++ {
			c.next++
			t.addUnseen(ci, c, offset, stampMs)
		}
	}
}

// addUnseen creates a ready entry with no attempts for a message below the cursor. The message keeps its place in the
// queue.
func (t *Table) addUnseen(ci uint32, c *cursor, offset uint64, stampMs int64) {
	i := t.entries.Alloc()
	*t.entries.Mut(i) = entry{offset: offset, cursor: ci, sinceMs: stampMs, state: requeued, ending: endedUnseen}
	t.index.Set(ci, &c.entries, offset, i)
	c.requeued++
	t.subs.Mut(c.sub).requeued++
	t.makeReady(i)
}
