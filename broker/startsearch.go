package broker

import (
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Where a group begins with a topic that it reads for the first time: at the first message, behind the newest, or at a
// time. The first pop says it, or else the rule of the group. Which message was the first at a time stands in the log. So
// a worker searches for it, and pops of the group that come meanwhile wait for the same search.

// subscriptionStart is where a new subscription begins. The zero value: with the first message.
type subscriptionStart struct {
	latest bool
	ms     int64 // by the delay clock; 0: no time
}

// startOf is where a pop has its group begin.
func (e *section) startOf(rules *protocol.GroupRules, r *protocol.PopRequest) subscriptionStart {
	switch r.Start {
	case protocol.StartLatest:
		return subscriptionStart{latest: true}
	case protocol.StartTime:
		return subscriptionStart{ms: e.delayMs(r.StartTimeMs)}
	}
	return subscriptionStart{ms: int64(rules.From)}
}

// delayMs is a time that somebody has named, by the delay clock.
func (e *Engine) delayMs(wallMs uint64) int64 { return max(int64(wallMs)-e.delay.AheadMs(), 1) }

// queueSpan is the messages that a queue has.
type queueSpan struct {
	begin, next uint64
}

func (e *section) spansOf(topicSlot uint32) []queueSpan {
	queues := e.State.Topics.QueuesOf(topicSlot)
	spans := make([]queueSpan, len(queues))
	for i, q := range queues {
		spans[i] = queueSpan{e.State.Topics.Queue(q).Begin, e.State.Topics.Queue(q).Next}
	}
	return spans
}

// startsOf gives the offsets at which a new subscription begins; none if the log has to be read for that.
func (e *section) startsOf(at subscriptionStart, topicSlot uint32) (starts []uint64) {
	spans := e.spansOf(topicSlot)
	starts = make([]uint64, len(spans))
	for i, q := range spans {
		switch {
		case at.latest, q.begin == q.next, at.ms > e.StampMs():
			starts[i] = q.next
		case at.ms == 0:
			starts[i] = q.begin
		default:
			return nil
		}
	}
	return starts
}

// subName names a subscription by the ids of its group and its topic.
type subName struct{ group, topic uint32 }

// startSearch is a search for the start of a subscription, and the pops that wait for it.
type startSearch struct {
	subName
	pops   []*startingPop
	newest map[popSlot]*startingPop // of those with a number
}

type popSlot struct {
	session uint64
	slot    uint8
}

type startingPop struct {
	w          *waiter
	filter     []uint64
	superseded bool // a later one of its slot waits, too
}

// add has a pop wait behind the others.
func (s *startSearch) add(w *waiter, r *protocol.PopRequest) {
	w.starting, w.topic = true, s.topic
	pop := &startingPop{w: w, filter: filterHashes(r.FilterTags)}
	s.pops = append(s.pops, pop)
	if w.sequence == 0 {
		return
	}
	slot := popSlot{w.session, w.slot}
	if before := s.newest[slot]; before != nil {
		before.superseded = true
	}
	s.newest[slot] = pop
}

// searchStart begins the search for the start of a subscription, and has its first pop wait for that.
func (e *section) searchStart(w *waiter, topicSlot uint32, at subscriptionStart, r *protocol.PopRequest) {
	s := &startSearch{subName: subName{w.group, e.State.Topics.At(topicSlot).ID}, newest: map[popSlot]*startingPop{}}
	s.add(w, r)
	e.starting[s.subName] = s
	spans := e.spansOf(topicSlot)
	e.work.add(w.conn, func() { e.endSearch(s, e.searchTime(s.topic, spans, at.ms)) })
}

// endSearch makes the subscription, and has the pops go on, a slice of them in each hold of the section. New ones wait
// behind them until the last has.
func (e *Engine) endSearch(s *startSearch, starts []uint64) {
	if e.ctx.Err() != nil {
		return // nobody hears an answer
	}
	sec := e.enter()
	defer sec.leave()
	began := time.Now()
	again := func(after time.Duration) {
		e.work.add(s.pops[0].w.conn, func() {
			time.Sleep(after)
			e.endSearch(s, starts)
		})
	}
	if !e.failed.Load() && !sec.Claim(worstPop) { // the ring is full
		again(tickFineMs * time.Millisecond)
		return
	}
	for ; len(s.pops) > 0 && sec.done < sectionEntries; s.pops = s.pops[1:] {
		w := s.pops[0].w
		if sec.goOn(s.pops[0], starts) {
			sec.done += len(w.result.rows)
			sec.hand(w)
		}
		sec.done++
	}
	if len(s.pops) > 0 {
		again(min(time.Since(began), mostRest))
	} else {
		delete(sec.starting, s.subName)
	}
	if !e.failed.Load() {
		sec.Release(worstPop)
	}
	sec.settleDown(nil)
}

// goOn decides a pop that has waited for the start of its subscription, which it makes if it is the first. It is false when
// the pop waits for messages.
func (e *section) goOn(pop *startingPop, starts []uint64) (done bool) {
	w := pop.w
	w.gate, w.starting = e.log.Appended(), false
	refuse := func(s protocol.Status, message string) bool {
		w.status, w.refusal = s, protocol.ErrorBody{Message: message}
		return true
	}
	if e.failed.Load() {
		return refuse(protocol.StoreFailed, storeFailed.Message)
	}
	if _, w.status, w.refusal = e.session(w.session); w.status != protocol.OK {
		return true
	}
	topicSlot, there := e.State.Topics.WithID(w.topic)
	switch {
	case w.conn.gone.Load():
		return refuse(protocol.Draining, "the connection is closed") // nobody hears it
	case e.draining.Load():
		return refuse(protocol.Draining, "the broker is stopping")
	case !there:
		return refuse(protocol.TopicNotFound, "the topic was deleted")
	case pop.superseded || e.superseded(w):
		return refuse(protocol.Superseded, "a later pop of the slot took its place")
	}
	sub, ok := e.State.Leases.Find(w.group, w.topic)
	if !ok {
		for i, q := range e.spansOf(topicSlot) {
			if i >= len(starts) {
				starts = append(starts, q.begin)
			}
			starts[i] = min(max(starts[i], q.begin), q.next)
		}
		if sub, w.status, w.refusal = e.subscribe(w.group, topicSlot, pop.filter, starts); w.status != protocol.OK {
			return true
		}
	} else if !e.fitsFilter(w, &sub, pop.filter) {
		return refuse(protocol.FilterConflict, otherFilter)
	}
	w.sub, w.subID = sub.Slot, sub.ID
	return e.beginPop(w)
}

// subscribe makes the subscription of a group's first pop of a topic.
func (e *section) subscribe(group, topicSlot uint32, filter, starts []uint64) (lease.Sub, protocol.Status, protocol.ErrorBody) {
	if e.State.Leases.Cursors()+len(starts) > e.limits.Cursors {
		return lease.Sub{}, protocol.LimitExceeded, atLimit("cursors, which are queues times groups", "cursors", e.limits.Cursors)
	}
	rec := codec.Subscribe{
		Sub: e.State.Leases.NextID(), Group: group, Topic: e.State.Topics.At(topicSlot).ID, Filter: filter, Starts: starts,
	}
	e.Append(&rec)
	sub, _ := e.State.Leases.Find(group, rec.Topic)
	e.addSubRun(sub.Slot, e.log.Appended())
	return sub, protocol.OK, protocol.ErrorBody{}
}

// startAsked turns the start that a request has named for a group into a time of the delay clock. latest is this moment:
// what is stored from here on is later.
func (e *section) startAsked(rules *protocol.GroupRules, named uint64) (protocol.Status, protocol.ErrorBody) {
	switch {
	case named == 0 || rules.From == 0:
	case named == protocol.FromLatest:
		rules.From = uint64(e.NextMs())
	default:
		ms, why := e.pastMs(named)
		if why != nil {
			return protocol.Refusal(why)
		}
		rules.From = uint64(ms)
	}
	return protocol.OK, protocol.ErrorBody{}
}

// pastMs is a time that somebody has named, by the delay clock. It must have come.
func (e *Engine) pastMs(wallMs uint64) (ms int64, err error) {
	nowMs := e.journal.WallMs(e.clock.Mono())
	if ms = e.delayMs(wallMs); ms > nowMs {
		now := uint64(e.delay.ShownMs(nowMs))
		return 0, &protocol.RequestError{
			Status: protocol.Invalid, Detail: now,
			Message: "the time has not come: by the broker's clock it is " + protocol.TextOfMoment(now),
		}
	}
	return ms, nil
}
