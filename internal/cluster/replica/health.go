package replica

import (
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"github.com/leasemq/leasemq/internal/storage/diskwatch"
)

// A leader whose heartbeats arrive stays elected, even if it can serve no client. It therefore gives way by itself, but
// only if the other voters report that they are healthy and form a majority. Otherwise the fault may be theirs, and a
// leader that stays at least answers the heartbeats of its clients.
//
// A node that has given way does not report itself healthy for a while. If all nodes have the same fault, its successors
// soon lack a healthy majority, and the lead stays where it is.

const (
	// sickAfter is how long a leader must have been unable to serve before it gives way. A fault that all nodes
	// share shows in their reports by then.
	sickAfter = 4 * time.Second
	// healthyAfter is how long a voter must have reported itself healthy before the leader relies on that. It is longer
	// than a slow flush needs to show in a report.
	healthyAfter = slowFlush + 2*reportEvery
	// transferTime is how long a sick leader tries to transfer the lead before it just stops leading.
	transferTime = 2 * electionTicks * tickEvery
	// abstainFor is the longest time for which a node that has given way does not campaign.
	abstainFor = 5 * time.Second
	// suspectFor is the longest time for which a node that has given way does not report itself healthy.
	suspectFor = 10 * time.Minute
	// largeFrameBytes is the size of a frame that needs the largest packets of a network, even with jumbo frames.
	largeFrameBytes = 10 << 10
)

// health is what a node knows of its own fitness. It outlives the engine.
type health struct {
	healthyAt atomic.Pointer[time.Time] // when the Raft loop last found nothing wrong; nil if it found something
	// gaveWay is when the node last gave way, or nil. A large frame from another leader clears it, unless the cause
	// was a read: a follower serves no pops, so it cannot tell whether those work again.
	gaveWay atomic.Pointer[givenWay]
	// roomWaits has the frames that cannot be stored yet.
	roomWaits diskwatch.Watch

	abstainsUntil time.Time // only the Raft loop uses it
}

// givenWay is the moment at which a sick leader began to give way.
type givenWay struct {
	at       time.Time
	forReads bool
}

// noteFrame takes the size of a frame with a leader's entries.
func (h *health) noteFrame(bytes int) {
	if g := h.gaveWay.Load(); g != nil && !g.forReads && bytes >= largeFrameBytes {
		h.gaveWay.CompareAndSwap(g, nil)
	}
}

// isHealthy returns report.Healthy.
func (h *health) isHealthy() bool {
	at, gaveWay := h.healthyAt.Load(), h.gaveWay.Load()
	return at != nil && time.Since(*at) < reportEvery && (gaveWay == nil || time.Since(gaveWay.at) > suspectFor)
}

// watchHealth checks this node, and has a sick leader give way. It returns errReopen if the node must stop leading.
func (n *instance) watchHealth() error {
	if n.ticks%uint64(reportEvery/tickEvery) == 0 {
		n.probeReads()
	}
	var healthyAt *time.Time
	waitedForRoom, _ := n.r.health.roomWaits.Look()
	if n.doubt == 0 && !n.flushIsLate() && waitedForRoom < slowFlush && n.readProblem(slowFlush) == "" {
		healthyAt = new(time.Now())
	}
	n.r.health.healthyAt.Store(healthyAt)
	if !n.leads() {
		return nil
	}
	return n.giveWayIfSick()
}

func (n *instance) giveWayIfSick() error {
	l, why := n.lead, n.sickness()
	voters, healthy := n.countVoters(func(_ uint64, p *peerState) bool { return p != nil && p.isHealthy() })
	switch {
	case why == "" || healthy <= voters/2:
		l.givingWay = time.Time{}
	case l.givingWay.IsZero():
		l.givingWay = time.Now()
		n.r.health.gaveWay.Store(&givenWay{l.givingWay, n.readProblem(sickAfter) != ""})
		n.r.logger.Error("this node gives up the lead, because it cannot serve and the other voters are healthy", "why", why)
		n.handOver(func(p *peerState, _ *tracker.Progress) bool { return p.isHealthy() })
	case time.Since(l.givingWay) > transferTime:
		// The log of this node may be the longest, so it would win the next election.
		n.r.health.abstainsUntil = time.Now().Add(abstainFor)
		return errReopen
	}
	return nil
}

// sickness returns why the leader cannot serve, or "".
func (n *instance) sickness() string {
	if problem := n.readProblem(sickAfter); problem != "" {
		return problem
	}
	if len(n.flushing) > 0 && time.Since(n.flushing[0].since) > sickAfter {
		return "the leader cannot flush its log"
	}
	index, since := n.lead.oldestUncommitted()
	if index <= n.commit || time.Since(since) < sickAfter {
		return ""
	}
	stuck := true
	n.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if p := n.peers[id]; p != nil && !pr.IsLearner && pr.Match < index && time.Since(p.advanced) < sickAfter {
			stuck = false // the voter is catching up
		}
	})
	if !stuck {
		return ""
	}
	return "the leader's entries do not reach the other voters"
}

// abstains reports whether the node must not campaign, because it has just stopped leading for being sick.
func (n *instance) abstains() bool {
	return n.following.leader == 0 && time.Now().Before(n.r.health.abstainsUntil)
}

// noteHealth takes a peer's report before it replaces the previous one.
func (p *peerState) noteHealth(r *report) {
	if !r.Healthy || !p.report.Healthy || !p.reportsNow() {
		p.healthySince = time.Now()
	}
}

func (p *peerState) isHealthy() bool {
	return p.reachable() && p.reportsNow() && p.report.Healthy && time.Since(p.healthySince) >= healthyAfter
}

// awaitRoom is quorum.Store.AwaitRoom. A node that waits for long is not healthy.
func (n *instance) awaitRoom(bytes int) error {
	defer n.r.health.roomWaits.Begin()(nil)
	return n.store.AwaitRoom(n.ctx, bytes)
}
