// Package history reads how attempts at messages have ended. The log has that in records of its own, of which each
// names the one before; the state has only where the newest one is (lease.Note).
package history

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

// MaxAlike is the most messages of one ATTEMPTS record.
const MaxAlike = 1024

// Reader reads from the log what is kept of messages that were tried. Neighbours often have their newest attempts in
// one record, so it keeps the last one. It waits for the disk.
type Reader struct {
	Log *mmaplog.Log

	position uint64 // of the record that is kept; 0: none
	header   codec.Header
	raw      []byte
	attempts codec.Attempts
	history  codec.History
}

// Message names a message of a subscription.
type Message struct {
	Sub    uint32 // id of the subscription
	Queue  uint16
	Offset uint64
}

// record reads a record of attempts or of a checkpoint. The error wraps mmaplog.ErrRemoved where there is none any
// more.
func (r *Reader) record(position uint64) error {
	if r.position == position && position != 0 {
		return nil
	}
	err := r.read(position)
	if err == nil || errors.Is(err, mmaplog.ErrRemoved) || errors.Is(err, mmaplog.ErrClosed) {
		return err
	}
	if failed := r.Log.Restore(position); errors.Is(failed, mmaplog.ErrNoGoodCopy) {
		return err
	} else if failed != nil {
		return failed
	}
	return r.read(position)
}

func (r *Reader) read(position uint64) error {
	r.position = 0
	head := make([]byte, codec.HeaderBytes)
	if err := r.Log.ReadAt(head, position); err != nil {
		return err
	}
	size := binary.LittleEndian.Uint32(head)
	if size < codec.HeaderBytes || size > maxNoteRecord {
		return fmt.Errorf("position %d has a record of %d bytes", position, size)
	}
	r.raw = append(r.raw[:0], make([]byte, size)...)
	if err := r.Log.ReadAt(r.raw, position); err != nil {
		return err
	}
	h, _, payload, err := codec.ReadRecord(r.raw)
	if err != nil {
		return fmt.Errorf("position %d: %w", position, err)
	}
	r.attempts.Messages = r.attempts.Messages[:0]
	switch h.Type {
	case codec.TypeAttempts:
		err = r.attempts.Decode(payload)
	case codec.TypeHistory:
		err = r.history.Decode(payload)
	case codec.TypeCheckpoint:
	default:
		return fmt.Errorf("position %d has a record of type %d", position, h.Type)
	}
	if err == nil {
		r.header, r.position = h, position
	}
	return err
}

// maxNoteRecord is the longest record of attempts.
const maxNoteRecord = codec.HeaderBytes + 1024 + MaxAlike*codec.AttemptedBytes

// Newest reads how the attempts at a message have ended of which the newest is at a position: newest first, most at
// most. What of it went with old log is left out; an error says that the newest one cannot be read.
func (r *Reader) Newest(m Message, position uint64, most int) (list []codec.Attempt, err error) {
	for position != 0 && len(list) < most {
		if err := r.record(position); err != nil {
			if len(list) > 0 && errors.Is(err, mmaplog.ErrRemoved) {
				return list, nil
			}
			return list, err
		}
		if r.header.Type == codec.TypeHistory {
			for i := range r.history.Attempts[:min(len(r.history.Attempts), most-len(list))] {
				a := r.history.Attempts[i]
				a.Consumer, a.Error = slices.Clone(a.Consumer), slices.Clone(a.Error)
				list = append(list, a)
			}
			return list, nil
		}
		a, before, ok := r.attemptAt(m)
		if !ok {
			return list, fmt.Errorf("position %d says nothing of offset %d of queue %d", position, m.Offset, m.Queue)
		}
		list, position = append(list, a), before
	}
	return list, nil
}

// attemptAt finds a message in the ATTEMPTS record that was read last.
func (r *Reader) attemptAt(m Message) (a codec.Attempt, before uint64, ok bool) {
	x := &r.attempts
	for i := range x.Messages {
		if y := &x.Messages[i]; y.Offset == m.Offset && y.Queue == m.Queue && y.Sub == m.Sub {
			return codec.Attempt{
				End: x.End, Number: y.Number, RanMs: y.RanMs, EndedMs: r.header.WallMs, Print: x.Print, Session: x.Session,
				Token: y.Token, Consumer: slices.Clone(x.Consumer), Error: slices.Clone(x.Error),
			}, y.Before, true
		}
	}
	return a, 0, false
}

// Checkpoint reads what a holder has left with a message; nil: nothing.
func (r *Reader) Checkpoint(position uint64) ([]byte, error) {
	if position == 0 {
		return nil, nil
	}
	if err := r.record(position); err != nil {
		return nil, err
	}
	if r.header.Type == codec.TypeHistory {
		return slices.Clone(r.history.Checkpoint), nil
	}
	var c codec.Checkpoint
	_, _, payload, err := codec.ReadRecord(r.raw)
	if err == nil {
		err = c.Decode(payload)
	}
	return slices.Clone(c.Data), err
}
