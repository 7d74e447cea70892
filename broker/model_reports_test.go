package broker

import (
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// This file models what the broker reports about the jobs that have not started: the state of each, the backlog with
// its holdups, and the demand. All of them follow from isDue and from the room of keys and queues, as a pop does.

// modelRange has the lowest and the highest value that the broker may report.
type modelRange struct{ least, most int }

func (r modelRange) has(n uint64) bool { return uint64(r.least) <= n && n <= uint64(r.most) }

// modelBacklog has the due jobs of one queue of a subscription, by key.
type modelBacklog struct {
	// waiting has the jobs that a pop has put behind their keys, in offset order. The others are unsorted: they count
	// as ready, and include the unread jobs that a filter will skip.
	waiting  map[string][]modelPlace
	unsorted modelByKey
	room     int // the leases that MaxInFlight still allows
}

// backlogsOf returns the backlog of each queue of a subscription.
func (m *model) backlogsOf(g *modelGroup, topic string) (list []modelBacklog) {
	sub := g.subs[topic]
	for q, queue := range m.topics[topic].queues {
		b := modelBacklog{waiting: map[string][]modelPlace{}, room: int(g.rules.MaxInFlight)}
		for offset := range queue {
			at, key := modelPlace{uint16(q), uint64(offset)}, queue[offset].key
			switch e := sub.entries[at]; {
			case e != nil && e.state == modelLeased:
				b.room = max(b.room-1, 0)
			case e == nil && sub.isUnread(at):
				b.unsorted[slices.Index(modelOrderKeys[:], key)]++
			case !m.isDue(g, topic, at):
			case m.knowsKey(modelReceipt{sub: sub.id, at: at}):
				b.waiting[key] = append(b.waiting[key], at)
			default:
				b.unsorted[slices.Index(modelOrderKeys[:], key)]++
			}
		}
		list = append(list, b)
	}
	return list
}

// readyOfKey returns how many of the n jobs that wait for a key in one queue are ready. The others are blocked.
func (m *model) readyOfKey(g *modelGroup, key string, n int) modelRange {
	room := m.keyRoom(g, key, m.nowMs)
	switch {
	case g.keys.lagging[key]:
		return modelRange{0, n}
	case g.rules.Fair && room > 0:
		return modelRange{n, n}
	}
	return modelRange{min(n, room), min(n, room)}
}

// allowedStates returns the states that WAIT may report for a job that has not ended.
func (m *model) allowedStates(g *modelGroup, topic string, at modelPlace) []protocol.JobState {
	sub, key := g.subs[topic], m.keyAt(topic, at)
	switch e := sub.entries[at]; {
	case e != nil && e.state == modelLeased:
		return []protocol.JobState{protocol.JobLeased}
	case !m.isDue(g, topic, at) && e.endMs > m.fineMs:
		return []protocol.JobState{protocol.JobRetrying}
	}
	// A job whose back-off has ended since the latest tick does not wait for its key yet.
	waiting := m.backlogsOf(g, topic)[at.queue].waiting[key]
	if !slices.Contains(waiting, at) {
		return []protocol.JobState{protocol.JobReady}
	}
	ahead := modelRange{0, 0} // the jobs that start before it
	for _, other := range waiting {
		switch {
		case other == at:
		case !g.rules.Ordered && (sub.entries[at] != nil || sub.entries[other] != nil),
			sub.entries[at] != nil && sub.entries[at].predatesOrder, sub.entries[other] != nil && sub.entries[other].predatesOrder:
			ahead.most++ // the broker chooses the place of a returned job
		case other.offset < at.offset:
			ahead = modelRange{ahead.least + 1, ahead.most + 1}
		}
	}
	switch ready := m.readyOfKey(g, key, len(waiting)); {
	case ahead.most < ready.least:
		return []protocol.JobState{protocol.JobReady}
	case ahead.least >= ready.most:
		return []protocol.JobState{protocol.JobBlocked}
	}
	return []protocol.JobState{protocol.JobReady, protocol.JobBlocked}
}

// expectedBacklog returns what LIST_BACKLOG must report about the queues of a subscription, apart from suspects. The
// command pop explains an empty answer with it. exact is false if a key lags.
func (m *model) expectedBacklog(g *modelGroup, queues []modelBacklog) (want modelBacklogRow, exact bool) {
	exact = true
	for _, b := range queues {
		before := want.ready
		for _, n := range b.unsorted {
			want.ready += n
		}
		for key, jobs := range b.waiting {
			ready := m.readyOfKey(g, key, len(jobs))
			exact = exact && ready.least == ready.most
			want.ready, want.blocked = want.ready+ready.most, want.blocked+len(jobs)-ready.most
			if ready.most == 0 {
				want.heldKeys++
			}
		}
		want.atMaxInFlight = want.atMaxInFlight || want.ready > before && b.room == 0
	}
	// A rate counts as used up until its next start is overdue by half of modelLateUs.
	want.atRate = want.ready > 0 && g.keys.rate.any && g.keys.rate.lastUs+g.spacingUs() > m.fineMs*1000-modelLateUs/2
	return want, exact
}

type modelBacklogRow struct {
	ready, blocked, heldKeys int
	atRate, atMaxInFlight    bool
}

// expectedDemand returns the demand of a group, as "Scale workers" in docs/monitoring.md defines it. queues has the
// backlogs of all its topics.
func (m *model) expectedDemand(g *modelGroup, queues []modelBacklog) modelRange {
	if len(g.subs) == 0 {
		return modelRange{1, 1}
	}
	leased := 0
	for _, sub := range g.subs {
		for _, e := range sub.entries {
			if e.state == modelLeased {
				leased++
			}
		}
	}
	var offers []modelOffer
	var all modelByKey
	for _, b := range queues {
		x := modelOffer{room: b.room}
		for i, key := range modelOrderKeys {
			x.jobs[i] = len(b.waiting[key]) + b.unsorted[i]
			all[i] += x.jobs[i]
		}
		if x.room > 0 && x.jobs != (modelByKey{}) {
			offers = append(offers, x)
		}
	}
	// These say how many jobs each key may start: without its rate, and with the starts that it has missed.
	var withoutRate, leastMissed, mostMissed modelByKey
	for i, key := range modelOrderKeys {
		if all[i] > 0 {
			room, missed := m.keyLeaseRoom(g, key), m.missedKeyStarts(g, key)
			withoutRate[i], leastMissed[i], mostMissed[i] = room, min(room, missed.least), min(room, missed.most)
		}
	}
	reserve, missed := leased/4, modelNoLimit
	if leased == 0 {
		reserve = 1
	}
	if r := &g.keys.rate; r.any {
		missed = m.missedStarts(r.lastUs+g.spacingUs(), g.spacingUs(), leased > 0)
	} else if g.rules.MaxRate > 0 {
		missed = m.missedStarts(0, g.spacingUs(), false)
	}
	allowed := startTogether(offers, withoutRate)
	due := allowed
	if leastMissed != withoutRate {
		due = modelRange{startTogether(offers, leastMissed).least, startTogether(offers, mostMissed).most}
	}
	handlers := func(allowed, due int) int { return leased + min(allowed, max(reserve, min(missed, due))) }
	return modelRange{handlers(allowed.least, due.least), handlers(allowed.most, due.most)}
}

// missedStarts returns how many starts of a rate have been due since nextUs. The first one counts at once, and the others
// when it is too late to make up for them. Unless a job has been running all that time, only one second counts.
func (m *model) missedStarts(nextUs, spacingUs int64, running bool) int {
	if nextUs > m.fineMs*1000 {
		return 0
	}
	untilUs := max(m.fineMs*1000-modelLateUs, nextUs)
	if !running {
		untilUs = min(untilUs, nextUs+1_000_000)
	}
	return 1 + int((untilUs-nextUs)/spacingUs)
}

// missedKeyStarts is missedStarts for the rate of a key. The broker may forget the latest start of a key that has no job.
func (m *model) missedKeyStarts(g *modelGroup, key string) modelRange {
	limit, nextUs := g.limitOf(key), g.keys.nextStartUs[key]
	if key == "" || limit.starts == modelNoLimit {
		return modelRange{modelNoLimit, modelNoLimit}
	}
	spacingUs, running := limit.spacingUs(), m.leasedOf(g, key) > 0
	remembered, forgotten := m.missedStarts(nextUs, spacingUs, running && nextUs != 0), m.missedStarts(0, spacingUs, false)
	startedUnderRate := len(g.keys.recentStartsMs[key]) > 0
	switch {
	case remembered == 0:
		return modelRange{0, 0}
	case running && uint32(g.keys.refundToken[key]>>32) != m.epoch: // after a restart, it estimates that start from the leases
		return modelRange{1, modelNoLimit}
	case running && startedUnderRate && g.stoppingOn(key) == 0:
		return modelRange{remembered, remembered}
	}
	return modelRange{min(remembered, forgotten), max(remembered, forgotten)}
}

// modelOrderKeys are the order keys that messages may have.
var modelOrderKeys = [...]string{"", "a", "b", "c"}

// modelByKey has a number for each of modelOrderKeys.
type modelByKey [len(modelOrderKeys)]int

// modelOffer has the due jobs of a queue, and its room for leases.
type modelOffer struct {
	jobs modelByKey
	room int
}

// startTogether returns how many jobs pops can lease together. That depends on the choices of the pops only if a queue
// is contested: its room does not suffice, and it competes with another queue for the room of a key.
func startTogether(queues []modelOffer, keyRooms modelByKey) modelRange {
	uncontested := slices.DeleteFunc(slices.Clone(queues), func(x modelOffer) bool {
		wanted, competes := 0, false
		for i, room := range keyRooms {
			all := 0
			for _, other := range queues {
				all += other.jobs[i]
			}
			own := min(x.jobs[i], room)
			wanted, competes = wanted+own, competes || own > 0 && all > max(x.jobs[i], room)
		}
		return competes && wanted > x.room
	})
	most := mostStarts(queues, keyRooms)
	if len(uncontested) == len(queues) {
		return modelRange{most, most}
	}
	// The worst choices lose at most one start for each that they make, and none in the uncontested queues.
	return modelRange{max((most+1)/2, mostStarts(uncontested, keyRooms)), most}
}

// mostStarts returns how many jobs the best choices of pops lease together. For any set of keys, that is at most the room
// of those keys, plus what each queue allows of its other jobs. The lowest of these bounds can be reached.
func mostStarts(queues []modelOffer, keyRooms modelByKey) int {
	lowest := modelNoLimit
	for set := range 1 << len(keyRooms) {
		bound := 0
		for i, room := range keyRooms {
			if set&(1<<i) != 0 {
				bound += room
			}
		}
		for _, x := range queues {
			others := 0
			for i, n := range x.jobs {
				if set&(1<<i) == 0 {
					others += n
				}
			}
			bound += min(others, x.room)
		}
		lowest = min(lowest, bound)
	}
	return lowest
}
