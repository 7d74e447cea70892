package client

import (
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client/internal/locator"
)

// failoverTime is how long after the loss of a connection the client retries without backing off further.
const failoverTime = 10 * time.Second

// connectSchedule says how long an attempt to connect may take, and how soon the next one follows. Both are short
// enough to keep the client's sessions alive.
type connectSchedule struct {
	maxTimeout time.Duration // Options.ConnectTimeout

	grace          atomic.Int64 // the shortest close grace of a live session, in ns; 0 if none has one
	sessionTimeout atomic.Int64 // the shortest timeout of a live session, in ns; 0 if there is no session

	// The supervisor sets these fields while no attempt is running.
	lostAt      time.Time     // when the latest connection was lost
	connectTime time.Duration // how long the latest connection took to establish
}

func (s *connectSchedule) setSessions(timeout, grace time.Duration) {
	s.sessionTimeout.Store(int64(timeout))
	s.grace.Store(int64(grace))
}

func (s *connectSchedule) hasSessions() bool { return s.sessionTimeout.Load() > 0 }

// maxWait returns the longest wait between two attempts to connect. It is short while a session is alive, for two
// reasons. A broker that is back must get a heartbeat before the session times out. And only recent refusals prove that
// the broker is still down, which lets handlers continue.
func (s *connectSchedule) maxWait(failsOver bool) time.Duration {
	most := maxBackOff
	if haste := time.Duration(s.sessionTimeout.Load()); haste > 0 {
		most = min(maxSessionReconnectWait, haste/4)
	}
	if grace := time.Duration(s.grace.Load()); s.isInGrace() {
		most = min(most, grace/8)
	} else if grace > 0 { // a broker that was frozen starts the grace period when it resumes
		most = min(most, grace/2)
	}
	if failsOver && time.Since(s.lostAt) < failoverTime {
		most = min(most, locator.NextAddressAfter)
	}
	return most
}

// isInGrace reports whether the shortest close grace has not passed since the connection was lost.
func (s *connectSchedule) isInGrace() bool {
	return time.Since(s.lostAt) < time.Duration(s.grace.Load())
}

// timeout returns the time limit for one attempt to connect. While a session is alive, the limit is half its timeout,
// because an attempt that began during a network outage may stay stuck in the kernel's back-off after the network is
// back. During a close grace, the limit is a third of the grace period, unless connections take longer.
func (s *connectSchedule) timeout() time.Duration {
	if s.isInGrace() {
		return min(s.maxTimeout, max(time.Duration(s.grace.Load())/3, 3*s.connectTime))
	}
	if haste := time.Duration(s.sessionTimeout.Load()); haste > 0 {
		return min(s.maxTimeout, max(haste/2, minConnectTimeout))
	}
	return s.maxTimeout
}

// maxSessionReconnectWait is the longest wait between two attempts to connect while a session is alive.
const maxSessionReconnectWait = time.Second

// backOff computes the waits between retries, with decorrelated jitter. Each wait is random, between minBackOff and
// three times the previous wait, up to a maximum. Clients that lost the broker at the same time therefore do not
// reconnect at the same time.
type backOff struct{ last time.Duration }

func (b *backOff) reset() { b.last = 0 }

func (b *backOff) next() time.Duration { return b.within(maxBackOff) }

// within is like next, with the given maximum instead of maxBackOff.
func (b *backOff) within(most time.Duration) time.Duration {
	top := max(min(3*max(b.last, minBackOff), most), minBackOff)
	b.last = minBackOff + rand.N(top-minBackOff+1)
	return b.last
}
