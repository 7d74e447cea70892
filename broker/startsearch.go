package broker

import (
	"slices"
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

// startSearch is a search for the start of a subscription, and the pops that wait for it.
type startSearch struct {
	group, topic uint32
	pops         []startingPop
}

type startingPop struct {
	w      *waiter
	filter []uint64
}

// searchStart has a pop wait for the search for the start of its subscription.
func (e *section) searchStart(w *waiter, topicSlot uint32, at subscriptionStart, r *protocol.PopRequest) {
	w.starting, w.topic = true, e.State.Topics.At(topicSlot).ID
	pop := startingPop{w, filterHashes(r.FilterTags)}
	for _, s := range e.starting {
		if s.group == w.group && s.topic == w.topic {
			s.pops = append(s.pops, pop)
			return
		}
	}
	s := &startSearch{group: w.group, topic: w.topic, pops: []startingPop{pop}}
	e.starting = append(e.starting, s)
	spans := e.spansOf(topicSlot)
	e.work.add(w.conn, func() { e.endSearch(s, e.searchTime(s.topic, spans, at.ms)) })
}

// endSearch makes the subscription, and has the pops go on.
func (e *Engine) endSearch(s *startSearch, starts []uint64) {
	if e.ctx.Err() != nil {
		return // nobody hears an answer
	}
	sec := e.enter()
	defer sec.leave()
	if !e.failed.Load() && !sec.Claim(worstPop) { // the ring is full
		e.work.add(s.pops[0].w.conn, func() {
			time.Sleep(tickFineMs * time.Millisecond)
			e.endSearch(s, starts)
		})
		return
	}
	sec.starting = slices.DeleteFunc(sec.starting, func(x *startSearch) bool { return x == s })
	for i := range s.pops {
		if sec.goOn(&s.pops[i], s.pops[i+1:], starts) {
			sec.hand(s.pops[i].w)
		}
	}
	if !e.failed.Load() {
		sec.Release(worstPop)
	}
	sec.settleDown(nil)
}

// goOn decides a pop that has waited for the start of its subscription, which it makes if it is the first. It is false when
// the pop waits for messages. later are those that came behind it.
func (e *section) goOn(pop *startingPop, later []startingPop, starts []uint64) (done bool) {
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
	case w.sequence != 0 && (e.sessRun[w.sessSlot].seen[w.slot] > w.sequence || slices.ContainsFunc(later, func(p startingPop) bool {
		return p.w.session == w.session && p.w.slot == w.slot && p.w.sequence != 0
	})):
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
