package consumequeue

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/mmaplog"
)

// File is an index file that entries are stored to.
type File interface {
	io.WriterAt
	// Made reports whether the file was missing, or not whole, when it was opened.
	Made() bool
	// Flush makes what was written durable.
	Flush() error
	Close() error
}

// OpenFile opens an index file, and gives it its size. One that is missing is made, if its directory is there.
func OpenFile(path string, size int64) (File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && info.Size() != size {
		err = f.Truncate(size) // nothing behind the end is ours
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &storedFile{f, info.Size() < size}, nil
}

type storedFile struct {
	*os.File
	made bool
}

func (f *storedFile) Made() bool   { return f.made }
func (f *storedFile) Flush() error { return f.Sync() }

// files stores entries to index files and reads them, whichever are open. With thousands of queues most stores find
// their file closed, so it takes few system calls to open one: no mapping, no question whether it is there.
//
// All methods may be called from any goroutine of this package but the section; they block.
type files struct {
	dir       string
	open      func(path string, size int64) (File, error)
	readAt    func(f *os.File, b []byte, off int64) (int, error)
	log       *slog.Logger
	missing   atomic.Uint64 // see Stats
	removed   atomic.Uint64
	restoring fileKey // recovery only: the newest file that has been restored to
	// renewals counts files that were replaced by new ones.
	renewals atomic.Uint64

	// storeMu is held while storing, so there is one storer at a time, and a file is not closed under it.
	storeMu  sync.Mutex
	stores   *lru[fileKey, *openFile]
	buffer   [storeBytes]byte    // of entries that are being stored
	unsynced map[fileKey]*Queue  // stored to since they were flushed
	newNames map[string]struct{} // directories with new entries since they were flushed
	flushErr error               // latched: what a failed flush lost is not known
	closed   bool                // nothing is opened any more

	// replacing is held for reading while entries are read from a file, and for writing while entries are replaced
	// that somebody may read: without it he would see half of the old one and half of the new. It is taken after
	// storeMu.
	replacing sync.RWMutex

	readMu     sync.Mutex
	readers    *lru[fileKey, *os.File]
	readClosed bool
}

// openFile is a file that is open for stores. storeMu guards it.
type openFile struct {
	File
	flushing bool
	evicted  bool // close it when it was flushed
}

var errRemoved = errors.New("consumequeue: the file is not needed any more")

func openFiles(o *Options) (*files, error) {
	if err := os.MkdirAll(o.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("consumequeue: %w", err)
	}
	return &files{
		dir: o.Dir, open: o.OpenFile, readAt: o.readAt, log: o.Logger,
		stores:   newLRU[fileKey, *openFile](max(o.MaxOpenFiles/2, 1)),
		readers:  newLRU[fileKey, *os.File](max(o.MaxOpenFiles/2, 1)),
		unsynced: map[fileKey]*Queue{},
		newNames: map[string]struct{}{},
	}, nil
}

// piece is a sequence of entries and the offset of the first.
type piece struct {
	from    uint64
	entries []Entry
}

// write stores pieces that nobody reads from the file yet. Each begins where the one before ends, and all are in one
// file. If that is not needed any more they count as stored.
func (f *files) write(q *Queue, pieces ...piece) error { return f.store(q, false, pieces) }

// replace stores a piece in the place of entries that somebody may be reading.
func (f *files) replace(q *Queue, p piece) error { return f.store(q, true, []piece{p}) }

func (f *files) store(q *Queue, replaces bool, pieces []piece) error {
	key := keyOf(q, pieces[0].from)
	f.storeMu.Lock()
	if replaces {
		f.replacing.Lock()
	}
	err := f.writeLocked(q, key, pieces)
	renewed := false
	if err != nil && !mmaplog.IsShortage(err) {
		if !replaces {
			f.replacing.Lock()
			replaces = true
		}
		var failed error
		if renewed, failed = f.renewLocked(q, key, false); renewed && failed == nil {
			err = f.writeLocked(q, key, pieces)
		}
	}
	if replaces {
		f.replacing.Unlock()
	}
	f.storeMu.Unlock()
	if renewed {
		f.closeReader(key)
	}
	if err != nil {
		return fmt.Errorf("consumequeue: %s: %w", key.path(f.dir), err)
	}
	return nil
}

func (f *files) writeLocked(q *Queue, key fileKey, pieces []piece) error {
	o, err := f.openLocked(q, key)
	if err == nil {
		err = f.storeLocked(o, pieces)
	}
	switch {
	case err == errRemoved:
		return nil
	case err != nil:
		f.closeLocked(key) // the next attempt begins with opening it
		return err
	}
	f.unsynced[key] = q
	return nil
}

// storeLocked writes pieces, each of which begins where the one before ends, with one system call for each part that
// the buffer has room for. It needs storeMu.
func (f *files) storeLocked(o *openFile, pieces []piece) error {
	b, off := f.buffer[:0], int64(pieces[0].from%FileEntries)*EntryBytes
	for _, p := range pieces {
		n := len(p.entries) * EntryBytes
		if len(b)+n > len(f.buffer) {
			if _, err := o.WriteAt(b, off); err != nil {
				return err
			}
			b, off = b[:0], off+int64(len(b))
		}
		encodeEntries(b[len(b):len(b)+n], p.entries)
		b = b[:len(b)+n]
	}
	_, err := o.WriteAt(b, off)
	return err
}

// openLocked gives the file of a key of q, open for stores, and made if it is missing. It needs storeMu.
func (f *files) openLocked(q *Queue, key fileKey) (*openFile, error) {
	if q.removed(key.number) {
		return nil, errRemoved
	}
	if o, ok := f.stores.get(key); ok {
		return o, nil
	}
	if f.closed {
		return nil, ErrClosed
	}
	path := key.path(f.dir)
	file, err := f.open(path, FileBytes)
	if errors.Is(err, fs.ErrNotExist) {
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return nil, err
		}
		file, err = f.open(path, FileBytes)
	}
	if err != nil {
		return nil, err
	}
	if file.Made() {
		f.named(filepath.Dir(path), topicDir(f.dir, key.topic))
	}
	o := &openFile{File: file}
	if gone, over := f.stores.put(key, o); over {
		gone.evict()
	}
	return o, nil
}

