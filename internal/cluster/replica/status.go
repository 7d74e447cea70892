package replica

import (
	"cmp"
	"sync/atomic"
	"time"
)

// Status is a node's view of the cluster, at most one tick old.
type Status struct {
	Term   uint64
	Leader string // "" while the node knows no leader
	// Joining says that the node is getting its copy of the data, or is a learner.
	Joining bool
	// CaughtUp says that the cluster can do without another node as far as this one is concerned: the node is a voter
	// that knows a leader and keeps up with it, or a leader that commits its entries.
	CaughtUp bool
	// Problem says why CaughtUp is false, unless the only reason is that the node knows no leader.
	Problem string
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

	Version       string   // of its release; "" if it has not reported to this leader
	Format        uint32   // the newest format that it reads; 0 if it has not reported to this leader
	OtherSettings []string // the names of its retention settings and limits that differ from the leader's
	Problem       string   // why it cannot vote although it runs, or ""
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

// noteLeader reports a change of the leader or of the term.
func (n *instance) noteLeader(leader, term uint64) {
	f := &n.following
	if leader == f.leader && term == f.term {
		return
	}
	if leader != 0 {
		f.leaderlessTerms = 0
	} else if term != f.term && f.term != 0 {
		f.leaderlessTerms++
	}
	f.leader, f.term = leader, term
	n.publishStatus()
	name := n.nameOf(leader)
	if name != "" {
		n.r.counts.leaderChanges.Add(1)
		n.r.logger.Info("the cluster has a leader", "leader", name, "term", term)
	}
	n.r.o.OnLeader(name, term)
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
	if n.leads() {
		s.Members, s.Problem = n.watchMembers(), n.leaderProblem()
	} else {
		s.Problem = n.followerProblem(self)
	}
	s.Problem = cmp.Or(n.readFault(maxReadyLag).why, s.Problem)
	s.CaughtUp = s.Leader != "" && s.Problem == ""
	n.r.status.Store(s)
}
