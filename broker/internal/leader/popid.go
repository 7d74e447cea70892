package leader

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/encoder"
	"github.com/leasemq/leasemq/broker/internal/leader/waitlist"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A pop can carry an id, which consists of a slot and a sequence number. The id lets a client recover from a lost
// answer in two ways.
//
// If the client repeats the sequence number, the answer has the leases of the first pop that the session still holds,
// each with its remaining time and renewals. If the first pop is still waiting, it is answered SUPERSEDED. If the
// client sends the next number and reports the previous answer as lost, the leases of that answer are released first,
// without counting an attempt. Any other number is refused with INVALID and the expected number.
//
// The last grant of each slot is part of the state (lease.PopMark). The newest sequence number is not, because an EMPTY
// answer leaves no record. A slot that was not used since the broker started therefore accepts any higher number.

// numberPop checks the sequence number of w, and sets w.repeats for a repetition. A valid number supersedes the slot's
// waiting pop and is used up whatever the outcome. For an invalid one it returns the expected number.
func (ps *pops) numberPop(w *Pop) (expected uint64, ok bool) {
	if w.sequence == 0 {
		return 0, true
	}
	run := &ps.bySession[w.sessSlot]
	run.seen = node.Grow(run.seen, uint32(w.slot))
	seen := run.seen[w.slot]
	mark := ps.State.Leases.PopMarks.At(w.sessSlot, w.slot)
	newest := max(seen, mark.Sequence)
	if w.sequence < max(newest, 1) || w.sequence > newest+1 && seen != 0 {
		return newest + 1, false
	}
	run.seen[w.slot] = w.sequence
	ps.supersede(w)
	switch {
	case w.sequence == mark.Sequence:
		w.repeats, w.subID = mark.Token, mark.Sub
	case w.lost && w.sequence == mark.Sequence+1:
		ps.releaseLostAnswer(w, mark)
	}
	return 0, true
}

// supersede answers the pop that waits in the slot of w.
func (ps *pops) supersede(w *Pop) {
	for _, other := range ps.waiting.OfSession(w.sessSlot) {
		if other.slot == w.slot && other.sequence != 0 {
			ps.refuseWith([]*Pop{other}, supersededBy(w.sequence))
			return // there is one at most
		}
	}
}

// supersededBy returns the refusal of a pop whose slot a later pop has taken. sequence is 0 if it is not known.
func supersededBy(sequence uint64) error {
	return request.Refusal(protocol.Superseded, sequence, "a later pop in the same slot has replaced this one")
}

// superseded reports whether a later pop has taken the slot of w.
func (ps *pops) superseded(w *Pop) bool {
	if w.sequence == 0 {
		return false
	}
	run := &ps.bySession[w.sessSlot]
	if int(w.slot) < len(run.seen) && run.seen[w.slot] > w.sequence {
		return true
	}
	for _, other := range ps.waiting.OfSession(w.sessSlot) {
		if other != w && other.slot == w.slot && other.sequence != 0 {
			return true
		}
	}
	return false
}

// releaseLostAnswer releases the leases of a lost answer as unseen.
func (ps *pops) releaseLostAnswer(w *Pop, mark lease.PopMark) {
	rec := ps.leases.beginChange(mark.Sub, w.session)
	ps.State.Leases.EachOf(w.sessSlot, mark.Token, func(queue uint16, offset uint64, _ lease.Granted) {
		rec.Entries = append(rec.Entries, codec.ChangeEntry{Queue: queue, Kind: codec.ChangeUnseen, Offset: offset, Token: mark.Token})
	})
	if len(rec.Entries) > 0 {
		ps.Stats.PopsGivenBack.Add(uint64(len(rec.Entries)))
		w.fullGate = true
		ps.leases.flushChange(rec)
	}
}

// openRepetition resolves the names in a repeated pop.
func (ps *pops) openRepetition(w *Pop, r *protocol.PopRequest) error {
	w.awaitMs = 0 // the answer is already determined
	slot, ok := ps.State.Leases.Subs.SlotOf(w.subID)
	topicSlot, known := ps.State.Topics.Named(r.Topic)
	switch {
	case !known:
		return request.Refusal(protocol.TopicNotFound, 0, "no topic "+r.Topic)
	case !ok: // the subscription was deleted with its leases
		w.Status, w.Gate = protocol.Empty, ps.Log.Appended()
		return nil
	}
	sub := ps.State.Leases.At(slot)
	if sub.Topic != ps.State.Topics.At(topicSlot).ID {
		return request.Refusal(protocol.Invalid, w.sequence+1, "the pop's sequence was used for another topic")
	}
	w.sub, w.topic = slot, sub.Topic
	return nil
}

// withoutRepetitions returns the pops of list that may be answered with EMPTY. A repetition may not, because its consumer
// would never learn of its leases.
func withoutRepetitions(list []*Pop) []*Pop {
	return slices.DeleteFunc(slices.Clone(list), func(w *Pop) bool { return w.repeats != 0 })
}

// repeat fills w.result with all leases of the original answer that the session still holds.
func (ps *pops) repeat(w *Pop, nowMs int64) waitlist.Outcome {
	table := ps.State.Leases
	g, _ := ps.State.Sessions.GroupByID(w.group)
	res := &w.result
	res.Rows, res.Terms, res.HasCheckpoints, res.Checkpoints = res.Rows[:0], res.Terms[:0], false, nil
	if w.isSelective { // a crash may have kept the grant, and lost the record that undid a part of it
		need := journal.Need{Bytes: undoBytes(protocol.MaxPopMessages) + node.SmallRecordBytes, Extra: true}
		if !ps.TryWrite(need, func(*journal.Tx) { ps.planner.undoOtherTags(w, w.repeats) }) {
			return waitlist.LogFull
		}
	}
	cold := false
	table.EachOf(w.sessSlot, w.repeats, func(queue uint16, offset uint64, l lease.Granted) {
		entry, ok := ps.EntryOf(ps.State.Topics.SlotOfQueue(w.topic, queue), offset)
		switch {
		case !ok:
			cold = true
			return
		case !ps.IsValidEntry(entry):
			entry = consumequeue.Entry{} // encodeFromDisk finds the message, or ends its lease
		}
		res.Rows = append(res.Rows, encoder.Row{
			Offset: offset, Position: entry.Position, Size: entry.Size, Flags: entry.Flags, Queue: queue,
			Attempts: l.Attempts, Failures: l.Failures, Expiries: l.Expiries, Losses: l.Losses,
			Checkpoint: l.Checkpoint,
		})
		res.HasCheckpoints = res.HasCheckpoints || l.Checkpoint != 0
		terms := encoder.Terms{EndMs: l.EndMs}
		terms.Renewals, terms.BudgetMs = lease.Budget(g.Rules.Of(l.Token), l.Renewals, l.EndMs, l.SinceMs)
		res.Terms = append(res.Terms, terms)
		res.GrantMs = l.SinceMs
	})
	switch {
	case cold:
		return ps.planner.awaitIndex(w.sub)
	case len(res.Rows) == 0:
		return waitlist.Nothing
	}
	ps.flagSteps(w)
	sub := table.At(w.sub)
	res.Token, res.Leased, res.Waiting = w.repeats, sub.Leased, sub.Waiting
	w.Status, w.Gate = protocol.OK, ps.Log.Appended()
	run := &ps.bySession[w.sessSlot]
	run.repeated = max(run.repeated, w.repeats)
	ps.unsent.handOver(w)
	ps.Stats.PopsRepeated.Add(1)
	return waitlist.Granted
}
