package client

import (
	"errors"
	"sync"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// minBeatGap is the shortest time between the answer to a heartbeat and the next heartbeat, even if the answer was
// late.
const minBeatGap = protocol.MinHeartbeatMs * time.Millisecond

// heart sends the heartbeats of all sessions of a client, from a timer that handlers cannot block. When one heartbeat
// is due, it also sends those of all sessions that are at least halfway through their interval, in the same write.
// Sessions with the same interval thus soon become synchronized.
//
// A session has at most one unanswered heartbeat. If the connection is lost, that heartbeat is sent again on the next
// one. If a connection drops it silently, the connection's watchdog closes the connection.
type heart struct {
	client *Client

	mu    sync.Mutex
	timer *time.Timer
	at    time.Time // when timer fires; zero if it is not running
}

// beatBy ensures that the timer fires no later than at.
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

// stop stops the timer. All sessions have ended, so a concurrent beat has nothing to do.
func (h *heart) stop() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.timer != nil {
		h.timer.Stop()
	}
}

// beat returns a heartbeat to submit, or else the time when the next one is due. It returns neither if the session has
// ended or has an unanswered heartbeat.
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
	x.notify = func(x *call) { s.afterBeat(x, now) }
	s.beating = x
	return x, time.Time{}
}

// afterBeat handles the result of the periodic heartbeat that began at the given time, and schedules the next one.
func (s *Session) afterBeat(x *call, began time.Time) {
	s.mu.Lock()
	s.beating = nil
	s.nextBeat(began, time.Now().Add(minBeatGap))
	due := s.mustBeat
	s.mu.Unlock()
	s.heartbeatOver(x, x.err)
	if s.Err() == nil {
		s.sendProgress()
		s.reportStalled()
		s.client.heart.beatBy(due)
	}
}

// nextBeat schedules the heartbeat after one that began at the given time, but not before soonest. The caller holds mu.
func (s *Session) nextBeat(began, soonest time.Time) {
	s.mayBeat, s.mustBeat = began.Add(s.interval/2), began.Add(s.interval)
	if s.mayBeat.Before(soonest) {
		s.mayBeat = soonest
	}
	if s.mustBeat.Before(soonest) {
		s.mustBeat = soonest
	}
}

// newHeartbeat returns a HEARTBEAT call. The caller holds mu.
func (s *Session) newHeartbeat() *call {
	request := s.heartbeatRequest()
	x := s.client.link.newCall(protocol.OpHeartbeat, 0, 1<<minFrameClass)
	x.frame.b = request.Append(x.frame.b)
	x.answer = new(protocol.HeartbeatAnswer)
	return x
}

// heartbeatOver updates the session from the result of a heartbeat, and frees the call.
func (s *Session) heartbeatOver(x *call, err error) {
	sentAt, answer := x.sentAt, x.answer.(*protocol.HeartbeatAnswer)
	s.client.link.free(x)
	if err != nil {
		s.noteMove(err)
		s.endIfLost(err)
		return
	}
	s.client.link.hasStandby.Store(answer.HasStandby)
	s.mu.Lock()
	defer s.mu.Unlock()
	if sentAt.After(s.aliveAt) {
		s.aliveAt, s.moveGrace = sentAt, 0
	}
	if sentAt.After(s.disconnectedAt) {
		s.disconnectedAt = time.Time{}
	}
	if answer.LeaseClockMs != 0 {
		s.clock.observe(time.Duration(answer.LeaseClockMs)*time.Millisecond, sentAt, time.Now())
	}
	// The version can decrease after a power loss or a restored backup. 0 means that it is unknown.
	if v := answer.GroupVersion; v != 0 && v != s.groupVersion {
		s.groupVersion = v
		s.signalQueuesChanged()
	}
	s.leasesLost = answer.LeasesLost
	s.stalls.after = milliseconds(answer.StalledMs)
	s.draining = answer.Draining
	select {
	case s.answered <- struct{}{}:
	default:
	}
}

// markProgress records that the session has made progress: it has acked a message, or a handler has changed a lease.
func (s *Session) markProgress() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.progressAt = time.Now()
}

// addLeases counts n messages that arrived at the given time. Their arrival counts as progress only if the session held
// no others. The caller holds s.mu.
func (s *Session) addLeases(n int, at time.Time) {
	if s.numLeases == 0 {
		s.progressAt = at
	}
	s.numLeases += n
}

// heartbeatRequest returns the body of a heartbeat. The caller holds mu.
func (s *Session) heartbeatRequest() protocol.HeartbeatRequest {
	now := time.Now()
	h := protocol.HeartbeatRequest{
		Session: s.id, GroupVersion: s.groupVersion,
		Held: uint32(s.numLeases), Timestamp: uint64(now.UnixMilli()),
	}
	if s.isShared { // other processes pop and ack too, so let the broker check what the session holds
		h.Held = 1
	}
	if s.collecting.Load() { // the broker would take the wait for a stall; reportStalled still covers the handlers
		h.Held = 0
	}
	if h.Held > 0 {
		h.ProgressMs = uint32(min(now.Sub(s.progressAt).Milliseconds(), 1<<32-1))
	}
	if n := s.handling.Load(); n > 0 {
		h.Held = uint32(n)
		h.ProgressMs = uint32(min(max(now.UnixNano()-s.handledAt.Load(), 0)/int64(time.Millisecond), 1<<32-1))
	}
	h.CloseGraceMs = uint32(s.grace.Milliseconds())
	h.Will = s.wantsWill && s.client.link.will.isReliedOn()
	h.Leaving = s.isLeaving.Load() && !s.isCrashing.Load()
	return h
}

// sessionOver reports whether err means that the broker has ended the session.
func sessionOver(err error) bool {
	return errors.Is(err, ErrSessionNotFound) || errors.Is(err, ErrSessionFenced)
}
