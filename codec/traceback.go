package codec

// Records that add a traceback to the records of attempts.go, and are applied like them. They need format version 9.
const (
	// TypeTracedAttempts is an ATTEMPTS record with the traceback of its error.
	TypeTracedAttempts Type = 62
	// TypeTracedHistory is a HISTORY record with the traceback of the message's last failure.
	TypeTracedHistory Type = 63
)

// MaxTracebackBytes is the maximum length of a traceback.
const MaxTracebackBytes = 8 << 10

// IsFailure reports whether the handler ended the attempt with an error. Only such an attempt can have a traceback.
func (e AttemptEnd) IsFailure() bool { return e == AttemptFailed || e == AttemptRejected }

// TracedAttempts records attempts that failed with the same error and the same traceback.
//
//wire:record
type TracedAttempts struct {
	Traceback Long // at most MaxTracebackBytes
	Attempts
}

func (*TracedAttempts) Type() Type { return TypeTracedAttempts }

// TracedHistory is a History with the traceback of its newest attempt that is a failure.
//
//wire:record
type TracedHistory struct {
	Traceback Long // at most MaxTracebackBytes
	History
}

func (*TracedHistory) Type() Type { return TypeTracedHistory }
