package query

import (
	"sync"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
)

// The age of a message is in its record, and reading one for each queue of each group would be slow. Among messages
// that were neither delayed nor copied, the first in the log is the oldest, so one read is enough. The other
// candidates, and those whose index entry is not in memory, are read one by one. Their times are cached, because a
// group that falls behind has the same candidates next time.

const (
	// maxWaitingReads is how many messages one call of waitedFor reads. Later calls read the rest.
	maxWaitingReads = 2000
	// maxWaitingKnown is how many times are cached.
	maxWaitingKnown = 1 << 16
)

// oldestWaiting holds the candidates for the oldest ready message.
type oldestWaiting struct {
	first  node.WaitingMessage // the first in the log that was neither delayed nor copied; valid if Entry.Written
	others []node.WaitingMessage
}

// add adds a candidate. copied says that retention has moved it.
func (s *oldestWaiting) add(m *node.WaitingMessage, copied bool) {
	switch {
	case copied || !m.Entry.Written() || m.Entry.Flags&delay.QueueEntryFlag != 0:
		s.others = append(s.others, *m)
	case !s.first.Entry.Written() || m.Entry.Position < s.first.Entry.Position:
		s.first = *m
	}
}

func (s *oldestWaiting) merge(x *oldestWaiting) {
	s.others = append(s.others, x.others...)
	if x.first.Entry.Written() {
		s.add(&x.first, false)
	}
}

// knownWaiting caches when messages became visible, by the delay clock.
type knownWaiting struct {
	mu sync.Mutex
	ms map[state.MessageName]int64
}

// waitedFor returns how long the oldest candidate has been visible. It reads the log and runs without the lock.
func (qs *Queries) waitedFor(list *oldestWaiting) time.Duration {
	var longestMs int64
	nowMs := qs.DelayNowMs()
	if list.first.Entry.Written() {
		if ms, ok := qs.ReadVisibleMsBriefly(list.first); ok {
			longestMs = max(nowMs-ms, 0)
		}
	}
	known := &qs.waited
	known.mu.Lock()
	defer known.mu.Unlock()
	if known.ms == nil || len(known.ms) > maxWaitingKnown { // most of them are no longer ready
		known.ms = map[state.MessageName]int64{}
	}
	reads := 0
	for i := range list.others {
		m := &list.others[i]
		ms, ok := known.ms[m.MessageName]
		if !ok {
			if reads == maxWaitingReads {
				continue
			}
			reads++
			if ms, ok = qs.ReadVisibleMsBriefly(*m); !ok {
				continue
			}
			known.ms[m.MessageName] = ms
		}
		longestMs = max(longestMs, nowMs-ms)
	}
	return time.Duration(longestMs) * time.Millisecond
}
