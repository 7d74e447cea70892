// Package assigned distributes the queues of topics among the sessions of assigned groups, and commits their offsets.
//
// A share is the set of queues of one topic in one assigned group. balanceShare distributes them after every change: a
// session has joined or ended, a queue was given up, or the topic has grown. An owner that is asked to give up a queue
// keeps it until it does so or the group's MoveMs has passed. That deadline is not in the log, so a restart resets it.
package assigned

import (
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// Leader is what Shares needs from the rest of the leader. It is called under the journal lock.
type Leader interface {
	// Push sends each push to the clients that use its session and have the feature.
	Push(feature uint64, code protocol.Opcode, pushes ...request.Push)
	// RetryPull retries the pull that waits on a queue for the subscription in a slot.
	RetryPull(sub uint32, queue uint16)
	// Committed reports that the session in a slot has committed n messages.
	Committed(session uint32, n uint64)
}

// Shares holds the shares of all assigned groups. Its methods need the journal lock.
type Shares struct {
	*node.Node
	leader     Leader
	byName     map[assign.Name]*shareState
	uneven     []assign.Name               // to be balanced
	moving     map[assign.Name]*shareState // shares with a queue that its owner was asked to give up
	movesMs    int64                       // earliest deadline of a moving queue, on the lease clock; 0 if none
	claimEpoch uint32
	claimed    uint32 // claims issued in claimEpoch
}

// New returns the shares of a node, none of which is marked as uneven.
func New(nd *node.Node, ld Leader) *Shares {
	return &Shares{Node: nd, leader: ld, byName: map[assign.Name]*shareState{}, moving: map[assign.Name]*shareState{}}
}

// nameOf returns the name of the share of the subscription in a slot.
func (sh *Shares) nameOf(sub uint32) assign.Name {
	x := sh.State.Leases.At(sub)
	return assign.Name{Group: x.Group, Topic: x.Topic}
}

func (sh *Shares) topicName(n assign.Name) string {
	return sh.State.Topics.Name(sh.State.Topics.SlotOf(n.Topic))
}

// Gate returns the log position that must be stable before an owner receives messages of a share.
func (sh *Shares) Gate(n assign.Name) uint64 { return sh.byName[n].gate }

// NextDeadline returns the lease clock at which TakeOverdueQueues has work, if a queue is moving.
func (sh *Shares) NextDeadline() (ms int64, ok bool) { return sh.movesMs, sh.movesMs != 0 }

// Claims returns how many claims were issued in this epoch.
func (sh *Shares) Claims() uint32 { return sh.claimed }

// shareState is what the leader keeps in memory for a share.
type shareState struct {
	uneven  bool             // the share is in Shares.uneven
	renew   map[uint16]bool  // queues whose owners get a new claim, because the group's position has changed
	moving  map[uint16]int64 // by queue: lease clock deadline for its owner to give it up
	gate    uint64           // end of the newest ASSIGN record
	changed map[uint64]bool  // sessions that have yet to be notified of changed queues
}

// markChanged queues a QUEUES_CHANGED push for each session.
func (share *shareState) markChanged(sessions ...uint64) {
	for _, session := range sessions {
		if share.changed == nil {
			share.changed = map[uint64]bool{}
		}
		if session != 0 {
			share.changed[session] = true
		}
	}
}

// MarkUneven schedules a share for the next call of Balance.
func (sh *Shares) MarkUneven(n assign.Name) *shareState {
	share := sh.byName[n]
	if share == nil {
		share = &shareState{}
		sh.byName[n] = share
	}
	if !share.uneven {
		share.uneven = true
		sh.uneven = append(sh.uneven, n)
	}
	return share
}

// RenewClaims has the owners of some queues get new claims, which makes them resume at the committed offset.
func (sh *Shares) RenewClaims(n assign.Name, queues ...uint16) {
	s := sh.State.Assigned.Find(n)
	if s == nil {
		return
	}
	share := sh.MarkUneven(n)
	if share.renew == nil {
		share.renew = map[uint16]bool{}
	}
	for _, q := range queues {
		if s.Owner(q).Session != 0 {
			share.renew[q] = true
		}
	}
}

// RenewAllClaims is called when the log may have lost its tail in a power loss, a restore or a repair. Messages that
// owners have read may be gone and their offsets reused, so every owner must resume at the committed offset.
func (sh *Shares) RenewAllClaims() {
	for _, n := range sh.State.Assigned.Names() {
		for q := range sh.State.Assigned.Find(n).Owners {
			sh.RenewClaims(n, uint16(q))
		}
	}
	for sh.Balance() {
	}
}

// nextClaim returns a claim that is greater than all earlier ones, including those from before a restart.
func (sh *Shares) nextClaim() uint64 {
	if sh.claimed == ^uint32(0) {
		sh.Tx.BeginEpoch()
	}
	if sh.claimEpoch != sh.State.Epoch {
		sh.claimEpoch, sh.claimed = sh.State.Epoch, 0
	}
	sh.claimed++
	return uint64(sh.claimEpoch)<<32 | uint64(sh.claimed)
}

// Balance balances some uneven shares, and reports whether it should be called again at once. If the log's buffer is
// full, the rest waits for a later call, which comes with the next tick at the latest.
func (sh *Shares) Balance() (more bool) {
	for full := sh.EntriesHandled + node.EntriesPerHold; len(sh.uneven) > 0 && sh.EntriesHandled < full; {
		n := sh.uneven[0]
		sh.uneven = sh.uneven[1:]
		if share := sh.byName[n]; share != nil {
			if share.uneven = false; !sh.balanceShare(n, share) {
				sh.MarkUneven(n)
				return false
			}
		}
	}
	return len(sh.uneven) > 0
}

// balanceShare distributes the queues of one share. It returns false if the write was refused.
func (sh *Shares) balanceShare(n assign.Name, share *shareState) bool {
	topicSlot, ok := sh.State.Topics.WithID(n.Topic)
	s := sh.State.Assigned.Find(n)
	if !ok || s == nil {
		delete(sh.byName, n)
		delete(sh.moving, n)
		return true
	}
	queues := int(sh.State.Topics.At(topicSlot).Queues)
	give, move := sh.State.Assigned.Balance(n, queues)
	sh.EntriesHandled += 1 + queues/node.LooksPerEntry + len(give) + len(move) + len(share.renew)
	sh.setMoving(n, share, move)
	most := len(give) + len(share.renew)
	if most+len(share.changed) == 0 {
		return true
	}
	need := journal.Need{Bytes: node.SmallRecordBytes + most*codec.QueueOwnerBytes, Extra: true}
	return sh.TryWrite(need, func(*journal.Tx) {
		rec := codec.Assign{Group: n.Group, Topic: n.Topic}
		for _, q := range slices.Sorted(maps.Keys(share.renew)) {
			if owner := s.Owner(q); owner.Session != 0 {
				rec.Queues = append(rec.Queues, codec.QueueOwner{
					Queue: q, Session: owner.Session, Claim: sh.nextClaim(),
				})
			}
		}
		for _, x := range give {
			rec.Queues = append(rec.Queues, codec.QueueOwner{Queue: x.Queue, Session: x.Session, Claim: sh.nextClaim()})
		}
		share.renew = nil
		sh.assign(n, share, &rec) // even if empty: the new group version reveals a missed push
		sh.NotifyQueuesChanged(n.Group, sh.topicName(n), slices.Sorted(maps.Keys(share.changed)))
		share.changed = nil
	})
}

// assign appends an ASSIGN record and retries the pulls that wait on its queues.
func (sh *Shares) assign(n assign.Name, share *shareState, rec *codec.Assign) {
	s := sh.State.Assigned.Find(n)
	for _, q := range rec.Queues {
		share.markChanged(s.Owner(q.Queue).Session, q.Session)
	}
	sh.Tx.Append(rec)
	share.gate = sh.Log.Appended()
	for _, q := range rec.Queues {
		sh.retryPull(n, q.Queue)
	}
}

// retryPull retries the pull that waits on a queue.
func (sh *Shares) retryPull(n assign.Name, queue uint16) {
	if sub, ok := sh.State.Leases.Find(n.Group, n.Topic); ok {
		sh.leader.RetryPull(sub.Slot, queue)
	}
}

// setMoving records which queues their owners must give up. move must be sorted.
func (sh *Shares) setMoving(n assign.Name, share *shareState, move []uint16) {
	s := sh.State.Assigned.Find(n)
	for q := range share.moving {
		if _, moves := slices.BinarySearch(move, q); !moves {
			delete(share.moving, q)
			share.markChanged(s.Owner(q).Session)
		}
	}
	if len(move) == 0 {
		delete(sh.moving, n)
		return
	}
	sh.moving[n] = share
	g, _ := sh.State.Sessions.GroupByID(n.Group)
	untilMs := sh.Lease.Now() + int64(g.Rules.MoveMs)
	for _, q := range move {
		if _, asked := share.moving[q]; asked {
			continue
		}
		if share.moving == nil {
			share.moving = map[uint16]int64{}
		}
		share.moving[q] = untilMs
		share.markChanged(s.Owner(q).Session)
		sh.retryPull(n, q)
	}
	if sh.movesMs == 0 || untilMs < sh.movesMs {
		sh.movesMs = untilMs
	}
}

// MoveLeftMs returns how long the owner of a queue may keep it, in milliseconds, or 0 if the queue is not moving.
func (sh *Shares) MoveLeftMs(n assign.Name, queue uint16) uint32 {
	share := sh.byName[n]
	if share == nil {
		return 0
	}
	untilMs, moves := share.moving[queue]
	if !moves {
		return 0
	}
	return uint32(max(untilMs-sh.Lease.Now(), 1))
}

// TakeOverdueQueues takes queues from owners that have not given them up in time, as many as fit in one hold.
func (sh *Shares) TakeOverdueQueues(nowMs int64) {
	if sh.movesMs == 0 || nowMs < sh.movesMs {
		return
	}
	sh.movesMs = 0
	full := sh.EntriesHandled + node.EntriesPerHold
	for _, n := range slices.SortedFunc(maps.Keys(sh.moving), assign.Name.Compare) {
		share, s := sh.moving[n], sh.State.Assigned.Find(n)
		rec := codec.Assign{Group: n.Group, Topic: n.Topic}
		for _, q := range slices.Sorted(maps.Keys(share.moving)) {
			if s.Owner(q).Session == 0 { // already free, and about to be assigned
				continue
			}
			if share.moving[q] <= nowMs {
				rec.Queues = append(rec.Queues, codec.QueueOwner{Queue: q, Claim: sh.nextClaim()})
			} else if sh.movesMs == 0 || share.moving[q] < sh.movesMs {
				sh.movesMs = share.moving[q]
			}
		}
		if len(rec.Queues) == 0 {
			continue
		}
		need := journal.Need{Bytes: node.SmallRecordBytes + len(rec.Queues)*codec.QueueOwnerBytes}
		if sh.EntriesHandled >= full || !sh.TryWrite(need, func(*journal.Tx) {
			sh.warnOfTaken(n, &rec)
			sh.assign(n, share, &rec)
		}) {
			sh.movesMs = nowMs // the next tick tries again
			return
		}
		sh.EntriesHandled += len(rec.Queues)
		sh.MarkUneven(n)
	}
}

func (sh *Shares) warnOfTaken(n assign.Name, rec *codec.Assign) {
	s := sh.State.Assigned.Find(n)
	group, topic := sh.State.Sessions.GroupName(n.Group), sh.topicName(n)
	g, _ := sh.State.Sessions.GroupByID(n.Group)
	for _, q := range rec.Queues {
		session, consumer := s.Owner(q.Queue).Session, ""
		if x, ok := sh.State.Sessions.Session(session); ok {
			consumer, _ = sh.State.Sessions.Names(x.Slot)
		}
		sh.Later(func() {
			sh.Logger.Warn("a consumer has not released a queue in time: the queue moves to another consumer",
				"group", group, "topic", topic, "queue", q.Queue, "consumer", consumer, "session", session,
				"waited", time.Duration(g.Rules.MoveMs)*time.Millisecond)
		})
	}
}

// NotifySkipped notifies the owner of a queue, if there is one, that retention has advanced the committed offset to the
// queue's beginning. The claim stays, because a new one would cancel a lagging owner's handler at each removal.
func (sh *Shares) NotifySkipped(sub uint32, q codec.QueueBegin) {
	n := sh.nameOf(sub)
	owner := sh.State.Assigned.Find(n).Owner(q.Queue).Session
	if owner != 0 && sh.State.Leases.Position(sub, q.Queue).Next == q.Begin {
		sh.revokeQueue(n, q.Queue)
		sh.NotifyQueuesChanged(n.Group, sh.topicName(n), []uint64{owner})
	}
}

func (sh *Shares) NotifyQueuesChanged(group uint32, topic string, sessions []uint64) {
	g, _ := sh.State.Sessions.GroupByID(group)
	pushes := make([]request.Push, len(sessions))
	for i, id := range sessions {
		pushes[i] = request.Push{
			Session: id, Body: &protocol.QueuesChanged{Session: id, GroupVersion: g.Version, Topic: topic},
		}
	}
	sh.leader.Push(protocol.OpQueuesChanged.Feature(), protocol.OpQueuesChanged, pushes...)
}

// Ownership reports whether a session owns a queue under a claim, and otherwise returns the reason.
func (sh *Shares) Ownership(n assign.Name, queue uint16, session, claim uint64) (protocol.Reason, bool) {
	owner := sh.State.Assigned.Find(n).Owner(queue)
	share := sh.byName[n]
	switch {
	case owner.Session != session:
		return protocol.ReasonMoved, false
	case owner.Claim != claim, share != nil && share.renew[queue]:
		return protocol.ReasonReset, false
	}
	return protocol.ReasonNone, true
}
