package snapshot

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
)

// syncBytes is the number of bytes written between flushes. A single flush of a large snapshot would delay the flushes
// of the log. With a million leases (72 MB) and sends at full speed, the p99 latency of sends is 25 ms with one flush
// and 15 ms with this interval.
const syncBytes = 4 << 20

// Writer writes one snapshot. Call Row for each row, then Finish, then Publish. Call Abort after an error, or to
// discard the snapshot instead of publishing it.
type Writer struct {
	s    *Store
	path string
	tmp  string
	file mmaplog.File
	off  int64

	synced int64 // value of off at the last sync

	finished  []byte // blocks that are not in the file yet
	block     []byte // the block being filled, including its header
	kind      codec.RowKind
	blockRows uint32
	rows      uint64
	blocks    uint64
}

// Create starts writing the snapshot that h describes, under a temporary name. The caller may add only rows that
// h.Version defines. Create panics if the version is unknown.
func (s *Store) Create(h Head) (*Writer, error) {
	if h.Version == 0 || h.Version > formatVersion {
		panic(fmt.Sprintf("snapshot: there is no format version %d", h.Version))
	}
	w := &Writer{s: s, path: s.Path(h.Position)}
	w.tmp = w.path + tmpSuffix
	f, err := s.fs.OpenFile(w.tmp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, fmt.Errorf("snapshot: %w", err)
	}
	w.file = f
	w.block = make([]byte, blockHead)
	var head [headBytes]byte
	h.put(head[:])
	if err := w.write(head[:]); err != nil {
		w.Abort()
		return nil, err
	}
	return w, nil
}

// Row adds a row. It panics if kind is 0 or the row is longer than codec.MaxRowBytes.
func (w *Writer) Row(kind codec.RowKind, row []byte) error {
	if kind == 0 || len(row) > codec.MaxRowBytes {
		panic(fmt.Sprintf("snapshot: invalid row of kind %d and %d bytes", kind, len(row)))
	}
	if w.blockRows > 0 && (kind != w.kind || len(w.block) >= blockBytes) {
		if err := w.writeBlock(); err != nil {
			return err
		}
	}
	w.kind = kind
	w.block = binary.LittleEndian.AppendUint16(w.block, uint16(len(row)))
	w.block = append(w.block, row...)
	w.blockRows++
	w.rows++
	return nil
}

// writeBlock finishes the current block and starts a new one. After the last block, the file has them all.
func (w *Writer) writeBlock() error {
	b := w.block
	binary.LittleEndian.PutUint32(b[0:], uint32(len(b)-blockHead))
	binary.LittleEndian.PutUint32(b[4:], 0)
	binary.LittleEndian.PutUint32(b[8:], w.blockRows)
	binary.LittleEndian.PutUint16(b[12:], uint16(w.kind))
	binary.LittleEndian.PutUint16(b[14:], 0)
	binary.LittleEndian.PutUint32(b[4:], codec.Checksum(0, b))
	w.block, w.blockRows = w.block[:blockHead], 0
	w.blocks++
	// Kinds of rows can alternate, which makes blocks too small for a system call each.
	if w.finished = append(w.finished, b...); len(w.finished) < blockBytes && w.kind != 0 {
		return nil
	}
	b, w.finished = w.finished, w.finished[:0]
	return w.write(b)
}

func (w *Writer) write(b []byte) error {
	n, err := w.file.WriteAt(b, w.off)
	if err == nil && n < len(b) {
		err = io.ErrShortWrite
	}
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	w.off += int64(n)
	if w.off-w.synced >= syncBytes {
		if err := w.file.Datasync(); err != nil {
			return fmt.Errorf("snapshot: %w", err)
		}
		w.synced = w.off
	}
	return nil
}

// Finish writes the last block, flushes the file and closes it. The file keeps its temporary name until Publish.
func (w *Writer) Finish() error {
	if w.blockRows > 0 {
		if err := w.writeBlock(); err != nil {
			return err
		}
	}
	var end [endRowBytes]byte
	binary.LittleEndian.PutUint64(end[0:], w.rows)
	binary.LittleEndian.PutUint64(end[8:], w.blocks)
	w.kind, w.blockRows = 0, 1
	w.block = binary.LittleEndian.AppendUint16(w.block, endRowBytes)
	w.block = append(w.block, end[:]...)
	if err := w.writeBlock(); err != nil {
		return err
	}
	if err := w.file.Sync(); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	err := w.file.Close()
	w.file = nil
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	return nil
}

// Publish durably renames the finished file to its final name.
func (w *Writer) Publish() error {
	err := w.s.fs.Rename(w.tmp, w.path)
	if err == nil {
		err = w.s.fs.SyncDir(w.s.dir)
	}
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	return nil
}

// Abort closes and removes the temporary file. After an error the file may remain, and the next Store.Open removes it.
func (w *Writer) Abort() error {
	var err error
	if w.file != nil {
		err = w.file.Close()
		w.file = nil
	}
	return errors.Join(err, w.s.fs.Remove(w.tmp))
}

// Bytes returns the number of bytes written to the file so far.
func (w *Writer) Bytes() int64 { return w.off }

// Rows returns the number of rows added so far.
func (w *Writer) Rows() uint64 { return w.rows }
