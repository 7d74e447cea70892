package outcomes

import (
	"iter"
	"math"

	"github.com/leasemq/leasemq/internal/container/slab"
)

// Attempts keeps the counters and the attempt history of a finished message that has had a grant. It exists for as long
// as the message's finished entry or tombstone does, so the limits of tombstones bound these rows too. Each takes as
// much memory as a tombstone.
//
// Retention copies the history of a finished message only out of a segment that has not expired, so its records may be
// gone before the row is. No decision depends on these rows, and older snapshots lack them. They are therefore not part
// of the state's hash.
type Attempts struct {
	Offset                     uint64
	Newest                     uint64 // position of the record of the latest attempt, or 0
	chainKiB                   uint32 // 1 plus the distance to the oldest record of the chain; 0 if unknown
	Cursor                     uint32
	Count                      uint16
	Failures, Expiries, Losses uint8
}

// MapKey implements rowmap.Row.
func (p *Attempts) MapKey() (cursor uint32, offset uint64) { return p.Cursor, p.Offset }

// SetHistory notes the log positions of the first and the last record of the attempt history.
func (p *Attempts) SetHistory(oldest, newest uint64) {
	p.Newest = newest
	if kib := 1 + (newest-oldest+1023)>>10; kib <= math.MaxUint32 {
		p.chainKiB = uint32(kib)
	}
}

// mayBeginBefore reports whether the history may have a record below a log position. Snapshots omit its beginning.
func (p *Attempts) mayBeginBefore(position uint64) bool {
	return p.chainKiB == 0 || p.Newest < position+uint64(p.chainKiB-1)<<10
}

// KeepAttempts remembers the attempts at a message that is finishing. They are forgotten with its tombstone.
func (s *Endings) KeepAttempts(p Attempts) { s.attempts.Add(p) }

// AttemptsAt returns the attempts at a finished message, or nil if they are unknown. The caller must not modify them.
func (s *Endings) AttemptsAt(cursor uint32, offset uint64) *Attempts {
	if i := s.attempts.Find(cursor, offset); i != 0 {
		return s.attempts.Rows.At(i)
	}
	return nil
}

// MoveAttempts notes that the history of a message was copied to one record at a log position, if it still ends at
// newest.
func (s *Endings) MoveAttempts(cursor uint32, offset, newest, position uint64) {
	if i := s.attempts.Find(cursor, offset); i != 0 && s.attempts.Rows.At(i).Newest == newest {
		s.attempts.Rows.Mut(i).SetHistory(position, position)
	}
}

// ForgetAttempts forgets the attempts at a message, if there are any.
func (s *Endings) ForgetAttempts(cursor uint32, offset uint64) {
	if i := s.attempts.Find(cursor, offset); i != 0 {
		s.attempts.Remove(i)
	}
}

// EachAttemptsBetween calls visit with the attempts whose history overlaps the log range [first, end), or ends after it
// and has an unknown beginning. It examines at most limit rows, beginning at the index from. next is the index at which
// to continue, or 0 after the last row.
func (s *Endings) EachAttemptsBetween(first, end uint64, from uint32, limit int, visit func(*Attempts)) (next uint32) {
	rows := s.attempts.Rows
	for i := max(from, 1); i < rows.End(); i++ {
		if limit--; limit < 0 {
			return i
		}
		if p := rows.At(i); rows.Used(i) && p.Newest != 0 && p.Newest >= first && p.mayBeginBefore(end) {
			visit(p)
		}
	}
	return 0
}

func allAttempts(rows *slab.Slab[Attempts]) iter.Seq[*Attempts] {
	return func(yield func(*Attempts) bool) {
		for i := uint32(1); i < rows.End(); i++ {
			if rows.Used(i) && !yield(rows.At(i)) {
				return
			}
		}
	}
}
