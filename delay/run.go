package delay

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"sync"

	"github.com/leasemq/leasemq/mmaplog"
)

// run is an immutable sorted sequence of entries with a read cursor. The entries are in memory until they have been
// written to a file. The cursor only moves forward, except in GiveBack.
//
// Index.mu guards the fields. Readers may use the entries of mem without it, and also the header and file once the file
// exists, because those do not change.
type run struct {
	fileHeader
	mem     []Entry      // all entries, or nil once they are in the file
	backing heap         // the array that contains mem; reused as a heap afterwards
	file    mmaplog.File // nil while the run is only in memory

	next      uint64 // index of the next entry to take
	done      uint64 // the entries below this index are done
	taken     int    // number of entries that are taken, and neither done nor returned by GiveBack
	readers   int    // number of current readers; the file of a removed run is closed after the last one
	removed   bool
	flushed   bool     // the file is durable
	badBlocks []uint64 // numbers of the blocks that could not be read

	mostlyDead bool // pruning has asked for a merge of the run

	window   []Entry // cache of the file's entries, beginning at the index windowAt
	windowAt uint64

	searched searchCache
}

// searchCache is what the searches of a run's file have read.
type searchCache struct {
	mu      sync.Mutex
	starts  []sortKey // the first entry of each block, or zeros
	block   []Entry   // the latest block, which the next recall of a bulk often needs too
	blockAt uint64    // the index of its first entry
	raw     []byte
}

// sortKey is the part of an Entry that byDue compares.
type sortKey struct {
	due    int64
	number uint64
}

// windowBlocks is the number of blocks that are read from a file at once.
const windowBlocks = 4

// consumed returns how many leading entries of r never need to be read again.
func (r *run) consumed() uint64 {
	if r.taken == 0 {
		return r.next
	}
	return r.done
}

// peek returns the next entry of r without taking it. ok is false at the end of the run. It reads from the file if
// necessary, and skips unreadable blocks. The caller must hold mu.
func (x *Index) peek(r *run) (e Entry, ok bool) {
	for r.next < r.entries {
		if r.mem != nil {
			return r.mem[r.next], true
		}
		if at := r.next - r.windowAt; r.next >= r.windowAt && at < uint64(len(r.window)) {
			return r.window[at], true
		}
		var err error
		if r.window, err = r.read(r.window[:0], r.next, windowBlocks, &x.raw); err != nil {
			r.next, _ = x.skipBadBlock(r, r.next, err) // the next block may be readable
		} else {
			r.windowAt = r.next
		}
	}
	return e, false
}

// read appends to dst the entries of up to the given number of blocks, beginning with the entry at index at. It stops
// before a block that cannot be read, and returns an error only if that is the first block. raw is a reusable buffer.
func (r *run) read(dst []Entry, at uint64, blocks int, raw *[]byte) ([]Entry, error) {
	first := at / blockEntries
	last := min(first+uint64(blocks), r.blocks())
	buffer := slices.Grow((*raw)[:0], blocks*blockBytes)[:(last-first)*blockBytes]
	*raw, dst = buffer, slices.Grow(dst, int(last-first)*blockEntries)
	n, err := r.file.ReadAt(buffer, blockBytes*int64(1+first))
	if n < blockBytes && blocks > 1 { // a later block may have made the whole read fail
		return r.read(dst, at, 1, raw)
	}
	for block := first; block < last; block++ {
		begin := len(dst)
		if n >= int(block-first+1)*blockBytes {
			dst, err = parseBlock(dst, buffer[(block-first)*blockBytes:], r.id, block, int(min(blockEntries, r.entries-block*blockEntries)))
		}
		switch {
		case len(dst) > begin:
			if skip := at - min(at, block*blockEntries); skip > 0 { // only in the first block
				dst = append(dst[:begin], dst[begin+int(skip):]...)
			}
		case block == first:
			return dst, fmt.Errorf("delay: %s: block %d: %w", fileName(r.id), block, err)
		default:
			return dst, nil
		}
	}
	return dst, nil
}

