package consumequeue

import (
	"encoding/binary"

	"github.com/leasemq/leasemq/internal/storage/indexsum"
)

// These constants are part of the file format (docs/reference/file-formats.md) and must not change.
const (
	EntryBytes = 32
	// FileBytes is the size of the entries in a file. Their checksums follow them.
	FileBytes = 1 << 20
	// FileEntries is the number of entries in a file.
	FileEntries = FileBytes / EntryBytes
)

// A block is the unit of caching in memory. Its size is not part of the file format.
const (
	BlockEntries = 128
	BlockBytes   = BlockEntries * EntryBytes

	// storeBytes is the most that one system call writes to a file or reads from it.
	storeBytes = 64 << 10
)

const (
	_ = uint(0 - (FileBytes + FileEntries*indexsum.Bytes - indexsum.FileBytes))
	_ = uint(0 - FileBytes%storeBytes)
	_ = uint(0 - storeBytes%BlockBytes)
	_ = uint(0 - BlockEntries&(BlockEntries-1))
)

// Entry locates a message in the log. It also holds what the broker needs to select the message without reading it.
type Entry struct {
	Position  uint64 // log position of the record; 0 means none, because the first record is at 64
	Size      uint32 // size of the record in bytes
	Flags     uint32 // defined by the broker
	TagHash   uint64
	OrderHash uint64
}

// Written reports whether e is a real entry. An entry reads as zeros if it was never written, was lost, or does not
// match its checksum.
func (e *Entry) Written() bool { return e.Position != 0 || e.Size != 0 }

// encodeEntries encodes entries into dst, which must have EntryBytes bytes for each.
func encodeEntries(dst []byte, entries []Entry) {
	for i := range entries {
		e := &entries[i]
		b := dst[i*EntryBytes:][:EntryBytes]
		binary.LittleEndian.PutUint64(b[0:], e.Position)
		binary.LittleEndian.PutUint32(b[8:], e.Size)
		binary.LittleEndian.PutUint32(b[12:], e.Flags)
		binary.LittleEndian.PutUint64(b[16:], e.TagHash)
		binary.LittleEndian.PutUint64(b[24:], e.OrderHash)
	}
}

// decodeEntries fills dst with entries decoded from src.
func decodeEntries(dst []Entry, src []byte) {
	for i := range dst {
		b := src[i*EntryBytes:][:EntryBytes]
		dst[i] = Entry{
			Position:  binary.LittleEndian.Uint64(b[0:]),
			Size:      binary.LittleEndian.Uint32(b[8:]),
			Flags:     binary.LittleEndian.Uint32(b[12:]),
			TagHash:   binary.LittleEndian.Uint64(b[16:]),
			OrderHash: binary.LittleEndian.Uint64(b[24:]),
		}
	}
}
