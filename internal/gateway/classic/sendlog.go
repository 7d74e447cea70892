package classic

import (
	"context"
	"hash/maphash"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/gateway/bridge"
)

const (
	// repeatAge is how long a send must have waited before an equal one counts as its retry.
	repeatAge = 500 * time.Millisecond
	// sendMemory is how long after its beginning an unconfirmed send is remembered.
	sendMemory     = 5 * time.Minute
	maxUnconfirmed = 1 << 16
)

var errRepeated = bridge.Refuse(bridge.Unavailable, "a later send of the same message has taken the place of this one")

// sendLog recognizes the retries of sends.
//
// A message object keeps its id, so a retry looks like an application that sends the same object twice on purpose. Each
// send therefore gets a new unique key, unless it takes the place of an equal send that was never confirmed. That one
// is then not confirmed later either, so there are at least as many stored messages as confirmations.
type sendLog struct {
	seed        maphash.Seed
	mu          sync.Mutex
	unconfirmed map[sendKey]*sendAttempt
}

// sendKey is a hash. It covers all that a retry repeats.
type sendKey uint64

type sendAttempt struct {
	key     sendKey
	began   time.Time
	reading context.Context // of the connection
	// These values go into the unique key. A retry inherits both, because clients choose another queue for it.
	nonce uint64
	queue int64
	// isRetry says that they are inherited.
	isRetry bool

	failed, repeated bool // guarded by sendLog.mu
}

// begin records a send with the first message m.
func (l *sendLog) begin(r *request, topic string, queue int64, m *bridge.Message) *sendAttempt {
	a := &sendAttempt{began: r.began, reading: r.conn.reading, nonce: rand.Uint64(), queue: queue}
	// An earlier attempt of a transaction may have been rolled back by its check.
	if r.OneWay || m.Transactional || m.ID == "" {
		return a
	}
	a.key = l.keyOf(r.upstream, topic, m)
	l.mu.Lock()
	defer l.mu.Unlock()
	earlier := l.unconfirmed[a.key]
	if earlier != nil && (earlier.failed || earlier.reading.Err() != nil || a.began.Sub(earlier.began) >= repeatAge) {
		a.nonce, a.queue, a.isRetry, earlier.repeated = earlier.nonce, earlier.queue, true, true
	}
	if earlier != nil || len(l.unconfirmed) < maxUnconfirmed {
		l.unconfirmed[a.key] = a
	}
	return a
}

func (l *sendLog) keyOf(u *bridge.Upstream, topic string, m *bridge.Message) sendKey {
	var h maphash.Hash
	h.SetSeed(l.seed)
	maphash.WriteComparable(&h, u)
	maphash.WriteComparable(&h, [...]string{topic, m.ID, m.Tag, strings.Join(m.Keys, " ")})
	maphash.WriteComparable(&h, [...]int64{int64(m.Delay), m.DeliverAt.UnixMilli(), int64(m.Flag)})
	h.Write(m.Body)
	sum := h.Sum64()
	for name, value := range m.Properties {
		sum += maphash.Comparable(l.seed, [...]string{name, value})
	}
	return sendKey(sum)
}

// finish calls respond, which must not confirm a send that was repeated.
func (l *sendLog) finish(a *sendAttempt, respond func(repeated bool) (confirmed bool)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if a.failed = !respond(a.repeated); !a.failed && l.unconfirmed[a.key] == a {
		delete(l.unconfirmed, a.key)
	}
}

// forget removes a send of which nothing has reached the broker. A retry stays, because it stands for an earlier
// attempt.
func (l *sendLog) forget(a *sendAttempt) { l.finish(a, func(bool) bool { return !a.isRetry }) }

func (l *sendLog) forgetOld() {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.unconfirmed, func(_ sendKey, a *sendAttempt) bool { return time.Since(a.began) > sendMemory })
}
