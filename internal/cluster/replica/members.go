package replica

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/leasemq/leasemq/codec"
)

const (
	maxMembers = 9
	// replaceAfter is how long a member must have been silent before a new node with its name replaces it.
	replaceAfter = 10 * time.Second
)

var (
	// ErrNotLeader is the error of a request that only the leader can serve.
	ErrNotLeader = errors.New("this node does not lead")

	errRemoved = errors.New("this node was removed from its cluster, and its data is out of date: " +
		"start it with an empty data directory to have it join again")
	// errStartOver is wrapped by the reason why a node cannot go on with its data, and must get a new ID.
	errStartOver = errors.New("this node joins its cluster again as a new member")
)

// membership is the members of a cluster as of an entry. It is never changed in place.
type membership struct {
	Index uint64   `json:"index"`
	Nodes []member `json:"nodes"`
}

// member is a node of a cluster. A learner gets entries but has no vote.
type member struct {
	Name    string `json:"name"`
	ID      uint64 `json:"id"`
	Learner bool   `json:"learner,omitempty"`
}

// change is the payload of a MEMBERS record: one step, and the members after it.
type change struct {
	Type pb.ConfChangeType `json:"type"`
	ID   uint64            `json:"id"`
	membership
}

func (m *membership) withID(id uint64) (member, bool) {
	return m.find(func(x member) bool { return x.ID == id })
}

func (m *membership) named(name string) (member, bool) {
	return m.find(func(x member) bool { return x.Name == name })
}

func (m *membership) find(is func(member) bool) (member, bool) {
	if i := slices.IndexFunc(m.Nodes, is); i >= 0 {
		return m.Nodes[i], true
	}
	return member{}, false
}

func (m *membership) hasVoterBesides(id uint64) bool {
	return slices.ContainsFunc(m.Nodes, func(x member) bool { return x.ID != id && !x.Learner })
}

// voters returns the names of the voters.
func (m *membership) voters() (names []string) {
	for _, x := range m.Nodes {
		if !x.Learner {
			names = append(names, x.Name)
		}
	}
	return names
}

func (m *membership) confState() *pb.ConfState {
	cs := &pb.ConfState{AutoLeave: new(false)}
	for _, x := range m.Nodes {
		if x.Learner {
			cs.Learners = append(cs.Learners, x.ID)
		} else {
			cs.Voters = append(cs.Voters, x.ID)
		}
	}
	return cs
}

// readChange reads the newest MEMBERS record up to an entry.
func (n *instance) readChange(e entry) (c change, err error) {
	log := n.entries.log
	head := make([]byte, codec.HeaderBytes)
	if err := log.ReadAt(head, e.Members); err != nil {
		return c, err
	}
	raw := make([]byte, min(codec.ParseHeader(head).Length, stateCopyBytes))
	if err := log.ReadAt(raw, e.Members); err != nil {
		return c, err
	}
	_, _, payload, err := codec.ReadRecord(raw)
	if err != nil {
		return c, fmt.Errorf("%w: %w", errDamagedEntry, err)
	}
	return c, json.Unmarshal(payload, &c)
}

// applyChange applies a committed change of members.
func (n *instance) applyChange(index uint64) error {
	e, err := n.entries.get(index)
	var c change
	if err == nil {
		c, err = n.readChange(e)
	}
	if err != nil {
		return fmt.Errorf("read the change of members in Raft entry %d: %w", index, err)
	}
	if err := n.setMembers(c.membership); err != nil {
		return err
	}
	n.raft.ApplyConfChange(&pb.ConfChange{Type: c.Type.Enum(), NodeId: new(c.ID)})
	if l := n.lead; l != nil && l.change != nil && l.change.Index == index {
		l.change = nil
		l.reading, l.read, l.covered = false, 0, 0 // the library never finishes a read that waits only for a removed node
	}
	return nil
}

// setMembers stores a committed membership. That must precede any snapshot that covers its record, because the record
// may then be deleted.
func (n *instance) setMembers(m membership) error {
	if m.Index != n.members.Index {
		if err := n.r.dir.update(func(s *state) { s.Members = m }); err != nil {
			return err
		}
		n.r.logger.Info("the members of the cluster have changed", "members", fmt.Sprint(m.Nodes))
	}
	n.members = m
	for id := range n.peers {
		if _, stays := m.withID(id); !stays {
			delete(n.peers, id)
		}
	}
	for _, x := range m.Nodes {
		if x.ID != n.opens.ID && n.peers[x.ID] == nil {
			n.peers[x.ID] = n.newPeer(x.Name)
		}
	}
	if _, stays := m.withID(n.opens.ID); !stays {
		return errRemoved
	}
	return nil
}

