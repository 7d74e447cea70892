package broker

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// This file models priorities and of the rate of a group, and the steps that exercise them. The broker may choose which
// queue of a level and which topic of a group comes next.

// modelStreak is how many pops a level serves before it leaves one to lower levels.
const modelStreak = 9

// modelLevels counts the pops of a subscription by rank: 0 is high, 1 is normal and 2 is low.
type modelLevels struct {
	served  [3]int // pops that took from the level since a lower level last overtook it
	starved [3]int // consecutive pops that took from the level and nothing from the lower levels that had messages
}

// modelKeyLevels counts, by rank, the starts that a key has given to higher levels since it last served that rank.
type modelKeyLevels struct {
	overtaken [3]int
	starved   [3]int // only starts while the level had a blocked message, and the key had none of a third level
}

// blockedRanks reports in which levels a key has messages that the cursor has passed and the limits allow, and in
// which it has any message to deliver.
func (m *model) blockedRanks(g *modelGroup, topic, key string) (blocked, open [3]bool) {
	t, sub := m.topics[topic], g.subs[topic]
	for q, queue := range t.queues {
		for offset, message := range queue {
			if at := (modelPlace{uint16(q), uint64(offset)}); message.key == key && m.isDue(g, topic, at) {
				rank := t.rankOf(at.queue)
				open[rank] = true
				blocked[rank] = blocked[rank] || sub.entries[at] == nil && m.cursorHasPassed(modelReceipt{sub: sub.id, at: at}) &&
					m.roomOf(g, topic, at.queue).allows(nil)
			}
		}
	}
	return blocked, open
}

// checkKeyLevels counts the start of a message. It reports whether the message's key owed that start to its level, and
// returns an error if a limited key starves a lower level. mayStarve says that the start counts towards starvation.
func (m *model) checkKeyLevels(g *modelGroup, topic string, at modelPlace, mayStarve bool) (owed bool, err error) {
	key, sub, own := m.keyAt(topic, at), g.subs[topic], m.topics[topic].rankOf(at.queue)
	if key == "" || !g.hasKeyRules() {
		return false, nil
	}
	name := modelKeyOfSub{sub.id, key}
	x := g.keys.levels[name]
	owed, x.overtaken[own] = x.overtaken[own] >= modelStreak, 0
	blocked, open := m.blockedRanks(g, topic, key)
	for rank := range 3 {
		if rank > own {
			x.overtaken[rank]++
		}
		switch {
		case rank <= own, !blocked[rank], open[3-rank-own], g.limitOf(key) == modelKeyLimit{running: modelNoLimit, starts: modelNoLimit}:
			x.starved[rank] = 0
		case mayStarve:
			if x.starved[rank]++; x.starved[rank] > modelStreak+2 { // it may also have to load the message's index
				return owed, fmt.Errorf("key %q starves its level %d", key, rank)
			}
		}
	}
	g.keys.levels[name] = x
	return owed, nil
}

// forgetStarvation is called when a reset has discarded the blocked messages of a level, and with them their turns.
func (k *modelKeys) forgetStarvation(sub uint32, rank int) {
	for name, x := range k.levels {
		if name.sub == sub {
			x.starved[rank] = 0
			k.levels[name] = x
		}
	}
}

func (t *modelTopic) rankOf(queue uint16) int { return [...]int{1, 0, 2}[queue/t.levelQueues] }

// certainByRank returns how many messages of each level a pop is certain to find.
func (m *model) certainByRank(g *modelGroup, topic string) (n [3]int) {
	t := m.topics[topic]
	switch {
	case !g.tracksKeys() && m.disturbance != lostIndexEntry:
		for q := range uint16(len(t.queues)) {
			x := m.queueOffer(g, topic, q)
			n[t.rankOf(q)] += x.available()
		}
	case !g.subs[topic].hasReadySuspect(): // a suspect keeps a place in the limits of its key
		for _, at := range m.certainByKey(g, topic, m.atBlockedLimit()) {
			n[t.rankOf(at.queue)] = 1
		}
	}
	return n
}

