package scheduler

import (
	"context"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// LocateKeyed must follow FinishReplay. A snapshot before format 13 does not say where the records of delayed messages
// with unique keys are. LocateKeyed takes that from the index, so that sends can replace those messages too.
func (s *Scheduler) LocateKeyed(ctx context.Context) {
	wanted := map[uint64]bool{}
	s.o.Hold(func(tx *journal.Tx) {
		for number := range tx.State.Stored.WithoutRecord() {
			if tx.State.Delayed.Pending(number) {
				wanted[number] = true
			}
		}
	})
	for kind := delay.Kind(0); kind < delay.Kinds && len(wanted) > 0; kind++ {
		err := s.Index.Scan(kind, func(x delay.Entry) bool {
			if wanted[x.Number] {
				delete(wanted, x.Number)
				s.o.Hold(func(tx *journal.Tx) {
					tx.State.Stored.NoteRecord(codec.KeyRecordRow{Number: x.Number, Position: x.Position, Size: x.Size})
				})
			}
			return len(wanted) > 0 && ctx.Err() == nil
		})
		if err != nil {
			s.o.Logger.Error("the index of delayed messages cannot be read", "error", err)
		}
	}
}
