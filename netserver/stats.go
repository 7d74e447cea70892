package netserver

import (
	"maps"
	"sync/atomic"

	"github.com/leasemq/leasemq/protocol"
)

// counters holds the metrics of one loop, which updates each at most once per batch.
type counters struct {
	bytesIn, bytesOut atomic.Uint64
	frames            atomic.Uint64
	writes            atomic.Uint64
	wakes             atomic.Uint64
	panics            atomic.Uint64
}

// Stats holds the metrics of a Server. The counters start when the server does.
type Stats struct {
	Connections int    // open now, including those that are being closed or refused
	Accepted    uint64 // connections that were served
	Refused     uint64 // refused on arrival with TOO_MANY_CONNECTIONS or DRAINING
	// FailedAccepts counts connections that could not be accepted, usually for lack of system resources.
	FailedAccepts uint64

	// These count served connections by how they ended: the client closed or vanished, the broker sent a GOODBYE, or
	// the server stopped.
	ClosedByClient, ClosedByBroker, ClosedByStop uint64
	// Goodbyes counts the connections that the broker ended, by status. A SLOW_CONSUMER may not have received its
	// GOODBYE.
	Goodbyes map[protocol.Status]uint64

	// These are the open TLS connections, and the successful and failed handshakes. HandshakesFailed is nil if the
	// server does not use TLS.
	TLSConnections   int
	Handshakes       uint64
	HandshakesFailed map[HandshakeFailure]uint64

	Unread    int    // bytes in use of Options.UnreadBytes
	CutUnread uint64 // connections closed to stay within Options.UnreadBytes

	BytesIn, BytesOut uint64
	Frames            uint64 // frames that a Handler accepted
	Writes            uint64 // write calls; a batch or wake makes one for each connection that gets answers
	Wakes             uint64 // calls of Handler.Wake
	Panics            uint64 // panics in a Handler
}

// Stats returns the current metrics. Any goroutine may call it.
func (s *Server) Stats() Stats {
	st := Stats{
		Connections:    int(s.open.Load()),
		Accepted:       s.accepted.Load(),
		Refused:        s.refused.Load(),
		FailedAccepts:  s.failedAccepts.Load(),
		ClosedByClient: s.closedByClient.Load(),
		ClosedByBroker: s.closedByBroker.Load(),
		ClosedByStop:   s.closedByStop.Load(),
		Unread:         int(s.budget.counted()),
		CutUnread:      s.budget.evicted.Load(),
	}
	s.mu.Lock()
	st.Goodbyes = maps.Clone(s.goodbyes)
	s.mu.Unlock()
	if s.opts.TLS != nil {
		st.TLSConnections, st.Handshakes = int(s.tls.open.Load()), s.tls.succeeded.Load()
		s.tls.mu.Lock()
		st.HandshakesFailed = maps.Clone(s.tls.failed)
		s.tls.mu.Unlock()
	}
	for _, l := range s.allLoops() {
		c := &l.counters
		st.BytesIn += c.bytesIn.Load()
		st.BytesOut += c.bytesOut.Load()
		st.Frames += c.frames.Load()
		st.Writes += c.writes.Load()
		st.Wakes += c.wakes.Load()
		st.Panics += c.panics.Load()
	}
	return st
}

// Named returns the connection metrics under the names that they have in the answer to STATS.
func (st Stats) Named() []protocol.Stat {
	list := []protocol.Stat{
		{Name: "connections", Value: uint64(st.Connections)},
		{Name: "connections_accepted", Value: st.Accepted},
		{Name: "connections_refused", Value: st.Refused},
		{Name: "accepts_failed", Value: st.FailedAccepts},
		{Name: "connections_cut_unread", Value: st.CutUnread},
		{Name: "unread_bytes", Value: uint64(st.Unread)},
	}
	if st.HandshakesFailed == nil {
		return list
	}
	list = append(list, protocol.Stat{Name: "connections_tls", Value: uint64(st.TLSConnections)},
		protocol.Stat{Name: "tls_handshakes", Value: st.Handshakes})
	for _, why := range HandshakeFailures {
		list = append(list, protocol.Stat{Name: "tls_handshakes_failed_" + string(why), Value: st.HandshakesFailed[why]})
	}
	return list
}
