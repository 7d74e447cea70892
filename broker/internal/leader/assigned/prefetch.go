package assigned

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/protocol"
)

// The owner of an assigned queue prefetches hundreds of messages and holds no lease on them. When a command stops or
// removes work, the broker revokes the prefetched messages. The owner then pulls again, so the answer to a PULL alone
// decides what the owner may start. Its claim stays, so running handlers finish and nothing runs twice.

// revokeQueue revokes what the owner of one queue has prefetched.
func (sh *Shares) revokeQueue(n assign.Name, queue uint16) {
	if owner := sh.State.Assigned.Find(n).Owner(queue).Session; owner != 0 {
		sh.pushRevoked(n, queue, []uint64{owner})
	}
}

// RevokeSubscription revokes what the consumers of a subscription have prefetched. It does nothing for a group that
// is not assigned.
func (sh *Shares) RevokeSubscription(slot uint32) {
	sh.revokeShare(sh.nameOf(slot))
}

// RevokeMember revokes what one member of a share has prefetched.
func (sh *Shares) RevokeMember(n assign.Name, session uint64) {
	sh.pushRevoked(n, protocol.AllQueues, []uint64{session})
}

// RevokeAll revokes what the consumers of all assigned groups have prefetched.
func (sh *Shares) RevokeAll() {
	for _, n := range sh.State.Assigned.Names() {
		sh.revokeShare(n)
	}
}

func (sh *Shares) revokeShare(n assign.Name) {
	share := sh.State.Assigned.Find(n)
	if share == nil {
		return
	}
	var owners []uint64
	for _, owner := range share.Owners {
		if owner.Session != 0 {
			owners = append(owners, owner.Session)
		}
	}
	slices.Sort(owners)
	sh.pushRevoked(n, protocol.AllQueues, slices.Compact(owners))
}

func (sh *Shares) pushRevoked(n assign.Name, queue uint16, sessions []uint64) {
	for _, session := range sessions {
		push := &protocol.PrefetchRevoked{Session: session, Queue: queue, Topic: sh.topicName(n)}
		sh.leader.Push(protocol.FeaturePrefetchRevoked, protocol.OpPrefetchRevoked,
			request.Push{Session: session, Body: push})
	}
}

// Cancelling tells the owners of assigned queues, if there are any, that messages are cancelled. discard appends the
// record that cancels them.
func (sh *Shares) Cancelling(sub uint32, messages []codec.HeldMessage, discard func()) {
	n := sh.nameOf(sub)
	share := sh.State.Assigned.Find(n)
	heads := map[uint16]uint64{}
	for _, m := range messages {
		if _, known := heads[m.Queue]; !known && share.Owner(m.Queue).Session != 0 {
			heads[m.Queue] = sh.firstOpen(sub, m.Queue)
		}
	}
	discard()
	for _, m := range messages {
		owner := share.Owner(m.Queue)
		if owner.Session == 0 {
			continue
		}
		if m.Offset == heads[m.Queue] { // the owner may be retrying this message; a new claim makes it resume after it
			sh.RenewClaims(n, m.Queue)
			sh.revokeQueue(n, m.Queue) // so that it starts no further message under the old claim
		}
		// Clients with only the usual feature of CANCELLED expect it for leases alone.
		sh.leader.Push(protocol.FeaturePrefetchRevoked, protocol.OpCancelled, request.Push{
			Session: owner.Session, Body: &protocol.Cancelled{
				Session: owner.Session, Token: owner.Claim, Queue: m.Queue, Offset: m.Offset, Topic: sh.topicName(n),
			},
		})
	}
}

// maxSkipped is how many cancelled messages firstOpen skips.
const maxSkipped = 4096

// firstOpen returns the subscription's next offset in a queue, after skipping at most maxSkipped cancelled messages.
func (sh *Shares) firstOpen(slot uint32, queue uint16) uint64 {
	pos := sh.State.Leases.Position(slot, queue)
	offset := pos.Next
	for range min(int(pos.Ahead), maxSkipped) {
		if !sh.State.Leases.Known(slot, queue, offset) {
			break
		}
		offset++
	}
	return offset
}

// ClaimBeforeReset gives the owners of assigned queues new claims. They are appended first: if a crash kept the reset
// but lost the claims, an owner could commit its old offset and undo the reset.
func (sh *Shares) ClaimBeforeReset(sub uint32, reset *codec.Reset) {
	n := sh.nameOf(sub)
	s, rec := sh.State.Assigned.Find(n), codec.Assign{Group: n.Group, Topic: n.Topic}
	for _, q := range reset.Queues {
		if owner := s.Owner(q.Queue).Session; owner != 0 {
			rec.Queues = append(rec.Queues, codec.QueueOwner{
				Queue: q.Queue, Session: owner, Claim: sh.nextClaim(),
			})
		}
	}
	if len(rec.Queues) > 0 {
		sh.assign(n, sh.MarkUneven(n), &rec)
	}
}
