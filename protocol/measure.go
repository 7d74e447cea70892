package protocol

// MeasureGroupAnswer contains the metrics that the broker has collected for a group since the broker started. The
// request is a NameRequest.
//
//wire:layout "MEASURE_GROUP answer" SinceMs Acked WorkMs WorkMaxMs AckedLate Failures DeadMade Expired AliveStill
//wire:layout RedeliveredExpired RedeliveredLost RedeliveredFailed RedeliveredPostponed RedeliveredReleased
//wire:layout RedeliveredUnseen RedeliveredOther Renewals RenewalsRefused RenewalsUsedUp SessionsExpired Heartbeats
//wire:layout BeatLateMs BeatLateMaxMs BeatsNearEnd Work BeatLate
type MeasureGroupAnswer struct {
	SinceMs uint64 // length of the measurement

	Acked      uint64 // acked messages
	WorkMs     uint64 // sum of the times from delivery to ack
	WorkMaxMs  uint64 // maximum of those times
	AckedLate  uint64 // messages acked after more than 80% of a lease that was never renewed
	Failures   uint64 // attempts that their holders failed or rejected
	DeadMade   uint64 // messages that became dead letters
	Expired    uint64 // leases that expired
	AliveStill uint64 // expired leases whose session was still live

	RedeliveredExpired   uint64 // this field and the next six count redeliveries, by how the previous lease ended
	RedeliveredLost      uint64
	RedeliveredFailed    uint64
	RedeliveredPostponed uint64
	RedeliveredReleased  uint64
	RedeliveredUnseen    uint64
	RedeliveredOther     uint64

	Renewals        uint64 // successful renewals
	RenewalsRefused uint64
	RenewalsUsedUp  uint64 // renewals refused because the group's rules allowed no more

	SessionsExpired uint64 // sessions that ended for lack of heartbeats
	Heartbeats      uint64 // not counting the first heartbeat of each session
	BeatLateMs      uint64 // sum of the times by which heartbeats exceeded their interval
	BeatLateMaxMs   uint64 // maximum of those times
	BeatsNearEnd    uint64 // heartbeats that arrived after more than 80% of the session timeout

	Work     []TimeClass // histogram of the times from delivery to ack
	BeatLate []TimeClass // histogram of the times by which heartbeats exceeded their interval
}

// TimeClass is one bucket of a histogram. It counts the times that are at most MostMs, and above the bound of the
// previous bucket. Empty buckets are omitted.
//
//wire:layout MostMs Count
type TimeClass struct {
	MostMs uint64
	Count  uint64
}
