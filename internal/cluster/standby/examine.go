package standby

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
)

// Examination describes the damage in a directory that no engine has open.
type Examination struct {
	Faults []Fault
	// UncheckedBytes is how much old log was not read for lack of time.
	UncheckedBytes uint64
}

// Fault is a missing or damaged part of a copy.
type Fault struct {
	File string `json:"file"`
	What string `json:"what"`
	// PreventsStart says that no broker can open the directory.
	PreventsStart bool `json:"prevents_start"`

	isInLog  bool
	position uint64 // if isInLog
}

// PreventsStart reports whether any of the faults does.
func (e *Examination) PreventsStart() bool {
	return slices.ContainsFunc(e.Faults, func(f Fault) bool { return f.PreventsStart })
}

func keyPath(dir string) string { return filepath.Join(dir, "receipt.key") }

func snapshotsOf(dir string) *snapshot.Store {
	return snapshot.NewStore(mmaplog.OS, filepath.Join(dir, "snapshots"))
}

type examiner struct {
	Examination
	ctx      context.Context
	dir      string
	log      *mmaplog.Reader
	size     uint64 // of a segment
	replay   uint64 // the position at which a start begins to read the log
	promised uint64 // a snapshot proves that the log was this long, so no broker starts on a shorter one
	logStart uint64 // the state needs the log from this position on
}

// examine changes nothing. Unlike inspect.Verify, it takes about as long as the start of a broker, plus extra for the
// log that a start does not read. It reads the segments that the mark calls damaged in any case.
func examine(ctx context.Context, dir string, m *Mark, extra time.Duration) (*Examination, error) {
	x := &examiner{ctx: ctx, dir: dir}
	x.checkKey()
	var err error
	if x.log, err = mmaplog.OpenReader(mmaplog.OS, dir); err == nil {
		defer x.log.Close()
		err = x.log.Newer()
	}
	if _, newer := errors.AsType[*mmaplog.VersionError](err); newer || errors.Is(err, fs.ErrPermission) {
		return nil, err
	} else if err != nil || x.log.First() == 0 {
		x.Faults = append(x.Faults, Fault{File: filepath.Join(dir, "log"), What: "no segment can be read", PreventsStart: true})
		return &x.Examination, nil
	}
	x.size = uint64(x.log.SegmentBytes())
	if err := x.checkSnapshots(); err != nil {
		return nil, err
	}
	end := x.checkReplay(max(m.Stored, m.Final))
	x.checkFiles(max(end, m.Stored, m.Final))
	for _, position := range m.Damaged {
		x.checkOldSegment(position - position%x.size)
	}
	deadline := time.Now().Add(extra)
	for next := x.replay - x.replay%x.size + x.size; next > x.log.First() && ctx.Err() == nil; next -= x.size { // newest first
		if !time.Now().Before(deadline) {
			x.UncheckedBytes = min(next, x.replay) - x.log.First()
			break
		}
		x.checkOldSegment(next - x.size)
	}
	return &x.Examination, ctx.Err()
}

// addInLog adds a fault, unless its segment has one, and returns the segment's fault.
func (x *examiner) addInLog(position uint64, what string, preventsStart bool) *Fault {
	file := x.log.SegmentPath(position)
	if i := slices.IndexFunc(x.Faults, func(f Fault) bool { return f.File == file }); i >= 0 {
		x.Faults[i].PreventsStart = x.Faults[i].PreventsStart || preventsStart
		return &x.Faults[i]
	}
	x.Faults = append(x.Faults, Fault{file, what, preventsStart, true, position})
	return &x.Faults[len(x.Faults)-1]
}

func (x *examiner) checkKey() {
	b, _ := os.ReadFile(keyPath(x.dir))
	if len(b) != lease.KeyBytes+4 || codec.Checksum(0, b[:lease.KeyBytes]) != binary.LittleEndian.Uint32(b[lease.KeyBytes:]) {
		x.Faults = append(x.Faults, Fault{File: keyPath(x.dir), What: "the receipt key is missing or damaged", PreventsStart: true})
	}
}

