package leader

import (
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A new subscription starts at the first message, after the newest one, or at a time. The first pop chooses, or else
// the group's rule does. Finding the offsets of a time means reading the log, so a worker does it, and the group's
// other pops wait for the same search.

// subscriptionStart is where a new subscription starts. The zero value means the first message.
type subscriptionStart struct {
	latest bool
	ms     int64 // on the delay clock; 0 if no time is given
}

// startOf returns the start that a pop or its group's rules ask for.
func (ps *pops) startOf(rules *protocol.GroupRules, r *protocol.PopRequest) subscriptionStart {
	switch r.Start {
	case protocol.StartLatest:
		return subscriptionStart{latest: true}
	case protocol.StartTime:
		return subscriptionStart{ms: ps.DelayMs(r.StartTimeMs)}
	}
	return subscriptionStart{ms: int64(rules.From)}
}

// startsOf returns the start offsets of a new subscription, or nil if the log must be searched for them.
func (ps *pops) startsOf(at subscriptionStart, topicSlot uint32) (starts []uint64) {
	spans := ps.SpansOf(topicSlot)
	starts = make([]uint64, len(spans))
	for i, q := range spans {
		switch {
		case at.ms == 0 && !at.latest:
			starts[i] = 0 // includes the copies below q.Begin, if the group inherits them
		case at.latest, q.Next == 0, at.ms > ps.StampMs():
			starts[i] = q.Next
		default:
			return nil
		}
	}
	return starts
}

// foundStart is where a new subscription starts.
type foundStart struct {
	offsets         []uint64
	deletedBeforeMs uint64 // see protocol.StartOutcome
}

// withoutWarning returns the start for a client whose version of the protocol cannot report deleted messages.
func (s foundStart) withoutWarning() foundStart {
	s.deletedBeforeMs = 0
	return s
}

// searchTime finds the start at a time on the delay clock. It reads the log, so a worker calls it without the lock.
func (sb *subscriptions) searchTime(topic uint32, spans []node.QueueSpan, ms int64) (foundStart, error) {
	offsets, err := sb.SearchTime(topic, spans, ms)
	if err != nil {
		return foundStart{}, err
	}
	return foundStart{offsets, sb.DeletedBefore(topic, spans, offsets, ms)}, nil
}

// reportStart tells a session what has become of a start time: its own, if isNamed is set, or that of its group. start is
// nil if the subscription existed before the request.
func (sb *subscriptions) reportStart(sessSlot uint32, sub *lease.Sub, isNamed bool, start *foundStart) {
	session := &sb.bySession[sessSlot]
	if !isNamed && (start == nil || start.deletedBeforeMs == 0) || slices.Contains(session.started, sub.ID) {
		return
	}
	session.started = append(session.started, sub.ID)
	m := &protocol.StartOutcome{
		Session: sb.sessions.bySlot[sessSlot].id, Ignored: start == nil, Topic: sb.State.Topics.Name(sb.State.Topics.SlotOf(sub.Topic)),
	}
	if start != nil {
		m.DeletedBeforeMs = start.deletedBeforeMs
	}
	sb.notify(m.Session, protocol.OpStartOutcome, m)
}

// subName names a subscription by the ids of its group and its topic.
type subName struct{ group, topic uint32 }

// startSearch is a search for the start of a subscription, and the pops that wait for it.
type startSearch struct {
	subName
	pops   []*startingPop
	newest map[popSlot]*startingPop // only pops that have a sequence
	start  foundStart               // the result, unless err is set
	err    error
}

type popSlot struct {
	session uint64
	slot    uint8
}

type startingPop struct {
	w          *Pop
	filter     []uint64
	namesTime  bool
	superseded bool // a later pop of the same slot is waiting too
}

func (s *startSearch) add(w *Pop, r *protocol.PopRequest) {
	w.starting, w.topic = true, s.topic
	pop := &startingPop{w: w, filter: node.FilterHashes(r.FilterTags), namesTime: r.Start == protocol.StartTime}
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

// searchStart begins the search for the start of a subscription, and makes w wait for it.
func (ps *pops) searchStart(w *Pop, topicSlot uint32, at subscriptionStart, r *protocol.PopRequest) {
	s := &startSearch{subName: subName{w.group, ps.State.Topics.At(topicSlot).ID}, newest: map[popSlot]*startingPop{}}
	s.add(w, r)
	ps.starting[s.subName] = s
	spans := ps.SpansOf(topicSlot)
	ps.PopWorkers.AddInLane(w.group, w.conn, func() {
		s.start, s.err = ps.subs.searchTime(s.topic, spans, at.ms)
		ps.endSearch(s)
	})
}

// endSearch creates the subscription and resumes as many of the search's pops as fit in one hold. It queues itself
// again for the rest, and new pops line up behind them. It takes the lock.
func (ps *pops) endSearch(s *startSearch) {
	if ps.Ctx.Err() != nil {
		return // the node is closing
	}
	ps.Lock()
	defer ps.Unlock()
	began, pause := time.Now(), tickFineMs*time.Millisecond
	resume := func(*journal.Tx) {
		for ; len(s.pops) > 0 && ps.EntriesHandled < node.EntriesPerHold; s.pops = s.pops[1:] {
			w := s.pops[0].w
			if ps.resumeStartingPop(s, s.pops[0]) {
				ps.EntriesHandled += len(w.result.Rows)
				w.conn.Answer(w)
			}
			ps.EntriesHandled++
		}
		pause = min(time.Since(began), node.MaxRest)
	}
	if !ps.TryWrite(journal.Need{Bytes: maxPopLogBytes}, resume) && ps.HasFailed.Load() {
		resume(nil) // refuses the pops without appending
	}
	if len(s.pops) == 0 {
		delete(ps.starting, s.subName)
	} else {
		ps.PopWorkers.AddInLane(s.pops[0].w.group, s.pops[0].w.conn, func() {
			time.Sleep(pause)
			ps.endSearch(s)
		})
	}
	ps.serveWaitingPops()
}

// resumeStartingPop decides a pop that has waited for a search, and creates the subscription if it is missing. It
// returns false if the pop now waits for messages.
func (ps *pops) resumeStartingPop(s *startSearch, pop *startingPop) (done bool) {
	w := pop.w
	w.Gate, w.starting = ps.Log.Appended(), false
	refuse := func(err error) bool {
		ps.setRefusal(w, err)
		return true
	}
	if ps.HasFailed.Load() {
		return refuse(journal.ErrFailed)
	}
	if _, w.Status, w.refusal = ps.Session(w.session); w.Status != protocol.OK || ps.admin.refuseIfRevoked(w) {
		return true
	}
	topicSlot, there := ps.State.Topics.WithID(w.topic)
	switch {
	case ps.Stopping(), w.conn.Gone(): // the answer to a closed connection is never sent
		return refuse(node.ErrStopping)
	case !there:
		return refuse(errTopicDeleted)
	case pop.superseded || ps.superseded(w):
		return refuse(supersededBy(0))
	case s.err != nil:
		return refuse(s.err)
	}
	sub, err := ps.subs.open(w.sessSlot, w.group, topicSlot, pop.filter, pop.namesTime, &s.start)
	if err != nil {
		return refuse(err)
	}
	w.sub, w.subID = sub.Slot, sub.ID
	return ps.beginPop(w)
}
