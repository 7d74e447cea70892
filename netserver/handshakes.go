package netserver

import (
	"container/list"
	"sync"
)

// handshakes lists the connections of the TLS port that count against the cap and have not finished their handshake.
// Anybody can open such connections, so at the cap the oldest one gives its place to a new connection. Otherwise
// silent connections would lock everybody out until they time out.
type handshakes struct {
	mu      sync.Mutex
	pending list.List // of *stream, oldest first; the value is nil after an eviction
}

func (h *handshakes) add(st *stream) *list.Element {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.pending.PushBack(st)
}

// remove takes a connection off the list, and reports whether it still has its place under the cap.
func (h *handshakes) remove(e *list.Element) (hasPlace bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.pending.Remove(e)
	return e.Value != nil
}

// evictOldest closes the oldest connection if there are more than keep, and reports whether it did. The caller then
// owns that connection's place under the cap.
func (h *handshakes) evictOldest(keep int) bool {
	h.mu.Lock()
	if h.pending.Len() <= keep {
		h.mu.Unlock()
		return false
	}
	oldest := h.pending.Front()
	st := h.pending.Remove(oldest).(*stream)
	oldest.Value = nil
	h.mu.Unlock()
	_ = st.socket.Close()
	return true
}
