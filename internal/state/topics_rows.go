package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// Emit receives one row of a snapshot. It must not keep row, because the caller reuses the memory.
type Emit func(kind codec.RowKind, row []byte) error

// topicsView is a frozen image of the topics, which another goroutine writes to a snapshot.
type topicsView struct {
	slab   *slab.Slab[Topic]
	queues *slab.Slab[Queue]
	copies *slab.Slab[newestCopy]

	uniqueRules uniqueRules
	format      uint32 // see State.Format
}

func (t *Topics) freeze(format uint32) topicsView {
	return topicsView{t.slab.Freeze(), t.queues.Freeze(), t.copies.Freeze(), t.uniqueRules.copy(), format}
}

func (t *Topics) thaw() {
	t.slab.Thaw()
	t.queues.Thaw()
	t.copies.Thaw()
}

// rows emits the topics by id, then their rules, and then the copies.
func (v *topicsView) rows(emit Emit) error {
	byID := map[uint32]*codec.TopicRow{}
	rules := map[uint32]*codec.TopicRulesRow{}
	for i := uint32(1); i < v.slab.End(); i++ {
		if v.slab.Used(i) {
			x := v.slab.At(i)
			byID[x.ID] = &codec.TopicRow{
				ID: x.ID, UniqueKeyMs: x.UniqueKeyMs, Name: x.name[:x.nameLen], Queues: make([]codec.QueueRange, x.Queues),
			}
			row := x.rulesRow()
			if v.format == 0 || v.format >= removedMsFormat {
				row = x.withRemovedMs(row)
			}
			if row != nil {
				rules[x.ID] = row
			}
		}
	}
	for i := uint32(1); i < v.queues.End(); i++ {
		if v.queues.Used(i) {
			q := v.queues.At(i)
			byID[v.slab.At(q.Topic).ID].Queues[q.Index] = codec.QueueRange{Begin: q.Begin, Next: q.Next}
		}
	}
	ids := slices.Sorted(maps.Keys(byID))
	var b []byte
	for _, id := range ids {
		b = byID[id].Append(b[:0])
		if err := emit(codec.RowTopic, b); err != nil {
			return err
		}
	}
	for _, id := range slices.Sorted(maps.Keys(rules)) {
		b = rules[id].Append(b[:0])
		if err := emit(codec.RowTopicRules, b); err != nil {
			return err
		}
	}
	if err := v.uniqueRules.rows(emit); err != nil {
		return err
	}
	for _, row := range copyRows(v.slab, v.queues, v.copies) {
		kind := codec.RowMemberCopy
		if IsMember(row.Flags) {
			b = row.Append(b[:0])
		} else {
			kind, b = codec.RowCopy, row.CopyRow.Append(b[:0])
		}
		if err := emit(kind, b); err != nil {
			return err
		}
	}
	return nil
}

// copyRows returns the rows of all copies, sorted by topic, queue and offset.
func copyRows(topics *slab.Slab[Topic], queues *slab.Slab[Queue], copies *slab.Slab[newestCopy]) []codec.MemberCopyRow {
	rows := make([]codec.MemberCopyRow, 0, copies.Len())
	for i := uint32(1); i < copies.End(); i++ {
		if !copies.Used(i) {
			continue
		}
		x := copies.At(i)
		q := queues.At(x.queue)
		rows = append(rows, codec.MemberCopyRow{Flags: x.entry.Flags, CopyRow: codec.CopyRow{
			Topic: topics.At(q.Topic).ID, Queue: q.Index, Offset: x.offset,
			Position: x.entry.Position, Size: x.entry.Size, TagHash: x.entry.TagHash, OrderHash: x.entry.OrderHash,
		}})
	}
	slices.SortFunc(rows, func(a, b codec.MemberCopyRow) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Offset, b.Offset))
	})
	return rows
}

func (t *Topics) loadTopic(r *codec.TopicRow) error {
	if _, taken := t.ids[r.ID]; taken || r.ID == 0 || r.ID >= t.nextID || len(r.Queues) > 1<<16-1 {
		return fmt.Errorf("topic %d %q with %d queues has an invalid or duplicate id, or too many queues", r.ID, r.Name, len(r.Queues))
	}
	if _, taken := t.names[string(r.Name)]; taken || len(r.Name) > len(Topic{}.name) {
		return fmt.Errorf("topic %d has the duplicate or overlong name %q", r.ID, r.Name)
	}
	slot := t.slab.Alloc()
	x := t.slab.Mut(slot)
	x.ID, x.UniqueKeyMs = r.ID, r.UniqueKeyMs
	x.nameLen = uint8(copy(x.name[:], r.Name))
	t.addToIndexes(slot)
	t.grow(slot, uint16(len(r.Queues)))
	for i, q := range t.queueOf[slot] {
		if r.Queues[i].Begin > r.Queues[i].Next {
			return fmt.Errorf("topic %d queue %d begins at %d and ends at %d", r.ID, i, r.Queues[i].Begin, r.Queues[i].Next)
		}
		y := t.queues.Mut(q)
		y.Begin, y.Next = r.Queues[i].Begin, r.Queues[i].Next
		t.messages += y.Next - y.Begin
	}
	return nil
}

func (t *Topics) loadUniqueRule(row []byte) error {
	var r codec.UniqueRule
	if err := r.Decode(row); err != nil {
		return err
	}
	if _, ok := t.ids[r.Topic]; !ok {
		return fmt.Errorf("unique rule for unknown topic %d", r.Topic)
	}
	t.applyUniqueRule(&r)
	return nil
}

func (t *Topics) loadCopy(r *codec.CopyRow, flags uint32) error {
	q, ok := t.QueueSlot(r.Topic, r.Queue)
	if !ok || r.Offset >= t.queues.At(q).Next || r.Position < t.logStart {
		return fmt.Errorf("invalid copy of offset %d of queue %d of topic %d at position %d", r.Offset, r.Queue, r.Topic, r.Position)
	}
	t.Copied(&codec.MessagePlace{Topic: r.Topic, Queue: r.Queue, Offset: r.Offset},
		consumequeue.Entry{Position: r.Position, Size: r.Size, Flags: flags, TagHash: r.TagHash, OrderHash: r.OrderHash})
	return nil
}
