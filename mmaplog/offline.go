package mmaplog

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// Reader reads a log without a broker, even if the log is damaged or torn, or has missing files. It takes no lock and
// changes nothing. If a broker is running, the Reader sees the segments that existed when it was opened, up to an end
// that the log has had since. Reading a segment that the broker has deleted meanwhile may fail.
//
// Whatever the files contain, a Reader does not panic, and allocates no more than the size of the largest record. It
// reports unreadable bytes as damage, not as an error. It is not safe for concurrent use.
type Reader struct {
	fs    FS
	dir   string // the directory of the segment files
	geo   geometry
	bytes fileReader
	files []offlineFile // sorted by base
}

// maxKeptFiles is how many segments a Reader keeps open. It keeps the oldest, because a running broker may delete those
// while they are being read.
const maxKeptFiles = 256

// offlineFile is a segment file and the problems that a Reader has found with it.
type offlineFile struct {
	segmentFile
	disk *salvage // reads the file, with zeros for unreadable pages
	// stray means that the file's name is not a valid base position, so the file is not part of the log.
	stray bool
	gap   *DamageError // set if segments are missing directly before this one
}

// SegmentInfo describes a file that is named like a segment.
type SegmentInfo struct {
	Base    uint64 // from the file name
	Path    string
	Size    int64
	Problem string // why the file is not a valid segment, or which segments are missing before it; empty if neither
}

// Tail describes where the valid records end and what follows them. At most one of Clean, Torn and Damage is set. If
// none is, only zeros follow, which means that the broker crashed or is still running.
type Tail struct {
	End     uint64 // the end of the last valid record; a position to pass to Repair
	Records int64  // how many valid records were read, including the log's own
	Bytes   int64  // their total size
	Clean   bool   // the last record is CLEAN_STOP, and only zeros follow
	Torn    bool   // bytes that no promise covers follow End; the next start truncates them
	Damage  *DamageError
	CutWhy  string // why the bytes at End are not a record, if Torn or Damage is set

	BehindRecords int   // how many valid records a search found after End
	BehindBytes   int64 // their total size

	Epoch   uint32 // the epoch and clocks of the last valid record
	LeaseMs int64
	WallMs  int64
	Promise uint64 // the highest promise in the records that were read
}

// OpenReader returns a Reader for the log in the data directory dir (Options.Dir). If fs is nil, it uses OS.
func OpenReader(fs FS, dir string) (*Reader, error) {
	if fs == nil {
		fs = OS
	}
	r := &Reader{fs: fs, dir: filepath.Join(dir, logDirName), bytes: fileReader{fs: fs}}
	bases, _, err := listDirectory(fs, r.dir)
	if err != nil {
		return nil, err
	}
	for _, base := range bases {
		f, err := inspectSegment(&r.bytes, r.dir, base)
		switch {
		case err != nil && isNotExist(err):
			// A running broker has just deleted it, and the older segments before it. Keeping those would show a gap.
			if err := r.forgetDeleted(); err != nil {
				r.Close()
				return nil, err
			}
			continue
		case err != nil:
			r.Close()
			return nil, err
		}
		if len(r.files) < maxKeptFiles {
			r.bytes.keep()
		}
		r.files = append(r.files, offlineFile{segmentFile: f, disk: &salvage{file: f.file}})
	}
	r.geo = geometry{segmentBytes: uint64(r.guessSegmentBytes())}
	r.findProblems()
	return r, nil
}

// forgetDeleted drops the files that no longer exist.
func (r *Reader) forgetDeleted() error {
	bases, _, err := listDirectory(r.fs, r.dir)
	r.files = slices.DeleteFunc(r.files, func(f offlineFile) bool {
		_, exists := slices.BinarySearch(bases, f.base)
		return !exists
	})
	return err
}

