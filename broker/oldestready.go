package broker

import (
	"sync"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/state"
)

// How long a message has waited is known from its record. Reading one for each queue of each group would take long
// where there are many, and mostly there is no need: of messages that lie where they were sent the first in the log
// is the oldest. The others are those that were delayed or copied, and those whose entry of the queue's index is not
// in memory. They are read one by one, and remembered, since groups that do not keep up are where they were at the
// last look.

const (
	// maxWaitingReads is how many messages one look reads. The next look reads the others.
	maxWaitingReads = 2000
	// maxWaitingKnown is how many are remembered.
	maxWaitingKnown = 1 << 16
)

// oldestWaiting are messages that pops get now. One of them has waited for longest.
type oldestWaiting struct {
	first  waitingMessage // the first in the log of those that lie where they were sent, if its entry is Written
	others []waitingMessage
}

// add adds a message. copied: it does not lie where it was sent.
func (s *oldestWaiting) add(m *waitingMessage, copied bool) {
	switch {
	case copied || !m.entry.Written() || m.entry.Flags&delay.QueueEntryFlag != 0:
		s.others = append(s.others, *m)
	case !s.first.entry.Written() || m.entry.Position < s.first.entry.Position:
		s.first = *m
	}
}

func (s *oldestWaiting) merge(x *oldestWaiting) {
	s.others = append(s.others, x.others...)
	if x.first.entry.Written() {
		s.add(&x.first, false)
	}
}

// knownWaiting remembers since when messages are visible, by the delay clock.
type knownWaiting struct {
	mu sync.Mutex
	ms map[state.MessageName]int64
}

// waitedFor is how long the message has been visible that has been so for longest. It reads the log.
func (e *Engine) waitedFor(list *oldestWaiting) time.Duration {
	var longestMs int64
	nowMs := e.journal.WallMs(e.clock.Mono())
	if list.first.entry.Written() {
		if ms, ok := e.readVisibleMs(&list.first); ok {
			longestMs = max(nowMs-ms, 0)
		}
	}
	known := &e.waited
	known.mu.Lock()
	defer known.mu.Unlock()
	if known.ms == nil || len(known.ms) > maxWaitingKnown { // most of them wait no more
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
			if ms, ok = e.readVisibleMs(m); !ok {
				continue
			}
			known.ms[m.MessageName] = ms
		}
		longestMs = max(longestMs, nowMs-ms)
	}
	return time.Duration(longestMs) * time.Millisecond
}

// readVisibleMs reads since when a message is visible, by the delay clock. ok is false when it went meanwhile, or
// cannot be read.
func (e *Engine) readVisibleMs(m *waitingMessage) (ms int64, ok bool) {
	if !m.entry.Written() {
		var one [1]consumequeue.Entry
		if n, err := e.index.Read(m.Topic, m.Queue, m.Offset, one[:]); err != nil || n == 0 {
			return 0, false
		}
		m.entry = one[0]
	}
	var room [state.VisibleBytes]byte
	head := room[:min(int(m.entry.Size), len(room))]
	if e.ctx.Err() != nil || len(head) < codec.HeaderBytes || e.log.ReadAt(head, m.entry.Position) != nil {
		return 0, false
	}
	if h := codec.ParseHeader(head); h.Position != m.entry.Position {
		return 0, false
	}
	return e.visibleMs(room[:], m.entry.Flags), true
}
