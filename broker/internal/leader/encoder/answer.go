package encoder

import (
	"sync/atomic"

	"github.com/leasemq/leasemq/broker/internal/leader/logread"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/protocol"
)

// Answer is what a pop was granted. The caller fills the exported fields, except for Lengths. The others are buffers
// and notes of the encoder. One goroutine at a time may use it, and it may be encoded more than once.
type Answer struct {
	Pop Pop

	Token    uint64
	GrantMs  int64
	LeaseMs  int64
	StartMs  int64 // exact reading of the lease clock, from which LeaseMs counts
	Renewals uint16
	BudgetMs int64
	Leased   uint64
	Waiting  uint64
	Rows     []Row
	Terms    []Terms // per row, only in a repeated answer

	HasCheckpoints bool     // some rows have checkpoints
	Checkpoints    [][]byte // per row; EncodeFromDisk reads them, and the caller clears them for a new grant

	// Lengths lists the lease lengths that the messages of the encoded answer ask for.
	Lengths []OwnLength

	aheadMs         int64            // Env.AheadMs, read once for all rows
	records         []logread.Record // reused by findRecords
	blocks          []wholeBlock     // see findWholeBlocks
	heads           []byte           // records without bodies for members of whole blocks, while the answer is encoded
	sampled, stride int              // see chooseSample
	starts          []tasks.Start    // the rows with tags, while the answer is encoded
	counted         uint64           // the token whose starts were counted
}

// Pop describes the POP or PULL that is answered.
type Pop struct {
	Code              protocol.Opcode
	Status            protocol.Status // OK or Empty
	ID                uint64          // of the request
	Session           uint64
	Topic, Group, Sub uint32 // ids

	TakesBlocks bool // the answer may have whole blocks
	TakesRuns   bool // the answer may have runs, so its receipts have stems
	LengthOpen  bool // the pop names no invisible time, so messages may specify their own
	IsRepeated  bool // the pop asks for an earlier answer again
	IsProtected bool // the caller may still change the terms of single leases in the encoded answer
	// SawOwnLengths belongs to the connection. It says that a message in the latest batch has specified its lease
	// length, so that the next batch gets no runs. Each such answer would otherwise have to be encoded twice.
	SawOwnLengths *atomic.Bool

	IsPull bool
	Pull   Pull
}

// Pull holds the fields of protocol.PullAnswer that do not describe messages.
type Pull struct {
	Next, End       uint64
	Damaged, MoveMs uint32
}

// Row is one message of an answer.
type Row struct {
	Offset     uint64
	Position   uint64
	Checkpoint uint64 // the log position of the message's checkpoint, or 0
	Size       uint32
	Flags      uint32 // of the index entry
	Queue      uint16
	Attempts   uint16
	Failures   uint8
	Expiries   uint8
	Losses     uint8
	Steps      protocol.StepFlags
	Resumed    bool // the job was suspended, which does not count as an attempt

	allowLate bool  // deliver the message even if it is late, or its transaction was never committed
	isMember  bool  // it belongs to the run of the message before it
	block     int16 // the index of its block in Answer.blocks if that travels whole, or noBlock
	id        codec.MessageID
	at        int                  // where its record, or that of its block, begins in the answer's records
	record    protocol.RecordRange // what the answer says about that place
}

// Terms is the time and the renewals that one lease has left.
type Terms struct {
	EndMs    int64
	BudgetMs int64
	Renewals uint16
}

// OwnLength is a row whose message specifies its lease length.
type OwnLength struct {
	Row int
	Ms  int64
}

// Emptied returns an empty answer with the buffers of a.
func (a *Answer) Emptied() Answer {
	return Answer{
		Rows: a.Rows[:0], records: a.records[:0], Terms: a.Terms[:0], Lengths: a.Lengths[:0],
		blocks: a.blocks[:0], heads: a.heads[:0],
	}
}

// Drop removes the rows for which out returns true.
func (a *Answer) Drop(out func(*Row) bool) {
	kept := 0
	for i := range a.Rows {
		if out(&a.Rows[i]) {
			continue
		}
		a.Rows[kept] = a.Rows[i]
		if len(a.Terms) > 0 {
			a.Terms[kept] = a.Terms[i]
		}
		kept++
	}
	a.Rows = a.Rows[:kept]
	a.Terms = a.Terms[:min(kept, len(a.Terms))]
}

func (a *Answer) checkpointBytes() (n int) {
	for _, c := range a.Checkpoints {
		n += len(c)
	}
	return n
}

// checkpointOf returns the checkpoint of row i, or nil.
func (a *Answer) checkpointOf(i int) []byte {
	if i < len(a.Checkpoints) {
		return a.Checkpoints[i]
	}
	return nil
}

func (a *Answer) nameOf(row *Row) state.MessageName {
	return state.MessageName{Topic: a.Pop.Topic, Queue: row.Queue, Offset: row.Offset}
}

func (row *Row) entry() consumequeue.Entry {
	return consumequeue.Entry{Position: row.Position, Size: row.Size, Flags: row.Flags}
}

// Bytes returns the size of the answer with a record for each message. Whole blocks almost always make it
// smaller.
func (a *Answer) Bytes() int {
	n := protocol.HeaderBytes + protocol.PopAnswerHeadBytes(len(a.Rows), a.checkpointBytes())
	for i := range a.Rows {
		n += codec.Padded(int(a.Rows[i].Size))
	}
	return n
}

// showWallTime moves the times in a record from the delay clock to the wall clock.
func (a *Answer) showWallTime(record []byte) {
	if a.aheadMs != 0 {
		codec.AddWallMs(record, a.aheadMs)
	}
}
