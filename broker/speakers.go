package broker

import "github.com/leasemq/leasemq/protocol"

// A connection speaks for the sessions that its requests have named: it is told what becomes of them, and what it has
// unread may be their sign of life. Each loop has a list of such connections for each session, the newest first.

// speaker is the place of a connection in the list of a session.
type speaker struct{ newer, older *connState }

// maxConnSessions is how many sessions a connection is remembered to speak for.
const maxConnSessions = 1024

// speaksFor notes that a session is spoken for by a connection of this loop.
func (l *Loop) speaksFor(c *connState, session uint64) {
	if _, ok := c.sessions[session]; ok || len(c.sessions) >= maxConnSessions {
		return
	}
	if c.sessions == nil {
		c.sessions = map[uint64]speaker{}
	}
	older := l.speakers[session]
	if older != nil {
		older.sessions[session] = speaker{c, older.sessions[session].older}
	}
	c.sessions[session] = speaker{older: older}
	l.speakers[session] = c
}

// silence is for a connection that was closed: it speaks for nobody any more.
func (l *Loop) silence(c *connState) {
	for id, s := range c.sessions {
		if s.older != nil {
			s.older.sessions[id] = speaker{s.newer, s.older.sessions[id].older}
		}
		switch {
		case s.newer != nil:
			s.newer.sessions[id] = speaker{s.newer.sessions[id].newer, s.older}
		case s.older != nil:
			l.speakers[id] = s.older
		default:
			delete(l.speakers, id)
		}
	}
	c.sessions = nil
}

// tell pushes something to the connections that speak for a session and have a feature.
func (l *Loop) tell(session, feature uint64, push protocol.Opcode, m protocol.Body, gate uint64) {
	for c := l.speakers[session]; c != nil; c = c.sessions[session].older {
		if c.features&feature != 0 {
			l.push(c, push, m, gate)
		}
	}
}

// tellEnded tells the connections that spoke for a session that it is over.
func (l *Loop) tellEnded(item *inboxItem) {
	for c := l.speakers[item.ended]; c != nil; {
		l.push(c, protocol.OpSessionEnded, &protocol.SessionEnded{Session: item.ended, Reason: item.reason}, item.gate)
		older := c.sessions[item.ended].older
		delete(c.sessions, item.ended)
		c = older
	}
	delete(l.speakers, item.ended)
}
