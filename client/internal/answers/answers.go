// Package answers has the conversions of a broker's answers that the packages client and admin share.
package answers

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Within returns ctx with a timeout for one answer, or unchanged if timeout is 0.
func Within(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if timeout <= 0 {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, timeout)
}

// EntryAt returns an entry of an optional list of an answer, or the zero value if the list is too short.
func EntryAt[T any](list []T, i int) (x T) {
	if i < len(list) {
		return list[i]
	}
	return x
}

// Duration converts milliseconds. It returns the longest duration in place of one that would overflow.
func Duration(ms uint64) time.Duration {
	return time.Duration(min(ms, math.MaxInt64/uint64(time.Millisecond))) * time.Millisecond
}

// AttemptEnds has the values of client.AttemptEnd.
var AttemptEnds = map[protocol.AttemptEnd]string{
	0: "unknown", protocol.AttemptFailed: "failed", protocol.AttemptRejected: "rejected",
	protocol.AttemptExpired: "expired", protocol.AttemptLost: "lost", protocol.AttemptTooLate: "late",
	protocol.AttemptTaken: "released", protocol.AttemptPostponed: "postponed",
}

// AttemptEnd returns the value of client.AttemptEnd for e.
func AttemptEnd(e protocol.AttemptEnd) string {
	if end, known := AttemptEnds[e]; known {
		return end
	}
	return fmt.Sprint("end ", uint8(e)) // from a newer broker
}
