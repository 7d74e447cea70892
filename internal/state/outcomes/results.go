package outcomes

import (
	"fmt"
	"iter"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/rowmap"
	"github.com/leasemq/leasemq/internal/container/slab"
	"github.com/leasemq/leasemq/protocol"
)

// The data of a result stays in its RESULT record. Results keeps only where that record is, by subscription and
// message id, so a result can be found after retention has deleted its message, and survives a reset.
//
// Results are forgotten as tombstones are (endings.go): after the time that their group sets, or when there are more
// than MaxResults, in which case the subscription that has the most loses its oldest.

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

// Results holds the results of all subscriptions.
type Results struct {
	// Max is MaxResults, unless a test lowers it.
	Max int

	byKey   rowmap.Map[result, *result]
	subs    []resultsOfSub    // by slot
	slots   map[uint32]uint32 // by subscription id
	live    int               // excludes the results of dropped subscriptions
	bySize  sizeHeap
	dropped []uint32 // the first rows of the lists of dropped subscriptions, which are freed in steps
	// keepMs has the time for which results stay, by group id, unless that is the default. It is derived from the
	// rules.
	keepMs map[uint32]int64
}

// resultsOfSub lists the results of one subscription.
type resultsOfSub struct {
	list
	id, group, topic uint32
}

// NewResults returns an empty table.
func NewResults() *Results {
	return &Results{
		Max: MaxResults, byKey: rowmap.New[result](), slots: map[uint32]uint32{}, keepMs: map[uint32]int64{},
	}
}

// AddSub prepares the slot of a new subscription.
func (s *Results) AddSub(slot, id, group, topic uint32) {
	for int(slot) >= len(s.subs) {
		s.subs = append(s.subs, resultsOfSub{})
	}
	s.subs[slot], s.slots[id] = resultsOfSub{id: id, group: group, topic: topic}, slot
	s.bySize.register(slot, id)
}

// lifeMs returns how long the results of a subscription stay.
func (s *Results) lifeMs(slot uint32) int64 {
	if ms, ok := s.keepMs[s.subs[slot].group]; ok {
		return ms
	}
	return protocol.DefaultKeepResultsMs
}

// KeepFor sets how long the results of a group stay, including those that it already has. A change forgets the
// results that have expired by either time, so that a longer time brings none back. slots lists the group's
// subscriptions, all of whose results it visits.
func (s *Results) KeepFor(group uint32, slots []uint32, ms uint64, stampMs int64) {
	const longestMs = 1 << 62 // can be added to a time
	lifeMs := int64(min(ms, longestMs))
	for _, slot := range slots {
		if oldMs := s.lifeMs(slot); oldMs != lifeMs {
			s.dropUpTo(slot, stampMs-min(oldMs, lifeMs))
		}
	}
	if lifeMs == protocol.DefaultKeepResultsMs {
		delete(s.keepMs, group)
	} else {
		s.keepMs[group] = lifeMs
	}
}

// dropUpTo forgets the results of a subscription that were stored at or before sinceMs. They need not be the first
// in its list, because a result from after a reset takes the place of the earlier one.
func (s *Results) dropUpTo(slot uint32, sinceMs int64) {
	l := &s.subs[slot].list
	l.tail = 0
	for i, next := l.head, uint32(0); i != 0; i = next {
		r := s.byKey.Rows.At(i)
		next = r.next
		switch {
		case r.sinceMs > sinceMs:
			l.tail = i
			continue
		case l.tail == 0:
			l.head = next
		default:
			s.byKey.Rows.Mut(l.tail).next = next
		}
		l.count--
		s.live--
		s.byKey.Remove(i)
	}
	s.bySize.resize(slot, l.count)
}

// Add stores the result of a message, and forgets others if there are too many.
func (s *Results) Add(slot uint32, x *codec.KeptResult) {
	s.link(slot, x)
	s.FreeDropped(2)
	for s.live > s.Max {
		s.dropOldest(s.bySize.slots[0])
	}
}

// Move applies the RESULT_COPY record at a log position. The result keeps its age.
func (s *Results) Move(r *codec.ResultCopy, position uint64) {
	_, born := r.ID.Parts()
	if i := s.byKey.Find(r.Sub, born); i != 0 && s.byKey.Rows.At(i).position == r.From {
		s.byKey.Rows.Mut(i).position = position
	}
}

