// Package encoder makes the answers to pops and pulls: it reads the records of the granted messages, verifies them, and
// signs the receipts. It knows neither the lease table nor the journal lock, and appends nothing. It reports a message
// that must not be delivered, or that asks for another lease length, and the caller then changes the lease.
//
// [Encoder.Append] never waits for the disk, and fails for anything unusual. [Encoder.EncodeFromDisk] then finds out
// which messages are the cause. Both use the same checks.
package encoder

import (
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader/logread"
	"github.com/leasemq/leasemq/broker/internal/receipt"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/protocol"
)

// Env is what the encoder needs from the broker. It is called without the journal lock, from any goroutine.
type Env interface {
	// NowMs reads the lease clock.
	NowMs() int64
	// DelayNowMs reads the delay clock.
	DelayNowMs() int64
	// AheadMs returns how far the wall clock is ahead of the delay clock.
	AheadMs() int64
	// ReadCheckpoint reads the checkpoint of a message of a subscription.
	ReadCheckpoint(sub uint32, row *Row) ([]byte, error)
	// RunsAnyway reports whether a message is delivered in spite of ErrLate or ErrUncommitted.
	RunsAnyway(sub uint32, row *Row, why error) bool
	// NoteDeadline reports how long a message that is delivered again has left until its start deadline.
	NoteDeadline(sub uint32, row *Row, leftMs int64)
}

// Log reads the log from memory. The methods are those of mmaplog.Log.
type Log interface {
	logread.Log
	TryRead(dst []byte, position uint64) (ok bool, err error)
}

// Messages reads the log from the disk. The methods are those of stored.Reader.
type Messages interface {
	ReadLog(dst []byte, position uint64) error
	Record(name state.MessageName, known consumequeue.Entry) (stored.Message, error)
	AppendMember(dst []byte, entry consumequeue.Entry, read func([]byte, uint64) error) ([]byte, error)
	Later(cause error, what ...any) error
}

// Options holds the parts that an Encoder works with.
type Options struct {
	Env        Env
	Log        Log
	Messages   Messages
	CacheBytes int          // of the log, which are kept for the pops of other queues
	Key        *receipt.Key // signs the receipts
	Tasks      *tasks.Table // counts the deliveries
	Logger     *slog.Logger
}

// Encoder makes answers. It is safe for concurrent use.
type Encoder struct {
	env        Env
	messages   Messages
	key        *receipt.Key
	tasks      *tasks.Table
	logger     *slog.Logger
	records    *logread.Reader
	fromMemory recordsReader
	fromDisk   recordsReader
}

// New returns an encoder.
func New(o Options) *Encoder {
	en := &Encoder{
		env: o.Env, messages: o.Messages, key: o.Key, tasks: o.Tasks, logger: o.Logger,
		records: logread.NewReader(o.Log, o.CacheBytes),
	}
	from := func(source logread.Source) recordsReader {
		read := source.Read // would otherwise be allocated for each member
		return func(dst []byte, a *Answer) ([]byte, error) { return en.appendRecords(dst, a, source, read) }
	}
	en.fromMemory = from(o.Log.TryRead)
	en.fromDisk = from(func(dst []byte, position uint64) (bool, error) {
		return true, o.Messages.ReadLog(dst, position)
	})
	return en
}

// TrimCache frees the parts of the log that were kept for pops which have not come. now is the monotonic time.
func (en *Encoder) TrimCache(now time.Duration) { en.records.Trim(now) }

// Append appends the frame of an answer. It returns false if a body is not in memory or needs further checks. The
// caller must then discard the appended bytes, and call EncodeFromDisk.
func (en *Encoder) Append(dst []byte, a *Answer) (_ []byte, ok bool) {
	if a.HasCheckpoints {
		return dst, false
	}
	dst, err := en.appendAnswer(dst, a, en.fromMemory)
	return dst, err == nil
}

var errUndeliverable = errors.New("broker: a message is damaged, misplaced or past its start deadline")

