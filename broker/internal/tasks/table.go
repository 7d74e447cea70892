// Package tasks counts the attempts of each task. A task is the tag of a message.
//
// The broker counts, so the numbers include the jobs that kill their workers. It keeps no state per job: when an attempt
// ends, the caller looks up the hash of the job's tag in the queue index. All counts live in the leader's memory.
//
// Senders choose tags, so the number of rows is limited. Tasks that workers have declared have their own limit, which
// senders cannot use up. All tasks without a row share the row "other" of their subscription.
//
// A Table has its own lock, which is held briefly and may be taken under the journal lock. Times are on the lease clock.
package tasks

import (
	"maps"
	"sync"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Limits of the number of rows. A row takes 4 KB, and up to 50 KB if its times vary widely.
const (
	MaxDeclared      = protocol.MaxDeclaredTasks
	MaxUndeclared    = 1000
	MaxUndeclaredOf  = 50 // in one subscription
	declaredLifeMs   = 24 * 60 * minuteMs
	undeclaredLifeMs = 60 * minuteMs
)

// Key names a subscription by the ids of its group and its topic. It need not exist yet.
type Key struct{ Group, Topic uint32 }

// Outcome says how an attempt ended.
type Outcome uint8

// The outcomes. Died is counted in addition to the outcome of the attempt that made its job a dead letter.
const (
	Done Outcome = iota
	Failed
	Expired
	Lost
	Postponed
	Died
	Suspended // only its time is reported
	Outcomes  // the number of outcomes
)

// Event is the end of an attempt.
type Event struct {
	Key
	Hash    uint64 // codec.TagHash of the job's tag
	Offset  uint64 // of the job; only the caller uses Offset and Queue
	Queue   uint16
	Outcome Outcome
	End     protocol.AttemptEnd // of a failure
	Text    string              // the error of a failure, or the reason of a postponement
	Print   uint64              // the fingerprint of a failure's Text
	RanMs   int64               // the time since the delivery; negative if it is unknown
	ID      codec.MessageID     // with Done
}

// Failure returns the event for an attempt that has failed in some way.
func Failure(end protocol.AttemptEnd, text string) Event {
	e := Event{Outcome: Failed, End: end, Text: text}
	switch end {
	case protocol.AttemptExpired, protocol.AttemptTaken:
		e.Outcome = Expired
	case protocol.AttemptLost:
		e.Outcome = Lost
	}
	return e
}

// Start is the delivery of a job with a tag.
type Start struct {
	Tag       []byte
	First     bool  // it is the job's first attempt
	VisibleMs int64 // when the job became ready, on any clock; only with First
}

// Table holds the rows of all tasks. It is safe for concurrent use.
type Table struct {
	mu       sync.Mutex
	beganMs  int64
	tidiedMs int64
	subs     map[Key]*subscription // only those that have a row with a name

	declared, undeclared int // numbers of rows
	declarations
}

// subscription holds the rows of one group and topic.
type subscription struct {
	named      map[uint64]*row // by the hash of the tag
	undeclared int
	untagged   row
	other      row
	unnamed    totals // of all rows that are not declared
}

// NewTable returns an empty table.
func NewTable() *Table {
	return &Table{subs: map[Key]*subscription{}, declarations: newDeclarations()}
}

// Begin notes when the counting begins.
func (t *Table) Begin(nowMs int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.beganMs = nowMs
}

// BeganMs returns the time that was passed to Begin.
func (t *Table) BeganMs() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.beganMs
}

// HasRows reports whether a subscription has rows. If not, its jobs without a tag are not counted.
func (t *Table) HasRows(key Key) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.subs[key] != nil
}

// Count counts events. It calls needsName instead for each event whose task is to get a row; pass those to CountNamed.
// needsName must not use the table, and returns false if the event is to count as "other".
func (t *Table) Count(events []Event, nowMs int64, needsName func(*Event) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var sub *subscription
	var r *row
	for i := range events {
		e := &events[i]
		if i == 0 || e.Key != events[i-1].Key {
			sub, r = t.subs[e.Key], nil
		}
		if r == nil || r.hash != e.Hash {
			r = sub.find(e.Hash)
		}
		switch {
		case r != nil:
			r.count(e, nowMs)
		case e.Hash == 0 || t.hasRoom(sub) && needsName(e):
		case sub != nil:
			sub.other.count(e, nowMs)
		}
	}
}

