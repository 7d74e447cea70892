package lease

import "github.com/leasemq/leasemq/codec"

// Keep applies a KEEP record: messages that nobody was given wait from now on, each in its place.
func (t *Table) Keep(r *codec.Keep, stampMs int64) {
	slot, ok := t.byID[r.Sub]
	if !ok {
		t.violate("messages are kept for subscription %d", r.Sub)
		return
	}
	for i := range r.Runs {
		run := &r.Runs[i]
		if int(run.Queue) >= len(t.queues[slot]) || !run.Kind.Passes() {
			t.violate("messages are kept of queue %d of subscription %d, a run of kind %d", run.Queue, r.Sub, run.Kind)
			continue
		}
		ci := t.queues[slot][run.Queue]
		if run.Kind != codec.RunNew {
			t.grantRun(&granting{stampMs: stampMs}, ci, run)
			continue
		}
		c := t.cursors.Mut(ci)
		if run.Offset != c.next || c.ahead > 0 && t.anyKnown(ci, c, run) {
			t.violate("messages are kept from offset %d on, the cursor is at %d", run.Offset, c.next)
			continue
		}
		for offset := run.Offset; offset < run.Offset+uint64(run.Count); offset++ {
			c.next++
			t.addUnseen(ci, c, offset, stampMs)
		}
	}
}

// addUnseen has a message wait that lies before the position of a cursor, as one that nobody was given.
func (t *Table) addUnseen(ci uint32, c *cursor, offset uint64, stampMs int64) {
	i := t.entries.Alloc()
	*t.entries.Mut(i) = entry{offset: offset, cursor: ci, sinceMs: stampMs, state: waiting, ending: endedUnseen}
	t.index.set(ci, &c.tree, offset, i)
	c.waiting++
	t.subs.Mut(c.sub).waiting++
	t.makeReady(i)
}