// PlacedResult says where the log has a result, and whose it is.
type PlacedResult struct {
	Position     uint64
	Group, Topic uint32 // ids
	SinceMs      int64  // when it was stored, on the lease clock
}

// EachBetween calls visit with the results that lie in the log range [first, end), and that have not expired at
// nowMs on the lease clock. It examines at most limit rows, beginning at the index from. next is the index at which to
// continue, or 0 after the last row. visit must not change the table.
func (s *Results) EachBetween(
	first, end uint64, nowMs int64, from uint32, limit int, visit func(PlacedResult),
) (next uint32) {
	rows := s.byKey.Rows
	for i := max(from, 1); i < rows.End(); i++ {
		if limit--; limit < 0 {
			return i
		}
		if r := rows.At(i); rows.Used(i) && r.position >= first && r.position < end {
			if slot, ok := s.slots[r.sub]; ok && nowMs < r.sinceMs+s.lifeMs(slot) {
				sub := &s.subs[slot]
				visit(PlacedResult{Position: r.position, Group: sub.group, Topic: sub.topic, SinceMs: r.sinceMs})
			}
		}
	}
	return 0
}

// link adds a result to the end of a subscription's list. A result that replaces an earlier one of the same
// message takes its place in the list.
func (s *Results) link(slot uint32, x *codec.KeptResult) {
	sub := &s.subs[slot]
	row := result{offset: x.Offset, position: x.Position, sinceMs: x.SinceMs, sub: sub.id, queue: x.Queue, kind: x.Kind}
	row.epoch, row.born = x.ID.Parts()
	if i := s.byKey.Find(row.MapKey()); i != 0 {
		row.next = s.byKey.Rows.At(i).next
		*s.byKey.Rows.Mut(i) = row
		return
	}
	i, l := s.byKey.Add(row), &sub.list
	if l.tail != 0 {
		s.byKey.Rows.Mut(l.tail).next = i
	} else {
		l.head = i
	}
	l.tail = i
	l.count++
	s.live++
	s.bySize.resize(slot, l.count)
}

func (s *Results) dropOldest(slot uint32) {
	l := &s.subs[slot].list
	i := l.head
	if l.head = s.byKey.Rows.At(i).next; l.head == 0 {
		l.tail = 0
	}
	l.count--
	s.live--
	s.bySize.resize(slot, l.count)
	s.byKey.Remove(i)
}

// Expire forgets up to EvictPerRecord results of a subscription that have expired at stampMs.
func (s *Results) Expire(slot uint32, stampMs int64) {
	for range EvictPerRecord {
		i := s.subs[slot].head
		if i == 0 || s.byKey.Rows.At(i).sinceMs+max(s.lifeMs(slot), minRowLifeMs) > stampMs {
			return
		}
		s.dropOldest(slot)
	}
}

// DropSub removes the results of a subscription. FreeDropped frees their memory.
func (s *Results) DropSub(slot uint32) {
	sub := &s.subs[slot]
	if sub.head != 0 {
		s.dropped = append(s.dropped, sub.head)
		s.live -= int(sub.count)
		s.bySize.resize(slot, 0)
	}
	delete(s.slots, sub.id)
	*sub = resultsOfSub{}
}

// FreeDropped frees up to limit rows of dropped subscriptions, and reports whether more remain.
func (s *Results) FreeDropped(limit int) (more bool) {
	for ; limit > 0 && len(s.dropped) > 0; limit-- {
		last := len(s.dropped) - 1
		i := s.dropped[last]
		if s.dropped[last] = s.byKey.Rows.At(i).next; s.dropped[last] == 0 {
			s.dropped = s.dropped[:last]
		}
		s.byKey.Remove(i)
	}
	return len(s.dropped) > 0
}

// Of returns where the log has the result of a message in the subscription at slot. ok is false if there is no
// result, or if it has expired at nowMs on the lease clock.
func (s *Results) Of(slot uint32, id codec.MessageID, nowMs int64) (x codec.KeptResult, ok bool) {
	_, born := id.Parts()
	i := s.byKey.Find(s.subs[slot].id, born)
	if i == 0 {
		return x, false
	}
	x = s.byKey.Rows.At(i).kept()
	return x, x.ID == id && nowMs < x.SinceMs+s.lifeMs(slot)
}