// checkLevels returns an error if the rows of a pop prefer a lower level out of turn, or starve one. A suspect,
// which runs alone, goes first whatever its level. It uses a start of its key, but no turn of its level.
func (m *model) checkLevels(g *modelGroup, p *modelPop, rows []modelRow, alone bool) error {
	if alone {
		_, err := m.checkKeyLevels(g, p.topic, rows[0].at, false)
		return err
	}
	t, levels := m.topics[p.topic], &g.subs[p.topic].levels
	available := m.certainByRank(g, p.topic)
	// The counts are exact unless one row can take the room of another.
	exact := !g.tracksKeys() && p.maxBytes == protocol.MaxPopBytes && m.limits == modelNoLimits && m.disturbance == ""
	var taken [3]int
	var overtaken [3]bool
	for i, r := range rows {
		rank := t.rankOf(r.at.queue)
		// The broker may have blocked a key's lower message only after the key's other rows of this pop.
		owed, err := m.checkKeyLevels(g, p.topic, r.at, !slices.ContainsFunc(rows[:i], func(before modelRow) bool {
			return m.keyAt(p.topic, before.at) == m.keyAt(p.topic, r.at)
		}))
		if err != nil {
			return err
		}
		if owed {
			p.owed = append(p.owed, r.at)
		}
		for higher := range rank {
			if owed { // the higher level may have passed its pop on
				taken[higher]++
				continue
			}
			overtaken[higher] = overtaken[higher] || (exact || i == 0) && taken[higher] < available[higher]
		}
		taken[rank]++
	}
	for rank := range 2 {
		lowerWaits, lowerServed := slices.Max(available[rank+1:]) > 0, slices.Max(taken[rank+1:]) > 0
		switch {
		case overtaken[rank] && levels.served[rank] < modelStreak:
			return fmt.Errorf("level %d is overtaken after %d pops; available %v", rank, levels.served[rank], available)
		case overtaken[rank]:
			levels.served[rank] = 0
		case taken[rank] > 0:
			levels.served[rank]++
		}
		switch {
		case lowerServed || !lowerWaits || !exact:
			levels.starved[rank] = 0
		case taken[rank] > 0:
			if levels.starved[rank]++; levels.starved[rank] > modelStreak {
				return fmt.Errorf("level %d starves lower levels; available %v", rank, available)
			}
		}
	}
	return nil
}

// stepPriorities turns the priorities of a topic on.
func (d *lockstep) stepPriorities(topic string) {
	t := d.m.topics[topic]
	d.logf("%s gets priorities", topic)
	if a := d.request(protocol.OpPutTopic, withPriorities(topic, false, 0)); a.Status != protocol.OK {
		d.fail("PUT_TOPIC: %s", a.Status)
	}
	t.levelQueues = cmp.Or(t.levelQueues, uint16(len(t.queues)))
	d.addModelQueues(topic, 3*int(t.levelQueues))
	d.coverage["topics with priorities"]++
	d.awaitIdle()
}

// choosePriority chooses the priority of the messages of a SEND, and keeps the queue of the request legal.
func (d *lockstep) choosePriority(req *protocol.SendRequest) (p protocol.Priority, properties []codec.Property) {
	if n := int32(d.m.topics[req.Topic].levelQueues); n == 0 {
		return p, nil
	} else if req.Queue != protocol.AnyQueue {
		req.Queue %= n
		return p, nil
	}
	p = one(d.rnd, protocol.PriorityHigh, protocol.PriorityHigh, protocol.PriorityNormal, protocol.PriorityLow)
	if d.nextSend != nil {
		p = d.nextSend.priority
	}
	return p, []codec.Property{{Name: codec.PropertyPriority, Value: p.String()}}
}

// queueInLevel checks that a queue belongs to a priority, and returns its index within that level.
func (d *lockstep) queueInLevel(topic string, p protocol.Priority, queue uint16) uint16 {
	n := d.m.topics[topic].levelQueues
	if n != 0 && queue/n != uint16(p) {
		d.fail("a %s message is sent to queue %d, with %d queues per level", p, queue, n)
	}
	return queue - uint16(p)*n
}

// stepStreak takes single messages from one topic until its levels have had to take turns.
func (d *lockstep) stepStreak() {
	x, topic := one(d.rnd, d.clients...), one(d.rnd, d.topics...)
	if d.m.topics[topic].levelQueues == 0 || !d.isLive(x.session) {
		return
	}
	for range 8 {
		d.sendTo(topic)
	}
	for i := 0; i < modelStreak+3 && d.isLive(x.session); i++ {
		had := len(d.receipts)
		req := popRequest(x.session, topic, 1)
		req.FilterTags = d.randomTags(x.group, topic)
		if d.pop(x, req, false); len(d.receipts) == had {
			return
		}
		d.ackSince(x, had)
	}
	d.coverage["streaks of pops with priorities"]++
}

// stepBusyKey runs the high jobs of a key that also has a normal one, while the normal level serves another key.
func (d *lockstep) stepBusyKey() {
	x, topic := one(d.rnd, d.clients...), one(d.rnd, d.topics...)
	if d.m.topics[topic].levelQueues == 0 || !d.m.groups[x.group].hasKeyRules() || !d.isLive(x.session) {
		return
	}
	defer func() { d.nextSend = nil }()
	send := func(key string, p protocol.Priority) {
		d.nextSend = &sendChoice{protocol.AnyQueue, slices.Repeat([]string{key}, 1+d.rnd.IntN(5)), p}
		d.sendTo(topic)
	}
	d.limitKey(x.group, "a", &modelKeyLimit{running: 1, starts: modelNoLimit})
	send("a", protocol.PriorityNormal)
	for i := 0; i < modelStreak+6 && d.isLive(x.session); i++ {
		send("a", protocol.PriorityHigh)
		send("b", protocol.PriorityNormal)
		had := len(d.receipts)
		for range 2 {
			req := popRequest(x.session, topic, 1)
			req.FilterTags = d.randomTags(x.group, topic)
			d.pop(x, req, false)
		}
		if len(d.receipts) == had {
			return
		}
		d.ackSince(x, had)
	}
	d.coverage["streaks of a busy key"]++
}

