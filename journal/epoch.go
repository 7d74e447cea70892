package journal

import (
	"fmt"
	"time"
)

const (
	// maxEpoch keeps fencing tokens below 2^63.
	maxEpoch = 1<<31 - 1
	// slowEpochs is when the numbers of epochs begin to grow by one in 16 seconds, in seconds since 1970: in May 2033.
	// So they last until 2100.
	slowEpochs = 2_000_000_000
	// spareEpochs are left to starts behind one at which the clock was far too late.
	spareEpochs = 1 << 23
)

// EpochAt is the least number of an epoch that begins at a wall time. It never falls as time passes: so a backup that
// is restored, of whose later epochs nobody knows, does not hand out tokens again.
func EpochAt(wall time.Time) int64 {
	seconds := wall.Unix()
	if seconds > slowEpochs {
		seconds = slowEpochs + (seconds-slowEpochs)/16
	}
	return min(seconds, maxEpoch-spareEpochs)
}

// nextEpoch is the number of the epoch that begins now.
func (tx *Tx) nextEpoch() (uint32, error) {
	// A start that died may have left no EPOCH record, but the end of a segment that had no room for it.
	last := max(tx.State.Epoch, tx.j.log.Recovery().LastEpoch)
	epoch := max(int64(last)+1, EpochAt(tx.j.clock.Wall()))
	if epoch > maxEpoch {
		return 0, fmt.Errorf("broker: epoch %d is the highest possible: this data directory cannot be started again",
			last)
	}
	return uint32(epoch), nil
}
