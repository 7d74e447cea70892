package client

import (
	"math/rand/v2"
	"time"
)

// maxSessionReconnectWait is the longest wait between two attempts to connect while a session is alive.
const maxSessionReconnectWait = time.Second

// backOff computes the waits between retries, with decorrelated jitter. Each wait is random, between minBackOff and
// three times the previous wait, up to a maximum. Clients that lost the broker at the same time therefore do not
// reconnect at the same time.
type backOff struct{ last time.Duration }

func (b *backOff) reset() { b.last = 0 }

func (b *backOff) next() time.Duration { return b.within(maxBackOff) }

// within is like next, with the given maximum instead of maxBackOff.
func (b *backOff) within(most time.Duration) time.Duration {
	top := max(min(3*max(b.last, minBackOff), most), minBackOff)
	b.last = minBackOff + rand.N(top-minBackOff+1)
	return b.last
}
