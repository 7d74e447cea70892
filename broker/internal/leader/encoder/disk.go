package encoder

import (
	"errors"
	"fmt"
	"math"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// This file is the slow path, which may wait for the disk.

// Undeliverable is a granted message that cannot be delivered.
type Undeliverable struct {
	Row
	Why error // ErrLate, ErrUncommitted, or a failure of package stored
}

// These are reasons not to deliver a message that is undamaged.
var (
	ErrLate        = errors.New("broker: the message has missed its start deadline")
	ErrUncommitted = errors.New("broker: the transaction of the message was never committed")
)

// EncodeFromDisk returns the frame of an answer, or the rows that must be removed from it first. If a read fails or
// finds damage, it reads the messages one by one.
func (en *Encoder) EncodeFromDisk(a *Answer) (frame []byte, bad []Undeliverable) {
	if bad = en.readCheckpoints(a); bad != nil {
		return nil, bad
	}
	startMs := en.env.NowMs()
	frame, err := en.appendAnswer(make([]byte, 0, a.Bytes()), a, en.fromDisk)
	for err != nil { // a message can miss its start deadline between the two steps
		var records map[uint64][]byte
		if records, bad = en.readEach(a); bad != nil {
			return nil, bad
		}
		startMs = en.env.NowMs()
		frame, err = en.appendAnswer(frame[:0], a, fromRecords(records))
	}
	if !a.Pop.IsPull && a.Pop.Status == protocol.OK { // the leases have been running during the reads
		protocol.AgePopAnswer(frame[protocol.HeaderBytes:], uint32(min(en.env.NowMs()-startMs, math.MaxUint32)))
	}
	return frame, nil
}

// readEach reads the records of a pop one by one. It returns them by position, and the rows that cannot be delivered.
func (en *Encoder) readEach(a *Answer) (records map[uint64][]byte, bad []Undeliverable) {
	records = map[uint64][]byte{}
	for i := range a.Rows {
		row := &a.Rows[i]
		m, err := en.messages.Record(a.nameOf(row), row.entry())
		if err != nil {
			bad = append(bad, Undeliverable{Row: *row, Why: err})
			continue
		}
		row.Position, row.Size, row.Flags = m.Entry.Position, m.Entry.Size, m.Entry.Flags
		records[row.Position] = m.Raw
		if why := en.checkDeliverable(a, row, m.Raw); why != nil {
			row.allowLate = !a.Pop.IsPull && en.env.RunsAnyway(a.Pop.Sub, row, why)
			if !row.allowLate {
				bad = append(bad, Undeliverable{Row: *row, Why: why})
			}
		}
	}
	return records, bad
}

// readCheckpoints reads the checkpoints of the granted messages. A lost checkpoint is omitted, because the job can run
// without it. If the checkpoint may be readable later, the row is returned instead and must wait.
func (en *Encoder) readCheckpoints(a *Answer) (waiting []Undeliverable) {
	if !a.HasCheckpoints {
		return nil
	}
	a.Checkpoints = make([][]byte, len(a.Rows))
	for i := range a.Rows {
		row := &a.Rows[i]
		data, err := en.env.ReadCheckpoint(a.Pop.Sub, row)
		if errors.Is(err, mmaplog.ErrRestorePending) || errors.Is(err, mmaplog.ErrClosed) {
			why := en.messages.Later(fmt.Errorf("its checkpoint: %w", err),
				"queue", row.Queue, "offset", row.Offset, "position", row.Checkpoint)
			waiting = append(waiting, Undeliverable{Row: *row, Why: why})
		} else if err != nil {
			en.logger.Warn("a checkpoint cannot be read", "queue", row.Queue, "offset", row.Offset, "error", err)
		}
		a.Checkpoints[i] = data
	}
	return waiting
}
