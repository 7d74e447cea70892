package mmaplog

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// The limits of memoryCopies. The oldest copies make room for new ones.
const (
	maxCopies    = 4096
	maxCopyBytes = 4 * MaxRecordBytes
)

// memoryCopies holds the records that were fetched from other nodes and could not be written to the disk. Reads of the
// log prefer them to the files. It is safe for concurrent use, and reads take no lock.
type memoryCopies struct {
	list atomic.Pointer[[]memoryCopy] // oldest first; nil if there has never been a copy

	mu       sync.Mutex // serializes changes
	reported time.Time
}

type memoryCopy struct {
	position uint64
	raw      []byte // with its padding
}

func (c memoryCopy) end() uint64 { return c.position + uint64(len(c.raw)) }

// add keeps a record. It returns true at most once a minute, when the caller should log the cause.
func (m *memoryCopies) add(position uint64, raw []byte) (report bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	list := append(m.without(position, position+1), memoryCopy{position, raw})
	keep, bytes := len(list), 0
	for keep > 0 && len(list)-keep < maxCopies && bytes+len(list[keep-1].raw) <= maxCopyBytes {
		keep--
		bytes += len(list[keep].raw)
	}
	m.list.Store(new(slices.Delete(list, 0, keep)))
	if report = time.Since(m.reported) >= time.Minute; report {
		m.reported = time.Now()
	}
	return report
}

// remove drops the copies of the records that begin in [from, to).
func (m *memoryCopies) remove(from, to uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.list.Load() != nil {
		m.list.Store(new(m.without(from, to)))
	}
}

// without returns a new list that lacks the copies that begin in [from, to).
func (m *memoryCopies) without(from, to uint64) []memoryCopy {
	list := m.list.Load()
	if list == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(*list), func(c memoryCopy) bool { return from <= c.position && c.position < to })
}

// first returns the copy with the lowest position among those that overlap n bytes at a position.
func (m *memoryCopies) first(position uint64, n int) (found memoryCopy, ok bool) {
	list := m.list.Load()
	if list == nil {
		return found, false
	}
	for _, c := range *list {
		if c.position < position+uint64(n) && position < c.end() && (!ok || c.position < found.position) {
			found, ok = c, true
		}
	}
	return found, ok
}

// read fills dst with the bytes at a position. It calls file for the ranges of which there is no copy.
func (m *memoryCopies) read(dst []byte, position uint64, file func(dst []byte, position uint64) error) error {
	for len(dst) > 0 {
		c, ok := m.first(position, len(dst))
		if !ok {
			return file(dst, position)
		}
		if c.position > position {
			if err := file(dst[:c.position-position], position); err != nil {
				return err
			}
			dst, position = dst[c.position-position:], c.position
		}
		n := copy(dst, c.raw[position-c.position:])
		dst, position = dst[n:], position+uint64(n)
	}
	return nil
}
