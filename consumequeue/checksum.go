package consumequeue

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"slices"

	"github.com/leasemq/leasemq/internal/storage/indexsum"
)

// appendSums appends to dst the checksums of the encoded entries of q that start at offset.
func (q *Queue) appendSums(dst []byte, offset uint64, encoded []byte) []byte {
	for ; len(encoded) > 0; encoded, offset = encoded[EntryBytes:], offset+1 {
		dst = binary.LittleEndian.AppendUint32(dst, q.sums.Sum(offset, encoded[:EntryBytes]))
	}
	return dst
}

// clearDamaged zeroes those of the encoded entries of q, starting at offset, that do not match their checksums in sums.
// No entry matches indexsum.None.
func (q *Queue) clearDamaged(offset uint64, encoded, sums []byte) {
	for ; len(encoded) > 0; encoded, sums, offset = encoded[EntryBytes:], sums[indexsum.Bytes:], offset+1 {
		if entry := encoded[:EntryBytes]; binary.LittleEndian.Uint32(sums) != q.sums.Sum(offset, entry) {
			clear(entry)
		}
	}
}

// digest stands in for the checksums of the entries [from, to) of one block, if a full disk has no room for
// them. Consumers need those entries to free space, and the checksums of a whole index may not fit into memory.
type digest struct {
	from, to uint64
	crc      uint32 // of the checksums
}

// digestKey names a block by Queue.id and its first offset.
type digestKey struct{ queue, first uint64 }

// keepDigests remembers the checksums of the entries of q that start at offset. The caller must hold replacing.
func (f *files) keepDigests(q *Queue, offset uint64, sums []byte) {
	for len(sums) > 0 {
		block, n := digestKey{q.id, blockStart(offset)}, min(uint64(len(sums)/indexsum.Bytes), BlockEntries-offset%BlockEntries)
		if d := (digest{offset, offset + n, crc32.ChecksumIEEE(sums[:n*indexsum.Bytes])}); !slices.Contains(f.digests[block], d) {
			f.digests[block] = append(f.digests[block], d)
		}
		offset, sums = offset+n, sums[n*indexsum.Bytes:]
	}
}

// replaceWithoutSums stores p with a digest, and reports whether the file now has its entries. Overwriting entries needs
// no space, unless the file system copies on write. Entries that are already correct must do then.
func (f *files) replaceWithoutSums(q *Queue, p piece) bool {
	key, encoded := keyOf(q, p.from), make([]byte, len(p.entries)*EntryBytes)
	encodeEntries(encoded, p.entries)
	f.storeMu.Lock()
	f.replacing.Lock()
	f.keepDigests(q, p.from, q.appendSums(nil, p.from, encoded))
	if o, err := f.openLocked(q, key); err == nil {
		_, _ = o.WriteAt(encoded, int64(p.from%FileEntries)*EntryBytes) // the read below shows the result
	}
	f.replacing.Unlock()
	f.storeMu.Unlock()
	have := make([]Entry, len(p.entries))
	if _, err := f.readFile(q, p.from, have); err != nil || !slices.Equal(have, p.entries) {
		return false
	}
	f.markUnsynced(q, key)
	return true
}

// readSums fills sums with the checksums of entries of one block, starting at offset. Where the entries in the file match
// a digest, their computed checksums replace the stored ones.
func (f *files) readSums(file *os.File, q *Queue, offset uint64, sums []byte) error {
	if err := f.readOrZero(file, sums, indexsum.At(offset)); err != nil {
		return err
	}
	for _, d := range f.digests[digestKey{q.id, blockStart(offset)}] {
		from := max(d.from, offset)
		if from >= min(d.to, offset+uint64(len(sums)/indexsum.Bytes)) {
			continue
		}
		encoded := make([]byte, (d.to-d.from)*EntryBytes)
		if err := f.readOrZero(file, encoded, int64(d.from%FileEntries)*EntryBytes); err != nil {
			return err
		}
		if computed := q.appendSums(nil, d.from, encoded); crc32.ChecksumIEEE(computed) == d.crc {
			copy(sums[(from-offset)*indexsum.Bytes:], computed[(from-d.from)*indexsum.Bytes:])
		}
	}
	return nil
}
