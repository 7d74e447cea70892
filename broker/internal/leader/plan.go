package leader

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/priority"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/reindex"
)

// The planner chooses messages so that no ready message starves.
//
// Queues take turns: each answer begins after the queue with which the previous one began (turn). Within a queue,
// returned and new messages take turns at going first (newFirst). Returned messages are ordered by when they became
// ready again, and new ones by offset. A delayed message gets its offset when it is due and then counts as new. A
// message that was released unseen counts as new and keeps its place.
//
// Turns are not part of the state, because GRANT records list the messages.

// planner chooses the messages that a pop gets.
type planner struct {
	*Leader
	plan                  plan
	bySub                 []subTurns    // by subscription slot
	unsettledLimitReached bool          // the limit on all unsettled messages has held a pop back
	reserved              []reservation // sessions that are kept free for suspects
	resumeBelow           int           // such pops are retried when no more than this many are unsettled
	blockedLimitReached   bool          // the limit on blocked messages has held a pop back
}

// subTurns says whose turn it is in one subscription.
type subTurns struct {
	turn     int      // queue that the next pop checks first
	newFirst queueSet // queues in which new messages precede redeliveries in the next answer
	levels   priority.Turns
	scan     fairScan
}

func (pl *planner) subscriptionAdded(slot uint32) { resetSlot(&pl.bySub, slot, subTurns{}) }

// verdict says whether a message may be delivered to a pop.
type verdict uint8

const (
	deliverable verdict = iota
	notLoaded           // its index entry must be loaded first
	entryLost           // its index entry is damaged: it waits until the index is repaired
	filtered            // the group's tag filter rejects it
	removed             // its segment was deleted
)

// inspect returns the index entry of a message, and whether the message may be delivered to a subscription.
func (pl *planner) inspect(sub, queueSlot uint32, offset uint64) (consumequeue.Entry, verdict) {
	entry, ok := pl.EntryOf(queueSlot, offset)
	switch {
	case !ok:
		return entry, notLoaded
	case !pl.IsValidEntry(entry):
		return entry, entryLost
	case entry.Flags&reindex.Lost == 0 && !pl.State.Leases.Accepts(sub, entry.TagHash): // a lost entry has no tag
		return entry, filtered
	case pl.IsRemoved(entry):
		return entry, removed
	}
	return entry, deliverable
}

// skipKnown plans to skip a message that the group already knows, and that is filtered or removed. It reports whether
// the plan has room for more.
func (p *plan) skipKnown(q uint16, v verdict, offset uint64) bool {
	if v == filtered {
		p.skip(q, codec.RunFiltered, offset)
	} else {
		p.skip(q, codec.RunDropped, offset)
	}
	return len(p.runs) < maxGrantRuns && p.skipped < skipSlice
}

// plan is the grant that is being built. The planner reuses one for all pops.
type plan struct {
	runs  []codec.GrantRun
	rows  []popRow
	bytes int
	// firstDeliveries counts the rows that become unsettled, and blocked the messages that become blocked.
	firstDeliveries, blocked int
	skipped                  int  // offsets skipped without a grant
	again                    bool // a consumer may already have started one of the messages
	known                    bool // one of the messages was granted before
	load                     bool
	nowMs                    int64 // exact reading of the lease clock
	// levelQueues is the number of queues per priority level, or 0 if the topic has no priorities.
	levelQueues uint16
	byKey
	suspectPlan
	fairPlan
}

// empty removes all messages from the plan.
func (p *plan) empty() {
	p.runs, p.rows, p.bytes, p.skipped, p.again, p.known, p.load = p.runs[:0], p.rows[:0], 0, 0, false, false, false
	p.lookingAhead, p.firstDeliveries, p.blocked = false, 0, 0
	p.reset()
}

// queuePlan is the planning state for one queue.
type queuePlan struct {
	q         uint16
	slot      uint32 // of the queue
	pos       lease.Position
	room      int  // how many more leases the group's MaxInFlight allows
	unsettled int  // leased and retrying messages, including the planned ones
	most      int  // the most rows that the whole plan may have
	ruled     bool // the group orders or limits messages by key
	ordered   bool
	fair      bool
	// suspectWaits says that room keeps a place for a suspect. The queue stays active in case the suspect goes away.
	suspectWaits bool
}