// guessSegmentBytes returns the segment size from the first valid header. If there is none, it uses the size of the
// first file that could be a segment.
func (r *Reader) guessSegmentBytes() int64 {
	guess := int64(0)
	for _, f := range r.files {
		if f.segmentBytes != 0 {
			return f.segmentBytes
		}
		if guess == 0 && validSegmentBytes(f.size) && f.base%uint64(f.size) == 0 {
			guess = f.size
		}
	}
	return cmp.Or(guess, DefaultSegmentBytes)
}

// findProblems marks stray files, files with the wrong segment size, and gaps between segments.
func (r *Reader) findProblems() {
	size := int64(r.geo.segmentBytes)
	before := -1
	for i := range r.files {
		f := &r.files[i]
		f.stray = f.base%r.geo.segmentBytes != 0 || f.base > maxBase
		switch {
		case f.problem != nil:
		case f.stray:
			f.problem = f.damage("no segment of %d bytes begins at that position", size)
		case f.segmentBytes != size:
			f.problem = f.damage("its header gives a segment size of %d bytes, but other segments have %d",
				f.segmentBytes, size)
		}
		if f.stray {
			continue
		}
		if before >= 0 {
			if expected := r.files[before].base + uint64(size); f.base != expected {
				f.gap = missing(r.dir, expected, fmt.Sprintf("although a later one exists, %s", segmentName(f.base)))
			}
		}
		before = i
	}
}

// Close closes the files.
func (r *Reader) Close() error {
	r.files = nil
	return r.bytes.close()
}

// First returns the position of the first record of the oldest segment, or 0 if there is no segment.
func (r *Reader) First() uint64 {
	for _, f := range r.files {
		if !f.stray {
			return f.base + segmentHeaderBytes
		}
	}
	return 0
}

// SegmentBytes returns the segment size, according to the first valid segment header.
func (r *Reader) SegmentBytes() int64 { return int64(r.geo.segmentBytes) }

// SegmentPath returns the path of the segment file for a position, whether or not it exists.
func (r *Reader) SegmentPath(position uint64) string {
	return filepath.Join(r.dir, segmentName(r.geo.base(r.geo.segment(position))))
}

// Segments returns the files that are named like segments, sorted by position.
func (r *Reader) Segments() []SegmentInfo {
	infos := make([]SegmentInfo, len(r.files))
	for i, f := range r.files {
		infos[i] = SegmentInfo{Base: f.base, Path: f.path, Size: f.size}
		if f.problem != nil {
			infos[i].Problem = problemText(f.problem)
		} else if f.gap != nil {
			infos[i].Problem = fmt.Sprintf("%d segments before it are missing, from %s on",
				(f.base-f.gap.Position)/r.geo.segmentBytes, segmentName(f.gap.Position))
		}
	}
	return infos
}

func problemText(err error) string {
	if damage, ok := errors.AsType[*DamageError](err); ok {
		return damage.What
	}
	return err.Error()
}

// Scan calls fn for each record from the record boundary from (or First, if from is 0) up to the first invalid one, and
// classifies what follows by the rules of recovery. Unlike Open, which fails at once if any file has a problem, Scan
// reads all records before the problem. It returns an error of fn, a *VersionError, or, if the files do not contain
// from, the same error as ReadRecord.
func (r *Reader) Scan(from uint64, fn func(Record) error) (Tail, error) {
	t := Tail{End: cmp.Or(from, r.First())}
	if err := r.Newer(); err != nil {
		return t, err
	}
	if from != 0 {
		if err := r.checkPosition(from); err != nil {
			return t, err
		}
	}
	var c chain
	for before := ^uint64(0); ; before = t.End {
		i, stop, err := r.scanFiles(&t, &c, fn)
		if err != nil {
			return t, err
		}
		b, err := r.search(t.End, ignoreRecord)
		if err != nil {
			return t, err
		}
		if t.Damage == nil && b.promise > t.End && t.End != before {
			// Either the log has a hole, or a running broker appended and flushed records before the search got there.
			if _, err := r.ReadRecord(t.End); err == nil {
				continue
			}
		}
		r.classifyTail(&t, &c, stop, b, i)
		return t, nil
	}
}

