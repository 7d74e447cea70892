package tasks

import (
	"crypto/sha256"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// maxLists limits the different lists of tasks that live sessions have declared, to 20 MB in all. A session with a further
// list counts as one that has declared nothing.
const maxLists = 1000

// declarations holds which live session can run which tasks.
type declarations struct {
	lists    map[listKey]*list
	sessions map[uint64]*list
	complete map[uint32]uint32 // by group: the number of sessions that have declared all their tasks
}

type listKey struct {
	Key
	digest [sha256.Size]byte
}

// list is a declaration. The workers of one deployment share it.
type list struct {
	key       listKey
	partial   bool
	rows      []*row
	scheduled []bool // for each row
	sessions  map[uint64]struct{}
}

func newDeclarations() declarations {
	return declarations{lists: map[listKey]*list{}, sessions: map[uint64]*list{}, complete: map[uint32]uint32{}}
}

// Digest identifies the content of a declaration. It is too slow for the journal lock.
func Digest(r protocol.DeclareTasksRequest) [sha256.Size]byte {
	r.Session = 0
	return sha256.Sum256(r.Append(nil))
}

// Declare notes the tasks that a live session can run, in place of those that it has declared before.
func (t *Table) Declare(key Key, r *protocol.DeclareTasksRequest, digest [sha256.Size]byte, nowMs int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.withdraw(r.Session, nowMs)
	t.removeExpired(nowMs)
	l := t.lists[listKey{key, digest}]
	if l == nil {
		if len(t.lists) == maxLists {
			return
		}
		l = t.newList(listKey{key, digest}, r, nowMs)
	}
	t.sessions[r.Session], l.sessions[r.Session] = l, struct{}{}
	t.countWorker(l, 1, nowMs)
}

func (t *Table) newList(key listKey, r *protocol.DeclareTasksRequest, nowMs int64) *list {
	pending, added := make(map[uint64]bool, len(r.Tasks)), 0 // the tasks that are not yet in the list
	for _, x := range r.Tasks {
		hash := codec.TagHash(x.Tag)
		if row := t.subs[key.Key].find(hash); row == nil || !row.declared {
			added++
		}
		pending[hash] = true
	}
	if t.declared+added > MaxDeclared { // tasks that workers can run matter more than those of old deployments
		t.removeRows(func(of Key, x *row) bool { return x.declared && x.workers == 0 && (of != key.Key || !pending[x.hash]) })
	}
	l := &list{key: key, partial: r.Partial, sessions: map[uint64]struct{}{}}
	for _, x := range r.Tasks {
		hash := codec.TagHash(x.Tag)
		if !pending[hash] {
			continue
		}
		delete(pending, hash)
		row := t.subs[key.Key].find(hash)
		if row == nil || !row.declared {
			if t.declared == MaxDeclared {
				l.partial = true
				continue
			}
			if row == nil {
				row = t.add(key.Key, hash, x.Tag, nowMs)
			}
			row.declared, row.totals = true, new(newTotals())
			t.declared++
			t.undeclared--
			t.subs[key.Key].undeclared--
		}
		l.rows, l.scheduled = append(l.rows, row), append(l.scheduled, x.Scheduled)
	}
	t.lists[key] = l
	return l
}

// SessionEnded withdraws the declaration of a session, if it has one.
func (t *Table) SessionEnded(session uint64, nowMs int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.withdraw(session, nowMs)
}

func (t *Table) withdraw(session uint64, nowMs int64) {
	l := t.sessions[session]
	if l == nil {
		return
	}
	delete(t.sessions, session)
	if delete(l.sessions, session); len(l.sessions) == 0 {
		delete(t.lists, l.key)
	}
	t.countWorker(l, -1, nowMs)
}

// countWorker adds one session with the list l to the counts of workers, or removes one.
func (t *Table) countWorker(l *list, change int32, nowMs int64) {
	for i, r := range l.rows {
		r.workers, r.usedMs = r.workers+uint32(change), nowMs
		if l.scheduled[i] {
			r.scheduled += uint32(change)
		}
	}
	if group := l.key.Group; !l.partial {
		if t.complete[group] += uint32(change); t.complete[group] == 0 {
			delete(t.complete, group)
		}
	}
}

// AllHaveDeclared reports whether a group with the given number of live sessions has any, and all of them have declared
// all their tasks. Only then is a task known to have no worker.
func (t *Table) AllHaveDeclared(group, sessions uint32) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return sessions > 0 && t.complete[group] == sessions
}

// IsScheduled reports whether a live session has declared a task together with its schedule.
func (t *Table) IsScheduled(key Key, hash uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.subs[key].find(hash)
	return r != nil && r.scheduled > 0
}

// Workers returns the live sessions that have declared a task, in no particular order.
func (t *Table) Workers(key Key, hash uint64) (sessions []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.subs[key].find(hash)
	for _, l := range t.lists {
		if l.key.Key == key && slices.Contains(l.rows, r) {
			sessions = slices.AppendSeq(sessions, maps.Keys(l.sessions))
		}
	}
	return sessions
}
