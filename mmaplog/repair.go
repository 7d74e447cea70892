package mmaplog

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// RepairReport describes what Repair moved out of the log. After an error, it describes what had been moved so far.
type RepairReport struct {
	At    uint64
	Moved []MovedSegment // sorted by position
	// The number and total size of the valid records that a search found in the moved data.
	Records int
	Bytes   int64
	// Promise is the highest promise beyond At among the moved records, or 0. If it is set, the repair removed data
	// that had been durable.
	Promise uint64
}

// MovedSegment describes a segment file that was wholly or partly moved out of the log.
type MovedSegment struct {
	Segment string // the path of the segment file
	Aside   string // the path of the file that now has its data
	From    uint64 // the first position that was moved
	Copied  bool   // Aside is a copy; the segment file remains, with zeros from From on
	Records int    // the valid records from From on
	Bytes   int64
}

// repair holds the state of one call to Repair. It copies the segment that is cut, then moves the later segments aside
// in reverse order, and finally cuts the segment. Each step is durable before the next. An interruption therefore loses
// no data and creates no new gap between segments.
type repair struct {
	fs     FS
	r      *Reader
	at     uint64
	report RepairReport
}

// Repair truncates a log that Open rejects, at the record boundary at, which is normally Tail.End. It moves everything
// from there on to other files, and deletes nothing. It locks the directory, and returns a *LockedError if a broker is
// running. After an interruption it can be run again, with the same result. If fs is nil, it uses OS. If root
// runs it, the files that it creates get the owner of the log's directory.
//
// The segment that contains at is copied and then zeroed from at on. If at is the segment's first record, the file is
// renamed instead. The exception is the oldest segment of a log that does not begin at position 0: it is replaced with
// an empty segment, because only its name records the log's position.
func Repair(fs FS, dir string, at uint64) (RepairReport, error) {
	return RepairWith(fs, dir, at, RepairHooks{})
}

// RepairHooks change other files of the data directory while a repair holds its lock. Either may be nil. An error of a
// hook ends the repair.
type RepairHooks struct {
	Before func() error // runs when the position has been accepted, before the log is changed
	After  func() error // runs when the log has been cut
}

// RepairWith is like Repair, and calls the hooks.
func RepairWith(fs FS, dir string, at uint64, hooks RepairHooks) (RepairReport, error) {
	fs = forRepair(fs)
	none := RepairReport{At: at}
	if _, err := fs.ReadDir(filepath.Join(dir, logDirName)); err != nil {
		return none, fmt.Errorf("mmaplog: repair: %w", err) // before creating a lock file in the wrong place
	}
	lock, err := lockForRepair(fs, dir)
	if err != nil {
		return none, err
	}
	defer lock.Close()
	r, err := OpenReader(fs, dir)
	if err != nil {
		return none, err
	}
	defer r.Close()
	p := repair{fs: fs, r: r, at: at, report: none}
	if err := p.check(); err != nil {
		return none, err
	}
	for _, step := range []func() error{hooks.Before, p.run, hooks.After} {
		if step != nil && err == nil {
			err = step()
		}
	}
	slices.SortFunc(p.report.Moved, func(a, b MovedSegment) int { return cmp.Compare(a.From, b.From) })
	return p.report, err
}

// check returns an error if Open would still fail after the cut. It changes nothing.
func (p *repair) check() error {
	if err := p.r.Newer(); err != nil {
		return err
	}
	geo := p.r.geo
	refuse := func(format string, args ...any) error {
		return fmt.Errorf("mmaplog: the log cannot be cut at position %d: %s", p.at, fmt.Sprintf(format, args...))
	}
	segment, first := geo.segment(p.at), p.r.First()
	switch {
	case first == 0:
		return nil // an earlier attempt has moved everything, or the log is empty
	case p.at < first:
		return refuse("it begins at position %d", first)
	case geo.offset(p.at) < segmentHeaderBytes || p.at%codec.Align != 0:
		return refuse("no record can begin there")
	}
	var last uint64
	for _, f := range p.r.files {
		if f.stray || f.base > p.at {
			continue
		}
		last = geo.segment(f.base)
		switch {
		case f.gap != nil:
			return refuse("%s; cut it at position %d", f.gap.What, f.gap.Position+segmentHeaderBytes)
		case f.problem != nil && p.at != geo.first(last):
			return refuse("%s: %s; cut it at position %d", f.path, problemText(f.problem), geo.first(last))
		}
	}
	if p.at == geo.first(segment) && segment <= last+1 {
		return nil
	} else if segment > last {
		return refuse("the last segment before it ends at position %d", geo.base(last+1))
	}
	ends := false
	f := &p.r.files[p.r.fileOf(p.at)]
	_, err := f.search(geo, f.base, func(r Record) error {
		ends = ends || r.Header.Position+uint64(codec.Padded(int(r.Header.Length))) == p.at
		return nil
	})
	if err == nil && !ends {
		err = refuse("no good record ends there")
	}
	return err
}

