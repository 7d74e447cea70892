package lease

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
)

// In an ordered group, a retrying message blocks its key until its back-off ends. If that is after its start deadline,
// the key would wait for a message that never runs again. The table does not know deadlines, so it reports such
// blockers to the broker, which reads them and appends a TOO_LATE record. A message that is set aside (aside.go) is a
// blocker too.

// Blocker names a message that blocks its key while it is retrying or set aside.
type Blocker struct {
	Sub uint32 // id of the subscription
	codec.HeldMessage
}

// isBlocker reports whether entry i blocks its key in a back-off, or while it is set aside. The short wait after an expiry
// does not count, because it is meant for a late ack.
func (t *Table) isBlocker(i uint32) bool {
	e := t.entries.At(i)
	if e.state != requeued || e.ready {
		return false
	}
	if sub := t.cursors.At(e.cursor).sub; sub == 0 || (e.ending.byTime() || e.ending == endedSuspended) && !t.Aside.contains(sub, i) {
		return false
	}
	l := t.keyQueueOf(i)
	if l == 0 {
		return false
	}
	group, hash := t.Keys.KeyOf(l)
	return t.Keys.IsOrdered(group) && hash != keytable.NoKey
}

// reportBlocker calls OnBlocker if entry i is a blocker.
func (t *Table) reportBlocker(i uint32) {
	if t.OnBlocker != nil && t.isBlocker(i) {
		e := t.entries.At(i)
		c := t.cursors.At(e.cursor)
		t.OnBlocker(Blocker{t.subs.At(c.sub).id, codec.HeldMessage{Queue: c.queue, Offset: e.offset, Token: e.token}})
	}
}

// ReportBlockers calls OnBlocker for the existing blockers. It examines at most limit entries, beginning at the index
// from, and returns the index at which to continue, or 0 after the last entry.
func (t *Table) ReportBlockers(from uint32, limit int) (next uint32) {
	if t.Keys.Members() == 0 {
		return 0
	}
	for i := max(from, 1); i < t.entries.End(); i++ {
		if limit--; limit < 0 {
			return i
		}
		if t.entries.Used(i) {
			t.reportBlocker(i)
		}
	}
	return 0
}

// LookAtBlocker returns the state of b. ok is false if b has stopped being a blocker.
func (t *Table) LookAtBlocker(b Blocker) (l Look, ok bool) {
	slot, ok := t.Subs.SlotOf(b.Sub)
	if !ok {
		return l, false
	}
	i, e := t.lookup(slot, b.Queue, b.Offset)
	if e == nil || e.token != b.Token || !t.isBlocker(i) {
		return l, false
	}
	return t.Look(slot, b.Queue, b.Offset), true
}

// TooLate applies a TOO_LATE record, which makes dead letters of messages that are requeued or have never been
// delivered. Each keeps the ending of its last lease, which decides what the receipt of that lease may still do.
func (t *Table) TooLate(r *codec.TooLate, stampMs int64) {
	slot, ok := t.Subs.SlotOf(r.Sub)
	for k := range r.Messages {
		m := &r.Messages[k]
		c, i := t.messageOf(r.Sub, m)
		switch {
		case i != 0 && t.entries.At(i).state == requeued:
			t.leaveRequeued(c, i)
		case i == 0 && ok && m.Token == 0 && int(m.Queue) < len(t.queues[slot]):
			if c, i = t.takeUndelivered(t.queues[slot][m.Queue], m.Offset); i != 0 {
				t.entries.Mut(i).ending = endedTooLate
			}
		default:
			i = 0
		}
		if i == 0 {
			t.violate("offset %d with token %d is reported as too late but is leased or has ended", m.Offset, m.Token)
			continue
		}
		t.entries.Mut(i).sinceMs = stampMs
		t.makeDead(c, i)
		t.keyMessageDied(i)
	}
}