// scanFiles reads records from t.End until it finds an invalid record or a file with a problem, and advances t.End to
// that point. i is the index of the file at which it stopped.
func (r *Reader) scanFiles(t *Tail, c *chain, fn func(Record) error) (i int, stop scanStop, err error) {
	var buf []byte
	first := r.fileOf(t.End)
	for i = max(first, 0); i < len(r.files); i++ {
		f := &r.files[i]
		switch {
		case f.stray:
			continue
		case f.gap != nil && i > first:
			t.Damage = f.gap
		case f.problem != nil:
			t.Damage = f.asDamage()
		}
		if t.Damage != nil {
			break
		}
		s := f.scanTolerant(int64(r.geo.segmentBytes), buf)
		if stop, err = s.run(c, r.geo.offset(t.End), fn); err != nil {
			return i, stop, err
		}
		buf, t.End = s.buf, f.base+uint64(stop.off)
		if stop.inconsistent {
			t.Damage = &DamageError{File: f.path, Offset: stop.off, Position: t.End, What: stop.why}
		}
		if !stop.ended {
			break
		}
		t.End = r.geo.first(r.geo.segment(f.base) + 1)
	}
	t.Records, t.Bytes, t.Promise = c.records, c.bytes, c.promise
	t.Epoch, t.LeaseMs, t.WallMs = c.last.Epoch, c.last.LeaseMs, c.last.WallMs
	return i, stop, nil
}

// classifyTail sets the fields of t that describe what follows the last valid record. The scan stopped in file i, and b
// is the result of searching the rest of the log.
func (r *Reader) classifyTail(t *Tail, c *chain, stop scanStop, b leftovers, i int) {
	damaged := func(what string, promise uint64) {
		if t.Damage == nil {
			t.Damage = &DamageError{File: r.SegmentPath(t.End), Offset: r.geo.offset(t.End), Position: t.End, Promise: promise, What: what}
		}
	}
	t.BehindRecords, t.BehindBytes = b.records, b.bytes
	why := cmp.Or(stop.why, "the records stop")
	if b.promise > t.End {
		damaged(why, b.promise)
	}
	for j := range r.files {
		f := &r.files[j]
		if f.disk.err != nil && j >= i {
			damaged(fmt.Sprintf("%s cannot be read at byte %d: %v", f.path, f.disk.first, withoutPath(f.disk.err)), 0)
		}
		if t.Damage != nil {
			break
		}
		if f.gap != nil {
			t.Damage = f.gap
		} else if f.problem != nil {
			t.Damage = f.asDamage()
		}
	}
	t.Torn = t.Damage == nil && b.used != noOffset
	t.Clean = t.Damage == nil && !t.Torn && c.last.Type == codec.TypeCleanStop
	if t.Torn || t.Damage != nil {
		t.CutWhy = why
	}
}

// ScanBehind calls fn, in file order, for each valid record at or after end. It finds them by searching for headers
// that contain their own position and a correct checksum.
func (r *Reader) ScanBehind(end uint64, fn func(Record) error) error {
	_, err := r.search(end, fn)
	return err
}

// search looks for valid records at or after the position end, in all files. In its result, used indicates only whether
// any nonzero byte was found.
func (r *Reader) search(end uint64, fn func(Record) error) (leftovers, error) {
	all := leftovers{used: noOffset}
	for i := range r.files {
		b, err := r.files[i].search(r.geo, end, fn)
		all.records, all.bytes, all.promise = all.records+b.records, all.bytes+b.bytes, max(all.promise, b.promise)
		all.used = max(all.used, b.used)
		if err != nil {
			return all, err
		}
	}
	return all, nil
}

