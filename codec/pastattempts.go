package codec

// RowPastAttempts is a PastAttemptsRow. It follows all subscriptions, and needs format version 9.
const RowPastAttempts RowKind = 74

// MaxPastAttemptsRow is the maximum number of messages in a PastAttemptsRow.
const MaxPastAttemptsRow = 2048

// PastAttempts counts the attempts at a finished message, and locates their records in the log.
type PastAttempts struct {
	Sub      uint32
	Queue    uint16
	Offset   uint64
	Newest   uint64 // position of the record with the newest attempt, or 0
	Attempts uint16
	Failures uint8
	Expiries uint8
	Losses   uint8
}

// PastAttemptsRow holds the attempts at finished messages of any subscriptions.
//
//wire:record
type PastAttemptsRow struct {
	Messages []PastAttempts
}