// beginQueue prepares the plan for the messages of a queue.
func (pl *planner) beginQueue(w *Pop, p *plan, q uint16, most int) queuePlan {
	g, _ := pl.State.Sessions.GroupByID(w.group)
	x := queuePlan{
		q: q, slot: pl.State.Topics.SlotOfQueue(w.topic, q), pos: pl.State.Leases.Position(w.sub, q), most: most,
	}
	x.room = int(g.Rules.MaxInFlight) - int(x.pos.Leased)
	x.unsettled = int(x.pos.Leased) + int(x.pos.Waiting)
	if x.pos.ByKey {
		x.ruled, x.ordered, x.fair = pl.State.Leases.HasKeyRules(w.group), g.Rules.Ordered, g.Rules.Fair
		p.begin(len(p.rows))
	}
	for i := 0; p.revisits && i < len(p.rows); i++ {
		if p.rows[i].queue == q {
			x.room--
			if !pl.State.Leases.Known(w.sub, q, p.rows[i].offset) {
				x.unsettled++
			}
		}
	}
	if p.suspectWaits && !p.alone {
		if _, x.suspectWaits = pl.State.Leases.NextSuspect(w.sub, q, p.nowMs); x.suspectWaits {
			x.room--
		}
	}
	return x
}

// planAndGrant grants w up to most messages. rated says that its group has a rate.
func (pl *planner) planAndGrant(w *Pop, most int, rated bool, nowMs int64) popOutcome {
	p := &pl.plan
	p.empty()
	p.nowMs, p.levelQueues = nowMs, pl.State.Topics.At(pl.State.Topics.SlotOf(w.topic)).LevelQueues()
	if !pl.keys.LearnKeys(w.group) {
		return pl.waiting.awaitIndex(w.sub)
	}
	if !pl.planSuspects(w, p) {
		return popSuspect
	}
	if p.fair = !p.alone && pl.State.Leases.IsFair(w.group); p.fair {
		if outcome, mayChoose := pl.lookAhead(w, p, most); !mayChoose {
			return outcome
		}
	}
	run := &pl.bySub[w.sub]
	if n := p.levelQueues; n == 0 {
		pl.planLevel(w, most, 0, pl.State.Leases.Queues(w.sub), &run.turn)
	} else if !p.alone {
		run.levels.Plan(int(n), pl.subs.bySlot[w.sub].active.has, func(first, n int, turn *int) (served, stop bool) {
			// A level whose index is loading, or whose search is unfinished, must not be overtaken.
			return pl.planLevel(w, most, first, n, turn), p.load || p.isCutShort() || p.needsAnotherRound()
		})
	}
	if rated && len(p.rows) > 0 {
		p.any = true // GRANT_BY_KEY has the exact time of the starts, and its answer waits until it is stable
	}
	if p.load {
		pl.waiting.awaitIndex(w.sub)
	}
	if len(p.runs) > 0 {
		pl.pops.grant(w, p, nowMs)
	}
	switch {
	case len(p.rows) > 0:
		if p.alone {
			w.conn.suspectHolder = w.session
		}
		return popGranted
	case p.skipped > 0:
		return popMore
	case p.load:
		return popLoading
	case p.suspectWaits:
		return popSuspect
	}
	return popNothing
}

// planLevel plans messages of the n queues from first on, which have one priority, and reports whether it added any.
func (pl *planner) planLevel(w *Pop, most, first, n int, turn *int) (served bool) {
	p := &pl.plan
	had := len(p.rows)
	if !p.fair || pl.planFairly(w, p, most, first, n) {
		pl.planQueues(w, most, first, n, turn)
	}
	return len(p.rows) > had
}

// planQueues plans messages of the n queues from first on, which take turns.
func (pl *planner) planQueues(w *Pop, most, first, n int, turn *int) {
	p, sub := &pl.plan, &pl.subs.bySlot[w.sub]
	had := len(p.rows)
	for i := 0; i < n && !p.alone && len(p.rows) < most && len(p.runs) < maxGrantRuns && p.bytes < w.maxBytes; i++ {
		if q := uint16(first + (*turn+i)%n); sub.active.has(q) && pl.planQueue(w, p, q, most) {
			pl.subs.markExhausted(w.sub, q)
		}
	}
	switch {
	case p.isCutShort(): // later queues may not have been reached
		*turn = (*turn + 1) % n
	case len(p.rows) > had:
		*turn = (int(p.rows[had].queue) + 1) % n
	case p.alone && had > 0:
		*turn = (int(p.rows[0].queue) + 1) % n
	}
}

// isCutShort reports whether the plan has skipped or blocked as many messages as one hold of the lock allows.
func (p *plan) isCutShort() bool { return p.skipped >= skipSlice || len(p.keys) >= keySlice }

