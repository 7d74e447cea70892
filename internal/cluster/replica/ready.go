package replica

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/leasemq/codec"
)

// clockMarginMs keeps the varying delay of the network from causing writes of the state file.
const clockMarginMs = 250

// handleReady stores and sends what the library has decided. The order of its steps is what makes it safe.
func (n *instance) handleReady(rd raft.Ready) error {
	status := n.raft.BasicStatus()
	n.forgetUnusedLead(&status)
	if n.lead != nil && status.RaftState != raft.StateLeader && n.flushIsLate() {
		return errReopen // storing the vote would keep the clients waiting for this disk
	}
	if vote := [2]uint64{status.GetTerm(), status.GetVote()}; vote != n.vote {
		if status.RaftState == raft.StateCandidate {
			n.r.reportSoon() // a leader that transfers the lead must not take the silence for a failure
		}
		began := time.Now()
		if err := n.r.dir.update(func(s *state) { s.Term, s.Vote = vote[0], vote[1] }); err != nil {
			return err
		}
		n.vote, n.votesDue = vote, time.Now().Add(min(time.Since(began), maxVoteTime))
	}
	if !raft.IsEmptySnap(rd.Snapshot) {
		return behindError{
			why:   "the leader has deleted entries that this node lacks",
			floor: min(rd.Snapshot.GetMetadata().GetIndex(), n.entries.last.Index),
		}
	}
	if err := n.checkReopen(&rd, &status); err != nil {
		return err
	}
	n.commit = status.GetCommit()
	membersBefore := n.entries.last.Members
	for _, e := range rd.Entries {
		if err := n.storeEntry(e); err != nil {
			return err
		}
	}
	if len(rd.Entries) > 0 {
		n.requestFlush()
		n.reportFullDisk()
	}
	for _, m := range rd.Messages {
		switch m.GetTo() {
		case raft.LocalAppendThread:
			if len(m.Responses) > 0 {
				last := n.entries.last
				n.flushing = append(n.flushing, responses{last.end(), time.Now(), m.Responses, last.Members != membersBefore})
			}
		case raft.LocalApplyThread:
			if err := n.apply(m); err != nil {
				return err
			}
		default:
			n.send(m)
		}
	}
	if n.lead == nil && status.RaftState == raft.StateLeader {
		n.lead = n.newLeadership()
	}
	if n.lead != nil {
		n.confirmRounds(rd.ReadStates)
	}
	n.noteLeader(status.Lead, status.GetTerm())
	return nil
}

// apply applies committed changes of members. All other records were applied when they were appended.
func (n *instance) apply(m *pb.Message) error {
	for _, e := range m.Entries {
		if e.GetType() == pb.EntryConfChange {
			if err := n.applyChange(e.GetIndex()); err != nil {
				return err
			}
		}
		n.applied = e.GetIndex()
	}
	n.deliver(m.Responses, false)
	return nil
}

// checkReopen returns errReopen if the state in memory may contain records that will never be committed.
func (n *instance) checkReopen(rd *raft.Ready, status *raft.BasicStatus) error {
	if len(rd.Entries) > 0 && rd.Entries[0].GetIndex() <= n.entries.last.Index {
		replaced, err := n.entries.get(rd.Entries[0].GetIndex())
		if err != nil {
			return fmt.Errorf("the Raft entry %d, which the leader replaces, cannot be read: %w", rd.Entries[0].GetIndex(), err)
		}
		n.cut = replaced.Begin
	} else if n.lead == nil || status.RaftState == raft.StateLeader && status.GetTerm() == n.lead.term {
		return nil
	}
	// The vote is on the disk, and the election may need it. Nothing else may be confirmed.
	for _, m := range rd.Messages {
		for _, response := range m.Responses {
			if response.GetType() == pb.MsgVoteResp && response.GetTo() != n.opens.ID {
				n.send(response)
			}
		}
	}
	return errReopen
}

// storeEntry appends an entry to the log. The library's own entries have no records, and stand for all records that the
// engine has appended since the last entry.
func (n *instance) storeEntry(e *pb.Entry) (err error) {
	var stored entry
	if records := n.appending.recordsOf(e); records == nil {
		stored, err = n.closeEntry(e)
	} else if stored, err = parseEntry(records[len(records)-codec.EntryBytes:]); err == nil {
		err = n.store.Follow(n.ctx, records)
	}
	if err != nil {
		return fmt.Errorf("store Raft entry %d: %w", e.GetIndex(), err)
	}
	n.entries.add(stored)
	return nil
}

