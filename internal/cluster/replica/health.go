package replica

import (
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"github.com/leasemq/leasemq/internal/storage/diskwatch"
)

// A leader whose heartbeats arrive stays elected, even if it can serve no client. It therefore gives way by itself, but
// only if another voter is healthy, and the other voters can commit entries without it. Otherwise the fault may be theirs,
// and a leader that stays at least answers the heartbeats of its clients.
//
// Only the time of a single operation counts as sickness, never the wait for a turn. A busy leader would pass its load on
// together with the lead.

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
)

// health is what a node knows of its own fitness. It outlives the engine.
type health struct {
	checked   atomic.Pointer[checkup]   // the newest one; nil before the first
	suspicion atomic.Pointer[suspicion] // nil until the node has given way
	// roomWaits has the frames that cannot be stored yet.
	roomWaits diskwatch.Watch
	flushMs   atomic.Int64 // see report.FlushMs

	abstainsUntil time.Time // only the Raft loop uses it
}

// checkup is what the Raft loop has found out about its own node.
type checkup struct {
	at       time.Time
	sickness string
	stores   bool // any sickness concerns only reads
}

// describe sets the fields of a report that concern the node's health.
func (h *health) describe(r *report) {
	r.FlushMs = h.flushMs.Load()
	if c, s := h.checked.Load(), h.suspicion.Load(); c != nil && time.Since(c.at) < reportEvery {
		r.Sickness, r.Healthy = c.sickness, c.sickness == "" && !s.lasts()
		r.Stores = c.stores && !(s.lasts() && s.inNetwork)
	}
}

// noteFlush records how long a flush took. Earlier flushes fade slowly, because the flushes of a slow disk vary.
func (h *health) noteFlush(took time.Duration) {
	const keptPercent = 90
	h.flushMs.Store(max(took.Milliseconds(), h.flushMs.Load()*keptPercent/100))
}

// watchHealth checks this node, and has a sick leader give way. It returns errReopen if the node must stop leading.
func (n *instance) watchHealth() error {
	if n.ticks%uint64(reportEvery/tickEvery) == 0 {
		n.probeReads()
		n.retryFault()
	}
	now := n.checkOwnHealth()
	if before := n.r.health.checked.Swap(now); before != nil && (before.sickness == "") != (now.sickness == "") {
		n.r.reportSoon()
	}
	if !n.leads() {
		return nil
	}
	return n.giveWayIfSick()
}

func (n *instance) checkOwnHealth() *checkup {
	c := &checkup{at: time.Now()}
	switch waitedForRoom, _ := n.r.health.roomWaits.Look(); {
	case n.doubt != 0:
		c.sickness = "the end of the node's log is damaged"
	case n.flushIsLate():
		c.sickness = "the node's flushes are slow"
	case waitedForRoom.For >= slowFlush:
		c.sickness = "the node cannot store more records"
	default:
		c.sickness, c.stores = n.readFault(slowFlush).why, true
	}
	return c
}

func (n *instance) giveWayIfSick() error {
	l, f := n.lead, n.leaderFault()
	switch {
	case f.why == "" || !n.canBeReplaced():
		l.givingWay = time.Time{}
	case l.givingWay.IsZero():
		l.givingWay = time.Now()
		n.beginSuspicion(f)
		n.r.logger.Error("this node gives up the lead, because it cannot serve and another voter is healthy", "why", f.why)
		n.handOver((*peerState).isHealthy)
	case time.Since(l.givingWay) > transferTime:
		// The log of this node may be the longest, so it would win the next election.
		n.r.health.abstainsUntil = time.Now().Add(abstainFor)
		return errReopen
	}
	return nil
}

// canBeReplaced reports whether the other voters can serve without this node, which may be unable to reopen its log.
func (n *instance) canBeReplaced() bool {
	_, healthy := n.countVoters(func(_ uint64, p *peerState) bool { return p != nil && p.isHealthy() })
	voters, storing := n.countVoters(func(_ uint64, p *peerState) bool {
		return p != nil && p.reachable() && p.reportsNow() && (p.report.Stores || p.report.Healthy)
	})
	return healthy > 0 && storing > voters/2
}

// leaderFault returns why the leader cannot serve.
func (n *instance) leaderFault() fault {
	if f := n.readFault(sickAfter); f.why != "" {
		return f
	}
	// If the others have committed all entries without this node, the delay is not one that they share.
	if n.flushTime() > sickAfter || n.flushIsLate() && n.commit == n.entries.last.Index {
		return fault{why: "the leader cannot flush its log"}
	}
	index, since := n.lead.oldestUncommitted()
	if index <= n.commit || time.Since(since) < sickAfter {
		return fault{}
	}
	stuck := true
	n.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if p := n.peers[id]; p != nil && !pr.IsLearner && pr.Match < index && time.Since(p.advanced) < sickAfter {
			stuck = false // the voter is catching up, or is still receiving the entry
		}
	})
	if !stuck {
		return fault{}
	}
	return fault{why: "the leader's entries do not reach the other voters", inNetwork: true}
}

// NoteProgress notes that a part of a large frame has arrived on the lane Entries from the member with a name. totalBytes
// counts such parts since the connection was opened. The node reports it to the sender, which cannot otherwise tell a slow
// network from one that loses its entries.
func (r *Replica) NoteProgress(from string, totalBytes int64) {
	if k := r.links[from]; k != nil {
		k.receivedBytes.Store(totalBytes)
	}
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
	p.noteReceived(r.ReceivedBytes)
}

const (
	// minProgressBytes is how much of an entry a follower must receive within sickAfter. A leader whose own link has become
	// slower than that gives way, because another node may serve the clients much better.
	minProgressBytes = 2 << 20
	// toleratedBreaks is how often the connection may break within one entry, which then starts again.
	toleratedBreaks = 1
)

// noteReceived counts a part of an entry as progress. It needs the peer's previous report.
func (p *peerState) noteReceived(totalBytes int64) {
	p.receiving = totalBytes > p.report.ReceivedBytes
	switch {
	case totalBytes < p.report.ReceivedBytes: // the total of a new connection
		p.numBreaks, p.creditedBytes = p.numBreaks+1, 0
	case totalBytes-p.creditedBytes >= minProgressBytes && p.numBreaks <= toleratedBreaks:
		p.advanced, p.creditedBytes = time.Now(), totalBytes
	}
}

// isReceiving reports whether large entries are arriving at the peer.
func (p *peerState) isReceiving() bool { return p.receiving && p.reportsNow() }

func (p *peerState) isHealthy() bool {
	return p.reachable() && p.reportsNow() && p.report.Healthy && time.Since(p.healthySince) >= healthyAfter
}

// awaitRoom is quorum.Store.AwaitRoom. A node that waits for long is not healthy.
func (n *instance) awaitRoom(bytes int) error {
	defer n.r.health.roomWaits.Begin()(nil)
	return n.store.AwaitRoom(n.ctx, bytes)
}
