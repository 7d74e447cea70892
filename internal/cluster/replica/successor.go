package replica

import (
	"cmp"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"github.com/leasemq/leasemq/internal/storage/quorum"
)

// A leader passes the lead on when it shuts down, when the operator asks for that, when it is sick or nearly full, and
// when it is elected although it cannot read. handOver chooses the successor in all of these cases.

// fitness ranks a voter by what it has reported about its health.
type fitness int

const (
	sick     fitness = iota // it has named a problem
	unproven                // it has named no problem, but does not call itself healthy
	fit                     // it calls itself healthy
)

func (r *report) fitness() fitness {
	switch {
	case r.Sickness != "":
		return sick
	case r.Healthy:
		return fit
	}
	return unproven
}

// handOver asks the best reachable voter that qualifies to take the lead, and reports whether there was one. It prefers
// the fittest voter, then the one whose disk refuses the fewest kinds of writes, and then the one with the longest log.
func (n *instance) handOver(qualifies func(*peerState) bool) bool {
	if n.lead == nil {
		return false
	}
	var best *peerState
	var bestID, bestMatch uint64
	n.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		p := n.peers[id]
		if p == nil || pr.IsLearner || pr.Match == 0 || !p.reachable() || !qualifies(p) {
			return
		}
		if best == nil || cmp.Or(
			cmp.Compare(p.report.fitness(), best.report.fitness()),
			cmp.Compare(best.report.diskLevel(), p.report.diskLevel()),
			cmp.Compare(pr.Match, bestMatch),
		) > 0 {
			best, bestID, bestMatch = p, id, pr.Match
		}
	})
	if best != nil {
		n.raft.TransferLeader(bestID)
	}
	return best != nil
}

func anyFollower(*peerState) bool { return true }

func (p *peerState) isNotSick() bool { return p.report.fitness() != sick }

// declinesLead reports whether this node, which has won an election, is passing the lead on instead of taking over. A
// node that cannot read may have the longest log, so the others may be unable to elect anybody else. Once it has taken
// over, it cannot follow again without reading its log, so a majority that needs this node would be lost.
func (n *instance) declinesLead() bool {
	if time.Since(n.lead.since) > transferTime || n.readFault(slowFlush).why == "" {
		return false
	}
	_, better := n.countVoters(func(_ uint64, p *peerState) bool { return p != nil && p.reportsNow() && p.isNotSick() })
	n.handOver((*peerState).isNotSick) // it finds none until a voter has answered in this term
	return better > 0
}

// forgetUnusedLead makes a follower of a node that has lost the lead before it took over. Its engine has appended
// nothing, so it need not be reopened.
func (n *instance) forgetUnusedLead(status *raft.BasicStatus) {
	if l := n.lead; l != nil && !l.takingOver && (status.RaftState != raft.StateLeader || status.GetTerm() != l.term) {
		l.hold.Release()
		n.lead = nil
		n.followers.Store(&quorum.FollowerDisks{End: noLimit})
	}
}
