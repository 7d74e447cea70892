// Package stored reads single messages from the queue index and the log.
//
// A read follows the copies that retention makes, also if the message moves meanwhile. It checks that the record belongs
// to the message, restores a damaged record from another node, and asks for the repair of a wrong index entry. Every
// error that it returns matches exactly one of ErrGone, ErrLater and ErrLost.
//
// A member of a block is returned as the MESSAGE or COPY record that it would have alone (blocks.go).
package stored

import (
	"errors"
	"log/slog"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/diskwatch"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
)

// Options configure a Reader. All fields must be set.
type Options struct {
	Journal *journal.Journal
	Index   *consumequeue.Index
	Mender  *reindex.Mender
	// Hold calls do under the journal lock.
	Hold   func(do func(*journal.Tx))
	Logger *slog.Logger
	Clock  journal.Clock
	// CacheBytes limits the memory of the blocks that are kept in their expanded form.
	CacheBytes int
}

// Reader reads messages. It is safe for concurrent use. Its methods may wait for the disk and for other nodes, and
// must be called without the journal lock.
type Reader struct {
	// Reads notices reads of the log that hang or fail.
	Reads diskwatch.Watch

	o         Options
	blocks    blockCache
	postponed atomic.Uint64
	nextLog   atomic.Int64 // when a postponed read may be logged again, on the monotonic clock
}

// NewReader returns a Reader.
func NewReader(o Options) *Reader {
	r := &Reader{o: o}
	r.blocks.init(o.CacheBytes)
	return r
}

// Message is a record of the log that was found to belong to a message.
type Message struct {
	// Entry says where the record is. It is the entry of a copy if retention has moved the message.
	Entry  consumequeue.Entry
	Header codec.Header
	// Raw is the record without its padding, or as much of its beginning as Head was asked for.
	Raw []byte
}

// Payload returns the part of Raw that the sender has encoded.
func (m *Message) Payload() []byte { return m.Raw[codec.HeaderBytes+m.Header.Type.AssignedBytes():] }

// ID returns the id of the message.
func (m *Message) ID() codec.MessageID {
	if m.Header.Type == codec.TypeDelayed {
		return codec.ParseDelayedPlace(m.Raw[codec.HeaderBytes:]).ID
	}
	return codec.ParseMessagePlace(m.Raw[codec.HeaderBytes:]).ID
}

// VisibleMs is state.VisibleMs for a message of which at least state.VisibleBytes were asked for.
func (m *Message) VisibleMs(aheadMs int64) int64 {
	var head [state.VisibleBytes]byte // a short record ends before that
	copy(head[:], m.Raw)
	return state.VisibleMs(head[:], m.Entry.Flags, aheadMs)
}

// minHeadBytes is how much of a record identifies its message.
const minHeadBytes = codec.HeaderBytes + max(codec.MessageAssignedBytes, codec.DelayedAssignedBytes)

// Entry returns the index entry of a message, or that of its copy if its first record was deleted. It does not read the
// log. known is the entry if the caller has it already, and otherwise the zero value.
func (r *Reader) Entry(name state.MessageName, known consumequeue.Entry) (consumequeue.Entry, error) {
	m, err := r.read(name, known, func(entry consumequeue.Entry) (Message, error) {
		if entry.Position < r.o.Journal.Log().First() {
			return Message{}, mmaplog.ErrRemoved
		}
		return Message{Entry: entry}, nil
	})
	return m.Entry, err
}

// Head reads the first bytes of a message's record, and at least its assigned fields. The checksum covers the whole
// record, so Head can return damaged bytes. known is as for Entry.
func (r *Reader) Head(name state.MessageName, known consumequeue.Entry, bytes int) (Message, error) {
	return r.read(name, known, func(entry consumequeue.Entry) (Message, error) {
		m, err := r.readRestoring(name, entry, min(max(bytes, minHeadBytes), int(entry.Size)))
		if m.Raw != nil {
			return m, nil
		}
		return m, err
	})
}

