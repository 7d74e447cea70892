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

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/internal/system/filemap"
	"github.com/leasemq/leasemq/mmaplog"
)

// File is an index file that is open for writing.
type File interface {
	io.WriterAt
	// Made reports whether the file was missing or too short when it was opened.
	Made() bool
	// Flush makes the written data durable.
	Flush() error
	Close() error
}

// OpenFile opens an index file and sets its size. It creates a missing file, but not a missing directory.
func OpenFile(path string, size int64) (File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && info.Size() != size {
		err = f.Truncate(size) // data past size is not part of the index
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

// files reads and writes index files, and keeps the most recently used ones open. With thousands of queues, most writes
// find their file closed. Opening must therefore be cheap, so files are not checked for existence first, and only those of
// busy queues are mapped (see tailMapping).
//
// Its methods may block. Any goroutine may call them, but not under the journal lock.
type files struct {
	dir     string
	open    func(path string, size int64) (File, error)
	readAt  func(f *os.File, b []byte, off int64) (int, error)
	mayMap  func() bool
	log     *slog.Logger
	missing atomic.Uint64 // Stats.MissingFiles
	removed atomic.Uint64
	// recreations counts the damaged files that were replaced by new ones.
	recreations atomic.Uint64

	// storeMu is held during every write, so that writes are serialized and no file is closed during one.
	storeMu      sync.Mutex
	stores       *simplelru.LRU[fileKey, *openFile] // removing a file calls its evict
	buffer       [storeBytes]byte                   // encoding buffer for writes
	sums         []byte                             // the checksums of buffer
	unsynced     map[fileKey]*Queue                 // files written since the last flush
	unsyncedDirs map[string]struct{}                // directories that have gained names since the last flush
	flushes      int                                // running flushes, during which no mapping is written (see filemap.Mapping.Write)
	flushErr     error                              // permanent, because a failed flush may have lost any data
	closed       bool                               // no more files may be opened for writing

	// replacing keeps readers from seeing a half-written entry. It is read-locked while entries are read from a file,
	// and write-locked while entries that may have readers are overwritten. It is locked after storeMu.
	replacing sync.RWMutex
	digests   map[digestKey][]digest // guarded by replacing

	readMu     sync.Mutex
	readers    *simplelru.LRU[fileKey, *os.File]
	maxReaders int
	readClosed bool
}

// openFile is a file that is open for writing. files.storeMu guards it.
type openFile struct {
	File
	tail     tailMapping
	flushing bool
	evicted  bool // close the file when the running flush ends
}

var errRemoved = errors.New("consumequeue: the file is no longer needed")

func openFiles(o *Options) (*files, error) {
	if err := os.MkdirAll(o.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("consumequeue: %w", err)
	}
	size := max(o.MaxOpenFiles/2, 1) // NewLRU fails only for a size below 1
	stores, _ := simplelru.NewLRU(size, func(_ fileKey, file *openFile) { file.evict() })
	readers, _ := simplelru.NewLRU[fileKey, *os.File](size, nil)
	return &files{
		dir: o.Dir, open: o.OpenFile, readAt: o.ReadAt, mayMap: o.MayMap, log: o.Logger,
		stores: stores, readers: readers, maxReaders: size,
		unsynced:     map[fileKey]*Queue{},
		digests:      map[digestKey][]digest{},
		unsyncedDirs: map[string]struct{}{},
	}, nil
}

// piece is a sequence of consecutive entries that starts at the offset from.
type piece struct {
	from    uint64
	entries []Entry
}

// write stores entries that no reader looks for in the file yet. The pieces must be contiguous, belong to one file
// and have at most storeBytes. If that file is obsolete, write does nothing and succeeds.
func (f *files) write(q *Queue, pieces ...piece) error { return f.store(q, false, pieces) }

// replace overwrites entries of one block, which other goroutines may be reading.
func (f *files) replace(q *Queue, p piece) error {
	err := f.store(q, true, []piece{p})
	if mmaplog.IsFull(err) && f.replaceWithoutSums(q, p) {
		return nil
	}
	return err
}

// store writes pieces to their file. If the write fails and a part of the file is unreadable, store recreates the file
// and tries once more.
func (f *files) store(q *Queue, replaces bool, pieces []piece) error {
	key := keyOf(q, pieces[0].from)
	f.storeMu.Lock()
	if replaces {
		f.replacing.Lock()
	}
	err := f.writeLocked(q, key, replaces, pieces)
	recreated := false
	if err != nil && !mmaplog.IsShortage(err) {
		if !replaces {
			f.replacing.Lock()
			replaces = true
		}
		var recreateErr error
		if recreated, recreateErr = f.recreateLocked(q, key, false); recreated && recreateErr == nil {
			err = f.writeLocked(q, key, replaces, pieces)
		}
	}
	if replaces {
		f.replacing.Unlock()
	}
	f.storeMu.Unlock()
	if recreated {
		f.closeReader(key)
	}
	if err != nil {
		return fmt.Errorf("consumequeue: %s: %w", key.path(f.dir), err)
	}
	return nil
}

func (f *files) writeLocked(q *Queue, key fileKey, replaces bool, pieces []piece) error {
	o, err := f.openLocked(q, key)
	if err == nil {
		err = f.storeLocked(o, q, replaces, pieces)
	}
	switch {
	case err == errRemoved:
		return nil
	case err != nil:
		f.closeLocked(key) // the next attempt reopens the file
		return err
	}
	f.unsynced[key] = q
	return nil
}

// storeLocked writes contiguous pieces to o. Together they must fit into the buffer. The checksums go first, so that a
// program that reads the file meanwhile finds no new entry without one. The caller must hold storeMu.
func (f *files) storeLocked(o *openFile, q *Queue, replaces bool, pieces []piece) error {
	b, from := f.buffer[:0], pieces[0].from
	for _, p := range pieces {
		n := len(p.entries) * EntryBytes
		encodeEntries(b[len(b):len(b)+n], p.entries)
		b = b[:len(b)+n]
	}
	f.sums = q.appendSums(f.sums[:0], from, b)
	if !replaces && f.flushes == 0 && o.tail.tryAppend(from, b, f.sums, f.mayMap) {
		return nil
	}
	if _, err := o.WriteAt(f.sums, indexsum.At(from)); err != nil {
		return err
	}
	_, err := o.WriteAt(b, int64(from%FileEntries)*EntryBytes)
	return err
}

// openLocked returns a file of q that is open for writing, and creates the file if it is missing. It returns errRemoved
// if the file is obsolete. The caller must hold storeMu.
func (f *files) openLocked(q *Queue, key fileKey) (*openFile, error) {
	if q.isFileObsolete(key.number) {
		return nil, errRemoved
	}
	if o, ok := f.stores.Get(key); ok {
		return o, nil
	}
	if f.closed {
		return nil, ErrClosed
	}
	path := key.path(f.dir)
	file, err := f.open(path, indexsum.FileBytes)
	if errors.Is(err, fs.ErrNotExist) {
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return nil, err
		}
		file, err = f.open(path, indexsum.FileBytes)
	}
	if err != nil {
		return nil, err
	}
	if file.Made() {
		f.markDirsUnsynced(filepath.Dir(path), topicDir(f.dir, key.topic))
	}
	o := &openFile{File: file}
	if stored, ok := file.(*storedFile); ok && f.mayMap != nil && filemap.SyncCoversStores {
		o.tail.file = stored.File
	}
	f.stores.Add(key, o)
	return o, nil
}

// markUnsynced makes the next flush include the file and its directories.
func (f *files) markUnsynced(q *Queue, key fileKey) {
	f.storeMu.Lock()
	defer f.storeMu.Unlock()
	f.unsynced[key] = q
	f.markDirsUnsynced(queueDir(f.dir, q.topic, q.queue), topicDir(f.dir, q.topic))
}

// markDirsUnsynced makes the next flush include the directories of a queue, of its topic and of the index. The caller
// must hold storeMu.
func (f *files) markDirsUnsynced(queue, topic string) {
	f.unsyncedDirs[queue], f.unsyncedDirs[topic], f.unsyncedDirs[f.dir] = struct{}{}, struct{}{}, struct{}{}
}

func (f *files) closeLocked(key fileKey) { f.stores.Remove(key) }

// evict closes a file that has left the cache of open files, or defers that until the running flush ends. It does not
// flush: the written data stays in the page cache.
func (o *openFile) evict() {
	o.tail.close() // at once, because the caller may be about to delete the file
	if o.flushing {
		o.evicted = true
		return
	}
	o.Close()
}

// drop closes the open files of a deleted topic, and cancels their pending flushes.
func (f *files) drop(topic uint32) {
	f.storeMu.Lock()
	for _, k := range f.stores.Keys() {
		if k.topic == topic {
			f.closeLocked(k)
		}
	}
	for k := range f.unsynced {
		if k.topic == topic {
			delete(f.unsynced, k)
		}
	}
	f.storeMu.Unlock()
	f.closeReaders(func(k fileKey) bool { return k.topic == topic })
}

// remove closes and deletes an obsolete file (see Queue.isFileObsolete).
func (f *files) remove(q *Queue, number uint64) error {
	key := fileKey{q.topic, q.queue, number}
	f.storeMu.Lock()
	f.closeLocked(key)
	delete(f.unsynced, key)
	f.storeMu.Unlock()
	err := f.unlink(key)
	f.closeReader(key) // after unlink, so that no reader can reopen the file unnoticed (see reader)
	return err
}

// reopen closes a file's descriptors, so that the next read or write opens the file that is at its path then.
func (f *files) reopen(key fileKey) {
	f.closeStore(key)
	f.closeReader(key)
}

func (f *files) closeStore(key fileKey) {
	f.storeMu.Lock()
	defer f.storeMu.Unlock()
	f.closeLocked(key)
}

// unlink deletes a file. A missing file is not an error.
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
	f.stores.Purge()
	f.storeMu.Unlock()
	f.closeReaders(func(fileKey) bool { return true })
}
