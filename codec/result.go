package codec

// TypeResult acks one message and stores its result. It needs format version 9.
const TypeResult Type = 110

// RowResults is a ResultsRow of the preceding subscription. It needs format version 9.
const RowResults RowKind = 110

// KeepResultsFormat is the first format in which a group can have its own time for results, and a result its origin.
const KeepResultsFormat = 16

// ResultKind says what the data of a Result is. The numbers are part of the on-disk format.
type ResultKind uint8

const (
	ResultNone   ResultKind = 0 // the job had output, but no result; there is no data
	ResultStored ResultKind = 1 // the data is the result
	ResultLost   ResultKind = 2 // the result was discarded, and the data is the reason as text
)

// ResultFieldBytes is the length of the payload of a RESULT record without its data.
const ResultFieldBytes = 56

// Blob is a byte string that is encoded as a list of bytes, with a u32 length.
type Blob []byte

// Result is the payload of a RESULT record. One record holds both the ack and the result, because a crash can cut the
// log between any two.
//
//wire:record
type Result struct {
	Sub         uint32
	Session     uint64
	Queue       uint16
	Lost        bool // as in SettleRun
	Kind        ResultKind
	Offset      uint64
	Token       uint64
	ID          MessageID
	OutputBytes uint32 // how much output the attempt has produced
	Data        Blob
}

// Type returns TypeResult.
func (*Result) Type() Type { return TypeResult }

// These records need format version 10.
const (
	TypeTimedResult Type = 111 // a RESULT that also describes the attempt
	TypeResultCopy  Type = 112 // repeats a result whose segment is about to be deleted
)

// TimedResult is the payload of a TIMED_RESULT record.
//
//wire:record RanMs Consumer Result Origin:optional
type TimedResult struct {
	RanMs    uint32 // the duration of the attempt; 0 if it is unknown
	Consumer []byte // the consumer id of the holder; at most 255 bytes
	Result
	// Origin is what the worker has said about the message, in at most 255 bytes. It is not encoded if it is empty.
	Origin []byte
}

// Type returns TypeTimedResult.
func (*TimedResult) Type() Type { return TypeTimedResult }

// ResultCopy is the payload of a RESULT_COPY record. It acks nothing, and takes effect only if the message's result is
// still the record at From.
//
//wire:record
type ResultCopy struct {
	From    uint64
	EndedMs int64 // the time of the ack, on the delay clock
	TimedResult
}

// MaxResultCopyFieldBytes is an upper bound of the length of the payload of any record with a result, without its data.
const MaxResultCopyFieldBytes = 8 + 8 + 4 + 1 + 255 + ResultFieldBytes + 1 + 255

// Type returns TypeResultCopy.
func (*ResultCopy) Type() Type { return TypeResultCopy }

// MaxResultsRow is the maximum number of results in a ResultsRow.
const MaxResultsRow = 1024

// KeptResult says where the log has the result of a message.
type KeptResult struct {
	ID       MessageID
	Queue    uint16
	Kind     ResultKind
	Offset   uint64
	Position uint64 // of the RESULT record
	SinceMs  int64  // the lease clock in that record
}

// ResultsRow lists results of a subscription, in the order in which they are forgotten.
//
//wire:record
type ResultsRow struct {
	Results []KeptResult
}
