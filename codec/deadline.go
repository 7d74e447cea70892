package codec

import (
	"slices"
	"strconv"
)

// RowJobDeadline is a JobDeadlineRow. It exists since format version 9.
const RowJobDeadline RowKind = 67

// JobDeadlineRow holds the start deadline of the message that has a unique key, on a topic whose keys are unique until
// started or ended.
//
//wire:record
type JobDeadlineRow struct {
	Topic uint32
	Hash  [2]uint64
	StartDeadline
}

// StartDeadline is the time within which the attempts of a job must start. The zero value means no deadline.
type StartDeadline struct {
	FromMs   int64 // when the time begins, on the delay clock unless Calendar is set
	WithinMs int64
	Calendar bool // FromMs is on the wall clock
}

// MissedAt reports whether an attempt that starts at ms on the delay clock is too late. aheadMs is the wall clock minus
// the delay clock.
func (d StartDeadline) MissedAt(ms, aheadMs int64) bool {
	if d.Calendar {
		ms += aheadMs
	}
	return d.WithinMs != 0 && ms-d.FromMs > d.WithinMs
}

// DueTick returns the tick, in ms since 1970, from which the start deadline of a schedule's message counts. ok is false
// for other messages. PropertyTick alone does not tell, because handlers copy properties to the messages that they
// send. A schedule therefore also makes the tick the message's delivery time.
func DueTick(payload []byte) (tickMs int64, ok bool) {
	ms, calendar, _ := DeliverAt(payload)
	var v View
	if !calendar || v.Parse(payload) != nil || v.ProducerID != 0 || len(v.UniqueKey) > 0 {
		return 0, false
	}
	return int64(ms), slices.Contains(v.Message().Properties, Property{PropertyTick, strconv.FormatUint(ms, 10)})
}
