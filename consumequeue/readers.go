package consumequeue

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"sync"

	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/internal/system/readfault"
)

// readBuffer has room for a block as it is stored.
type readBuffer struct {
	entries [BlockBytes]byte
	sums    [BlockEntries * indexsum.Bytes]byte
}

var readBuffers = sync.Pool{New: func() any { return new(readBuffer) }}

// read reads the entries of q from offset onward into dst. They must be in one block.
// Missing, unreadable and damaged entries are returned as zeros.
func (f *files) read(q *Queue, offset uint64, dst []Entry) error {
	found, err := f.readFile(q, offset, dst)
	if readfault.IsMedium(err) {
		f.log.Error("index entries can't be read and count as lost", "path", keyOf(q, offset).path(f.dir), "offset", offset, "entries", len(dst), "error", err)
		clear(dst)
		return nil
	}
	if err == nil && !found && !q.isFileObsolete(offset/FileEntries) {
		f.missing.Add(1)
	}
	return err
}

func (f *files) readFile(q *Queue, offset uint64, dst []Entry) (found bool, err error) {
	buf := readBuffers.Get().(*readBuffer)
	defer readBuffers.Put(buf)
	b, sums := buf.entries[:len(dst)*EntryBytes], buf.sums[:len(dst)*indexsum.Bytes]
	f.replacing.RLock()
	defer f.replacing.RUnlock()
	for {
		file, err := f.reader(q, keyOf(q, offset))
		if errors.Is(err, fs.ErrNotExist) {
			clear(dst)
			return false, nil
		}
		if err != nil {
			return false, err
		}
		if err = f.readOrZero(file, b, int64(offset%FileEntries)*EntryBytes); err == nil {
			err = f.readSums(file, q, offset, sums)
		}
		if errors.Is(err, os.ErrClosed) {
			continue // another goroutine closed the file after reader returned it
		}
		if err != nil {
			return false, err
		}
		q.clearDamaged(offset, b, sums)
		decodeEntries(dst, b)
		return true, nil
	}
}

// readOrZero fills b from a file. Bytes past the end of the file are zero.
func (f *files) readOrZero(file *os.File, b []byte, off int64) error {
	n, err := f.readAt(file, b, off)
	if err == io.EOF {
		clear(b[n:])
		return nil
	}
	return err
}

// reader returns a cached or newly opened file for reading. Another goroutine may close the file at any time; a running
// read then completes, and later reads fail with os.ErrClosed. Opening an obsolete file fails with fs.ErrNotExist.
func (f *files) reader(q *Queue, key fileKey) (*os.File, error) {
	recreations := f.recreations.Load()
	f.readMu.Lock()
	file, ok := f.readers.Get(key)
	closed := f.readClosed
	f.readMu.Unlock()
	if ok {
		return file, nil
	}
	if closed {
		return nil, ErrClosed
	}
	file, err := os.Open(key.path(f.dir))
	if err != nil {
		return nil, err
	}
	f.readMu.Lock()
	other, raced := f.readers.Get(key)
	var evicted *os.File
	if !raced {
		if f.readers.Len() == f.maxReaders { // the oldest file is closed outside the lock
			_, evicted, _ = f.readers.RemoveOldest()
		}
		f.readers.Add(key, file)
	}
	f.readMu.Unlock()
	if raced {
		file.Close()
		return other, nil
	}
	if evicted != nil {
		evicted.Close()
	}
	// Code that deletes or recreates a file closes the cached reader afterwards. If that happened between the Open and
	// the Add above, it missed this descriptor, so check for both cases here.
	if f.recreations.Load() != recreations {
		f.closeReader(key) // the next read opens the new file
	}
	if q.isFileObsolete(key.number) {
		f.closeReader(key)
		return nil, fs.ErrNotExist
	}
	return file, nil
}

func (f *files) closeReader(key fileKey) {
	f.readMu.Lock()
	defer f.readMu.Unlock()
	f.closeReaderLocked(key)
}

func (f *files) closeReaderLocked(key fileKey) {
	if file, ok := f.readers.Peek(key); ok {
		f.readers.Remove(key)
		file.Close()
	}
}

func (f *files) closeReaders(match func(fileKey) bool) {
	f.readMu.Lock()
	defer f.readMu.Unlock()
	for _, key := range f.readers.Keys() {
		if match(key) {
			f.closeReaderLocked(key)
		}
	}
}
