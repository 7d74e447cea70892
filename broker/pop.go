package broker

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/reindex"
)

// popRow is one message of a pop's answer.
type popRow struct {
	offset   uint64
	position uint64
	size     uint32
	flags    uint32 // of the index entry
	queue    uint16
	attempts uint16
	failures uint8
	expiries uint8
	losses   uint8
	anyway   bool // it is given out although it is late
	// checkpoint is the position of the record that has it; 0: there is none.
	checkpoint uint64
}

// popResult is what a pop was granted. Everything in it is known when the section is left; the bodies are
// read and the receipts made afterwards, in the loop.
type popResult struct {
	token       uint64
	grantMs     int64
	leaseMs     int64
	startMs     int64 // lease clock, read finely, from which leaseMs counts
	renewals    uint16
	budgetMs    int64
	leased      uint64
	waiting     uint64
	rows        []popRow
	noted       bool         // some have checkpoints
	checkpoints [][]byte     // of each row, if there are any; read by a worker
	terms       []leaseTerms // of each row, where they are not alike: of a repeated answer
	lengths     []ownLength  // that messages ask for: see fitted.go
}

// leaseTerms are what is left of one lease.
type leaseTerms struct {
	endMs    int64
	budgetMs int64
	renewals uint16
}

// popOutcome is how an attempt to serve a pop went.
type popOutcome uint8

const (
	popGranted popOutcome = iota
	popNothing
	popMore        // offsets were passed over and nothing was found yet: go on in another section
	popLoading     // the index is being loaded; OnLoad comes back
	popSessionFull // the session holds as much as it may
	popGone        // the session has ended
	popNoRoom      // the log's ring is full
	popHeldBack    // too many answers are on their way to the connection; it is looked at again
)

// pop decides a POP. Its answer is in the waiter when done is true; else it has been parked.
func (e *section) pop(o *op) (done bool) {
	w, r := o.pop, o.popRequest
	if !e.openPop(o, w, r) {
		return !w.starting
	}
	return e.beginPop(w)
}

// beginPop gives a pop what it can have at once, or parks it.
func (e *section) beginPop(w *waiter) (done bool) {
	nowMs := e.lease.Fine(e.clock.Mono())
	w.dueMs = nowMs + w.awaitMs
	if c := w.conn; c.output.full && c.roomFor(protocol.MaxPopBytes) > 0 { // that room is for older pops first
		e.holdBack(w)
		done = e.parkNew(w, false)
		e.letOn(c)
		return done
	}
	for round := range 64 { // each passes over skipSlice offsets at most
		switch e.give(w, nowMs) {
		case popGranted:
			return true
		case popMore:
			if !e.plan.any || round < parkRounds {
				continue
			}
		case popGone, popSessionFull:
			w.status = protocol.LimitExceeded
			w.refusal = atLimit("the session holds as many leases as it may", "session-leases", e.limits.LeasesPerSession)
			w.gate = e.log.Appended()
			return true
		case popNoRoom:
			return e.parkNew(w, true)
		case popLoading, popHeldBack:
			return e.parkNew(w, false)
		case popNothing:
			if w.awaitMs == 0 {
				e.answerEmpty(w)
				return true
			}
			return e.parkNew(w, false)
		}
		break
	}
	return e.parkNew(w, true)
}

// parkNew parks a pop that has just come, if it may wait. again: another section is to look at it.
func (e *section) parkNew(w *waiter, again bool) (done bool) {
	if why, over := e.parkedEnough(w); over {
		w.status, w.refusal, w.gate = protocol.LimitExceeded, why, e.log.Appended()
		return true
	}
	e.park(w)
	if again {
		e.markDirty(w.sub)
	}
	return false
}

// parkedEnough tells whether the session, or the connection, has as many pops waiting as it may. A session may have a
// pull beside them for each queue that it owns.
func (e *section) parkedEnough(w *waiter) (why protocol.ErrorBody, over bool) {
	switch {
	case !w.pull.on && len(e.sessRun[w.sessSlot].waiters) >= protocol.MaxSessionWaitingPops:
		return protocol.ErrorBody{Message: "pops of the session that wait", Detail: protocol.MaxSessionWaitingPops}, true
	case len(w.conn.waiters) >= protocol.MaxWaitingPops:
		return protocol.ErrorBody{Message: "pops on the connection that wait", Detail: protocol.MaxWaitingPops}, true
	}
	return why, false
}

