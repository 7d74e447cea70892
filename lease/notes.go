package lease

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/rowmap"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// note holds the log positions of a message's attempt history and checkpoint. The attempts form a chain of records, in
// which each points to the previous one. A note takes 56 bytes. It exists only while the message is unfinished and has
// a history or a checkpoint.
type note struct {
	offset      uint64
	newest      uint64 // position of the record of the latest attempt, or 0
	oldest      uint64 // position of the oldest record in the chain
	checkpoint  uint64 // position of the record that holds the checkpoint, or 0
	fingerprint uint64 // fingerprint of the latest attempt's error
	sums        CheckpointSums
	cursor      uint32
	// retried says that the message was retried as a dead letter. Snapshots before format version 9 lack it, and
	// applying a record does not depend on it, so it is not part of Hash.
	retried bool
}

func (n *note) MapKey() (cursor uint32, offset uint64) { return n.cursor, n.offset }

// Note holds the log positions of the records with a message's latest attempt (Newest) and its checkpoint. A position
// is 0 if there is no such record.
type Note struct {
	Newest, Checkpoint uint64
	Print              uint64 // fingerprint of the latest attempt's error, or 0 if it had none
}

// noteSet holds the notes of all entries. It keeps entry.hasNote up to date, which saves most entries the lookup.
type noteSet struct{ byKey rowmap.Map[note, *note] }

// at returns the note of e for reading, or nil if it has none.
func (s *noteSet) at(e *entry) *note {
	if !e.hasNote {
		return nil
	}
	return s.byKey.Rows.At(s.byKey.Find(e.cursor, e.offset))
}

// of returns the note of e, or the zero Note if it has none.
func (s *noteSet) of(e *entry) Note {
	if !e.hasNote {
		return Note{}
	}
	n := s.at(e)
	return Note{n.newest, n.checkpoint, n.fingerprint}
}

// wasRetried reports whether e was retried as a dead letter. If an old snapshot has lost that fact, the entry still
// shows it until its next attempt starts.
func (s *noteSet) wasRetried(e *entry) bool {
	n := s.at(e)
	return n != nil && (n.retried || e.retried() && n.newest != 0)
}

// ensure returns the note of e for modification, and creates it if necessary. It may modify e.
func (s *noteSet) ensure(e *entry) *note {
	if !e.hasNote {
		s.put(e, note{})
	}
	return s.byKey.Rows.Mut(s.byKey.Find(e.cursor, e.offset))
}

// put gives e a note, which may have belonged to another cursor. The set must have none for e. It modifies e.
func (s *noteSet) put(e *entry, n note) {
	n.cursor, n.offset, e.hasNote = e.cursor, e.offset, true
	s.byKey.Add(n)
}

// forget removes the note of e, if it has one. It may modify e.
func (s *noteSet) forget(e *entry) {
	if e.hasNote {
		s.byKey.Remove(s.byKey.Find(e.cursor, e.offset))
		e.hasNote = false
	}
}

// audit checks that exactly the entries with hasNote set have a note, and that no note is empty.
func (s *noteSet) audit(entries *slab.Slab[entry]) error {
	noted := 0
	for i := uint32(1); i < entries.End(); i++ {
		if !entries.Used(i) || !entries.At(i).hasNote {
			continue
		}
		noted++
		e := entries.At(i)
		if s.byKey.Find(e.cursor, e.offset) == 0 || s.at(e).newest == 0 && s.at(e).checkpoint == 0 {
			return fmt.Errorf("the note of offset %d is missing or empty", e.offset)
		}
	}
	if noted != s.byKey.Rows.Len() {
		return fmt.Errorf("there are %d notes, but %d entries claim one", s.byKey.Rows.Len(), noted)
	}
	return nil
}

// NoteAt returns the note of an unfinished message, or the zero Note if it has none.
func (t *Table) NoteAt(slot uint32, queue uint16, offset uint64) Note {
	e := t.find(slot, queue, offset)
	if e == nil {
		return Note{}
	}
	return t.notes.of(e)
}

