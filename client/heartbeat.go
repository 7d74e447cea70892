package client

import (
	"errors"
	"sync"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// leastBeat is the shortest time from the answer to a heartbeat to the next one, however late the answer was.
const leastBeat = protocol.MinHeartbeatMs * time.Millisecond

// heart sends the heartbeats of a client's sessions, by a timer that no handler can hold up. Those that beat at about
// the same time do so together, in one write: when one is due, each goes along that has half of its interval behind it.
// So sessions with the same interval soon have one rhythm, whenever they began.
//
// A session has at most one heartbeat unanswered: one that is lost with its connection goes out again on the next, and
// a connection that swallows it is given up by its watchdog.
type heart struct {
	client *Client

	mu    sync.Mutex
	timer *time.Timer
	at    time.Time // when it runs; zero: it does not
}

// beatBy has the heart look at the sessions at a moment, or before.
func (h *heart) beatBy(at time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.at.IsZero() && !at.Before(h.at) {
		return
	}
	if h.at = at; h.timer == nil {
		h.timer = time.AfterFunc(time.Until(at), h.beat)
	} else {
		h.timer.Reset(time.Until(at))
	}
}

func (h *heart) beat() {
	h.mu.Lock()
	h.at = time.Time{}
	h.mu.Unlock()
	now := time.Now()
	var calls []*call
	var next time.Time
	for _, s := range h.client.live() {
		x, due := s.beat(now)
		switch {
		case x != nil:
			calls = append(calls, x)
		case !due.IsZero() && (next.IsZero() || due.Before(next)):
			next = due
		}
	}
	h.client.link.submitAll(calls)
	if !next.IsZero() {
		h.beatBy(next)
	}
}

// stop ends the timer. All sessions are over, so a beat that has begun finds nothing to do.
func (h *heart) stop() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.timer != nil {
		h.timer.Stop()
	}
}

// beat is a heartbeat to be submitted, or when the next one is due; neither while one is unanswered.
func (s *Session) beat(now time.Time) (x *call, due time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil || s.beating != nil {
		return nil, time.Time{}
	}
	if now.Before(s.mayBeat) {
		return nil, s.mustBeat
	}
	x = s.newHeartbeat()
	x.notify = func(x *call) { s.beaten(x, now) }
	s.beating = x
	return x, time.Time{}
}

// beaten notes what became of the heartbeat that began at a moment.
func (s *Session) beaten(x *call, began time.Time) {
	s.mu.Lock()
	s.beating = nil
	s.nextBeat(began, time.Now().Add(leastBeat))
	due := s.mustBeat
	s.mu.Unlock()
	s.heartbeatOver(x, x.err)
	if s.Err() == nil {
		s.tellProgress()
		s.reportStalled()
		s.client.heart.beatBy(due)
	}
}

// nextBeat sets the time of the heartbeat after one that began at a moment. The caller holds mu.
func (s *Session) nextBeat(began, soonest time.Time) {
	s.mayBeat, s.mustBeat = began.Add(s.interval/2), began.Add(s.interval)
	if s.mayBeat.Before(soonest) {
		s.mayBeat = soonest
	}
	if s.mustBeat.Before(soonest) {
		s.mustBeat = soonest
	}
}

// newHeartbeat makes a heartbeat. The caller holds mu.
func (s *Session) newHeartbeat() *call {
	request := s.vitals()
	x := s.client.link.newCall(protocol.OpHeartbeat, 0, 1<<leastFrameClass)
	x.frame.b = request.Append(x.frame.b)
	x.answer = new(protocol.HeartbeatAnswer)
	return x
}

// heartbeatOver notes what became of a heartbeat, and frees it.
func (s *Session) heartbeatOver(x *call, err error) {
	sentAt, answer := x.sentAt, x.answer.(*protocol.HeartbeatAnswer)
	s.client.link.free(x)
	if err != nil {
		s.heard(err)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if sentAt.After(s.aliveAt) {
		s.aliveAt = sentAt
	}
	if sentAt.After(s.cutAt) {
		s.cutAt = time.Time{}
	}
	// It is lower after a power loss of the broker, and when a backup was restored. 0 says nothing.
	if v := answer.GroupVersion; v != 0 && v != s.groupVersion {
		s.groupVersion = v
		s.signalShared()
	}
	s.leasesLost = answer.LeasesLost
	s.stalls.after = milliseconds(answer.StalledMs)
	s.draining = answer.Draining
	select {
	case s.answered <- struct{}{}:
	default:
	}
}

// moved notes that the work of the session has got on: a message was finished, or a handler has asked for something.
func (s *Session) moved() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.progressAt = time.Now()
}

// takes notes messages that arrived at a time. Who has some does not get on by taking more. The caller holds s.mu.
func (s *Session) takes(n int, at time.Time) {
	if s.held == 0 {
		s.progressAt = at
	}
	s.held += n
}

// vitals is what a heartbeat says. The caller holds mu.
func (s *Session) vitals() protocol.HeartbeatRequest {
	now := time.Now()
	h := protocol.HeartbeatRequest{
		Session: s.id, GroupVersion: s.groupVersion,
		Held: uint32(s.held), Timestamp: uint64(now.UnixMilli()),
	}
	if s.joint { // other processes pop and ack too: the broker looks up whether the session holds anything
		h.Held = 1
	}
	if h.Held > 0 {
		h.ProgressMs = uint32(min(now.Sub(s.progressAt).Milliseconds(), 1<<32-1))
	}
	if n := s.handling.Load(); n > 0 {
		h.Held = uint32(n)
		h.ProgressMs = uint32(min(max(now.UnixNano()-s.handledAt.Load(), 0)/int64(time.Millisecond), 1<<32-1))
	}
	if s.client.link.limits.Load().closeGrace {
		h.CloseGraceMs = uint32(s.grace.Milliseconds())
	}
	return h
}

// sessionOver tells whether err says that the session it is about has ended.
func sessionOver(err error) bool {
	return errors.Is(err, ErrSessionNotFound) || errors.Is(err, ErrSessionFenced)
}
