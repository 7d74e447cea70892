package broker

import (
	"errors"
	"slices"
	"time"

	"github.com/leasemq/leasemq/assign"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/reindex"
)

// A PULL reads a queue that the session owns, from an offset on. It goes the way of a POP: it waits among the waiters
// of the subscription, and its bodies are read after the section. But it gives nothing out: no record is written.

// pullTerms are what a PULL asks for, and what its answer says beside its messages.
type pullTerms struct {
	on      bool // the waiter is a PULL
	queue   uint16
	damaged uint32
	moveMs  uint32
	claim   uint64
	offset  uint64 // to go on from
	end     uint64 // of the queue
}

func readPull(l *Loop, o *op, b []byte) error {
	r, err := decoded[protocol.PullRequest](o, b)
	if err != nil {
		return err
	}
	if err := r.Validate(); err != nil {
		return err
	}
	l.touch(o.conn, r.Session)
	o.conn.look()
	maxBytes := int(r.MaxBytes)
	if maxBytes == 0 || maxBytes > protocol.MaxPopBytes {
		maxBytes = protocol.MaxPopBytes
	}
	o.pop = l.newWaiter()
	*o.pop = waiter{
		call: o.call, conn: o.conn, session: r.Session, max: int(r.Max), askedBytes: maxBytes, awaitMs: int64(r.AwaitMs),
		pull:   pullTerms{on: true, queue: r.Queue, claim: r.Claim, offset: r.Offset},
		result: popResult{rows: o.pop.result.rows[:0], terms: o.pop.result.terms[:0], lengths: o.pop.result.lengths[:0]},
	}
	return nil
}

// pullCall decides a PULL, or has it wait.
func (e *section) pullCall(o *op) {
	if !e.openPull(o, o.asked.(*protocol.PullRequest)) {
		return
	}
	if o.parked = !e.beginPop(o.pop); !o.parked && o.pop.status != protocol.OK && o.pop.status != protocol.Empty {
		o.status, o.why = o.pop.status, o.pop.refusal
	}
}

// openPull resolves the names of a PULL. An earlier one that waits on the queue gives way.
func (e *section) openPull(o *op, r *protocol.PullRequest) bool {
	w := o.pop
	s, ok := e.assignedSession(o, r.Session)
	if !ok {
		return false
	}
	if e.draining.Load() {
		o.refuse(protocol.Draining, 0, "the broker is stopping")
		return false
	}
	if !e.diskFor(worstSmall, grantReserve) { // it writes nothing, but commits follow
		o.status, o.why = protocol.StoreFull, e.noSpace("offsets", worstSmall, grantReserve)
		return false
	}
	n, sub, ok := e.sharedTopic(o, &s, r.Topic)
	if !ok {
		return false
	}
	if queues := e.State.Leases.Queues(sub); int(r.Queue) >= queues {
		o.refuse(protocol.Invalid, uint64(queues-1), noQueue(int(r.Queue), queues))
		return false
	}
	w.sessSlot, w.group, w.topic, w.sub, w.subID = s.Slot, s.Group, n.Topic, sub, e.State.Leases.At(sub).ID
	e.subRun[sub].active.put(r.Queue, true) // the pull before may have begun behind what this one wants
	for _, other := range e.sessRun[s.Slot].waiters {
		if other.pull.on && other.sub == sub && other.pull.queue == r.Queue {
			e.refuseWaiters([]*waiter{other}, protocol.Superseded, protocol.ErrorBody{Message: "a later pull of the queue took its place"})
			break // there is one at most
		}
	}
	return true
}

// tryPull gives w what its queue has now.
func (e *section) tryPull(w *waiter) popOutcome {
	n := assign.Name{Group: w.group, Topic: w.topic}
	answer := func(status protocol.Status) popOutcome {
		w.status, w.gate = status, e.log.Appended()
		w.result.rows = w.result.rows[:0]
		return popGranted
	}
	if reason, owns := e.ownership(n, w.pull.queue, w.session, w.pull.claim); !owns {
		w.refusal = protocol.ErrorBody{Message: "the queue does not belong to the session by this claim", Reason: reason}
		return answer(protocol.NotOwner)
	}
	queueSlot := e.State.Topics.SlotOfQueue(w.topic, w.pull.queue)
	w.pull.end = e.queueRun[queueSlot].visible
	if w.pull.moveMs = e.movesLeft(n, w.pull.queue); w.pull.moveMs > 0 {
		return answer(protocol.Empty)
	}
	run := &e.subRun[w.sub]
	if e.withholds(w.sub) {
		return popNothing
	}
	outcome := e.planPull(w, queueSlot)
	switch outcome {
	case popGranted:
		w.status = protocol.OK
		w.gate = max(e.sessRun[w.sessSlot].gate, run.gate, e.shares[n].gate, e.EpochGate)
		e.stats.pulled.Add(uint64(len(w.result.rows)))
	case popNothing:
		run.active.put(w.pull.queue, false)
	case popLoading:
		if !run.loading {
			run.loading = true
			e.loading = append(e.loading, w.sub)
		}
	}
	return outcome
}

