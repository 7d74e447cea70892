package broker

import "fmt"

// This file models the limits that hold ready messages back: the group's MaxInFlight, and the broker's limits on
// unsettled and blocked messages.
//
// The model does not predict how far a cursor reads ahead, so it observes the cursors whenever the broker is idle.

// modelLimits are the broker's limits on the messages of all groups. modelNoLimit disables a limit.
type modelLimits struct{ unsettled, unsettledPerQueue, blocked int }

var modelNoLimits = modelLimits{modelNoLimit, modelNoLimit, modelNoLimit}

// modelRoom is what the limits leave to one queue of a subscription.
type modelRoom struct {
	leases      int // under MaxInFlight
	newMessages int // under the unsettled limits; positive if a message may have its first delivery
}

// allows reports whether the room allows the delivery of a message. e is nil for a new message.
func (r modelRoom) allows(e *modelEntry) bool { return r.leases > 0 && (e != nil || r.newMessages > 0) }

func (e *modelEntry) isUnsettled() bool { return e.state == modelLeased || e.state == modelRequeued }

// roomOf returns the room of a queue. A queue may have only as many unsettled messages as are still free in the broker.
func (m *model) roomOf(g *modelGroup, topic string, q uint16) modelRoom {
	leased, unsettled, free := 0, 0, m.limits.unsettled
	for at, e := range g.subs[topic].entries {
		if at.queue == q && e.isUnsettled() {
			if unsettled++; e.state == modelLeased {
				leased++
			}
		}
	}
	if free != modelNoLimit {
		free -= m.unsettledCount()
	}
	return modelRoom{int(g.rules.MaxInFlight) - leased, min(m.limits.unsettledPerQueue, free) - unsettled}
}

func (m *model) unsettledCount() (n int) {
	for _, g := range m.groups {
		for _, sub := range g.subs {
			for _, e := range sub.entries {
				if e.isUnsettled() {
					n++
				}
			}
		}
	}
	return n
}

// blockedCount returns the number of new messages that the broker's cursors have passed. It includes the messages of
// grants that the model has yet to follow.
func (m *model) blockedCount() (n int) {
	for _, g := range m.groups {
		for topic, sub := range g.subs {
			for q, queue := range m.topics[topic].queues {
				for offset := range queue {
					at := modelPlace{uint16(q), uint64(offset)}
					if sub.entries[at] == nil && sub.isNew(at, &queue[offset]) &&
						m.cursorHasPassed(modelReceipt{sub: sub.id, at: at}) {
						n++
					}
				}
			}
		}
	}
	return n
}

// atBlockedLimit reports whether the limit on blocked messages may have stopped a cursor.
func (m *model) atBlockedLimit() bool {
	return m.limits.blocked != modelNoLimit && m.blockedCount() >= m.limits.blocked
}

// isUnread reports whether the cursor had not passed a message when the broker was last idle.
func (s *modelSub) isUnread(at modelPlace) bool {
	return at.offset >= max(s.starts[at.queue], s.cursors[at.queue])
}

// certainByKey lists the messages that a pop of a group with key rules is certain to find deliverable. If cursorsMayStop
// is set, it omits the messages that the cursor has yet to reach.
func (m *model) certainByKey(g *modelGroup, topic string, cursorsMayStop bool) (places []modelPlace) {
	if m.disturbance == lostIndexEntry {
		return nil
	}
	sub, keyRooms := g.subs[topic], map[string]int{}
	for q, queue := range m.topics[topic].queues {
		room, earlier := m.roomOf(g, topic, uint16(q)), map[string]bool{}
		for offset, message := range queue {
			at, key := modelPlace{uint16(q), uint64(offset)}, message.key
			if !m.isDue(g, topic, at) || g.rules.Ordered && key != "" && earlier[key] {
				continue
			}
			earlier[key] = true
			if _, known := keyRooms[key]; !known {
				keyRooms[key] = m.keyRoom(g, key, m.nowMs)
			}
			e := sub.entries[at]
			needsCursor := sub.isUnread(at) && (e == nil || g.rules.Ordered)
			if keyRooms[key] > 0 && !g.keys.lagging[key] && room.allows(e) &&
				!(needsCursor && (cursorsMayStop || room.newMessages <= 0)) {
				places = append(places, at)
			}
		}
	}
	return places
}