// openPop resolves the names of a POP and makes what it may make: the topic, the subscription.
func (e *section) openPop(o *op, w *waiter, r *protocol.PopRequest) bool {
	refuse := func(s protocol.Status, detail uint64, message string) bool {
		w.status, w.refusal = s, protocol.ErrorBody{Message: message, Detail: detail}
		w.gate = e.log.Appended()
		return false
	}
	s, status, why := e.session(r.Session)
	if status != protocol.OK {
		w.status, w.refusal, w.gate = status, why, e.log.Appended()
		return false
	}
	w.session, w.sessSlot, w.group = s.ID, s.Slot, s.Group
	e.takesMore(s.Slot)
	if expected, ok := e.numberPop(w); !ok {
		return refuse(protocol.Invalid, expected, "the pop's sequence is neither the newest of its slot nor the next one")
	}
	if e.draining.Load() {
		return refuse(protocol.Draining, 0, "the broker is stopping")
	}
	if w.repeats != 0 {
		return e.openRepetition(w, r, refuse)
	}
	if !e.diskFor(worstPop, grantReserve) {
		w.status, w.refusal, w.gate = protocol.StoreFull, e.noSpace("leases", worstPop, grantReserve), e.log.Appended()
		return false
	}
	g, _ := e.State.Sessions.GroupByID(s.Group)
	if g.Rules.Assigned {
		return refuse(protocol.GroupModeConflict, 0, onlyAssigned)
	}
	w.leaseMs = int64(r.InvisibleMs)
	if w.leaseMs == 0 {
		w.leaseMs = int64(g.Rules.InvisibleMs)
	}
	if w.leaseMs > int64(g.Rules.MaxInvisibleMs) {
		return refuse(protocol.Invalid, uint64(g.Rules.MaxInvisibleMs), overLimit("invisible time", w.leaseMs, g.Rules.MaxInvisibleMs))
	}
	topicSlot, status, why := e.topicToRead(o, r.Topic)
	if status != protocol.OK {
		return refuse(status, why.Detail, why.Message)
	}
	topicID := e.State.Topics.At(topicSlot).ID
	if search := e.starting[subName{g.ID, topicID}]; search != nil {
		search.add(w, r)
		return false
	}
	sub, ok := e.State.Leases.Find(g.ID, topicID)
	if ok {
		if !e.fitsFilter(w, &sub, filterHashes(r.FilterTags)) {
			return refuse(protocol.FilterConflict, 0, otherFilter)
		}
	} else {
		at := e.startOf(&g.Rules.GroupRules, r)
		starts := e.startsOf(at, topicSlot)
		if starts == nil {
			e.searchStart(w, topicSlot, at, r)
			return false
		}
		if sub, status, why = e.subscribe(g.ID, topicSlot, filterHashes(r.FilterTags), starts); status != protocol.OK {
			return refuse(status, why.Detail, why.Message)
		}
	}
	w.sub, w.subID, w.topic = sub.Slot, sub.ID, topicID
	if run := &e.sessRun[w.sessSlot]; !run.byKey && e.State.Leases.HasKeyRules(w.group) { // it got its first rule since
		run.byKey = true
		e.tellHolder(w.session, protocol.FeatureGroupByKey, protocol.OpGroupByKey, &protocol.GroupByKey{Session: w.session})
	}
	return true
}

// topicToRead finds the topic that a request names, and makes it if the request may.
func (e *section) topicToRead(o *op, name string) (slot uint32, status protocol.Status, why protocol.ErrorBody) {
	slot, ok := e.State.Topics.Named(name)
	switch {
	case ok:
		return slot, protocol.OK, why
	case !o.create, isDeadTopic(name) && !e.mayMakeDeadTopic(o.user, name):
		return 0, protocol.TopicNotFound, protocol.ErrorBody{Message: "no topic " + name}
	case isDeadTopic(name) && e.keepsAttempts():
		slot, status, why = e.makeTopic(name, 1, deadTopicKeyMs)
	default:
		slot, status, why = e.createTopic(o.user, name, defaultQueues, 0)
	}
	if status == protocol.OK {
		e.noteFirstUse(o, "topic create", name, "")
	}
	return slot, status, why
}