// planPull lists the next messages of a queue for w, as far as the index is in memory.
func (e *section) planPull(w *waiter, queueSlot uint32) popOutcome {
	table, res, q := e.State.Leases, &w.result, w.pull.queue
	res.rows, res.noted, res.checkpoints = res.rows[:0], false, nil
	ahead, bytes := table.Position(w.sub, q).Ahead > 0, 0
	offset := max(w.pull.offset, e.State.Topics.Queue(queueSlot).Begin)
	nothing := popNothing
	for passed := 0; offset < w.pull.end && len(res.rows) < w.max; offset++ {
		if passed >= skipSlice {
			nothing = popMore
			break
		}
		entry, ok := e.entryOf(queueSlot, offset)
		if !ok {
			nothing = popLoading
			break
		}
		if !e.sound(entry) {
			e.indexHole(w, q, offset)
			break
		}
		if e.isRemoved(entry) || entry.Flags&reindex.Lost == 0 && !table.Accepts(w.sub, entry.TagHash) || ahead && table.Known(w.sub, q, offset) {
			passed++
			e.hasRead(w.sub, entry.Position)
			continue
		}
		size := codec.Padded(int(entry.Size))
		if len(res.rows) > 0 && bytes+size > w.maxBytes {
			break
		}
		bytes += size
		res.rows = append(res.rows, popRow{offset: offset, position: entry.Position, size: entry.Size, flags: entry.Flags, queue: q, anyway: true})
		e.hasRead(w.sub, entry.Position)
	}
	w.pull.offset = max(w.pull.offset, offset)
	if len(res.rows) > 0 {
		return popGranted
	}
	return nothing
}

// appendPull encodes the answer of a PULL, as appendPop does that of a POP.
func (e *Engine) appendPull(dst []byte, w *waiter, read reader) (_ []byte, bad []popRow, err error) {
	rows := w.result.rows
	if w.status == protocol.Empty {
		rows = nil
	}
	at := len(dst)
	dst = protocol.BeginFrame(dst, protocol.Header{Opcode: protocol.OpPull, Flags: protocol.FlagAnswer, Status: w.status, RequestID: w.request})
	bodyAt := len(dst)
	dst = slices.Grow(dst, protocol.PullAnswerHeadBytes(len(rows)))[:bodyAt+protocol.PullAnswerHeadBytes(len(rows))]
	recordsAt := len(dst)
	a := protocol.PullAnswer{Next: w.pull.offset, End: w.pull.end, Damaged: w.pull.damaged, MoveMs: w.pull.moveMs, Rows: make([]protocol.RecordRange, 0, len(rows))}
	for first := 0; first < len(rows); {
		n, span, useful := e.span(w, rows[first:])
		start, from := rows[first].position, len(dst)
		dst = slices.Grow(dst, span)[:from+span]
		if ok, err := read(dst[from:], start); err != nil || !ok {
			if err == nil {
				err = errCold
			}
			return dst[:at], nil, err
		}
		if useful < span {
			dst = dst[:from+compact(dst[from:], rows[first:first+n], start)]
		}
		place := from
		for i := first; i < first+n; i++ {
			row := &rows[i]
			record := dst[place : place+int(row.size)]
			if _, err := checkRecord(w, row, record); err != nil {
				bad = append(bad, *row)
				continue // what is made here is not used
			}
			x := protocol.RecordRange{Offset: uint32(place - recordsAt), Length: row.size}
			if row.flags&delay.QueueEntryFlag != 0 {
				skip := uint32(codec.Delivered(record, row.offset))
				record, x.Offset, x.Length = record[skip:], x.Offset+skip, x.Length-skip
			}
			e.showWallTime(record)
			a.Rows = append(a.Rows, x)
			place += codec.Padded(int(row.size))
		}
		first += n
	}
	protocol.PutPullAnswerHead(dst[bodyAt:], &a, uint32(len(dst)-recordsAt))
	protocol.EndFrame(dst, at)
	return dst, bad, nil
}

// misplacedPause is how long the answer of a PULL waits that comes upon an index entry which names the wrong record.
const misplacedPause = 100 * time.Millisecond

// finishPullSlowly answers a PULL from a worker: it may wait for the disk. Damaged messages are passed.
func (e *Engine) finishPullSlowly(w *waiter) {
	read := func(dst []byte, position uint64) (bool, error) { return true, e.log.ReadAt(dst, position) }
	for {
		frame, bad, err := e.appendPull(make([]byte, 0, e.popBytes(w)), w, read)
		if errors.Is(err, mmaplog.ErrClosed) {
			return // nobody hears an answer
		}
		if err == nil && len(bad) == 0 {
			l := w.conn.loop
			l.put(inboxItem{call: func() { l.sendFrame(w, frame) }})
			l.wake()
			return
		}
		w.singly = w.singly || err != nil // what cannot be read may lie between its messages
		e.passUnread(w, e.findBad(w, read))
	}
}

// passUnread takes messages that cannot be read from the answer of a PULL. What only the index does not find is not
// passed: the answer ends before it, and the index is mended.
func (e *Engine) passUnread(w *waiter, bad []badRow) {
	sec := e.enter()
	defer sec.leave()
	for i := range bad {
		b := &bad[i]
		if b.gone && sec.findCopy(w, b) {
			continue
		}
		if b.misplaced && !b.gone && !e.mender.Lost(w.topic, b.queue, b.offset) {
			e.mender.Wrong(w.topic, b.queue)
			w.result.drop(func(r *popRow) bool { return r.offset >= b.offset })
			w.pull.offset = b.offset
			sec.Later(func() { time.Sleep(misplacedPause) }) // who asks again at once finds the same
			break
		}
		w.result.drop(func(r *popRow) bool { return r.offset == b.offset })
		if b.gone {
			continue
		}
		w.pull.damaged++
		e.stats.unreadable.Add(1)
		sec.Later(func() {
			e.logger.Error("a message is damaged and was passed", "topic", w.topic, "queue", b.queue, "offset", b.offset,
				"position", b.position, "group", w.group, "why", b.why)
		})
	}
	if len(w.result.rows) == 0 {
		w.status = protocol.Empty
	}
}