// search looks for valid records at or after the position end in this file.
func (f *offlineFile) search(geo geometry, end uint64, fn func(Record) error) (leftovers, error) {
	size := min(f.size, int64(geo.segmentBytes)) // any excess bytes would have positions of the next segment
	off := int64(segmentHeaderBytes)
	if end > f.base {
		if end-f.base >= uint64(size) {
			return leftovers{used: noOffset}, nil
		}
		off = max(off, int64(end-f.base+codec.Align-1)&^(codec.Align-1))
	}
	s := f.scanTolerant(size, nil)
	return s.search(off, fn)
}

// ReadRecord reads the record at a position and verifies its length, position and checksum. It returns a *RecordError
// if there is no valid record, and an error that wraps ErrRemoved below First.
func (r *Reader) ReadRecord(position uint64) (Record, error) {
	if err := r.checkPosition(position); err != nil {
		return Record{}, err
	}
	f := &r.files[r.fileOf(position)]
	size := min(f.size, int64(r.geo.segmentBytes))
	s := f.scanTolerant(size, nil)
	return s.readRecord(r.geo.offset(position), size)
}

// ReadAt fills dst from a position, without verifying anything. dst must lie within one segment. Pages that the disk
// cannot read appear as zeros.
func (r *Reader) ReadAt(dst []byte, position uint64) error {
	if err := r.checkPosition(position); err != nil {
		return err
	}
	_, err := r.files[r.fileOf(position)].disk.ReadAt(dst, r.geo.offset(position))
	return err
}

// fileOf returns the index of the file that contains a position, or -1.
func (r *Reader) fileOf(position uint64) int {
	base := position - uint64(r.geo.offset(position))
	for i, f := range r.files {
		if f.base == base && !f.stray {
			return i
		}
	}
	return -1
}

// checkPosition checks that a record could begin at a position, and that its segment exists.
func (r *Reader) checkPosition(position uint64) error {
	off := r.geo.offset(position)
	path := filepath.Join(r.dir, segmentName(position-uint64(off)))
	bad := &RecordError{File: path, Offset: off, Position: position}
	switch first := r.First(); {
	case off < segmentHeaderBytes || off%codec.Align != 0:
		bad.What = "no record can begin there"
	case r.fileOf(position) >= 0:
		return nil
	case position < first:
		return removed(position, first)
	default:
		bad.What = "there is no such segment"
	}
	return bad
}

// Newer returns a *VersionError for the first file that has a newer format, or nil. If there is such a file, this
// release cannot judge any other finding.
func (r *Reader) Newer() error {
	for _, f := range r.files {
		if _, ok := errors.AsType[*VersionError](f.problem); ok {
			return f.problem
		}
	}
	return nil
}

func (f *offlineFile) asDamage() *DamageError {
	if damage, ok := errors.AsType[*DamageError](f.problem); ok {
		return damage
	}
	return &DamageError{File: f.path, Position: f.base, What: problemText(f.problem)}
}

// scanTolerant is like scan, but reads unreadable pages as zeros.
func (f *offlineFile) scanTolerant(size int64, buf []byte) segmentScan {
	s := f.scan(size, buf)
	s.file = f.disk
	return s
}

// salvage reads a file that may have unreadable pages. It returns zeros for them, and records the first failure.
type salvage struct {
	file  io.ReaderAt
	first int64 // the lowest offset that could not be read
	err   error // the error at that offset; nil if all reads succeeded
}

const salvagePage = 4 << 10

func (s *salvage) ReadAt(b []byte, off int64) (int, error) {
	n, err := s.file.ReadAt(b, off)
	if n == len(b) || err == nil || err == io.EOF || isNotExist(err) || noDescriptor(err) {
		return n, err
	}
	for at := 0; at < len(b); {
		from := off + int64(at)
		page := b[at:min(len(b), at+salvagePage-int(from%salvagePage))]
		n, err := s.file.ReadAt(page, from)
		if err == io.EOF && n < len(page) {
			return at + n, err
		}
		if n < len(page) {
			clear(page)
			if s.err == nil || from < s.first {
				s.first, s.err = from, cmp.Or(err, io.ErrNoProgress)
			}
		}
		at += len(page)
	}
	return len(b), nil
}
