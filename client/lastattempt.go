package client

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"
)

// IsLastAttempt reports whether the message becomes a dead letter if this attempt fails, because of LimitRetries or the
// group's limit on failures. A message can also end after an attempt that is not its last, for example if it is rejected
// or its lease expires too often.
//
// The group's limit comes from Client.GroupRules, and is cached for a minute, or for a second if the message has failed
// before. A call can therefore wait for the broker, for at most a second. If the user lacks the right to look at the
// group, only LimitRetries counts. The same holds in RunAssigned.
func (d *Delivery) IsLastAttempt() bool {
	var limit int
	switch {
	case d.noRetriesLeft():
		return true
	case d.offline != nil:
		limit = d.offline.maxFailures
	case d.session == nil, d.turn != nil:
	case d.Failures == 0: // most attempts are first ones, so they should rarely wait
		limit = d.session.maxFailures(time.Minute)
	default:
		limit = d.session.maxFailures(time.Second)
	}
	return limit > 0 && d.failures()+1 >= limit
}

// failureLimit caches the group's limit on failures, which the broker does not send with sessions or leases.
type failureLimit struct {
	mu      sync.Mutex
	value   int           // 0 if there is no limit, or if it is unknown
	askedAt time.Time     // when the latest request ended
	asking  chan struct{} // closed when the request in flight ends; nil if there is none
	refused bool          // the broker will never tell
}

// maxFailures returns the group's limit on failures, or 0. It asks the broker if the cached value is older than maxAge,
// and keeps that value if the broker does not answer.
func (s *Session) maxFailures(maxAge time.Duration) int {
	l := &s.failureLimit
	l.mu.Lock()
	if l.asking == nil && !l.refused && time.Since(l.askedAt) >= maxAge {
		l.asking = make(chan struct{})
		go s.askForMaxFailures()
	}
	asking, value := l.asking, l.value
	l.mu.Unlock()
	if asking == nil {
		return value
	}
	<-asking
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.value
}

func (s *Session) askForMaxFailures() {
	ctx, cancel := context.WithTimeout(s.ctx, time.Second)
	defer cancel()
	rules, err := s.client.GroupRules(ctx, s.group)

	l := &s.failureLimit
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err != nil:
		l.refused = errors.Is(err, ErrNotAllowed) || errors.Is(err, ErrUnsupported)
	case rules.MaxFailures == math.MaxUint8:
		l.value = 0
	default:
		l.value = int(rules.MaxFailures)
	}
	close(l.asking)
	l.asking, l.askedAt = nil, time.Now()
}
