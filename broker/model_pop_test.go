package broker

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// This file models pops: their ids, the messages that they may get, and when they wait.

// modelVerdict is the kind of answer that a pop must get.
type modelVerdict int

const (
	popRefused modelVerdict = iota // a refusal, at once
	popRepeats                     // the leases of an earlier answer, or EMPTY, at once
	popOpen                        // the messages that are ready, now or after waiting
)

// pop applies the effects of a POP that precede the choice of messages: it handles the pop id, and creates the
// subscription. It fills p for an open pop, and returns the leases of a repeated one in again.
func (m *model) pop(r *protocol.PopRequest, p *modelPop) (
	v modelVerdict, refusal modelRefusal, again map[modelPlace]*modelEntry) {
	s, refusal := m.touchSession(r.Session)
	if s == nil {
		return popRefused, refusal, nil
	}
	if r.Sequence > 0 {
		if v, refusal, again := m.popID(s, r); v != popOpen {
			return v, refusal, again
		}
	}
	g := m.groups[s.group]
	p.leaseMs, p.usesDefaultLease = int64(cmp.Or(r.InvisibleMs, g.rules.InvisibleMs)), r.InvisibleMs == 0
	if p.leaseMs > int64(g.rules.MaxInvisibleMs) {
		return popRefused, modelRefusal{status: protocol.Invalid, detail: uint64(g.rules.MaxInvisibleMs)}, nil
	}
	p.session, p.topic, p.max, p.slot, p.sequence = s.id, r.Topic, int(r.Max), r.Slot, r.Sequence
	p.maxBytes, p.dueMs = int(cmp.Or(r.MaxBytes, protocol.MaxPopBytes)), m.fineMs+int64(r.AwaitMs)
	if g.subs[r.Topic] == nil { // the first pop
		m.subscribe(g, r)
	}
	if !g.subs[r.Topic].allowsTags(r.FilterTags) {
		return popRefused, modelRefusal{status: protocol.FilterConflict}, nil
	}
	if m.leaseCount(s.id) >= m.leasesPerSession {
		return popRefused, modelRefusal{status: protocol.LimitExceeded, detail: uint64(m.leasesPerSession)}, nil
	}
	return popOpen, refusal, nil
}

// popID decides whether a pop id repeats an earlier pop, begins a new one, or is invalid.
func (m *model) popID(s *modelSession, r *protocol.PopRequest) (
	v modelVerdict, refusal modelRefusal, again map[modelPlace]*modelEntry) {
	slot := s.slots[r.Slot]
	if slot == nil {
		slot = &modelSlot{}
		s.slots[r.Slot] = slot
	}
	known := max(slot.seen, slot.sequence)
	next := r.Sequence == known+1 || r.Sequence > known && slot.seen == 0
	switch {
	case r.Sequence == known && r.Sequence == slot.sequence: // a repeated pop
		slot.seen = r.Sequence
		if slot.purged {
			return popRepeats, refusal, nil
		}
		if slot.topic != r.Topic {
			return popRefused, modelRefusal{status: protocol.Invalid, detail: r.Sequence + 1}, nil
		}
		return popRepeats, refusal, m.leasesOf(s, slot)
	case r.Sequence != known && !next:
		return popRefused, modelRefusal{status: protocol.Invalid, detail: known + 1}, nil
	}
	// This is the next pop, or repeats one that got nothing. It supersedes the pop that waits in the slot.
	m.refuseWaitingPops(modelRefusal{status: protocol.Superseded}, func(p *modelPop) bool {
		return p.session == s.id && p.sequence > 0 && p.slot == r.Slot
	})
	if r.PreviousLost && slot.sequence == r.Sequence-1 {
		m.event++
		for _, e := range m.leasesOf(s, slot) {
			m.releaseUnseen(e)
			e.ordinal = 0 // the holder never learned of the lease, so it cannot repeat a change
		}
	}
	slot.seen = r.Sequence
	return popOpen, refusal, nil
}

// leasesOf returns the leases that a session still holds from the latest grant of a pop slot.
func (m *model) leasesOf(s *modelSession, slot *modelSlot) map[modelPlace]*modelEntry {
	leases := map[modelPlace]*modelEntry{}
	if sub := m.groups[s.group].subs[slot.topic]; sub != nil {
		for at, e := range sub.entries {
			if e.state == modelLeased && e.session == s.id && e.token == slot.token {
				leases[at] = e
			}
		}
	}
	return leases
}