func (p *repair) run() error {
	geo := p.r.geo
	cut := p.r.fileOf(p.at)
	whole := p.at == geo.first(geo.segment(p.at))
	// The oldest segment must remain, even if empty, to record the log's position.
	emptied := cut >= 0 && whole && p.r.files[cut].base > 0 && p.at == p.r.First()
	if cut >= 0 && (!whole || emptied) {
		if err := p.copyAside(&p.r.files[cut]); err != nil {
			return err
		}
	}
	for i := len(p.r.files) - 1; i >= 0; i-- {
		f := &p.r.files[i]
		if !f.stray && f.base+segmentHeaderBytes < p.at || i == cut && (!whole || emptied) {
			continue
		}
		if err := p.moveAside(f); err != nil {
			return err
		}
	}
	switch {
	case emptied:
		return p.replace(&p.r.files[cut])
	case cut >= 0 && !whole:
		return p.zero(&p.r.files[cut])
	}
	return nil
}

// count adds the data that was moved out of f to the report.
func (p *repair) count(f *offlineFile, aside string, copied bool) error {
	from := max(p.at, f.base+segmentHeaderBytes)
	if f.stray {
		from = f.base
	}
	b, err := f.search(p.r.geo, from, ignoreRecord)
	if err != nil {
		return err
	}
	p.report.Moved = append(p.report.Moved, MovedSegment{Segment: f.path, Aside: aside, From: from, Copied: copied,
		Records: b.records, Bytes: b.bytes})
	p.report.Records, p.report.Bytes = p.report.Records+b.records, p.report.Bytes+b.bytes
	if b.promise > p.at {
		p.report.Promise = max(p.report.Promise, b.promise)
	}
	return nil
}

// aside returns an unused path for the data that is moved out of f.
func (p *repair) aside(f *offlineFile) (string, error) {
	names, err := p.fs.ReadDir(p.r.dir)
	if err != nil {
		return "", fmt.Errorf("mmaplog: repair: %w", err)
	}
	return filepath.Join(p.r.dir, asideName(filepath.Base(f.path), names)), nil
}

// copyAside copies the whole file f aside. It does nothing if the cut would remove no data, as when an earlier attempt
// has already made the cut.
func (p *repair) copyAside(f *offlineFile) error {
	b, err := f.search(p.r.geo, p.at, ignoreRecord)
	if err != nil {
		return err
	}
	if b.used == noOffset && f.problem == nil && f.disk.err == nil {
		return nil
	}
	aside, err := p.aside(f)
	if err != nil {
		return err
	}
	tmp := aside + tmpSuffix
	err = p.copyTo(f, tmp)
	if err == nil {
		err = p.fs.Rename(tmp, aside)
	}
	if err == nil {
		err = p.fs.SyncDir(p.r.dir)
	}
	if err != nil {
		return fmt.Errorf("mmaplog: copy %s to %s: %w", f.path, aside, withoutPath(err))
	}
	return p.count(f, aside, true)
}

// copyTo copies the readable parts of f into a new, durable file. On an error, it removes the new file.
func (p *repair) copyTo(f *offlineFile, path string) error {
	w, err := p.fs.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	err = func() error {
		buf := make([]byte, searchBuffer)
		for off := int64(0); off < f.size; off += int64(len(buf)) {
			b := buf[:min(int64(len(buf)), f.size-off)]
			if err := readFull(f.disk, f.path, b, off); err != nil {
				return err
			}
			if _, err := w.WriteAt(b, off); err != nil {
				return err
			}
		}
		return w.Sync()
	}()
	if closeErr := w.Close(); err == nil {
		err = closeErr
	}
	if err != nil {
		err = errors.Join(err, p.fs.Remove(path))
	}
	return err
}

// moveAside renames f.
func (p *repair) moveAside(f *offlineFile) error {
	aside, err := p.aside(f)
	if err != nil {
		return err
	}
	err = p.fs.Rename(f.path, aside)
	if err == nil {
		err = p.fs.SyncDir(p.r.dir)
	}
	if err != nil {
		return fmt.Errorf("mmaplog: move %s aside: %w", f.path, withoutPath(err))
	}
	return p.count(f, aside, false)
}

// zero clears f from the cut on.
func (p *repair) zero(f *offlineFile) error {
	from := p.r.geo.offset(p.at)
	w, err := p.fs.OpenFile(f.path, os.O_RDWR, 0)
	if err == nil {
		err = w.ZeroRange(from, int64(p.r.geo.segmentBytes)-from)
		if err == nil {
			err = w.Sync()
		}
		if closeErr := w.Close(); err == nil {
			err = closeErr
		}
	}
	if err != nil {
		return fmt.Errorf("mmaplog: clear %s from byte %d: %w", f.path, from, withoutPath(err))
	}
	return nil
}

// replace replaces f with an empty segment.
func (p *repair) replace(f *offlineFile) error {
	tmp := f.path + tmpSuffix
	w, err := newSegmentFile(p.fs, tmp, segmentHeader{p.r.newestVersion(), int64(p.r.geo.segmentBytes), f.base})
	if err != nil {
		return err
	}
	err = w.Close()
	if err == nil {
		err = p.fs.Rename(tmp, f.path)
	}
	if err == nil {
		err = p.fs.SyncDir(p.r.dir)
	}
	if err != nil {
		return fmt.Errorf("mmaplog: replace %s with an empty segment: %w", f.path, withoutPath(err))
	}
	return nil
}
