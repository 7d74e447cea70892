package mmaplog

import (
	"os"
	"slices"
	"sync"
	"sync/atomic"
)

// segment is a segment file as readers see it. The file is opened on demand, by a read that may wait for the disk.
type segment struct {
	index   uint64
	path    string
	version uint32 // of its format; it changes only before the log's goroutines start

	opened       atomic.Pointer[openSegment] // nil if the file is not open
	recentlyRead atomic.Bool                 // it was read since closeOne last examined it
	removed      bool                        // it was deleted and must not be opened again; guarded by openSegments.mu
}

// openSegment is the open file of a segment. It is reference counted, so that it can be closed safely during reads.
// openSegments holds one reference, and each read holds another.
type openSegment struct {
	*segment
	file File
	refs atomic.Int64
}

// acquire returns the segment's open file with a reference that the caller must release, or nil if it is not open.
func (s *segment) acquire() *openSegment {
	o := s.opened.Load()
	for o != nil {
		n := o.refs.Load()
		if n == 0 {
			return nil
		}
		if o.refs.CompareAndSwap(n, n+1) {
			if !s.recentlyRead.Load() {
				s.recentlyRead.Store(true)
			}
			break
		}
	}
	return o
}

// release drops a reference. Dropping the last one closes the file.
func (o *openSegment) release() {
	if o.refs.Add(-1) == 0 {
		o.file.Close()
	}
}

// openSegments is a cache of open segment files, needed because a log can have more segments than the process has
// descriptors. When it is full, it closes a file that was not read recently, which it chooses with the clock (second
// chance) algorithm.
type openSegments struct {
	limit int
	mu    sync.Mutex
	list  []*segment
	hand  int
}

// open opens a segment and returns it like acquire, or returns nil if the segment was deleted. It may wait for the
// disk.
func (t *openSegments) open(fs FS, s *segment) (*openSegment, error) {
	file, err := fs.OpenFile(s.path, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.removed {
		file.Close()
		return nil, nil
	}
	if other := s.acquire(); other != nil { // another goroutine opened it first
		file.Close()
		return other, nil
	}
	o := &openSegment{segment: s, file: file}
	o.refs.Store(2)
	s.recentlyRead.Store(true)
	s.opened.Store(o)
	if len(t.list) >= t.limit {
		t.closeOne()
	}
	t.list = append(t.list, s)
	return o, nil
}

// closeOne closes a segment that was not read recently. The caller holds mu.
func (t *openSegments) closeOne() {
	for range len(t.list) {
		t.hand = (t.hand + 1) % len(t.list)
		if !t.list[t.hand].recentlyRead.Swap(false) {
			break
		}
	}
	t.close(t.hand)
}

// close closes the i-th open segment. The caller holds mu.
func (t *openSegments) close(i int) {
	t.list[i].opened.Swap(nil).release()
	t.list = slices.Delete(t.list, i, i+1)
}

// remove closes a segment permanently. Reads in progress keep the file open until they finish.
func (t *openSegments) remove(s *segment) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s.removed = true
	t.closeIfOpen(s)
}

// reopen makes the next read of a segment open its file again.
func (t *openSegments) reopen(s *segment) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closeIfOpen(s)
}

// closeIfOpen closes a segment's file. The caller holds mu.
func (t *openSegments) closeIfOpen(s *segment) {
	if i := slices.Index(t.list, s); i >= 0 {
		t.close(i)
	}
}
