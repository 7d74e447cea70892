package advice

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client/admin"
)

const (
	// EnoughAcks is the number of acks that an estimate of the 99.9th percentile requires.
	EnoughAcks = 1000
	// acksForP99 is the number of acks that an estimate of the 99th percentile requires.
	acksForP99 = 100

	tailFactor = 2 // a P99.9 of more than this many times P99 is a long tail
	perP99     = 5 // with a long tail, the lease is this many times P99
	// longestLease is the longest recommendation, because a hung handler keeps its message for a whole lease.
	longestLease = 5 * time.Minute
	renewedLease = time.Minute // for jobs that take longer than longestLease
)

// Times holds the inputs from which the length of a lease is computed.
type Times struct {
	// These measure the time from the delivery of a message to its ack. Longest also covers the current leases.
	P99, P999, Longest time.Duration
	Pause              time.Duration // the longest delay of a heartbeat
	Network, Margin    time.Duration
}

// Lease is a recommendation for the leases of a group.
type Lease struct {
	Length time.Duration
	// Renewed is set if some messages take longer than Length, so that consumers must renew their leases.
	Renewed bool
	// Cap limits the total time of a lease with all its renewals. It is 0 if no limit is needed.
	Cap time.Duration
	Why string
}

// LeaseFor recommends a lease that covers the 99.9th percentile. If that would be too long, it recommends a shorter one
// with renewals.
func LeaseFor(t Times) Lease {
	besides := t.Pause + t.Network + t.Margin
	whole, usual := t.P999+besides, max(perP99*t.P99, t.P99+besides)
	// A tail matters only if covering it makes the lease longer.
	longTail := t.P999 > tailFactor*t.P99 && roundUp(whole) > roundUp(usual)
	if longTail && usual <= longestLease {
		how := fmt.Sprintf("%d times %v", perP99, short(t.P99))
		if usual > perP99*t.P99 {
			how = fmt.Sprintf("%v with the longest pause (%v), the network (%v) and a margin (%v)", short(t.P99), short(t.Pause), short(t.Network), short(t.Margin))
		}
		return Lease{roundUp(usual), true, 0, fmt.Sprintf(
			"1 message in 1,000 takes %v, more than twice the %v that 99%% stay within. Covering it would make all "+
				"leases long: %s, rounded up to %s, is enough, and renewals cover the rest.",
			short(t.P999), short(t.P99), how, durationText(roundUp(usual)))}
	}
	if longTail || whole > longestLease {
		return renewedForHours(t)
	}
	return Lease{roundUp(whole), false, 0, fmt.Sprintf(
		"999 of 1,000 messages take up to %v. With the longest pause (%v), the network (%v) and a margin (%v), that "+
			"is %v, rounded up to %s.",
		short(t.P999), short(t.Pause), short(t.Network), short(t.Margin), short(whole), durationText(roundUp(whole)))}
}

func renewedForHours(t Times) Lease {
	limit := roundUp(2 * max(t.Longest, t.P999))
	return Lease{renewedLease, true, limit, fmt.Sprintf(
		"99%% of the messages take up to %v. A lease of that length would let a hung handler keep its message just "+
			"as long. Use a lease of %s with renewals instead. A cap of %v, twice the longest time seen, stops "+
			"a job that would never end.",
		short(t.P99), durationText(renewedLease), durationText(limit))}
}

// roundUp rounds a duration up to a round number, in steps that grow with the duration.
func roundUp(d time.Duration) time.Duration {
	step := time.Hour
	for _, x := range []struct{ below, step time.Duration }{
		{10 * time.Second, time.Second}, {time.Minute, 5 * time.Second}, {10 * time.Minute, 30 * time.Second}, {time.Hour, 5 * time.Minute}, {4 * time.Hour, 30 * time.Minute},
	} {
		if d <= x.below {
			step = x.step
			break
		}
	}
	return max((d+step-1)/step*step, step)
}

// renewedLength returns how long a lease lasts in total if client.Consumer uses all its renewals. The consumer renews
// after a third of the current length, and asks for 8 times that length, up to longest.
func renewedLength(length, longest time.Duration, renewals int) time.Duration {
	at, end := time.Duration(0), length
	for range min(renewals, 20) {
		at += length / 3
		length = min(8*length, longest)
		end = at + length
	}
	return end
}

func timesOf(m *admin.GroupMeasures, o Options) Times {
	return Times{m.Work.Quantile(0.99), m.Work.Quantile(0.999), max(m.Work.Longest, o.Held), m.HeartbeatsLate.Longest, o.Network, o.Margin}
}
