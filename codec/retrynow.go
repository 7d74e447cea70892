package codec

// TypeRetryNow ends the wait of retrying messages. It exists since format version 7.
const TypeRetryNow Type = 89

// RetryNow makes retrying messages ready at once. Unlike Retry, it keeps their counters.
type RetryNow Retry

func (*RetryNow) Type() Type { return TypeRetryNow }

func (r *RetryNow) Append(dst []byte) []byte { return (*Retry)(r).Append(dst) }

func (r *RetryNow) Decode(b []byte) error { return (*Retry)(r).Decode(b) }
