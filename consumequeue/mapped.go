package consumequeue

import (
	"os"

	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/internal/system/filemap"
)

const (
	// busyWrites is how many writes must complete a block while a file stays open, before the file is mapped. A mapping
	// takes several system calls to set up, which pays neither for a quiet queue nor for thousands of queues in turn.
	busyWrites = 4
	// allocateEntries is the step in which a mapped file is allocated. It takes 72 KiB, with the checksums.
	allocateEntries = 2048
)

// tailMapping appends to the last file of a busy queue through a mapping. It belongs to an open file, so the limit on
// open files also bounds the mappings. files.storeMu guards it.
//
// It reports no errors, because a mapping cannot tell a full disk from a damaged one. It declines the write instead, and
// the caller uses pwrite.
type tailMapping struct {
	file        *os.File         // nil if the file is not to be mapped, or not any more
	m           *filemap.Mapping // nil while the file is not mapped
	blockWrites int              // the writes that have completed a block
	// The entries [allocatedFrom, allocatedTo) of the file and their checksums have disk blocks.
	allocatedFrom, allocatedTo int64
}

// tryAppend stores encoded entries and their checksums from an offset of the queue on. If it returns false, it may have
// stored a part of them. mayMap is Options.MayMap.
func (t *tailMapping) tryAppend(offset uint64, entries, sums []byte, mayMap func() bool) bool {
	from := int64(offset % FileEntries)
	to := from + int64(len(entries)/EntryBytes)
	if to%BlockEntries == 0 {
		t.blockWrites++
	}
	if t.file == nil || t.blockWrites <= busyWrites {
		return false
	}
	if !mayMap() {
		t.unmap()
		return false
	}
	stored := t.prepare(from, to) == nil && t.m.Write(sums, indexsum.At(offset)) == nil && t.m.Write(entries, from*EntryBytes) == nil
	if !stored || to == FileEntries {
		t.close()
	}
	return stored
}

// prepare allocates the entries [from, to) of the file, and maps the file.
func (t *tailMapping) prepare(from, to int64) (err error) {
	if from < t.allocatedFrom || to > t.allocatedTo {
		to = (to + allocateEntries - 1) / allocateEntries * allocateEntries
		if err := filemap.Allocate(t.file, from*EntryBytes, (to-from)*EntryBytes); err != nil {
			return err
		}
		if err := filemap.Allocate(t.file, indexsum.At(uint64(from)), (to-from)*indexsum.Bytes); err != nil {
			return err
		}
		t.allocatedFrom, t.allocatedTo = from, to
		if t.m != nil {
			t.m.Release(0, int64(len(t.m.Bytes()))) // only the current step stays resident
		}
		// Read-ahead may have cached the rest of the file in large folios, and a store allocates and dirties a whole one.
		filemap.Evict(t.file, from*EntryBytes, (FileEntries-from)*EntryBytes)
		filemap.Evict(t.file, indexsum.At(uint64(from)), (FileEntries-from)*indexsum.Bytes)
	}
	if t.m == nil {
		t.m, err = filemap.Map(t.file)
	}
	return err
}

func (t *tailMapping) unmap() {
	if t.m != nil {
		_ = t.m.Unmap() // the stored entries are in the page cache either way
		t.m = nil
	}
}

// close unmaps the file, and declines all further writes. A flush of the file still covers the earlier ones.
func (t *tailMapping) close() {
	t.unmap()
	t.file = nil
}
