package replica

import (
	"cmp"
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
	"github.com/leasemq/leasemq/internal/storage/diskwatch"
)

const (
	tickEvery      = 50 * time.Millisecond
	heartbeatTicks = 2
	electionTicks  = 10 // an election begins after 0.5 to 1 s without a leader
	// maxTickShift bounds the slowing of the clock after failed elections: it ticks at least at 1/16 of its rate.
	maxTickShift = 4
	// maxVoteTime is how long storing a vote takes on the slowest supported disk.
	maxVoteTime = 2 * time.Second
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

	lastSource atomic.Uint64 // see sources

	probes  diskwatch.Watch
	probing atomic.Bool

	vote        [2]uint64 // term and vote, as they are on the disk
	commit      uint64
	applied     uint64
	stableIndex uint64
	members     membership
	cut         uint64      // where the log must end when it is reopened; 0 means after its last entry
	appending   *received   // the message with entries that is being handled
	flushing    []responses // in log order
	heldAcks    []*pb.Message
	peers       map[uint64]*peerState
	lead        *leadership // nil until this node wins an election
	transfer    *transfer   // nil unless the transfer of an operator or of a shutdown is under way
	stopping    bool        // the node shuts down
	following   following
	doubt       uint64 // state.Doubt
	ticks       uint64

	votesDue time.Time // until when a candidate expects the other voters to be storing their votes

	storedAtLevel diskLevel // when the last entries were stored

	wallAheadMs *int64     // as it is on the disk, or about to be
	clockStored chan error // gets the result of storing wallAheadMs; nil unless that is under way
}

// received is a message of a peer. If it has entries, their records point into a frame, and the loop signals done when
// it no longer needs that.
type received struct {
	from    *link
	message *pb.Message
	records [][]byte
	done    chan<- struct{}
}

// responses are messages that the library holds back until the log is flushed up to end.
type responses struct {
	end            uint64
	since          time.Time // when they were held back, or when the flush before theirs ended
	messages       []*pb.Message
	changesMembers bool // one of the entries that they confirm does
}

// peerState is what a node knows of a peer besides the library's progress.
type peerState struct {
	*link
	added       time.Time
	heard       time.Time // of its newest Raft message
	term        uint64
	sentEmpty   bool      // a message without entries went to it in this tick
	sentRecords [2]uint64 // the begin and end of the records in the latest message to it
	lastEntry   *entryID  // as a node in doubt has heard it; nil until then

	// Only the leader uses these.
	report        report
	reported      time.Time
	healthySince  time.Time
	matched       uint64    // the newest entry that it has confirmed
	advanced      time.Time // when it last confirmed or received more than before
	numBreaks     int       // how often its connection for entries was replaced since matched has changed
	creditedBytes int64     // the report.ReceivedBytes that last counted as progress
	receiving     bool      // its newest report shows more bytes of entries than the one before
	skew          skewEstimate
	diverged      bool
	otherSettings []string // the names of its settings that differ from the leader's
	warned        time.Time
}

func (n *instance) newPeer(name string) *peerState {
	k := n.r.links[name]
	if k == nil {
		n.r.logger.Error("a member is missing from --cluster, and cannot be reached", "node", name)
		k = newLink(name) // nothing takes its messages
	}
	return &peerState{link: k, added: time.Now()}
}

