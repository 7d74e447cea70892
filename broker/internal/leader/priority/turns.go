// Package priority decides in which order a pop reads the levels of a topic with priorities, and checks the requests
// that would change such a topic.
//
// A level is a range of queues (protocol.Priority), so retries and delayed messages keep their level, and priorities
// need no memory per message.
package priority

import (
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// MaxStreak is how many pops a level may serve before it lets waiting lower levels go first once. It is also
// how many starts of a limited key a level may take before the key's next lower level gets one.
const MaxStreak = 9

// ranked lists the levels from the highest to the lowest. An index into it is a rank.
var ranked = [protocol.PriorityLevels]protocol.Priority{
	protocol.PriorityHigh, protocol.PriorityNormal, protocol.PriorityLow,
}

// RankOf returns the rank of a queue in a topic with n queues per level: 0 is high, 1 is normal and 2 is low.
func RankOf(queue, n uint16) int { return slices.Index(ranked[:], protocol.Priority(queue/n)) }

// FirstQueueOf returns the first queue of a rank in a topic with n queues per level.
func FirstQueueOf(rank, n int) int { return int(ranked[rank]) * n }

// Turns holds whose turn it is in one subscription. The zero value is ready for use. Turns are not part of the state,
// because GRANT records list their messages.
type Turns struct {
	queue  [protocol.PriorityLevels]int   // by rank: the queue within the level that the next pop reads first
	streak [protocol.PriorityLevels]uint8 // by rank: pops served while a lower level waited, since its last turn
}

// Planner adds messages of the n queues from first on to a pop, beginning with the queue first+*turn, and advances
// turn. It reports whether it added any, and whether the pop must not go on to another level.
type Planner func(first, n int, turn *int) (served, stop bool)

// Plan calls plan for the levels of a topic with n queues each, in the order in which the next pop reads them. active
// reports whether a queue may have a ready message.
func (t *Turns) Plan(n int, active func(queue uint16) bool, plan Planner) {
	var waited, served [protocol.PriorityLevels]bool
	for rank, level := range ranked {
		for q := int(level) * n; q < int(level+1)*n && !waited[rank]; q++ {
			waited[rank] = active(uint16(q))
		}
	}
	for _, rank := range t.order() {
		if !waited[rank] {
			continue
		}
		var stop bool
		if served[rank], stop = plan(int(ranked[rank])*n, n, &t.queue[rank]); stop {
			break
		}
	}
	lowerWaited, lowerServed := false, false
	for rank := len(ranked) - 1; rank >= 0; rank-- {
		switch streak := &t.streak[rank]; {
		case lowerServed && (*streak == MaxStreak || !served[rank]), served[rank] && !lowerWaited:
			*streak = 0
		case served[rank]:
			*streak = min(*streak+1, MaxStreak)
		}
		lowerWaited, lowerServed = lowerWaited || waited[rank], lowerServed || served[rank]
	}
}

// order returns the ranks from high to low, except that a level with a full streak follows all lower levels.
func (t *Turns) order() (ranks [protocol.PriorityLevels]int) {
	front, back := 0, len(ranks)-1
	for rank, streak := range t.streak {
		if streak == MaxStreak {
			ranks[back] = rank
			back--
		} else {
			ranks[front] = rank
			front++
		}
	}
	return ranks
}