// checkRoom returns an error if the delivery of a message exceeds a limit of its queue.
func (m *model) checkRoom(g *modelGroup, topic string, at modelPlace) error {
	room := m.roomOf(g, topic, at.queue)
	if !room.allows(g.subs[topic].entries[at]) && !(room.leases > 0 && m.precedesReturned(g, topic, at)) {
		return fmt.Errorf("the message at %v is delivered although its queue has the room %+v", at, room)
	}
	return nil
}

// precedesReturned reports whether a returned message of an ordered group waits for the message at a place. The unsettled
// limits then do not apply to that message, because the returned one could otherwise never finish.
func (m *model) precedesReturned(g *modelGroup, topic string, at modelPlace) bool {
	for other := range g.subs[topic].entries {
		if key := m.keyAt(topic, at); g.rules.Ordered && key != "" && other.queue == at.queue && m.keyAt(topic, other) == key &&
			m.isDue(g, topic, other) {
			return true
		}
	}
	return false
}

// mayOvertakeCursor reports whether a message of an ordered group may precede earlier messages of its key. A message
// that was delivered before may do so while an unsettled limit keeps the cursor from reaching it.
func (m *model) mayOvertakeCursor(g *modelGroup, topic string, at modelPlace) bool {
	sub := g.subs[topic]
	return sub.entries[at] != nil && sub.isUnread(at) && m.roomOf(g, topic, at.queue).newMessages <= 0
}

// mustBeRefused reports whether a pop that gets no message must get LIMIT_EXCEEDED instead of EMPTY, because it would get
// a message without the broker's limits.
func (m *model) mustBeRefused(p *modelPop) bool {
	unlimited := *m
	unlimited.limits = modelNoLimits
	return m.limits != modelNoLimits && unlimited.certainCount(p) > 0
}

// mayBeRefused reports whether a pop that gets no message may get LIMIT_EXCEEDED, because its topic has a message that
// was never delivered and a limit on such messages is reached.
func (m *model) mayBeRefused(p *modelPop) bool {
	g := m.groups[m.sessions[p.session].group]
	sub := g.subs[p.topic]
	for q, queue := range m.topics[p.topic].queues {
		for offset := range queue {
			at := modelPlace{uint16(q), uint64(offset)}
			if !sub.isUnread(at) && (sub.entries[at] != nil || !sub.isNew(at, &queue[offset])) {
				continue
			}
			if m.roomOf(g, p.topic, at.queue).newMessages <= 0 || sub.isUnread(at) && g.hasKeyRules() && m.atBlockedLimit() {
				return true
			}
		}
	}
	return false
}

// describe lists the rules of a group and its unfinished messages, for the report of a failure.
func (m *model) describe(group string) string {
	g := m.groups[group]
	text := fmt.Sprintf("%s: max in flight %d, ordered %t, fair %t, limit of a key %+v, own limits %+v, max rate %d\n",
		group, g.rules.MaxInFlight, g.rules.Ordered, g.rules.Fair, g.limitOf(""), g.keys.ownLimits, g.rules.MaxRate)
	for topic, sub := range g.subs {
		for q, queue := range m.topics[topic].queues {
			text += fmt.Sprintf("  %s, queue %d, cursor %d:", topic, q, sub.cursors[uint16(q)])
			for offset, message := range queue {
				at := modelPlace{uint16(q), uint64(offset)}
				switch e := sub.entries[at]; {
				case e == nil && sub.isNew(at, &message):
					text += fmt.Sprintf(" %d%s", offset, message.key)
				case e != nil && e.state != modelFinished:
					state := map[modelState]string{modelLeased: "leased", modelRequeued: "retrying", modelDead: "dead"}[e.state]
					if m.isDue(g, topic, at) {
						state = "returned"
					}
					text += fmt.Sprintf(" %d%s(%s)", offset, message.key, state)
				}
			}
			text += "\n"
		}
	}
	return text
}
