package cluster

import (
	"fmt"
	"strings"

	"github.com/leasemq/leasemq/protocol"
)

// Unready returns why a load balancer should avoid this node and a rolling restart should wait for it, or "".
func (n *Node) Unready() string {
	switch s := n.replica.Status(); {
	case n.stopping.Load():
		return "the node is shutting down"
	case s.CaughtUp:
		return ""
	case n.replica.Advice() != "":
		return ErrNoLeader.Error() + "; " + n.replica.Advice()
	case s.Leader != "", s.Joining && s.Problem != "": // a node that waits for a copy cannot know whether there is a leader
		return s.Problem
	case s.Problem != "":
		return ErrNoLeader.Error() + "; " + s.Problem
	}
	return ErrNoLeader.Error()
}

// Unopened is like Unready for a node that has no open engine, and never returns "".
func (n *Node) Unopened() string {
	select {
	case <-n.replica.Founded():
	default:
		return "the node is waiting for the other nodes to found the cluster; its log says what is missing"
	}
	if advice := n.replica.Advice(); advice != "" {
		return ErrNoLeader.Error() + "; " + advice
	}
	if s := n.replica.Status(); s.Joining && s.Problem != "" {
		return s.Problem
	}
	return "the node is reading its log"
}

// Members returns the answer to LIST_MEMBERS. It lists no members unless this node leads. It takes no lock.
func (n *Node) Members() protocol.ListMembersAnswer {
	c := n.replica.Counts()
	a := protocol.ListMembersAnswer{
		LeaderChanges: c.LeaderChanges, CommitUs: uint64(c.CommitTime.Microseconds()) / max(c.Commits, 1),
	}
	for _, m := range n.replica.Status().Members {
		role := protocol.RoleFollower
		switch {
		case m.Name == n.opts.Name:
			role = protocol.RoleLeader
		case !m.Reachable:
			role = protocol.RoleUnreachable
		case m.Learner:
			role = protocol.RoleLearner
		}
		a.Members = append(a.Members, protocol.Member{
			Name: m.Name, Addr: n.endpoint.Addr(m.Name), Role: role, Term: m.Term, Position: m.Position,
			LagBytes: m.LagBytes, ContactMs: uint64(m.Silent.Milliseconds()),
			LagMs: uint64(max(m.Lag.Milliseconds(), 0)), SkewMs: m.ClockSkew.Milliseconds(),
			Voter: !m.Learner, DiskShort: m.DiskIsShort, Diverged: m.Diverged,
		})
		other := strings.Join(m.OtherSettings, ", ")
		if len(other) > protocol.MaxFieldBytes {
			other = fmt.Sprintf("%s and %d more", m.OtherSettings[0], len(m.OtherSettings)-1)
		}
		a.Details = append(a.Details, protocol.MemberDetails{
			Format: m.Format, Problem: m.Problem, OtherSettings: other, Version: m.Version,
		})
	}
	return a
}

// stats returns the metrics of the cluster and of the network. Event loops call it.
func (n *Node) stats() []protocol.Stat {
	s, c := n.replica.Status(), n.replica.Counts()
	var voters, unreachable, lagBytes, otherSettings uint64
	for _, m := range s.Members {
		voters, unreachable = voters+oneIf(!m.Learner), unreachable+oneIf(!m.Reachable)
		lagBytes, otherSettings = max(lagBytes, m.LagBytes), otherSettings+oneIf(len(m.OtherSettings) > 0)
	}
	list := []protocol.Stat{
		{Name: "cluster_has_leader", Value: oneIf(s.Leader != "")},
		{Name: "cluster_is_leader", Value: oneIf(s.Leader == n.opts.Name)},
		{Name: "cluster_term", Value: s.Term},
		{Name: "cluster_voters", Value: voters},
		{Name: "cluster_unreachable", Value: unreachable},
		{Name: "cluster_other_settings", Value: otherSettings},
		{Name: "cluster_lag_bytes", Value: lagBytes},
		{Name: "cluster_leader_changes", Value: c.LeaderChanges},
		{Name: "cluster_reopens", Value: c.Reopens},
		{Name: "cluster_commits", Value: c.Commits},
		{Name: "cluster_commit_us_total", Value: uint64(c.CommitTime.Microseconds())},
	}
	if l := n.leading.Load(); l != nil {
		list = append(list, l.server.Stats().Named()...)
	}
	if more := n.opts.Broker.Internal.FrontStats; more != nil {
		list = append(list, more()...)
	}
	return list
}

func oneIf(is bool) uint64 {
	if is {
		return 1
	}
	return 0
}
