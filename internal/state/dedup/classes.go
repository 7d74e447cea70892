package dedup

import (
	"fmt"
	"iter"
	"math/bits"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// Eviction looks only at the first key of a list, so a key with a long window would keep all later keys in memory. A
// topic therefore has one list for each class of windows. Within a class, no window is twice as long as another.

// numClasses counts one class for each bit of a window in ms, and class 0, which takes any window.
const numClasses = 33

// Window is the time for which a key is taken.
type Window struct {
	Ms int64
	// Classed keeps the key apart from those with much longer or shorter windows. It needs format version 14.
	Classed bool
	// TagHash is that of the message, whose rule can extend the time (extend.go).
	TagHash uint64
}

func (w Window) class() uint8 {
	if !w.Classed {
		return 0
	}
	return uint8(min(bits.Len64(uint64(w.Ms)), numClasses-1))
}

// findNext returns the first key of the topic's lists that expires earliest, or 0. Ties go to the lower class.
func (x *topicKeys) findNext(keys *slab.Slab[key]) (next uint32) {
	for left := x.classes; left != 0; left &= left - 1 {
		if i := x.lists[bits.TrailingZeros64(left)].head; next == 0 || keys.At(i).expiresMs < keys.At(next).expiresMs {
			next = i
		}
	}
	return next
}

// all yields the keys in the topic's lists, class by class and oldest first.
func (x *topicKeys) all(keys *slab.Slab[key]) iter.Seq2[uint32, *key] {
	return func(yield func(uint32, *key) bool) {
		for left := x.classes; left != 0; left &= left - 1 {
			for i := x.lists[bits.TrailingZeros64(left)].head; i != 0; i = keys.At(i).next {
				if !yield(i, keys.At(i)) {
					return
				}
			}
		}
	}
}

func (t *Table) loadClass(row []byte) error {
	if err := t.loadingClass.Decode(row); err != nil {
		return fmt.Errorf("dedup: row of a class of keys: %w", err)
	}
	if r := t.loadingClass; r.Class >= numClasses {
		return fmt.Errorf("dedup: topic %d has keys of the unknown class %d", r.Topic, r.Class)
	}
	return nil
}

// keyRows emits the rows of a topic's keys, and a row before each class other than 0.
func (v *View) keyRows(x *topicKeys, emit func(kind codec.RowKind, row []byte) error) error {
	var buffer []byte
	for i, k := range x.all(v.keys) {
		if k.prev == 0 && k.class != 0 {
			row := codec.KeyClassRow{Topic: x.id, Class: k.class}
			if err := emit(codec.RowKeyClass, row.Append(nil)); err != nil {
				return err
			}
		}
		row := codec.UniqueKeyRow{Topic: x.id, Hash: k.hash, ExpiresMs: k.expiresMs, Place: codec.StoredPlace{
			Queue: k.queue, Epoch: k.epoch, Offset: k.offset, Position: k.position,
		}}
		buffer = row.Append(buffer[:0])
		if err := emit(codec.RowUniqueKey, buffer); err != nil {
			return err
		}
		if err := v.tagRow(i, buffer, emit); err != nil {
			return err
		}
	}
	return nil
}

// auditClasses checks the lists of the topic in slot.
func (t *Table) auditClasses(slot uint32) error {
	x := t.topics.At(slot)
	var counts [numClasses]int
	total := uint32(0)
	for _, k := range x.all(t.keys) {
		if total++; total > x.count {
			break
		}
		counts[k.class]++
	}
	if total != x.count || x.next != x.findNext(t.keys) {
		return fmt.Errorf("the count %d or the next key %d is wrong", x.count, x.next)
	}
	for class := range x.lists {
		belongs := func(k *key) bool { return k.topic == slot && int(k.class) == class && !k.isTaken }
		if err := auditList(t.keys, &x.lists[class], counts[class], belongs); err != nil {
			return fmt.Errorf("class %d: %w", class, err)
		}
	}
	return nil
}
