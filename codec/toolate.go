package codec

// TypeTooLate makes messages that are not leased dead letters. It needs format version 9, or version 10 if a message has
// never been delivered.
const TypeTooLate Type = 90

// TooLate lists messages that can no longer start before their start deadline.
//
//wire:record
type TooLate Retry

// Type returns TypeTooLate.
func (*TooLate) Type() Type { return TypeTooLate }