// tryPop grants w what it can have now. The session is checked again, although its end has taken its
// parked pops away: a worker may have had this one.
func (e *section) tryPop(w *waiter, nowMs int64) popOutcome {
	if e.sessRun[w.sessSlot].id != w.session || e.subRun[w.sub].id != w.subID {
		return popGone
	}
	if w.pull.on {
		return e.tryPull(w)
	}
	if w.repeats != 0 {
		return e.repeat(w, nowMs)
	}
	if e.withholds(w.sub) {
		return popNothing
	}
	held := int(e.State.Leases.Held(w.sessSlot))
	most := min(w.max, e.limits.LeasesPerSession-held)
	if most <= 0 {
		return popSessionFull
	}
	if !e.diskFor(worstPop, grantReserve) || !e.Claim(worstPop) {
		return popNoRoom
	}
	defer e.Release(worstPop)
	p := &e.plan
	p.runs, p.rows, p.bytes, p.pass, p.again, p.known, p.load, p.nowMs = p.runs[:0], p.rows[:0], 0, 0, false, false, false, nowMs
	p.reset()
	run := &e.subRun[w.sub]
	queues := e.State.Leases.Queues(w.sub)
	for i := 0; i < queues && len(p.rows) < most && len(p.runs) < maxGrantRuns; i++ {
		q := uint16((run.turn + i) % queues)
		if !run.active.has(q) {
			continue
		}
		if e.planQueue(w, p, q, most) {
			run.active.put(q, false)
		}
		if p.bytes >= w.maxBytes {
			break
		}
	}
	switch {
	case p.pass >= skipSlice, len(p.keys) >= parkSlice: // queues behind one in which much was passed over may not have been looked at
		run.turn = (run.turn + 1) % queues
	case len(p.rows) > 0:
		run.turn = (int(p.rows[0].queue) + 1) % queues
	}
	if p.load && !run.loading {
		run.loading = true
		e.loading = append(e.loading, w.sub)
	}
	if len(p.runs) > 0 {
		e.grant(w, p, nowMs)
	}
	switch {
	case len(p.rows) > 0:
		return popGranted
	case p.pass > 0:
		return popMore
	case p.load:
		return popLoading
	}
	return popNothing
}

// entryOf finds where a message lies: in the index, or, when retention has moved it, by its copy. ok is false when it has to
// be loaded first.
func (e *section) entryOf(queueSlot uint32, offset uint64) (consumequeue.Entry, bool) {
	if offset < e.State.Topics.Queue(queueSlot).Begin {
		entry, _ := e.State.Topics.CopyAt(queueSlot, offset)
		return entry, true // one that is not there is not sound
	}
	entry, ok := entryAt(e.queueRun[queueSlot].index, offset)
	if ok && entry.Position < e.State.Topics.LogStart() {
		entry = e.copyOrGone(queueSlot, offset, entry)
	}
	return entry, ok
}

// isRemoved tells whether an index entry is that of a message whose segment was deleted before its offset: it had
// become visible late.
func (e *section) isRemoved(entry consumequeue.Entry) bool {
	return entry.Position < e.State.Topics.LogStart() && entry.Flags&delay.QueueEntryFlag != 0
}

// copyOrGone is the copy of a message whose segment was deleted before its offset; the entry as it is if there is none,
// since nobody needed it; nothing if the entry is not of that place: then the index is wrong.
func (e *section) copyOrGone(queueSlot uint32, offset uint64, entry consumequeue.Entry) consumequeue.Entry {
	t := e.State.Topics
	if copied, ok := t.CopyAt(queueSlot, offset); ok {
		return copied
	}
	if q := t.Queue(queueSlot); !delay.InPlace(entry.Flags, t.At(q.Topic).ID, q.Index, offset, entry.Position) {
		return consumequeue.Entry{}
	}
	return entry
}

// entryAt finds an index entry in what is in memory. ok is false when it has to be loaded first.
func entryAt(index *consumequeue.Queue, offset uint64) (consumequeue.Entry, bool) {
	b, ok := index.Block(offset)
	if !ok {
		return consumequeue.Entry{}, false
	}
	return b.Entries[offset-b.First], true
}

