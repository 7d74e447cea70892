package inspect

import (
	"cmp"
	"encoding/binary"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/mmaplog"
)

// Verify checks that each delayed message ends exactly once (by a FIRE, a RECALL or a DELAYED), that none is delivered
// before it is due, and that each FIRE matches the records that it points to. The set of pending messages is known only
// if the log was read from its beginning, or after the first snapshot.

// newDelayed returns a table of delayed messages that reports each violation as a finding about the current record.
func (t *tally) newDelayed() *delay.Table {
	d := delay.NewTable(t.segmentBytes)
	d.OnViolation = func(what string) {
		t.find(&t.current, "a %s record contradicts earlier records: %s", TypeName(t.current.Type), what)
	}
	return d
}

// checkDelayed checks and applies a DELAYED record.
func (t *tally) checkDelayed(r *mmaplog.Record) {
	h, p := &r.Header, codec.ParseDelayedPlace(r.Assigned)
	if !p.IsCopy() && !namesRecord(p.ID, h) {
		t.find(h, "a DELAYED record carries the id %s, which belongs to another record: two records for one message", p.ID)
	}
	if err := t.view.Parse(r.Payload); err != nil {
		t.find(h, "a DELAYED record has a correct checksum but cannot be decoded: %v", err)
	} else if codec.TagHash(t.view.Tag) != p.TagHash {
		t.find(h, "a DELAYED record has the tag %q and the hash %016x, which belongs to another tag", t.view.Tag, p.TagHash)
	}
	if t.queue(p.Topic, p.Queue) == nil {
		t.find(h, "a DELAYED record is for %s, which does not exist", t.nameOf(p.Topic, p.Queue))
		return
	}
	if t.complete {
		t.current = *h
		t.delayed.ApplyDelayed(&p, h.Position, h.Length)
	}
}

// checkFire checks and applies a FIRE record.
func (t *tally) checkFire(h *codec.Header, r *codec.Fire) {
	err := r.Each(func(run *codec.FireRun, entries []codec.FireEntry) bool {
		for i := range entries {
			t.checkFireEntry(h, run, &entries[i])
		}
		if !run.Dropped {
			t.assignOffsets(h, run, entries)
		}
		return true
	})
	if err != nil {
		t.find(h, "a FIRE record has a correct checksum but cannot be decoded: %v", err)
	}
	if t.complete {
		t.current = *h
		t.delayed.Fired(r, h.Position, h.WallMs)
	}
}

// checkFireEntry ends one message of a FIRE record, and compares the entry with the message's DELAYED record.
func (t *tally) checkFireEntry(h *codec.Header, run *codec.FireRun, x *codec.FireEntry) {
	t.current = *h
	if run.Kind == codec.DelayDuration && !run.Dropped && x.DueMs > h.WallMs {
		t.find(h, "a FIRE record delivers delayed message %d %d ms before it is due", x.Number, x.DueMs-h.WallMs)
	}
	switch {
	case t.complete && !t.delayed.Pending(x.Number):
		t.find(h, "a FIRE record delivers delayed message %d to %s, but that message is not pending: two deliveries of one message", x.Number, t.nameOf(run.Topic, run.Queue))
	case t.complete:
		t.delayed.Over(x.Number, run.Topic, x.Position, x.Size)
	}
	if x.Position < t.first {
		return
	}
	rec, err := t.read(x.Position)
	if err != nil {
		if !run.Dropped {
			t.find(h, "a FIRE record delivers delayed message %d, but its record cannot be read: %v", x.Number, err)
		}
		return
	}
	if rec.Header.Type != codec.TypeDelayed {
		t.find(h, "a FIRE record delivers delayed message %d, but the record at position %d is a %s", x.Number, x.Position, TypeName(rec.Header.Type))
		return
	}
	p := codec.ParseDelayedPlace(rec.Assigned)
	if p.Number != x.Number || p.Topic != run.Topic || p.Queue != run.Queue || p.DueMs != x.DueMs || p.Kind != run.Kind || p.ID.Mark() != x.Mark ||
		p.TagHash != x.TagHash || rec.Header.Length != x.Size {
		t.find(h, "the FIRE entry of delayed message %d does not match its record at position %d", x.Number, x.Position)
	}
}