// String implements fmt.Stringer.
func (m member) String() string {
	if m.Learner {
		return m.Name + "(learner)"
	}
	return m.Name
}

// handleNote handles a note that concerns the membership.
func (n *instance) handleNote(k *link, m *note) error {
	switch {
	case m.Kind == noteRemoved && m.To == n.opens.ID:
		return errRemoved
	case m.Kind != noteReport || m.Report == nil:
		return nil
	}
	_, known := n.members.withID(m.From)
	switch p := n.peers[m.From]; {
	case known && p != nil:
		n.noteReport(p, m.Report)
	case m.Report.Joining:
		if n.readsFormat(k, m.Report) {
			n.admit(member{Name: k.name, ID: m.From, Learner: true}, m.Report.Former)
		}
	case !known && m.Report.MembersIndex < n.members.Index: // it was a member then, and no ID comes back
		k.sendNote(&note{Kind: noteRemoved, To: m.From})
	}
	return nil
}

// admit takes the next step for a node that wants to join: it removes the member with that name, or adds the node.
func (n *instance) admit(node member, former uint64) {
	old, taken := n.members.named(node.Name)
	switch {
	case !n.mayChange():
	case !taken && len(n.members.Nodes) < maxMembers:
		n.beginChange(pb.ConfChangeAddLearnerNode, node)
	case taken && old.ID != n.opens.ID && (old.ID == former || n.silence(n.peers[old.ID]) >= replaceAfter):
		n.beginChange(pb.ConfChangeRemoveNode, old)
	}
}

// promote gives a vote to a learner that has caught up.
func (n *instance) promote(x member, p *peerState, pr *tracker.Progress) {
	if x.Learner && n.mayChange() && p.reachable() && pr.Match >= n.members.Index && pr.Match+messagesInFlight >= n.commit {
		x.Learner = false
		n.beginChange(pb.ConfChangeAddNode, x)
	}
}

// mayChange reports whether this node leads and no change of members is under way. Changes of earlier leaders are
// applied before the take-over.
func (n *instance) mayChange() bool {
	return n.lead != nil && n.lead.takingOver && n.lead.change == nil
}

// beginChange has beginRounds propose a change.
func (n *instance) beginChange(t pb.ConfChangeType, x member) {
	nodes := slices.DeleteFunc(slices.Clone(n.members.Nodes), func(y member) bool { return y.ID == x.ID })
	if t != pb.ConfChangeRemoveNode {
		nodes = append(nodes, x)
	}
	n.lead.change = &change{Type: t, ID: x.ID, membership: membership{Nodes: nodes}}
}

// beginRemoval checks and begins the removal of a member, and returns its ID.
func (n *instance) beginRemoval(name string) (uint64, error) {
	x, ok := n.members.named(name)
	switch {
	case n.lead == nil:
		return 0, ErrNotLeader
	case !ok:
		return 0, fmt.Errorf("node %q is not a member", name)
	case x.ID == n.opens.ID && len(n.members.confState().Voters) == 1:
		return 0, fmt.Errorf("node %q is the last voter, and cannot be removed", name)
	case x.ID == n.opens.ID:
		return 0, fmt.Errorf("node %q is the leader: transfer the lead to another node first", name)
	case !n.mayChange():
		return 0, errors.New("another change of members is under way: try again when it has finished")
	}
	voters, reachable := n.countVoters(func(id uint64, p *peerState) bool { return id != x.ID && (p == nil || p.reachable()) })
	if !x.Learner && reachable <= (voters-1)/2 {
		return 0, fmt.Errorf("without node %q, only %d of %d voters would be reachable, which is no majority",
			name, reachable, voters-1)
	}
	n.beginChange(pb.ConfChangeRemoveNode, x)
	return x.ID, nil
}

// countVoters returns the number of voters, and of those that match. p is nil for this node.
func (n *instance) countVoters(match func(id uint64, p *peerState) bool) (voters, matching int) {
	for _, x := range n.members.Nodes {
		if !x.Learner {
			if voters++; match(x.ID, n.peers[x.ID]) {
				matching++
			}
		}
	}
	return voters, matching
}
