package journal

import (
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// This file decides whether records may be appended. Every write of the broker goes through Tx.Write.

// DiskClass orders writes by how early they are refused when the disk fills up.
type DiskClass uint8

const (
	// ForSettling is never refused: acks, releases and ends of sessions are what lets old log be deleted.
	ForSettling DiskClass = iota
	// ForDrops is refused last. It is for records that end messages that no consumer holds, and for committed offsets.
	ForDrops
	// ForState is refused second. It is for grants, renewals, sessions, topics, groups and users.
	ForState
	// ForMessages is refused first. It is for records that store a message.
	ForMessages
)

// The oldest format versions that can hold certain records. After an upgrade on a full disk the log stays in a segment
// of its old format until a new segment can be allocated.
const (
	FormatUnseen   = 2 // unseen releases, clocks, forgotten sequences
	FormatAttempts = 3 // attempts, dead letters, checkpoints, cancellations
	FormatUsers    = 4 // users
	FormatRules    = 5 // topic limits, key limits, resets, filter changes
	FormatStalled  = 6 // releases of the leases of stalled consumers
	FormatKeyHolds = 7 // key holds, abandoned leases, bindings before the first pop, checkpoints of lost grants
	FormatRetryNow = 7 // early retries
)

// Need describes what a write requires. The zero value needs only a journal that accepts writes.
type Need struct {
	// Bytes is the most that the write appends.
	Bytes int
	// Disk says how early the write is refused when the disk fills up.
	Disk DiskClass
	// Format is the oldest format version that can hold the records.
	Format uint32
	// What names what is written, for the text of a refusal: "no disk space for <What>".
	What string
	// Promised says that Journal.Promise has set Bytes aside. Writes nested in this one draw on those bytes.
	Promised bool
	// Extra says that Bytes comes on top of the promise of an enclosing write.
	Extra bool
}

// Refusals of Write, besides STORE_FULL for the disk and the format. All refusals are *protocol.RequestError.
var (
	// ErrBufferFull means that the log's buffer has no room. The same write can succeed a moment later.
	ErrBufferFull error = &protocol.RequestError{
		Status: protocol.LimitExceeded, Message: "the log's buffer is full; nothing was done: try again",
	}
	// ErrFailed means that the broker has failed and is going down.
	ErrFailed error = &protocol.RequestError{
		Status: protocol.StoreFailed, Message: "the store failed and the broker goes down; the outcome is unknown",
	}
	// ErrNotLeading means that the journal is open but was not started.
	ErrNotLeading error = &protocol.RequestError{
		Status: protocol.Draining, Message: "this broker does not lead, and answers only queries",
	}
)

// Write calls write if everything in need is available, and returns the log position that must be stable before anyone
// is told of the result. Otherwise it returns one refusal and has changed nothing. Writes may be nested.
func (tx *Tx) Write(need Need, write func(*Tx)) (end uint64, err error) {
	log := tx.j.log
	before, extra := log.Appended(), tx.extra
	if err := tx.Admit(need); err != nil {
		return before, err
	}
	switch {
	case need.Promised:
		tx.current = need.Bytes
	case need.Extra && !tx.ClaimMore(need.Bytes), !need.Extra && !tx.Claim(need.Bytes):
		return before, ErrBufferFull
	}
	tx.writes++
	write(tx)
	tx.writes--
	end = log.Appended()
	if !need.Promised {
		tx.Release(need.Bytes)
		if need.Extra {
			tx.extra = extra + end - before
		}
		return end, nil
	}
	tx.current = 0
	// With a full buffer, appending more than was promised would end the broker.
	if own := end - before - (tx.extra - extra); tx.j.o.Verify && own > uint64(need.Bytes) && log.SameSegment(before, end) {
		panic(fmt.Sprintf("journal: %d bytes were appended, %d were promised", own, need.Bytes))
	}
	return end, nil
}

// Admit returns the refusal that Write would return for any reason but a full buffer, or nil. It is for a request whose
// bytes were promised, and that finds out only while it is decided what else it needs.
func (tx *Tx) Admit(need Need) error {
	j := tx.j
	switch {
	case !j.started:
		return ErrNotLeading
	case j.o.Failed != nil && j.o.Failed():
		return ErrFailed
	case !j.Supports(need.Format) && j.o.Quorum != nil:
		return j.needsUpgrade(need.What)
	case !j.Supports(need.Format):
		return &protocol.RequestError{
			Status: protocol.StoreFull,
			Message: "the log is still in a segment of an old format, which cannot store " + need.What +
				", until there is space for a new segment",
		}
	case need.Disk != ForSettling && j.o.CheckDisk != nil:
		return j.o.CheckDisk(need)
	}
	return nil
}

// Supports reports whether records of a format version can be appended. It needs no lock.
func (j *Journal) Supports(format uint32) bool {
	return format == 0 || j.log.Version() >= format || j.tx.State.Format() >= format
}

// Promise sets bytes of the log's buffer aside for a request that is decided later. It is false when more than most
// bytes would then be in use. It needs no lock.
func (j *Journal) Promise(bytes int, most int64) bool {
	used := int64(j.log.RingBytes() - j.bufferFree())
	if used+j.promised.Add(int64(bytes)) <= most {
		return true
	}
	j.Return(bytes)
	return false
}

// Return ends a promise.
func (j *Journal) Return(bytes int) { j.promised.Add(-int64(bytes)) }

// Promised is how many bytes of the log's buffer are set aside.
func (j *Journal) Promised() int64 { return j.promised.Load() }

// Deciding says how many bytes were promised to the request that is being decided; 0 means that none is. Write does
// this for Need.Promised.
func (tx *Tx) Deciding(bytes int) { tx.current = bytes }

// Claim sets bytes of the log's buffer aside until Release, and is false if there is no room. Prefer Write, which also
// checks the disk and the format.
func (tx *Tx) Claim(bytes int) bool { return tx.claim(bytes, tx.current) }

// ClaimMore is Claim for what a request appends beyond its own promise.
func (tx *Tx) ClaimMore(bytes int) bool { return tx.claim(bytes, 0) }

func (tx *Tx) claim(bytes, own int) bool {
	if int(tx.j.promised.Add(int64(bytes)))-own <= tx.j.bufferFree() {
		return true
	}
	tx.Release(bytes)
	return false
}

// Release ends a claim.
func (tx *Tx) Release(bytes int) { tx.j.Return(bytes) }
