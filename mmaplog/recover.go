package mmaplog

import (
	"cmp"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/leasemq/leasemq/codec"
)

// Recovery describes what Open found and did.
type Recovery struct {
	Fresh        bool // there was no log
	SegmentBytes int64
	Segments     int
	First        uint64 // see Log.First
	From         uint64 // where the replay began, according to Options.Begin; 0 if the whole log was replayed
	End          uint64 // where the next record will be appended
	Records      int64  // how many records were replayed, including the log's own
	Bytes        int64  // their total size
	LastEpoch    uint32 // from the last valid record, replayed or not, like the two clocks; 0 if there is none
	LastLeaseMs  int64
	LastWallMs   int64
	Promise      uint64 // the highest position that a record or From shows to have been durable
	CleanStop    bool   // the last record is CLEAN_STOP, and only zeros follow

	BytesRewritten int64    // valid bytes that were written again, because they may not have reached the disk
	BytesCut       int64    // bytes truncated from the segment of End, up to the last nonzero one
	CutWhy         string   // why the bytes at End were not a record
	RecordsCut     int      // valid records among the truncated bytes; they were copied aside
	Aside          []string // the files in the log directory that hold the data removed from the log
	TempRemoved    []string // the temporary files that were removed
	NextMissing    bool     // the last segment is complete, but the next one, which is preallocated, is missing

	Duration time.Duration
	IO       IOMode
	IOWhy    string // the reason for IO, such as "forced"

	doubted bool // Options.OnDoubt was called
}

func (r *Recovery) log(logger *slog.Logger, replicated bool) {
	var cleanStop any = r.CleanStop
	if replicated {
		cleanStop = "unknown" // a node of a cluster appends no CLEAN_STOP record
	}
	logger.Info("log recovered",
		slog.Bool("fresh", r.Fresh), slog.Any("cleanStop", cleanStop),
		slog.Uint64("first", r.First), slog.Uint64("from", r.From),
		slog.Int64("records", r.Records), slog.Int64("bytes", r.Bytes), slog.Uint64("end", r.End),
		slog.Uint64("lastEpoch", uint64(r.LastEpoch)), slog.Int64("bytesRewritten", r.BytesRewritten),
		slog.Duration("took", r.Duration), slog.String("io", string(r.IO)), slog.String("ioWhy", r.IOWhy))
	if r.NextMissing {
		logger.Warn("the last log segment is complete, but the next one is missing: "+
			"if that file was deleted, its records are lost",
			slog.Uint64("end", r.End))
	}
	if r.doubted {
		logger.Info("truncated the damaged end of the log",
			slog.Uint64("end", r.End), slog.Int64("bytesCut", r.BytesCut), slog.Any("aside", r.Aside))
	} else if r.BytesCut > 0 || len(r.Aside) > 0 {
		logger.Warn("truncated a torn tail of the log, as is normal after a crash: it was not recorded as flushed",
			slog.Uint64("end", r.End), slog.Int64("bytesCut", r.BytesCut), slog.String("why", r.CutWhy), slog.Int("goodRecordsCut", r.RecordsCut), slog.Any("aside", r.Aside))
	}
}

// recoverer finds the end of the log, makes everything before it durable, and removes everything after it. It is safe
// to interrupt at any point and run again, because the same end is found after each step.
type recoverer struct {
	l         *Log
	r         *Recovery
	reader    fileReader
	files     []segmentFile // the segments, starting with number first
	first     uint64
	start     uint64 // the position at which the replay begins
	durable   uint64 // From.Durable
	chain     chain
	stop      scanStop
	index     uint64 // the segment in which the log ends; end() if the last file is complete
	leftovers []leftovers
}

// end returns the number of the segment after the last file.
func (v *recoverer) end() uint64 { return v.first + uint64(len(v.files)) }