// recordsOf returns the records of an entry, or nil if the message does not have that entry. in may be nil.
func (in *received) recordsOf(e *pb.Entry) []byte {
	if in == nil {
		return nil
	}
	i := e.GetIndex() - in.message.GetIndex() - 1
	if i >= uint64(len(in.records)) || in.message.Entries[i].GetTerm() != e.GetTerm() {
		return nil
	}
	return in.records[i]
}

func (n *instance) closeEntry(e *pb.Entry) (entry, error) {
	var members []byte
	if e.GetType() == pb.EntryConfChange {
		n.lead.change.Index = e.GetIndex()
		members, _ = json.Marshal(n.lead.change) // it has nothing that could fail
	}
	next := n.entries.next(n.commit)
	position, err := n.store.CloseEntry(e.GetTerm(), &next, members)
	if err != nil {
		return entry{}, err
	}
	return n.entries.read(position)
}

// requestFlush has the new entries flushed. If the wall clock has moved against the cluster's clock, it first stores the
// difference. Without that, a node whose wall clock is ahead would deliver delayed messages early if it were elected
// right after a restart. The loop goes on meanwhile, because a slow disk must not delay heartbeats.
func (n *instance) requestFlush() {
	if n.clockStored != nil {
		return
	}
	ms, ok := n.machineAheadMs()
	if stored := n.wallAheadMs; !ok || stored != nil && ms <= *stored && *stored <= ms+4*clockMarginMs {
		n.entries.log.WantSync(n.entries.last.end())
		return
	}
	bound, result := new(ms+clockMarginMs), make(chan error, 1)
	n.wallAheadMs, n.clockStored = bound, result
	go func() { result <- n.r.dir.update(func(s *state) { s.WallAheadMs = bound }) }()
}

// deliverFlushed releases the responses that waited for the disk, and moves Stable.
func (n *instance) deliverFlushed() error {
	synced := n.entries.log.Synced()
	done := 0
	for ; done < len(n.flushing) && n.flushing[done].end <= synced; done++ {
		// A node in doubt relies on the members that it has stored, so it stores committed changes before it confirms more.
		n.deliver(n.flushing[done].messages, n.flushing[done].changesMembers || len(n.heldAcks) > 0)
	}
	if done > 0 {
		n.r.health.noteFlush(n.flushTime())
	}
	if n.flushing = slices.Delete(n.flushing, 0, done); done > 0 && len(n.flushing) > 0 {
		n.flushing[0].since = time.Now()
	}

	var stable entry
	for n.stableIndex < n.applied {
		e, err := n.entries.get(n.stableIndex + 1)
		if err != nil || e.end() > synced {
			break
		}
		n.stableIndex, stable = e.Index, e
	}
	if stable.Index == 0 {
		return nil
	}
	n.setStable(stable.end())
	n.store.Advanced()
	return n.endDoubt(stable.term)
}

// deliver passes messages to the library or sends them. With hold, it leaves the sending to the end of advance.
func (n *instance) deliver(messages []*pb.Message, hold bool) {
	for _, m := range messages {
		switch {
		case m.GetTo() == n.opens.ID:
			_ = n.raft.Step(m) // it refuses only messages from unknown nodes
		case hold:
			n.heldAcks = append(n.heldAcks, m)
		default:
			n.send(m)
		}
	}
}

// send queues a message for a peer. Raft tolerates the loss of any message.
func (n *instance) send(m *pb.Message) {
	p, lane, out := n.peers[m.GetTo()], Control, outgoing{}
	if p == nil {
		return
	}
	switch m.GetType() {
	case pb.MsgSnap:
		// The offer has no data. If it is lost, the follower rejects the next probe, and the library repeats the offer.
		n.raft.ReportSnapshot(m.GetTo(), raft.SnapshotFinish)
	case pb.MsgApp:
		lane = Entries
		// While a large entry crosses a slow link, the library repeats its messages with each heartbeat. They would fill
		// the lane, or take the link for as long again.
		isBackedUp := len(p.lanes[Entries]) > 0
		if len(m.Entries) == 0 {
			// The library announces every commit, which followers need only for their snapshots.
			if p.sentEmpty || isBackedUp {
				return
			}
			p.sentEmpty = true
		} else {
			first, firstErr := n.entries.get(m.Entries[0].GetIndex())
			last, lastErr := n.entries.get(m.Entries[len(m.Entries)-1].GetIndex())
			if firstErr != nil || lastErr != nil {
				return
			}
			out = outgoing{from: n, begin: first.Begin, end: last.end()}
			records := [2]uint64{out.begin, out.end}
			if isBackedUp && records == p.sentRecords {
				return
			}
			p.sentRecords = records
		}
	}
	var err error
	if out.head, err = frameHead(m); err == nil {
		p.enqueue(lane, out)
	}
}
