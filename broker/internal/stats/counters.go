// Package stats holds the counters and histograms of a broker, and reads the metrics of its process.
package stats

import (
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
)

// Counters holds the broker's counters since its start. They need no lock.
type Counters struct {
	Sent, Popped, Redelivered, Acked, LateAcks, StaleAcks, Duplicates atomic.Uint64
	Renewals, Releases, StaleChanges, Expired, Unreadable             atomic.Uint64
	PopsHeldForMemory, PopsHeldForDisk                                atomic.Uint64
	Heartbeats, SessionsEnded, IndexHoles, LeaseClockStoppedMs        atomic.Uint64
	PopsRepeated, PopsGivenBack, Reclaimed                            atomic.Uint64
	Dropped, Snapshots, SnapshotsFailed                               atomic.Uint64
	StoredInBlocks, DeliveredInBlocks                                 atomic.Uint64 // messages
	DuplicateSends, SequencesForgotten                                atomic.Uint64
	Logins, LoginsFailed                                              atomic.Uint64
	OverUserLimit                                                     [8]atomic.Uint64 // refusals, by limit number
	Died, DeadRetried, DeadDropped, Cancelled                         atomic.Uint64
	ExpiredAlive                                                      atomic.Uint64 // expired leases of live sessions
	AckedLate, Failures, RenewalsRefused, RenewalsUsedUp              atomic.Uint64
	Pulled, Committed, CommitsRefused                                 atomic.Uint64 // CommitsRefused counts entries
	StepsAdded, Signals, SignalsUnread, Suspensions                   atomic.Uint64
	ResultsStored, ResultsDiscarded, OutputRefused                    atomic.Uint64
	SnapshotUs, FrozenUsMax                                           atomic.Int64
	Stalled                                                           atomic.Uint64
	StalledNow                                                        atomic.Int64

	RedeliveredAfter [lease.Causes]atomic.Uint64
	EndedBy          [codec.EndLeft + 1]atomic.Uint64 // ended sessions, by cause
	SessionsDied     atomic.Uint64                    // those among them whose will was executed
}
