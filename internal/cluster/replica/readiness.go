package replica

import (
	"slices"
	"strings"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/leasemq/leasemq/internal/storage/quorum"
)

// A rolling restart stops the next node when this one is ready, so a node is ready only with proof that it does its part.

const (
	// maxReadyLag is how long an entry may wait before the node counts as not ready.
	maxReadyLag = quorum.MaxReadyLag
	// A follower remembers the commit index of one append in sampleEvery, and at most maxSamples of them.
	sampleEvery = 250 * time.Millisecond
	maxSamples  = 64
)

// following is what a node knows of its leader.
type following struct {
	leader, term    uint64
	leaderlessTerms int // that have begun since the node last knew a leader

	lastAppend  time.Time
	unconfirmed []commitSample // oldest first
	// firstConfirmed says that the leader has confirmed the first sample since the engine opened.
	firstConfirmed bool
	// caughtUpTerm is the newest term in which the leader has since confirmed an entry of its own. Until then, its commit
	// index may be too low.
	caughtUpTerm uint64
}

// commitSample is the commit index of an append, and when that arrived.
type commitSample struct {
	commit  uint64
	arrived time.Time
}

// noteLeaderMessage compares the leader's commit index in appends with the one in heartbeats. The latter never exceeds
// what the leader knows this node to have, so it proves that both directions work.
func (n *instance) noteLeaderMessage(m *pb.Message) {
	f := &n.following
	switch m.GetType() {
	case pb.MsgApp:
		f.lastAppend = time.Now()
		if last := len(f.unconfirmed) - 1; last == maxSamples-1 {
			f.unconfirmed[last].commit = m.GetCommit()
		} else if last < 0 || f.lastAppend.Sub(f.unconfirmed[last].arrived) >= sampleEvery {
			f.unconfirmed = append(f.unconfirmed, commitSample{m.GetCommit(), f.lastAppend})
		}
	case pb.MsgHeartbeat:
		for len(f.unconfirmed) > 0 && f.unconfirmed[0].commit <= m.GetCommit() {
			f.unconfirmed, f.firstConfirmed = slices.Delete(f.unconfirmed, 0, 1), true
		}
		if f.firstConfirmed && f.caughtUpTerm != m.GetTerm() {
			if e, err := n.entries.get(m.GetCommit()); err == nil && e.term == m.GetTerm() {
				f.caughtUpTerm = e.term
			}
		}
	}
}

// followerProblem returns Status.Problem for a node that does not lead.
func (n *instance) followerProblem(self member) string {
	switch f := &n.following; {
	case n.doubt != 0:
		return n.doubtProblem()
	case f.leader == 0:
		return ""
	case self.Learner, f.caughtUpTerm != f.term, len(f.unconfirmed) > 0 && time.Since(f.unconfirmed[0].arrived) > maxReadyLag:
		return "the node is catching up with the leader"
	case time.Since(f.lastAppend) > maxReadyLag && !n.leaderSavesRoom(): // even an idle leader appends an entry every second
		return "the leader's entries do not reach the node"
	}
	return ""
}

// leaderProblem returns Status.Problem for the leader.
func (n *instance) leaderProblem() string {
	l := n.lead
	waiting, since := l.oldestUncommitted()
	switch {
	case l.awaitedNodes != "":
		return "the node cannot lead until these nodes are upgraded: " + l.awaitedNodes
	case time.Since(since) > maxReadyLag:
		lacking := strings.Join(n.votersWithout(waiting), ", ")
		if time.Since(l.warned) > warnEvery {
			l.warned = time.Now()
			n.r.logger.Error("the leader cannot commit an entry: check the disks of the voters that lack it, "+
				"and whether the network to them drops large packets", "voters", lacking, "index", waiting)
		}
		return "the leader cannot commit an entry, because these voters lack it: " + lacking
	case n.flushTime() > maxReadyLag:
		return "the leader cannot flush its log"
	case !l.serves.Load():
		return "the node is taking over as the leader"
	}
	return ""
}

// votersWithout returns the sorted names of the voters that have not confirmed an entry.
func (n *instance) votersWithout(index uint64) (names []string) {
	n.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if !pr.IsLearner && pr.Match < index {
			names = append(names, n.nameOf(id))
		}
	})
	slices.Sort(names)
	return names
}
