package scheduler

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// Read returns the verified DELAYED record of a pending message of a topic, or nil if there is no such message. It may
// wait for the disk, and fails if the message cannot be read or ctx ends.
func (s *Scheduler) Read(ctx context.Context, topic uint32, ref protocol.DelayRef) (record []byte, err error) {
	results := s.find(ctx, topic, []protocol.DelayRef{ref}, func(_ int, at *located, _ *protocol.DelayResult) bool {
		var kept bool
		if s.o.Hold(func(tx *journal.Tx) { kept = tx.State.Delayed.Kept(topic, at.position) }); !kept {
			return true
		}
		raw := make([]byte, at.size)
		if err = s.j.Log().ReadWhole(raw, at.position); errors.Is(err, mmaplog.ErrRemoved) {
			err = nil
			return false // retention has moved the message
		}
		if err == nil {
			_, _, _, err = codec.ReadRecord(raw)
		}
		if err == nil {
			record = raw
		}
		return true
	})
	switch {
	case record != nil || err != nil:
		return record, err
	case results[0].Status == protocol.Unreadable:
		return nil, fmt.Errorf("%w: its record or the index of delayed messages is unavailable", stored.ErrLater)
	}
	return nil, ctx.Err()
}
