package replica

import (
	"sync/atomic"
	"time"
)

// Status is a node's view of the cluster, at most one tick old.
type Status struct {
	Term   uint64
	Leader string // "" while the node knows no leader
	// Joining says that the node is getting its copy of the data, or is a learner.
	Joining bool
	// CaughtUp says that the node is a voter, knows a leader, and has flushed nearly all that is committed.
	CaughtUp bool
	// Members is sorted by name. It is empty unless this node leads.
	Members []Member
}

// Member is a node as the leader sees it.
type Member struct {
	Name      string
	Learner   bool          // it is joining, and has no vote yet
	Reachable bool          // it was heard within an election timeout
	Silent    time.Duration // since it was last heard, or since the leader was elected
	Term      uint64        // of its last answer
	Position  uint64        // up to which it has flushed the leader's log; 0 if that is unknown
	LagBytes  uint64        // of the leader's log that follow Position
	Lag       time.Duration // between the oldest entry that it lacks and the newest; 0 if Position is unknown

	ClockSkew   time.Duration // by how much its wall clock is ahead of the leader's
	DiskIsShort bool
	Diverged    bool // its state differed from the leader's at the newest comparison
}

// Counts are totals since the process started.
type Counts struct {
	LeaderChanges uint64        // that this node has seen
	Reopens       uint64        // of its engine
	Commits       uint64        // entries that it has proposed and seen committed
	CommitTime    time.Duration // from their proposals to their commits
}

type counts struct{ leaderChanges, reopens, commits, commitUs atomic.Uint64 }

// Counts returns the node's totals. It takes no lock.
func (r *Replica) Counts() Counts {
	c := &r.counts
	return Counts{c.leaderChanges.Load(), c.reopens.Load(), c.commits.Load(), time.Duration(c.commitUs.Load()) * time.Microsecond}
}

// following is what a node knows of its leader.
type following struct {
	leader, term uint64
	leaderCommit uint64 // from the leader's newest message with entries
}

// noteLeader reports a change of the leader or of the term.
func (n *instance) noteLeader(leader, term uint64) {
	if f := &n.following; leader != f.leader || term != f.term {
		f.leader, f.term = leader, term
		n.publishStatus()
		name := n.nameOf(leader)
		if name != "" {
			n.r.counts.leaderChanges.Add(1)
			n.r.logger.Info("the cluster has a leader", "leader", name, "term", term)
		}
		n.r.o.OnLeader(name, term)
	}
}

func (n *instance) nameOf(id uint64) string {
	if p := n.peers[id]; p != nil {
		return p.name
	} else if id == n.opens.ID {
		return n.opens.Name
	}
	return ""
}

// publishStatus updates Replica.Status.
func (n *instance) publishStatus() {
	f := &n.following
	self, _ := n.members.withID(n.opens.ID)
	s := &Status{Term: f.term, Leader: n.nameOf(f.leader), Joining: self.Learner}
	s.CaughtUp = s.Leader != "" && !s.Joining && n.stableIndex > 0 && n.stableIndex+messagesInFlight >= f.leaderCommit
	if n.leads() {
		s.Members = n.watchMembers()
	}
	n.r.status.Store(s)
}