// assignOffsets adds the messages of a FIRE run to their queue.
func (t *tally) assignOffsets(h *codec.Header, run *codec.FireRun, entries []codec.FireEntry) {
	q := t.queue(run.Topic, run.Queue)
	if q == nil {
		t.find(h, "a FIRE record delivers to %s, which does not exist", t.nameOf(run.Topic, run.Queue))
		return
	}
	if q.nextKnown && run.Offset != q.next {
		t.find(h, "a FIRE record delivers to %s at offset %d, but the next offset is %d", t.nameOf(run.Topic, run.Queue), run.Offset, q.next)
		if run.Offset < q.next {
			return
		}
	}
	for i := range entries {
		entry := encodeEntry(delay.QueueEntry(run, i, &entries[i], h.Position, t.segmentBytes))
		q.places.add(run.Offset+uint64(i), entries[i].Position, entrySum(entry[:]))
	}
	q.next, q.nextKnown = run.Offset+uint64(len(entries)), true
	if h.Position >= t.stored {
		if q.firedTo == 0 {
			q.firedFrom = run.Offset
		}
		q.firedTo = q.next
	}
}

func encodeEntry(x consumequeue.Entry) (b [consumequeue.EntryBytes]byte) {
	binary.LittleEndian.PutUint64(b[0:], x.Position)
	binary.LittleEndian.PutUint32(b[8:], x.Size)
	binary.LittleEndian.PutUint32(b[12:], x.Flags)
	binary.LittleEndian.PutUint64(b[16:], x.TagHash)
	binary.LittleEndian.PutUint64(b[24:], x.OrderHash)
	return b
}

// decodeEntry reads the fields of an index entry that say where its message is.
func decodeEntry(b []byte) consumequeue.Entry {
	return consumequeue.Entry{
		Position: binary.LittleEndian.Uint64(b), Size: binary.LittleEndian.Uint32(b[8:]), Flags: binary.LittleEndian.Uint32(b[12:]),
	}
}

// checkRecall checks and applies a RECALL record.
func (t *tally) checkRecall(h *codec.Header, r *codec.Recall) {
	if t.complete {
		t.current = *h
		t.delayed.ApplyRecall(r)
	}
}

// compareDelayed compares a snapshot's table of delayed messages with the one built from the records, if that is
// complete. It then continues with the snapshot's table.
func (t *tally) compareDelayed(s *snapshotState, find func(string, ...any)) {
	if t.complete && s.delayed.Hash() != t.delayed.Hash() {
		find("%d delayed messages are pending; the records say %d, or differ in the details", s.delayed.Len(), t.delayed.Len())
	}
	t.delayed = s.delayed
	t.delayed.OnViolation = t.newDelayed().OnViolation
}

// delayed describes a DELAYED record.
func (d *describer) delayed(l *Line, r *mmaplog.Record) {
	p := codec.ParseDelayedPlace(r.Assigned)
	d.stored(l, r, p.Topic, &p.Queue, nil, p.ID)
	l.Detail = fmt.Sprintf("number %d, due %s, %s", p.Number, d.dueText(p.Kind, p.DueMs), l.Detail)
	if p.Replaces != 0 {
		l.Detail += fmt.Sprintf(", takes the place of number %d at %d", p.Replaces, p.From)
	}
	if p.ByKey {
		l.Detail += ", takes over its unique key"
	}
}

// fire describes a FIRE record.
func (d *describer) fire(l *Line, r *codec.Fire) {
	var t detail
	fmt.Fprintf(&t, "%d messages:", len(r.Entries))
	_ = r.Each(func(run *codec.FireRun, entries []codec.FireEntry) bool {
		name := d.names.topic(run.Topic)
		l.Topic = cmp.Or(l.Topic, name)
		if run.Dropped {
			d.touched.wholeTopic(run.Topic)
			t.item("%s %d: %d dropped", name, run.Queue, len(entries))
			return true
		}
		d.touched.run(run.Topic, run.Queue, run.Offset, uint64(run.Count))
		t.item("%s %s", name, runText(run.Queue, run.Offset, uint64(run.Count)))
		return true
	})
	l.Detail = t.text()
}

// recall describes a RECALL record.
func (d *describer) recall(l *Line, r *codec.Recall) {
	d.touched.wholeTopic(r.Topic)
	l.Topic = d.names.topic(r.Topic)
	l.Detail = fmt.Sprintf("number %d at %d", r.Number, r.Position)
	if r.UniqueKey != [2]uint64{} {
		l.Detail += ", its unique key is free"
	}
}
