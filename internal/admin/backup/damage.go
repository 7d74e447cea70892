package backup

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/mmaplog"
)

// The checksums in the manifest show that a file is what the broker has sent. This file checks whether the broker has
// sent valid data. A restored broker loads the newest snapshot, compares it with the record before it, and replays the
// log from there. It also reads the key and the header of every segment. Damage anywhere else costs only the affected
// records.

// Damage is a part of a backup's log that has no valid record.
type Damage struct {
	File   string `json:"file"`
	Offset int64  `json:"offset"` // in File
	Bytes  int64  `json:"bytes"`
}

// errDamaged is wrapped by the error for damage that would prevent a restore.
var errDamaged = errors.New("the broker's data is damaged, and this backup could not be restored")

// checker verifies the contents of the files of one backup. It must see the snapshots before the segments.
type checker struct {
	newest  snapshot.Head // zero if there is no snapshot
	skipped bool          // a file had a newer format
	buffer  *bufio.Reader
}

// check reads a file from r and sets f.Intact. It returns the damaged places of a segment, or an error for any other
// damage. It does not judge a file of a newer format.
func (c *checker) check(r io.Reader, f *File) (found []Damage, err error) {
	switch {
	case segmentName.MatchString(f.Name):
		found, err = c.scanSegment(r, f, func(int64, []byte) {})
	case snapshotName.MatchString(f.Name):
		err = c.noteSnapshot(r, f, true)
		if d, damaged := errors.AsType[*snapshot.DamagedError](err); damaged {
			err = fmt.Errorf("%w: %s is not valid at byte %d: %s", errDamaged, f.Name, d.Offset, d.What)
		}
	default:
		var key [keyBytes]byte
		if _, err = io.ReadFull(r, key[:]); err == nil && !hasChecksum(key[:keyBytes-4], key[keyBytes-4:]) {
			err = fmt.Errorf("%w: %s fails its checksum", errDamaged, f.Name)
		}
	}
	f.Intact = err == nil && len(found) == 0
	if _, newer := errors.AsType[*snapshot.VersionError](err); newer || err == errNewerSegment {
		c.skipped = true
		return nil, nil
	}
	return found, err
}

func hasChecksum(data, sum []byte) bool {
	return codec.Checksum(0, data) == binary.LittleEndian.Uint32(sum)
}

// checkFile is check for a stored file.
func (c *checker) checkFile(path string, f *File) ([]Damage, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return c.check(file, f)
}

// refuseFatal returns an error if a restored broker would have to read one of the damaged places to start.
func (c *checker) refuseFatal(found []Damage) error {
	for _, d := range found {
		if positionOf(d.File)+uint64(d.Offset+d.Bytes) > c.newest.LastPosition {
			return fmt.Errorf("%w: %s has no valid record at byte %d, and no snapshot replaces that record", errDamaged, d.File, d.Offset)
		}
	}
	return nil
}

// positionOf returns the position in the name of a segment or a snapshot.
func positionOf(name string) uint64 {
	position, _ := strconv.ParseUint(path.Base(name)[:20], 10, 64)
	return position
}

// noteSnapshot reads the head of a snapshot, and verifies its rows if whole is set.
func (c *checker) noteSnapshot(r io.Reader, f *File, whole bool) error {
	store, position := snapshot.NewStore(streamFS{file: &streamFile{r: r, size: f.Bytes}}, "snapshots"), positionOf(f.Name)
	var head snapshot.Head
	var err error
	if whole {
		head, err = store.Read(position, func(codec.RowKind, []byte) error { return nil })
	} else {
		head, err = store.Head(position)
	}
	if err == nil && head.Position > c.newest.Position {
		c.newest = head
	}
	return err
}

// noteStoredSnapshot reads the head of a snapshot that an earlier backup has verified.
func (c *checker) noteStoredSnapshot(path string, f *File) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	return c.noteSnapshot(file, f, false)
}

var errNewerSegment = errors.New("the segment has a newer format")