// indexHole reports an index entry that its file has lost. The message is in the log, so it is not passed: it
// waits until the index was mended from there. Then there is an entry, whatever the log has: see lostEntry.
func (e *section) indexHole(w *waiter, q uint16, offset uint64) {
	topic, first := w.topic, e.stats.indexHoles.Add(1)%1000 == 1
	e.Later(func() {
		e.mender.Wrong(topic, q)
		if first {
			e.logger.Error("the queue index has lost an entry; it is mended from the log", "topic", topic, "queue", q, "offset", offset)
		}
	})
}

// sound tells whether an index entry can be true.
func (e *Engine) sound(entry consumequeue.Entry) bool { return reindex.Sound(e.log, entry) }

// grant appends and applies the GRANT record of the plan and fills the outcome of w.
func (e *section) grant(w *waiter, p *plan, nowMs int64) {
	table := e.State.Leases
	epoch, number := e.grantNumber()
	g, _ := e.State.Sessions.GroupByID(w.group)
	leaseMs := w.leaseMs
	if g.Rules.MaxTotalMs > 0 {
		leaseMs = min(leaseMs, int64(g.Rules.MaxTotalMs))
	}
	rec := &e.scratch.grant
	*rec = codec.Grant{
		Sub: w.subID, Number: number, Session: w.session, DeadlineMs: nowMs + leaseMs,
		PopSequence: w.sequence, PopSlot: w.slot, Lost: w.lost, Runs: p.runs,
	}
	dropped := table.Dropped()
	var h codec.Header
	if p.any {
		byKey := &e.scratch.grantByKey
		*byKey = codec.GrantByKey{Grant: *rec, AtMs: nowMs, Keys: p.keys}
		h = e.Append(byKey)
		e.lookAtOpen(w.sub)
	} else {
		h = e.Append(rec)
	}
	e.measures.grant(uint64(epoch)<<32|uint64(rec.Number), nowMs)
	e.stats.dropped.Add(table.Dropped() - dropped)
	if len(p.rows) == 0 {
		return
	}
	res := &w.result
	res.rows = append(res.rows[:0], p.rows...)
	res.noted, res.checkpoints = false, nil
	res.token = uint64(epoch)<<32 | uint64(rec.Number)
	res.grantMs, res.leaseMs, res.startMs = h.LeaseMs, leaseMs, nowMs
	res.renewals, res.budgetMs = lease.Budget(&g.Rules.GroupRules, 0, rec.DeadlineMs, h.LeaseMs)
	sub := table.At(w.sub)
	res.leased, res.waiting = sub.Leased, sub.Waiting
	w.status = protocol.OK
	if !p.again && !w.wholly && !p.any {
		// A first grant may be told before its record is on disk: should it be lost, the receipt proves it.
		w.gate = max(e.sessRun[w.sessSlot].gate, e.subRun[w.sub].gate, e.gates[w.group], e.EpochGate)
	} else {
		w.gate = e.log.Appended()
	}
	if p.known || w.wholly {
		for i := range res.rows {
			row := &res.rows[i]
			if got, ok := table.Granted(w.sub, row.queue, row.offset); ok {
				row.attempts, row.failures, row.expiries, row.losses = got.Attempts, got.Failures, got.Expiries, got.Losses
				row.checkpoint = got.Checkpoint
				res.noted = res.noted || got.Checkpoint != 0
				if got.Attempts > 1 && p.again {
					e.stats.redelivered.Add(1)
					e.stats.redeliveredAfter[got.After].Add(1)
					e.measures.of(w.group).redelivered[got.After]++
				}
			}
		}
		if res.noted {
			w.gate = e.log.Appended()
		}
	}
	e.stats.popped.Add(uint64(len(res.rows)))
}

// grantNumber is the number of the next GRANT record, and its epoch.
func (e *section) grantNumber() (epoch, number uint32) {
	epoch, number = e.State.Leases.Number()
	if number == ^uint32(0)-1 {
		e.BeginEpoch()
		epoch, number = e.State.Leases.Number()
	}
	return epoch, number + 1
}
