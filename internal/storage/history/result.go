package history

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// Result reads the RESULT, TIMED_RESULT or RESULT_COPY record at a log position, and returns it as a copy of that record.
// If the record cannot be read, Result tries to restore it from another node of the cluster. The error wraps
// mmaplog.ErrRemoved if retention has deleted the record.
func (r *Reader) Result(position uint64) (result codec.ResultCopy, err error) {
	err = r.restoring(position, func(uint64) error { return r.readResult(position, &result) })
	result.From = position
	return result, err
}

func (r *Reader) readResult(position uint64, result *codec.ResultCopy) error {
	h, payload, err := r.readWithValue(position)
	if err != nil {
		return err
	}
	return decodeResult(&h, payload, result)
}

// maxValueRecordBytes is an upper bound of the size of a record that holds a result or the value of a step.
const maxValueRecordBytes = codec.HeaderBytes + protocol.MaxResultBytes +
	max(codec.MaxResultCopyFieldBytes,
		codec.StepFieldBytes+2*protocol.MaxFieldBytes+codec.StepOutputFieldBytes+protocol.MaxOutputBytes)

// readWithValue reads and verifies a record that may hold a result or the value of a step.
func (r *Reader) readWithValue(position uint64) (h codec.Header, payload []byte, err error) {
	var head [codec.HeaderBytes]byte
	if err := r.readAt(head[:], position); err != nil {
		return h, nil, err
	}
	if h = codec.ParseHeader(head[:]); h.Position != position || h.Length > maxValueRecordBytes {
		return h, nil, codec.ErrNoRecord
	}
	record := make([]byte, h.Length)
	if err := r.readAt(record, position); err != nil {
		return h, nil, err
	}
	_, _, payload, err = codec.ReadRecord(record)
	return h, payload, err
}

func decodeResult(h *codec.Header, payload []byte, result *codec.ResultCopy) error {
	switch result.EndedMs = h.WallMs; h.Type {
	case codec.TypeResult:
		return result.Result.Decode(payload)
	case codec.TypeTimedResult:
		return result.TimedResult.Decode(payload)
	case codec.TypeResultCopy:
		return result.Decode(payload)
	}
	return codec.ErrNoRecord
}

// restoring calls read with a log position. If the record there cannot be read, it tries to restore the record from
// another node of the cluster, and calls read again.
func (r *Reader) restoring(position uint64, read func(position uint64) error) error {
	err := read(position)
	if err == nil || errors.Is(err, mmaplog.ErrRemoved) || errors.Is(err, mmaplog.ErrClosed) {
		return err
	}
	if failed := r.Log.Restore(position); errors.Is(failed, mmaplog.ErrNoGoodCopy) {
		return err
	} else if failed != nil {
		return failed
	}
	if err = read(position); readfault.IsFailure(err) { // there is a good copy, so the record is not lost
		return fmt.Errorf("%w: %w", mmaplog.ErrRestorePending, err)
	}
	return err
}
