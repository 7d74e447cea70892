package leader

import (
	"cmp"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A consumer whose session has ended registers again with the receipts that it held, to reclaim their leases. Each
// message that has not been granted since is granted again, directly after the new session starts, so that no other pop
// can intervene.
//
// A reclaimed lease is a new grant with a new token and the next attempt number, but of the group's limits, only those
// on running jobs (by key, and max-running) can refuse it. A message that its holder released is not reclaimed.
// docs/decisions/004 gives the reasons.

// reclaim grants s the messages that the receipts of o name, and stores a result for each. Consecutive receipts of one
// subscription share a GRANT record. If s already holds a message, because the receipt or the whole REGISTER is
// repeated, the result describes that lease.
func (ls *leases) reclaim(o *Request, s *heartbeat.Session, ms uint32) {
	o.registered.Reclaimed = o.registered.Reclaimed[:0]
	if len(o.tickets) == 0 {
		return
	}
	ls.endHolds(o, func(_ int, r *lease.Receipt) bool { // or a consumer's own hold would keep it from reclaiming
		of, known := ls.State.Sessions.Session(r.Session)
		return r.Group == s.Group && (!known || of.Ended)
	})
	nowMs := ls.NowMs()
	rec := codec.Grant{Session: s.ID, DeadlineMs: nowMs + ls.reclaimMs(s, ms)}
	pending := map[place]struct{}{} // the messages in rec
	for i := range o.tickets {
		r := &o.tickets[i].receipt
		res, done := ls.checkFormer(&o.tickets[i], s, o.User)
		if !done {
			at := place{r.Queue, r.Offset}
			if rec.Sub != r.Sub {
				ls.flushReclaim(&rec, s)
				rec.Sub = r.Sub
				clear(pending)
			}
			v := ls.State.Leases.CheckReclaim(r, s.Slot)
			_, twice := pending[at]
			switch {
			case twice && v.Reason != protocol.ReasonReset:
				v = lease.Verdict{Status: protocol.OK}
			case !v.Apply:
			case ls.keys.KeyRefuses(r):
				v = lease.Verdict{Status: protocol.Stale, Reason: protocol.ReasonSessionExpired}
			case int(ls.State.Leases.Held(s.Slot))+len(rec.Runs) >= ls.Limits.LeasesPerSession:
				v = lease.Verdict{Status: protocol.LimitExceeded}
			case ls.Tx.Admit(node.NewState(reclaimBytes)) != nil:
				v = lease.Verdict{Status: protocol.StoreFull}
			default:
				pending[at] = struct{}{}
				rec.Runs = append(rec.Runs, codec.GrantRun{
					Queue: r.Queue, Kind: codec.RunReclaimed, Count: 1, Offset: r.Offset,
				})
				if ls.State.Leases.Keys.HasKeyRules(s.Group) { // the next receipt may have the same key
					ls.flushReclaim(&rec, s)
					clear(pending)
					ls.keys.NoteUnkeyed(r.Sub, r.Queue, r.Offset)
					ls.keys.LearnKeys(s.Group)
				}
			}
			res = ls.settleResult(&v)
		}
		o.registered.Reclaimed = append(o.registered.Reclaimed, protocol.Reclaimed{
			Status: res.Status, Reason: res.Reason, Token: res.Token, AgoMs: res.AgoMs,
		})
	}
	ls.flushReclaim(&rec, s)
	ls.describeReclaimed(o, s, nowMs)
}

// reclaimMs returns the length of reclaimed leases. ms is the requested length, or 0 for the group's default.
func (ls *leases) reclaimMs(s *heartbeat.Session, ms uint32) int64 {
	g, _ := ls.State.Sessions.GroupByID(s.Group)
	length := int64(cmp.Or(ms, g.Rules.InvisibleMs))
	if g.Rules.MaxTotalMs > 0 {
		length = min(length, int64(g.Rules.MaxTotalMs))
	}
	return length
}

// checkFormer is checkTicket for a receipt that is presented for reclaiming.
func (ls *leases) checkFormer(t *ticket, s *heartbeat.Session, u *access.User) (res protocol.SettleResult, done bool) {
	if !t.good || t.receipt.Group != s.Group {
		return protocol.SettleResult{Status: protocol.InvalidReceipt}, true
	}
	if of, ok := ls.State.Sessions.Session(t.receipt.Session); ok && !of.Ended && of.ID != s.ID {
		return protocol.SettleResult{Status: protocol.InvalidReceipt}, true
	}
	slot, ok := ls.State.Topics.WithID(t.receipt.Topic)
	if !ok {
		return protocol.SettleResult{Status: protocol.TopicNotFound}, true
	}
	if u != nil && !u.May(protocol.MayConsume, protocol.NamesOfTopics, ls.State.Topics.Name(slot)) {
		return protocol.SettleResult{Status: protocol.NotAllowed}, true
	}
	return res, false
}

// place identifies a message within a subscription.
type place struct {
	queue  uint16
	offset uint64
}

// flushReclaim appends the runs of rec, if there are any, and empties it.
func (ls *leases) flushReclaim(rec *codec.Grant, s *heartbeat.Session) {
	if len(rec.Runs) == 0 {
		return
	}
	epoch, number := ls.pops.grantNumber()
	rec.Number = number
	ls.Tx.Append(rec)
	ls.Measures.Grant(uint64(epoch)<<32|uint64(number), ls.NowMs())
	ls.Stats.Reclaimed.Add(uint64(len(rec.Runs)))
	ls.waiting.WakeSession(s.Slot) // a suspect that the session holds no longer runs alone
	rec.Runs = rec.Runs[:0]
}

// describeReclaimed adds the terms of the reclaimed leases to the results, and updates the tickets for signing.
func (ls *leases) describeReclaimed(o *Request, s *heartbeat.Session, nowMs int64) {
	g, _ := ls.State.Sessions.GroupByID(s.Group)
	for i := range o.registered.Reclaimed {
		res, r := &o.registered.Reclaimed[i], &o.tickets[i].receipt
		if res.Status != protocol.OK {
			continue
		}
		slot, _ := ls.State.Leases.Subs.SlotOf(r.Sub)
		got, _ := ls.State.Leases.Granted(slot, r.Queue, r.Offset)
		left, budgetMs := lease.Budget(g.Rules.Of(got.Token), got.Renewals, got.EndMs, got.SinceMs)
		res.Token, res.Attempt, res.RenewalsLeft = got.Token, uint32(got.Attempts), left
		res.RemainingMs = uint32(max(got.EndMs-nowMs, 0))
		res.BudgetMs = uint32(min(budgetMs, 1<<32-1))
		r.Session, r.Token, r.GrantMs = s.ID, got.Token, got.SinceMs
	}
}

// answerRegister signs the new receipts and encodes the answer, without the lock.
func (ls *leases) answerRegister(dst []byte, o *Request) []byte {
	a := &o.registered
	for i := range a.Reclaimed {
		if a.Reclaimed[i].Status == protocol.OK {
			a.Reclaimed[i].Receipt = ls.Key.Append(nil, &o.tickets[i].receipt)
		}
	}
	return a.Append(dst)
}
