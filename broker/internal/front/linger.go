package front

import "time"

// When many connections each send a message now and then, a single broker lets their messages gather for a moment
// before it flushes them. A sender that waits for each answer would lose throughput by that, so the wait is only a
// fraction of the time between a connection's sends. A few senders never cause a wait, whatever their pace. A cluster
// does not wait, because its messages already gather while the previous entries are replicated.

const (
	// manySends is how many sends of other connections must lie between two sends of one connection.
	manySends = 32
	// lingerDivisor is the ratio of the time between those two sends to the wait.
	lingerDivisor = 4
)

// sendMark says when a connection last sent messages.
type sendMark struct {
	number uint64        // of that SEND among those of all connections, from 1
	at     time.Duration // on the monotonic clock
}

// sendCounter numbers the SENDs of all connections. The journal lock guards it.
type sendCounter struct{ sends uint64 }

// note advances the mark of a connection to a SEND that was read at the given time, and returns how long the log may
// linger because of it.
func (s *sendCounter) note(mark *sendMark, at time.Duration) (linger time.Duration) {
	s.sends++
	if mark.number != 0 && s.sends-mark.number > manySends {
		linger = (at - mark.at) / lingerDivisor
	}
	*mark = sendMark{s.sends, at}
	return linger
}

// noteSend is called for each SEND before it is decided. The caller holds the journal lock.
func (fr *Front) noteSend(c *conn, at time.Duration) {
	if linger := fr.sends.note(&c.lastSend, at); linger > 0 && fr.Options.Quorum == nil {
		fr.Log.Linger(linger)
	}
}
