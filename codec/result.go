package codec

import "cmp"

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

// Append appends the payload to dst.
func (r *Result) Append(dst []byte) []byte {
	dst = le.AppendUint16(le.AppendUint64(le.AppendUint32(dst, r.Sub), r.Session), r.Queue)
	dst = append(dst, boolByte(r.Lost), byte(r.Kind))
	dst = append(le.AppendUint64(le.AppendUint64(dst, r.Offset), r.Token), r.ID[:]...)
	dst = le.AppendUint32(le.AppendUint32(dst, r.OutputBytes), uint32(len(r.Data)))
	return append(dst, r.Data...)
}

// Decode reads a payload, into which Data then points. It returns ErrFields if the payload is malformed.
func (r *Result) Decode(b []byte) error {
	f := fields{b: b}
	r.read(&f)
	return f.end()
}

func (r *Result) read(f *fields) {
	r.Sub, r.Session, r.Queue, r.Lost, r.Kind = f.u32(), f.u64(), f.u16(), f.bool(), ResultKind(f.u8())
	r.Offset, r.Token = f.u64(), f.u64()
	copy(r.ID[:], f.take(len(r.ID)))
	r.OutputBytes = f.u32()
	r.Data = f.take(f.count(1))
}

// These records need format version 10.
const (
	TypeTimedResult Type = 111 // a RESULT that also describes the attempt
	TypeResultCopy  Type = 112 // repeats a result whose segment is about to be deleted
)

// TimedResult is the payload of a TIMED_RESULT record.
type TimedResult struct {
	RanMs    uint32 // the duration of the attempt; 0 if it is unknown
	Consumer []byte // the consumer id of the holder; at most 255 bytes
	Result
	// Origin is what the worker has said about the message, in at most 255 bytes. It is not encoded if it is empty.
	Origin []byte
}

// Type returns TypeTimedResult.
func (*TimedResult) Type() Type { return TypeTimedResult }

// Append appends the payload to dst.
func (r *TimedResult) Append(dst []byte) []byte {
	dst = r.Result.Append(appendShort(le.AppendUint32(dst, r.RanMs), r.Consumer))
	if len(r.Origin) > 0 {
		dst = appendShort(dst, r.Origin)
	}
	return dst
}

// Decode reads a payload, into which Consumer and Data then point. It returns ErrFields if the payload is malformed.
func (r *TimedResult) Decode(b []byte) error {
	f := fields{b: b}
	r.RanMs, r.Consumer = f.u32(), f.short()
	r.read(&f)
	r.Origin = nil
	if len(f.b) > 0 {
		if r.Origin = f.short(); len(r.Origin) == 0 {
			return ErrFields
		}
	}
	return f.end()
}

// ResultCopy is the payload of a RESULT_COPY record. It acks nothing, and takes effect only if the message's result is
// still the record at From.
type ResultCopy struct {
	From    uint64
	EndedMs int64 // the time of the ack, on the delay clock
	TimedResult
}

// MaxResultCopyFieldBytes is an upper bound of the length of the payload of any record with a result, without its data.
const MaxResultCopyFieldBytes = 8 + 8 + 4 + 1 + 255 + ResultFieldBytes + 1 + 255

// Type returns TypeResultCopy.
func (*ResultCopy) Type() Type { return TypeResultCopy }

// Append appends the payload to dst.
func (r *ResultCopy) Append(dst []byte) []byte {
	return r.TimedResult.Append(le.AppendUint64(le.AppendUint64(dst, r.From), uint64(r.EndedMs)))
}

// Decode reads a payload, into which Consumer and Data then point. It returns ErrFields if the payload is malformed.
func (r *ResultCopy) Decode(b []byte) error {
	f := fields{b: b}
	r.From, r.EndedMs = f.u64(), f.i64()
	return cmp.Or(r.TimedResult.Decode(f.take(len(f.b))), f.end())
}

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
type ResultsRow struct {
	Results []KeptResult
}

// Append appends the row to dst.
func (r *ResultsRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, uint32(len(r.Results)))
	for i := range r.Results {
		x := &r.Results[i]
		dst = append(le.AppendUint16(append(dst, x.ID[:]...), x.Queue), byte(x.Kind))
		dst = le.AppendUint64(le.AppendUint64(le.AppendUint64(dst, x.Offset), x.Position), uint64(x.SinceMs))
	}
	return dst
}

// Decode reads a row. It returns ErrFields if the row is malformed.
func (r *ResultsRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Results = r.Results[:0]
	for n := f.count(43); n > 0; n-- {
		var x KeptResult
		copy(x.ID[:], f.take(len(x.ID)))
		x.Queue, x.Kind, x.Offset, x.Position, x.SinceMs = f.u16(), ResultKind(f.u8()), f.u64(), f.u64(), f.i64()
		r.Results = append(r.Results, x)
	}
	return f.end()
}
