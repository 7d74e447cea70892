// Package keyhold keeps an order key busy while the handler of a revoked lease may still be running, and finds the keys
// of leases that were granted without one.
//
// A key is busy for as long as a handler may be running on it. When a holder ends its lease, or the lease expires, the
// client has already stopped the handler. Every other end of a lease is a revocation and leaves a hold on the key
// (internal/state/keytable/holds.go). The hold ends at the first of these events:
//   - The holder answers: it acks or releases the message, although the broker refuses the request.
//   - The lease would have expired. It can no longer be renewed, but HOLD_KEY moves that time.
//   - The session ends. A fenced session keeps its holds until it would have timed out.
//   - One invisible time has passed, if the lease was taken from a handler that seems to hang, or from a client that
//     stops its handler without answering.
//
// A hold also counts against the rule max-running, so a group with that rule holds leases without a key too.
//
// The hold is appended before the record that revokes the lease, so that no crash leaves the key free.
package keyhold

import (
	"math"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// Holds begins and ends the holds of a node. Its methods need the journal lock.
type Holds struct {
	*node.Node
	unkeyed       map[uint32][]unkeyedLease // by group id: see leasekeys.go
	unkeyedHolds  map[uint32][]unkeyedHold  // by group id
	droppedLeases []codec.KeyHold
}

// Revocation is a lease that is about to end without its holder.
type Revocation struct {
	Session uint64
	Sub     uint32 // slot
	Queue   uint16
	Offset  uint64
	Token   uint64 // only for the caller's notification of the holder
}

// LeasesOfSub lists the leases of the subscription in a slot.
func (kh *Holds) LeasesOfSub(slot uint32) (list []Revocation) {
	sub := kh.State.Leases.At(slot)
	if sub.Leased == 0 {
		return nil
	}
	for _, id := range kh.State.Sessions.LiveOf(sub.Group) {
		s, _ := kh.State.Sessions.Session(id)
		kh.State.Leases.HeldBy(s.Slot, func(subID uint32, queue uint16, offset, token uint64, _, _ uint8) {
			if subID == sub.ID {
				list = append(list, Revocation{id, slot, queue, offset, token})
			}
		})
	}
	return list
}

// LeasesOfSession lists the leases of a session.
func (kh *Holds) LeasesOfSession(s *heartbeat.Session) (list []Revocation) {
	kh.State.Leases.HeldBy(s.Slot, func(subID uint32, queue uint16, offset, token uint64, _, _ uint8) {
		slot, _ := kh.State.Leases.Subs.SlotOf(subID)
		list = append(list, Revocation{s.ID, slot, queue, offset, token})
	})
	return list
}

// Begin holds the keys of leases that are about to be revoked, at most until the leases would have expired.
func (kh *Holds) Begin(list []Revocation) { kh.holdKeys(list, math.MaxInt64) }

// BeginBriefly is Begin for leases of one group whose holder may never answer. The holds last one invisible time.
func (kh *Holds) BeginBriefly(list []Revocation) {
	if len(list) > 0 {
		g, _ := kh.State.Sessions.GroupByID(kh.State.Leases.At(list[0].Sub).Group)
		kh.holdKeys(list, kh.NowMs()+int64(g.Rules.InvisibleMs))
	}
}

// holdKeys begins holds for leases of one group. They end when the lease clock reaches untilMs, at the latest.
func (kh *Holds) holdKeys(list []Revocation, untilMs int64) {
	if len(list) == 0 {
		return
	}
	unkeyed := kh.stillUnkeyed(kh.State.Leases.At(list[0].Sub).Group)
	var holds []codec.KeyHold
	for _, x := range list {
		h, ok := kh.State.Leases.KeyHoldFor(x.Sub, x.Queue, x.Offset)
		if h.Key == 0 && unkeyed[unkeyedLease{kh.State.Leases.At(x.Sub).ID, x.Queue, x.Offset}] {
			h, ok = kh.holdWithoutKey(x)
		}
		if ok {
			h.Session, h.UntilMs = x.Session, min(h.UntilMs, untilMs)
			holds = append(holds, h)
		}
	}
	kh.beginKeyHolds(holds)
}

// BeginForFenced holds the keys of a session that is about to be fenced while its process may be running.
func (kh *Holds) BeginForFenced(s *heartbeat.Session) {
	if kh.State.Leases.Keys.HasKeyRules(s.Group) {
		kh.holdKeys(kh.LeasesOfSession(s), kh.timeoutOf(s))
	}
}

// timeoutOf returns the lease clock time by which a client that is cut off now has stopped the session's handlers.
func (kh *Holds) timeoutOf(s *heartbeat.Session) int64 {
	live, _ := kh.State.Sessions.Live(s.ID)
	return live.LastSeen() + int64(s.TimeoutMs)
}

// SessionEnding ends the holds of a session that is about to end, or limits them to its timeout if it is fenced.
func (kh *Holds) SessionEnding(s *heartbeat.Session, cause codec.EndCause) {
	holds := kh.State.Leases.Keys.KeyHoldsOf(s.ID)
	if cause != codec.EndFenced {
		kh.End(holds)
		return
	}
	untilMs := kh.timeoutOf(s)
	holds = slices.DeleteFunc(holds, func(h codec.KeyHold) bool { return h.UntilMs <= untilMs })
	for i := range holds {
		holds[i].UntilMs = untilMs
	}
	kh.appendKeyHolds(holds)
}

// Expire ends up to codec.MaxKeyHolds expired holds, and reports whether more are due.
func (kh *Holds) Expire(nowMs int64) (more bool) {
	due, more := kh.State.Leases.Keys.DueKeyHolds(nowMs, codec.MaxKeyHolds)
	kh.End(due)
	return more
}

// NoteDropped collects the hold for a lease whose message retention is removing. The holder is not told: if it
// finishes, the job is not lost.
func (kh *Holds) NoteDropped(holder uint32, h codec.KeyHold) {
	h.Session = kh.State.Sessions.SessionAt(holder).ID
	kh.droppedLeases = append(kh.droppedLeases, h)
}

// BeginForDropped appends the holds that NoteDropped has collected.
func (kh *Holds) BeginForDropped() {
	kh.beginKeyHolds(kh.droppedLeases)
	kh.droppedLeases = nil
}

// beginKeyHolds appends new holds. If the log is full it only warns, so that an operator can still purge a topic.
func (kh *Holds) beginKeyHolds(holds []codec.KeyHold) {
	if len(holds) == 0 {
		return
	}
	if !kh.hasRoomFor(len(holds)) || !kh.appendKeyHolds(holds) {
		leases := len(holds)
		kh.Later(func() {
			kh.Logger.Warn("the log has no room to hold the order keys of revoked leases: "+
				"the next message of such a key may start before the previous handler has stopped", "leases", leases)
		})
	}
}

// hasRoomFor reports whether the disk has room for the beginning and the end of n holds.
func (kh *Holds) hasRoomFor(n int) bool {
	return kh.Tx.Admit(node.NewState(2*n*codec.KeyHoldBytes+node.SmallRecordBytes)) == nil
}

// End ends holds. If the log has no room, they stay until they expire.
func (kh *Holds) End(holds []codec.KeyHold) {
	for i := range holds {
		holds[i].UntilMs = 0
	}
	kh.appendKeyHolds(holds)
}

func (kh *Holds) appendKeyHolds(holds []codec.KeyHold) (ok bool) {
	for part := range slices.Chunk(holds, codec.MaxKeyHolds) {
		if !kh.appendKeyRecord(&codec.KeyHolds{Holds: part}, len(part)*codec.KeyHoldBytes) {
			return false
		}
	}
	return true
}

// appendKeyRecord appends a record for which no request has reserved room. It reports false if the log's buffer is
// full, or if acks need the remaining disk space.
func (kh *Holds) appendKeyRecord(r codec.StateRecord, payloadBytes int) bool {
	need := journal.Need{
		Bytes: payloadBytes + node.SmallRecordBytes,
		Disk:  journal.ForDrops, Extra: true,
	}
	return kh.TryWrite(need, func(tx *journal.Tx) { tx.Append(r) })
}
