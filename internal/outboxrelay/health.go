package outboxrelay

import (
	"maps"
	"sync"
	"sync/atomic"
)

// health says whether a relay can do its work. It outlasts the claim, so relays that pass the claim around because none
// of them can work never look healthy in between. It is safe for concurrent use.
type health struct {
	unreadable atomic.Bool // the last poll has failed
	hidden     atomic.Bool // row security hides rows

	mu        sync.Mutex
	failing   map[string]bool // the topics whose last batch has failed
	sentSince bool            // a row has been sent and deleted since the newest of those topics began to fail
}

// canWork is true in spite of failing topics if other rows have shown that only those topics are affected.
func (h *health) canWork() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.unreadable.Load() && !h.hidden.Load() && (len(h.failing) == 0 || h.sentSince)
}

// noteBatch takes the result of a topic's batch, and whether the batch has sent and deleted any row.
func (h *health) noteBatch(topic string, sent bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case err == nil:
		delete(h.failing, topic)
		h.sentSince = h.sentSince || sent
	case sent: // the topic is at a limit, but advances
		delete(h.failing, topic)
	case !h.failing[topic]:
		h.failing[topic], h.sentSince = true, false
	}
}

// notePoll takes the result of Table.topics. Another relay or the operator may have removed the rows of a failing topic.
func (h *health) notePoll(waiting map[string]float64, err error) {
	if h.unreadable.Store(err != nil); err != nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.failing, func(topic string, _ bool) bool {
		_, hasRows := waiting[topic]
		return !hasRows
	})
}
