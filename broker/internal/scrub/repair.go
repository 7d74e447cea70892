package scrub

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	// watchPause is how long a deleted segment, or damage that would prevent a start, can go unnoticed.
	watchPause = 10 * time.Second
	// watchRetryPause follows a round whose work has failed.
	watchRetryPause = time.Minute
)

// Repair reads the records that begin in [from, to) at full speed, and repairs the damaged ones. from must be a record
// boundary, and end is one at or after to. Both lie in the committed log. Repair returns the position of the next
// record, and that of the last record that it could not repair, or 0. Any goroutine may call it.
func (s *Scrubber) Repair(ctx context.Context, from, to, end uint64) (next, lasting uint64, err error) {
	log := s.Journal.Log()
	var repaired uint64
	for next = from; next < to && err == nil; {
		err = log.Scan(ctx, next, to, func(r mmaplog.Record) error {
			if next += uint64(codec.Padded(len(r.Raw))); r.Header.Type == codec.TypeSegmentEnd {
				next = log.SegmentEnd(r.Header.Position) + mmaplog.FirstPosition
			}
			return nil
		})
		bad, damaged := errors.AsType[*mmaplog.RecordError](err)
		if !damaged {
			break
		}
		if err = s.rewrite(bad, &repaired); err != nil && !errors.Is(err, mmaplog.ErrRemoved) && !errors.Is(err, mmaplog.ErrClosed) {
			lasting = bad.Position
			next, err = log.NextRecord(s.FS, bad.Position, end)
			s.reportLasting(bad, next)
		}
	}
	return next, lasting, err
}

// rewrite repairs a record or a segment header. repaired is the position of the record that it repaired before.
func (s *Scrubber) rewrite(bad *mmaplog.RecordError, repaired *uint64) error {
	if bad.Offset > 0 && bad.Position == *repaired { // the disk has not kept the repair
		return mmaplog.ErrNoGoodCopy
	}
	err := s.Journal.Log().Rewrite(bad.Position)
	if err == nil {
		s.Damage.Add(1)
		*repaired = bad.Position
	}
	return err
}

// reportLasting reports damage that ends at the position to, with the messages that it has cost.
func (s *Scrubber) reportLasting(bad *mmaplog.RecordError, to uint64) {
	args := []any{"file", bad.File, "byte", bad.Offset, "why", bad.What}
	if to > bad.Position {
		found, _ := s.Locate(bad.Position, to) // an unreadable index has reports of its own
		args = append(args, "messages", len(found), "offsets", offsetsText(found))
	}
	s.report("the log is damaged, and could not be repaired: check this machine's disk", args...)
}

// maxListedRuns limits the length of a log line. It suffices for any one block.
const maxListedRuns = codec.MaxBlockMembers

// offsetsText lists runs of consecutive messages, as in "orders 0:7-9, orders 1:4".
func offsetsText(list []stored.Located) string {
	var runs []string
	for len(list) > 0 && len(runs) < maxListedRuns {
		first, n := list[0], 1
		for n < len(list) && list[n].MessageName == (state.MessageName{Topic: first.Topic, Queue: first.Queue, Offset: first.Offset + uint64(n)}) {
			n++
		}
		run := fmt.Sprintf("%s %d:%d", first.TopicName, first.Queue, first.Offset)
		if n > 1 {
			run += fmt.Sprintf("-%d", list[n-1].Offset)
		}
		runs, list = append(runs, run), list[n:]
	}
	if len(list) > 0 {
		runs = append(runs, fmt.Sprintf("and %d more", len(list)))
	}
	return strings.Join(runs, ", ")
}

// snapshotPastDamage takes a snapshot if a record that the next start would read has been found damaged. It does so even
// after a repair, because a snapshot names the checksum of the record before it, and another node's copy has another one.
func (s *Scrubber) snapshotPastDamage(ctx context.Context) error {
	log := s.Journal.Log()
	damage := log.LastDamage()
	if newest, _ := s.Journal.Newest(); damage == 0 || damage < s.Journal.ReplayFrom() || newest == log.Appended() {
		return nil
	}
	return s.Snapshot(ctx)
}

// watch is the step of the loop that does what cannot wait for the next pass.
func (s *Scrubber) watch(run background.Run) time.Duration {
	err := errors.Join(s.recreateMissing(run.Context()), s.snapshotPastDamage(run.Context()))
	if err != nil && run.Current() && !errors.Is(err, quorum.ErrClosing) {
		s.Logger.Warn("a repair of the data could not finish, and will be repeated", "error", err)
		return watchRetryPause
	}
	return watchPause
}

// recreateMissing reports each deleted segment once, and writes it again.
func (s *Scrubber) recreateMissing(ctx context.Context) error {
	log := s.Journal.Log()
	missing, failed := log.MissingSegments()
	if failed != nil {
		return failed
	}
	for _, base := range missing {
		if _, known := slices.BinarySearch(s.missing, base); !known {
			s.report("a segment file was deleted: never delete files of the log", "file", mmaplog.SegmentPath(s.Dir, base))
		}
	}
	s.missing = nil
	for _, base := range missing {
		err := log.RecreateSegment(ctx, base)
		if err == nil {
			end := log.Appended()
			if err = s.Journal.Await(ctx, end); err == nil {
				_, _, err = s.Repair(ctx, base+mmaplog.FirstPosition, min(log.SegmentEnd(base), end), end)
			}
		} else {
			s.missing = append(s.missing, base)
		}
		if failed == nil && !errors.Is(err, mmaplog.ErrRemoved) && !errors.Is(err, mmaplog.ErrNoGoodCopy) {
			failed = err
		}
	}
	return failed
}