// sendChoice fixes the queue and the priority of a SEND, and the order key of each of its messages.
type sendChoice struct {
	queue    int32
	keys     []string
	priority protocol.Priority
}

// modelRate is what a group with a rate remembers of its starts.
type modelRate struct {
	lastUs  int64   // lease clock at which the newest start was due
	any     bool    // there has been a start
	token   uint64  // of the newest start, if it can be refunded
	startMs []int64 // machine clock of the starts since the rate was changed; never modified in place
}

func (g *modelGroup) spacingUs() int64 {
	n := int64(g.rules.MaxRate)
	return (int64(g.rules.RatePerMs)*1000 + modelLateUs + n - 1) / n
}

// dueUs returns when the next start of a group is due, as seen at atMs. Idle time saves up at most modelLateUs.
func (g *modelGroup) dueUs(atMs int64) int64 {
	if !g.keys.rate.any {
		return max(atMs*1000-modelLateUs, 0)
	}
	return max(atMs*1000-modelLateUs, g.keys.rate.lastUs+g.spacingUs())
}

// rateRoom returns how many messages a group may start at atMs.
func (g *modelGroup) rateRoom(atMs int64) (n int) {
	if g.rules.MaxRate == 0 {
		return modelNoLimit
	}
	for us := g.dueUs(atMs); us <= atMs*1000; us += g.spacingUs() {
		n++
	}
	return n
}

// countGroupStart counts one start, and returns an error if some period has too many.
func (m *model) countGroupStart(g *modelGroup, token uint64) error {
	if g.rules.MaxRate == 0 {
		return nil
	}
	now, r := m.machineMs(), &g.keys.rate
	recent := slices.DeleteFunc(slices.Clone(r.startMs), func(ms int64) bool { return now-ms >= int64(g.rules.RatePerMs) })
	*r = modelRate{lastUs: g.dueUs(m.fineMs), any: true, token: token, startMs: append(recent, now)}
	if len(r.startMs) > int(g.rules.MaxRate) {
		return fmt.Errorf("starts at %v ms exceed %d in %d ms", r.startMs, g.rules.MaxRate, g.rules.RatePerMs)
	}
	return nil
}

// refundStartOfGroup takes back the start of a lease that no handler has seen, unless another start has followed.
func (m *model) refundStartOfGroup(g *modelGroup, e *modelEntry) {
	if r := &g.keys.rate; r.token == e.token && uint32(e.token>>32) == m.epoch {
		r.lastUs -= g.spacingUs()
		r.startMs = r.startMs[:max(len(r.startMs)-1, 0)]
	}
}

// mayLineUp reports whether a new pop may have to take its turn behind waiting pops, which can use up the rate.
func (m *model) mayLineUp(p *modelPop) bool {
	group := m.sessions[p.session].group
	g := m.groups[group]
	return g.rules.MaxRate > 0 && len(g.subs) > 1 &&
		slices.ContainsFunc(m.waitingPops, func(other *modelPop) bool { return m.sessions[other.session].group == group })
}

// chooseRate gives some groups a rate.
func (d *lockstep) chooseRate(rules *protocol.GroupRules) {
	if d.rnd.IntN(3) == 0 {
		rules.MaxRate, rules.RatePerMs = one[uint32](d.rnd, 2, 7, 30, 250), one[uint32](d.rnd, 1000, 1000, 3000)
	}
}

// setRate changes the rate of a group that has one.
func (d *lockstep) setRate(group string, starts uint32) {
	g := d.m.groups[group]
	if g.rules.MaxRate == 0 || g.rules.MaxRate == starts {
		return
	}
	d.logf("%s may start %d in %d ms", group, starts, g.rules.RatePerMs)
	g.rules.MaxRate, g.keys.rate.token, g.keys.rate.startMs = starts, 0, nil
	req := protocol.GroupRequest{Name: group, Rules: protocol.GroupRules{MaxRate: starts}}
	if a := d.request(protocol.OpUpdateGroup, &req); a.Status != protocol.OK {
		d.fail("UPDATE_GROUP: %s", a.Status)
	}
	d.coverage["rates of groups changed"]++
	d.awaitIdle()
}

// stepPriorityOrRate is one random step of this file.
func (d *lockstep) stepPriorityOrRate() {
	switch d.rnd.IntN(7) {
	case 5, 6:
		d.stepBusyKey()
	case 0:
		d.stepPriorities(one(d.rnd, d.topics...))
	case 1, 2:
		d.stepStreak()
	default:
		d.setRate(one(d.rnd, d.groups...), one[uint32](d.rnd, 1, 5, 40, 500))
	}
}
