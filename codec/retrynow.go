package codec

// TypeRetryNow ends the wait of retrying messages. It exists since format version 7.
const TypeRetryNow Type = 89

// RetryNow makes retrying messages ready at once. Unlike Retry, it keeps their counters.
//
//wire:record
type RetryNow Retry

func (*RetryNow) Type() Type { return TypeRetryNow }
