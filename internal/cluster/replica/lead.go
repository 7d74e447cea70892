package replica

import (
	"encoding/binary"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/leasemq/mmaplog"
)

// unstableEntries is how many entries may be on their way to the disks. Further records join the next entry, so batches
// size themselves. Their ENTRY records and one MEMBERS record must fit mmaplog.SpareBytes.
const unstableEntries = 2

// leadership is the state of a node that has won an election. Once the node has begun to take over, it lasts until the
// engine is closed.
type leadership struct {
	term       uint64
	since      time.Time
	firstIndex uint64        // of the term's first entry
	hold       *mmaplog.Hold // keeps the log that followers still need

	change        *change   // of members, from its beginning until it is applied; its Index is 0 until it is in the log
	handedOver    time.Time // when the leader last tried to pass the lead on because its disk is nearly full
	warned        time.Time // when it last logged that an entry is not committed
	warnedOfOld   time.Time // when it last logged that a node is too old
	givingWay     time.Time // when it began to give way for being sick; zero unless that is under way
	warnedOfClock time.Time

	awaitedNodes string // the names of the members that are too old for this node to take over
	format       uint32 // with which the engine begins; set before the take-over

	takingOver bool
	appends    atomic.Bool // the engine leads
	serves     atomic.Bool // the take-over has succeeded
	takeOver   sync.WaitGroup
	failed     chan error

	proposals []proposal // not committed yet
	covered   uint64     // the newest round that will be confirmed or has been
	read      uint64     // the newest round that needs no disk
	reading   bool       // that round is not confirmed yet
}

// proposal is a round that is confirmed by the commit of an entry.
type proposal struct {
	index, round uint64
	began        time.Time
}

func (n *instance) newLeadership() *leadership {
	hold, _ := n.entries.log.Hold()
	return &leadership{
		term: n.vote[0], since: time.Now(), firstIndex: n.entries.last.Index, hold: hold, failed: make(chan error, 1),
	}
}

// failure returns the channel that reports a failed take-over. l may be nil.
func (l *leadership) failure() <-chan error {
	if l == nil {
		return nil
	}
	return l.failed
}

// oldestUncommitted returns the entry that has waited longest for its commit, and since when. The index is 0 if none waits.
func (l *leadership) oldestUncommitted() (index uint64, since time.Time) {
	switch {
	case len(l.proposals) > 0:
		return l.proposals[0].index, l.proposals[0].began
	case l.takingOver:
		return 0, time.Now()
	}
	return l.firstIndex, l.since
}

// beginRounds proposes the records that wait, and has the lead confirmed for answers that no proposal will confirm.
func (n *instance) beginRounds() {
	l, last := n.lead, n.entries.last
	if !l.takingOver {
		// The engine takes the whole log for committed, which it is once an entry of this term is. It also sets its
		// clocks for good.
		n.agreeOnClock()
		l.takingOver = !n.declinesLead() && !n.awaitsUpgrades() && n.stableIndex >= l.firstIndex && n.r.agreed.isAgreed()
		if l.takingOver {
			l.format = n.agreedFormat() // so that the first requests of a new cluster find all rules in force
			l.takeOver.Go(n.takeOver)
		}
		return
	}
	recordsWait := n.entries.log.Appended() > last.end()
	changeWaits := l.change != nil && l.change.Index == 0
	if (recordsWait || changeWaits) && last.Index-n.stableIndex < unstableEntries && !n.linger.active.Load() {
		round, err := n.begun.Add(1), error(nil)
		if changeWaits {
			err = n.raft.ProposeConfChange(&pb.ConfChange{Type: l.change.Type.Enum(), NodeId: new(l.change.ID)})
		} else {
			err = n.raft.Propose(nil)
		}
		if err == nil { // the library refuses proposals during a hand-over
			l.proposals, l.covered = append(l.proposals, proposal{last.Index + 1, round, time.Now()}), round
			n.beginLinger()
		}
	}
	needed := n.urgent.Load() > max(l.read, n.Confirmed()) || !recordsWait && n.wanted.Load() > l.covered
	if needed && !l.reading {
		round := n.begun.Add(1)
		l.read, l.covered, l.reading = round, round, true
		n.raft.ReadIndex(binary.LittleEndian.AppendUint64(nil, round))
	}
}

// takeOver runs beside the Raft loop, because it may take longer than an election timeout.
func (n *instance) takeOver() {
	err := n.engine.Lead()
	n.lead.appends.Store(err == nil)
	if n.ctx.Err() != nil {
		return
	} else if err != nil {
		n.lead.failed <- fmt.Errorf("take over as the leader: %w", err)
	} else if err := n.r.o.OnLead(n.engine); err != nil {
		n.lead.failed <- err
	} else {
		n.lead.serves.Store(true)
	}
}

// confirmRounds notes the rounds that a majority has answered.
func (n *instance) confirmRounds(reads []raft.ReadState) {
	l, round := n.lead, uint64(0)
	for len(l.proposals) > 0 && l.proposals[0].index <= n.commit {
		n.r.counts.commits.Add(1)
		n.r.counts.commitUs.Add(uint64(time.Since(l.proposals[0].began).Microseconds()))
		round, l.proposals = l.proposals[0].round, l.proposals[1:]
	}
	for _, read := range reads {
		round, l.reading = max(round, binary.LittleEndian.Uint64(read.RequestCtx)), false
	}
	if raise(&n.confirmed, round) {
		n.store.Advanced()
	}
}
