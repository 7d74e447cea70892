package mmaplog

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/internal/system/readfault"
)

// segmentFile is a file that is named like a segment, as recovery or a Reader finds it. Its records are not yet
// checked.
type segmentFile struct {
	base         uint64 // from the file name
	path         string
	file         io.ReaderAt
	size         int64 // the actual size of the file
	segmentBytes int64 // from the segment header; 0 if the header is invalid
	version      uint32
	// problem says why the file is not a valid segment: a *DamageError, a *VersionError, or a read error.
	problem error
}

// listDirectory returns the sorted base positions of the segment files in dir, and the names of temporary files.
func listDirectory(fs FS, dir string) (bases []uint64, unfinished []string, err error) {
	names, err := fs.ReadDir(dir)
	if err != nil {
		return nil, nil, fmt.Errorf("mmaplog: %w", err)
	}
	for _, name := range names {
		if base, ok := parseSegmentName(name); ok {
			bases = append(bases, base)
		} else if strings.HasSuffix(name, tmpSuffix) {
			unfinished = append(unfinished, name)
		}
	}
	slices.Sort(bases)
	return bases, unfinished, nil
}

// inspectSegment checks the header and size of the segment file at base. The result reads its bytes through files.
func inspectSegment(files *fileReader, dir string, base uint64) (segmentFile, error) {
	path := filepath.Join(dir, segmentName(base))
	f := segmentFile{base: base, path: path, file: &pathReader{files, path}}
	file, err := files.open(path)
	if err != nil {
		return f, fmt.Errorf("mmaplog: %w", err)
	}
	if f.size, err = file.Size(); err != nil {
		f.problem = fmt.Errorf("mmaplog: %w", err)
		return f, nil
	}
	f.problem = f.check()
	return f, nil
}

// fileReader reads files by path, with few descriptors, because a log can have more segments than a process can open.
// It keeps open only the most recently used file and those for which keep was called. It is not safe for concurrent
// use.
type fileReader struct {
	fs   FS
	path string
	last File // the open file at path, or nil
	kept map[string]File
	// diskReads, if set, lets a medium error prove damage; see readfault.Classify.
	diskReads func() bool
}

// open returns the file at path. The file is valid until the next call, and the caller must not close it.
func (r *fileReader) open(path string) (File, error) {
	if f := r.kept[path]; f != nil {
		return f, nil
	}
	if r.last != nil && r.path == path {
		return r.last, nil
	}
	f, err := r.fs.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	r.closeLast()
	r.path, r.last = path, f
	return f, nil
}

// keep keeps the most recently opened file open until close.
func (r *fileReader) keep() {
	if r.kept == nil {
		r.kept = map[string]File{}
	}
	r.kept[r.path], r.last = r.last, nil
}

func (r *fileReader) closeLast() error {
	if r.last == nil {
		return nil
	}
	defer func() { r.last = nil }()
	return r.last.Close()
}

func (r *fileReader) close() error {
	err := r.closeLast()
	for _, f := range r.kept {
		err = errors.Join(err, f.Close())
	}
	r.kept = nil
	return err
}

// pathReader is an io.ReaderAt for one file of a fileReader.
type pathReader struct {
	files *fileReader
	path  string
}

func (p *pathReader) ReadAt(b []byte, off int64) (int, error) {
	f, err := p.files.open(p.path)
	if err != nil {
		return 0, err
	}
	if p.files.diskReads == nil {
		return f.ReadAt(b, off)
	}
	var n int // withoutPath would later drop the mark of damage together with the path
	err = readfault.Classify(func() (err error) { n, err = f.ReadAt(b, off); return withoutPath(err) }, p.files.diskReads)
	return n, err
}

func (f *segmentFile) check() error {
	size := f.size
	if size < segmentHeaderBytes {
		return f.damage("the file has %d bytes, too few for a segment header", size)
	}
	var head [segmentHeaderBytes]byte
	if err := readFull(f.file, f.path, head[:], 0); err != nil {
		return err
	}
	h, err := parseSegmentHeader(head[:])
	if version, ok := errors.AsType[*VersionError](err); ok {
		version.File = f.path
		return version
	}
	switch {
	case err != nil:
		return f.damage("%v", err)
	case h.base != f.base:
		return f.damage("the header belongs to the segment at position %d", h.base)
	case f.base%uint64(h.segmentBytes) != 0 || f.base > maxBase:
		return f.damage("no segment of %d bytes begins at that position", h.segmentBytes)
	}
	f.segmentBytes, f.version = h.segmentBytes, h.version
	if size != h.segmentBytes {
		return f.damage("the file has %d bytes, a segment has %d", size, h.segmentBytes)
	}
	return nil
}

func (f *segmentFile) damage(format string, args ...any) error {
	return &DamageError{File: f.path, Position: f.base, What: fmt.Sprintf(format, args...)}
}

// scan returns a segmentScan for the file.
func (f *segmentFile) scan(size int64, buf []byte) segmentScan {
	return segmentScan{file: f.file, path: f.path, base: f.base, size: size, buf: buf}
}

// firstProblem returns why the sorted files are not a contiguous sequence of valid segments, or nil. A *VersionError
// takes precedence, because this release cannot judge the other problems of a newer format.
func firstProblem(files []segmentFile, segmentBytes int64) error {
	var first error
	for i, f := range files {
		problem := f.problem
		if problem == nil && i > 0 {
			problem = follows(files[i-1].base, &f, segmentBytes)
		}
		if _, newer := errors.AsType[*VersionError](problem); newer {
			return problem
		}
		first = cmp.Or(first, problem)
	}
	return first
}

// follows checks that f is the segment directly after the one at base.
func follows(base uint64, f *segmentFile, segmentBytes int64) error {
	expected := base + uint64(segmentBytes)
	switch {
	case f.segmentBytes != segmentBytes:
		return f.damage("its header gives a segment size of %d bytes, but earlier segments have %d",
			f.segmentBytes, segmentBytes)
	case f.base != expected:
		return missing(filepath.Dir(f.path), expected, fmt.Sprintf("although a later one exists, %s", segmentName(f.base)))
	}
	return nil
}

func missing(dir string, base uint64, detail string) *DamageError {
	return &DamageError{File: filepath.Join(dir, segmentName(base)), Position: base, What: "the segment is missing, " + detail}
}
