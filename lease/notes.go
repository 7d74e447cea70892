package lease

import "github.com/leasemq/leasemq/codec"

// note is where the log has what is kept of a message that was tried: its attempts, each of which names the record of
// the one before, and its checkpoint. 48 bytes, and only messages that have something of it have one. It goes when the
// message is settled.
type note struct {
	offset     uint64
	newest     uint64 // position of the record of the newest attempt; 0: there is none
	oldest     uint64 // position of the first record that newest leads to
	checkpoint uint64 // position; 0: there is none
	print      uint64 // of the newest attempt
	cursor     uint32
}

func (n *note) place() (cursor uint32, offset uint64) { return n.cursor, n.offset }

// Note is where the log has what is kept of a message: positions of records, 0: there is none.
type Note struct {
	Newest, Checkpoint uint64
	Print              uint64 // fingerprint of the newest error; 0: it had none
}

func (t *Table) noteOf(e *entry) Note {
	if !e.noted {
		return Note{}
	}
	n := t.notes.rows.At(t.notes.find(e.cursor, e.offset))
	return Note{n.newest, n.checkpoint, n.print}
}

// NoteAt is the note of a message that is not settled.
func (t *Table) NoteAt(slot uint32, queue uint16, offset uint64) Note {
	e := t.find(slot, queue, offset)
	if e == nil {
		return Note{}
	}
	return t.noteOf(e)
}

// noted is the note of entry i, which gets one if it has none.
func (t *Table) noted(i uint32) *note {
	e := t.entries.Mut(i)
	if !e.noted {
		e.noted = true
		return t.notes.rows.Mut(t.notes.add(note{offset: e.offset, cursor: e.cursor}))
	}
	return t.notes.rows.Mut(t.notes.find(e.cursor, e.offset))
}

// forgetNote takes the note of entry i away, if it has one.
func (t *Table) forgetNote(i uint32) {
	if e := t.entries.At(i); e.noted {
		t.notes.remove(t.notes.find(e.cursor, e.offset))
		t.entries.Mut(i).noted = false
	}
}

// Attempted applies an ATTEMPTS record that lies at position.
func (t *Table) Attempted(r *codec.Attempts, position uint64) {
	for k := range r.Messages {
		m := &r.Messages[k]
		_, i := t.messageOf(m.Sub, &codec.HeldMessage{Queue: m.Queue, Offset: m.Offset, Token: m.Token})
		if i == 0 || t.entries.At(i).state == settled || t.noteOf(t.entries.At(i)).Newest != m.Before {
			t.violate("attempt %d at offset %d by token %d, behind that at %d", m.Number, m.Offset, m.Token, m.Before)
			continue
		}
		n := t.noted(i)
		if n.newest, n.print = position, r.Print; n.oldest == 0 {
			n.oldest = position
		}
	}
}

// History applies a HISTORY record that lies at position. It does nothing if there was another attempt or checkpoint
// since it was put together.
func (t *Table) History(r *codec.History, position uint64) {
	slot, ok := t.byID[r.Sub]
	if !ok {
		return
	}
	i, e := t.lookup(slot, r.Queue, r.Offset)
	if e == nil || !e.noted {
		return
	}
	n := t.noted(i)
	if len(r.Attempts) > 0 && n.newest == r.Newest {
		n.newest, n.oldest = position, position
	}
	if len(r.Checkpoint) > 0 && n.checkpoint == r.CheckpointAt {
		n.checkpoint = position
	}
}

// Checkpoint applies a CHECKPOINT record that lies at position.
func (t *Table) Checkpoint(r *codec.Checkpoint, position uint64) {
	_, i := t.messageOf(r.Sub, &codec.HeldMessage{Queue: r.Queue, Offset: r.Offset, Token: r.Token})
	if i == 0 && t.lostToken(r.Token) {
		i = t.entryOfLost(r)
	}
	if i == 0 || t.entries.At(i).state == settled {
		t.violate("checkpoint of offset %d by token %d, which is settled", r.Offset, r.Token)
		return
	}
	if len(r.Data) > 0 {
		t.noted(i).checkpoint = position
		return
	}
	if !t.entries.At(i).noted {
		return
	}
	if n := t.noted(i); n.newest != 0 {
		n.checkpoint = 0
	} else {
		t.forgetNote(i)
	}
}

// Notes is how many messages have notes.
func (t *Table) Notes() int { return t.notes.rows.Len() }

// NotedMessage is a message whose notes lie in old log.
type NotedMessage struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	Note
}

// NotesBetween lists messages of which something is kept between two positions of the log. What is kept below first
// only is lost. It looks at so many notes, from a number on that it returns: 0 when there are no more.
func (t *Table) NotesBetween(first, end uint64, from uint32, most int) (list []NotedMessage, next uint32) {
	rows := t.notes.rows
	for i := max(from, 1); i < rows.End(); i++ {
		if most--; most < 0 {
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
			list = append(list, NotedMessage{t.subs.At(c.sub).id, c.queue, n.offset, Note{n.newest, n.checkpoint, n.print}})
		}
	}
	return list, 0
}
