package netserver

import (
	"maps"
	"sync/atomic"

	"github.com/leasemq/leasemq/protocol"
)

// counters are one loop's; it adds to them once a batch or less.
type counters struct {
	bytesIn, bytesOut atomic.Uint64
	frames            atomic.Uint64
	writes            atomic.Uint64
	wakes             atomic.Uint64
	panics            atomic.Uint64
}

// Stats are the figures of a Server since its start.
type Stats struct {
	Connections int    // open now, those that are being closed or refused included
	Accepted    uint64 // connections that were served
	Refused     uint64 // told TOO_MANY_CONNECTIONS or DRAINING at once
	// FailedAccepts counts attempts to accept a connection for which the system lacked something.
	FailedAccepts uint64

	// Served connections that ended: the client closed or vanished; the broker said a GOODBYE; the server stopped.
	ClosedByClient, ClosedByBroker, ClosedByStop uint64
	// Goodbyes counts connections that the broker ended, by the status told; SLOW_CONSUMER may go unsaid.
	Goodbyes map[protocol.Status]uint64

	// Of the port with TLS: connections open now, handshakes that succeeded, and those that failed. Without such a port
	// HandshakesFailed is nil.
	TLSConnections   int
	Handshakes       uint64
	HandshakesFailed map[HandshakeFailure]uint64

	Unread    int    // bytes that connections hold of Options.UnreadBytes
	CutUnread uint64 // connections closed because all held too much

	BytesIn, BytesOut uint64
	Frames            uint64 // accepted by a Handler
	Writes            uint64 // calls; a batch or a wake makes one for each connection that gets answers
	Wakes             uint64 // runs of Handler.Wake
	Panics            uint64 // of a Handler
}

// Stats reads the figures; any goroutine may.
func (s *Server) Stats() Stats {
	st := Stats{
		Connections:    int(s.open.Load()),
		Accepted:       s.accepted.Load(),
		Refused:        s.refused.Load(),
		FailedAccepts:  s.failedAccepts.Load(),
		ClosedByClient: s.closedByClient.Load(),
		ClosedByBroker: s.closedByBroker.Load(),
		ClosedByStop:   s.closedByStop.Load(),
		Unread:         int(s.budget.used.Load()),
		CutUnread:      s.budget.cut.Load(),
	}
	s.mu.Lock()
	st.Goodbyes = maps.Clone(s.goodbyes)
	s.mu.Unlock()
	if s.opts.TLS != nil {
		st.TLSConnections, st.Handshakes = int(s.tls.open.Load()), s.tls.shaken.Load()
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

// Named are the figures of connections as the broker's answer to STATS has them.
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
