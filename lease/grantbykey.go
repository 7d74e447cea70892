package lease

import "github.com/leasemq/leasemq/codec"

// GrantByKey applies a GRANT_BY_KEY record, which leases messages to the session in the slot holder, blocks others, and
// records the keys of both.
func (t *Table) GrantByKey(r *codec.GrantByKey, epoch uint32, stampMs int64, holder uint32) {
	keys := r.Keys
	grantRun := func(g *grantBatch, ci uint32, run *codec.GrantRun) {
		g.refundable = g.token
		if !run.Kind.HasKeys() {
			t.grantRun(g, ci, run)
			return
		}
		if len(keys) < int(run.Count) {
			t.violate("the grant has only %d keys left for %d messages at offset %d", len(keys), run.Count, run.Offset)
			return
		}
		t.grantKeyed(g, ci, run, keys[:run.Count])
		keys = keys[run.Count:]
	}
	t.Keys.Grant(stampMs, len(r.Keys), func() { t.grant(&r.Grant, epoch, stampMs, holder, r.AtMs, grantRun) })
}

// grantKeyed applies one run of a GRANT_BY_KEY record. keys has the key hash of each message in the run.
func (t *Table) grantKeyed(g *grantBatch, ci uint32, run *codec.GrantRun, keys []uint64) {
	c := t.cursors.Mut(ci)
	switch run.Kind {
	case codec.RunParked:
		if run.Offset != c.next || c.ahead > 0 && t.anyKnown(ci, c, run) {
			t.violate("blocked run at offset %d overlaps an entry or does not begin at the cursor, which is at %d",
				run.Offset, c.next)
			return
		}
		for k, key := range keys {
			c.next++
			t.Keys.Block(t.ensureCursorKeys(ci), run.Offset+uint64(k), key)
		}
		return
	case codec.RunUnparked:
		for k := range keys {
			if i := t.takeBlocked(ci, c, run.Offset+uint64(k)); i != 0 {
				t.startLease(g, c, i)
			} else {
				t.violate("grant of offset %d, which is not blocked", run.Offset+uint64(k))
			}
		}
		return
	case codec.RunNew, codec.RunAgain:
		t.grantRun(g, ci, run)
	}
	for k, key := range keys {
		i := t.index.Get(ci, &c.entries, run.Offset+uint64(k))
		if key == 0 || i == 0 || t.keyQueueOf(i) != 0 {
			continue
		}
		t.joinKey(i, key)
		if t.entries.At(i).state == leased {
			t.Keys.ChargeStart(t.keyQueueOf(i), g.startMs, g.refundable)
			t.Keys.NoteLeased(c.keys, run.Offset+uint64(k), g.startMs)
		}
	}
}
