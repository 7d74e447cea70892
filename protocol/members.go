package protocol

import "fmt"

// ClusterCloseGraceMs is the shortest close grace in a cluster. It outlasts the election of a new leader.
const ClusterCloseGraceMs = 4000

// Role is what a member of a cluster does, as the answering node sees it.
type Role uint8

// The numbers are part of the wire format.
const (
	RoleUnreachable Role = iota
	RoleFollower
	RoleCandidate
	RoleLeader
	RoleLearner // it is joining, and has no vote yet
)

// String returns the name of the role in lower case.
func (r Role) String() string {
	if names := [...]string{"unreachable", "follower", "candidate", "leader", "learner"}; int(r) < len(names) {
		return names[r]
	}
	return fmt.Sprintf("role %d", uint8(r))
}

// Member is one node of a cluster.
//
//wire:layout Term Position LagBytes ContactMs LagMs SkewMs Role Voter DiskShort Diverged Name:text Addr:text
type Member struct {
	Name      string
	Addr      string // address of its peer port
	Role      Role
	Term      uint64 // the newest Raft term in which the member is known to have taken part
	Position  uint64 // the end of the log that it is known to have stored
	LagBytes  uint64 // how far Position is behind the end of the leader's log
	ContactMs uint64 // time since the answering node last heard from it; 0 for that node itself
	LagMs     uint64 // time between the oldest entry that it lacks and the newest; 0 if Position is unknown
	SkewMs    int64  // by how much its wall clock is ahead of the leader's
	Voter     bool   // it counts towards the majority, even while it is unreachable
	DiskShort bool   // its disk has no room for new messages
	Diverged  bool   // its state differed from the leader's at the newest comparison
}

// ListMembersAnswer lists the members of a cluster, sorted by name. A single broker lists none. The request is empty.
//
//wire:layout "LIST_MEMBERS answer" LeaderChanges CommitUs Members Details:optional
type ListMembersAnswer struct {
	LeaderChanges uint64 // that the leader's process has seen, including its own election
	CommitUs      uint64 // mean time from proposing an entry to its commit, since the leader's process started
	Members       []Member
	// Details has an element for each of Members, in the same order; only with FeatureMemberDetails.
	Details []MemberDetails
}

// MemberDetails is what a member has reported to the leader about itself.
//
//wire:layout Format Problem:text OtherSettings:text Version:text
type MemberDetails struct {
	Format        uint32 // the newest format version that it reads; 0 if it has not reported to this leader
	Problem       string // a few words on why it cannot vote although it runs, or ""
	OtherSettings string // the flags whose values differ from the leader's, separated by commas
	Version       string // of its release; "" if it has not reported to this leader
}

// ClusterChange is what CHANGE_CLUSTER asks for.
type ClusterChange uint8

// The numbers are part of the wire format.
const (
	TransferLead ClusterChange = 1
	RemoveMember ClusterChange = 2
)

// ChangeClusterRequest passes the lead to a member, or removes one. It has no answer body.
//
//wire:layout "CHANGE_CLUSTER request" Change Node:text
type ChangeClusterRequest struct {
	Change ClusterChange
	Node   string // with TransferLead, "" means the follower that has the most of the log
}

// Validate returns a *RequestError if no broker can serve the request.
func (m *ChangeClusterRequest) Validate() error {
	switch {
	case m.Change != TransferLead && m.Change != RemoveMember:
		return &RequestError{Status: Unsupported, Message: fmt.Sprintf("unknown change of a cluster: %d", m.Change)}
	case len(m.Node) > MaxFieldBytes:
		return &RequestError{Status: Invalid, Message: fmt.Sprintf("the node's name has over %d bytes", MaxFieldBytes)}
	case m.Change == RemoveMember && m.Node == "":
		return &RequestError{Status: Invalid, Message: "the name of the node to remove is empty"}
	}
	return nil
}
