package netserver

import (
	"container/list"
	"sync"
)

// handshakes lists the TLS connections that count toward the connection limit and have not finished their handshake.
// Opening one needs no credentials, so at the limit the oldest gives its place to a new connection. Otherwise silent
// connections would lock out all clients until they time out.
type handshakes struct {
	mu      sync.Mutex
	pending list.List // holds *stream, oldest first; an evicted element's value is nil
}

func (h *handshakes) add(st *stream) *list.Element {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.pending.PushBack(st)
}

// remove takes a connection off the list. It returns false if the connection was evicted, and so has lost its place.
func (h *handshakes) remove(e *list.Element) (hasPlace bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.pending.Remove(e)
	return e.Value != nil
}

// evictOldest closes the oldest connection if there are more than keep, and reports whether it did. The caller then
// owns that connection's place within the connection limit.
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
