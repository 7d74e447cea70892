package delay

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// View is a frozen copy of a Table. One goroutine may read it without the journal lock while the table changes.
type View struct {
	segmentBytes   uint64
	next, lastFire uint64
	marksFrom      [Kinds]int64
	dense          *slab.Slab[denseChunk]
	sparse         *slab.Slab[sparseChunk]
	segments       *slab.Slab[segmentCount]
	lateDeliveries *slab.Slab[lateDelivery]
	marks          *slab.Slab[fireMark]
	topics         *slab.Slab[topicCount]
}

// Freeze returns a view of the current state. The view is valid until Thaw, and only one can exist at a time.
func (t *Table) Freeze() *View {
	return &View{
		t.segmentBytes, t.next, t.lastFire, t.marksFrom, t.dense.Freeze(), t.sparse.Freeze(), t.segments.Freeze(),
		t.lateDeliveries.Freeze(), t.marks.Freeze(), t.topics.Freeze(),
	}
}

// Thaw releases the view, which must no longer be in use. It does nothing if there is no view.
func (t *Table) Thaw() {
	t.dense.Thaw()
	t.sparse.Thaw()
	t.segments.Thaw()
	t.lateDeliveries.Thaw()
	t.marks.Thaw()
	t.topics.Thaw()
}

// Rows calls emit for each snapshot row of the view, and returns the first error from emit. A row is valid only during
// the call.
func (v *View) Rows(emit func(kind codec.RowKind, row []byte) error) error {
	var b []byte
	write := func(kind codec.RowKind, row interface{ Append([]byte) []byte }) error {
		b = row.Append(b[:0])
		return emit(kind, b)
	}
	if err := write(codec.RowDelay,
		&codec.DelayRow{Next: v.next, LastFire: v.lastFire, DurationFrom: v.marksFrom[Duration],
			CalendarFrom: v.marksFrom[Calendar]}); err != nil {
		return err
	}
	if err := v.pendingRows(write); err != nil {
		return err
	}
	for _, slot := range sorted(v.segments, func(x *segmentCount) []uint64 { return []uint64{x.segment} }) {
		x := v.segments.At(slot)
		if err := write(codec.RowDelayedSegment,
			&codec.DelayedSegmentRow{Segment: x.segment * v.segmentBytes, Messages: x.messages,
				Bytes: x.bytes}); err != nil {
			return err
		}
	}
	for _, slot := range sorted(v.lateDeliveries,
		func(x *lateDelivery) []uint64 { return []uint64{x.segment, uint64(x.topic), uint64(x.queue)} }) {
		x := v.lateDeliveries.At(slot)
		row := codec.LateRow{Segment: x.segment * v.segmentBytes, Topic: x.topic, Queue: x.queue, End: x.end, FiredMs: x.firedMs}
		if err := write(codec.RowLate, &row); err != nil {
			return err
		}
	}
	for _, slot := range sorted(v.marks,
		func(x *fireMark) []uint64 { return []uint64{x.last, uint64(x.kind), uint64(x.second)} }) {
		x := v.marks.At(slot)
		if err := write(codec.RowFireMark,
			&codec.FireMarkRow{Kind: codec.DelayKind(x.kind), Second: x.second, First: x.first,
				Last: x.last}); err != nil {
			return err
		}
	}
	for _, slot := range sorted(v.topics, func(x *topicCount) []uint64 { return []uint64{uint64(x.id)} }) {
		x := v.topics.At(slot)
		if err := write(codec.RowDelayedTopic,
			&codec.DelayedTopicRow{Topic: x.id, Pending: x.pending, Emptied: x.emptiedAt}); err != nil {
			return err
		}
	}
	return nil
}

// sorted returns the used slots of s, sorted by key.
func sorted[T any](s *slab.Slab[T], key func(*T) []uint64) []uint32 {
	slots := make([]uint32, 0, s.Len())
	for slot := uint32(1); slot < s.End(); slot++ {
		if s.Used(slot) {
			slots = append(slots, slot)
		}
	}
	slices.SortFunc(slots, func(a, b uint32) int { return slices.Compare(key(s.At(a)), key(s.At(b))) })
	return slots
}

