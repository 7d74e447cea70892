package lease

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// The data of a result stays in its RESULT record. The table keeps only where that record is, by subscription and
// message id, so a result can be found after retention has deleted its message, and survives a reset.
//
// Results are forgotten as tombstones are (settled.go): after the time that their group sets, or when there are more than
// MaxResults, in which case the subscription that has the most loses its oldest.

const (
	// minRowLifeMs keeps the row of a result that expires sooner, for the waits that began before it expired.
	minRowLifeMs = 60_000
	// MaxResults limits the results of all subscriptions, each of which takes 56 bytes of memory. It is not
	// configurable, because a replay must forget the same results.
	MaxResults = 4 << 20
)

// result is the row of one result. It takes 48 bytes.
type result struct {
	born     uint64 // the serial that, with epoch, forms the id of the message
	offset   uint64
	position uint64 // of the RESULT record
	sinceMs  int64
	sub      uint32 // subscription id
	epoch    uint32
	next     uint32 // the next result of the same subscription
	queue    uint16
	kind     codec.ResultKind
}

func (r *result) MapKey() (sub uint32, born uint64) { return r.sub, r.born }

func (r *result) kept() codec.KeptResult {
	return codec.KeptResult{
		ID: codec.NewMessageID(r.epoch, r.born), Queue: r.queue, Kind: r.kind, Offset: r.offset, Position: r.position,
		SinceMs: r.sinceMs,
	}
}

// resultSet holds the results of all subscriptions.
type resultSet struct {
	rowMap[result, *result]
	max     int
	live    int // excludes the results of dropped subscriptions
	bySize  sizeHeap
	dropped []uint32 // the first rows of the lists of dropped subscriptions, which are freed in steps
	// keepMs has the time for which results stay, by group id, unless that is the default. It is derived from the rules.
	keepMs map[uint32]int64
}

func newResultSet() resultSet {
	return resultSet{rowMap: newRowMap[result](), max: MaxResults, keepMs: map[uint32]int64{}}
}

// resultLifeMs returns how long the results of a subscription stay.
func (t *Table) resultLifeMs(slot uint32) int64 {
	if ms, ok := t.results.keepMs[t.subs.At(slot).group]; ok {
		return ms
	}
	return protocol.DefaultKeepResultsMs
}

// KeepResultsFor sets how long the results of a group stay, including those that it already has. A change forgets the
// results that have expired by either time, so that a longer time brings none back. It visits all of the group's results.
func (t *Table) KeepResultsFor(group uint32, ms uint64, stampMs int64) {
	const longestMs = 1 << 62 // can be added to a time
	lifeMs := int64(min(ms, longestMs))
	for _, slot := range t.ofGroup[group] {
		if oldMs := t.resultLifeMs(slot); oldMs != lifeMs {
			t.dropResultsUpTo(slot, stampMs-min(oldMs, lifeMs))
		}
	}
	if lifeMs == protocol.DefaultKeepResultsMs {
		delete(t.results.keepMs, group)
	} else {
		t.results.keepMs[group] = lifeMs
	}
}

// dropResultsUpTo forgets the results of a subscription that were stored at or before sinceMs. They need not be the first
// in its list, because a result from after a reset takes the place of the earlier one.
func (t *Table) dropResultsUpTo(slot uint32, sinceMs int64) {
	l, set := &t.subs.Mut(slot).results, &t.results
	l.tail = 0
	for i, next := l.head, uint32(0); i != 0; i = next {
		r := set.rows.At(i)
		next = r.next
		switch {
		case r.sinceMs > sinceMs:
			l.tail = i
			continue
		case l.tail == 0:
			l.head = next
		default:
			set.rows.Mut(l.tail).next = next
		}
		l.count--
		set.live--
		set.remove(i)
	}
	set.bySize.resize(slot, l.count)
}

// Result applies the RESULT record at a log position, which acks a message and stores its result.
func (t *Table) Result(r *codec.Result, position uint64, stampMs int64) {
	violations := t.violations
	run := [1]codec.SettleRun{{Queue: r.Queue, Lost: r.Lost, Count: 1, Offset: r.Offset, Token: r.Token}}
	t.Settle(&codec.Settle{Sub: r.Sub, Session: r.Session, Runs: run[:]}, stampMs)
	if t.violations != violations {
		return
	}
	t.keepResult(t.byID[r.Sub], &codec.KeptResult{
		ID: r.ID, Queue: r.Queue, Kind: r.Kind, Offset: r.Offset, Position: position, SinceMs: stampMs,
	})
	t.freeDroppedResults(2)
	for t.results.live > t.results.max {
		t.dropOldestResult(t.results.bySize.slots[0])
	}
}

