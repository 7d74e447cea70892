package lease

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// CheckpointSums show whether a message has made progress, without a read of the log. A checksum is 0 if there is no checkpoint.
//
// Snapshots before format version 15 lack them, and applying a record does not depend on them, so they are not part of Hash.
type CheckpointSums struct {
	Latest uint32 // the checksum of the message's checkpoint
	AtLoss uint32 // what Latest was at the message's latest session loss
}

// CheckpointSumsAt returns the checksums of an unfinished message.
func (t *Table) CheckpointSumsAt(slot uint32, queue uint16, offset uint64) CheckpointSums {
	e := t.find(slot, queue, offset)
	if e == nil || !e.hasNote {
		return CheckpointSums{}
	}
	return t.notes.at(e).sums
}

// keepSumAtLoss remembers the checkpoint with which e loses a session.
func (s *noteSet) keepSumAtLoss(e *entry) {
	if e.hasNote {
		n := s.ensure(e)
		n.sums.AtLoss = n.sums.Latest
	}
}

// checkpointSums writes the checksums that are not 0, in no particular order.
func (w *rowWriter) checkpointSums() {
	for i := uint32(1); i < w.v.notes.End() && w.err == nil; i++ {
		if !w.v.notes.Used(i) || w.v.notes.At(i).sums == (CheckpointSums{}) {
			continue
		}
		n := w.v.notes.At(i)
		if c := w.v.cursors.At(n.cursor); c.sub != 0 {
			row := codec.CheckpointSumsRow{
				Sub: w.v.subs.At(c.sub).id, Queue: c.queue, Offset: n.offset, Latest: n.sums.Latest, AtLoss: n.sums.AtLoss,
			}
			w.row(codec.RowCheckpointSums, row.Append(w.buf))
		}
	}
}

// checkpointSums adds the checksums to a note that is already loaded.
func (l *Loader) checkpointSums(b []byte) error {
	var r codec.CheckpointSumsRow
	if err := r.Decode(b); err != nil {
		return err
	}
	if slot, ok := l.t.Subs.SlotOf(r.Sub); ok {
		if i, e := l.t.lookup(slot, r.Queue, r.Offset); e != nil && e.hasNote {
			l.t.notes.ensure(l.t.entries.Mut(i)).sums = CheckpointSums{r.Latest, r.AtLoss}
			return nil
		}
	}
	return fmt.Errorf("offset %d of queue %d of subscription %d has checksums of checkpoints, but no note", r.Offset, r.Queue, r.Sub)
}
