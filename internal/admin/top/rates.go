package top

import (
	"math"
	"strconv"
	"time"
)

// Rate is a number of messages per second. It is negative while it is unknown, as before the second sample.
type Rate float64

const unknown Rate = -1

func (r Rate) String() string {
	switch {
	case r < 0:
		return "-"
	case r > 0 && r < 10: // do not round a low rate down to 0
		return strconv.FormatFloat(math.Max(float64(r), 0.1), 'f', 1, 64)
	}
	return strconv.FormatFloat(float64(r), 'f', 0, 64)
}

// Known returns the rate as a number, or nil if it is unknown.
func (r Rate) Known() *float64 {
	if r < 0 {
		return nil
	}
	return (*float64)(&r)
}

// plus adds two rates. The sum is unknown only if both are.
func (r Rate) plus(other Rate) Rate {
	if r < 0 || other < 0 {
		return max(r, other)
	}
	return r + other
}

// rates computes rates from successive samples of counters.
type rates[K comparable] struct {
	seen map[K]reading
}

type reading struct {
	at    time.Time // when count was sampled
	count uint64
	rate  Rate
	seen  time.Time // when the counter was last read
}

// minRateInterval is the shortest interval over which a rate is computed. A shorter one would be too noisy.
const minRateInterval = 500 * time.Millisecond

// read records a sample of a counter and returns its rate. If the counter is new or was reset, the rate is unknown
// until a later sample.
func (r *rates[K]) read(counter K, at time.Time, count uint64) Rate {
	if r.seen == nil {
		r.seen = map[K]reading{}
	}
	x, known := r.seen[counter]
	switch passed := at.Sub(x.at); {
	case !known, count < x.count:
		x = reading{at, count, unknown, at}
	case passed >= minRateInterval:
		x = reading{at, count, Rate(float64(count-x.count) / passed.Seconds()), at}
	default:
		x.seen = at
	}
	r.seen[counter] = x
	return x.rate
}

// forget drops the counters that were last read before since.
func (r *rates[K]) forget(since time.Time) {
	for counter, x := range r.seen {
		if x.seen.Before(since) {
			delete(r.seen, counter)
		}
	}
}
