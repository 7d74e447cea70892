package client

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// limits are what HELLO told.
type limits struct {
	credit int // unanswered request bytes, headers included
	frame  int // bytes of a frame, header included
	body   int // bytes of a message body as stored

	// sessionCredit: requests of sessions have a credit of their own, as large (protocol.FeatureSessionCredit).
	sessionCredit bool
	// closeGrace: sessions may end with their connection (protocol.FeatureCloseGrace).
	closeGrace bool
	unseen     bool // the broker knows CauseUnseen
	ruleList   bool // and rules that came after its first release (protocol.FeatureRuleList)
	reject     bool // and CauseReject
	progress   bool // and PROGRESS
	ownLengths bool // messages may have leases of their own length
	priorities bool // the broker reads the priority of a message
}

// known is the cause that the broker takes for x: x itself, or the nearest one if the broker is too old for it.
func (c *Client) known(x Cause) Cause {
	switch l := c.link.limits.Load(); {
	case x == CauseUnseen && !l.unseen:
		return CausePostponed
	case x == CauseReject && !l.reject:
		c.noReject.Do(func() {
			c.link.log.Warn("the broker is too old for dead letters: a rejection counts as a failure and is "+
				"retried", "broker", c.link.addr)
		})
		return CauseFailed
	}
	return x
}

// mostReserve is how much of the credit at most is kept for urgent calls.
const mostReserve = 16 << 10

// ordinary is the part of the credit that calls which are not urgent may use: a heartbeat finds room
// however many sends are unanswered.
func (l *limits) ordinary() int { return l.credit - min(l.credit/16, mostReserve) }

// pops is the part of the sessions' own credit that pops may use: acks find room however many pops wait.
func (l *limits) pops() int { return l.credit / 4 * 3 }

// mostWriteBytes is about how much goes into one write.
const mostWriteBytes = 256 << 10

// take moves the calls that may be sent now from the lists to pending and appends their frames to
// frames, each with a reference for the writer. (Not the calls: they may be over before the write is.) If only is set, it
// takes that call or none, and none while another is unanswered.
func (l *link) take(to *conn, frames []*frame, only *call) []*frame {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn != to || to.unwritable.Load() {
		return frames
	}
	lim := l.limits.Load()
	var now time.Time
	for bytes := 0; bytes < mostWriteBytes; {
		c := l.next(lim)
		if c == nil || only != nil && (c != only || len(l.pending) > 0) {
			break
		}
		n := len(c.frame.b)
		l.list(c).remove(c)
		if now.IsZero() {
			now = time.Now()
		}
		l.lastID++
		c.header.RequestID, c.header.BodyLen = l.lastID, uint32(n-protocol.HeaderBytes)
		h := c.header
		h.Flags = l.requestFlags(c)
		h.Put(c.frame.b)
		if !c.sent {
			c.retryUntil = now.Add(c.retryFor)
		}
		c.state, c.sent, c.sentAt = callInFlight, true, now
		c.lone = c.awaited && n <= smallFrameBytes && len(l.pending) == 0
		l.pending[l.lastID] = c
		*l.used(lim, c.op()) += n
		bytes += n
		c.frame.retain()
		frames = append(frames, c.frame)
	}
	to.open = len(l.pending)
	return frames
}

// next is the call that is sent next; nil: there is none, or no credit for it. The caller holds mu.
func (l *link) next(lim *limits) *call {
	fits := func(c *call, used, credit int) bool { return c != nil && (used == 0 || used+len(c.frame.b) <= credit) }
	urgent, pop, other := l.urgent.first, l.pops.first, l.ordinary.first
	if l.throttled != nil {
		if pop = nil; other != nil && other.op() != protocol.OpHello { // a probe must pass
			other = nil
		}
	}
	ordinary := lim.credit
	if l.mostUnanswered > 0 {
		ordinary = min(ordinary, l.mostUnanswered)
	}
	if lim.sessionCredit { // neither kind waits for the other
		switch {
		case fits(urgent, l.ofSessions, lim.credit):
			return urgent
		case fits(pop, l.ofSessions, lim.pops()):
			return pop
		case fits(other, l.unanswered, ordinary):
			return other
		}
		return nil
	}
	c, credit := urgent, lim.credit
	if c == nil {
		c, credit = other, lim.ordinary()
		if c == nil || pop != nil && pop.turn < c.turn {
			c = pop
		}
	}
	if !fits(c, l.unanswered, credit) {
		return nil
	}
	return c
}

// used is what is used of the credit that calls of op count against.
func (l *link) used(lim *limits, op protocol.Opcode) *int {
	if lim.sessionCredit && op.OfSession() {
		return &l.ofSessions
	}
	return &l.unanswered
}