// pendingRows writes one row for each dense or sparse chunk, in order of their numbers.
func (v *View) pendingRows(write func(codec.RowKind, interface{ Append([]byte) []byte }) error) error {
	type chunk struct {
		key uint64
		ref chunkRef
	}
	chunks := make([]chunk, 0, v.dense.Len()+v.sparse.Len())
	for slot := uint32(1); slot < v.dense.End(); slot++ {
		if v.dense.Used(slot) {
			chunks = append(chunks, chunk{v.dense.At(slot).key, chunkRef{slot: slot}})
		}
	}
	for slot := uint32(1); slot < v.sparse.End(); slot++ {
		if v.sparse.Used(slot) {
			chunks = append(chunks, chunk{v.sparse.At(slot).key, chunkRef{slot, true}})
		}
	}
	slices.SortFunc(chunks, func(a, b chunk) int { return cmp.Compare(a.key, b.key) })
	var row codec.PendingRow
	for _, c := range chunks {
		row.First, row.At = c.key*chunkNumbers, row.At[:0]
		if c.ref.sparse {
			x := v.sparse.At(c.ref.slot)
			row.At = append(row.At, x.at[:x.n]...)
		} else {
			v.dense.At(c.ref.slot).each(func(at uint16) { row.At = append(row.At, at) })
		}
		if err := write(codec.RowPending, &row); err != nil {
			return err
		}
	}
	return nil
}

// Load adds one snapshot row to a table that started empty. The caller must call Loaded after the last row. After an
// error, the table is unusable.
func (t *Table) Load(kind codec.RowKind, b []byte) (err error) {
	switch kind {
	case codec.RowDelay:
		var r codec.DelayRow
		if err = r.Decode(b); err == nil {
			t.next, t.lastFire, t.marksFrom = r.Next, r.LastFire, [Kinds]int64{r.DurationFrom, r.CalendarFrom}
		}
	case codec.RowPending:
		var r codec.PendingRow
		if err = r.Decode(b); err == nil {
			err = t.loadPending(&r)
		}
	case codec.RowDelayedSegment:
		var r codec.DelayedSegmentRow
		if err = r.Decode(b); err == nil {
			slot := t.segments.Alloc()
			*t.segments.Mut(slot) = segmentCount{r.Segment / t.segmentBytes, r.Messages, r.Bytes}
			t.segmentOf[r.Segment/t.segmentBytes] = slot
			t.bytes += r.Bytes
		}
	case codec.RowLate:
		var r codec.LateRow
		if err = r.Decode(b); err == nil {
			t.noteLateDelivery(r.Segment/t.segmentBytes, lateQueue{r.Topic, r.Queue}, r.End, r.FiredMs)
		}
	case codec.RowFireMark:
		var r codec.FireMarkRow
		if err = r.Decode(b); err == nil && Kind(r.Kind) >= Kinds {
			err = fmt.Errorf("delay: fire mark of unknown kind %d", r.Kind)
		}
		if err == nil {
			key := markKey{r.Second, Kind(r.Kind)}
			t.noteFire(key, r.Last)
			t.marks.Mut(t.markOf[key]).first = r.First
		}
	case codec.RowDelayedTopic:
		var r codec.DelayedTopicRow
		if err = r.Decode(b); err == nil {
			slot := t.topics.Alloc()
			*t.topics.Mut(slot) = topicCount{r.Topic, r.Pending, r.Emptied}
			t.topicOf[r.Topic] = slot
		}
	default:
		err = fmt.Errorf("delay: row of unknown kind %d", kind)
	}
	return err
}

func (t *Table) loadPending(r *codec.PendingRow) error {
	if r.First%chunkNumbers != 0 || len(r.At) == 0 || r.First+uint64(r.At[len(r.At)-1]) >= t.next {
		return fmt.Errorf("delay: invalid row of pending numbers: it begins at %d and has %d numbers, and the next number is %d",
			r.First, len(r.At), t.next)
	}
	if _, known := t.chunkOf[r.First/chunkNumbers]; known {
		return fmt.Errorf("delay: the row of pending numbers that begins at %d appears twice", r.First)
	}
	for i, at := range r.At {
		if at >= chunkNumbers || i > 0 && at <= r.At[i-1] {
			return fmt.Errorf("delay: pending number %d is out of range or order in the row that begins at %d",
				r.First+uint64(at), r.First)
		}
		t.setPending(r.First + uint64(at))
	}
	t.pending += uint64(len(r.At))
	key := r.First / chunkNumbers
	if len(r.At) <= maxSparse && t.next >= r.First+chunkNumbers {
		t.makeSparse(key, t.chunkOf[key].slot)
	}
	return nil
}

