package admin

import (
	"context"
	"math"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/answers"
	"github.com/leasemq/leasemq/protocol"
)

// GroupMeasures are the broker's measurements of a group since the broker started. Counts are of messages or leases,
// unless stated otherwise.
type GroupMeasures struct {
	Since time.Duration // time since the broker started

	Work      Times  // from the delivery of a message to its ack
	AckedLate uint64 // acks after more than 80% of a lease that was never renewed

	Failures uint64 // attempts that failed or were rejected
	DeadMade uint64 // messages that became dead letters

	Expired      uint64 // leases that expired
	ExpiredAlive uint64 // leases that expired while their session was alive

	Redelivered Redelivered

	Renewals        uint64 // successful renewals
	RenewalsRefused uint64
	RenewalsUsedUp  uint64 // renewals that the group's rules refused

	SessionsExpired uint64 // sessions that timed out
	// HeartbeatsLate measures how much later than their interval heartbeats arrived, which reveals pauses of the
	// process or the network. The first heartbeat of each session is not counted.
	HeartbeatsLate Times
	// HeartbeatsNearEnd counts heartbeats that arrived after more than 80% of the session timeout.
	HeartbeatsNearEnd uint64
}

// Redelivered counts redeliveries by how the previous lease ended.
type Redelivered struct {
	Expired     uint64 // the lease expired
	SessionLost uint64
	Failed      uint64
	Postponed   uint64
	Released    uint64 // the holder released it
	Unseen      uint64 // the holder released it before starting
	Other       uint64
}

// Times is a histogram of durations.
type Times struct {
	Count   uint64
	Sum     time.Duration
	Longest time.Duration
	Classes []TimeClass // in ascending order, without empty buckets
}

// TimeClass is a histogram bucket. It counts the durations that are above the previous bucket and at most Most.
type TimeClass struct {
	Most  time.Duration
	Count uint64
}

// Quantile returns the q-quantile, such as P99 for 0.99. The result is at most 3% too high. It is 0 if the histogram is
// empty.
func (t *Times) Quantile(q float64) time.Duration {
	rank, n := uint64(math.Ceil(q*float64(t.Count))), uint64(0)
	for _, c := range t.Classes {
		if n += c.Count; n >= rank {
			return min(c.Most, t.Longest)
		}
	}
	return t.Longest
}

func timesOf(count, sumMs, maxMs uint64, classes []protocol.TimeClass) Times {
	t := Times{Count: count, Sum: answers.Duration(sumMs), Longest: answers.Duration(maxMs)}
	for _, x := range classes {
		t.Classes = append(t.Classes, TimeClass{answers.Duration(x.MostMs), x.Count})
	}
	return t
}

// MeasureGroup returns a group's job times, attempt outcomes and heartbeat delays since the broker started.
//
// Errors: ErrGroupNotFound.
func MeasureGroup(ctx context.Context, c *client.Client, group string) (*GroupMeasures, error) {
	var a protocol.MeasureGroupAnswer
	if err := call(ctx, c, protocol.OpMeasureGroup, protocol.CheckName("group", group), &protocol.NameRequest{Name: group}, &a); err != nil {
		return nil, err
	}
	return &GroupMeasures{
		Since: answers.Duration(a.SinceMs), Work: timesOf(a.Acked, a.WorkMs, a.WorkMaxMs, a.Work), AckedLate: a.AckedLate,
		Failures: a.Failures, DeadMade: a.DeadMade, Expired: a.Expired, ExpiredAlive: a.AliveStill,
		Redelivered: Redelivered{
			a.RedeliveredExpired, a.RedeliveredLost, a.RedeliveredFailed, a.RedeliveredPostponed, a.RedeliveredReleased, a.RedeliveredUnseen, a.RedeliveredOther,
		},
		Renewals: a.Renewals, RenewalsRefused: a.RenewalsRefused, RenewalsUsedUp: a.RenewalsUsedUp, SessionsExpired: a.SessionsExpired,
		HeartbeatsLate: timesOf(a.Heartbeats, a.BeatLateMs, a.BeatLateMaxMs, a.BeatLate), HeartbeatsNearEnd: a.BeatsNearEnd,
	}, nil
}
