package journal

import (
	"fmt"
	"time"
)

const (
	// maxEpoch keeps fencing tokens below 2^63.
	maxEpoch = 1<<31 - 1
	// slowEpochsFrom is a time in May 2033, in seconds since 1970. From then on, EpochAt grows by one every 16 seconds
	// instead of every second, so that epoch numbers last until 2100.
	slowEpochsFrom = 2_000_000_000
	// spareEpochs is how many epoch numbers remain for later starts after a start with a clock far in the future.
	spareEpochs = 1 << 23
)

// EpochAt returns the lowest number for an epoch that begins at the given wall time. The result never decreases with
// time. A broker restored from a backup therefore does not reuse the fencing tokens of later epochs, although its log
// has no record of them.
func EpochAt(wall time.Time) int64 {
	seconds := wall.Unix()
	if seconds > slowEpochsFrom {
		seconds = slowEpochsFrom + (seconds-slowEpochsFrom)/16
	}
	return min(seconds, maxEpoch-spareEpochs)
}

// nextEpoch returns the number for an epoch that begins now.
func (tx *Tx) nextEpoch() (uint32, error) {
	// A start that crashed may have left no EPOCH record, but only a SEGMENT_END record with its epoch.
	last := max(tx.State.Epoch, tx.j.log.Recovery().LastEpoch)
	epoch := max(int64(last)+1, EpochAt(tx.j.clock.Wall()))
	if epoch > maxEpoch {
		return 0, fmt.Errorf("broker: epoch %d is the highest possible: this data directory cannot be started again",
			last)
	}
	return uint32(epoch), nil
}
