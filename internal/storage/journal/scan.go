package journal

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	// searchBytes is how much a search for the next record after damage reads at once. After a read error it falls back
	// to minSearchBytes.
	searchBytes    = 1 << 20
	minSearchBytes = 4 << 10
	// positionOffset is the offset of the position field in a record header.
	positionOffset = 16
	// LeastMessageBytes is the size of the smallest possible MESSAGE record.
	LeastMessageBytes = codec.HeaderBytes + codec.MessageAssignedBytes
)

// MostDamageLines is how many damaged places a caller should log for one scan.
const MostDamageLines = 10

var errNoRecord = errors.New("no valid record at this position")

// Scan reads the whole log to find its messages. After damage, it continues with the next valid record of the segment.
// It fails at a read error that proves no damage. If a scan ends without an error, any record that it did not find is
// therefore lost or deleted, unless Pending was called.
type Scan struct {
	Log     *mmaplog.Log
	To      uint64                           // where the scan ends: a committed record boundary
	Each    func(mmaplog.Record) error       // called for each record; an error ends the scan
	Damaged func(position uint64, why error) // called in order for each damaged range that could have held a message
	// Pending, if set, is called for a damaged range that a node which does not answer may be able to restore. The scan
	// then skips the range instead of failing, so the caller must not treat its records as lost.
	Pending func(position uint64)

	Next        uint64 // the position at which the next record should begin
	Places      int    // how often Damaged has been called
	window, raw []byte
}

// Run scans the log. It skips segments that retention deletes during the scan. It fails with the error of ctx or Each,
// with mmaplog.ErrRestorePending, or with mmaplog.ErrClosed.
func (s *Scan) Run(ctx context.Context) error {
	s.Next = s.Log.First()
	for s.Next < s.To {
		var failed error
		err := s.Log.Scan(ctx, s.Next, s.To, func(r mmaplog.Record) error {
			failed = s.visit(r)
			return failed
		})
		switch {
		case err == nil && s.Next < s.To:
			return fmt.Errorf("broker: a scan of the log up to position %d ended at %d", s.To, s.Next)
		case err != nil && failed == nil && !isInterruption(ctx, err):
			err = s.scanDamagedSegment(ctx, err)
		}
		if first := s.Log.First(); errors.Is(err, mmaplog.ErrRemoved) && first > s.Next {
			s.Next = first
			continue
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// isInterruption reports whether a read failed for a reason other than damage: ctx has ended, the log is closed, or the
// segment was deleted.
func isInterruption(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errors.Is(err, mmaplog.ErrClosed) || errors.Is(err, mmaplog.ErrRemoved)
}

// provesNothing reports whether a read has failed in a way that does not show damage.
func provesNothing(err error) bool { return readfault.IsFailure(err) && !readfault.IsDamage(err) }

// visit calls Each with a record and advances Next past it.
func (s *Scan) visit(r mmaplog.Record) error {
	if err := s.Each(r); err != nil {
		return err
	}
	s.Next = r.Header.Position + uint64(codec.Padded(int(r.Header.Length)))
	if r.Header.Type == codec.TypeSegmentEnd {
		s.Next = s.Log.SegmentEnd(r.Header.Position) + mmaplog.FirstPosition
	}
	return nil
}

// scanDamagedSegment reads the rest of a segment one record at a time, starting at the damage. It tries to restore a
// damaged record from another node, and otherwise reports the damage and skips it.
func (s *Scan) scanDamagedSegment(ctx context.Context, why error) error {
	segmentEnd := s.Log.SegmentEnd(s.Next)
	end := min(segmentEnd, s.To)
	good := true
	for s.Next < end {
		r, err := s.read(end)
		if err != nil && good && !isInterruption(ctx, err) {
			if failed := s.Log.Restore(s.Next); failed == nil {
				r, err = s.read(end)
			} else if s.Pending != nil && errors.Is(failed, mmaplog.ErrRestorePending) && !provesNothing(err) {
				s.Pending(s.Next)
				good = false
			} else if !errors.Is(failed, mmaplog.ErrNoGoodCopy) {
				return failed
			}
		}
		if err == nil {
			good = true
			if err := s.visit(r); err != nil {
				return err
			}
			continue
		}
		if isInterruption(ctx, err) {
			return errors.Join(ctx.Err(), err)
		} else if provesNothing(err) {
			return fmt.Errorf("%w: %w", mmaplog.ErrRestorePending, err)
		}
		if good && s.Next+LeastMessageBytes <= segmentEnd {
			s.Places++
			s.Damaged(s.Next, why)
		}
		good = false
		if s.Next, err = s.search(ctx, end); err != nil {
			return err
		}
	}
	if s.Next == segmentEnd {
		s.Next += mmaplog.FirstPosition
	}
	return nil
}

// read reads and verifies the record at Next, which must end at or before end.
func (s *Scan) read(end uint64) (r mmaplog.Record, err error) {
	if s.Next+codec.HeaderBytes > end {
		return r, errNoRecord
	}
	s.raw = append(s.raw[:0], make([]byte, codec.HeaderBytes)...)
	if err = s.Log.ReadAt(s.raw, s.Next); err != nil {
		return r, err
	}
	h := codec.ParseHeader(s.raw)
	if h.Position != s.Next || h.Length < codec.HeaderBytes || uint64(h.Length) > end-s.Next {
		return r, errNoRecord
	}
	s.raw = append(s.raw, make([]byte, h.Length-codec.HeaderBytes)...)
	if err = s.Log.ReadAt(s.raw, s.Next); err != nil {
		return r, err
	}
	r.Raw = s.raw
	r.Header, r.Assigned, r.Payload, err = codec.ReadRecord(s.raw)
	return r, err
}

// search returns the next position after the damaged record at Next where a record could begin, or end if there is
// none. It first tries the damaged record's length, and then looks for a header that contains its own position.
func (s *Scan) search(ctx context.Context, end uint64) (uint64, error) {
	bad := s.Next
	var head [codec.HeaderBytes]byte
	if bad+codec.HeaderBytes <= end && s.Log.ReadAt(head[:], bad) == nil {
		if h := codec.ParseHeader(head[:]); h.Position == bad && h.Length >= codec.HeaderBytes && uint64(h.Length) < end-bad {
			s.Next = bad + uint64(codec.Padded(int(h.Length)))
			_, err := s.read(end)
			if err == nil {
				return s.Next, nil
			}
		}
	}
	if s.window == nil {
		s.window = make([]byte, searchBytes)
	}
	size := uint64(searchBytes)
	for at := bad + codec.Align; at+codec.HeaderBytes <= end; {
		window := s.window[:min(size, end-at)&^(codec.Align-1)]
		err := s.Log.ReadAt(window, at)
		switch {
		case ctx.Err() != nil:
			return bad, ctx.Err()
		case err != nil && isInterruption(ctx, err):
			return bad, err
		case provesNothing(err):
			return bad, fmt.Errorf("%w: %w", mmaplog.ErrRestorePending, err)
		case err != nil && size > minSearchBytes:
			size = minSearchBytes
			continue
		case err != nil:
			at += uint64(len(window))
			continue
		}
		i := 0
		for ; i+positionOffset+8 <= len(window); i += codec.Align {
			if binary.LittleEndian.Uint64(window[i+positionOffset:]) == at+uint64(i) {
				return at + uint64(i), nil
			}
		}
		at += uint64(i)
	}
	return end, nil
}