// mustFlush notes that a file, and its name, may not be durable.
func (f *files) mustFlush(q *Queue, key fileKey) {
	f.storeMu.Lock()
	defer f.storeMu.Unlock()
	f.unsynced[key] = q
	f.named(queueDir(f.dir, q.topic, q.queue), topicDir(f.dir, q.topic))
}

// named notes that directories have names in them that may not be durable. It needs storeMu.
func (f *files) named(queue, topic string) {
	f.newNames[queue], f.newNames[topic], f.newNames[f.dir] = struct{}{}, struct{}{}, struct{}{}
}

func (f *files) closeLocked(key fileKey) {
	if o, ok := f.stores.remove(key); ok {
		o.evict()
	}
}

// evict closes a file that was taken out of the open ones, at once or after the flush that is under way. What was stored to it
// stays with the system.
func (o *openFile) evict() {
	if o.flushing {
		o.evicted = true
		return
	}
	o.Close()
}

// drop closes what is open of a dropped topic.
func (f *files) drop(topic uint32) {
	f.storeMu.Lock()
	f.stores.removeIf(func(k fileKey) bool { return k.topic == topic }, (*openFile).evict)
	for k := range f.unsynced {
		if k.topic == topic {
			delete(f.unsynced, k)
		}
	}
	f.storeMu.Unlock()
	f.closeReaders(func(k fileKey) bool { return k.topic == topic })
}

// remove removes a file that is not needed any more (see Queue.removed), and closes it.
func (f *files) remove(q *Queue, number uint64) error {
	key := fileKey{q.topic, q.queue, number}
	f.storeMu.Lock()
	f.closeLocked(key)
	delete(f.unsynced, key)
	f.storeMu.Unlock()
	err := f.unlink(key)
	f.closeReader(key) // the last: what is opened from now on is not this file, see reader
	return err
}

// reopen closes a file, so that whoever uses it next finds what is at its path now.
func (f *files) reopen(key fileKey) {
	f.closeStore(key)
	f.closeReader(key)
}

func (f *files) closeStore(key fileKey) {
	f.storeMu.Lock()
	defer f.storeMu.Unlock()
	f.closeLocked(key)
}

// unlink removes a file from its directory. One that is not there is as good.
func (f *files) unlink(key fileKey) error {
	err := os.Remove(key.path(f.dir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		f.removed.Add(1)
	}
	return err
}

func (f *files) close() {
	f.readMu.Lock()
	f.readClosed = true
	f.readMu.Unlock()
	f.storeMu.Lock()
	f.closed = true
	f.stores.removeIf(func(fileKey) bool { return true }, (*openFile).evict)
	f.storeMu.Unlock()
	f.closeReaders(func(fileKey) bool { return true })
}
