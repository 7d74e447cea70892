package lease

import "github.com/leasemq/leasemq/codec"

// A group can become ordered after a job has given its order key to a child. If that job blocked the key while it is
// suspended or retrying, it could wait forever for the child. It therefore yields the key. That is derived from the
// job's steps, so no snapshot has it.

// yieldKey lets entry i of key queue l yield its key if it waits, is in an ordered group, and shares the key with a
// child. It reports whether it does so, and the caller must then refresh the key.
func (t *Table) yieldKey(i, l uint32) bool {
	e := t.entries.At(i)
	c := t.cursors.At(e.cursor)
	if e.state != requeued || e.ready || c.sub == 0 || t.SharesKey == nil {
		return false
	}
	if group, _ := t.Keys.KeyOf(l); !t.Keys.IsOrdered(group) {
		return false
	}
	yields := t.SharesKey(codec.JobPlace{Sub: t.subs.At(c.sub).id, Queue: c.queue, Offset: e.offset})
	t.Keys.SetYielding(c.keys, e.offset, yields)
	return yields
}

// FindYielding finds the waiting jobs that yield their keys. It must be called after a snapshot's steps are loaded.
func (t *Table) FindYielding() {
	if t.Keys.Members() == 0 {
		return
	}
	for i := uint32(1); i < t.entries.End(); i++ {
		if !t.entries.Used(i) || t.entries.At(i).state != requeued {
			continue
		}
		if l := t.keyQueueOf(i); l != 0 && t.yieldKey(i, l) {
			t.Keys.Refresh(l)
		}
	}
}
