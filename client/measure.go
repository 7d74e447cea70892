package client

import (
	"context"
	"math"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// GroupMeasures is what a broker has measured of a group since its start. Counts are of messages or leases unless they
// say something else.
type GroupMeasures struct {
	Since time.Duration // for how long the broker has measured: since its start

	Work      Times  // from the delivery of a message to its ack
	AckedLate uint64 // acked when more than 0.8 of a lease was over that was never renewed

	Failures uint64 // attempts that failed or were rejected
	DeadMade uint64 // that became dead letters

	Expired      uint64 // leases that ended by time
	ExpiredAlive uint64 // those of them whose holder's session lived

	Redelivered Redelivered

	Renewals        uint64 // that worked
	RenewalsRefused uint64
	RenewalsUsedUp  uint64 // those refused as the rules of the group allowed no more

	SessionsExpired uint64 // sessions that ended as they were silent for too long
	// HeartbeatsLate is by how much heartbeats came later than their interval: a pause of the process, or of the
	// network. The first one of each session is not counted.
	HeartbeatsLate Times
	// HeartbeatsNearEnd came when more than 0.8 of their session's timeout was over.
	HeartbeatsNearEnd uint64
}

// Redelivered counts messages that were given out again, by how the lease before had ended.
type Redelivered struct {
	Expired     uint64 // by time
	SessionLost uint64
	Failed      uint64
	Postponed   uint64
	Released    uint64 // its holder gave it back
	Unseen      uint64 // before its holder had begun with it
	Other       uint64
}

// Times is how long things took.
type Times struct {
	Count   uint64
	Sum     time.Duration
	Longest time.Duration
	Classes []TimeClass // ascending; those without any are left out
}

// TimeClass is how many times there are up to Most, and above the class before.
type TimeClass struct {
	Most  time.Duration
	Count uint64
}

// Quantile is the time that the share q of all stay within, 0.99 for 99 %: up to 3 % more than it was. 0: there are no
// times.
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
	t := Times{Count: count, Sum: durationOf(sumMs), Longest: durationOf(maxMs)}
	for _, x := range classes {
		t.Classes = append(t.Classes, TimeClass{durationOf(x.MostMs), x.Count})
	}
	return t
}

func durationOf(ms uint64) time.Duration {
	return time.Duration(min(ms, math.MaxInt64/uint64(time.Millisecond))) * time.Millisecond
}

// MeasureGroup tells what the broker has measured of a group since its start: how long the work takes, how attempts
// end, and how regularly heartbeats come.
//
// Errors: ErrGroupNotFound; ErrUnsupported from a broker that is older than this call.
func (c *Client) MeasureGroup(ctx context.Context, group string) (*GroupMeasures, error) {
	var a protocol.MeasureGroupAnswer
	if err := c.admin(ctx, protocol.OpMeasureGroup, protocol.CheckName("group", group), &protocol.NameRequest{Name: group}, &a); err != nil {
		return nil, err
	}
	return &GroupMeasures{
		Since: durationOf(a.SinceMs), Work: timesOf(a.Acked, a.WorkMs, a.WorkMaxMs, a.Work), AckedLate: a.AckedLate,
		Failures: a.Failures, DeadMade: a.DeadMade, Expired: a.Expired, ExpiredAlive: a.AliveStill,
		Redelivered: Redelivered{
			a.RedeliveredExpired, a.RedeliveredLost, a.RedeliveredFailed, a.RedeliveredPostponed, a.RedeliveredReleased, a.RedeliveredUnseen, a.RedeliveredOther,
		},
		Renewals: a.Renewals, RenewalsRefused: a.RenewalsRefused, RenewalsUsedUp: a.RenewalsUsedUp, SessionsExpired: a.SessionsExpired,
		HeartbeatsLate: timesOf(a.Heartbeats, a.BeatLateMs, a.BeatLateMaxMs, a.BeatLate), HeartbeatsNearEnd: a.BeatsNearEnd,
	}, nil
}
