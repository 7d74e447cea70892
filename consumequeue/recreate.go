package consumequeue

import (
	"errors"
	"fmt"
	"os"

	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/internal/system/readfault"
)

// This file handles disk errors in index files. The log contains everything that the index does, so an unreadable part
// of a file is not retried. Its entries count as lost, and the broker repairs them from the log. Writes to an
// unreadable page fail too, in which case the file is recreated from its readable parts.

// recreateLocked replaces a file with a new one that has the same readable entries. It does so if a part of the file is
// unreadable or force is set, and reports whether it did. The caller must hold storeMu and replacing, and must close
// the file's reader after it releases storeMu.
//
// A crash during the call leaves the file missing or incomplete, which the next start detects and repairs.
func (f *files) recreateLocked(q *Queue, key fileKey, force bool) (recreated bool, err error) {
	if f.closed || q.isFileObsolete(key.number) {
		return false, nil
	}
	path := key.path(f.dir)
	content, lost, err := f.salvage(path)
	if err != nil || lost == 0 && !force {
		return false, err
	}
	f.closeLocked(key)
	if err := os.Remove(path); err != nil {
		return false, err
	}
	f.recreations.Add(1)
	f.log.Warn("recreated a damaged index file", "path", path, "lost entries", lost)
	o, err := f.openLocked(q, key)
	if err != nil {
		return true, err
	}
	f.unsynced[key], f.unsyncedDirs[queueDir(f.dir, q.topic, q.queue)] = q, struct{}{}
	for off := 0; off < len(content); off += BlockBytes {
		if part := content[off : off+BlockBytes]; !isZero(part) {
			if _, err := o.WriteAt(part, int64(off)); err != nil {
				return true, err
			}
		}
	}
	return true, nil
}

// salvage returns the bytes of a file, with zeros for the unreadable ones, and the number of entries that this loses. It
// keeps the stored checksums, because new ones would vouch for damaged entries.
func (f *files) salvage(path string) (content []byte, lost int, err error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, 0, err
	}
	defer file.Close()
	content = make([]byte, indexsum.FileBytes)
	for off := 0; off < len(content); off += BlockBytes {
		part := content[off : off+BlockBytes]
		switch err := f.readOrZero(file, part, int64(off)); {
		case readfault.IsMedium(err) && off < FileBytes:
			clear(part)
			lost += BlockEntries
		case readfault.IsMedium(err): // the entries can no longer be verified
			const entries = BlockBytes / indexsum.Bytes
			clear(part)
			clear(content[(off-FileBytes)/indexsum.Bytes*EntryBytes:][:entries*EntryBytes])
			lost += entries
		case err != nil:
			return nil, 0, err
		}
	}
	return content, lost, nil
}

// recreateAndFlush copies the entries of a file whose flush has failed to a new file, and flushes that. Flushing the
// old file again would not help, because the kernel marks its pages as clean even after a failure.
func (f *files) recreateAndFlush(q *Queue, key fileKey, failure error) error {
	if q.isFileObsolete(key.number) {
		return nil
	}
	f.storeMu.Lock()
	f.replacing.Lock()
	recreated, err := f.recreateLocked(q, key, true)
	f.replacing.Unlock()
	f.storeMu.Unlock()
	if !recreated {
		return errors.Join(failure, err)
	}
	f.closeReader(key)
	if err == nil {
		err = f.flushFile(q, key)
	}
	if err != nil {
		return fmt.Errorf("%w; the replacement file failed too: %w", failure, err)
	}
	return nil
}
