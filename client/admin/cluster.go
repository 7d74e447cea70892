package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// Member is one node of a cluster, as the leader sees it.
type Member struct {
	Name     string
	Addr     string // of its peer port, which is not for clients
	Role     protocol.Role
	Term     uint64        // the newest Raft term in which the member is known to have taken part
	Position uint64        // the end of the log that it is known to have stored, in bytes
	LagBytes uint64        // how far Position is behind the end of the leader's log
	Silent   time.Duration // since the leader last heard from it; 0 for the leader

	Lag       time.Duration // between the oldest entry that it lacks and the newest; 0 if Position is 0
	ClockSkew time.Duration // by how much its wall clock is ahead of the leader's
	Voter     bool          // it counts towards the majority, even while it is unreachable
	DiskShort bool          // its disk has no room for new messages
	Diverged  bool          // its state differed from the leader's at the newest comparison

	Version       string // of its release, such as "0.4.0"; "" if that is unknown
	Format        uint32 // the newest format version that it reads; 0 if that is unknown
	Problem       string // a few words on why it cannot vote although it runs, such as "copying"; may be empty
	OtherSettings string // the retention flags and limits whose values differ from the leader's, separated by commas
}

// ClusterStatus is a cluster as its leader sees it. The totals begin with the start of the leader's process.
type ClusterStatus struct {
	Members       []Member      // sorted by name; empty for a single broker
	LeaderChanges uint64        // including the election of this leader
	CommitTime    time.Duration // mean time from proposing an entry to its commit by a majority
}

// Leader returns the member that leads, or the zero Member for a single broker.
func (s *ClusterStatus) Leader() Member {
	for _, m := range s.Members {
		if m.Role == protocol.RoleLeader {
			return m
		}
	}
	return Member{}
}

// Cluster describes the cluster. A single broker has no members.
func Cluster(ctx context.Context, c *client.Client) (*ClusterStatus, error) {
	var a protocol.ListMembersAnswer
	if err := call(ctx, c, protocol.OpListMembers, nil, nil, &a); err != nil {
		return nil, err
	}
	s := &ClusterStatus{
		Members: make([]Member, len(a.Members)), LeaderChanges: a.LeaderChanges,
		CommitTime: time.Duration(a.CommitUs) * time.Microsecond,
	}
	for i, m := range a.Members {
		s.Members[i] = Member{
			Name: m.Name, Addr: m.Addr, Role: m.Role, Term: m.Term, Position: m.Position, LagBytes: m.LagBytes,
			Silent: time.Duration(m.ContactMs) * time.Millisecond, Lag: time.Duration(m.LagMs) * time.Millisecond,
			ClockSkew: time.Duration(m.SkewMs) * time.Millisecond,
			Voter:     m.Voter, DiskShort: m.DiskShort, Diverged: m.Diverged,
		}
		if i < len(a.Details) {
			x, d := &s.Members[i], a.Details[i]
			x.Version, x.Format, x.Problem, x.OtherSettings = d.Version, d.Format, d.Problem, d.OtherSettings
		}
	}
	return s, nil
}

// leaderPollEvery is how often a change of the cluster asks the leader whether it has taken effect.
const leaderPollEvery = 10 * time.Millisecond

// awaitNextPoll returns early if ctx ends, which the next request reports.
func awaitNextPoll(ctx context.Context) {
	select {
	case <-time.After(leaderPollEvery):
	case <-ctx.Done():
	}
}

// TransferLead passes the lead to a node, or to the follower that has the most of the log if node is "". It returns the
// old and the new leader when the new one has answered. They are equal if node leads already. Commits pause for up to
// 5 s while the node catches up, and for about seven flushes during its election.
//
// Errors: ErrInvalid if the node cannot lead or does not catch up, so that the old leader stays; ErrUnsupported from a
// single broker; ErrNotAllowed without the right to manage everything; and ErrOutcomeUnknown if ctx ends after the
// transfer has begun. It is also an error if another node than the named one wins the election.
func TransferLead(ctx context.Context, c *client.Client, node string) (from, to string, err error) {
	s, err := Cluster(ctx, c)
	if err != nil {
		return "", "", err
	}
	old := s.Leader()
	// The old leader may close the connection before it answers.
	if err := changeCluster(ctx, c, protocol.TransferLead, node); err != nil && !errors.Is(err, client.ErrOutcomeUnknown) {
		return "", "", err
	}
	state := "no new leader has answered"
	for {
		if s, err = Cluster(ctx, c); err != nil {
			return "", "", fmt.Errorf("%w: %s: %w", client.ErrOutcomeUnknown, state, err)
		}
		switch now := s.Leader(); {
		case now.Name == "": // the old leader is stepping down
			state = "no new leader has answered"
		case now.Name == node, node == "" && now.Name != old.Name:
			return old.Name, now.Name, nil
		case now.Term > old.Term:
			return "", "", fmt.Errorf("leasemq: the transfer has failed: node %q won the election", now.Name)
		default:
			state = fmt.Sprintf("node %q still led when it last answered", old.Name)
		}
		awaitNextPoll(ctx)
	}
}

// RemoveMember removes a node from the cluster, and returns when that is committed. The node stops if it is running,
// and can join again only with an empty data directory.
//
// Errors: ErrInvalid if the node is the leader or no member, if no majority would be left, or if another change is
// under way; ErrUnsupported from a single broker; ErrNotAllowed without the right to manage everything; and
// ErrOutcomeUnknown, after which Cluster shows whether the node was removed.
func RemoveMember(ctx context.Context, c *client.Client, node string) error {
	err := changeCluster(ctx, c, protocol.RemoveMember, node)
	// A connection through the node itself may end before the answer.
	if errors.Is(err, client.ErrOutcomeUnknown) && awaitRemoval(ctx, c, node) {
		return nil
	}
	return err
}

// removalTimeout is how long RemoveMember tries to find out the outcome after its answer was lost.
const removalTimeout = 5 * time.Second

// awaitRemoval reports whether the leader has listed the members without a node.
func awaitRemoval(ctx context.Context, c *client.Client, node string) bool {
	ctx, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	for {
		s, err := Cluster(ctx, c)
		if err != nil {
			return false
		}
		if len(s.Members) > 0 && !slices.ContainsFunc(s.Members, func(m Member) bool { return m.Name == node }) {
			return true
		}
		awaitNextPoll(ctx)
	}
}

func changeCluster(ctx context.Context, c *client.Client, change protocol.ClusterChange, node string) error {
	r := protocol.ChangeClusterRequest{Change: change, Node: node}
	return call(ctx, c, protocol.OpChangeCluster, r.Validate(), &r, nil)
}
