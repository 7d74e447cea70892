package client

import (
	"math"
	"time"

	"github.com/leasemq/leasemq/client/internal/flow"
	"github.com/leasemq/leasemq/codec"
)

// The broker takes a job for started as soon as it is leased. A job that waits in the buffer could therefore start after
// its deadline. This file prevents that.

// maxClockError is how far the local clock may be ahead of the broker's without starting a job that has waited too long.
const maxClockError = time.Minute

// latestStart returns the time after which no handler may start d, or the zero time if there is none. The pop was sent
// at askedAt, and answered at arrivedAt.
//
// A job that misses that time is released as unseen, and the broker decides at the next pop whether it is dead. The broker
// delivers some jobs however late they are, such as retried dead letters. A job whose deadline had passed before the pop
// must therefore be able to start, or it would be released forever.
func latestStart(d *Delivery, askedAt, arrivedAt time.Time) time.Time {
	if d.payload == nil {
		return time.Time{}
	}
	withinMs := codec.StartWithin(d.payload)
	if withinMs == 0 || withinMs > math.MaxInt64/int64(time.Millisecond) {
		return time.Time{}
	}
	readyMs := min(d.readyMs(), arrivedAt.UnixMilli())
	switch deadline := time.UnixMilli(readyMs + withinMs); {
	case !askedAt.After(deadline):
		return arrivedAt.Add(deadline.Sub(arrivedAt)) // on the monotonic clock
	case askedAt.Sub(deadline) <= maxClockError: // the job may still have been in time by the broker's clock
		return arrivedAt.Add(flow.MaxPrefetchWait)
	}
	return time.Time{}
}

// readyMs returns the time from which the start deadline of m counts, by the broker's wall clock.
func (m *StoredMessage) readyMs() int64 {
	if tickMs, ok := codec.DueTick(m.payload); ok {
		return tickMs
	}
	ms, calendar, _ := codec.DeliverAt(m.payload)
	if calendar {
		return max(m.BornAt.UnixMilli(), int64(ms))
	}
	return m.BornAt.UnixMilli() + int64(ms)
}

// isLate reports whether j may no longer start.
func (j *job) isLate(now time.Time) bool { return !j.startBy.IsZero() && now.After(j.startBy) }
