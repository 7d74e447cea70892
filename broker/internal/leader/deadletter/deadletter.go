// Package deadletter records how attempts end, decides which messages become dead letters, retries, drops and expires
// them, and copies them to the %DLQ% topics of their groups. It also selects the open messages that an operator retries
// or cancels.
package deadletter

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Letters keeps the dead letters of all groups. Its methods need the journal lock.
type Letters struct {
	*node.Node
	markActive     func(sub uint32, queue uint16)
	endedAttempts  []Attempt      // attempts that the next record ends
	record         codec.Attempts // reused, to avoid allocations
	lastExpiryScan uint32         // slot of the subscription that DropExpired checked last
}

// New returns the dead letters of a node. markActive is called when a queue has a ready message for a subscription.
func New(nd *node.Node, markActive func(sub uint32, queue uint16)) *Letters {
	return &Letters{Node: nd, markActive: markActive}
}

// LogBytes returns the most that Retry or Drop appends for a request body.
func LogBytes(b []byte) int { return len(b) + node.SmallRecordBytes }

// Retry makes dead letters ready again.
func (dl *Letters) Retry(o *request.Request, r *protocol.DeadRequest) {
	if o.Refused(dl.Tx.Admit(journal.Need{
		Bytes: len(r.Entries) * codec.HeldMessageBytes, Disk: journal.ForState, What: "retries",
	})) {
		return
	}
	if sub, ok := dl.Subscription(o, r.Group, r.Topic); !ok || o.Refused(dl.CheckRetryOfDead(&sub)) {
		return
	}
	if sub, list, ok := dl.selectDead(o, r); ok && len(list) > 0 {
		dl.AppendRetry(&sub, list)
	}
}

// AppendRetry appends the retry of distinct dead letters. The caller has checked that the log admits it.
func (dl *Letters) AppendRetry(sub *lease.Sub, list []codec.HeldMessage) {
	dl.Tx.Append(&codec.Retry{Sub: sub.ID, Messages: list})
	dl.Stats.DeadRetried.Add(uint64(len(list)))
	for i := range list {
		dl.markActive(sub.Slot, list[i].Queue)
	}
}

// Drop discards dead letters.
func (dl *Letters) Drop(o *request.Request, r *protocol.DeadRequest) {
	if o.Refused(dl.Tx.Admit(dropNeed(len(r.Entries)))) {
		return
	}
	sub, list, ok := dl.selectDead(o, r)
	if !ok || len(list) == 0 {
		return
	}
	dl.Tx.Append(&codec.Discard{Sub: sub.ID, Cause: codec.DiscardDropped, Messages: list})
	dl.Stats.DeadDropped.Add(uint64(len(list)))
}

// dropNeed is what dropping n dead letters requires of the log.
func dropNeed(n int) journal.Need {
	return journal.Need{
		Bytes: n*codec.HeldMessageBytes + node.SmallRecordBytes, Disk: journal.ForDrops, What: "dropping dead letters",
	}
}

// selectDead returns the dead letters that a request names, without duplicates, and sets the answer.
func (dl *Letters) selectDead(
	o *request.Request, r *protocol.DeadRequest,
) (sub lease.Sub, list []codec.HeldMessage, ok bool) {
	if sub, ok = dl.Subscription(o, r.Group, r.Topic); !ok {
		return sub, nil, false
	}
	list, a := selectMessages(r.Entries, protocol.NotDead, func(x protocol.DeadRef) bool {
		d, dead := dl.State.Leases.DeadAt(sub.Slot, x.Queue, x.Offset)
		return dead && d.Token == x.Token
	})
	o.Reply(a)
	return sub, list, true
}

// selectMessages returns the entries that apply, one for each message, and an answer that has refusal for the others.
func selectMessages(
	entries []protocol.DeadRef, refusal protocol.Status, applies func(protocol.DeadRef) bool,
) (list []codec.HeldMessage, a *protocol.DeadAnswer) {
	a = &protocol.DeadAnswer{Results: make([]protocol.Status, len(entries))}
	chosen := make(map[protocol.DeadRef]bool, len(entries))
	for i, x := range entries {
		switch place := (protocol.DeadRef{Queue: x.Queue, Offset: x.Offset}); {
		case !applies(x):
			a.Results[i] = refusal
		case !chosen[place]:
			chosen[place] = true
			list = append(list, codec.HeldMessage(x))
		}
	}
	return list, a
}

// scanSlice is how many subscriptions or dead letters one scan handles under the lock.
const scanSlice = node.EntriesPerHold

// DropExpired discards some of the dead letters that are older than their groups allow. The next call continues.
func (dl *Letters) DropExpired() {
	subs := dl.State.Leases.End()
	if dl.State.Leases.Dead() == 0 {
		return
	}
	for range min(scanSlice, subs) {
		dl.lastExpiryScan = (dl.lastExpiryScan + 1) % subs
		if dl.State.Leases.At(dl.lastExpiryScan).Dead > 0 && dl.dropExpiredOf(dl.lastExpiryScan) {
			return
		}
	}
}

// dropExpiredOf discards expired dead letters of one subscription, and reports whether it discarded any.
func (dl *Letters) dropExpiredOf(slot uint32) bool {
	sub := dl.State.Leases.At(slot)
	g, _ := dl.State.Sessions.GroupByID(sub.Group)
	oldest := dl.Lease.Now() - int64(min(g.Rules.DeadForMs, 1<<62))
	rec := &codec.Discard{Sub: sub.ID, Cause: codec.DiscardTooOld}
	dl.State.Leases.OldestDead(slot, func(q uint16, offset, token uint64, sinceMs int64) bool {
		if sinceMs > oldest || len(rec.Messages) == scanSlice {
			return false
		}
		rec.Messages = append(rec.Messages, codec.HeldMessage{Queue: q, Offset: offset, Token: token})
		return true
	})
	n := len(rec.Messages)
	if n == 0 || !dl.TryWrite(dropNeed(n), func(tx *journal.Tx) { tx.Append(rec) }) {
		return false
	}
	group, topic := dl.State.Sessions.GroupName(sub.Group), sub.Topic
	dl.Later(func() {
		dl.Logger.Warn("dead letters have reached their group's age limit and were dropped", "messages", n,
			"group", group, "topic", topic)
	})
	return true
}
