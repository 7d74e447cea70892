// Package snapshot stores the broker's state as of one log position in a file, so that a restart replays only the
// records after that position and retention can delete old log segments. The package handles files, blocks and
// checksums. Package codec (rows.go) defines the rows, and the parts of the state write and load them.
//
// A snapshot file is immutable. It is written under a temporary name, flushed and renamed, and then the directory is
// flushed, so a crash never leaves a partial snapshot under its final name. The caller publishes a snapshot only when
// the log is durable up to its position. Recovery skips a damaged snapshot and uses the previous one.
//
// The package has no locks. Only one goroutine at a time may use a Store or a Writer.
//
// # File
//
//	<dir>/<position, 20 digits>.snap            a snapshot
//	<dir>/<position>.snap.tmp                   a snapshot being written; the next start removes it
//	<dir>/<position>.snap.aside-<n>             a snapshot that is damaged or of another log; never read or deleted
//
// All integers are little endian, and every CRC is CRC-32C. The file begins with a header of 64 bytes:
//
//	 0  8 bytes  "leasemqS"
//	 8  u32      format version
//	12  u32      CRC of these 64 bytes, with this field set to zero
//	16  u64      position: the snapshot includes all records below it
//	24  u64      position of the last included record
//	32  u32      CRC of that record
//	36  u32      epoch of that record
//	40  u64      lease clock of that record, in ms
//	48  u64      delay clock of that record, in ms
//	56  8 bytes  zero
//
// Blocks follow:
//
//	 0  u32  total length of the rows
//	 4  u32  CRC of the block, with this field set to zero
//	 8  u32  number of rows
//	12  u16  kind of all rows in the block; 0 marks the last block
//	14  u16  zero
//	16       rows, each a u16 length followed by that many bytes
//
// The last block has kind 0 and one row of 16 bytes: the number of rows and the number of blocks before it, each a u64.
// Nothing follows it.
package snapshot

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

const (
	magic         = "leasemqS"
	formatVersion = codec.NewestFormat // each adds kinds of rows, and older ones are read too; there is no version 8
	headBytes     = 64
	blockHead     = codec.RowBlockBytes
	endRowBytes   = 16

	// blockBytes is the length at which a writer ends a block. A reader rejects a block longer than maxBlock.
	blockBytes = 256 << 10
	maxBlock   = 1 << 20
)

// Formats returns the oldest format version of snapshots that is read, and the newest that is written. A snapshot has
// the version of its log, so a cluster writes an older one until its members have agreed on the newest.
func Formats() (reads, writes int) { return 1, formatVersion }

// MostBytes returns an upper bound on the size of a snapshot file whose rows take the given number of bytes.
func MostBytes(rows int64) int64 {
	const kinds = 64 // allows one partly filled block for each row kind that is not interleaved with others
	return headBytes + rows + (rows/blockBytes+kinds)*blockHead + endRowBytes
}

// Head is the header of a snapshot. It identifies the log position whose state the snapshot holds.
type Head struct {
	Version      uint32 // format version, which must define every kind of row in the snapshot
	Position     uint64 // the snapshot includes all records below this position
	LastPosition uint64 // position of the last included record
	LastCRC      uint32 // checksum of that record; the snapshot belongs only to a log that contains it
	Epoch        uint32 // epoch of that record; LeaseMs and WallMs are its clocks
	LeaseMs      int64
	WallMs       int64
}

func (h *Head) put(b []byte) {
	clear(b[:headBytes])
	copy(b, magic)
	binary.LittleEndian.PutUint32(b[8:], h.Version)
	binary.LittleEndian.PutUint64(b[16:], h.Position)
	binary.LittleEndian.PutUint64(b[24:], h.LastPosition)
	binary.LittleEndian.PutUint32(b[32:], h.LastCRC)
	binary.LittleEndian.PutUint32(b[36:], h.Epoch)
	binary.LittleEndian.PutUint64(b[40:], uint64(h.LeaseMs))
	binary.LittleEndian.PutUint64(b[48:], uint64(h.WallMs))
	binary.LittleEndian.PutUint32(b[12:], codec.Checksum(0, b[:headBytes]))
}

func (h *Head) parse(b []byte) error {
	if string(b[:len(magic)]) != magic {
		return errors.New("the file does not begin with the magic bytes of a snapshot")
	}
	var own [headBytes]byte
	copy(own[:], b)
	clear(own[12:16])
	if codec.Checksum(0, own[:]) != binary.LittleEndian.Uint32(b[12:]) {
		return errors.New("the header checksum is wrong")
	}
	version := binary.LittleEndian.Uint32(b[8:])
	if version == 0 || version > formatVersion {
		return &VersionError{Found: version, Known: formatVersion}
	}
	*h = Head{
		Version:  version,
		Position: binary.LittleEndian.Uint64(b[16:]), LastPosition: binary.LittleEndian.Uint64(b[24:]),
		LastCRC: binary.LittleEndian.Uint32(b[32:]), Epoch: binary.LittleEndian.Uint32(b[36:]),
		LeaseMs: int64(binary.LittleEndian.Uint64(b[40:])), WallMs: int64(binary.LittleEndian.Uint64(b[48:])),
	}
	return nil
}

// DamagedError reports that a snapshot file is corrupt or incomplete. An older snapshot may still be usable.
type DamagedError struct {
	Path   string
	Offset int64
	What   string
}

func (e *DamagedError) Error() string {
	return fmt.Sprintf("snapshot: %s is damaged at byte %d: %s", e.Path, e.Offset, e.What)
}

// RowError reports that the callback of Store.Read rejected a row whose checksum was correct.
type RowError struct {
	Path   string
	Offset int64 // file offset of the block that contains the row
	Err    error
}

func (e *RowError) Error() string {
	return fmt.Sprintf("snapshot: %s, block at byte %d: %v", e.Path, e.Offset, e.Err)
}

func (e *RowError) Unwrap() error { return e.Err }

// VersionError reports that a snapshot has a format version that this program cannot read.
type VersionError struct {
	Path         string
	Found, Known uint32
}

func (e *VersionError) Error() string {
	return fmt.Sprintf("snapshot: %s has format version %d, but this leasemq knows versions up to %d: "+
		"a newer release wrote it."+
		" Start the broker with that version or a later one.", e.Path, e.Found, e.Known)
}
