package replica

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/leasemq/leasemq/codec"
)

// With each tick the leader looks at its followers and at its own disk.

const (
	// holdLogFor is how long the leader keeps the log for a follower that makes no progress, if it needs the space.
	holdLogFor = 10 * time.Minute
	// slowFlush is how long the leader's flush may take before it passes the lead to a follower with a faster disk.
	slowFlush = 2 * time.Second
	// largeSkew is the difference between two wall clocks that is logged.
	largeSkew = 500 * time.Millisecond
	warnEvery = time.Minute
)

func (p *peerState) reachable() bool { return time.Since(p.heard) < electionTicks*tickEvery }

// silence returns for how long the leader has not heard from a member.
func (n *instance) silence(p *peerState) time.Duration {
	return min(time.Since(p.heard), time.Since(p.reported), time.Since(n.lead.since), time.Since(p.added))
}

// noteReport keeps a member's report, and compares its clock and state with the leader's.
func (n *instance) noteReport(p *peerState, r *report) {
	p.report, p.reported = *r, time.Now()
	if n.lead == nil {
		return
	}
	p.skew.add(time.Duration(r.WallMs-n.r.clock.Wall().UnixMilli())*time.Millisecond, p.reported)
	if p.skew.ahead.Abs() > largeSkew && time.Since(p.warned) > warnEvery {
		p.warned = time.Now()
		n.r.logger.Warn("the wall clocks of two nodes differ, so messages with a calendar time may come early or late",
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
	progress := map[uint64]tracker.Progress{}
	n.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) { progress[id] = pr })
	for _, x := range n.members.Nodes {
		pr := progress[x.ID]
		m := Member{Name: x.Name, Learner: x.Learner, Reachable: true, Term: n.lead.term, DiskIsShort: n.store.DiskIsShort()}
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
			m.Reachable = p.reachable() || x.Learner && time.Since(p.reported) < 3*reportEvery
			m.DiskIsShort, m.ClockSkew, m.Diverged = p.report.DiskIsShort, p.skew.ahead, p.diverged
			if n.keepsLogFor(x.ID, p, &pr) {
				keepFrom = min(keepFrom, matched.position) // 0, and thus everything, until the follower has answered
			}
			n.promote(x, p, &pr)
		}
		members = append(members, m)
	}
	n.lead.hold.Move(keepFrom)
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	return members
}

// keepsLogFor reports whether the leader keeps its log for a follower. It tells one that is too far behind to start
// over.
func (n *instance) keepsLogFor(id uint64, p *peerState, pr *tracker.Progress) bool {
	if pr.Match != p.match || pr.Match == n.entries.last.Index || p.advanced.IsZero() {
		p.match, p.advanced = pr.Match, time.Now()
	}
	givenUp := time.Since(p.advanced) > holdLogFor && n.store.NeedsSpace()
	if pr.Match > 0 || givenUp {
		p.releaseCopy()
	}
	next, err := n.entries.get(min(pr.Next, n.entries.last.Index))
	if err == nil {
		_, err = n.entries.get(next.Index - 1)
	}
	deleted := errors.Is(err, raft.ErrCompacted) || err == nil && next.Begin < n.entries.log.First()
	if deleted && pr.Next <= n.entries.last.Index {
		switch {
		case !p.reachable():
		case pr.IsLearner && pr.Match == 0:
			// The learner's copy may be newer than Next. It answers an append at index 0 with its commit index.
			n.send(&pb.Message{Type: pb.MsgApp.Enum(), From: new(n.opens.ID), To: new(id), Term: new(n.lead.term)})
		default:
			p.sendNote(&note{Kind: noteStartOver, To: id, Term: n.lead.term})
		}
		return false
	}
	return !givenUp
}

func (p *peerState) releaseCopy() {
	if p.copyHold != nil {
		p.copyHold.Release()
		p.copyHold = nil
	}
}

// watchDisks refuses messages that a majority has no room for, and passes the lead on if the leader's disk is in the way.
func (n *instance) watchDisks() {
	short := n.store.DiskIsShort()
	voters, withRoom := n.countVoters(func(_ uint64, p *peerState) bool {
		if p == nil {
			return !short
		}
		return !p.report.DiskIsShort
	})
	n.majorityFull.Store(withRoom <= voters/2)
	if time.Since(n.lead.handedOver) < slowFlush {
		return
	}
	why := ""
	switch {
	case n.flushIsLate() && n.handOver(func(_ *peerState, pr *tracker.Progress) bool { return pr.Match == n.entries.last.Index }):
		why = "slow"
	case short && withRoom > voters/2 &&
		n.handOver(func(p *peerState, _ *tracker.Progress) bool { return p.report.WallMs != 0 && !p.report.DiskIsShort }):
		why = "nearly full"
	default:
		return
	}
	n.lead.handedOver = time.Now()
	n.r.logger.Warn("this node passes the lead on because of its disk", "disk", why)
}

func (n *instance) flushIsLate() bool {
	return len(n.flushing) > 0 && time.Since(n.flushing[0].since) > slowFlush
}