// startRaft creates the Raft node for the log as it was opened. The records below committedBelow are committed.
func (n *instance) startRaft(committedBelow uint64) error {
	s := &n.opens
	n.vote, n.wallAheadMs, n.members, n.doubt = [2]uint64{s.Term, s.Vote}, s.WallAheadMs, s.Members, s.Doubt
	known, err := n.entries.knownCommit(committedBelow)
	if err != nil {
		return fmt.Errorf("read the last Raft entries: %w", err)
	}
	if n.commit = max(known, s.Members.Index); n.commit > n.entries.last.Index {
		return fmt.Errorf("%w: the log ends before the committed entry %d", errDamagedEntry, n.commit)
	}
	// The library panics if it cannot read an entry that it has not applied, so those are read into the cache now.
	var committed entry
	for index := n.entries.last.Index + 1; index > n.commit; index-- {
		if committed, err = n.entries.get(index - 1); err != nil {
			return fmt.Errorf("read Raft entry %d: %w", index-1, err)
		}
	}
	members := s.Members
	if committed.Members != 0 && committed.Members >= committedBelow { // the node may have stopped before it applied that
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
	n.entries.members = &n.members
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
	defer func() {
		if n.clockStored != nil {
			<-n.clockStored
		}
	}()
	for {
		var err error
		select {
		case <-n.kick:
		case m := <-n.inbox:
			err = n.step(m)
		case in := <-n.appends:
			n.appending = &in
			if err = n.step(in); err == nil {
				err = n.advance()
			}
			n.appending = nil
			in.done <- struct{}{}
		case err = <-n.clockStored:
			if n.clockStored = nil; err == nil {
				n.entries.log.WantSync(n.entries.last.end())
			}
		case <-ticker.C:
			n.tick()
			err = cmp.Or(n.watchHealth(), n.copyIfStuck())
		case call := <-n.calls:
			err = call()
		case err = <-n.lead.failure():
		case <-stop:
			stop = nil
			n.beginShutdown()
		case <-n.engine.Failed():
			return n.engine.Err()
		case <-n.ctx.Done():
			return nil
		}
		if err == nil && n.stopping && n.transfer == nil {
			return nil // before advance, because another entry could make the successor lose its election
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
	// Storing a vote takes two flushes, which on slow disks outlast an election. A candidate therefore gives the voters
	// as long as it has needed itself. Their disks may be slower, so each failed election also doubles the time for the
	// next. Failed pre-votes begin no term, so a partition slows nothing.
	awaitsVotes := time.Now().Before(n.votesDue) && n.raft.BasicStatus().RaftState == raft.StateCandidate
	if n.ticks++; n.ticks%(1<<min(max(n.following.leaderlessTerms-1, 0), maxTickShift)) == 0 && !awaitsVotes && !n.abstains() {
		n.raft.Tick()
	}
	n.continueTransfer()
	for id, p := range n.peers {
		if p.sentEmpty = false; p.failed.Swap(false) {
			n.raft.ReportUnreachable(id)
		}
	}
	n.agreeOnClock()
	if n.leads() {
		n.watchDisks()
		n.agreeOnFormat()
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
	if n.doubt != 0 && !n.passesDoubt(p, m) {
		return nil
	}
	if m.GetTerm() >= n.vote[0] {
		if err := n.checkAgainstLeader(m); err != nil {
			return err
		}
		n.noteLeaderMessage(m)
	}
	if t := m.GetType(); t == pb.MsgAppResp || t == pb.MsgHeartbeatResp {
		p.term = m.GetTerm()
	}
	if m.GetType() == pb.MsgAppResp && !m.GetReject() && m.GetIndex() > p.matched {
		p.matched, p.advanced = m.GetIndex(), time.Now()
		p.numBreaks, p.creditedBytes = 0, p.report.ReceivedBytes
	}
	_ = n.raft.Step(m) // it refuses only responses of former members
	return nil
}

// checkAgainstLeader returns an error if a message of the current leader proves that a node has lost entries, which the
// library assumes to be impossible.
func (n *instance) checkAgainstLeader(m *pb.Message) error {
	switch m.GetType() {
	case pb.MsgHeartbeat:
		// A heartbeat commits only what this node has acknowledged.
		if m.GetCommit() > n.entries.last.Index {
			return fmt.Errorf("this node has confirmed Raft entry %d, but its log ends with entry %d: its disk has lost "+
				"flushed data, or its directory was replaced by an old copy: %w", m.GetCommit(), n.entries.last.Index, errStartOver)
		}
	case pb.MsgSnap:
		offer := m.GetSnapshot().GetMetadata()
		return n.checkCommitted(offer.GetIndex(), offer.GetTerm())
	case pb.MsgApp:
		// Logs that agree in an entry agree in all before it, so the last one that is committed here decides.
		if m.GetIndex() >= n.commit || len(m.Entries) == 0 {
			return n.checkCommitted(m.GetIndex(), m.GetLogTerm())
		}
		e := m.Entries[min(n.commit-m.GetIndex(), uint64(len(m.Entries)))-1]
		return n.checkCommitted(e.GetIndex(), e.GetTerm())
	}
	return nil
}

// checkCommitted returns an error if this node has committed another entry at an index than the leader has there. The
// node then changes nothing, because it may have the only good copy.
func (n *instance) checkCommitted(index, term uint64) error {
	if index > n.commit {
		return nil
	}
	if own, err := n.entries.get(index); err == nil && own.term != term {
		return fmt.Errorf("this node has committed Raft entry %d in term %d, but the leader has it in term %d: the other "+
			"nodes have lost confirmed data, and this directory may have the only copy. Keep it, and start this node "+
			"with an empty one to let it join again", index, own.term, term)
	}
	return nil
}

// advance does all the work that is possible without waiting.
func (n *instance) advance() error {
	for {
		if err := n.deliverFlushed(); err != nil {
			return err
		}
		if n.lead != nil {
			n.beginRounds()
		}
		// The library takes an entry that it cannot read for a conflict, and would have it cut off.
		if index := n.entries.unreadable; index > n.applied {
			return fmt.Errorf("the Raft entry %d cannot be read: check this node's disk", index)
		}
		if n.entries.unreadable = 0; !n.raft.HasReady() {
			for _, m := range n.heldAcks {
				n.send(m)
			}
			n.heldAcks = nil
			return nil
		}
		if err := n.handleReady(n.raft.Ready()); err != nil {
			return err
		}
	}
}
