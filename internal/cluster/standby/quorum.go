package standby

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/mmaplog"
)

// alone is the quorum.Standby of a standby. A standby gets only records that its source has made durable, so a record
// is stable once it is flushed here. The engine never leads.
type alone struct {
	*Standby
	ctx   context.Context // ends the requests to the source
	store quorum.Store
	log   atomic.Pointer[mmaplog.Log] // nil while the engine opens
}

func (q *alone) Attach(s quorum.Store) { q.store = s }

func (q *alone) Stable() uint64 {
	if log := q.log.Load(); log != nil {
		return log.Synced()
	}
	return 0
}

func (q *alone) Await(ctx context.Context, position uint64) error {
	if log := q.log.Load(); log != nil {
		return log.SyncTo(ctx, position)
	}
	return nil // recovery has flushed the log
}

func (q *alone) SourceVersion() uint32 { return max(q.sourceVersion, 1) }

// Fetch returns the source's copy of a record. The standby counts as damaged until it has checked that segment again.
func (q *alone) Fetch(position uint64) ([]byte, error) {
	q.damage.add(position)
	raw, err := q.readRecord(q.ctx, position)
	if err != nil && !errors.Is(err, mmaplog.ErrNoGoodCopy) {
		return nil, fmt.Errorf("%w: %w", mmaplog.ErrRestorePending, err)
	}
	return raw, err
}

func (q *alone) FetchFile(dst []byte, position uint64) error {
	data, err := q.readSource(q.ctx, position, len(dst))
	if err == nil && copy(dst, data) < len(dst) {
		return fmt.Errorf("the source's log ends before position %d", position+uint64(len(dst)))
	}
	return err
}

var unlimited = quorum.FollowerDisks{End: math.MaxInt64}

func (*alone) Followers() *quorum.FollowerDisks { return &unlimited }
func (*alone) Peers() quorum.Peers              { return quorum.Peers{} }
func (*alone) NextRound() uint64                { return 1 }
func (*alone) Confirmed() uint64                { return 0 }
func (*alone) Confirm(uint64, bool)             {}
func (*alone) Kick()                            {}
func (*alone) Appended()                        {}
func (*alone) Linger(time.Duration)             {}
func (*alone) MajorityIsFull() bool             { return false }
func (*alone) MajorityRefusesResults() bool     { return false }
func (*alone) RoomChanged()                     {}
func (*alone) BaseFormat() uint32               { return codec.BaseFormat }
func (*alone) End() uint64                      { return 0 }
func (*alone) Flushed() uint64                  { return 0 }
func (*alone) Doubt(uint64) error               { return nil }
func (*alone) WallAheadMs() (int64, bool)       { return 0, false }
func (*alone) ReceiptKey() []byte               { return nil }
