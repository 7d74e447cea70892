package consumequeue

import (
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
)

// Check verifies the stored entries of a queue. It returns how many are missing, unreadable or fail their checksums,
// and how many have no checksum. It reads the files through disk, which may bypass the page cache, and it loads nothing
// into the index. It may block, and must not be called under the journal lock.
func (x *Index) Check(disk mmaplog.FS, topic uint32, queue uint16) (damaged, unchecked int, err error) {
	x.mu.Lock()
	q := x.queues[queueKey{topic, queue}]
	var end uint64
	if q != nil {
		end = q.flushed
	}
	x.mu.Unlock()
	if q == nil {
		return 0, 0, nil
	}
	if err := x.awaitWriter(); err != nil {
		return 0, 0, err
	}
	for from := q.Begin(); from < end; {
		to := min(end, (from/FileEntries+1)*FileEntries)
		entries, sums, err := readStored(disk, keyOf(q, from).path(x.files.dir), from, to)
		if q.dropped.Load() {
			return 0, 0, nil
		}
		if err != nil {
			return 0, 0, err
		}
		for offset := max(from, q.Begin()); offset < to; offset++ { // the sweeper may have deleted the file
			entry, sum := entries[(offset-from)*EntryBytes:][:EntryBytes], sums[(offset-from)*indexsum.Bytes:][:indexsum.Bytes]
			if isZero(sum) && !isZero(entry) {
				unchecked++
			} else if q.clearDamaged(offset, entry, sum); isZero(entry) {
				damaged++
			}
		}
		from = max(to, q.Begin())
	}
	return damaged, unchecked, nil
}

// ReadUnverified returns what the file holds for an offset, even if that has no valid checksum. It is meant for a rebuild,
// which must verify the entry against the log. A missing or damaged file gives the zero entry, and any other failure to
// read gives an error. It may block, and may be called before Start.
func (x *Index) ReadUnverified(topic uint32, queue uint16, offset uint64) (Entry, error) {
	var one [1]Entry
	encoded, _, err := readStored(mmaplog.OS, fileKey{topic, queue, offset / FileEntries}.path(x.files.dir), offset, offset+1)
	if err == nil {
		decodeEntries(one[:], encoded)
	}
	return one[0], err
}

// readStored returns the encoded entries [from, to) of one file, and their checksums. What the file has lost is zero.
func readStored(disk mmaplog.FS, path string, from, to uint64) (entries, sums []byte, err error) {
	entries, sums = make([]byte, (to-from)*EntryBytes), make([]byte, (to-from)*indexsum.Bytes)
	f, err := disk.OpenFile(path, os.O_RDONLY, 0)
	if err == nil {
		defer f.Close()
		if _, err = f.ReadAt(entries, int64(from%FileEntries)*EntryBytes); err == nil {
			_, err = f.ReadAt(sums, indexsum.At(from))
		}
	}
	switch {
	case readfault.IsMedium(err), errors.Is(err, fs.ErrNotExist):
		clear(entries)
	case err != nil && err != io.EOF:
		return nil, nil, err
	}
	return entries, sums, nil
}
