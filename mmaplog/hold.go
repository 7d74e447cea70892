package mmaplog

import (
	"fmt"
	"slices"
)

// Hold prevents the deletion of segments while a backup copies them. Its methods are safe for concurrent use.
type Hold struct {
	log  *Log
	from uint64 // guarded by Log.segMu
}

// Hold prevents the deletion of all segments until Move or Release is called. It also returns the base position of the
// oldest segment.
func (l *Log) Hold() (h *Hold, first uint64) {
	l.segMu.Lock()
	defer l.segMu.Unlock()
	h = &Hold{log: l, from: l.geo.base(l.segments.Load().first)}
	l.holds = append(l.holds, h)
	return h, h.from
}

// Move releases the segments that end at or below position.
func (h *Hold) Move(position uint64) {
	h.log.segMu.Lock()
	defer h.log.segMu.Unlock()
	h.from = max(h.from, position)
}

// Release releases all segments. It may be called more than once.
func (h *Hold) Release() {
	l := h.log
	l.segMu.Lock()
	defer l.segMu.Unlock()
	l.holds = slices.DeleteFunc(l.holds, func(other *Hold) bool { return other == h })
}

// heldFrom returns the lowest position that a Hold protects. The caller holds segMu.
func (l *Log) heldFrom() uint64 {
	from := ^uint64(0)
	for _, h := range l.holds {
		from = min(from, h.from)
	}
	return from
}

// Held reports whether a Hold protects the segment that ends at the given position.
func (l *Log) Held(end uint64) bool {
	l.segMu.Lock()
	defer l.segMu.Unlock()
	return end > l.heldFrom()
}

// ReadFile fills dst with the raw bytes of a segment file, including its header, starting at position. The range must
// lie within one segment and below Written. The error wraps ErrRemoved if the segment was deleted.
func (l *Log) ReadFile(dst []byte, position uint64) error {
	err := l.checkFileRange(len(dst), position)
	if err == nil {
		_, err = l.readFile(dst, position)
	}
	return err
}

func (l *Log) checkFileRange(n int, position uint64) error {
	end := position + uint64(n)
	if n == 0 || end < position || end > l.written.Load() || l.geo.segment(position) != l.geo.segment(end-1) {
		return fmt.Errorf("mmaplog: read of %d bytes at position %d: they must lie in one segment and below %d", n, position, l.written.Load())
	}
	return nil
}
