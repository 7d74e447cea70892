package inspect

import (
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

// asideMark separates the original name of a file that was moved aside from its number.
const asideMark = ".aside-"

// asideSegment is a segment file, or a copy of one, that recovery or a repair moved out of the log.
type asideSegment struct {
	name string
	path string
	base uint64 // log position of the file's first byte
}

// asideSegments returns the segment files that were moved aside, sorted by position.
func asideSegments(dir string) ([]asideSegment, error) {
	dir = filepath.Join(dir, logDirName)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var list []asideSegment
	for _, e := range entries {
		if base, ok := parseAside(e.Name()); ok {
			list = append(list, asideSegment{e.Name(), filepath.Join(dir, e.Name()), base})
		}
	}
	slices.SortFunc(list, func(a, b asideSegment) int { return strings.Compare(a.name, b.name) })
	return list, nil
}

// parseAside parses a file name of the form <20 digits>.log.aside-<n>.
func parseAside(name string) (base uint64, ok bool) {
	segment, number, ok := strings.Cut(name, asideMark)
	if !ok {
		return 0, false
	}
	if _, err := strconv.ParseUint(number, 10, 32); err != nil {
		return 0, false
	}
	digits, ok := strings.CutSuffix(segment, ".log")
	if !ok || len(digits) != 20 {
		return 0, false
	}
	base, err := strconv.ParseUint(digits, 10, 64)
	return base, err == nil
}

const (
	searchBuffer = 1 << 20
	ownPosition  = 16 // offset of the position field in a record header
)

// search calls fn for every record in the file that has the right position and a correct checksum. It tries every
// multiple of 8, because the file may be incomplete or lack a segment header.
func (a *asideSegment) search(fn func(mmaplog.Record) error) error {
	f, err := os.Open(a.path)
	if err != nil {
		return err
	}
	defer f.Close()
	buf := make([]byte, searchBuffer+codec.HeaderBytes)
	for off := int64(0); ; off += searchBuffer {
		n, err := f.ReadAt(buf, off)
		if err != nil && err != io.EOF {
			return err
		}
		window := buf[:n]
		if err := a.searchWindow(f, off, window, fn); err != nil {
			return err
		}
		if n < len(buf) {
			return nil
		}
	}
}

// searchWindow tries each possible record start in the first searchBuffer bytes of window, which was read at file
// offset off. It would also find a record embedded in a payload, but only if the producer had predicted its position.
func (a *asideSegment) searchWindow(f io.ReaderAt, off int64, window []byte, fn func(mmaplog.Record) error) error {
	for i := 0; i < searchBuffer && i+codec.HeaderBytes <= len(window); i += codec.Align {
		at := a.base + uint64(off) + uint64(i)
		if binary.LittleEndian.Uint64(window[i+ownPosition:]) != at || at == 0 {
			continue
		}
		length := binary.LittleEndian.Uint32(window[i:])
		if length < codec.HeaderBytes || length > mmaplog.MaxRecordBytes {
			continue
		}
		raw := make([]byte, length)
		if n, err := f.ReadAt(raw, off+int64(i)); n < len(raw) {
			if err == io.EOF {
				continue
			}
			return err
		}
		h, assigned, payload, err := codec.ReadRecord(raw)
		if err != nil {
			continue
		}
		if err := fn(mmaplog.Record{Header: h, Assigned: assigned, Payload: payload, Raw: raw}); err != nil {
			return err
		}
	}
	return nil
}
