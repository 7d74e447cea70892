package lease

import (
	"math/rand/v2"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// This file handles lost grants: grants whose record a crash removed from the log after their receipts were delivered.
// A pop of first deliveries may be answered before its GRANT record is on disk, and without fsync a power loss can
// remove other records too.
//
// The receipt of a lost grant has a valid signature, and its token is above the highest number that was recovered for
// its epoch. As long as the message has not been granted again, the holder may still ack it or change the lease. The
// record of that ack or change then also stands for the grant.

// decideLostChange decides a change to a lease whose grant was lost in a crash. The count of earlier changes was lost
// too, so x is accepted as the next one whatever its ordinal.
func decideLostChange(r *Receipt, failures uint8, x Change, rules *protocol.GroupRules, nowMs int64, rnd *rand.Rand) Changed {
	if x.Cause == protocol.CauseUnseen { // the crash has already undone the grant
		return Changed{Verdict: Verdict{Status: protocol.OK, Token: r.Token}}
	}
	e := entry{token: r.Token, state: leased, atMs: nowMs, sinceMs: nowMs, failures: failures, ordinal: uint16(x.Ordinal - 1)}
	return decideChange(r, &e, x, rules, nowMs, rnd, Verdict{Status: protocol.OK, Lost: true, Token: r.Token})
}

// settleLost acks a message with the token of a grant that was lost in a crash.
func (t *Table) settleLost(ci uint32, offset, token uint64, stampMs int64) {
	c := t.cursors.Mut(ci)
	if i := t.takeLost(ci, c, offset, token); i != 0 {
		e := t.entries.Mut(i)
		e.token = token
		bump16(&e.attempts)
		t.finish(ci, c, i, stampMs)
	}
}

// takeLost returns the entry of a message whose latest grant, identified by token, was lost in a crash. It creates the
// entry if the message is blocked or the cursor has not reached it. Otherwise the entry must be from an older grant.
// The returned entry is on no list and has no timer. If the record contradicts the state, takeLost counts a violation
// and returns 0.
func (t *Table) takeLost(ci uint32, c *cursor, offset, token uint64) (i uint32) {
	i = t.index.Get(ci, &c.entries, offset)
	switch {
	case !t.Epochs.lostToken(token):
		t.violate("token %d of offset %d was not lost", token, offset)
		return 0
	case i == 0 && offset < c.next:
		if i = t.takeBlocked(ci, c, offset); i == 0 {
			t.violate("lost grant of offset %d, which is finished", offset)
		}
		return i
	case i == 0:
		i = t.entries.Alloc()
		*t.entries.Mut(i) = entry{offset: offset, cursor: ci}
		t.index.Set(ci, &c.entries, offset, i)
		c.ahead++
		return i
	}
	switch e := t.entries.At(i); {
	case e.state == finished || e.token >= token:
		t.violate("lost grant with token %d of offset %d, but the message has state %d and token %d",
			token, offset, e.state, e.token)
		return 0
	case e.state == leased:
		t.leaveLeased(c, i)
	default:
		t.leaveUnleased(c, i)
	}
	return i
}

// restoreLostLease recreates the lease that the change x refers to, whose grant was lost in a crash, and reports
// whether it succeeded. The count of earlier changes was lost too, so x becomes the next one.
func (t *Table) restoreLostLease(ci uint32, c *cursor, x *codec.ChangeEntry, stampMs int64, holder uint32) bool {
	ordinal := uint16(x.Ordinal - 1)
	if probe := (entry{ordinal: ordinal, atMs: stampMs}); !probe.acceptsChange(x) {
		t.violate("change %d of kind %d to offset %d with time %d is invalid for a lost grant",
			x.Ordinal, x.Kind, x.Offset, x.AtMs)
		return false
	}
	i := t.takeLost(ci, c, x.Offset, x.Token)
	if i == 0 {
		return false
	}
	t.growHolders(holder)
	t.startLease(&grantBatch{x.Token, stampMs, stampMs, stampMs, holder, 0, 0}, c, i)
	t.entries.Mut(i).ordinal = ordinal
	return true
}

// entryOfLost returns the entry for a checkpoint or a step of a grant that was lost in a crash, or zero if the record does not
// fit. A message without an entry gets one and stays ready in its place. The lease is not restored, because its end was
// lost with the grant; the holder's next renewal restores it.
func (t *Table) entryOfLost(r codec.JobPlace, token uint64) uint32 {
	slot, ok := t.Subs.SlotOf(r.Sub)
	if !ok || int(r.Queue) >= len(t.queues[slot]) {
		return 0
	}
	if i, e := t.lookup(slot, r.Queue, r.Offset); e != nil {
		if e.token > token {
			return 0
		}
		return i
	}
	ci := t.queues[slot][r.Queue]
	c := t.cursors.Mut(ci)
	i := t.takeLost(ci, c, r.Offset, token)
	if i != 0 {
		e := t.entries.Mut(i)
		e.state, e.ending = requeued, endedUnseen
		c.requeued++
		t.subs.Mut(c.sub).requeued++
		t.makeReady(i)
		t.keyMessageRequeued(i)
	}
	return i
}
