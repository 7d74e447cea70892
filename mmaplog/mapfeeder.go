package mmaplog

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/system/filemap"
)

const (
	// bulkBytes is the size from which a write uses pwrite even in mapped mode. A mapping costs a fault for each page,
	// whereas pwrite fills many pages at once.
	bulkBytes = 32 << 10
	// windowBytes is the step in which a mappedFeeder prepares and releases pages. It is the size of the largest folio,
	// which is the kernel's unit of caching, so no folio lies in two windows.
	windowBytes = 2 << 20
)

// mappedFeeder writes a segment by storing into a mapping. It leaves flushes, bulk writes and the writes during a flush to
// a stagedFeeder of the same file.
//
// A store dirties a whole folio, and the next flush writes all of it. The feeder therefore keeps the folios ahead of it as
// small as a page: it writes zeros page by page, and evicts what readers have cached there.
type mappedFeeder struct {
	staged *stagedFeeder
	m      Mapping
	stats  *counters

	// flushMu keeps flushes and stores apart. A flush write-protects the pages, and a store's fault could then wait for it.
	flushMu sync.Mutex

	evictedEnd  int64 // the windows below this offset were evicted before their first write
	releasedEnd int64 // the windows below this offset are no longer resident
}

var _ feeder = (*mappedFeeder)(nil)

// newMappedFeeder takes ownership of staged.
func newMappedFeeder(staged *stagedFeeder, stats *counters) (feeder, error) {
	m, err := staged.file.Map()
	if err != nil {
		staged.close()
		return nil, fmt.Errorf("mmaplog: map %s: %w", staged.path, err)
	}
	return &mappedFeeder{staged: staged, m: m, stats: stats}, nil
}

func (s *mappedFeeder) write(b []byte, off int64) error {
	end := off + int64(len(b))
	if zeroed := s.staged.zeroed; off <= zeroed && zeroed < end {
		s.evictedEnd = min(s.evictedEnd, zeroed) // a reader may have cached what follows the zeros since its eviction
	}
	s.evictAhead(off, end+zeroAheadBytes)
	// A mapping reports a full disk and a failed one alike, so a failed store is repeated with pwrite, which tells them apart.
	if len(b) >= bulkBytes || s.store(b, off) != nil {
		if err := s.staged.writeAt(b, off); err != nil {
			return err
		}
	}
	s.releaseBelow(windowStart(end))
	return s.staged.zeroAhead(len(b), end, pageBytes)
}

func (s *mappedFeeder) store(b []byte, off int64) error {
	began := time.Now()
	if err := s.populateAndStore(b, off); err != nil {
		return err
	}
	s.stats.populates.Add(1)
	s.stats.populatedBytes.Add(int64(len(b)))
	s.stats.populateNanos.Add(int64(time.Since(began)))
	return nil
}

var errFlushing = errors.New("mmaplog: the segment is being flushed")

func (s *mappedFeeder) populateAndStore(b []byte, off int64) error {
	if m, isNative := s.m.(*filemap.Mapping); isNative {
		if !s.flushMu.TryLock() {
			return errFlushing
		}
		defer s.flushMu.Unlock()
		return m.Write(b, off)
	}
	n := int64(len(b))
	if err := s.m.Populate(off, n); err != nil {
		return err
	}
	if w, ok := s.m.(io.WriterAt); ok { // crashfs must see each store
		_, err := w.WriteAt(b, off)
		return err
	}
	return filemap.Store(s.m.Bytes()[off:off+n], b)
}

func windowStart(off int64) int64 { return off - off%windowBytes }

// evictAhead evicts each window of a range from the page cache, from evictedEnd on. The read-ahead of recovery, of a scan or
// of another program may have left large folios there.
func (s *mappedFeeder) evictAhead(from, to int64) {
	from, to = max(windowStart(from), s.evictedEnd), min(windowStart(to)+windowBytes, s.staged.size)
	if from < to {
		s.staged.file.Evict(from, to-from)
		s.evictedEnd = to
	}
}

// releaseBelow keeps the resident memory independent of the segment size, and lets Log.Evict free the pages below off.
func (s *mappedFeeder) releaseBelow(off int64) {
	if m, ok := s.m.(*filemap.Mapping); ok && off > s.releasedEnd {
		m.Release(s.releasedEnd, off-s.releasedEnd)
		s.releasedEnd = off
	}
}

func (s *mappedFeeder) sync(from, to int64) error {
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	_, isNative := s.m.(*filemap.Mapping)
	if isNative && filemap.SyncCoversStores {
		return s.staged.sync(from, to)
	}
	if err := s.m.Flush(from, to-from); err != nil {
		return fmt.Errorf("mmaplog: flush %s, bytes %d to %d: %w", s.staged.path, from, to, withoutPath(err))
	}
	if !isNative { // the Flush of another FS need not cover bulk writes
		return s.staged.sync(from, to)
	}
	return nil
}

func (s *mappedFeeder) close() error { return errors.Join(s.m.Unmap(), s.staged.close()) }
