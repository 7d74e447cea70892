package codec

// TypeTooLate makes messages that are not leased dead letters. It needs format version 9, or version 10 if a message has
// never been delivered.
const TypeTooLate Type = 90

// TooLate lists messages that can no longer start before their start deadline.
type TooLate Retry

// Type returns TypeTooLate.
func (*TooLate) Type() Type { return TypeTooLate }

// Append adds the record's payload to dst.
func (r *TooLate) Append(dst []byte) []byte { return (*Retry)(r).Append(dst) }

// Decode reads a payload. It fails if the payload has the wrong length.
func (r *TooLate) Decode(b []byte) error { return (*Retry)(r).Decode(b) }
