package replica

import (
	"cmp"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/codec"
)

// With each tick the leader looks at its followers and at its own disk.

const (
	// heldSegments is how much log the leader keeps for a follower, which saves it a copy after a short absence.
	heldSegments = 8
	// heldSegmentsOverLimit applies while the log exceeds a size limit, and only to followers that run.
	heldSegmentsOverLimit = 2
	// slowFlush is how long a flush or a read may take on a healthy node.
	slowFlush = 2 * time.Second
	warnEvery = time.Minute
)

func (p *peerState) reachable() bool { return time.Since(p.heard) < electionTicks*tickEvery }

// silence returns for how long the leader has not heard from a member.
func (n *instance) silence(p *peerState) time.Duration {
	return min(time.Since(p.heard), time.Since(p.reported), time.Since(n.lead.since), time.Since(p.added))
}

// noteReport keeps a member's report, and compares its clock and state with the leader's.
func (n *instance) noteReport(p *peerState, r *report) {
	becameFuller := r.diskLevel() > p.report.diskLevel()
	p.noteHealth(r)
	p.report, p.reported = *r, time.Now()
	if n.lead == nil {
		return
	}
	if becameFuller && n.leads() {
		n.watchDisks()
	} else {
		n.watchFollowerDisks()
	}
	n.compareSettings(p)
	p.skew.add(time.Duration(r.WallMs-n.r.clock.Wall().UnixMilli())*time.Millisecond, p.reported)
	if p.skew.ahead.Abs() > largeSkew && time.Since(p.warned) > warnEvery {
		p.warned = time.Now()
		n.r.logger.Warn("the wall clocks of two nodes differ, so delayed messages may come late",
			"node", p.name, "ahead", p.skew.ahead)
	}
	if own := n.store.StateCheck(); own.Position != 0 && own.Position == r.Check.Position && own.Term == r.Check.Term {
		if own.Hash != r.Check.Hash && !p.diverged {
			n.r.logger.Error("the state of a follower differs from the leader's, which is a bug or a hardware failure",
				"node", p.name, "position", own.Position)
		}
		p.diverged = own.Hash != r.Check.Hash
	}
}

// watchMembers promotes learners, releases the log that no follower needs, and returns what it has seen.
func (n *instance) watchMembers() (members []Member) {
	last := n.entries.last
	// The library probes a new learner with the entry before the last one.
	keepFrom := last.Begin - min(last.Begin, codec.EntryBytes)
	forAbsent, forRunning := n.heldBytes()
	progress := map[uint64]tracker.Progress{}
	n.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) { progress[id] = pr })
	for _, x := range n.members.Nodes {
		pr := progress[x.ID]
		m := Member{Name: x.Name, Learner: x.Learner, Reachable: true, Term: n.lead.term, DiskIsShort: n.store.DiskIsShort()}
		m.Version, m.Format = leasemq.Version(), codec.NewestFormat
		matched, err := n.entries.get(pr.Match)
		if err == nil && pr.Match > 0 {
			m.Position = matched.end()
		}
		m.LagBytes = last.end() - m.Position
		if next, err := n.entries.get(pr.Match + 1); err == nil && pr.Match > 0 {
			m.Lag = time.Duration(last.wallMs-next.wallMs) * time.Millisecond
		}
		if p := n.peers[x.ID]; p != nil {
			m.Silent, m.Term = n.silence(p), p.term
			m.Reachable = p.reachable() || p.reportsNow() && (x.Learner || p.report.Copying)
			m.DiskIsShort, m.ClockSkew, m.Diverged = p.report.DiskIsShort, p.skew.ahead, p.diverged
			m.Version, m.Format = p.report.Version, p.report.format()
			m.OtherSettings, m.Problem = p.otherSettings, p.report.problem()
			held := forAbsent
			if p.report.Log != nil && p.report.Log.isStuckBelow(n.Stable()) {
				held = 0 // it needs a shorter log, not the records that it lacks
			} else if p.reachable() || p.reportsNow() {
				held = forRunning
			}
			// matched.position is 0 until the follower has answered.
			keepFrom = min(keepFrom, max(matched.position, last.end()-min(held, last.end())))
			n.promote(x, p, &pr)
		}
		members = append(members, m)
	}
	n.lead.hold.Move(keepFrom)
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	return members
}

// heldBytes returns how much of the end of the log the leader keeps for followers. No timer is involved, so the bounds
// hold across changes of leader. The held log takes at most half of the disk space that sends could still use.
func (n *instance) heldBytes() (forAbsent, forRunning uint64) {
	segment := n.opens.SegmentBytes
	spare := max(n.store.SpareBytes()-2*segment, 0) / 2
	if n.store.LogIsTooLong() {
		return 0, uint64(min(heldSegmentsOverLimit*segment, spare))
	}
	held := uint64(min(heldSegments*segment, spare))
	return held, held
}

// watchDisks refuses writes that a majority has no room for, and passes the lead on if the leader's disk is nearly full.
func (n *instance) watchDisks() {
	own := n.diskLevel()
	hasRoom, refuseSends := n.roomBelow(noSends, own)
	_, refuseResults := n.roomBelow(noResults, own)
	n.majorityFull.Store(refuseSends)
	n.resultsRefused.Store(refuseResults)
	n.watchFollowerDisks()
	// Disks of the same size fill together, and the leader notices it first. Without a margin, the lead would circle.
	canStoreMore := func(p *peerState) bool {
		return p.isNotSick() && p.report.WallMs != 0 && !p.report.DiskIsShort && !p.report.SoonShort
	}
	if own >= noSends && hasRoom && time.Since(n.lead.handedOver) > transferTime && n.handOver(canStoreMore) {
		n.lead.handedOver = time.Now()
		n.r.logger.Warn("this node transfers the leadership because of its disk", "disk", "nearly full")
	}
}

// flushTime returns how long the running flush has taken. The time that it has waited for earlier ones does not count.
func (n *instance) flushTime() time.Duration {
	if len(n.flushing) == 0 {
		return 0
	}
	return time.Since(n.flushing[0].since)
}

func (n *instance) flushIsLate() bool { return n.flushTime() > slowFlush }
