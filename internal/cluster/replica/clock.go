package replica

import (
	"cmp"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/internal/storage/journal"
)

// largeSkew is the largest difference between two wall clocks that still counts as agreement.
const largeSkew = 500 * time.Millisecond

// The values of agreedClock.limit that are not a time.
const (
	limitUnknown = math.MinInt64 // too few voters have reported their clocks
	limitNone    = math.MaxInt64 // this node is the only voter
)

// agreedClock is the clock that a node gives to its engine. Its wall time is the machine's, unless that is later than
// the time that a majority of the voters has reached. One wrong clock therefore cannot move time forward, which could
// not be undone. A clock that is behind only makes things late, and is left alone.
type agreedClock struct {
	journal.Clock
	// limit is the time that a majority has reached, in ns since 1970, minus the monotonic time. It does not depend on
	// this machine's wall clock, so it also catches a step between two reports. Only the Raft loop changes it.
	limit atomic.Int64
	// delayLimit is the same for the voters' estimates of the delay clock. It is valid while limit is a time.
	delayLimit atomic.Int64
}

// Wall implements journal.Clock.
func (c *agreedClock) Wall() time.Time {
	own := c.Clock.Wall()
	return own.Add(-c.excess(own))
}

// Boot implements journal.BootClock.
func (c *agreedClock) Boot() (id [16]byte, since time.Duration) {
	if b, ok := c.Clock.(journal.BootClock); ok {
		return b.Boot()
	}
	return id, c.Mono()
}

// excess returns by how much a reading of the machine's wall clock must be set back.
func (c *agreedClock) excess(own time.Time) time.Duration {
	if limit := c.limit.Load(); limit != limitUnknown && limit != limitNone {
		if ahead := own.Sub(time.Unix(0, limit).Add(c.Mono())); ahead > largeSkew {
			return ahead
		}
	}
	return 0
}

// isAgreed reports whether enough voters have reported their clocks.
func (c *agreedClock) isAgreed() bool { return c.limit.Load() != limitUnknown }

// noteClock takes the times in a peer's report. The wall clock stands in for a missing estimate of the delay clock.
func (k *link) noteClock(r *report, mono time.Duration) {
	k.clockMu.Lock()
	defer k.clockMu.Unlock()
	k.clock.add(time.Duration(r.WallMs)*time.Millisecond-mono, time.Now())
	k.delayClock = time.Duration(cmp.Or(r.ClockMs, r.WallMs))*time.Millisecond - mono
}

// agreeOnClock sets the limits of the node's clock. The clock of a voter that has stopped reporting still counts, so that
// the loss of the leader does not leave the decision to a single follower.
func (n *instance) agreeOnClock() {
	var clocks, delayClocks []time.Duration
	voters, heard := n.countVoters(func(_ uint64, p *peerState) bool {
		if p == nil {
			return true
		}
		p.clockMu.Lock()
		defer p.clockMu.Unlock()
		if p.clock.lastSample.IsZero() {
			return false
		}
		clocks, delayClocks = append(clocks, p.clock.ahead), append(delayClocks, p.delayClock)
		return true
	})
	c := &n.r.agreed
	slices.Sort(clocks)
	slices.Sort(delayClocks)
	switch {
	case voters == 1 && len(clocks) == 0:
		c.limit.Store(limitNone)
	case heard > voters/2:
		reached := len(clocks) - max(voters/2, 1) // with this node, the clocks from here on are a majority
		c.delayLimit.Store(int64(delayClocks[reached]))
		c.limit.Store(int64(clocks[reached]))
	case c.limit.Load() == limitNone: // a second voter has joined
		c.limit.Store(limitUnknown)
	}
	excess := c.excess(c.Clock.Wall())
	if excess > 0 && n.lead != nil && time.Since(n.lead.warnedOfClock) > warnEvery {
		n.lead.warnedOfClock = time.Now()
		n.r.logger.Error("this node's wall clock is ahead of a majority of the voters, so it uses their time: correct the clocks",
			"ahead", excess.Round(time.Millisecond))
	}
}

// machineAheadMs is quorum.Store.WallAheadMs for the machine's own wall clock.
func (n *instance) machineAheadMs() (ms int64, ok bool) {
	ms, ok = n.store.WallAheadMs()
	return ms + n.r.agreed.excess(n.r.clock.Wall()).Milliseconds(), ok
}

// estimateDelayClock returns report.ClockMs. n is nil while the engine is closed.
func (r *Replica) estimateDelayClock(n *instance, s *state) int64 {
	wallMs := r.clock.Wall().UnixMilli()
	if n != nil {
		if aheadMs, ok := n.machineAheadMs(); ok {
			return wallMs - aheadMs
		}
	}
	if s.WallAheadMs == nil {
		return 0
	}
	return wallMs - *s.WallAheadMs
}

// WallAheadMs implements quorum.Quorum. The stored offset is wrong if the wall clock was set while the node was down, and
// the step would count as downtime. The result is therefore raised until a majority has reached the time that it gives.
func (n *instance) WallAheadMs() (ms int64, ok bool) {
	stored, c := n.opens.WallAheadMs, &n.r.agreed
	if stored == nil {
		return 0, false
	}
	if limit := c.limit.Load(); limit == limitUnknown || limit == limitNone {
		return *stored, true
	}
	majority := time.Unix(0, c.delayLimit.Load()).Add(c.Mono())
	return max(*stored, c.Wall().Sub(majority).Milliseconds()), true
}