// Record reads the whole record of a message, and verifies its checksum. known is as for Entry.
func (r *Reader) Record(name state.MessageName, known consumequeue.Entry) (Message, error) {
	return r.read(name, known, func(entry consumequeue.Entry) (Message, error) {
		return r.readRestoring(name, entry, int(entry.Size))
	})
}

// HeadAt fills dst from a position that no index vouches for, such as the one in a message id. The caller must check what
// it gets. dst must lie within one segment and below the end of the log.
func (r *Reader) HeadAt(dst []byte, position uint64) error { return r.readFor(position, dst, position) }

// readFor is like HeadAt for bytes of the record that has a message at origin.
func (r *Reader) readFor(origin uint64, dst []byte, position uint64) error {
	err := r.ReadLog(dst, position)
	if readfault.IsFailure(err) {
		switch failed := r.restoreAt(origin); {
		case failed == nil:
			err = r.ReadLog(dst, position)
		case errors.Is(failed, mmaplog.ErrNoGoodCopy):
			return &failure{ErrLost, err}
		}
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, mmaplog.ErrRemoved):
		return &failure{ErrGone, err}
	}
	return r.Later(err, "position", position)
}

// restoreAt restores the record that has a message at a position. For a member of a block, only the index can tell
// where that record begins.
func (r *Reader) restoreAt(position uint64) error {
	found, err := r.Locate(position, position+1)
	if len(found) > 0 {
		position, _ = state.RecordOf(found[0].Entry)
	} else if err != nil {
		return err
	}
	return r.o.Journal.Log().Restore(position)
}

// read calls try with the entry of a message, and then with that of each newer copy until it succeeds.
func (r *Reader) read(
	name state.MessageName, entry consumequeue.Entry, try func(consumequeue.Entry) (Message, error),
) (m Message, err error) {
	if !entry.Written() {
		entry, err = r.indexEntry(name)
	}
	for {
		if err == nil && entry.Flags&reindex.Lost != 0 {
			err = errNotInLog
		} else if err == nil && !reindex.Sound(r.o.Journal.Log(), entry) {
			err = errWrongEntry
		} else if err == nil {
			if m, err = try(entry); err == nil {
				return m, nil
			}
		}
		// Retention copies a message before it deletes the entry and the record, so the state is asked last.
		at := r.placeOf(name)
		if !at.copy.Written() || at.copy.Position == entry.Position {
			return Message{}, r.classify(name, entry, at, err)
		}
		entry, err = at.copy, nil
	}
}

// indexEntry returns the zero entry if the index has none. Only the state can tell whether the message is gone then.
func (r *Reader) indexEntry(name state.MessageName) (consumequeue.Entry, error) {
	var one [1]consumequeue.Entry
	_, err := r.o.Index.Read(name.Topic, name.Queue, name.Offset, one[:])
	if _, removed := errors.AsType[*consumequeue.RemovedError](err); removed {
		return consumequeue.Entry{}, nil
	}
	return one[0], err
}

// place is what the state knows about a message.
type place struct {
	topic   string
	inQueue bool               // its queue has its offset
	copy    consumequeue.Entry // the zero value if retention has made none
}

func (r *Reader) placeOf(name state.MessageName) (at place) {
	r.o.Hold(func(tx *journal.Tx) {
		topics := tx.State.Topics
		if slot, ok := topics.QueueSlot(name.Topic, name.Queue); ok {
			q := topics.Queue(slot)
			at.topic, at.inQueue = topics.Name(topics.SlotOf(name.Topic)), q.Begin <= name.Offset && name.Offset < q.Next
			at.copy, _ = topics.CopyAt(slot, name.Offset)
		}
	})
	return at
}

// readRestoring is readAt, but tries again after the record was restored from another node.
func (r *Reader) readRestoring(name state.MessageName, entry consumequeue.Entry, bytes int) (Message, error) {
	return r.restoring(entry, func() (Message, error) { return r.readAt(name, entry, bytes) })
}

