package top

import (
	"math"
	"strconv"
	"time"
)

// Rate is how many messages there were a second; unknown before the second look.
type Rate float64

const unknown Rate = -1

func (r Rate) String() string {
	switch {
	case r < 0:
		return "-"
	case r > 0 && r < 10: // one message a minute is not nothing
		return strconv.FormatFloat(math.Max(float64(r), 0.1), 'f', 1, 64)
	}
	return strconv.FormatFloat(float64(r), 'f', 0, 64)
}

// Known is the rate as a number; nil: it is not known.
func (r Rate) Known() *float64 {
	if r < 0 {
		return nil
	}
	return (*float64)(&r)
}

// plus adds two rates; one that is not known counts nothing beside one that is.
func (r Rate) plus(other Rate) Rate {
	if r < 0 || other < 0 {
		return max(r, other)
	}
	return r + other
}

// rates turns counters into messages a second: what came between two looks, by the time between them.
type rates[K comparable] struct {
	seen map[K]reading
}

type reading struct {
	at    time.Time // of the look that rate is reckoned to
	count uint64
	rate  Rate
	seen  time.Time // by the newest look
}

// shortest is the time below which two looks tell no rate: a few messages more or less would make it anything.
const shortest = 500 * time.Millisecond

// read takes a counter. One that is smaller than before was begun anew, and tells nothing until the next look.
func (r *rates[K]) read(counter K, at time.Time, count uint64) Rate {
	if r.seen == nil {
		r.seen = map[K]reading{}
	}
	x, known := r.seen[counter]
	switch passed := at.Sub(x.at); {
	case !known, count < x.count:
		x = reading{at, count, unknown, at}
	case passed >= shortest:
		x = reading{at, count, Rate(float64(count-x.count) / passed.Seconds()), at}
	default:
		x.seen = at
	}
	r.seen[counter] = x
	return x.rate
}

// forget drops the counters that were not read since a moment.
func (r *rates[K]) forget(since time.Time) {
	for counter, x := range r.seen {
		if x.seen.Before(since) {
			delete(r.seen, counter)
		}
	}
}