// checkSnapshots finds the snapshot from which a broker would start.
func (x *examiner) checkSnapshots() error {
	store := snapshotsOf(x.dir)
	list, _ := store.List() // a missing directory is like an empty one
	x.replay = x.log.First()
	for _, position := range list {
		var counters codec.StateRow
		head, err := store.Read(position, func(kind codec.RowKind, row []byte) error {
			if kind == codec.RowState {
				return counters.Decode(row)
			}
			return x.ctx.Err()
		})
		if _, newer := errors.AsType[*snapshot.VersionError](err); newer {
			return err
		} else if err != nil {
			continue
		}
		x.logStart, x.promised = max(x.logStart, counters.LogStart), max(x.promised, position)
		last, err := x.log.ReadRecord(head.LastPosition)
		if err == nil && last.Header.CRC == head.LastCRC || errors.Is(err, mmaplog.ErrRemoved) && position == x.log.First() {
			x.replay = position
			return nil
		} else if err != nil && head.LastPosition >= x.log.First() {
			x.addInLog(head.LastPosition, fmt.Sprintf("the record at position %d cannot be read", head.LastPosition), false)
		}
	}
	if x.log.First() > mmaplog.FirstPosition && x.ctx.Err() == nil {
		x.Faults = append(x.Faults, Fault{
			File: filepath.Join(x.dir, "snapshots"), What: "no usable snapshot covers the deleted part of the log", PreventsStart: true,
		})
		for i := range x.Faults { // they may be the reason
			x.Faults[i].PreventsStart = true
		}
	}
	return nil
}

// checkReplay reads the log that a start reads, and returns its end.
func (x *examiner) checkReplay(stored uint64) (end uint64) {
	tail, err := x.log.Scan(x.replay, func(r mmaplog.Record) error {
		if r.Header.Type == codec.TypeRetain {
			var retain codec.Retain
			if retain.Decode(r.Payload) == nil {
				x.logStart = max(x.logStart, retain.LogStart)
			}
		}
		return x.ctx.Err()
	})
	switch {
	case tail.Damage != nil:
		x.addInLog(tail.Damage.Position, fmt.Sprintf("the log cannot be read from position %d on: %s", tail.End, tail.Damage.What), true)
	case tail.End < max(stored, x.promised):
		what := fmt.Sprintf("the log ends at position %d, and has lost its last %d bytes", tail.End, max(stored, x.promised)-tail.End)
		x.addInLog(tail.End, what, tail.End < x.promised)
	case err != nil && x.replay%x.size != mmaplog.FirstPosition: // the segment after a complete one may not exist yet
		x.addInLog(tail.End, err.Error(), true)
	}
	return tail.End
}

// checkFiles checks that the segments from logStart to end exist, and that no file is invalid.
func (x *examiner) checkFiles(end uint64) {
	next := min(x.logStart, x.log.First())
	next -= next % x.size
	missingBelow := func(base uint64, preventsStart bool) {
		for ; next < base; next += x.size {
			f := x.addInLog(next, "", preventsStart)
			f.What = fmt.Sprintf("the file is missing, with the records from position %d to %d", next, next+x.size)
		}
	}
	for _, s := range x.log.Segments() {
		if s.Base%x.size != 0 {
			continue
		}
		if s.Problem != "" && s.Base == next { // otherwise the problem is the gap
			x.addInLog(s.Base, s.Problem, true)
		}
		missingBelow(s.Base, true)
		next += x.size
	}
	missingBelow(end-min(end, mmaplog.FirstPosition), false)
}

var errEnough = errors.New("the scan has reached its end")

// checkOldSegment reads the records of a segment that lie before the replay.
func (x *examiner) checkOldSegment(base uint64) {
	from, to := base+mmaplog.FirstPosition, min(base+x.size, x.replay)
	if from < x.log.First() || from >= to {
		return
	}
	next := from
	_, err := x.log.Scan(from, func(r mmaplog.Record) error {
		if next += uint64(codec.Padded(int(r.Header.Length))); next >= to || r.Header.Type == codec.TypeSegmentEnd {
			return errEnough
		}
		return nil
	})
	if !errors.Is(err, errEnough) {
		x.addInLog(next, fmt.Sprintf("the record at position %d is damaged", next), false)
	}
}