// search returns the index of the first entry of a block in the file, such that all earlier entries are less than from.
// It also returns the entries of that block, which must not be changed, or nil if it cannot read them. An unreadable
// block can only lower the index, so no entry is missed.
func (r *run) search(from Entry) (at uint64, block []Entry) {
	if from.Due < r.first {
		return 0, nil
	}
	c := &r.searched
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.starts == nil {
		c.starts = make([]sortKey, r.blocks())
	}
	load := func(i int) (ok bool) {
		if at := uint64(i) * blockEntries; c.block == nil || c.blockAt != at {
			entries, err := r.read(nil, at, 1, &c.raw)
			if err != nil {
				return false
			}
			c.block, c.blockAt, c.starts[i] = entries, at, sortKey{entries[0].Due, entries[0].Number}
		}
		return true
	}
	later := sort.Search(len(c.starts), func(i int) bool {
		start := &c.starts[i]
		return start.number == 0 && !load(i) || byDue(Entry{Due: start.due, Number: start.number}, from) > 0
	})
	i := max(later-1, 0)
	if load(i) {
		block = c.block
	}
	return uint64(i) * blockEntries, block
}

// openRun opens the run file that l describes, and checks its header and size.
func openRun(fs mmaplog.FS, dir string, l manifestFile) (*run, error) {
	f, err := fs.OpenFile(filepath.Join(dir, fileName(l.id)), os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	var b [blockBytes]byte
	var h fileHeader
	if _, err = f.ReadAt(b[:], 0); err == nil || errors.Is(err, io.EOF) {
		h, err = parseFileHeader(b[:])
	}
	size, sizeErr := f.Size()
	switch {
	case err != nil || sizeErr != nil:
	case h.id != l.id || h.kind != l.kind || h.entries != l.entries:
		err = errors.New("the file header does not match the manifest")
	case size != h.bytes():
		err = fmt.Errorf("the file has %d bytes, not %d", size, h.bytes())
	}
	if err = errors.Join(err, sizeErr); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", fileName(l.id), err), f.Close())
	}
	return &run{fileHeader: h, file: f, next: l.done, done: l.done, flushed: true}, nil
}

// runWriter writes a run file. Entries must be added in sorted order.
type runWriter struct {
	file       mmaplog.File
	header     fileHeader
	block      []Entry
	blocks     uint64
	raw        []byte
	maxEntries uint64       // upper bound of the number of entries
	topics     []topicBlock // pairs for finished blocks that are not yet written to the topic list
}

// writeBlocks is the number of blocks that are written to a file at once.
const writeBlocks = 16

func newRunWriter(f mmaplog.File, kind Kind, id, maxEntries uint64) *runWriter {
	return &runWriter{file: f, maxEntries: maxEntries, header: fileHeader{kind: kind, id: id},
		block: make([]Entry, 0, blockEntries)}
}

func (w *runWriter) add(x *Entry) error {
	if w.header.entries == 0 {
		w.header.first, w.header.minNumber = x.Due, x.Number
	}
	w.header.last = x.Due
	w.header.minNumber, w.header.maxNumber = min(w.header.minNumber, x.Number), max(w.header.maxNumber, x.Number)
	w.header.entries++
	if w.block = append(w.block, *x); len(w.block) == blockEntries {
		return w.endBlock()
	}
	return nil
}

// endBlock encodes the current block into the write buffer, and writes the buffer if it is full.
func (w *runWriter) endBlock() error {
	if err := w.noteTopics(); err != nil {
		return err
	}
	n := len(w.raw)
	w.raw = slices.Grow(w.raw, writeBlocks*blockBytes-n)[:n+blockBytes]
	putBlock(w.raw[n:], w.block, w.header.id, w.blocks)
	w.block = w.block[:0]
	w.blocks++
	if len(w.raw) < writeBlocks*blockBytes {
		return nil
	}
	return w.flush()
}

func (w *runWriter) flush() error {
	at := int64(w.blocks)*blockBytes - int64(len(w.raw)) + blockBytes
	err := writeAt(w.file, w.raw, at)
	w.raw = w.raw[:0]
	return err
}

// finish writes the remaining entries, the topic list and the header. It does not sync the file.
func (w *runWriter) finish() error {
	if len(w.block) > 0 {
		if err := w.endBlock(); err != nil {
			return err
		}
	}
	if len(w.raw) > 0 {
		if err := w.flush(); err != nil {
			return err
		}
	}
	if w.header.topicsAt == 0 {
		w.header.topicsAt = w.blocks
	}
	if err := w.writeTopicPart(); err != nil {
		return err
	}
	var b [blockBytes]byte
	w.header.put(b[:])
	return writeAt(w.file, b[:], 0)
}
