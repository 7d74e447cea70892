package dedup

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"math/bits"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/leasemq/leasemq/internal/container/slab"
)

// Hash returns a hash of the state, which is equal for equal states whether they were built live, by replay or from a
// snapshot. It ignores slot numbers, but includes the eviction orders. Hash walks the whole table, so it is meant for
// tests and audits.
func (t *Table) Hash() uint64 {
	h := xxhash.New()
	put := func(vs ...uint64) {
		var b [8]byte
		for _, v := range vs {
			binary.LittleEndian.PutUint64(b[:], v)
			_, _ = h.Write(b[:]) // never fails
		}
	}
	put(uint64(t.producers.Len()), uint64(t.chunks.Len()), uint64(t.sequences), uint64(t.liveKeys))
	for _, id := range slices.Sorted(maps.Keys(t.byID)) {
		p := t.producers.At(t.byID[id])
		put(p.id, p.floor, p.highest, uint64(p.lastMs))
	}
	for _, l := range []list{t.idle, t.sent} {
		for i := l.head; i != 0; i = t.singles.At(i).next {
			s := t.singles.At(i)
			put(s.id, s.offset, s.position, s.stamp, uint64(s.epoch)<<32|uint64(s.sequence))
		}
		put(0)
	}
	for i := t.queue.head; i != 0; i = t.chunks.At(i).next {
		c := t.chunks.At(i)
		put(t.producers.At(c.producer).id, c.number, uint64(c.newestMs), uint64(c.queuedMs), uint64(c.known))
		for left := c.known; left != 0; left &= left - 1 {
			k := bits.TrailingZeros16(left)
			put(uint64(c.queue[k])<<32|uint64(c.epoch[k]), c.offset[k], c.position[k])
		}
	}
	for _, id := range slices.Sorted(maps.Keys(t.byTopic)) {
		k := t.topics.At(t.byTopic[id])
		if k.count == 0 {
			continue
		}
		put(uint64(k.id), uint64(k.count))
		for i, e := range k.all(t.keys) {
			if e.class != 0 {
				put(uint64(e.class))
			}
			put(e.hash[0], e.hash[1], uint64(e.expiresMs), uint64(e.queue)<<32|uint64(e.epoch), e.offset, e.position)
			if job := t.jobAt(i); !job.isPlain() {
				put(job.TagHash, job.Number)
			}
		}
	}
	return h.Sum64()
}

// Audit recomputes every counter, link and bitmap, and returns an error for the first inconsistency.
func (t *Table) Audit() error {
	if err := t.auditProducers(); err != nil {
		return err
	}
	if err := t.auditJobs(); err != nil {
		return err
	}
	if err := t.auditKept(); err != nil {
		return err
	}
	return t.auditKeys()
}

func (t *Table) auditProducers() error {
	nodes, chunks, sequences := 0, 0, t.singles.Len()-t.nIdle
	for id, slot := range t.byID {
		p := t.producers.At(slot)
		if !t.producers.Used(slot) || p.id != id || id == 0 {
			return fmt.Errorf("producer %d is indexed at slot %d, which holds producer %d", id, slot, p.id)
		}
		n, known, err := t.auditChunks(slot)
		if err == nil {
			err = t.auditWindow(p)
		}
		if err != nil {
			return fmt.Errorf("producer %d: %w", id, err)
		}
		if n == 0 || t.findSingle(id) != 0 {
			return fmt.Errorf("producer %d must have chunks and no single, but has %d chunks and single slot %d",
				id, n, t.findSingle(id))
		}
		chunks, sequences = chunks+n, sequences+known
		nodes += t.forest.walk(&p.chunks, func(uint64, uint32) {})
	}
	if len(t.byID) != t.producers.Len() || chunks != t.chunks.Len() || sequences != t.sequences || nodes != t.forest.nodes.Len() {
		return fmt.Errorf("counters differ (found/stored): producers %d/%d, chunks %d/%d, sequences %d/%d, nodes %d/%d",
			len(t.byID), t.producers.Len(),
			chunks, t.chunks.Len(), sequences, t.sequences, nodes, t.forest.nodes.Len())
	}
	if t.lastID != 0 && (t.byID[t.lastID] != t.lastSlot || t.findSingle(t.lastID) != t.lastSingle) {
		return fmt.Errorf("the cached lookup of producer %d is stale: slot %d, single slot %d",
			t.lastID, t.lastSlot, t.lastSingle)
	}
	if err := t.auditSingles(); err != nil {
		return err
	}
	if err := auditList(t.chunks, &t.queue, chunks, func(c *chunk) bool { return c.known != 0 }); err != nil {
		return fmt.Errorf("queue of chunks: %w", err)
	}
	if t.queue.head != 0 && t.queueHeadMs != t.chunks.At(t.queue.head).queuedMs ||
		t.queue.head == 0 && t.queueHeadMs != math.MaxInt64 {
		return fmt.Errorf("the cached time of the first queued chunk, %d ms, is stale", t.queueHeadMs)
	}
	return nil
}

func (t *Table) auditSingles() error {
	if err := auditList(t.singles, &t.idle, t.nIdle, (*single).idle); err != nil {
		return fmt.Errorf("producers without sequences: %w", err)
	}
	busy := func(s *single) bool { return !s.idle() }
	if err := auditList(t.singles, &t.sent, t.singles.Len()-t.nIdle, busy); err != nil {
		return fmt.Errorf("producers with a single message: %w", err)
	}
	for i := range t.singles.End() {
		if t.singles.Used(i) && t.findSingle(t.singles.At(i).id) != i {
			return fmt.Errorf("single producer %d is missing from the index", t.singles.At(i).id)
		}
	}
	return auditIndex(&t.singleIndex, t.singles)
}

