package lease

import (
	"math/rand/v2"

	"github.com/leasemq/leasemq/protocol"
)

// afterExpiryMs is how long a message waits for redelivery after its lease has expired. The delay lets a live holder
// ack late, and is short compared with a typical lease. It does not apply if the holder shortened the lease, because
// that holder knows when the lease ends.
const afterExpiryMs = 1000

// levelsMs lists the successive delays of protocol.BackOffLevels.
var levelsMs = [...]int64{
	10_000, 30_000, 60_000, 120_000, 180_000, 240_000, 300_000, 360_000, 420_000, 480_000, 540_000,
	600_000, 1_200_000, 1_800_000, 3_600_000, 7_200_000,
}

// FailureBackOffMs returns how long a message waits after its n-th counted failure or session loss, counting from 1.
// The exponential rule picks a random delay in the upper half of its interval, so that messages that failed together
// are not retried together. The caller stores the result in the record, which keeps replay deterministic.
func FailureBackOffMs(rules *protocol.GroupRules, n int, r *rand.Rand) int64 {
	switch rules.BackOff {
	case protocol.BackOffNone:
		return 0
	case protocol.BackOffFixed:
		return int64(rules.BackOffMinMs)
	case protocol.BackOffLevels:
		return levelsMs[min(max(n, 1), len(levelsMs))-1]
	default:
		wait := int64(rules.BackOffMaxMs)
		if shift := max(n-1, 0); shift < 32 {
			wait = min(wait, int64(rules.BackOffMinMs)<<shift)
		}
		return wait - r.Int64N(wait/2+1)
	}
}
