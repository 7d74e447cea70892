package dedup

import (
	"fmt"
	"math/bits"
	"sort"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// A snapshot lists the table's items in the following order. Each list keeps its eviction order, so a loaded table
// evicts the same items as the original.
//
//   - The idle producers, and then the producers with chunks.
//   - The chunks, in the order of the eviction queue.
//   - The keys, topic by topic and class by class, oldest first.
//   - The producers with a single message, oldest first.
//   - The jobs of keys.
//   - The holders of keys, their records, and the taken keys.
//
// The row of a key's tag directly follows that of the key.
//
// Snapshots of format version 1 have no rows for single messages. They store such a message as a chunk.

// View is a frozen copy of a Table. One goroutine may read it without the journal lock while the table changes.
type View struct {
	producers *slab.Slab[producer]
	chunks    *slab.Slab[chunk]
	topics    *slab.Slab[topicKeys]
	keys      *slab.Slab[key]
	tags      *slab.Slab[keyTag]
	singles   *slab.Slab[single]
	jobs      *slab.Slab[storedJob]
	queue     uint32 // first chunk of the eviction queue
	idle      uint32 // first idle single
	sent      uint32 // first single that holds a message
	kept      uint32 // first kept key
}

// Freeze returns a view of the current state. The view is valid until Thaw, and only one can exist at a time.
func (t *Table) Freeze() *View {
	return &View{
		producers: t.producers.Freeze(), chunks: t.chunks.Freeze(), topics: t.topics.Freeze(), keys: t.keys.Freeze(),
		singles: t.singles.Freeze(), jobs: t.jobs.Freeze(), queue: t.queue.head, idle: t.idle.head, sent: t.sent.head,
		kept: t.kept.head, tags: t.tags.Freeze(),
	}
}

// Thaw releases the view, which must no longer be in use. It does nothing if there is no view.
func (t *Table) Thaw() {
	t.producers.Thaw()
	t.chunks.Thaw()
	t.topics.Thaw()
	t.keys.Thaw()
	t.tags.Thaw()
	t.singles.Thaw()
	t.jobs.Thaw()
}

// Rows calls emit for each snapshot row of the view, and returns the first error from emit. A row is valid only during
// the call.
func (v *View) Rows(emit func(kind codec.RowKind, row []byte) error) error {
	var buffer []byte
	for i := v.idle; i != 0; i = v.singles.At(i).next {
		s := v.singles.At(i)
		row := codec.ProducerRow{ID: s.id, Floor: s.offset, Highest: s.offset, LastMs: s.wallMs()}
		buffer = row.Append(buffer[:0])
		if err := emit(codec.RowProducer, buffer); err != nil {
			return err
		}
	}
	for slot := range v.producers.End() {
		if !v.producers.Used(slot) {
			continue
		}
		buffer = v.producers.At(slot).row().Append(buffer[:0])
		if err := emit(codec.RowProducer, buffer); err != nil {
			return err
		}
	}
	var row codec.SequencesRow
	for i := v.queue; i != 0; i = v.chunks.At(i).next {
		v.chunks.At(i).row(&row, v.producers)
		buffer = row.Append(buffer[:0])
		if err := emit(codec.RowSequences, buffer); err != nil {
			return err
		}
	}
	for _, slot := range v.topicSlots() {
		if err := v.keyRows(v.topics.At(slot), emit); err != nil {
			return err
		}
	}
	for i := v.sent; i != 0; i = v.singles.At(i).next {
		s := v.singles.At(i)
		row := codec.SingleSendRow{Producer: s.id, Sequence: uint64(s.sequence), StampMs: s.wallMs(), Place: codec.StoredPlace{
			Queue: uint16(s.stamp), Epoch: s.epoch, Offset: s.offset, Position: s.position,
		}}
		buffer = row.Append(buffer[:0])
		if err := emit(codec.RowSingleSend, buffer); err != nil {
			return err
		}
	}
	if err := v.jobRows(emit); err != nil {
		return err
	}
	if err := v.holderRows(emit); err != nil {
		return err
	}
	if err := v.recordRows(emit); err != nil {
		return err
	}
	return v.takenRows(emit)
}

// topicSlots returns the slots of the topics that have keys and are not dropped, sorted by topic id.
func (v *View) topicSlots() []uint32 {
	var slots []uint32
	for slot := range v.topics.End() {
		if v.topics.Used(slot) && !v.topics.At(slot).dropped && v.topics.At(slot).count > 0 {
			slots = append(slots, slot)
		}
	}
	sort.Slice(slots, func(i, j int) bool { return v.topics.At(slots[i]).id < v.topics.At(slots[j]).id })
	return slots
}

func (p *producer) row() *codec.ProducerRow {
	return &codec.ProducerRow{ID: p.id, Floor: p.floor, Highest: p.highest, LastMs: p.lastMs}
}

func (c *chunk) row(r *codec.SequencesRow, producers *slab.Slab[producer]) {
	*r = codec.SequencesRow{
		Producer: producers.At(c.producer).id, First: c.number << chunkBits,
		NewestMs: c.newestMs, QueuedMs: c.queuedMs, Known: c.known,
	}
	for left := c.known; left != 0; left &= left - 1 {
		k := bits.TrailingZeros16(left)
		r.Places[k] = codec.StoredPlace{Queue: c.queue[k], Epoch: c.epoch[k], Offset: c.offset[k],
			Position: c.position[k]}
	}
}

// Load adds one snapshot row to a table that started empty. Rows must arrive in the order in which Rows emitted them,
// and the caller must call Loaded after the last one. After an error, the table is unusable.
func (t *Table) Load(kind codec.RowKind, row []byte) error {
	if t.loading == 0 && t.Producers()+t.topics.Len() != 0 {
		return fmt.Errorf("dedup: cannot load a row of kind %d into a table that is not empty", kind)
	}
	if kind == codec.RowKeyClass && t.loading <= codec.RowUniqueKey {
		t.loading = codec.RowUniqueKey
		return t.loadClass(row)
	}
	if kind == codec.RowKeyTag {
		return t.loadTag(row)
	}
	if kind < t.loading {
		return fmt.Errorf("dedup: a row of kind %d must not follow one of kind %d", kind, t.loading)
	}
	t.loading = kind
	switch kind {
	case codec.RowProducer:
		return t.loadProducer(row)
	case codec.RowSequences:
		return t.loadSequences(row)
	case codec.RowUniqueKey:
		return t.loadKey(row)
	case codec.RowSingleSend:
		return t.loadSingle(row)
	case codec.RowUniqueJob:
		return t.loadJob(row)
	case codec.RowJobDeadline:
		return t.loadDeadline(row)
	case codec.RowKeyHolder:
		return t.loadHolder(row)
	case codec.RowKeyRecord:
		return t.loadRecord(row)
	case codec.RowTakenKey:
		return t.loadTaken(row)
	}
	return fmt.Errorf("dedup: row of unknown kind %d", kind)
}

func (t *Table) loadProducer(row []byte) error {
	var r codec.ProducerRow
	if err := r.Decode(row); err != nil {
		return fmt.Errorf("dedup: row of a producer: %w", err)
	}
	if r.ID == 0 || t.knowsProducer(r.ID) {
		return fmt.Errorf("dedup: producer id %d is zero or appears twice", r.ID)
	}
	if r.Highest == 0 || r.Floor > r.Highest || r.Highest-r.Floor > window {
		return fmt.Errorf("dedup: producer %d has floor %d, which does not match its highest sequence %d",
			r.ID, r.Floor, r.Highest)
	}
	if r.Floor == r.Highest {
		t.addIdle(r.ID, r.Highest, r.LastMs)
		return nil
	}
	slot := t.producers.Alloc()
	p := t.producers.Mut(slot)
	p.id, p.floor, p.highest, p.lastMs = r.ID, r.Floor, r.Highest, r.LastMs
	t.byID[r.ID] = slot
	t.cacheProducer(r.ID, slot, 0)
	return nil
}

func (t *Table) knowsProducer(id uint64) bool {
	slot, singleSlot := t.findProducer(id)
	return slot+singleSlot != 0
}

func (t *Table) loadSingle(row []byte) error {
	var r codec.SingleSendRow
	if err := r.Decode(row); err != nil {
		return fmt.Errorf("dedup: row of a single message: %w", err)
	}
	if r.Producer == 0 || r.Sequence == 0 || !fitsSingle(r.Sequence, r.StampMs) || t.knowsProducer(r.Producer) {
		return fmt.Errorf("dedup: the single message with sequence %d of producer %d at %d ms is invalid or a duplicate",
			r.Sequence, r.Producer, r.StampMs)
	}
	at := Place{Queue: r.Place.Queue, Offset: r.Place.Offset, ID: codec.NewMessageID(r.Place.Epoch, r.Place.Position)}
	t.addSingle(r.Producer, r.Sequence, at, r.StampMs)
	return nil
}

func (t *Table) loadSequences(row []byte) error {
	var r codec.SequencesRow
	if err := r.Decode(row); err != nil {
		return fmt.Errorf("dedup: row of sequences: %w", err)
	}
	slot, number := t.byID[r.Producer], r.First>>chunkBits
	if slot == 0 {
		return fmt.Errorf("dedup: sequences of producer %d, which has no row or is idle", r.Producer)
	}
	p := t.producers.Mut(slot)
	if r.First%perChunk != 0 || r.Known == 0 || r.First == 0 && r.Known&1 != 0 || t.forest.get(&p.chunks, number) != 0 {
		return fmt.Errorf("dedup: producer %d: the chunk at sequence %d with bits %#04x is invalid or a duplicate",
			r.Producer, r.First, r.Known)
	}
	if top := r.First + uint64(bits.Len16(r.Known)) - 1; top > p.highest || r.NewestMs > p.lastMs {
		return fmt.Errorf("dedup: producer %d: sequence %d at %d ms is beyond its highest sequence %d at %d ms",
			r.Producer, top, r.NewestMs, p.highest, p.lastMs)
	}
	i := t.addChunk(slot, number, r.QueuedMs)
	c := t.chunks.Mut(i)
	c.newestMs, c.known = r.NewestMs, r.Known
	for k := range r.Places {
		at := &r.Places[k]
		c.queue[k], c.epoch[k], c.offset[k], c.position[k] = at.Queue, at.Epoch, at.Offset, at.Position
	}
	t.sequences += bits.OnesCount16(r.Known)
	return nil
}

func (t *Table) loadKey(row []byte) error {
	var r codec.UniqueKeyRow
	if err := r.Decode(row); err != nil {
		return fmt.Errorf("dedup: row of a unique key: %w", err)
	}
	if t.lookUpKey(r.Topic, r.Hash) != 0 {
		return fmt.Errorf("dedup: key %016x%016x of topic %d appears twice", r.Hash[1], r.Hash[0], r.Topic)
	}
	t.addLoadedKey(r.Topic, r.Hash, r.Place, max(r.ExpiresMs, keptMs+1))
	return nil
}

func (t *Table) addLoadedKey(topic uint32, h KeyHash, at codec.StoredPlace, expiresMs int64) uint32 {
	slot := t.topicOf(topic)
	if slot == 0 {
		slot = t.addTopic(topic)
	}
	k := key{hash: h, topic: slot, expiresMs: expiresMs, queue: at.Queue, offset: at.Offset, epoch: at.Epoch, position: at.Position}
	if t.loadingClass.Topic == topic {
		k.class = t.loadingClass.Class
	}
	t.loadedKey = t.addKey(t.index.tag(slot, h), k)
	return t.loadedKey
}

// Loaded completes the loading of a snapshot. It returns an error if the row of a producer contradicts its chunks.
func (t *Table) Loaded() error {
	t.loading = 0
	for slot := range t.producers.End() {
		if t.producers.Used(slot) {
			if err := t.auditWindow(t.producers.At(slot)); err != nil {
				return fmt.Errorf("dedup: %w", err)
			}
		}
	}
	return nil
}

// auditWindow checks that the floor and the highest sequence of p agree with each other and with its chunks.
func (t *Table) auditWindow(p *producer) error {
	highest := p.floor
	if p.chunks.root != 0 {
		highest = t.chunks.At(t.forest.highest(&p.chunks)).top()
	}
	if highest != p.highest || p.floor > p.highest || p.highest-p.floor > window {
		return fmt.Errorf("producer %d has floor %d and highest sequence %d, and its chunks end at %d",
			p.id, p.floor, p.highest, highest)
	}
	return nil
}
