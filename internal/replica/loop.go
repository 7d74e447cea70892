package replica

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	tickEvery      = 50 * time.Millisecond
	heartbeatTicks = 2
	electionTicks  = 10 // an election begins after 0.5 to 1 s without a leader
	// messagesInFlight is how many messages with entries a follower may have left to acknowledge.
	messagesInFlight = 32
)

// errReopen ends a Raft loop whose node must reopen its engine: it has lost the lead, or must cut its log.
var errReopen = errors.New("reopen")

// instance is one open engine with its Raft node. Only the Raft loop uses its fields, except for progress and the
// channels.
type instance struct {
	*progress
	r       *Replica
	engine  *broker.Engine
	entries *entryLog
	raft    *raft.RawNode

	inbox     chan received
	appends   chan received
	calls     chan func() error // an error ends the loop
	ended     sync.WaitGroup    // of the loop
	restoring atomic.Bool       // see restoreFrom

	vote        [2]uint64 // term and vote, as they are on the disk
	commit      uint64
	applied     uint64
	stableIndex uint64
	members     membership
	cut         uint64      // where the log must end when it is reopened; 0 means after its last entry
	flushing    []responses // in log order
	peers       map[uint64]*peerState
	lead        *leadership // nil until this node wins an election
	following   following
	wallAheadMs *int64 // as it is on the disk
}

// received is a message of a peer. If it has entries, they point into a frame, and the loop signals done when it no
// longer needs that.
type received struct {
	from    *link
	message *pb.Message
	done    chan<- struct{}
}

// responses are messages that the library holds back until the log is flushed up to end.
type responses struct {
	end      uint64
	since    time.Time
	messages []*pb.Message
}

// peerState is what a node knows of a peer besides the library's progress.
type peerState struct {
	*link
	added     time.Time
	heard     time.Time // of its newest Raft message
	term      uint64
	sentEmpty bool // a message without entries went to it in this tick

	// Only the leader uses these.
	report   report
	reported time.Time
	match    uint64
	advanced time.Time     // when match last grew or was complete
	copyHold *mmaplog.Hold // keeps the segments that it copies
	skew     skewEstimate
	diverged bool
	warned   time.Time
}

func (n *instance) newPeer(name string) *peerState {
	k := n.r.links[name]
	if k == nil {
		n.r.logger.Error("a member is missing from --cluster, and cannot be reached", "node", name)
		k = newLink(name) // nothing takes its messages
	}
	return &peerState{link: k, added: time.Now()}
}

// startRaft creates the Raft node for the log as it was opened.
func (n *instance) startRaft(snapshot uint64) error {
	s := &n.opens
	n.vote, n.wallAheadMs, n.members = [2]uint64{s.Term, s.Vote}, s.WallAheadMs, s.Members
	n.commit = max(n.entries.knownCommit(snapshot), s.Members.Index)
	committed, err := n.entries.get(n.commit)
	if err != nil {
		return fmt.Errorf("the committed Raft entry %d cannot be read: %w", n.commit, errStartOver)
	}
	members := s.Members
	if committed.Members != 0 && committed.Members >= snapshot { // the node may have stopped before it applied that
		c, err := n.readChange(committed)
		if err != nil {
			return fmt.Errorf("read the members at position %d: %w", committed.Members, err)
		}
		members = c.membership
	}
	if err := n.setMembers(members); err != nil {
		return err
	}
	n.applied, n.stableIndex = n.commit, n.commit
	n.setStable(committed.end())
	n.entries.hardState = &pb.HardState{Term: new(s.Term), Vote: new(s.Vote), Commit: new(n.commit)}
	n.entries.confState = n.members.confState()
	n.raft, err = raft.NewRawNode(&raft.Config{
		ID: s.ID, Storage: n.entries, Applied: n.commit, ElectionTick: electionTicks, HeartbeatTick: heartbeatTicks,
		AsyncStorageWrites: true, PreVote: true, CheckQuorum: true, DisableProposalForwarding: true, StepDownOnRemoval: true,
		MaxSizePerMsg: math.MaxUint64, MaxInflightMsgs: messagesInFlight,
		Logger: &raft.DefaultLogger{Logger: slog.NewLogLogger(n.r.logger.Handler(), slog.LevelDebug)},
	})
	return err
}