// Attempted applies the ATTEMPTS record at a log position, which becomes the head of the attempt history of each listed
// message.
func (t *Table) Attempted(r *codec.Attempts, position uint64) {
	for k := range r.Messages {
		m := &r.Messages[k]
		_, i := t.messageOf(m.Sub, &codec.HeldMessage{Queue: m.Queue, Offset: m.Offset, Token: m.Token})
		if i == 0 || t.entries.At(i).state == finished || t.notes.of(t.entries.At(i)).Newest != m.Before {
			t.violate("attempt %d of offset %d with token %d has no unfinished entry whose latest attempt is at position %d",
				m.Number, m.Offset, m.Token, m.Before)
			continue
		}
		n := t.notes.ensure(t.entries.Mut(i))
		if n.newest, n.fingerprint = position, r.Print; n.oldest == 0 {
			n.oldest = position
		}
	}
}

// History applies the HISTORY record at a log position. The record is a copy of a message's attempts and checkpoint,
// and replaces the originals. Each of the two parts is ignored if the message got a newer attempt or checkpoint after
// the copy was made.
func (t *Table) History(r *codec.History, position uint64) {
	slot, ok := t.Subs.SlotOf(r.Sub)
	if !ok {
		return
	}
	i, e := t.lookup(slot, r.Queue, r.Offset)
	if e == nil || !e.hasNote {
		if int(r.Queue) < len(t.queues[slot]) && len(r.Attempts) > 0 {
			t.Endings.MoveAttempts(t.queues[slot][r.Queue], r.Offset, r.Newest, position)
		}
		return
	}
	n := t.notes.ensure(t.entries.Mut(i))
	if len(r.Attempts) > 0 && n.newest == r.Newest {
		n.newest, n.oldest = position, position
	}
	if len(r.Checkpoint) > 0 && n.checkpoint == r.CheckpointAt {
		n.checkpoint = position
	}
}

// Checkpoint applies the CHECKPOINT record at a log position. A record without data deletes the message's checkpoint.
func (t *Table) Checkpoint(r *codec.Checkpoint, position uint64) {
	_, i := t.messageOf(r.Sub, &codec.HeldMessage{Queue: r.Queue, Offset: r.Offset, Token: r.Token})
	if i == 0 && t.Epochs.lostToken(r.Token) {
		i = t.entryOfLost(codec.JobPlace{Sub: r.Sub, Queue: r.Queue, Offset: r.Offset}, r.Token)
	}
	if i == 0 || t.entries.At(i).state == finished {
		t.violate("checkpoint of offset %d with token %d, which is finished or has another token", r.Offset, r.Token)
		return
	}
	if len(r.Data) > 0 {
		n := t.notes.ensure(t.entries.Mut(i))
		n.checkpoint, n.sums.Latest = position, codec.Checksum(0, r.Data)
		return
	}
	if !t.entries.At(i).hasNote {
		return
	}
	if n := t.notes.ensure(t.entries.Mut(i)); n.newest != 0 {
		n.checkpoint, n.sums.Latest = 0, 0
	} else {
		t.notes.forget(t.entries.Mut(i))
	}
}

// Notes returns the number of messages that have an attempt history or a checkpoint.
func (t *Table) Notes() int { return t.notes.byKey.Rows.Len() }

// NotedMessage identifies a message that NotesBetween found, and holds its note.
type NotedMessage struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	Note
}

// NotesBetween returns the messages whose checkpoint lies in the log range [first, end), or whose attempt history
// overlaps that range. A history or checkpoint that lies entirely below first is already lost, and is ignored.
//
// It examines at most limit notes, beginning at the index from. next is the index at which to continue, or 0 after the
// last note.
func (t *Table) NotesBetween(first, end uint64, from uint32, limit int) (list []NotedMessage, next uint32) {
	rows := t.notes.byKey.Rows
	for i := max(from, 1); i < rows.End(); i++ {
		if limit--; limit < 0 {
			return list, i
		}
		if !rows.Used(i) {
			continue
		}
		n := rows.At(i)
		if (n.newest < first || n.oldest >= end) && (n.checkpoint < first || n.checkpoint >= end) {
			continue
		}
		if c := t.cursors.At(n.cursor); c.sub != 0 {
			list = append(list, NotedMessage{t.subs.At(c.sub).id, c.queue, n.offset,
				Note{n.newest, n.checkpoint, n.fingerprint}})
		}
	}
	return list, 0
}
