package front

import (
	"sync"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

// A connection belongs to the sessions that its requests have named. It receives their pushes, and its unread input
// counts as their sign of life. Each loop keeps a list of such connections for each session, newest first.

// sessionLink is the place of a connection in the list of a session.
type sessionLink struct{ newer, older *conn }

// connectedSessions counts, for each session, the loops that have one of its connections. It is safe for concurrent
// use.
type connectedSessions struct {
	mu    sync.Mutex
	loops map[uint64]int
}

func (s *connectedSessions) add(session uint64, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.loops == nil {
		s.loops = map[uint64]int{}
	}
	if s.loops[session] += n; s.loops[session] == 0 {
		delete(s.loops, session)
	}
}

func (s *connectedSessions) has(session uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loops[session] > 0
}

// maxConnSessions is the most sessions that are tracked for one connection.
const maxConnSessions = 1024

// trackSession adds a connection to the list of a session.
func (l *Loop) trackSession(c *conn, session uint64) {
	if _, ok := c.sessions[session]; ok || len(c.sessions) >= maxConnSessions {
		return
	}
	if c.sessions == nil {
		c.sessions = map[uint64]sessionLink{}
	}
	older := l.sessionConns[session]
	if older != nil {
		older.sessions[session] = sessionLink{c, older.sessions[session].older}
	} else {
		l.front.connected.add(session, 1)
	}
	c.sessions[session] = sessionLink{older: older}
	l.sessionConns[session] = c
}

// untrackSessions removes a closed connection from the lists of its sessions.
func (l *Loop) untrackSessions(c *conn) {
	for id, s := range c.sessions {
		live, isLive := l.front.State.Sessions.Live(id)
		if isLive {
			live.Excuse(l.front.State.Sessions.SlowMs()) // no marker round can ask this connection any more
		}
		if s.older != nil {
			s.older.sessions[id] = sessionLink{s.newer, s.older.sessions[id].older}
		}
		switch {
		case s.newer != nil:
			s.newer.sessions[id] = sessionLink{s.newer.sessions[id].newer, s.older}
		case s.older != nil:
			l.sessionConns[id] = s.older
		default:
			delete(l.sessionConns, id)
			l.front.connected.add(id, -1)
			if isLive && !c.peer.ClosedByBroker() {
				live.Disconnected()
			}
		}
	}
	c.sessions = nil
}

// onEachLoop has do run on every loop, with the current end of the log as the gate. The caller holds the journal lock.
func (fr *Front) onEachLoop(do func(l *Loop, gate uint64)) {
	gate := fr.Log.Appended()
	for _, l := range fr.loops() {
		l.put(inboxItem{call: func() { do(l, gate) }})
		l.wakeSoon()
	}
}

// Push implements leader.Front.
func (fr *Front) Push(feature uint64, code protocol.Opcode, pushes ...request.Push) {
	if len(pushes) == 0 {
		return
	}
	fr.onEachLoop(func(l *Loop, gate uint64) {
		for _, p := range pushes {
			for c := l.sessionConns[p.Session]; c != nil; c = c.sessions[p.Session].older {
				if c.pops.Features&feature != 0 || feature == 0 && c.pops.Version >= 3 { // new pushes have no feature
					l.push(c, code, p.Body, gate)
				}
			}
		}
	})
}

// SessionEnded implements leader.Front.
func (fr *Front) SessionEnded(session uint64, reason protocol.Reason) {
	fr.onEachLoop(func(l *Loop, gate uint64) {
		if l.sessionConns[session] != nil {
			fr.connected.add(session, -1)
		}
		for c := l.sessionConns[session]; c != nil; {
			l.push(c, protocol.OpSessionEnded, &protocol.SessionEnded{Session: session, Reason: reason}, gate)
			older := c.sessions[session].older
			delete(c.sessions, session)
			c = older
		}
		delete(l.sessionConns, session)
	})
}

// IsConnected implements leader.Front.
func (fr *Front) IsConnected(session uint64) bool { return fr.connected.has(session) }
