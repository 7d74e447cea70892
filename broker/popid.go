package broker

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Pop ids. A pop that carries one (slot and sequence) can be repeated when its answer was lost, and the one after
// it says whether it was. By its sequence it is
//
//   - the same pop again: the answer has the leases of the first one that the session still holds, each with the time
//     and the renewals that it has left. If the first one still waits, it is answered SUPERSEDED.
//   - the next pop. If it says that the answer before was lost, the leases of that one are given back first, uncounted.
//   - neither: INVALID, with the sequence that is expected.
//
// What a slot was granted last is part of the state (lease.PopMark). The newest sequence that came is not, since a
// pop that was answered EMPTY leaves no record: a slot that was not used since the start takes any higher sequence
// for the next.

// numberPop decides what the number of w means: a repetition (w.repeats is set), the next pop, or nonsense. The
// pop of the slot that still waits is replaced. The number is used up by whatever comes of the pop.
func (e *section) numberPop(w *waiter) (expected uint64, ok bool) {
	if w.sequence == 0 {
		return 0, true
	}
	run := &e.sessRun[w.sessSlot]
	run.seen = fit(run.seen, uint32(w.slot))
	seen := run.seen[w.slot]
	mark := e.State.Leases.PopMark(w.sessSlot, w.slot)
	newest := max(seen, mark.Sequence)
	if w.sequence < max(newest, 1) || w.sequence > newest+1 && seen != 0 {
		return newest + 1, false
	}
	run.seen[w.slot] = w.sequence
	e.supersede(w)
	switch {
	case w.sequence == mark.Sequence:
		w.repeats, w.subID = mark.Token, mark.Sub
	case w.lost && w.sequence == mark.Sequence+1:
		e.giveBackLost(w, mark)
	}
	return 0, true
}

// supersede answers the pop that waits in the slot of w.
func (e *section) supersede(w *waiter) {
	for _, other := range e.sessRun[w.sessSlot].waiters {
		if other.slot == w.slot && other.sequence != 0 {
			e.refuseWaiters([]*waiter{other}, protocol.Superseded,
				protocol.ErrorBody{Message: "a later pop of the slot took its place", Detail: w.sequence})
			return // there is one at most
		}
	}
}

// superseded tells whether the slot of w has gone on without it.
func (e *section) superseded(w *waiter) bool {
	if w.sequence == 0 {
		return false
	}
	run := &e.sessRun[w.sessSlot]
	if int(w.slot) < len(run.seen) && run.seen[w.slot] > w.sequence {
		return true
	}
	for _, other := range run.waiters {
		if other != w && other.slot == w.slot && other.sequence != 0 {
			return true
		}
	}
	return false
}

// giveBackLost gives back unseen what a pop was granted whose answer was lost.
func (e *section) giveBackLost(w *waiter, mark lease.PopMark) {
	rec := &e.scratch.change
	*rec = codec.Change{Sub: mark.Sub, Session: w.session, Entries: rec.Entries[:0]}
	e.State.Leases.EachOf(w.sessSlot, mark.Token, func(queue uint16, offset uint64, _ lease.Granted) {
		rec.Entries = append(rec.Entries, codec.ChangeEntry{Queue: queue, Kind: e.unseenKind(), Offset: offset, Token: mark.Token})
	})
	if len(rec.Entries) > 0 {
		e.stats.popsGivenBack.Add(uint64(len(rec.Entries)))
		w.wholly = true
		e.flushChange(rec)
	}
}

// openRepetition resolves the names of a pop that asks for an answer again.
func (e *section) openRepetition(w *waiter, r *protocol.PopRequest, refuse func(protocol.Status, uint64, string) bool) bool {
	w.awaitMs = 0 // what it was given is known at once
	slot, ok := e.State.Leases.SlotOf(w.subID)
	topicSlot, known := e.State.Topics.Named(r.Topic)
	switch {
	case !known:
		return refuse(protocol.TopicNotFound, 0, "no topic "+r.Topic)
	case !ok:
		return e.openGone(w)
	}
	sub := e.State.Leases.At(slot)
	if sub.Topic != e.State.Topics.At(topicSlot).ID {
		return refuse(protocol.Invalid, w.sequence+1, "the pop's sequence was used for another topic")
	}
	w.sub, w.topic = slot, sub.Topic
	return true
}

// openGone makes EMPTY the answer: the topic was made anew since, and its leases went with it.
func (e *Engine) openGone(w *waiter) bool {
	w.status, w.gate = protocol.Empty, e.log.Appended()
	return false
}

// repeat gives w what is left of the leases of the answer that it asks for again.
func (e *section) repeat(w *waiter, nowMs int64) popOutcome {
	table := e.State.Leases
	g, _ := e.State.Sessions.GroupByID(w.group)
	res := &w.result
	res.rows, res.terms, res.noted, res.checkpoints = res.rows[:0], res.terms[:0], false, nil
	cold := false
	table.EachOf(w.sessSlot, w.repeats, func(queue uint16, offset uint64, l lease.Granted) {
		entry, ok := e.entryOf(e.State.Topics.SlotOfQueue(w.topic, queue), offset)
		switch {
		case !ok:
			cold = true
			return
		case !e.sound(entry):
			e.indexHole(w, queue, offset)
			return
		}
		res.rows = append(res.rows, popRow{
			offset: offset, position: entry.Position, size: entry.Size, flags: entry.Flags, queue: queue,
			attempts: l.Attempts, failures: l.Failures, expiries: l.Expiries, losses: l.Losses, checkpoint: l.Checkpoint,
		})
		res.noted = res.noted || l.Checkpoint != 0
		terms := leaseTerms{endMs: l.EndMs}
		terms.renewals, terms.budgetMs = lease.Budget(g.Rules.Of(l.Token), l.Renewals, l.EndMs, l.SinceMs)
		res.terms = append(res.terms, terms)
		res.grantMs = l.SinceMs
	})
	switch run := &e.subRun[w.sub]; {
	case cold && !run.loading:
		run.loading = true
		e.loading = append(e.loading, w.sub)
		return popLoading
	case cold:
		return popLoading
	case len(res.rows) == 0:
		return popNothing
	}
	sub := table.At(w.sub)
	res.token, res.leased, res.waiting = w.repeats, sub.Leased, sub.Waiting
	w.status, w.gate = protocol.OK, e.log.Appended()
	run := &e.sessRun[w.sessSlot]
	run.repeated = max(run.repeated, w.repeats)
	e.stats.popsRepeated.Add(1)
	return popGranted
}