// row returns what the answer to a POP reports about a lease.
func (m *model) row(g *modelGroup, e *modelEntry) protocol.LeaseRow {
	row := protocol.LeaseRow{
		Token: e.token, Attempt: uint32(e.counts.attempts), RemainingMs: m.remainingMs(e.endMs),
		Failures: uint8(e.counts.failures), Expiries: uint8(e.counts.expiries), SessionLosses: uint8(e.counts.losses),
	}
	row.RenewalsLeft, row.BudgetMs = g.budget(e)
	row.Checkpoint = e.checkpoint
	return row
}

func (m *model) leaseCount(session uint64) (n int) {
	for _, sub := range m.groups[m.sessions[session].group].subs {
		for _, e := range sub.entries {
			if e.state == modelLeased && e.session == session {
				n++
			}
		}
	}
	return n
}

// modelQueue has the messages that one queue offers to a group without key rules.
type modelQueue struct {
	returned []modelPlace // in the order in which they became ready again
	fresh    []modelPlace // new messages and those that were released unseen, by offset
	newFirst bool         // fresh goes before returned
	room     int          // the leases that MaxInFlight still allows
}

func (x *modelQueue) available() int { return min(len(x.returned)+len(x.fresh), max(x.room, 0)) }

func (m *model) queueOffer(g *modelGroup, topic string, q uint16) (x modelQueue) {
	sub := g.subs[topic]
	x.room, x.newFirst = int(g.rules.MaxInFlight), sub.newFirst[q]
	suspect := false
	for at, e := range sub.entries {
		switch {
		case at.queue != q:
		case e.isReadySuspect():
			suspect = true
		case e.state == modelLeased:
			x.room--
		case e.state == modelRequeued && e.readyEvent > 0 && !e.unseen:
			x.returned = append(x.returned, at)
		}
	}
	if suspect { // a place is kept free for it
		x.room--
	}
	slices.SortFunc(x.returned, func(a, b modelPlace) int { return cmp.Compare(sub.entries[a].readyEvent, sub.entries[b].readyEvent) })
	allowsNew := m.roomOf(g, topic, q).newMessages > 0
	for offset, message := range m.topics[topic].queues[q] {
		at := modelPlace{q, uint64(offset)}
		if e := sub.entries[at]; e == nil && allowsNew && sub.isNew(at, &message) || e != nil && e.state == modelRequeued && e.unseen {
			x.fresh = append(x.fresh, at)
		}
	}
	return x
}

// take removes a message from the offer, and returns an error if it is not that message's turn. Messages that became
// ready in the same event may come in any order. If fewBytes is set, either kind may overtake the other.
func (x *modelQueue) take(sub *modelSub, at modelPlace, fewBytes bool) error {
	if x.room--; x.room < 0 {
		return fmt.Errorf("the message at %v exceeds MaxInFlight", at)
	}
	i := slices.Index(x.returned, at)
	returned, others := i >= 0, x.returned
	if returned {
		others = x.fresh
	}
	if returned == x.newFirst && len(others) > 0 && !(smallMessageMayOvertake && fewBytes) {
		return fmt.Errorf("the message at %v is taken before %v, whose turn it is", at, others)
	}
	switch {
	case returned && sub.entries[at].readyEvent != sub.entries[x.returned[0]].readyEvent:
		return fmt.Errorf("the message at %v is not the one that became ready first of %v", at, x.returned)
	case returned:
		x.returned = slices.Delete(x.returned, i, i+1)
	case len(x.fresh) == 0 || x.fresh[0] != at && (sub.entries[at] == nil || !sub.entries[at].restored):
		// A restored message may lie ahead of the cursor. It goes before the new messages in between.
		return fmt.Errorf("the message at %v is not the next new one of %v", at, x.fresh)
	default:
		x.fresh = slices.DeleteFunc(x.fresh, func(other modelPlace) bool { return other == at })
	}
	return nil
}