// Loaded completes the loading of a snapshot. It returns an error if the rows contradict each other.
func (t *Table) Loaded() error {
	kept := uint64(0)
	for _, slot := range t.topicOf {
		kept += t.topics.At(slot).pending
	}
	if kept > t.pending {
		return fmt.Errorf("delay: %d messages are pending, but the topics count %d", t.pending, kept)
	}
	t.forgotten = t.pending - kept
	return t.Audit()
}

// Hash returns a hash that is equal for equal states. It walks the whole table.
func (t *Table) Hash() uint64 {
	h := xxhash.New()
	v := View{t.segmentBytes, t.next, t.lastFire, t.marksFrom, t.dense, t.sparse, t.segments, t.lateDeliveries, t.marks,
		t.topics}
	_ = v.Rows(func(kind codec.RowKind, row []byte) error {
		_, _ = h.Write(binary.LittleEndian.AppendUint16(nil, uint16(kind)))
		_, _ = h.Write(row) // never fails
		return nil
	})
	return h.Sum64()
}

// Audit recomputes the table's counters and indexes, and returns an error for the first inconsistency.
func (t *Table) Audit() error {
	var pending, messages, bytes, kept uint64
	for key, ref := range t.chunkOf {
		n := uint64(0)
		if ref.sparse {
			x := t.sparse.At(ref.slot)
			n = uint64(x.n)
			if x.key != key || x.n == 0 || !slices.IsSorted(x.at[:x.n]) {
				return fmt.Errorf("delay: sparse chunk %d is invalid: key %d, numbers %v", key, x.key, x.at[:x.n])
			}
		} else {
			x := t.dense.At(ref.slot)
			x.each(func(uint16) { n++ })
			if x.key != key || uint64(x.count) != n || n == 0 {
				return fmt.Errorf("delay: dense chunk %d is invalid: key %d, %d bits set, counter %d",
					key, x.key, n, x.count)
			}
		}
		pending += n
	}
	for segment, slot := range t.segmentOf {
		x := t.segments.At(slot)
		if x.segment != segment || x.messages == 0 {
			return fmt.Errorf("delay: the count of segment %d is invalid: segment %d, %d messages",
				segment, x.segment, x.messages)
		}
		messages, bytes = messages+x.messages, bytes+x.bytes
	}
	for id, slot := range t.topicOf {
		if t.topics.At(slot).id != id {
			return fmt.Errorf("delay: topic %d is indexed to the count of topic %d", id, t.topics.At(slot).id)
		}
		kept += t.topics.At(slot).pending
	}
	if pending != t.pending || messages != pending || bytes != t.bytes || kept+t.forgotten != pending {
		return fmt.Errorf("delay: %d pending, counter %d; segments: %d with %d bytes, counter %d; topics: %d, forgotten %d",
			pending, t.pending, messages, bytes, t.bytes, kept, t.forgotten)
	}
	if len(t.chunkOf) != t.dense.Len()+t.sparse.Len() || len(t.segmentOf) != t.segments.Len() ||
		t.countLateDeliveries() != t.lateDeliveries.Len() ||
		len(t.markOf) != t.marks.Len() || t.countCurrentMarkRefs() != t.marks.Len() ||
		len(t.topicOf) != t.topics.Len() {
		return fmt.Errorf("delay: an index does not have exactly one element per row")
	}
	return nil
}

func (t *Table) countLateDeliveries() (n int) {
	for _, queues := range t.lateOf {
		n += len(queues)
	}
	return n
}

// countCurrentMarkRefs counts the elements of markOrder that point to an existing fire mark and hold the position of
// that mark's newest FIRE record. A consistent table has exactly one such element per fire mark.
func (t *Table) countCurrentMarkRefs() (n int) {
	for _, p := range t.markOrder {
		if t.isCurrent(p) {
			n++
		}
	}
	return n
}
