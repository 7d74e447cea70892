package tasks

import "slices"

// Omits reports whether a session has declared all of its tasks, and the tag with this hash is none of them.
func (t *Table) Omits(session uint64, key Key, hash uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.sessions[session]
	return l != nil && !l.partial && l.key.Key == key && !slices.Contains(l.rows, t.subs[key].find(hash))
}

// IsDeclared reports whether a worker has declared a task, which stays so for a day after its last worker or job.
func (t *Table) IsDeclared(key Key, hash uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.subs[key].find(hash)
	return r != nil && r.declared
}

// Unwanted is a tag whose jobs wait because no live session of their group wants it.
type Unwanted struct {
	Key
	Hash   uint64
	Offset uint64 // of one such job, in Queue
	Queue  uint16
}