// MoveResult applies the RESULT_COPY record at a log position. The result keeps its age.
func (t *Table) MoveResult(r *codec.ResultCopy, position uint64) {
	_, born := r.ID.Parts()
	if i := t.results.find(r.Sub, born); i != 0 && t.results.rows.At(i).position == r.From {
		t.results.rows.Mut(i).position = position
	}
}

// PlacedResult says where the log has a result, and whose it is.
type PlacedResult struct {
	Position     uint64
	Group, Topic uint32 // ids
	SinceMs      int64  // when it was stored, on the lease clock
}

// EachResultBetween calls visit with the results that lie in the log range [first, end), and that have not expired at
// nowMs on the lease clock. It continues at from and stops at next, as NotesBetween does. visit must not change the
// table.
func (t *Table) EachResultBetween(
	first, end uint64, nowMs int64, from uint32, limit int, visit func(PlacedResult),
) (next uint32) {
	rows := t.results.rows
	for i := max(from, 1); i < rows.End(); i++ {
		if limit--; limit < 0 {
			return i
		}
		if r := rows.At(i); rows.Used(i) && r.position >= first && r.position < end {
			if slot, ok := t.byID[r.sub]; ok && nowMs < r.sinceMs+t.resultLifeMs(slot) {
				s := t.subs.At(slot)
				visit(PlacedResult{Position: r.position, Group: s.group, Topic: s.topic, SinceMs: r.sinceMs})
			}
		}
	}
	return 0
}

// ResetToken returns the newest fencing token at the latest reset of one of a subscription's queues, or 0 if there was
// no reset. A result or output whose token is not above it belongs to an earlier run of its job.
func (t *Table) ResetToken(slot uint32, queue uint16) uint64 {
	return t.cursors.At(t.queues[slot][queue]).voidToken
}

// keepResult adds a result to the end of a subscription's list. A result that replaces an earlier one of the same
// message takes its place in the list.
func (t *Table) keepResult(slot uint32, x *codec.KeptResult) {
	s, set := t.subs.Mut(slot), &t.results
	row := result{offset: x.Offset, position: x.Position, sinceMs: x.SinceMs, sub: s.id, queue: x.Queue, kind: x.Kind}
	row.epoch, row.born = x.ID.Parts()
	if i := set.find(row.MapKey()); i != 0 {
		row.next = set.rows.At(i).next
		*set.rows.Mut(i) = row
		return
	}
	i, l := set.add(row), &s.results
	if l.tail != 0 {
		set.rows.Mut(l.tail).next = i
	} else {
		l.head = i
	}
	l.tail = i
	l.count++
	set.live++
	set.bySize.resize(slot, l.count)
}

func (t *Table) dropOldestResult(slot uint32) {
	l, set := &t.subs.Mut(slot).results, &t.results
	i := l.head
	if l.head = set.rows.At(i).next; l.head == 0 {
		l.tail = 0
	}
	l.count--
	set.live--
	set.bySize.resize(slot, l.count)
	set.remove(i)
}

// expireResults forgets up to evictPerRecord results of a subscription that have expired at stampMs.
func (t *Table) expireResults(slot uint32, stampMs int64) {
	for range evictPerRecord {
		i := t.subs.At(slot).results.head
		if i == 0 || t.results.rows.At(i).sinceMs+max(t.resultLifeMs(slot), minRowLifeMs) > stampMs {
			return
		}
		t.dropOldestResult(slot)
	}
}

// dropResults removes the results of a subscription that is being dropped.
func (t *Table) dropResults(slot uint32) {
	if l := t.subs.At(slot).results; l.head != 0 {
		t.results.dropped = append(t.results.dropped, l.head)
		t.results.live -= int(l.count)
		t.results.bySize.resize(slot, 0)
	}
}

// freeDroppedResults frees up to limit rows of dropped subscriptions, and reports whether more remain.
func (t *Table) freeDroppedResults(limit int) (more bool) {
	set := &t.results
	for ; limit > 0 && len(set.dropped) > 0; limit-- {
		last := len(set.dropped) - 1
		i := set.dropped[last]
		if set.dropped[last] = set.rows.At(i).next; set.dropped[last] == 0 {
			set.dropped = set.dropped[:last]
		}
		set.remove(i)
	}
	return len(set.dropped) > 0
}

// ResultOf returns where the log has the result of a message in the subscription at slot. ok is false if there is no
// result, or if it has expired at nowMs on the lease clock.
func (t *Table) ResultOf(slot uint32, id codec.MessageID, nowMs int64) (x codec.KeptResult, ok bool) {
	_, born := id.Parts()
	i := t.results.find(t.subs.At(slot).id, born)
	if i == 0 {
		return x, false
	}
	x = t.results.rows.At(i).kept()
	return x, x.ID == id && nowMs < x.SinceMs+t.resultLifeMs(slot)
}