// CountNamed counts an event whose task has the given name. With a nil name, it counts the event as "other".
func (t *Table) CountNamed(e *Event, name []byte, nowMs int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var r *row
	if name != nil {
		r = t.rowFor(e.Key, name, nowMs)
	} else if sub := t.subs[e.Key]; sub != nil {
		r = &sub.other
	}
	if r != nil {
		r.count(e, nowMs)
	}
}

// Started gives the tasks of delivered jobs their rows, and counts how long the jobs have waited. Each start stands for
// weight jobs. visibleNowMs is the current time on the clock of Start.VisibleMs.
func (t *Table) Started(key Key, starts []Start, weight uint64, nowMs, visibleNowMs int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.removeExpired(nowMs)
	for _, s := range starts {
		if r := t.rowFor(key, s.Tag, nowMs); r != nil && s.First {
			r.countWait(visibleNowMs-s.VisibleMs, weight, nowMs)
		}
	}
}

// find returns the row of a hash, or nil. sub may be nil.
func (sub *subscription) find(hash uint64) *row {
	switch {
	case sub == nil:
		return nil
	case hash == 0:
		return &sub.untagged
	}
	return sub.named[hash]
}

// hasRoom reports whether a subscription, which may be nil, can get another undeclared row.
func (t *Table) hasRoom(sub *subscription) bool {
	return t.undeclared < MaxUndeclared && (sub == nil || sub.undeclared < MaxUndeclaredOf)
}

// rowFor returns the row in which a tag counts, and adds one if there is room. It returns nil if the subscription has
// no rows and can get none.
func (t *Table) rowFor(key Key, tag []byte, nowMs int64) *row {
	sub, hash := t.subs[key], codec.TagHash(tag)
	switch r := sub.find(hash); {
	case r != nil:
		return r
	case hash != 0 && t.hasRoom(sub):
		return t.add(key, hash, string(tag), nowMs)
	case sub != nil:
		return &sub.other
	}
	return nil
}

// add adds an undeclared row.
func (t *Table) add(key Key, hash uint64, name string, nowMs int64) *row {
	sub := t.subs[key]
	if sub == nil {
		sub = &subscription{named: map[uint64]*row{}, unnamed: newTotals()}
		sub.untagged.init(0, "", &sub.unnamed, nowMs)
		sub.other.init(0, "", &sub.unnamed, nowMs)
		t.subs[key] = sub
	}
	r := new(row)
	r.init(hash, name, &sub.unnamed, nowMs)
	sub.named[hash] = r
	sub.undeclared++
	t.undeclared++
	return r
}

// removeExpired removes the rows that have expired, at most once a minute.
func (t *Table) removeExpired(nowMs int64) {
	if nowMs-t.tidiedMs < minuteMs {
		return
	}
	t.tidiedMs = nowMs
	t.removeRows(func(_ Key, r *row) bool {
		if r.declared {
			return r.workers == 0 && nowMs-r.usedMs > declaredLifeMs
		}
		return nowMs-r.usedMs > undeclaredLifeMs
	})
}

// Forget removes the rows of a deleted group or topic. The other id is 0.
//
// It also withdraws their declarations. A session can outlive its topic and read a new one of the same name, whose tasks
// would otherwise seem to have no worker.
func (t *Table) Forget(group, topic uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	deleted := func(key Key, _ *row) bool { return key.Group == group || key.Topic == topic }
	t.removeRows(deleted)
	for key, l := range t.lists {
		if deleted(key.Key, nil) {
			for session := range l.sessions {
				t.withdraw(session, 0) // the time would only be noted in the removed rows
			}
		}
	}
}

func (t *Table) removeRows(remove func(Key, *row) bool) {
	for key, sub := range t.subs {
		maps.DeleteFunc(sub.named, func(_ uint64, r *row) bool {
			switch {
			case !remove(key, r):
				return false
			case r.declared:
				t.declared--
			default:
				t.undeclared--
				sub.undeclared--
			}
			return true
		})
		if len(sub.named) == 0 {
			delete(t.subs, key)
		}
	}
}