// certainCount returns a lower bound of the number of messages that p gets now. If it is positive, p must not wait.
func (m *model) certainCount(p *modelPop) (n int) {
	g := m.groups[m.sessions[p.session].group]
	switch {
	case g.rateRoom(m.nowMs) == 0, m.disturbance == lostIndexEntry:
		return 0
	case m.mustGetSuspect(p):
		return 1
	case m.mayBeHeldBack(p):
		return 0
	case g.tracksKeys():
		return min(len(m.certainByKey(g, p.topic, m.atBlockedLimit())), m.countAt(p, m.nowMs), 1)
	}
	return m.countAt(p, m.nowMs)
}

// possibleCount returns an upper bound of the number of messages that p gets now. It includes the starts that a rate
// has allowed since the latest tick, which a waiting pop notices only at the next one.
func (m *model) possibleCount(p *modelPop) (n int) {
	if n = m.countAt(p, m.fineMs); n == 0 && m.mayGetSuspect(p) {
		return 1
	}
	return n
}

func (m *model) countAt(p *modelPop, atMs int64) (n int) {
	g := m.groups[m.sessions[p.session].group]
	if m.runsAlone(p.session) {
		return 0
	}
	if g.tracksKeys() {
		most := min(g.mostFor(p), m.leasesPerSession-m.leaseCount(p.session))
		return min(m.countByKey(g, p.topic, atMs), g.rateRoom(atMs), most)
	}
	for q := range m.topics[p.topic].queues {
		x := m.queueOffer(g, p.topic, uint16(q))
		n += x.available()
	}
	return min(n, p.max, m.leasesPerSession-m.leaseCount(p.session))
}

// mostFor returns how many of the messages that p asks for the group allows. The lockstep's rates are too low for
// prefetching, and its fair groups have too few keys.
func (g *modelGroup) mostFor(p *modelPop) int {
	if g.rules.Fair || g.rules.MaxRate > 0 {
		return p.max - p.prefetch
	}
	return p.max
}

// modelRow is a row of the broker's answer, with the fields of its record that the model needs.
type modelRow struct {
	protocol.LeaseRow
	at    modelPlace
	id    codec.MessageID
	body  string
	bytes int // of its record
}

// grant checks that the broker may give rows to p, leases them in the model too, and returns the expected rows.
func (m *model) grant(p *modelPop, rows []modelRow) ([]protocol.LeaseRow, error) {
	s := m.sessions[p.session]
	g := m.groups[s.group]
	sub := g.subs[p.topic]
	total := 0
	for _, r := range rows {
		total += r.bytes
	}
	alone, err := m.checkSuspects(p, rows)
	switch n := m.possibleCount(p); {
	case err != nil:
		return nil, err
	case alone:
	case len(rows) > 1 && total > p.maxBytes:
		return nil, fmt.Errorf("%d bytes, at most %d were asked for", total, p.maxBytes)
	case len(rows) > n, len(rows) == 0:
		return nil, fmt.Errorf("%d messages, expected %d; the first: %+v", len(rows), n, rows[:min(len(rows), 1)])
	}
	if err := m.checkNewToken(rows[0].Token); err != nil {
		return nil, err
	}
	var queues []modelQueue
	for q := range m.topics[p.topic].queues {
		queues = append(queues, m.queueOffer(g, p.topic, uint16(q)))
	}
	if alone || m.disturbance != "" || sub.turnUnknown {
		sub.nextQueue = int(rows[0].at.queue)
	}
	sub.turnUnknown = m.disturbance == smallRecords
	inTurn := !g.tracksKeys() && m.topics[p.topic].levelQueues == 0 && m.disturbance == ""
	if m.topics[p.topic].levelQueues != 0 {
		if err := m.checkLevels(g, p, rows, alone); err != nil {
			return nil, err
		}
	}
	for !alone && inTurn && queues[sub.nextQueue].available() == 0 {
		sub.nextQueue = (sub.nextQueue + 1) % len(queues)
	}
	if int(rows[0].at.queue) != sub.nextQueue && inTurn {
		return nil, fmt.Errorf("the answer begins with queue %d, it is the turn of queue %d", rows[0].at.queue, sub.nextQueue)
	}
	sub.nextQueue = (sub.nextQueue + 1) % len(queues)
	m.event++
	began := map[uint16]bool{}
	var want []protocol.LeaseRow
	for i, r := range rows {
		q := r.at.queue
		if !began[q] && !alone {
			began[q], sub.newFirst[q] = true, sub.entries[r.at] != nil && !sub.entries[r.at].unseen
		}
		if g.rules.Fair && !alone && !slices.Contains(p.owed, r.at) {
			if err := m.checkFairness(g, p.topic, rows[i:]); err != nil {
				return nil, err
			}
		}
		if err := m.checkRoom(g, p.topic, r.at); err != nil {
			return nil, err
		}
		if g.tracksKeys() {
			if err := m.checkKeyRules(g, p.topic, r.at); err != nil {
				return nil, err
			}
		} else if !alone && m.disturbance != lostIndexEntry {
			if m.roomOf(g, p.topic, q).newMessages <= 0 { // the earlier rows have used up the room
				queues[q].fresh = slices.DeleteFunc(queues[q].fresh, func(at modelPlace) bool { return sub.entries[at] == nil })
			}
			if err := queues[q].take(sub, r.at, p.maxBytes < protocol.MaxPopBytes || m.disturbance != ""); err != nil {
				return nil, err
			}
		}
		if message := m.topics[p.topic].queues[q][r.at.offset]; message.id != r.id || message.body != r.body {
			return nil, fmt.Errorf("the message at %v is %x %.10q, not %x %.10q", r.at, r.id, r.body, message.id, message.body)
		}
		e := sub.entries[r.at]
		if e == nil {
			e = &modelEntry{}
			sub.entries[r.at] = e
		}
		if err := cmp.Or(m.countKeyStart(g, m.keyAt(p.topic, r.at), m.fineMs, r.Token), m.countGroupStart(g, r.Token)); err != nil {
			return nil, err
		}
		m.startLease(e, s, rows[0].Token, m.fineMs+g.messageLeaseMs(p, m.topics[p.topic].queues[q][r.at.offset].leaseMs))
		e.grantedMs = m.fineMs
		want = append(want, m.row(g, e))
	}
	if len(rows) < p.max && p.maxBytes == protocol.MaxPopBytes && !g.tracksKeys() && m.disturbance == "" && m.countAt(p, m.nowMs) > 0 {
		return nil, fmt.Errorf("the pop gets only %d messages, and leaves %d", len(rows), m.countAt(p, m.nowMs))
	}
	if p.sequence > 0 {
		slot := s.slots[p.slot]
		slot.sequence, slot.token, slot.topic, slot.purged = p.sequence, rows[0].Token, p.topic, false
	}
	return want, nil
}