// scanSegment calls valid for each valid record of a segment, and returns the places between them. After damage, it looks
// for the next header that contains its own position.
func (c *checker) scanSegment(r io.Reader, f *File, valid func(offset int64, raw []byte)) (found []Damage, err error) {
	if size := int(min(f.Bytes, mmaplog.MaxRecordBytes)); c.buffer == nil || c.buffer.Size() < size {
		c.buffer = bufio.NewReaderSize(nil, size)
	}
	in, base := c.buffer, positionOf(f.Name)
	in.Reset(r)
	if err := readSegmentHeader(in, f.Name); err != nil {
		return nil, err
	}
	for at := int64(mmaplog.FirstPosition); at < f.Bytes; {
		h, raw, err := peekRecord(in, base+uint64(at), f.Bytes-at)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.Name, err)
		}
		step := int64(codec.Align)
		switch last := len(found) - 1; {
		case raw != nil && h.Position == c.newest.LastPosition && h.CRC != c.newest.LastCRC:
			return nil, fmt.Errorf("%w: the record at byte %d of %s does not match the newest snapshot", errDamaged, at, f.Name)
		case raw != nil:
			if valid(at, raw); h.Type == codec.TypeSegmentEnd {
				return found, nil
			}
			step = int64(codec.Padded(len(raw)))
		case last >= 0 && found[last].Offset+found[last].Bytes == at:
			found[last].Bytes += step
		default:
			found = append(found, Damage{f.Name, at, step})
		}
		_, _ = in.Discard(int(step)) // the next peek reports a failed read
		at += step
	}
	return found, nil
}

// readSegmentHeader verifies the header of a segment, whose layout docs/reference/file-formats.md describes.
func readSegmentHeader(in io.Reader, name string) error {
	var head [mmaplog.FirstPosition]byte
	if _, err := io.ReadFull(in, head[:]); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	sum := slices.Clone(head[12:16])
	if clear(head[12:16]); !hasChecksum(head[:], sum) || binary.LittleEndian.Uint64(head[24:]) != positionOf(name) {
		return fmt.Errorf("%w: the header of %s is not valid", errDamaged, name)
	}
	if binary.LittleEndian.Uint32(head[8:]) > codec.NewestFormat {
		return errNewerSegment
	}
	return nil
}

// peekRecord returns the next record without consuming it. raw is nil unless the next left bytes begin with a valid
// record of that position.
func peekRecord(in *bufio.Reader, position uint64, left int64) (h codec.Header, raw []byte, err error) {
	if left < codec.HeaderBytes {
		return h, nil, nil
	}
	if raw, err = in.Peek(codec.HeaderBytes); err != nil {
		return h, nil, err
	}
	if h = codec.ParseHeader(raw); h.Position != position || int64(h.Length) > min(left, mmaplog.MaxRecordBytes) {
		return h, nil, nil
	}
	if raw, err = in.Peek(int(h.Length)); err != nil {
		return h, nil, err
	}
	if _, _, _, err := codec.ReadRecord(raw); err != nil {
		return h, nil, nil
	}
	return h, raw, nil
}

// fillFromEarlier writes the valid records that an earlier copy of a segment has at the damaged places into the new copy.
func fillFromEarlier(to io.WriterAt, found []Damage, path string, earlier *File) (err error) {
	from, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer from.Close()
	// An earlier copy that ends too soon or is damaged itself still gives the records that it has.
	_, _ = new(checker).scanSegment(from, earlier, func(at int64, raw []byte) {
		if slices.ContainsFunc(found, func(d Damage) bool { return d.Offset <= at && at+int64(len(raw)) <= d.Offset+d.Bytes }) {
			_, failed := to.WriteAt(raw, at)
			err = cmp.Or(err, failed)
		}
	})
	return err
}

// streamFS lets a snapshot.Store read one snapshot from a stream.
type streamFS struct {
	mmaplog.FS
	file *streamFile
}

func (s streamFS) OpenFile(string, int, fs.FileMode) (mmaplog.File, error) { return s.file, nil }

// streamFile is a file whose reads neither go back before the previous one nor skip bytes.
type streamFile struct {
	mmaplog.File
	r      io.Reader
	size   int64
	offset int64 // of window
	window []byte
}

func (f *streamFile) Size() (int64, error) { return f.size, nil }
func (f *streamFile) Close() error         { return nil }

func (f *streamFile) ReadAt(b []byte, offset int64) (int, error) {
	n := copy(b, f.window[offset-f.offset:])
	more, err := io.ReadFull(f.r, b[n:])
	f.offset, f.window = offset, append(f.window[:0], b[:n+more]...)
	return n + more, err
}