func (l *Log) recover(replay func(Record) error) error {
	v := recoverer{l: l, r: &l.recovery, reader: fileReader{fs: l.o.FS}}
	defer v.reader.close()
	for _, step := range []func() error{
		v.openFiles,
		v.begin,
		func() error { return v.findEnd(replay) },
		v.checkTail,
		v.reportDoubt,
		v.syncNames,
		v.rewrite,
		v.clear,
		v.moveAside,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	h := v.chain.last
	l.appender = appendState{epoch: h.Epoch, leaseMs: h.LeaseMs, wallMs: h.WallMs, last: h.Position, lastCRC: h.CRC}
	l.segMu.Lock()
	defer l.segMu.Unlock()
	l.segments.Store(&segmentTable{first: v.first})
	l.version = formatVersion
	if l.o.Replicated {
		l.version = max(replicatedVersion, l.o.SourceVersion)
	}
	for _, f := range v.files { // versions never decrease, so a cluster that grew from a single broker keeps its version
		l.version = max(l.version, f.version)
	}
	for i, f := range v.files {
		index := v.first + uint64(i)
		l.addSegment(&segment{index: index, path: f.path, version: f.version})
		if f.version < l.version {
			l.newestFrom = index + 1
		}
		if index == v.index {
			l.tailVersion = f.version
		}
	}
	l.setPrepared(v.end())
	v.r.Segments, v.r.First = len(v.files), l.First()
	v.r.NextMissing = len(v.files) > 0 && v.index == v.end()
	return nil
}

// openFiles lists the directory, checks the names, sizes and headers of the segments, and removes temporary files. The
// oldest segments may be missing; begin then requires a snapshot.
func (v *recoverer) openFiles() error {
	fs, dir := v.l.o.FS, v.l.dir
	bases, unfinished, err := listDirectory(fs, dir)
	if err != nil {
		return err
	}
	if v.l.o.Replicated { // other nodes can replace a log that has lost a sector
		v.reader.diskReads = func() bool { return readsHeader(fs, filepath.Join(dir, segmentName(bases[len(bases)-1]))) }
	}
	for _, base := range bases {
		f, err := inspectSegment(&v.reader, dir, base)
		if err != nil {
			return err
		}
		v.files = append(v.files, f)
	}
	configured := v.l.o.SegmentBytes
	size := cmp.Or(configured, DefaultSegmentBytes)
	v.r.Fresh = len(v.files) == 0
	if !v.r.Fresh {
		if err := firstProblem(v.files, v.files[0].segmentBytes); err != nil {
			return err
		}
		size = v.files[0].segmentBytes
		if configured != 0 && configured != size {
			v.l.o.Logger.Warn("ignoring the configured segment size: the data directory keeps its original one",
				slog.Int64("segmentBytes", size), slog.Int64("configured", configured))
		}
	}
	v.l.geo = geometry{segmentBytes: uint64(size)}
	v.r.SegmentBytes = size
	if !v.r.Fresh {
		v.first = v.l.geo.segment(v.files[0].base)
	}
	for _, name := range unfinished {
		if err := fs.Remove(filepath.Join(dir, name)); err != nil {
			return fmt.Errorf("mmaplog: unfinished file of an earlier start: %w", err)
		}
		v.r.TempRemoved = append(v.r.TempRemoved, name)
	}
	return nil
}

func (v *recoverer) scanOf(index uint64, buf []byte) segmentScan {
	return v.files[index-v.first].scan(int64(v.l.geo.segmentBytes), buf)
}

// path returns the path of the segment with the given number.
func (v *recoverer) path(index uint64) string {
	return filepath.Join(v.l.dir, segmentName(v.l.geo.base(index)))
}

// findEnd replays the records from v.start up to the last valid one.
func (v *recoverer) findEnd(replay func(Record) error) error {
	var buf []byte
	v.r.End = v.start
	for v.index = v.l.geo.segment(v.start); v.index < v.end(); v.index++ {
		s := v.scanOf(v.index, buf)
		if end := v.l.o.End; end != 0 && v.l.geo.segment(end) == v.index {
			s.to = v.l.geo.offset(end)
		}
		stop, err := s.run(&v.chain, v.l.geo.offset(v.r.End), replay)
		if err != nil {
			return err
		}
		v.stop, buf = stop, s.buf
		v.r.End = v.l.geo.base(v.index) + uint64(stop.off)
		if stop.inconsistent {
			return &DamageError{File: s.path, Offset: stop.off, Position: v.r.End, What: stop.why}
		}
		if !stop.ended {
			break
		}
		v.r.End = v.l.geo.first(v.index + 1)
	}
	c := &v.chain
	v.r.Records, v.r.Bytes, v.r.Promise = c.records, c.bytes, c.promise
	v.r.LastEpoch, v.r.LastLeaseMs, v.r.LastWallMs = c.last.Epoch, c.last.LeaseMs, c.last.WallMs
	return nil
}

// checkTail searches the bytes after the last valid record, to tell a torn tail from damage. It returns a *DamageError
// if a record there, or From.Durable, shows that the log was durable beyond its apparent end.
func (v *recoverer) checkTail() error {
	v.r.CleanStop = v.chain.last.Type == codec.TypeCleanStop
	var promise uint64
	for i := v.index; i < v.end(); i++ {
		s := v.scanOf(i, nil)
		from := int64(segmentHeaderBytes)
		if i == v.index {
			from = v.stop.off
		}
		s.zeroFrom = v.writtenEnd(s.path, from)
		b, err := s.search(from, ignoreRecord)
		if err != nil {
			return err
		}
		v.leftovers = append(v.leftovers, b)
		promise = max(promise, b.promise)
		if b.used != noOffset {
			v.r.CleanStop = false
		}
	}
	if v.discards() {
		promise = 0
	}
	if max(promise, v.durable) <= v.r.End {
		return nil
	}
	damage := &DamageError{File: v.path(v.index), Offset: v.l.geo.offset(v.r.End), Position: v.r.End, Promise: promise,
		What: cmp.Or(v.stop.why, "the records stop")}
	if promise < v.durable {
		damage.Promise, damage.Snapshot = v.durable, true
	}
	if v.index == v.end() {
		damage.What = "the segment file is missing"
	}
	return damage
}

// discards reports whether the log ends at Options.End. What follows is then neither damage nor worth keeping.
func (v *recoverer) discards() bool { return v.l.o.End != 0 && v.r.End == v.l.o.End }

// writtenEnd returns the offset, at or after from, beyond which a segment was allocated but never written, or 0 if that
// is unknown. Recovery skips that part. Reading it would be slow, and would put it into the page cache, where it would
// count as written and clear would overwrite it.
func (v *recoverer) writtenEnd(path string, from int64) int64 {
	f, _ := v.reader.open(path) // the read that follows reports any error
	if f, ok := f.(interface{ writtenEnd(off, end int64) int64 }); ok {
		return f.writtenEnd(from, int64(v.l.geo.segmentBytes))
	}
	return 0
}

// syncNames makes the names of the segments durable. A broker may have crashed between renaming a new segment and
// syncing the directory. A later power loss could then lose that file, with everything written to it since.
func (v *recoverer) syncNames() error {
	if err := v.l.withReserve(func() error { return v.l.o.FS.SyncDir(v.l.dir) }); err != nil {
		return fmt.Errorf("mmaplog: %w", err)
	}
	return nil
}

// rewrite writes and flushes again all records that no promise covers. A page that never reached the disk can look
// valid in the page cache, and its write error may have been reported only to the previous process.
func (v *recoverer) rewrite() error {
	from := max(v.r.Promise, v.l.geo.first(v.first))
	buf := make([]byte, min(1<<20, v.r.End-min(from, v.r.End)))
	for from < v.r.End {
		index := v.l.geo.segment(from)
		to := v.r.End
		if v.l.geo.segment(to) != index {
			to = v.l.geo.base(index + 1)
		}
		err := v.change(index, func(f File) error {
			for off, end := v.l.geo.offset(from), v.l.geo.offset(from)+int64(to-from); off < end; {
				b := buf[:min(int64(len(buf)), end-off)]
				if _, err := v.files[index-v.first].file.ReadAt(b, off); err != nil {
					return err
				}
				if _, err := f.WriteAt(b, off); err != nil {
					return err
				}
				off += int64(len(b))
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("mmaplog: rewrite the end of the log in %s: %w", v.path(index), err)
		}
		v.r.BytesRewritten += int64(to - from)
		from = to
		if v.l.geo.offset(from) == 0 {
			from += segmentHeaderBytes
		}
	}
	return nil
}

// clear zeroes everything after the end of the log, so that an old record there cannot later appear to continue the new
// ones. It first copies any valid records aside.
func (v *recoverer) clear() error {
	if v.r.CleanStop {
		return nil
	}
	for i, b := range v.leftovers {
		index, from := v.index+uint64(i), int64(segmentHeaderBytes)
		if i == 0 {
			from = v.stop.off
		}
		if v.discards() {
			v.leftovers[i].used = noOffset
		} else if i == 0 {
			v.r.CutWhy = v.stop.why
			v.r.BytesCut = max(0, b.used-from)
			if err := v.saveTail(index, b); err != nil {
				return err
			}
		} else if b.used != noOffset {
			break // moveAside handles this segment and the later ones
		}
		err := v.change(index, func(f File) error { return f.ZeroRange(from, int64(v.l.geo.segmentBytes)-from) })
		if err != nil {
			return fmt.Errorf("mmaplog: clear %s from byte %d: %w", v.path(index), from, err)
		}
	}
	return nil
}

// change opens a segment for writing, calls do, and flushes the file. On a full disk, it may call do more than once.
func (v *recoverer) change(index uint64, do func(File) error) error {
	return v.l.withReserve(func() error { return v.tryChange(index, do) })
}

func (v *recoverer) tryChange(index uint64, do func(File) error) error {
	f, err := v.l.o.FS.OpenFile(v.path(index), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	err = do(f)
	if err == nil {
		err = f.Sync()
	}
	if closeErr := f.Close(); err == nil {
		err = closeErr
	}
	return err
}

// moveAside renames the segments after the end of the log, from the first one that contains data. It renames them in
// reverse order, so that an interruption leaves no gap. Empty segments before that one were only preallocated, and
// stay.
func (v *recoverer) moveAside() error {
	keep := v.end()
	for i, b := range v.leftovers {
		if i > 0 && b.used != noOffset {
			keep = v.index + uint64(i)
			break
		}
	}
	if keep == v.end() {
		return nil
	}
	names, err := v.l.o.FS.ReadDir(v.l.dir)
	if err != nil {
		return fmt.Errorf("mmaplog: %w", err)
	}
	for v.end() > keep {
		f := v.files[len(v.files)-1]
		aside := asideName(filepath.Base(f.path), names)
		err := v.l.o.FS.Rename(f.path, filepath.Join(v.l.dir, aside))
		if err == nil {
			err = v.l.o.FS.SyncDir(v.l.dir)
		}
		if err != nil {
			return fmt.Errorf("mmaplog: move aside a segment after the end of the log: %w", err)
		}
		v.files = v.files[:len(v.files)-1]
		v.r.Aside = append(v.r.Aside, aside)
	}
	return nil
}

// asideName returns the first unused name for a segment that is moved aside.
func asideName(name string, taken []string) string {
	for n := 1; ; n++ {
		if aside := name + asideMark + strconv.Itoa(n); !slices.Contains(taken, aside) {
			return aside
		}
	}
}

// openTail creates feeders for the segment in which the log ends and for any later ones. If that segment does not
// exist, openTail creates it.
func (l *Log) openTail() error {
	size := int64(l.geo.segmentBytes)
	for index := l.geo.segment(l.recovery.End); index < l.prepared.Load(); index++ {
		path := filepath.Join(l.dir, segmentName(l.geo.base(index)))
		f, err := l.o.FS.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return fmt.Errorf("mmaplog: %w", err)
		}
		// A copied file may have holes. Allocate fills them, and is cheap if there are none.
		if err := l.withReserve(func() error { return f.Allocate(0, size) }); err != nil {
			f.Close()
			return fmt.Errorf("mmaplog: %s: %w", path, err)
		}
		feeder, err := l.newFeeder(f, path, size)
		if err != nil {
			return err
		}
		l.segMu.Lock()
		l.feeders[index] = feeder
		l.segMu.Unlock()
	}
	if l.geo.segment(l.recovery.End) < l.prepared.Load() {
		return nil
	}
	err := l.prepareSegment(l.prepared.Load())
	// Use the reserve only if that frees enough space for the segment.
	if free, _, spaceErr := l.o.FS.Space(l.dir); IsFull(err) && spaceErr == nil && free+l.Reserved() >= size {
		err = l.withReserve(func() error { return l.prepareSegment(l.prepared.Load()) })
	}
	return err
}