// appendAnswer encodes the answer to a POP or PULL. It returns logread.ErrCold, errUndeliverable or a read error if the
// result must be discarded.
func (en *Encoder) appendAnswer(dst []byte, a *Answer, read recordsReader) ([]byte, error) {
	if a.Lengths = a.Lengths[:0]; a.Pop.Status == protocol.Empty {
		a.Rows, a.Checkpoints = a.Rows[:0], nil
	}
	defer a.forgetStarts()
	rows, members := a.Rows, a.markMembers()
	head := protocol.PopAnswerHeadBytes(len(rows)-members, a.checkpointBytes())
	if a.Pop.IsPull {
		head = protocol.PullAnswerHeadBytes(len(rows))
	}
	at, nowMs := len(dst), en.env.NowMs() // the leases have been running while the bodies were read
	dst = protocol.BeginFrame(slices.Grow(dst, protocol.HeaderBytes+head), protocol.Header{
		Opcode: a.Pop.Code, Flags: protocol.FlagAnswer, Status: a.Pop.Status, RequestID: a.Pop.ID,
	})
	a.chooseSample()
	a.aheadMs = en.env.AheadMs()
	bodyAt, recordsAt := len(dst), len(dst)+head
	dst, err := read(dst[:recordsAt], a)
	if err != nil {
		return dst[:at], err
	}
	ok := len(a.blocks) == 0 || en.checkBlocks(a, dst[recordsAt:])
	for i := 0; i < len(rows) && ok; i++ {
		ok = rows[i].block != noBlock || en.checkRow(a, i, dst[recordsAt:])
	}
	if !ok {
		return dst[:at], errUndeliverable
	}
	if a.Pop.LengthOpen && len(rows) > 1 {
		a.Pop.SawOwnLengths.Store(len(a.Lengths) > 0)
	}
	switch {
	case members > 0 && len(a.Lengths) > 0: // such messages need rows of their own
		a.forgetStarts()
		return en.appendAnswer(dst[:at], a, read)
	case a.Pop.IsPull:
		ranges := make([]protocol.RecordRange, len(rows))
		for i := range rows {
			ranges[i] = rows[i].record
		}
		pull := &a.Pop.Pull
		protocol.PutPullAnswerHead(dst[bodyAt:], &protocol.PullAnswer{
			Next: pull.Next, End: pull.End, Damaged: pull.Damaged, MoveMs: pull.MoveMs, Rows: ranges,
		}, uint32(len(dst)-recordsAt))
	default:
		dst = en.appendLeases(dst, a, bodyAt, recordsAt, members, nowMs)
	}
	protocol.EndFrame(dst, at)
	en.countStarts(a, nowMs)
	return dst, nil
}

// checkRow verifies the record of row i among the records of an answer, converts it to the form that consumers get, and
// sets the row's id and record. It returns false if the message must not be delivered.
func (en *Encoder) checkRow(a *Answer, i int, records []byte) bool {
	row := &a.Rows[i]
	record := records[row.at:][:row.Size]
	if !isGoodRecord(a, row, record) {
		en.records.Forget() // the log may be repaired already, or will be soon
		return false
	}
	if !en.inspect(a, i, record) {
		return false
	}
	skip := 0
	if row.Flags&delay.QueueEntryFlag != 0 {
		if payload := payloadOf(row.Flags, record); codec.StartWithin(payload) != 0 {
			// The consumer checks the deadline again, so it needs the actual due time.
			due, header := codec.ParseDelayedPlace(record[codec.HeaderBytes:]), codec.ParseHeader(record)
			codec.NoteDue(payload, &due, header.Born())
		}
		skip = codec.Delivered(record, row.Offset)
	}
	a.showWallTime(record[skip:])
	row.id = *codec.RawRecord(record[skip:]).ID()
	row.record = protocol.RecordRange{Offset: uint32(row.at + skip), Length: row.Size - uint32(skip)}
	return true
}

// inspect notes what the properties and the tag in the verified record of row i mean for the pop. The record needs no
// body. It returns false if the message must not be delivered.
func (en *Encoder) inspect(a *Answer, i int, record []byte) bool {
	row := &a.Rows[i]
	payload := payloadOf(row.Flags, record)
	if codec.HasProperties(payload) {
		if en.checkDeliverable(a, row, record) != nil {
			return false
		}
		a.noteLength(i, payload)
	}
	if a.isSampled(i) {
		a.noteStart(row, record, payload)
	}
	return true
}

// payloadOf returns the sender's encoding of the message in a verified record. flags come from its index entry.
func payloadOf(flags uint32, record []byte) []byte {
	assigned := codec.MessageAssignedBytes
	if flags&delay.QueueEntryFlag != 0 {
		assigned = codec.DelayedAssignedBytes
	}
	return record[codec.HeaderBytes+assigned:]
}

// checkDeliverable returns ErrUncommitted or ErrLate if the message in a verified record must not be delivered.
func (en *Encoder) checkDeliverable(a *Answer, row *Row, record []byte) error {
	switch payload := payloadOf(row.Flags, record); {
	case row.allowLate:
	case codec.IsUncommitted(record, payload):
		return ErrUncommitted
	case !a.Pop.IsPull && codec.StartWithin(payload) != 0:
		nowMs, aheadMs := en.env.DelayNowMs(), en.env.AheadMs()
		deadline := state.DeadlineOf(record, row.Flags, aheadMs)
		if deadline.MissedAt(nowMs, aheadMs) {
			return ErrLate
		}
		if row.Attempts > 1 {
			en.env.NoteDeadline(a.Pop.Sub, row, deadline.WithinMs-(nowMs-deadline.FromMs))
		}
	}
	return nil
}

// noteLength notes the lease length that the message in row i specifies, if any.
func (a *Answer) noteLength(i int, payload []byte) {
	if !a.Pop.LengthOpen {
		return
	}
	if ms := codec.Invisible(payload); ms > 0 {
		a.Lengths = append(a.Lengths, OwnLength{i, ms})
	}
}