// TopicOf returns the id of the topic in which a message has a result, or 0 if it has none at nowMs on the lease
// clock. It checks every subscription that has results.
func (s *Results) TopicOf(id codec.MessageID, nowMs int64) uint32 {
	for _, slot := range s.bySize.slots {
		if _, ok := s.Of(slot, id, nowMs); ok {
			return s.subs[slot].topic
		}
	}
	return 0
}

// Len returns the number of results of all subscriptions.
func (s *Results) Len() int { return s.live }

// Hash adds the results of a subscription to a hash. It adds nothing if there are none, so that nodes
// of a release without results compute the same hash.
func (s *Results) Hash(slot uint32, put func(...uint64)) {
	for i := s.subs[slot].head; i != 0; i = s.byKey.Rows.At(i).next {
		r := s.byKey.Rows.At(i)
		put(r.born, uint64(r.epoch)<<32|uint64(r.queue)<<8|uint64(r.kind), r.offset, r.position, uint64(r.sinceMs))
	}
}

// Audit checks that every result can be found and is on the list of its subscription.
func (s *Results) Audit() error {
	live := 0
	for _, slot := range s.slots {
		sub, n, last := &s.subs[slot], uint32(0), uint32(0)
		for i := sub.head; i != 0; i = s.byKey.Rows.At(i).next {
			if r := s.byKey.Rows.At(i); r.sub != sub.id || s.byKey.Find(r.MapKey()) != i {
				return fmt.Errorf("the result at position %d is misplaced in subscription %d", r.position, sub.id)
			}
			n, last = n+1, i
		}
		if n != sub.count || last != sub.tail || n != s.bySize.size[slot] {
			return fmt.Errorf("subscription %d counts %d results, but lists %d", sub.id, sub.count, n)
		}
		live += int(n)
	}
	if live != s.live || len(s.dropped) == 0 && live != s.byKey.Rows.Len() {
		return fmt.Errorf("there are %d results, but the table counts %d in %d rows", live, s.live, s.byKey.Rows.Len())
	}
	return nil
}

// ResultsView is a frozen copy of Results, which another goroutine may read without the journal lock.
type ResultsView struct {
	rows *slab.Slab[result]
	subs []resultsOfSub
}

// Freeze returns a view that later changes do not affect. It is valid until Thaw, and only one can exist at a time.
func (s *Results) Freeze() *ResultsView {
	return &ResultsView{s.byKey.Rows.Freeze(), slices.Clone(s.subs)}
}

// Thaw releases the view that Freeze returned.
func (s *Results) Thaw() { s.byKey.Rows.Thaw() }

// Rows yields the snapshot rows with the results of a subscription, in the order of their list. Each row is valid until
// the next one.
func (v *ResultsView) Rows(slot uint32) iter.Seq[*codec.ResultsRow] {
	return func(yield func(*codec.ResultsRow) bool) {
		var row codec.ResultsRow
		for i := v.subs[slot].head; i != 0; {
			r := v.rows.At(i)
			row.Results = append(row.Results, r.kept())
			if i = r.next; i == 0 || len(row.Results) == codec.MaxResultsRow {
				if !yield(&row) {
					return
				}
				row.Results = row.Results[:0]
			}
		}
	}
}

// Load adds a result from a snapshot. It returns false for a duplicate.
func (s *Results) Load(slot uint32, x *codec.KeptResult) bool {
	if _, born := x.ID.Parts(); s.byKey.Find(s.subs[slot].id, born) != 0 {
		return false
	}
	s.link(slot, x)
	return true
}

var (
	resultsRowBytes = codec.RowBytes(&codec.ResultsRow{})
	resultBytes     = codec.RowBytes(&codec.ResultsRow{Results: make([]codec.KeptResult, 1)}) - resultsRowBytes
)

// RowBytes returns an upper bound of the size of the snapshot rows of all results.
func (s *Results) RowBytes() int64 {
	rows := len(s.bySize.slots) + s.live/codec.MaxResultsRow
	return int64(s.live)*resultBytes + int64(rows)*(resultsRowBytes+codec.RowBlockBytes)
}
