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

// Head reads and checks the header of the snapshot at position.
func (s *Store) Head(position uint64) (Head, error) {
	r, err := s.open(position)
	if err != nil {
		return Head{}, err
	}
	defer r.file.Close()
	return r.head, nil
}

// Size returns the file size of the snapshot at position, or 0 if its header cannot be read or is invalid.
func (s *Store) Size(position uint64) int64 {
	r, err := s.open(position)
	if err != nil {
		return 0
	}
	defer r.file.Close()
	return r.size
}

// Read reads the snapshot at position and calls row for each of its rows, in order. The bytes are valid only during the
// call. Each block is verified just before its rows are passed on, so after an error the caller must discard the rows
// that it has received.
//
// Read returns a *DamagedError if the file is corrupt, a *VersionError if its format is unknown, and a *RowError if row
// returned an error. Any other error is an I/O error.
func (s *Store) Read(position uint64, row func(kind codec.RowKind, row []byte) error) (Head, error) {
	r, err := s.open(position)
	if err != nil {
		return Head{}, err
	}
	defer r.file.Close()
	return r.head, r.readBlocks(row)
}

// Verify checks the structure and the checksums of the snapshot at position, without decoding its rows.
func (s *Store) Verify(position uint64) error {
	_, err := s.Read(position, func(codec.RowKind, []byte) error { return nil })
	return err
}

// reader reads one snapshot file sequentially.
type reader struct {
	file mmaplog.File
	path string
	size int64
	off  int64
	head Head
	buf  []byte
}

func (s *Store) open(position uint64) (*reader, error) {
	path := s.Path(position)
	f, err := s.fs.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("snapshot: %w", err)
	}
	r := &reader{file: f, path: path}
	if err := r.readHead(position); err != nil {
		f.Close()
		return nil, err
	}
	return r, nil
}

func (r *reader) damaged(what string) error {
	return &DamagedError{Path: r.path, Offset: r.off, What: what}
}

func (r *reader) readHead(position uint64) (err error) {
	if r.size, err = r.file.Size(); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	b, err := r.next(headBytes)
	if err != nil {
		return err
	}
	if err := r.head.parse(b); err != nil {
		if newer, ok := errors.AsType[*VersionError](err); ok {
			newer.Path = r.path
			return newer
		}
		r.off = 0
		return r.damaged(err.Error())
	}
	if r.head.Position != position {
		return r.damaged(fmt.Sprintf("the header names position %d, which differs from the file name", r.head.Position))
	}
	return nil
}

// next reads the next n bytes, which are valid until the following call.
func (r *reader) next(n int) ([]byte, error) {
	if int64(n) > r.size-r.off {
		return nil, r.damaged(fmt.Sprintf("the file is truncated to %d bytes", r.size))
	}
	if cap(r.buf) < n {
		r.buf = make([]byte, n, max(n, int(min(r.size, blockBytes+blockHead))))
	}
	b := r.buf[:n]
	if k, err := r.file.ReadAt(b, r.off); k < n {
		if err == nil || err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return nil, fmt.Errorf("snapshot: read %s at %d: %w", r.path, r.off, err)
	}
	r.off += int64(n)
	return b, nil
}

// readBlocks verifies each block and passes its rows to row. It then checks the totals in the last block.
func (r *reader) readBlocks(row func(codec.RowKind, []byte) error) error {
	var rows, blocks uint64
	for {
		at := r.off
		head, err := r.next(blockHead)
		if err != nil {
			return err
		}
		length, n, kind := binary.LittleEndian.Uint32(head), binary.LittleEndian.Uint32(head[8:]), binary.LittleEndian.Uint16(head[12:])
		if length > maxBlock || kind > 255 {
			r.off = at
			return r.damaged(fmt.Sprintf("invalid block header: length %d, kind %d", length, kind))
		}
		r.off = at
		b, err := r.next(blockHead + int(length))
		if err != nil {
			return err
		}
		stored := binary.LittleEndian.Uint32(b[4:])
		clear(b[4:8])
		if sum := codec.Checksum(0, b); sum != stored {
			r.off = at
			return r.damaged(fmt.Sprintf("a block has the checksum %08x, but its header says %08x", sum, stored))
		}
		if kind == 0 {
			return r.checkLastBlock(b[blockHead:], n, rows, blocks)
		}
		if err := r.readRows(at, codec.RowKind(kind), b[blockHead:], n, row); err != nil {
			return err
		}
		rows, blocks = rows+uint64(n), blocks+1
	}
}

func (r *reader) readRows(at int64, kind codec.RowKind, b []byte, n uint32, row func(codec.RowKind, []byte) error) error {
	for range n {
		if len(b) < 2 || len(b)-2 < int(binary.LittleEndian.Uint16(b)) {
			r.off = at
			return r.damaged("a block has fewer rows than its header says")
		}
		size := int(binary.LittleEndian.Uint16(b))
		if err := row(kind, b[2:2+size]); err != nil {
			return &RowError{Path: r.path, Offset: at, Err: err}
		}
		b = b[2+size:]
	}
	if len(b) != 0 {
		r.off = at
		return r.damaged("a block has more rows than its header says")
	}
	return nil
}

func (r *reader) checkLastBlock(b []byte, n uint32, rows, blocks uint64) error {
	switch {
	case n != 1 || len(b) != 2+endRowBytes || binary.LittleEndian.Uint16(b) != endRowBytes:
		return r.damaged("the last block is malformed")
	case binary.LittleEndian.Uint64(b[2:]) != rows || binary.LittleEndian.Uint64(b[10:]) != blocks:
		return r.damaged(fmt.Sprintf("found %d rows in %d blocks, but the last block says %d in %d", rows, blocks,
			binary.LittleEndian.Uint64(b[2:]), binary.LittleEndian.Uint64(b[10:])))
	case r.off != r.size:
		return r.damaged("data follows the last block")
	}
	return nil
}
