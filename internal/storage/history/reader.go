// Package history reads the attempt history, the checkpoint, the steps and the result of a message from the log. Each ATTEMPTS
// record points to the record of the message's previous attempt, and the state stores only the position of the latest
// one (lease.Note). A chain may end in a HISTORY record, which holds a copy of earlier attempts and of the checkpoint.
// TRACED_ATTEMPTS and TRACED_HISTORY take the place of these records where there is a traceback.
//
// The package changes no state and has no locks. Its reads may wait for the disk, so the caller must not hold the
// journal lock.
package history

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

// MaxAlike is the maximum number of messages in one ATTEMPTS record. The messages of a record share their session,
// ending and error.
const MaxAlike = 1024

// Reader reads attempts and checkpoints from Log. It caches the last record that it read, because consecutive messages
// often have their latest attempts in the same record. Its methods may wait for the disk, and are not safe for
// concurrent use.
type Reader struct {
	Log *mmaplog.Log
	// ReadAt, if set, is called instead of Log.ReadAt, for example to measure the reads.
	ReadAt func(dst []byte, position uint64) error

	position uint64 // position of the cached record, or 0
	header   codec.Header
	raw      []byte
	attempts codec.TracedAttempts // also holds an ATTEMPTS record
	history  codec.TracedHistory  // also holds a HISTORY record
}

// Message identifies a message of a subscription.
type Message struct {
	Sub    uint32 // subscription id
	Queue  uint16
	Offset uint64
}

// load makes the ATTEMPTS, HISTORY or CHECKPOINT record at position the cached record. If the record cannot be read,
// load tries to restore it from another node of the cluster. The error wraps mmaplog.ErrRemoved if retention has
// deleted the record.
func (r *Reader) load(position uint64) error {
	if r.position == position && position != 0 {
		return nil
	}
	return r.restoring(position, r.read)
}

func (r *Reader) readAt(dst []byte, position uint64) error {
	if r.ReadAt != nil {
		return r.ReadAt(dst, position)
	}
	return r.Log.ReadAt(dst, position)
}

func (r *Reader) read(position uint64) error {
	r.position = 0
	head := make([]byte, codec.HeaderBytes)
	if err := r.readAt(head, position); err != nil {
		return err
	}
	size := binary.LittleEndian.Uint32(head)
	if size < codec.HeaderBytes || size > maxRecordBytes {
		return fmt.Errorf("the record at position %d has the invalid size of %d bytes", position, size)
	}
	r.raw = append(r.raw[:0], make([]byte, size)...)
	if err := r.readAt(r.raw, position); err != nil {
		return err
	}
	h, _, payload, err := codec.ReadRecord(r.raw)
	if err != nil {
		return fmt.Errorf("position %d: %w", position, err)
	}
	r.attempts.Messages, r.attempts.Traceback, r.history.Traceback = r.attempts.Messages[:0], nil, nil
	switch h.Type {
	case codec.TypeAttempts:
		err = r.attempts.Attempts.Decode(payload)
	case codec.TypeTracedAttempts:
		err = r.attempts.Decode(payload)
	case codec.TypeHistory:
		err = r.history.History.Decode(payload)
	case codec.TypeTracedHistory:
		err = r.history.Decode(payload)
	case codec.TypeCheckpoint:
	default:
		return fmt.Errorf("the record at position %d has type %d, which holds no attempts or checkpoint",
			position, h.Type)
	}
	if err == nil {
		r.header, r.position = h, position
	}
	return err
}

// maxRecordBytes is an upper bound of the size of the records that a Reader reads.
const maxRecordBytes = codec.HeaderBytes + 1024 + MaxAlike*codec.AttemptedBytes + codec.MaxTracebackBytes

// hasHistory reports whether the cached record is a HISTORY or a TRACED_HISTORY.
func (r *Reader) hasHistory() bool {
	return r.header.Type == codec.TypeHistory || r.header.Type == codec.TypeTracedHistory
}

// Newest returns up to limit attempts of message m, newest first. position is the log position of the record of its
// latest attempt. Older attempts that retention has deleted are omitted without an error. If the latest attempt was
// deleted, or a record cannot be read, Newest returns the attempts read so far and an error.
func (r *Reader) Newest(m Message, position uint64, limit int) (list []codec.Attempt, err error) {
	list, _, err = r.Traced(m, position, limit)
	return list, err
}

// Traced is like Newest, but also returns the traceback of the newest failure among the attempts, if that has one.
func (r *Reader) Traced(m Message, position uint64, limit int) (list []codec.Attempt, traceback []byte, err error) {
	failed := false
	add := func(a codec.Attempt, stored []byte) {
		if list = append(list, a); !failed && a.End.IsFailure() {
			failed, traceback = true, slices.Clone(stored)
		}
	}
	for position != 0 && len(list) < limit {
		if err := r.load(position); err != nil {
			if len(list) > 0 && errors.Is(err, mmaplog.ErrRemoved) {
				return list, traceback, nil
			}
			return list, traceback, err
		}
		if r.hasHistory() {
			for i := range r.history.Attempts[:min(len(r.history.Attempts), limit-len(list))] {
				a := r.history.Attempts[i]
				a.Consumer, a.Error = slices.Clone(a.Consumer), slices.Clone(a.Error)
				add(a, r.history.Traceback)
			}
			break
		}
		a, before, ok := r.attemptAt(m)
		if !ok {
			return list, traceback, fmt.Errorf("the record at position %d has no attempt for offset %d of queue %d",
				position, m.Offset, m.Queue)
		}
		add(a, r.attempts.Traceback)
		position = before
	}
	return list, traceback, nil
}

// attemptAt returns the attempt of m in the cached ATTEMPTS record, and the position of the record of its previous
// attempt. ok is false if the record does not list m.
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

// Checkpoint returns the checkpoint data in the CHECKPOINT or HISTORY record at position. It returns nil if position is
// 0.
func (r *Reader) Checkpoint(position uint64) ([]byte, error) {
	if position == 0 {
		return nil, nil
	}
	if err := r.load(position); err != nil {
		return nil, err
	}
	if r.hasHistory() {
		return slices.Clone(r.history.Checkpoint), nil
	}
	var c codec.Checkpoint
	_, _, payload, err := codec.ReadRecord(r.raw)
	if err == nil {
		err = c.Decode(payload)
	}
	return slices.Clone(c.Data), err
}