// TopicOfResult returns the id of the topic in which a message has a result, or 0 if it has none at nowMs on the lease
// clock. It checks every subscription that has results.
func (t *Table) TopicOfResult(id codec.MessageID, nowMs int64) uint32 {
	for _, slot := range t.results.bySize.slots {
		if _, ok := t.ResultOf(slot, id, nowMs); ok {
			return t.subs.At(slot).topic
		}
	}
	return 0
}

// Results returns the number of results of all subscriptions.
func (t *Table) Results() int { return t.results.live }

// hashResults adds the results of a subscription to the table's hash. It adds nothing if there are none, so that nodes
// of a release without results compute the same hash.
func (t *Table) hashResults(s *sub, put func(...uint64)) {
	for i := s.results.head; i != 0; i = t.results.rows.At(i).next {
		r := t.results.rows.At(i)
		put(r.born, uint64(r.epoch)<<32|uint64(r.queue)<<8|uint64(r.kind), r.offset, r.position, uint64(r.sinceMs))
	}
}

// auditResults checks that every result can be found and is on the list of its subscription.
func (t *Table) auditResults() error {
	set, live := &t.results, 0
	for _, slot := range t.Subs() {
		s, n, last := t.subs.At(slot), uint32(0), uint32(0)
		for i := s.results.head; i != 0; i = set.rows.At(i).next {
			if r := set.rows.At(i); r.sub != s.id || set.find(r.MapKey()) != i {
				return fmt.Errorf("the result at position %d is misplaced in subscription %d", r.position, s.id)
			}
			n, last = n+1, i
		}
		if n != s.results.count || last != s.results.tail || n != set.bySize.size[slot] {
			return fmt.Errorf("subscription %d counts %d results, but lists %d", s.id, s.results.count, n)
		}
		live += int(n)
	}
	if live != set.live || len(set.dropped) == 0 && live != set.rows.Len() {
		return fmt.Errorf("there are %d results, but the table counts %d in %d rows", live, set.live, set.rows.Len())
	}
	return nil
}

// results writes the results of a subscription in the order of their list.
func (w *rowWriter) results(s *sub) {
	var row codec.ResultsRow
	for i := s.results.head; i != 0 && w.err == nil; {
		r := w.v.results.At(i)
		row.Results = append(row.Results, r.kept())
		if i = r.next; i == 0 || len(row.Results) == codec.MaxResultsRow {
			w.row(codec.RowResults, row.Append(w.buf))
			row.Results = row.Results[:0]
		}
	}
}

// results loads a row of results of the current subscription.
func (l *Loader) results(b []byte) error {
	var row codec.ResultsRow
	if err := row.Decode(b); err != nil {
		return err
	}
	for i := range row.Results {
		x := &row.Results[i]
		_, born := x.ID.Parts()
		if l.sub == 0 || int(x.Queue) >= len(l.t.queues[l.sub]) || l.t.results.find(l.t.subs.At(l.sub).id, born) != 0 {
			return fmt.Errorf("the result of message %s is a duplicate or belongs to an unknown queue", x.ID)
		}
		l.t.keepResult(l.sub, x)
	}
	return nil
}

var (
	resultsRowBytes = codec.RowBytes(&codec.ResultsRow{})
	resultBytes     = codec.RowBytes(&codec.ResultsRow{Results: make([]codec.KeptResult, 1)}) - resultsRowBytes
)

// resultRowBytes returns an upper bound of the size of the snapshot rows of all results.
func (t *Table) resultRowBytes() int64 {
	rows := len(t.results.bySize.slots) + t.results.live/codec.MaxResultsRow
	return int64(t.results.live)*resultBytes + int64(rows)*(resultsRowBytes+codec.RowBlockBytes)
}

// noteChanged calls OnChanged and OnEnded for a message of cursor c.
func (t *Table) noteChanged(c *cursor, offset uint64, ended bool) {
	if t.OnChanged != nil {
		t.OnChanged(c.sub, c.queue, offset, ended)
	}
	if ended && t.OnEnded != nil {
		t.OnEnded(c.sub, c.queue, offset)
	}
}

// noteDropped calls OnDropped for the offsets [from, end) of cursor c.
func (t *Table) noteDropped(c *cursor, from, end uint64) {
	if t.OnDropped != nil {
		t.OnDropped(c.sub, c.queue, from, end)
	}
}

// Drops returns a number that changes whenever a subscription is removed, purged or reset.
func (t *Table) Drops() uint32 { return t.garbage.drops }
