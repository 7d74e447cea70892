package mmaplog

import (
	"fmt"
	"slices"
)

// Hold keeps segments from being removed while somebody copies them. Its methods are safe for concurrent use.
type Hold struct {
	log  *Log
	from uint64 // guarded by Log.segMu
}

// Hold keeps all segments that there are, until Move and Release. First is the position at which the oldest file
// begins.
func (l *Log) Hold() (h *Hold, first uint64) {
	l.segMu.Lock()
	defer l.segMu.Unlock()
	h = &Hold{log: l, from: l.geo.base(l.segments.Load().first)}
	l.holds = append(l.holds, h)
	return h, h.from
}

// Move lets the segments go that end at or below position.
func (h *Hold) Move(position uint64) {
	h.log.segMu.Lock()
	defer h.log.segMu.Unlock()
	h.from = max(h.from, position)
}

// Release lets all segments go. It may be called again.
func (h *Hold) Release() {
	l := h.log
	l.segMu.Lock()
	defer l.segMu.Unlock()
	l.holds = slices.DeleteFunc(l.holds, func(other *Hold) bool { return other == h })
}

// heldFrom is the position from which on segments are held. It needs segMu.
func (l *Log) heldFrom() uint64 {
	from := ^uint64(0)
	for _, h := range l.holds {
		from = min(from, h.from)
	}
	return from
}

// Held tells whether the segment that ends at a position is held.
func (l *Log) Held(end uint64) bool {
	l.segMu.Lock()
	defer l.segMu.Unlock()
	return end > l.heldFrom()
}

// ReadFile fills dst with the bytes of the segment files from position on, headers of segments included. The range must
// lie in one segment and below Written. ErrRemoved: its segment was removed.
func (l *Log) ReadFile(dst []byte, position uint64) error {
	end := position + uint64(len(dst))
	if len(dst) == 0 || end < position || end > l.written.Load() || l.geo.segment(position) != l.geo.segment(end-1) {
		return fmt.Errorf("mmaplog: read of %d bytes at position %d: they must lie in one segment and below %d", len(dst), position, l.written.Load())
	}
	_, err := l.readFile(dst, position)
	return err
}
