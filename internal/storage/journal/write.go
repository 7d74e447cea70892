package journal

import (
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// This file decides whether records may be appended. Every write of the broker goes through Tx.Write.

// DiskClass orders writes by how early they are refused when the disk fills up.
type DiskClass uint8

const (
	// ForSettling is never refused. It is for acks, releases and ends of sessions, which allow old segments to be
	// deleted.
	ForSettling DiskClass = iota
	// ForDrops is refused last. It is for records that finish messages that are not leased, and for committed offsets.
	ForDrops
	// ForState is refused when only the room for retention is left. It is for grants, renewals, steps, sessions,
	// topics, groups and users.
	ForState
	// ForMessages is refused first. It is for records that store a message.
	ForMessages
	// ForResults is refused like ForMessages, except that it ignores the watermark. It is for the results of jobs.
	ForResults
	// ForChildren is refused shortly before ForState. It is for the messages that the steps of a job send.
	ForChildren
	// ForAwaitedResults is refused after ForState. It is for the results of children, whose loss would end their parents.
	ForAwaitedResults
)

// Need describes what a write requires. The zero value needs only a journal that accepts writes.
type Need struct {
	// Bytes is an upper bound of what the write appends.
	Bytes int
	// Disk says how early the write is refused when the disk fills up.
	Disk DiskClass
	// What names what is written, for the text of a refusal: "no disk space for <What>".
	What string
	// Promised means that Journal.Promise has already reserved Bytes. Nested writes use that reservation.
	Promised bool
	// Extra means that Bytes is needed in addition to the reservation of an enclosing write.
	Extra bool
}

// Refusals of Write, besides STORE_FULL for the disk. All refusals are *protocol.RequestError.
var (
	// ErrBufferFull means that the log's buffer has no room. The same write can succeed a moment later.
	ErrBufferFull error = &protocol.RequestError{
		Status: protocol.LimitExceeded, Message: "the log's buffer is full; nothing was done: try again",
	}
	// ErrFailed means that the broker has failed and is shutting down.
	ErrFailed error = &protocol.RequestError{
		Status: protocol.StoreFailed, Message: "the store failed and the broker is shutting down; the outcome is unknown",
	}
	// ErrNotLeading means that the journal is open but was not started.
	ErrNotLeading error = &protocol.RequestError{
		Status: protocol.Draining, Message: "this broker does not lead, and answers only queries",
	}
)

// Write calls write if everything in need is available, and returns the log position that must be stable before the
// result is revealed. Otherwise it returns one refusal and has changed nothing. Writes may be nested.
func (tx *Tx) Write(need Need, write func(*Tx)) (end uint64, err error) {
	log := tx.j.log
	before, extra := log.Appended(), tx.extraBytes
	if err := tx.Admit(need); err != nil {
		return before, err
	}
	switch {
	case need.Promised:
		tx.requestBytes = need.Bytes
	case need.Extra && !tx.ClaimMore(need.Bytes), !need.Extra && !tx.Claim(need.Bytes):
		return before, ErrBufferFull
	}
	tx.writeDepth++
	write(tx)
	tx.writeDepth--
	end = log.Appended()
	if !need.Promised {
		tx.Release(need.Bytes)
		if need.Extra {
			tx.extraBytes = extra + end - before
		}
		return end, nil
	}
	tx.requestBytes = 0
	// If the buffer were full, appending more than was reserved would crash the broker.
	if own := end - before - (tx.extraBytes - extra); tx.j.o.Verify && own > uint64(need.Bytes) && log.SameSegment(before, end) {
		panic(fmt.Sprintf("journal: %d bytes were appended, %d were promised", own, need.Bytes))
	}
	return end, nil
}

// Admit returns the refusal that Write would return for any reason but a full buffer, or nil. It is for a request whose
// bytes are already reserved, and whose other needs become known only while it is being decided.
func (tx *Tx) Admit(need Need) error {
	j := tx.j
	switch {
	case !j.started:
		return ErrNotLeading
	case j.o.Failed != nil && j.o.Failed():
		return ErrFailed
	case need.Disk != ForSettling && j.o.CheckDisk != nil:
		return j.o.CheckDisk(need)
	}
	return nil
}

// Promise reserves bytes of the log's buffer for a request that is decided later. It reserves nothing and returns false
// if more than most bytes would then be used or reserved. It needs no lock.
func (j *Journal) Promise(bytes int, most int64) bool {
	used := int64(j.log.RingBytes() - j.bufferFree())
	if used+j.reservedBytes.Add(int64(bytes)) <= most {
		return true
	}
	j.Return(bytes)
	return false
}

// Return releases bytes that Promise has reserved.
func (j *Journal) Return(bytes int) { j.reservedBytes.Add(-int64(bytes)) }

// Promised returns how many bytes of the log's buffer are reserved.
func (j *Journal) Promised() int64 { return j.reservedBytes.Load() }

// Deciding sets how many bytes Promise has reserved for the request that is being decided, so that Claim can use them.
// Pass 0 when the request is finished. Write does this itself for Need.Promised.
func (tx *Tx) Deciding(bytes int) { tx.requestBytes = bytes }

// Claim reserves bytes of the log's buffer until Release, and returns false if there is no room. The reservation of the
// request that is being decided counts as free. Prefer Write, which also checks the disk.
func (tx *Tx) Claim(bytes int) bool { return tx.claim(bytes, tx.requestBytes) }

// ClaimMore is like Claim, but reserves bytes in addition to the reservation of the current request.
func (tx *Tx) ClaimMore(bytes int) bool { return tx.claim(bytes, 0) }

func (tx *Tx) claim(bytes, own int) bool {
	if int(tx.j.reservedBytes.Add(int64(bytes)))-own <= tx.j.bufferFree() {
		return true
	}
	tx.Release(bytes)
	return false
}

// Release releases bytes that Claim or ClaimMore has reserved.
func (tx *Tx) Release(bytes int) { tx.j.Return(bytes) }