// run is the Raft loop. It returns nil after stop is closed and the lead was handed over, errReopen, or a failure.
func (n *instance) run(stop <-chan struct{}) error {
	if len(n.members.Nodes) == 1 {
		_ = n.raft.Campaign() // it need not wait for a leader
		n.Kick()
	}
	ticker := time.NewTicker(tickEvery)
	defer ticker.Stop()
	var giveUp <-chan time.Time
	for {
		var err error
		select {
		case <-n.kick:
		case m := <-n.inbox:
			err = n.step(m)
		case in := <-n.appends:
			if err = n.step(in); err == nil {
				err = n.advance()
			}
			in.done <- struct{}{}
		case <-ticker.C:
			n.tick()
		case call := <-n.calls:
			err = call()
		case err = <-n.lead.failure():
		case <-stop:
			if !n.handOver(anyFollower) {
				return nil
			}
			stop, giveUp = nil, time.After(electionTicks*tickEvery)
		case <-giveUp:
			return nil
		case <-n.engine.Failed():
			return n.engine.Err()
		case <-n.ctx.Done():
			return nil
		}
		for err == nil && len(n.inbox) > 0 {
			err = n.step(<-n.inbox)
		}
		if err == nil {
			err = n.advance()
		}
		if err != nil {
			return err
		}
	}
}

func (n *instance) tick() {
	n.raft.Tick()
	for id, p := range n.peers {
		if p.sentEmpty = false; p.failed.Swap(false) {
			n.raft.ReportUnreachable(id)
		}
	}
	if n.leads() {
		n.watchDisks()
	}
	n.publishStatus()
}

// leads reports whether the node has won an election and has not stepped down since.
func (n *instance) leads() bool {
	return n.lead != nil && n.raft.BasicStatus().RaftState == raft.StateLeader
}

// step passes a peer's message to the library.
func (n *instance) step(in received) error {
	m := in.message
	p := n.peers[m.GetFrom()]
	if p == nil && !raft.IsResponseMsg(m.GetType()) { // a member that this node does not know of yet, or a former one
		p = n.newPeer(in.from.name)
		n.peers[m.GetFrom()] = p
	}
	if p == nil || p.link != in.from {
		return nil
	}
	p.heard = time.Now()
	switch m.GetType() {
	case pb.MsgHeartbeat:
		// A heartbeat commits only what this node has acknowledged.
		if m.GetCommit() > n.entries.last.Index && m.GetTerm() >= n.vote[0] {
			return fmt.Errorf("this node has confirmed Raft entry %d, but its log ends with entry %d: its disk has lost "+
				"flushed data, or its directory was replaced by an old copy: %w", m.GetCommit(), n.entries.last.Index, errStartOver)
		}
	case pb.MsgApp:
		n.following.leaderCommit = m.GetCommit()
	case pb.MsgAppResp, pb.MsgHeartbeatResp:
		p.term = m.GetTerm()
	}
	// A peer acknowledges index 0 to tell the sender of an outdated message about its term. If the sender leads again in
	// that term, it would conclude that the peer's log is empty, and make the peer start over.
	if m.GetType() == pb.MsgAppResp && !m.GetReject() && m.GetIndex() == 0 && m.GetTerm() == n.raft.BasicStatus().GetTerm() {
		return nil
	}
	_ = n.raft.Step(m) // it refuses only responses of former members
	return nil
}

// advance does all the work that is possible without waiting.
func (n *instance) advance() error {
	for {
		n.deliverFlushed()
		if n.lead != nil {
			n.beginRounds()
		}
		if !n.raft.HasReady() {
			return nil
		}
		if err := n.handleReady(n.raft.Ready()); err != nil {
			return err
		}
	}
}
