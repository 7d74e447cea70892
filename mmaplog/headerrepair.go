package mmaplog

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
)

// headerCopyMark is part of the file name under which RepairHeadings saves a damaged segment header:
//
//	<Dir>/log/<base>.log.header-<n>   the first 64 bytes of a segment before the repair; never read, never deleted
const headerCopyMark = ".header-"

// Headings returns the segment files in which only the segment header is damaged: the file has the right size, and its
// first record is valid and has the right position. RepairHeadings can reconstruct such a header without losing a
// record.
func (r *Reader) Headings() (paths []string) {
	for i := range r.files {
		if r.onlyHeaderDamaged(i) {
			paths = append(paths, r.files[i].path)
		}
	}
	return paths
}

// onlyHeaderDamaged reports whether the header of file i is damaged while its size and first record are valid.
func (r *Reader) onlyHeaderDamaged(i int) bool {
	f, size := &r.files[i], int64(r.geo.segmentBytes)
	if f.problem == nil || f.stray || f.size != size {
		return false
	}
	if _, newer := errors.AsType[*VersionError](f.problem); newer {
		return false
	}
	var head [segmentHeaderBytes]byte
	if readFull(f.file, f.path, head[:], 0) != nil || bytes.Equal(head[:], r.expectedHeader(i)) {
		return false
	}
	good := false
	s := f.scan(size, nil)
	_, err := s.search(segmentHeaderBytes, func(rec Record) error {
		good = rec.Header.Position == f.base+segmentHeaderBytes
		return errStop
	})
	return good && errors.Is(err, errStop)
}

// errStop ends a search.
var errStop = errors.New("search stopped")

// expectedHeader returns the header that file i should have. Format versions never decrease along the log, so it uses
// the version of the next valid segment. If there is none, it uses the newest version, which can hold all records.
func (r *Reader) expectedHeader(i int) []byte {
	h := segmentHeader{r.newestVersion(), int64(r.geo.segmentBytes), r.files[i].base}
	for _, f := range r.files[i+1:] {
		if f.problem == nil {
			h.version = f.version
			break
		}
	}
	b := make([]byte, segmentHeaderBytes)
	h.put(b)
	return b
}

// newestVersion returns the format version that this release gives to new segments of the log.
func (r *Reader) newestVersion() uint32 {
	var highest uint32
	for _, f := range r.files {
		highest = max(highest, f.version)
	}
	if highest == replicatedVersion {
		return replicatedVersion
	}
	return formatVersion
}

// RepairHeadings rewrites the segment headers that Reader.Headings reports. It first saves each damaged header in a
// file next to its segment, and returns the paths of those files. Like Repair, it locks the directory, and changes
// nothing if a segment has a newer format. It is safe to run again after an interruption.
func RepairHeadings(fs FS, dir string) (kept []string, err error) {
	fs = forRepair(fs)
	if _, err := fs.ReadDir(filepath.Join(dir, logDirName)); err != nil {
		return nil, fmt.Errorf("mmaplog: repair: %w", err)
	}
	lock, err := lockForRepair(fs, dir)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	r, err := OpenReader(fs, dir)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	if err := r.Newer(); err != nil {
		return nil, err
	}
	for i := range r.files {
		f := &r.files[i]
		if r.onlyHeaderDamaged(i) {
			aside, err := saveHeader(fs, r.dir, f)
			if err == nil {
				kept = append(kept, aside)
				err = writeHeader(fs, f.path, r.expectedHeader(i))
			}
			if err != nil {
				return kept, fmt.Errorf("mmaplog: header of %s: %w", f.path, withoutPath(err))
			}
		}
	}
	return kept, nil
}

// saveHeader durably copies the header of f into a new file, and returns its path.
func saveHeader(fs FS, dir string, f *offlineFile) (path string, err error) {
	var head [segmentHeaderBytes]byte
	if err := readFull(f.file, f.path, head[:], 0); err != nil {
		return "", err
	}
	taken, err := fs.ReadDir(dir)
	if err != nil {
		return "", err
	}
	for n := 1; ; n++ {
		name := filepath.Base(f.path) + headerCopyMark + strconv.Itoa(n)
		if !slices.Contains(taken, name) {
			path = filepath.Join(dir, name)
			break
		}
	}
	w, err := fs.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return "", err
	}
	_, err = w.WriteAt(head[:], 0)
	if err == nil {
		err = w.Sync()
	}
	return path, errors.Join(err, w.Close(), fs.SyncDir(dir))
}

func writeHeader(fs FS, path string, header []byte) error {
	w, err := fs.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	_, err = w.WriteAt(header, 0)
	if err == nil {
		err = w.Sync()
	}
	return errors.Join(err, w.Close())
}

// forRepair returns the file system through which a repair uses fs, which may be nil.
func forRepair(fs FS) FS {
	if fs == nil || fs == OS {
		fs = inheritingFS{}
	}
	return Tolerant(fs, slog.New(slog.DiscardHandler))
}

// lockForRepair takes the lock of a data directory.
func lockForRepair(fs FS, dir string) (io.Closer, error) {
	lock, err := fs.Lock(filepath.Join(dir, lockName))
	if err != nil {
		if locked, ok := errors.AsType[*LockedError](err); ok {
			locked.Dir = dir
		}
		return nil, fmt.Errorf("mmaplog: repair: %w", err)
	}
	return lock, nil
}
