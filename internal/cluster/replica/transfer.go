package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// A follower can take the lead only when it has the whole log, so the leader proposes nothing during a transfer. The Raft
// library abandons a transfer after one election timeout, which is less than one large entry needs on a slow link. The
// leader therefore repeats the transfer of an operator or of a shutdown, but only while it can be expected to succeed.
//
// A follower that has the whole log campaigns, but sends no Raft message until it has stored its vote. The leader must
// wait for that too, because the follower would depose it and then lose the election if the log had grown meanwhile.

const (
	// maxTransferTime is the longest time for which a transfer keeps new records from being committed.
	maxTransferTime = 5 * time.Second
	// keepsUpEntries is how many entries a follower may lack although it keeps up with the others: the uncommitted ones,
	// and as many that another follower has confirmed first.
	keepsUpEntries = 2 * unstableEntries
	// flushesPerVote is how many flushes the leader allows for storing a vote. It takes two, and they may be slower.
	flushesPerVote = 4
)

// transfer is a transfer that is under way. Only the Raft loop uses it.
type transfer struct {
	to      uint64
	name    string
	began   time.Time
	triedAt time.Time  // when the latest attempt began
	lacked  uint64     // how many entries the follower lacked then
	outcome chan error // nil during a shutdown
}

// Transfer passes the lead to the member with a name, or to the best follower if name is "". It returns nil when this
// node no longer leads. The error is ErrNotLeader, or the reason why this node keeps the lead. Passing it to the leader
// does nothing.
func (r *Replica) Transfer(ctx context.Context, name string) error {
	n := r.current.Load()
	if n == nil {
		return ErrNotLeader
	}
	outcome := make(chan error, 1)
	if err := n.inLoop(ctx, func() error { return n.beginTransfer(name, outcome) }); err != nil {
		return err
	}
	select {
	case err := <-outcome:
		return err
	case <-n.ctx.Done():
		return nil
	case <-ctx.Done():
		if n.ctx.Err() != nil { // ctx belongs to the engine, which closes with the loss of the lead
			return nil
		}
		return fmt.Errorf("the transfer has begun, but has not finished: %w", ctx.Err())
	}
}

// beginTransfer returns the reason for a refusal, or else arranges that outcome gets the result.
func (n *instance) beginTransfer(name string, outcome chan error) error {
	x, isMember := n.members.named(name)
	switch {
	case n.lead == nil:
		return ErrNotLeader
	case n.stopping:
		return errClosing
	case name == n.opens.Name:
		outcome <- nil
		return nil
	case name != "" && !isMember:
		return fmt.Errorf("node %q is not a member", name)
	case n.handOver(func(p *peerState) bool { return p.isNotSick() && (name == "" || p.name == name) }):
	case name == "":
		return errors.New("no follower can take the lead")
	case n.peers[x.ID].reachable() && !n.peers[x.ID].isNotSick():
		return fmt.Errorf("node %q cannot take the lead: %s", name, n.peers[x.ID].report.Sickness)
	default:
		return fmt.Errorf("node %q cannot take the lead: it is unreachable or still joining", name)
	}
	t := n.newTransfer(outcome)
	if t == nil {
		return ErrNotLeader
	}
	if n.transfer != nil {
		n.endTransfer(errors.New("another transfer has replaced this one"))
	}
	n.transfer = t
	return nil
}

// beginShutdown begins to pass the lead on, if this node leads and has a successor. The Raft loop ends as soon as no
// transfer is under way. An operator who waits for an earlier transfer then learns that this node no longer leads.
func (n *instance) beginShutdown() {
	n.stopping, n.transfer = true, nil
	if n.handOver(anyFollower) {
		n.transfer = n.newTransfer(nil)
	}
}

// newTransfer describes the attempt that handOver has begun. It returns nil if this node has just stepped down.
func (n *instance) newTransfer(outcome chan error) *transfer {
	to, now := n.raft.BasicStatus().LeadTransferee, time.Now()
	if to == raft.None {
		return nil
	}
	return &transfer{to: to, name: n.peers[to].name, began: now, triedAt: now, lacked: n.entriesLacking(to), outcome: outcome}
}

// continueTransfer repeats or ends a transfer that the library has abandoned. It must directly follow the library's tick,
// so that no entry is proposed between two attempts.
func (n *instance) continueTransfer() {
	t := n.transfer
	switch {
	case t == nil:
		return
	case !n.leads():
		n.endTransfer(nil)
		return
	case n.raft.BasicStatus().LeadTransferee != raft.None:
		return
	}
	p, lacks := n.peers[t.to], n.entriesLacking(t.to)
	if why := t.obstacle(p, lacks); why != "" {
		n.endTransfer(fmt.Errorf("node %q keeps the lead, because node %q %s", n.opens.Name, t.name, why))
		return
	}
	// The other voters can hold the election without this node, so a shutdown waits only for entries that are arriving.
	if n.stopping && (lacks == 0 || !p.isReceiving()) {
		n.endTransfer(nil)
		return
	}
	t.triedAt, t.lacked = time.Now(), lacks
	n.raft.TransferLeader(t.to)
}

// obstacle returns why another attempt is pointless, or "". p is nil if the follower was removed.
func (t *transfer) obstacle(p *peerState, lacks uint64) string {
	left := maxTransferTime - time.Since(t.began)
	attemptsLeft := uint64(max(left, 0) / max(time.Since(t.triedAt), tickEvery))
	gained := t.lacked - min(lacks, t.lacked)
	isOver := left <= tickEvery // the first attempt can be up to one tick shorter than the others
	switch {
	case p == nil || !p.reachable() && !(lacks == 0 && t.mayBeVoting(p)):
		return "is unreachable"
	case !p.isNotSick():
		return "is sick: " + p.report.Sickness
	case isOver && lacks == 0:
		return fmt.Sprintf("has not started an election within %v, although it may still do so", maxTransferTime)
	case isOver:
		return fmt.Sprintf("has not caught up within %v; try again when the cluster has less load", maxTransferTime)
	case lacks > keepsUpEntries && gained*attemptsLeft < lacks:
		return "is too far behind; try again when it has caught up"
	}
	return ""
}

// mayBeVoting reports whether the follower's recent flushes explain its silence. If they were fast, its disk may have
// hung, and waiting would only pause the commits.
func (t *transfer) mayBeVoting(p *peerState) bool {
	voteTime := flushesPerVote * time.Duration(p.report.FlushMs) * time.Millisecond
	return p.reportsNow() && p.reported.After(t.began) && time.Since(p.heard) < electionTicks*tickEvery+voteTime
}

func (n *instance) endTransfer(err error) {
	if n.transfer.outcome != nil {
		n.transfer.outcome <- err
	}
	n.transfer = nil
}

// entriesLacking returns how many of the leader's entries a follower has not confirmed.
func (n *instance) entriesLacking(follower uint64) (lacks uint64) {
	n.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if id == follower {
			lacks = n.entries.last.Index - min(pr.Match, n.entries.last.Index)
		}
	})
	return lacks
}
