package lease

import (
	"math/rand/v2"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Verdict is what the table says of a receipt: what to answer, and, when Apply is set, that a record must
// make it so. AtMs is the lease-clock time of what Reason names.
type Verdict struct {
	Status protocol.Status
	Reason protocol.Reason
	Apply  bool
	Lost   bool // the grant behind the receipt was lost in a crash; the record stands for it too
	Late   bool // an ack after the lease had ended by time
	Token  uint64
	AtMs   int64
	// Renewals is how often the lease was renewed that an ack ends.
	Renewals uint16
	// EndMs is when that lease ends; 0: it has ended.
	EndMs int64
}

func refuse(s protocol.Status, why protocol.Reason, token uint64, atMs int64) Verdict {
	return Verdict{Status: s, Reason: why, Token: token, AtMs: atMs}
}

// slotOf finds the subscription that r names, unless it was reset since. An id that a crash took back may have gone to
// another one.
func (t *Table) slotOf(r *Receipt) (slot uint32, ok bool) {
	slot, ok = t.byID[r.Sub]
	if !ok || int(r.Queue) >= len(t.queues[slot]) {
		return 0, false
	}
	s, void := t.subs.At(slot), t.cursors.At(t.queues[slot][r.Queue]).voidToken
	return slot, s.group == r.Group && s.topic == r.Topic && (void == 0 || r.Token > void)
}

// CheckAck decides an ack by the receipt r, whose session the caller has found live and the caller's.
func (t *Table) CheckAck(r *Receipt) Verdict {
	slot, ok := t.slotOf(r)
	if !ok {
		return refuse(protocol.Stale, protocol.ReasonReset, 0, 0)
	}
	if !t.alive(r) {
		return refuse(protocol.Stale, protocol.ReasonReset, 0, 0)
	}
	e := t.known(slot, r.Queue, r.Offset)
	if e == nil {
		return t.checkAckWithout(slot, r)
	}
	switch {
	case e.state == settled && e.token == r.Token && !e.passed():
		return Verdict{Status: protocol.OK, Token: e.token}
	case e.cancelled() && r.Token == e.token: // the answer of its holder ends it
		v := refuse(protocol.AlreadySettled, protocol.ReasonSettled, e.token, e.sinceMs)
		v.Apply = true
		return v
	case e.state == settled:
		return refuse(protocol.AlreadySettled, protocol.ReasonSettled, e.token, e.sinceMs)
	case r.Token > e.token && t.lostToken(r.Token): // and not granted since, or the table knew a newer token
		return Verdict{Status: protocol.OK, Apply: true, Lost: true, Token: r.Token}
	case r.Token != e.token:
		return refuse(protocol.Stale, protocol.ReasonRegranted, e.token, e.sinceMs)
	case e.state == leased:
		return Verdict{Status: protocol.OK, Apply: true, Token: e.token, Renewals: e.renewals, EndMs: e.atMs}
	case e.ending.byTime():
		return Verdict{Status: protocol.OK, Apply: true, Late: true, Token: e.token, Renewals: e.renewals}
	case e.ending.byHolder(), e.ending.byOthers():
		return refuse(protocol.Stale, protocol.ReasonReleased, e.token, e.sinceMs)
	default:
		return refuse(protocol.Stale, protocol.ReasonSessionExpired, e.token, e.sinceMs)
	}
}

// CheckHeld decides whether the holder by the receipt r, whose session the caller has found live and the caller's, may
// leave something with the message: it holds the lease still, or a crash lost its grant and nobody got the message since.
func (t *Table) CheckHeld(r *Receipt) Verdict {
	v := t.CheckAck(r)
	switch {
	case v.Status != protocol.OK:
		v.Apply = false
		return v
	case v.Late:
		slot, _ := t.slotOf(r)
		return refuse(protocol.Stale, protocol.ReasonExpired, v.Token, t.known(slot, r.Queue, r.Offset).sinceMs)
	case !v.Apply:
		return refuse(protocol.AlreadySettled, protocol.ReasonSettled, v.Token, 0)
	}
	return v
}

// checkAckWithout decides an ack of a message that the table has no entry of, and that lies in the log.
func (t *Table) checkAckWithout(slot uint32, r *Receipt) Verdict {
	lost := t.lostToken(r.Token)
	c := t.cursors.At(t.queues[slot][r.Queue])
	fresh := r.Offset >= c.next || t.isParked(t.queues[slot][r.Queue], r.Offset)
	switch {
	case t.beforeStart(c, r):
		return refuse(protocol.Stale, protocol.ReasonReset, 0, 0)
	case fresh && lost:
		return Verdict{Status: protocol.OK, Apply: true, Lost: true, Token: r.Token}
	case fresh: // the position was set back
		return refuse(protocol.Stale, protocol.ReasonReset, 0, 0)
	case lost || r.GrantMs <= t.subs.At(slot).horizonMs:
		return refuse(protocol.AlreadySettled, protocol.ReasonSettled, 0, 0)
	}
	return Verdict{Status: protocol.OK, Token: r.Token}
}

// beforeStart tells whether a crash took the position from which r was granted. Otherwise a cursor grants before its
// start only what a reset has kept.
func (t *Table) beforeStart(c *cursor, r *Receipt) bool {
	return r.Offset < c.start && (c.kept == 0 || t.lostToken(r.Token))
}

// CheckReclaim decides whether the session in the slot holder may have the message of r again, whose session has
// ended: if nobody was granted it since. Lost: it is granted although the table knows less of it than r does. With OK
// and no Apply the session has it already.
func (t *Table) CheckReclaim(r *Receipt, holder uint32) Verdict {
	slot, ok := t.slotOf(r)
	if !ok {
		return refuse(protocol.Stale, protocol.ReasonReset, 0, 0)
	}
	if !t.alive(r) {
		return refuse(protocol.Stale, protocol.ReasonReset, 0, 0)
	}
	e := t.known(slot, r.Queue, r.Offset)
	if e == nil {
		v := t.checkAckWithout(slot, r)
		if v.Status == protocol.OK && !v.Lost { // settled by this very receipt
			v = refuse(protocol.AlreadySettled, protocol.ReasonSettled, r.Token, 0)
		}
		if l := t.parkedIn(t.queues[slot][r.Queue], r.Offset); v.Apply && l != 0 && !t.mayRun(l) {
			v = refuse(protocol.Stale, protocol.ReasonSessionExpired, 0, 0)
		}
		return v
	}
	lost := r.Token > e.token && t.lostToken(r.Token)
	switch {
	case e.state == settled:
		return refuse(protocol.AlreadySettled, protocol.ReasonSettled, e.token, e.sinceMs)
	case e.state == leased && e.holder == holder:
		return Verdict{Status: protocol.OK, Token: e.token}
	case e.state == leased, !lost && r.Token != e.token:
		return refuse(protocol.Stale, protocol.ReasonRegranted, e.token, e.sinceMs)
	case !lost && (e.ending.byHolder() || e.ending.byOthers()):
		return refuse(protocol.Stale, protocol.ReasonReleased, e.token, e.sinceMs)
	case !t.mayGoOn(slot, r.Queue, e):
		return refuse(protocol.Stale, protocol.ReasonSessionExpired, e.token, e.sinceMs)
	}
	return Verdict{Status: protocol.OK, Apply: true, Lost: lost}
}

// Newest is what is known of the message of r, whose session has ended: whether it is settled, and the newest token.
func (t *Table) Newest(r *Receipt) (isSettled bool, token uint64, sinceMs int64) {
	slot, ok := t.slotOf(r)
	if !ok || !t.alive(r) {
		return false, 0, 0
	}
	if e := t.known(slot, r.Queue, r.Offset); e != nil {
		return e.state == settled && !e.passed(), e.token, e.sinceMs
	}
	c := t.cursors.At(t.queues[slot][r.Queue])
	return !t.beforeStart(c, r) && r.Offset < c.next && !t.isParked(t.queues[slot][r.Queue], r.Offset), 0, 0
}

// Change is what a CHANGE_INVISIBLE asks of one lease, its values checked.
type Change struct {
	Ordinal     uint32
	Cause       protocol.Cause
	InvisibleMs int64
	// MaxFailures is after how many failures the message is a dead letter; 0: never.
	MaxFailures uint8
	// Full: there may be no more dead letters. A REJECT counts as a failure.
	Full bool
}

// Changed is the outcome of a change: the verdict, the entry of the CHANGE record when Apply is set, and
// what is left afterwards.
type Changed struct {
	Verdict
	Entry        codec.ChangeEntry
	RenewalsLeft uint16
	RemainingMs  int64
	BudgetMs     int64
}

// MaxOrdinal is the most changes of one grant; the entry keeps 16 bits.
const MaxOrdinal = 1<<16 - 1

// CheckChange decides a change by the receipt r, whose session the caller has found live and the caller's. rules are
// those of the lease: it may have an older cap on its total time than the group has. nowMs is the lease clock read as
// finely as it can be, so that no lease is cut short by the age of the last tick.
func (t *Table) CheckChange(r *Receipt, x Change, rules *protocol.GroupRules, nowMs int64, rnd *rand.Rand) Changed {
	slot, ok := t.slotOf(r)
	if !ok {
		return Changed{Verdict: refuse(protocol.Stale, protocol.ReasonReset, 0, 0)}
	}
	if !t.alive(r) {
		return Changed{Verdict: refuse(protocol.Stale, protocol.ReasonReset, 0, 0)}
	}
	e := t.known(slot, r.Queue, r.Offset)
	if e == nil {
		v := t.checkAckWithout(slot, r)
		if v.Lost {
			return decideLostChange(r, 0, x, rules, nowMs, rnd)
		}
		if v.Status == protocol.OK {
			v = refuse(protocol.AlreadySettled, protocol.ReasonSettled, r.Token, 0)
		}
		return Changed{Verdict: v}
	}
	switch {
	case e.state == settled:
		return Changed{Verdict: refuse(protocol.AlreadySettled, protocol.ReasonSettled, e.token, e.sinceMs)}
	case r.Token > e.token && t.lostToken(r.Token):
		return decideLostChange(r, e.failures, x, rules, nowMs, rnd)
	case r.Token != e.token:
		return Changed{Verdict: refuse(protocol.Stale, protocol.ReasonRegranted, e.token, e.sinceMs)}
	case e.cancelled():
		return endCancelled(r, e, x)
	case e.state == leased:
		return decideChange(r, e, x, rules, nowMs, rnd, Verdict{Status: protocol.OK, Token: e.token})
	case e.ending.byTime():
		return Changed{Verdict: refuse(protocol.Stale, protocol.ReasonExpired, e.token, e.sinceMs)}
	case e.ending.byHolder() && x.Ordinal <= uint32(e.ordinal) && x.Ordinal > 0: // done already
		if !e.did(x) {
			return Changed{Verdict: refuse(protocol.Stale, protocol.ReasonOrdinal, e.token, 0)}
		}
		c := Changed{Verdict: Verdict{Status: protocol.OK, Token: e.token}}
		c.RemainingMs = max(e.atMs-nowMs, 0)
		return c
	case e.ending.byHolder(), e.ending.byOthers():
		return Changed{Verdict: refuse(protocol.Stale, protocol.ReasonReleased, e.token, e.sinceMs)}
	default:
		return Changed{Verdict: refuse(protocol.Stale, protocol.ReasonSessionExpired, e.token, e.sinceMs)}
	}
}

// endCancelled decides a change of a lease whose message was cancelled. To give it back is its end; no other one counts.
func endCancelled(r *Receipt, e *entry, x Change) Changed {
	c := Changed{Verdict: refuse(protocol.AlreadySettled, protocol.ReasonSettled, e.token, e.sinceMs)}
	if (x.Cause != protocol.CauseRenew || x.InvisibleMs == 0) && x.Ordinal == uint32(e.ordinal)+1 && x.Ordinal <= MaxOrdinal {
		c.Apply = true
		c.Entry = codec.ChangeEntry{Queue: r.Queue, Kind: codec.ChangeReleased, Ordinal: x.Ordinal, Offset: r.Offset, Token: r.Token}
	}
	return c
}

// decideChange decides a change of the lease e.
func decideChange(r *Receipt, e *entry, x Change, rules *protocol.GroupRules, nowMs int64, rnd *rand.Rand, v Verdict) Changed {
	c := Changed{Verdict: v}
	renewals := e.renewals
	endMs := e.atMs
	switch {
	case x.Ordinal > 0 && x.Ordinal <= uint32(e.ordinal) && e.did(x): // the repetition of one already done
	case x.Ordinal != uint32(e.ordinal)+1 || x.Ordinal > MaxOrdinal:
		return Changed{Verdict: refuse(protocol.Stale, protocol.ReasonOrdinal, e.token, 0)}
	default:
		c.Apply = true
		c.Entry = codec.ChangeEntry{Queue: r.Queue, Lost: v.Lost, Ordinal: x.Ordinal, Offset: r.Offset, Token: r.Token}
		c.Entry.Kind, c.Entry.AtMs = kindOf(e, x, rules, nowMs, rnd)
		endMs = c.Entry.AtMs
		if c.Entry.Kind == codec.ChangeRenewed {
			if renewals >= rules.MaxRenewals && rules.MaxRenewals != protocol.UnlimitedRenewals ||
				rules.MaxTotalMs > 0 && endMs-e.sinceMs > int64(rules.MaxTotalMs) {
				c.Apply, c.Status, endMs = false, protocol.RenewLimit, e.atMs
			} else {
				renewals++
			}
		}
	}
	c.RemainingMs = max(endMs-nowMs, 0)
	if !c.Apply || c.Entry.Kind == codec.ChangeRenewed || c.Entry.Kind == codec.ChangeShortened {
		c.RenewalsLeft, c.BudgetMs = Budget(rules, renewals, endMs, e.sinceMs)
	} // else there is no lease left that could be extended
	return c
}

// did tells whether x may be the repetition of the change of e that was done under its ordinal: one of another cause is
// not. The newest change is the one that ended the lease, if one did; all before it left a lease.
func (e *entry) did(x Change) bool {
	extends := x.Cause == protocol.CauseRenew && x.InvisibleMs > 0
	unseen := x.Cause == protocol.CauseUnseen
	if e.state == leased || x.Ordinal < uint32(e.ordinal) {
		return extends
	}
	switch e.ending {
	case endedGivenBack:
		return x.Cause == protocol.CauseRenew && !extends || unseen
	case endedUnseen:
		return unseen
	case endedFailed:
		return x.Cause == protocol.CauseFailed || x.Cause == protocol.CauseReject // see Change.Full
	case endedRejected:
		return x.Cause == protocol.CauseReject
	case endedPostponed:
		return x.Cause == protocol.CausePostponed
	}
	return !extends // it is not known which of the three it was
}

// kindOf is what a change does to the lease e, and the end that it gives it. A message that is not to wait is visible
// from the stamp of the record on, which lies before nowMs: its time is 0.
func kindOf(e *entry, x Change, rules *protocol.GroupRules, nowMs int64, rnd *rand.Rand) (kind codec.ChangeKind, atMs int64) {
	waitMs := x.InvisibleMs
	switch {
	case x.Cause == protocol.CauseReject && !x.Full:
		return codec.ChangeRejected, codec.DeadAtMs
	case x.Cause == protocol.CauseFailed, x.Cause == protocol.CauseReject:
		kind = codec.ChangeFailed
		if x.MaxFailures > 0 && int(e.failures)+1 >= int(x.MaxFailures) {
			return kind, codec.DeadAtMs
		}
		if waitMs == 0 {
			waitMs = FailureBackOffMs(rules, int(e.failures)+1, rnd)
		}
	case x.Cause == protocol.CausePostponed:
		kind = codec.ChangePostponed
	case x.Cause == protocol.CauseUnseen:
		kind = codec.ChangeUnseen
	case waitMs == 0:
		kind = codec.ChangeReleased
	case nowMs+waitMs > e.atMs:
		return codec.ChangeRenewed, nowMs + waitMs
	default:
		return codec.ChangeShortened, nowMs + waitMs
	}
	if waitMs == 0 {
		return kind, 0
	}
	return kind, nowMs + waitMs
}

// Budget is what a lease may still be extended by: renewals, and milliseconds beyond endMs under the cap
// on the total.
func Budget(rules *protocol.GroupRules, renewals uint16, endMs, sinceMs int64) (left uint16, ms int64) {
	switch {
	case rules.MaxRenewals == protocol.UnlimitedRenewals:
		left = protocol.UnlimitedRenewals
	case renewals < rules.MaxRenewals:
		left = rules.MaxRenewals - renewals
	}
	perRenewal := int64(rules.MaxInvisibleMs)
	if left == 0 {
		return 0, 0
	}
	if rules.MaxTotalMs > 0 {
		return left, max(sinceMs+int64(rules.MaxTotalMs)-endMs, 0)
	}
	if left == protocol.UnlimitedRenewals {
		return left, int64(^uint32(0))
	}
	return left, min(perRenewal*int64(left), int64(^uint32(0)))
}