// needsAnotherRound reports whether the plan has no message yet, but has passed one that the next plan may grant. A
// returned message first has to join the line of its key, and in an ordered group the cursor has to pass it.
func (p *plan) needsAnotherRound() bool {
	return len(p.rows) == 0 && slices.ContainsFunc(p.runs, func(r codec.GrantRun) bool {
		return r.Kind == codec.RunJoined || r.Kind == codec.RunKnown
	})
}

// planQueue adds the messages of one queue to the plan. It returns true if the queue is exhausted: nothing more can be
// granted until some event marks the queue active again.
func (pl *planner) planQueue(w *Pop, p *plan, q uint16, most int) (exhausted bool) {
	x := pl.beginQueue(w, p, q, most)
	run := &pl.bySub[w.sub]
	had, newFirst := len(p.rows), run.newFirst.has(q)
	if x.pos.ByKey {
		exhausted = pl.planByKey(w, p, &x, newFirst)
		if len(p.rows) > had {
			run.newFirst.put(q, !newFirst)
		}
		return exhausted && !x.suspectWaits
	}
	if newFirst {
		exhausted = pl.planNew(w, p, &x)
	} else {
		exhausted = pl.planReturned(w, p, &x)
	}
	// If the kind whose turn it was had no messages, the answer begins with the other kind.
	beganNew := newFirst == (len(p.rows) > had)
	if newFirst {
		exhausted = pl.planReturned(w, p, &x) && exhausted
	} else {
		exhausted = pl.planNew(w, p, &x) && exhausted
	}
	if len(p.rows) > had {
		run.newFirst.put(q, !beganNew)
	}
	return exhausted && !x.suspectWaits
}

// planReturned plans messages that are ready again. It returns false if it left some that could be granted.
func (pl *planner) planReturned(w *Pop, p *plan, x *queuePlan) (exhausted bool) {
	if x.pos.Ready == x.pos.Unseen {
		return true
	}
	known := knownPlan{exhausted: true}
	pl.State.Leases.EachReady(w.sub, x.q, func(offset uint64) bool { return pl.planKnown(w, p, x, &known, offset, false) })
	return known.exhausted
}

// planUnseen plans messages that were released unseen. It returns false if it left some that could be granted.
func (pl *planner) planUnseen(w *Pop, p *plan, x *queuePlan) (exhausted bool) {
	if x.pos.Unseen == 0 {
		return true
	}
	known := knownPlan{exhausted: true}
	pl.State.Leases.EachUnseen(w.sub, x.q, func(offset uint64, first bool) bool {
		return pl.planKnown(w, p, x, &known, offset, first)
	})
	return known.exhausted
}

// knownPlan tracks the planning of a queue's messages that were granted before.
type knownPlan struct {
	exhausted bool // no message that could be granted was left out
	hole      bool // the index has lost an entry
}

// planKnown plans a message that was granted before. first says that this grant counts as its first. It returns false
// if no more messages can be planned.
func (pl *planner) planKnown(w *Pop, p *plan, x *queuePlan, known *knownPlan, offset uint64, first bool) bool {
	if x.room <= 0 {
		return false // the end of a lease marks the queue active
	}
	entry, v := pl.inspect(w.sub, x.slot, offset)
	switch v {
	case notLoaded: // the rest is planned when it has been loaded
		p.load, known.exhausted = true, false
		return false
	case entryLost:
		if !known.hole { // one report is enough to have the queue repaired
			pl.indexHole(w, x.q, offset)
		}
		known.hole = true
		return true
	case filtered, removed:
		known.exhausted = p.skipKnown(x.q, v, offset)
		return known.exhausted
	}
	key := x.keyOf(&entry)
	suspect := p.suspects && pl.State.Leases.IsSuspect(w.sub, x.q, offset)
	// A suspect starts only once the state knows its key, and NextSuspect has then checked the room of that key.
	if suspect && key != 0 && !pl.State.Leases.HasKey(w.sub, x.q, offset) || !suspect && !pl.offerStart(w, p, x, key) ||
		key != 0 && !suspect && pl.wouldOvertake(x, offset) {
		p.block(x.q, codec.RunJoined, offset, key)
		known.exhausted = len(p.runs) < maxGrantRuns && len(p.keys) < keySlice
		return known.exhausted
	}
	if suspect && !p.alone {
		return true
	}
	if known.exhausted = pl.take(w, p, x, codec.RunAgain, offset, entry, key); known.exhausted {
		p.known, p.again = true, p.again || !first
	}
	return known.exhausted
}

// planNew plans messages that no consumer has started.
func (pl *planner) planNew(w *Pop, p *plan, x *queuePlan) (exhausted bool) {
	return pl.planUnseen(w, p, x) && pl.planFresh(w, p, x)
}

