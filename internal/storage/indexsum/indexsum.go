// Package indexsum defines the checksums in the files of the queue index (docs/reference/file-formats.md).
//
// The checksums follow the entries of a file, because release 0.4 knows only the entries. That release truncates a file
// after them when it starts, so it never leaves outdated checksums behind.
package indexsum

import (
	"encoding/binary"
	"hash/crc32"
)

const (
	// Bytes is the size of one checksum.
	Bytes = 4
	// None is stored for an entry that has no checksum, because release 0.4 wrote it or the disk was full.
	None = 0

	entryBytes  = 32
	fileEntries = 1 << 15

	// FileBytes is the size of an index file with its checksums.
	FileBytes = fileEntries * (entryBytes + Bytes)
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// At returns the position in its file of the checksum for a queue offset.
func At(offset uint64) int64 { return fileEntries*entryBytes + int64(offset%fileEntries)*Bytes }

// Queue computes the checksums of one queue. They depend on the queue and the offset, so that an entry fails its check
// in any other place.
type Queue uint32

// For returns the Queue for a topic id and a queue number.
func For(topic uint32, queue uint16) Queue {
	name := binary.LittleEndian.AppendUint16(binary.LittleEndian.AppendUint32(nil, topic), queue)
	return Queue(crc32.Checksum(name, castagnoli))
}

// Sum returns the checksum of the encoded entry for an offset. It is never None.
func (q Queue) Sum(offset uint64, entry []byte) uint32 {
	return max(crc32.Checksum(entry, castagnoli)^uint32(q)^uint32(offset), 1)
}
