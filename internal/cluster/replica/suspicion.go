package replica

import (
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/internal/storage/diskwatch"
)

// A follower serves no pops and sends no entries, so it does not notice the fault for which it has given way. It therefore
// repeats the operation that failed, and reports itself healthy while that works. If the fault still returns each time the
// node leads, it also waits longer each time. The lead therefore does not circle among nodes that have the same fault.

const (
	// suspectFor is the longest time for which a node that has given way does not report itself healthy.
	suspectFor = 10 * time.Minute
	// A node has relapsed if it gives way again, within relapseWithin of its election. It then waits firstPause, and
	// eight times as long after each further relapse.
	relapseWithin = time.Minute
	firstPause    = 30 * time.Second
	// largeFrameBytes is the size of a frame that needs the largest packets of a network, even with jumbo frames.
	largeFrameBytes = 10 << 10
)

// fault is a reason why a node cannot serve as the leader. The zero value means that there is none.
type fault struct {
	why       string
	read      diskwatch.Place // of the read that hangs or fails, if that is known
	inNetwork bool            // the node's entries do not arrive
}

// suspicion is what a node remembers of the last time that it gave way.
type suspicion struct {
	fault
	term  uint64
	since time.Time
	pause time.Duration

	retrying atomic.Bool
	workedAt atomic.Pointer[time.Time] // when the latest retry began, or nil if it has failed
}

// lasts reports whether the node must not call itself healthy yet. s may be nil.
func (s *suspicion) lasts() bool {
	if s == nil || time.Since(s.since) > suspectFor {
		return false
	}
	worked := s.workedAt.Load()
	return worked == nil || time.Since(*worked) > slowFlush+reportEvery || time.Since(s.since) < s.pause
}

// beginSuspicion notes that this leader gives way.
func (n *instance) beginSuspicion(f fault) {
	s := &suspicion{fault: f, term: n.lead.term, since: time.Now()}
	switch last := n.r.health.suspicion.Load(); {
	case last == nil || time.Since(last.since) > 2*suspectFor:
	case last.term == s.term:
		s.pause = last.pause
	case time.Since(n.lead.since) < relapseWithin:
		s.pause = min(max(8*last.pause, firstPause), suspectFor)
	}
	n.r.health.suspicion.Store(s)
}

// retryFault repeats what made this node give way, beside the Raft loop, unless the previous try has not returned.
func (n *instance) retryFault() {
	s, leader := n.r.health.suspicion.Load(), n.peers[n.following.leader]
	if s == nil || time.Since(s.since) > suspectFor || leader == nil || !s.retrying.CompareAndSwap(false, true) {
		return
	}
	go func() {
		defer s.retrying.Store(false)
		began, err := time.Now(), error(nil)
		if s.inNetwork {
			_, err = n.r.ask(n.ctx, leader.link, note{Kind: noteProbe, data: make([]byte, largeFrameBytes)})
		} else if s.read.Bytes > 0 {
			err = n.store.Reread(s.read)
		}
		if err == nil {
			s.workedAt.Store(&began)
		} else {
			s.workedAt.Store(nil)
		}
	}()
}