// planFresh plans messages that were never granted. It returns true if there are no more, or if a limit holds them back
// and the queue will be marked active when there is room.
func (pl *planner) planFresh(w *Pop, p *plan, x *queuePlan) (exhausted bool) {
	table, end := pl.State.Leases, pl.VisibleEnd(x.slot)
	for offset := x.pos.Next; offset < end; offset++ {
		room, all := pl.unsettledRoom(x.unsettled, p.firstDeliveries)
		if x.room <= 0 || room <= 0 && !all {
			return true // the end of a lease, and settling, mark the queue active
		}
		if room <= 0 {
			pl.noteUnsettledLimit() // retryHeldPops continues when any queue settles messages
			return false
		}
		if len(p.runs) >= maxGrantRuns || p.isCutShort() {
			return false
		}
		if x.pos.Ahead > 0 && table.Known(w.sub, x.q, offset) {
			p.skip(x.q, codec.RunKnown, offset)
			continue
		}
		entry, v := pl.inspect(w.sub, x.slot, offset)
		switch v {
		case notLoaded:
			if p.lookingAhead && !p.load {
				pl.loadAhead(x.slot, offset, end)
			}
			p.load = true
			return false
		case entryLost:
			pl.indexHole(w, x.q, offset)
			return true
		case filtered:
			p.skip(x.q, codec.RunSkipped, offset)
			pl.noteRead(w.sub, entry.Position)
			continue
		case removed:
			kind := codec.RunDropped
			if entry.Position < pl.subs.bySlot[w.sub].logStart { // the group subscribed later, so it has lost nothing
				kind = codec.RunSkipped
			}
			p.skip(x.q, kind, offset)
			continue
		}
		key := x.keyOf(&entry)
		if !pl.offerStart(w, p, x, key) {
			if !pl.mayBlock(p) {
				return false
			}
			p.block(x.q, codec.RunParked, offset, key)
			p.blocked++
			continue
		}
		if !pl.take(w, p, x, codec.RunNew, offset, entry, key) {
			return false
		}
		pl.noteRead(w.sub, entry.Position)
		x.unsettled++
	}
	return true
}

// take adds a message to the plan unless the answer is full. One message always fits.
func (pl *planner) take(
	w *Pop, p *plan, x *queuePlan, kind codec.RunKind, offset uint64, entry consumequeue.Entry, key uint64,
) bool {
	if len(p.rows) >= x.most || len(p.runs) >= maxGrantRuns {
		return false
	}
	size := codec.Padded(int(entry.Size))
	if len(p.rows) > 0 && p.bytes+size > w.maxBytes {
		return false
	}
	p.bytes += size
	if kind != codec.RunAgain {
		p.firstDeliveries++
	}
	p.rows = append(p.rows, popRow{offset: offset, position: entry.Position, size: entry.Size, flags: entry.Flags, queue: x.q, attempts: 1})
	p.run(x.q, kind, offset)
	if p.on {
		p.note(kind, key)
		pl.countOvertaking(w, p, x.q, key)
	}
	x.room--
	return true
}

// skip adds an offset that the cursor moves past without a grant.
func (p *plan) skip(q uint16, kind codec.RunKind, offset uint64) {
	p.skipped++
	p.run(q, kind, offset)
}

func (p *plan) run(q uint16, kind codec.RunKind, offset uint64) {
	if n := len(p.runs); n > 0 {
		if last := &p.runs[n-1]; last.Queue == q && last.Kind == kind && last.Offset+uint64(last.Count) == offset {
			last.Count++
			return
		}
	}
	p.runs = append(p.runs, codec.GrantRun{Queue: q, Kind: kind, Count: 1, Offset: offset})
}

// indexHole has a lost index entry repaired from the log. The message is not skipped but waits for the repair, which
// always produces an entry, even for a damaged record (reindex.Lost).
func (pl *planner) indexHole(w *Pop, q uint16, offset uint64) {
	topic, first := w.topic, pl.Stats.IndexHoles.Add(1)%1000 == 1
	pl.Later(func() {
		pl.Mender.Wrong(topic, q)
		if first {
			pl.Logger.Error("the queue index has lost an entry and is being repaired from the log",
				"topic", topic, "queue", q, "offset", offset)
		}
	})
}

// noteRead notes that a subscription receives or skips the message at a log position for the first time.
func (pl *planner) noteRead(sub uint32, position uint64) {
	if position >= pl.subs.bySlot[sub].since {
		pl.evictor.Delivered(position)
	}
}