// auditChunks checks the chunks of the producer in slot, and returns how many chunks and sequences it has.
func (t *Table) auditChunks(slot uint32) (chunks, sequences int, err error) {
	p := t.producers.At(slot)
	last := uint64(0)
	t.forest.walk(&p.chunks, func(number uint64, i uint32) {
		c := t.chunks.At(i)
		switch {
		case !t.chunks.Used(i) || c.number != number || c.producer != slot || c.known == 0 || c.number == 0 && c.known&1 != 0:
			err = fmt.Errorf("chunk %d is invalid: number %d, producer slot %d, bits %#04x",
				number, c.number, c.producer, c.known)
		case chunks == 0 && p.lowest != number:
			err = fmt.Errorf("the lowest chunk is %d, not %d", number, p.lowest)
		case chunks > 0 && number <= last:
			err = fmt.Errorf("chunk %d is out of order after chunk %d", number, last)
		case c.newestMs > p.lastMs:
			err = fmt.Errorf("chunk %d has time stamp %d, which is later than its producer's %d",
				number, c.newestMs, p.lastMs)
		case t.forest.get(&p.chunks, number) != i:
			err = fmt.Errorf("chunk %d is missing from its tree", number)
		}
		last = number
		chunks++
		sequences += bits.OnesCount16(c.known)
	})
	if err == nil && p.lastChunk != 0 && (!t.chunks.Used(p.lastChunk) || t.chunks.At(p.lastChunk).producer != slot) {
		err = fmt.Errorf("the cached chunk %d is free or belongs to another producer", p.lastChunk)
	}
	return chunks, sequences, err
}

func (t *Table) auditKeys() error {
	live, listed, dropped := 0, t.kept.count, 0
	for slot := t.firstDropped; slot != 0; slot = t.topics.At(slot).nextDropped {
		if k := t.topics.At(slot); !k.dropped || k.count == 0 || dropped > t.topics.Len() {
			return fmt.Errorf("topic %d is wrongly listed as dropped: flag %t, %d keys", k.id, k.dropped, k.count)
		}
		dropped++
	}
	for slot := range t.topics.End() {
		if !t.topics.Used(slot) {
			continue
		}
		k := t.topics.At(slot)
		if err := t.auditClasses(slot); err != nil {
			return fmt.Errorf("keys of topic %d: %w", k.id, err)
		}
		for i := range k.all(t.keys) {
			h := t.keys.At(i).hash
			if tag := t.index.tag(slot, h); t.findKey(slot, h, tag) != i || t.index.link(i).tag != tag {
				return fmt.Errorf("key %016x%016x of topic %d is missing from the index", h[1], h[0], k.id)
			}
		}
		listed += int(k.count)
		if k.dropped {
			if k.count == 0 && k.kept > 0 { // only the sweep has to free it
				dropped++
			}
			continue
		}
		live += int(k.count)
		if t.byTopic[k.id] != slot {
			return fmt.Errorf("topic %d is at slot %d, not %d", k.id, slot, t.byTopic[k.id])
		}
		if k.count > 0 && (int(k.heapIndex) >= len(t.expiry) ||
			t.expiry[k.heapIndex] != topicExpiry{t.keys.At(k.next).expiresMs, k.id, slot}) {
			return fmt.Errorf("topic %d is not in the heap at %d", k.id, k.heapIndex)
		}
	}
	inHeap := 0
	for _, slot := range t.byTopic {
		if t.topics.At(slot).count > 0 {
			inHeap++
		}
	}
	if listed != t.keys.Len() || listed != t.tags.Len() || live != t.liveKeys || uint32(listed) != t.index.count || inHeap != len(t.expiry) ||
		len(t.byTopic)+dropped != t.topics.Len() {
		return fmt.Errorf("counters differ: keys %d/%d, live %d/%d, indexed %d, heap %d/%d, topics %d + dropped %d of %d",
			listed, t.keys.Len(), live, t.liveKeys, t.index.count, len(t.expiry), inHeap, len(t.byTopic), dropped,
			t.topics.Len())
	}
	for i := range t.expiry {
		if i > 0 && t.expiry[i].before(t.expiry[(i-1)/2]) {
			return fmt.Errorf("topic %d is above an earlier topic in the expiry heap", t.expiry[(i-1)/2].topic)
		}
	}
	return auditIndex(&t.index, t.keys)
}

// auditIndex checks that each value is in the bucket for its tag, and that the counters of x are consistent.
func auditIndex[T any](x *index, values *slab.Slab[T]) error {
	n := uint32(0)
	for b := range x.used {
		for i := *x.at(b); i != 0; i = x.link(i).next {
			if x.bucket(x.link(i).tag) != x.at(b) || !values.Used(i) || n == x.count {
				return fmt.Errorf("bucket %d holds the misplaced or free value %d", b, i)
			}
			n++
		}
	}
	if n != x.count || x.half > x.used || x.used >= 2*x.half {
		return fmt.Errorf("the index has %d values, with counter %d, in %d buckets, with half = %d",
			n, x.count, x.used, x.half)
	}
	return nil
}

// auditList checks that l has exactly n correctly linked values, and that belongs is true for each.
func auditList[T any, P linked[T]](s *slab.Slab[T], l *list, n int, belongs func(*T) bool) error {
	last := uint32(0)
	for i := l.head; i != 0; i = P(s.At(i)).linked().next {
		if n == 0 || !s.Used(i) || P(s.At(i)).linked().prev != last || !belongs(s.At(i)) {
			return fmt.Errorf("value %d, linked after %d, does not belong to the list or exceeds its length", i, last)
		}
		last, n = i, n-1
	}
	if n != 0 || last != l.tail {
		return fmt.Errorf("the list lacks %d values; it ends at %d, with tail %d", n, last, l.tail)
	}
	return nil
}
