package leader

import (
	"github.com/leasemq/leasemq/broker/internal/leader/priority"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Priority levels compete for pops, and priority.Turns shares those. The levels of a limited key also compete for the
// key's starts. Turns cannot share these, because the key may be busy whenever a lower level has its turn. So each line
// counts how often the next higher level of its key has overtaken it, and gets the start after priority.MaxStreak.

// limitedLines appends the lines of a key to list, unless the topic has no priorities or the key has no limit. It also
// returns the highest rank of those lines that is lower than the rank of the queue q.
func (pl *planner) limitedLines(list []lease.OpenKey, w *Pop, p *plan, q uint16, key uint64) (_ []lease.OpenKey, lower int) {
	if p.levelQueues == 0 || key == 0 ||
		pl.State.Leases.LimitOf(w.group, key) == (lease.KeyLimit{Running: lease.NoLimit, PerSecond: lease.NoLimit}) {
		return nil, 0
	}
	list, lower = pl.State.Leases.AppendQueuesOfKey(list, w.sub, key, p.nowMs), protocol.PriorityLevels
	for _, k := range list {
		if rank := priority.RankOf(k.Queue, p.levelQueues); rank > priority.RankOf(q, p.levelQueues) {
			lower = min(lower, rank)
		}
	}
	return list, lower
}

// countOvertaking notes that a key starts a message of the queue q.
func (pl *planner) countOvertaking(w *Pop, p *plan, q uint16, key uint64) {
	var buffer [protocol.PriorityLevels]lease.OpenKey
	lines, lower := pl.limitedLines(buffer[:0], w, p, q, key)
	for _, k := range lines {
		if rank := priority.RankOf(k.Queue, p.levelQueues); rank < lower {
			pl.State.Leases.SetOvertaken(k, 0)
		} else if rank == lower {
			pl.State.Leases.SetOvertaken(k, min(k.Overtaken+1, priority.MaxStreak))
		}
	}
}

// planOvertaken is called before a key starts a message of x. It plans one message of a lower level if that level is
// owed the start, and reports whether it did.
func (pl *planner) planOvertaken(w *Pop, p *plan, x *queuePlan, key uint64) bool {
	var buffer [protocol.PriorityLevels]lease.OpenKey
	lines, lower := pl.limitedLines(buffer[:0], w, p, x.q, key)
	had := len(p.rows)
	for _, k := range lines {
		if k.Overtaken < priority.MaxStreak || priority.RankOf(k.Queue, p.levelQueues) != lower || len(p.rows) > had {
			continue
		}
		p.revisits = true
		// In an ordered group, a returned message whose key is not known yet may have to precede the line.
		if y := pl.beginQueue(w, p, k.Queue, x.most); !y.ordered || y.pos.Ready == 0 {
			pl.planLine(w, p, &y, &linesPlan{}, k, 1)
		}
	}
	return len(p.rows) > had
}
