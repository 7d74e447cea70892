package backups

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// tailAwait is how long a request waits for new records.
	tailAwait = 500 * time.Millisecond
	// tailPoll is how often it looks for them. Polling keeps standbys out of the path of commits.
	tailPoll = 5 * time.Millisecond
)

// continueLog answers a FOLLOW_LOG. It runs without the journal lock.
func (sb *Standbys) continueLog(r *protocol.FollowLogRequest, arrived time.Duration, features uint64) (protocol.Body, error) {
	if sb.replaced.Load() {
		return nil, errReplaced
	}
	lastHeader, from, err := sb.recordAt(r.Last)
	if err != nil {
		return nil, err
	}
	a := &protocol.FollowLogAnswer{Identity: sb.Identity(), LastHeader: lastHeader}
	if r.Standby != 0 && (from != 0 || r.Last == 0) {
		sb.remember(r)
	}
	if a.Final, err = sb.finalFor(r, from != 0); err != nil {
		return nil, err
	}
	a.Moved = a.Final != 0 && features&protocol.FeatureSites != 0
	if from != 0 {
		sb.note(r, arrived)
		// A standby that has to confirm a hand-over, or its end, asks again at once.
		for began := time.Now(); sb.Journal.Durable() <= from && time.Since(began) < tailAwait && sb.Ctx.Err() == nil &&
			sb.finalPosition() == a.Final && a.Final == r.Final; {
			time.Sleep(tailPoll)
		}
	}
	a.WaitedMs = uint32((sb.Clock.Mono() - arrived).Milliseconds())
	a.Durable = sb.Journal.Durable()
	if from != 0 && from < a.Durable {
		a.Data, err = sb.readRepaired(from, a.Durable)
		if errors.Is(err, mmaplog.ErrRemoved) {
			a.LastHeader, err = nil, nil
		}
		a.Data = a.Data[min(uint64(r.Skip), uint64(len(a.Data))):]
		a.Data = a.Data[:min(len(a.Data), protocol.MaxFollowBytes)]
	}
	// The versions are read last, so that they cover the records.
	a.First, a.SegmentVersion, a.Format = sb.Log.First(), sb.Log.Version(), sb.Journal.Format()
	a.AtMs = uint64(max(sb.Clock.Wall().UnixMilli(), 0))
	return a, err
}

// recordAt returns the header at a position, and the position of the next record. It returns zeros if no record of this
// log begins there.
func (sb *Standbys) recordAt(position uint64) (header []byte, next uint64, err error) {
	end := position + codec.HeaderBytes
	if position < sb.Log.First() || end < position || end > sb.Log.Appended() || !sb.Log.SameSegment(position, end-1) {
		return nil, 0, nil
	}
	header = make([]byte, codec.HeaderBytes)
	if err := sb.Log.ReadAt(header, position); errors.Is(err, mmaplog.ErrRemoved) {
		return nil, 0, nil
	} else if err != nil {
		return nil, 0, err
	}
	switch h := codec.ParseHeader(header); {
	case h.Position != position:
		return nil, 0, nil
	case h.Type == codec.TypeSegmentEnd:
		return header, sb.Log.SegmentEnd(position) + mmaplog.FirstPosition, nil
	default:
		return header, position + uint64(codec.Padded(int(h.Length))), nil
	}
}

// readRepaired is readRecords, but first repairs the record at from if that is necessary.
func (sb *Standbys) readRepaired(from, durable uint64) ([]byte, error) {
	records, err := sb.readRecords(from, durable)
	if len(records) > 0 || errors.Is(err, mmaplog.ErrRemoved) {
		return records, err
	}
	to := min(from+protocol.MaxFollowBytes, sb.Log.SegmentEnd(from), durable)
	_, lasting, err := sb.Scrubber.Repair(sb.Ctx, from, to, durable)
	if err != nil {
		return nil, err
	}
	if records, err = sb.readRecords(from, durable); len(records) > 0 {
		return records, nil
	} else if lasting != 0 {
		return nil, request.Refusal(protocol.Invalid, lasting,
			fmt.Sprintf("the broker's log is damaged at position %d, and cannot be repaired", lasting))
	}
	return nil, errors.Join(fmt.Errorf("the record at position %d cannot be read", from), err)
}

// readRecords returns the intact records from a position on, up to the end of its segment. They have at most
// protocol.MaxFollowBytes, unless the first one alone has more.
func (sb *Standbys) readRecords(from, durable uint64) ([]byte, error) {
	available := min(durable, sb.Log.SegmentEnd(from)) - from
	data := make([]byte, min(available, protocol.MaxFollowBytes))
	if err := sb.Log.ReadAt(data, from); err != nil || len(data) < codec.HeaderBytes {
		return nil, err
	}
	if size := uint64(codec.Padded(int(codec.ParseHeader(data).Length))); size > uint64(len(data)) &&
		size <= min(available, mmaplog.MaxRecordBytes) {
		data = make([]byte, size)
		if err := sb.Log.ReadAt(data, from); err != nil {
			return nil, err
		}
	}
	n := 0
	for n < len(data) {
		h, _, _, err := codec.ReadRecord(data[n:])
		size := codec.Padded(int(h.Length))
		if err != nil || h.Position != from+uint64(n) || size > len(data)-n {
			break
		}
		if n += size; h.Type == codec.TypeSegmentEnd {
			break
		}
	}
	return data[:n], nil
}

// ReadLog answers with a piece of a segment file, for a standby whose copy is damaged.
func (sb *Standbys) ReadLog(o *request.Request, r *protocol.ReadLogRequest) {
	from, length := r.Position, uint64(r.Length)
	o.Client.Defer(o, request.Job{Workers: &sb.workers, Bytes: protocol.MaxBackupBytes, Answer: func() (protocol.Body, error) {
		a := &protocol.ReadLogAnswer{Identity: sb.Identity()}
		if durable := sb.Journal.Durable(); from < durable {
			a.Data = make([]byte, min(length, min(durable, sb.Log.SegmentEnd(from))-from))
			if err := sb.Log.Salvage(a.Data, from); errors.Is(err, mmaplog.ErrRemoved) {
				a.Data = nil
			} else if err != nil {
				return nil, err
			}
		}
		a.First = sb.Log.First()
		return a, nil
	}})
}