// checkNewToken notes the token of a new grant, and returns an error unless it is greater than all earlier ones.
func (m *model) checkNewToken(token uint64) error {
	if uint32(token>>32) != m.epoch || uint32(token) <= m.newestGrant[m.epoch] {
		return fmt.Errorf("token %d:%d after %d:%d", token>>32, uint32(token), m.epoch, m.newestGrant[m.epoch])
	}
	m.newestGrant[m.epoch] = uint32(token)
	return nil
}

// counts returns the numbers of leased and requeued messages of a subscription.
func (m *model) counts(group, topic string) (leased, waiting uint64) {
	for _, e := range m.groups[group].subs[topic].entries {
		switch e.state {
		case modelLeased:
			leased++
		case modelRequeued:
			waiting++
		}
	}
	return leased, waiting
}

// mayHaveDied reports whether the session of a waiting pop has been silent for half its timeout, and since another
// session of the subscription expired. Such a pop gets no messages, and may get EMPTY at any time.
func (m *model) mayHaveDied(p *modelPop) bool {
	s := m.sessions[p.session]
	g := m.groups[s.group]
	return s.seenMs < g.subs[p.topic].sessionLostMs && 2*(m.fineMs-s.seenMs) >= int64(g.rules.SessionTimeoutMs)
}

// overduePop returns a waiting pop that should have been answered, because a message is ready or its time is over.
func (m *model) overduePop() *modelPop {
	for _, p := range m.waitingPops {
		// If other pops have filled its session, the broker ends an immediate pop only with a tick.
		isDue := p.immediate && m.leaseCount(p.session) < m.leasesPerSession || p.dueMs <= m.nowMs && (!p.immediate || m.justTicked)
		if isDue || m.certainCount(p) > 0 && (m.justTicked || !m.mustGetSuspect(p)) {
			return p
		}
	}
	return nil
}

func (m *model) removeWaitingPop(p *modelPop) {
	m.waitingPops = slices.DeleteFunc(m.waitingPops, func(x *modelPop) bool { return x == p })
}
