package mmaplog

import (
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
)

// mappedFeeder writes a segment by storing into a mapping, and flushes it with ranged msync.
//
// A store that takes a page fault stops the whole process at the next garbage collection, until the disk responds. A
// system call blocks only its own goroutine. Pages are therefore populated (faulted in) by system calls, twice. The
// populator goroutine runs PopulateAhead bytes ahead of the writer. It goes no further, because populating dirties a
// page, and the kernel write-protects it again after writing it back. The writer then populates the pages again just
// before it stores to them, which is cheap if they are still populated.
//
// The file's descriptor is closed once the file is mapped. The mapping keeps the file open.
type mappedFeeder struct {
	m            Mapping
	path         string
	size         int64
	populatedEnd atomic.Int64 // the pages below this offset have been populated at least once

	mu     sync.Mutex // keeps close from unmapping during populateTo
	closed bool
}

var _ feeder = (*mappedFeeder)(nil)

func newMappedFeeder(f File, path string, size int64) (feeder, error) {
	m, err := f.Map()
	if closeErr := f.Close(); err == nil && closeErr != nil {
		m.Unmap()
		err = closeErr
	}
	if err != nil {
		return nil, fmt.Errorf("mmaplog: map %s: %w", path, err)
	}
	return &mappedFeeder{m: m, path: path, size: size}, nil
}

func (s *mappedFeeder) write(b []byte, off int64) error {
	if err := s.m.Populate(off, int64(len(b))); err != nil {
		return s.populateError(off, err)
	}
	if end := off + int64(len(b)); s.populatedEnd.Load() < end {
		s.populatedEnd.Store(end) // a race with populateTo costs only an extra system call
	}
	if err := store(s.m.Bytes()[off:off+int64(len(b))], b); err != nil {
		return fmt.Errorf("mmaplog: store into %s at %d: %w", s.path, off, err)
	}
	return nil
}

// populateError describes a failure to populate the pages at an offset. The kernel reports every failure of the file
// system as EFAULT, whose text is "bad address".
func (s *mappedFeeder) populateError(off int64, err error) error {
	if errors.Is(err, syscall.EFAULT) {
		return fmt.Errorf("mmaplog: cannot write to %s at %d: the disk has failed or is full; see the kernel log (%w)",
			s.path, off, err)
	}
	return fmt.Errorf("mmaplog: populate %s at %d: %w", s.path, off, err)
}

// store copies b to dst, which is part of a mapping. If the copy faults because of an I/O error, store returns an error
// instead of crashing, and it is unknown how much was copied.
func store(dst, b []byte) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			fault, ok := r.(interface {
				error
				Addr() uintptr
			})
			if !ok {
				panic(r)
			}
			err = fmt.Errorf("the page at offset %d of the copy could not be stored to (input/output error)",
				fault.Addr()-address(dst))
		}
	}()
	copy(dst, b)
	return nil
}

func (s *mappedFeeder) sync(from, to int64) error {
	if err := s.m.Flush(from, to-from); err != nil {
		return fmt.Errorf("mmaplog: flush %s, bytes %d to %d: %w", s.path, from, to, withoutPath(err))
	}
	return nil
}

func (s *mappedFeeder) populateTo(off int64) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	from, to := s.populatedEnd.Load(), min(off, s.size)
	if s.closed || from >= to {
		return 0, nil
	}
	if err := s.m.Populate(from, to-from); err != nil {
		return 0, s.populateError(from, err)
	}
	s.populatedEnd.Store(to)
	return to - from, nil
}

func (s *mappedFeeder) populated() int64 { return s.populatedEnd.Load() }

func (s *mappedFeeder) close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	return s.m.Unmap()
}