// restoring calls read for the record at an entry, and again if that fails and the log then has a good record there.
func (r *Reader) restoring(entry consumequeue.Entry, read func() (Message, error)) (Message, error) {
	m, err := read()
	if err == nil || errors.Is(err, mmaplog.ErrRemoved) || errors.Is(err, mmaplog.ErrClosed) {
		return m, err
	}
	position, _ := state.RecordOf(entry)
	switch failed := r.o.Journal.Log().Restore(position); {
	case errors.Is(failed, mmaplog.ErrNoGoodCopy) && err == errWrongEntry:
		return m, err
	case errors.Is(failed, mmaplog.ErrNoGoodCopy):
		return m, &failure{ErrLost, err}
	case failed != nil && err == errWrongEntry:
		return m, errors.Join(err, failed)
	case failed != nil:
		return m, failed
	}
	// The log has a good record at the position now, so no further error proves a loss.
	return read()
}

// readAt reads the first bytes of the record at an entry. If only the checksum is wrong, it returns the message together
// with the error.
func (r *Reader) readAt(name state.MessageName, entry consumequeue.Entry, bytes int) (Message, error) {
	if state.IsMember(entry.Flags) {
		return r.readMember(name, entry, bytes)
	}
	raw := make([]byte, bytes)
	if err := r.ReadLog(raw, entry.Position); err != nil {
		return Message{}, err
	}
	h := codec.ParseHeader(raw)
	if !IsRecordOf(name, &entry, raw) {
		return Message{}, errWrongEntry
	}
	var err error
	if bytes == int(entry.Size) {
		_, _, _, err = codec.ReadRecord(raw)
	}
	return Message{Entry: entry, Header: h, Raw: raw}, err
}

// readMember is readAt for a member of a block.
func (r *Reader) readMember(name state.MessageName, entry consumequeue.Entry, bytes int) (Message, error) {
	raw, err := r.AppendMember(make([]byte, 0, entry.Size), entry, r.ReadLog)
	if err != nil {
		return Message{}, err
	}
	if !IsRecordOf(name, &entry, raw) {
		return Message{}, errWrongEntry
	}
	return Message{Entry: entry, Header: codec.ParseHeader(raw), Raw: raw[:bytes]}, nil
}

// IsRecordOf reports whether the record that begins with raw is the one that the entry of a message describes.
func IsRecordOf(name state.MessageName, entry *consumequeue.Entry, raw codec.RawRecord) bool {
	return raw.Position() == entry.Position && raw.Length() == entry.Size &&
		len(raw) >= codec.HeaderBytes+raw.Type().AssignedBytes() && state.IsRecordOf(raw, raw.Type(), name, entry.Flags)
}

// ReadLog is mmaplog.Log.ReadAt with the read noted in Reads, for callers that read many records at once. They must use
// Record for every message that they cannot verify.
func (r *Reader) ReadLog(dst []byte, position uint64) error {
	end := r.Reads.BeginAt(diskwatch.InLog(position, len(dst)))
	err := r.o.Journal.Log().ReadAt(dst, position)
	if readfault.IsDamage(err) { // the disk reads other places, so it is not failing
		end(nil)
	} else {
		end(err)
	}
	return err
}

// classify turns the cause of a failed read into one of the three failures, and starts what can still help.
func (r *Reader) classify(name state.MessageName, entry consumequeue.Entry, at place, cause error) error {
	removed := errors.Is(cause, mmaplog.ErrRemoved)
	switch {
	case !at.inQueue && !at.copy.Written(), removed && (at.copy.Written() || state.WasDelayed(entry, name)):
		return ErrGone
	case cause == errNotInLog:
		return &failure{ErrLost, cause}
	case errors.Is(cause, ErrLost):
		return cause
	case removed: // a queue keeps no offset in a deleted segment, except that of a delayed message
		cause = errWrongEntry
	}
	if errors.Is(cause, errWrongEntry) {
		// The entry of a copy comes from the state, which no repair changes.
		beyondRepair := at.copy.Written() || r.o.Mender.Lost(name.Topic, name.Queue, name.Offset)
		if beyondRepair && cause == errWrongEntry {
			return &failure{ErrLost, errNotInLog}
		} else if !beyondRepair {
			r.o.Mender.Wrong(name.Topic, name.Queue)
		}
	}
	return r.Later(cause, "topic", at.topic, "queue", name.Queue, "offset", name.Offset, "position", entry.Position)
}
