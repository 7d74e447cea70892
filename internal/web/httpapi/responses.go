package httpapi

import (
	"container/list"
	"crypto/tls"
	"net"
	"sync"
)

const (
	// smallResponseBytes is the size up to which a response needs no budget.
	smallResponseBytes = 4 << 10
	// progressBytes is how much of a response a client must accept to count as reading.
	progressBytes = 32 << 10
)

// responseBudget bounds the memory of the responses that are being written. When it is full, it disconnects the clients
// that have gone longest without reading, so that they cannot keep others from getting their responses.
type responseBudget struct {
	mu        sync.Mutex
	freeBytes int
	held      list.List // of *heldResponse; the first has gone longest without progress
}

// heldResponse is the share of one response in a responseBudget.
type heldResponse struct {
	budget *responseBudget
	conn   net.Conn
	bytes  int
	place  *list.Element // nil if the response has no share; guarded by budget.mu
}

// hold takes memory for a response on conn. The caller must call release after writing.
func (b *responseBudget) hold(conn net.Conn, bytes int) *heldResponse {
	if bytes <= smallResponseBytes {
		return nil
	}
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn() // closing the TLS connection could wait for the client
	}
	h := &heldResponse{budget: b, conn: conn, bytes: bytes}
	var evicted []*heldResponse
	b.mu.Lock()
	for b.freeBytes < bytes && b.held.Len() > 0 {
		slowest := b.held.Front().Value.(*heldResponse)
		b.remove(slowest)
		evicted = append(evicted, slowest)
	}
	b.freeBytes -= bytes
	h.place = b.held.PushBack(h)
	b.mu.Unlock()
	for _, slow := range evicted {
		_ = slow.conn.Close() // its write fails, and its handler returns
	}
	return h
}

// remove frees the share of h, if it has one. The caller holds b.mu.
func (b *responseBudget) remove(h *heldResponse) {
	if h.place != nil {
		b.held.Remove(h.place)
		h.place = nil
		b.freeBytes += h.bytes
	}
}

// noteProgress records that the client has accepted a part of the response. h may be nil.
func (h *heldResponse) noteProgress() {
	if h == nil {
		return
	}
	h.budget.mu.Lock()
	defer h.budget.mu.Unlock()
	if h.place != nil {
		h.budget.held.MoveToBack(h.place)
	}
}

// release frees the memory of the response. h may be nil.
func (h *heldResponse) release() {
	if h == nil {
		return
	}
	h.budget.mu.Lock()
	defer h.budget.mu.Unlock()
	h.budget.remove(h)
}
