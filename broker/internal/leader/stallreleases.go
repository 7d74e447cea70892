package leader

import (
	"cmp"
	"log/slog"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/broker/internal/leader/keyhold"
	"github.com/leasemq/leasemq/broker/internal/leader/stalls"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/text/errorprint"
	"github.com/leasemq/leasemq/protocol"
)

// This file connects sessions with package stalls, and releases the leases of stalled consumers.

// stallsEnv implements stalls.Env.
type stallsEnv struct{ ld *Leader }

func (e stallsEnv) Holding(live *heartbeat.Live) stalls.Holding {
	st := e.ld.State
	_, oldestMs, hasLeases := st.Leases.OldestGrantOf(live.Slot)
	return stalls.Holding{
		Leases: st.Leases.Held(live.Slot), OldestMs: oldestMs, Queues: st.Assigned.Owned(live.ID),
		HasWork: hasLeases && !e.ld.unsent.waitsForAll(live.ID, live.Slot),
	}
}

func (e stallsEnv) Leases(live *heartbeat.Live) (list []stalls.Lease) {
	table := e.ld.State.Leases
	table.HeldBy(live.Slot, func(subID uint32, queue uint16, offset, token uint64, _, _ uint8) {
		slot, _ := table.Subs.SlotOf(subID)
		list = append(list, stalls.Lease{Sub: slot, Queue: queue, Offset: offset, Token: token})
	})
	return list
}

func (e stallsEnv) LeasedSince(live *heartbeat.Live, x stalls.Lease) (ms int64, isSent bool) {
	return e.ld.State.Leases.Look(x.Sub, x.Queue, x.Offset).SinceMs, e.ld.unsent.find(live.ID, x.Token) == nil
}

func (e stallsEnv) Release(live *heartbeat.Live, list []stalls.Lease) {
	revoked := make([]keyhold.Revocation, len(list))
	for i, x := range list {
		revoked[i] = keyhold.Revocation{Session: live.ID, Sub: x.Sub, Queue: x.Queue, Offset: x.Offset, Token: x.Token}
	}
	e.ld.leases.releaseStalled(live, revoked)
}

func (e stallsEnv) Count(group uint32, isStalled bool) {
	m, total := e.ld.Measures.Of(group), &e.ld.Stats
	if !isStalled {
		m.StalledNow--
		total.StalledNow.Add(-1)
		return
	}
	m.StalledNow++
	m.Stalled++
	total.StalledNow.Add(1)
	total.Stalled.Add(1)
}

func (e stallsEnv) Log(level slog.Level, message string, args ...any) {
	e.ld.Later(func() { e.ld.Logger.Log(e.ld.Ctx, level, message, args...) })
}

// reportStalled serves REPORT_STALLED.
func (ss *sessions) reportStalled(o *request.Request, r *protocol.ReportStalledRequest) {
	if s, ok := ss.LiveSession(o, r.Session); ok {
		revoked, examined := ss.stalls.Report(&s, r.Jobs, ss.NowMs())
		ss.EntriesHandled += examined
		o.Reply(&protocol.ReportStalledAnswer{Revoked: revoked})
	}
}

// stalledText is the error of an attempt that ends because its consumer is stalled.
const stalledText = "its consumer was stalled: no progress for longer than the group allows"

// releaseStalled releases leases of a stalled session as CHANGE_LEASE would, except that each counts as an expiry. If
// the write is refused, a later check tries again.
func (ls *leases) releaseStalled(live *heartbeat.Live, list []keyhold.Revocation) {
	need := journal.Need{Bytes: len(list)*changeBytes + node.SmallRecordBytes}
	ls.TryWrite(need, func(*journal.Tx) { ls.writeStalledReleases(live, list) })
}

// writeStalledReleases appends the releases of leases of a stalled session, and notifies its client.
func (ls *leases) writeStalledReleases(live *heartbeat.Live, list []keyhold.Revocation) {
	ls.keys.BeginBriefly(list)
	slices.SortStableFunc(list, func(a, b keyhold.Revocation) int { return cmp.Compare(a.Sub, b.Sub) })
	g, _ := ls.State.Sessions.GroupByID(live.Group)
	for len(list) > 0 {
		sub := ls.State.Leases.At(list[0].Sub)
		rec := ls.beginChange(sub.ID, live.ID)
		for i := 0; i < len(list) && list[i].Sub == sub.Slot; i++ {
			x := codec.ChangeEntry{
				Queue: list[i].Queue, Kind: codec.ChangeStalled, Offset: list[i].Offset, Token: list[i].Token,
			}
			ended := codec.Attempted{Sub: sub.ID, Queue: x.Queue, Offset: x.Offset, Token: x.Token}
			_, expiries, ok := ls.State.Leases.Holder(sub.ID, x.Queue, x.Offset)
			if ok && ls.dead.ReachesLimit(g.ID, &ended, int(expiries)+1, g.Rules.Limits.Expiries) {
				x.AtMs = codec.DeadAtMs
			}
			ls.dead.NoteAttemptEnd(deadletter.Attempt{
				End: codec.AttemptTaken, Session: live.ID, Error: stalledText, Print: stalledPrint, Message: ended,
			})
			rec.Entries = append(rec.Entries, x)
		}
		released := len(rec.Entries)
		ls.flushChange(rec)
		topic := ls.State.Topics.Name(ls.State.Topics.SlotOf(sub.Topic))
		for _, x := range list[:released] {
			ls.notify(live.ID, protocol.OpLeaseChanged, &protocol.LeaseChanged{
				Session: live.ID, Token: x.Token, Queue: x.Queue, Offset: x.Offset, Topic: topic,
			})
		}
		list = list[released:]
	}
	// The session's waiting pops would get the same messages again. End them, so that the client learns of the releases
	// first.
	ls.pops.answerWithdrawn(ls.pops.withdraw(withoutRepetitions(ls.waiting.OfSession(live.Slot))))
}

var stalledPrint = errorprint.Of(stalledText)
