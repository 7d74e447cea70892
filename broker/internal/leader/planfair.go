package leader

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/priority"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A pop of a fair group (lease/fair.go) has two steps, each with its own record. The look-ahead moves the cursors past
// all new messages and puts each one into the line of its key. The choice then takes one message at a time from the key
// with the fewest leased messages.
//
// If the open lines do not fill the pop, it continues like a pop of any group with key rules. Delivery therefore goes
// on when the look-ahead has run out of time or memory, and a group without a backlog needs no look-ahead.

const (
	// maxLookAheadMs is how long a pop waits for the look-ahead before it chooses among the keys that are known.
	maxLookAheadMs = 100
	// lookAheadBlocks is how many blocks of the queue index the look-ahead requests at once.
	lookAheadBlocks = keySlice / consumequeue.BlockEntries
	// lineWeight is the memory of a line and its key, in units of one blocked message.
	lineWeight = 16
)

// fairPlan is the part of a plan that concerns fair groups.
type fairPlan struct {
	fair          bool
	lookingAhead  bool // the plan only puts messages into lines
	lookAheadRoom int  // how many messages it may add to lines
	candidates    []candidate
}

// fairScan is the progress of a subscription's look-ahead.
type fairScan struct {
	turn       uint16 // selects the queue that the next look-ahead reads first
	unfinished bool   // the latest look-ahead has left messages for the next one
	sinceMs    int64  // lease clock at which it became unfinished
}

// candidate is a line that competes for the next message of a pop.
type candidate struct {
	lease.OpenKey
	planned  int  // messages of the key in the plan when the candidate was last updated
	followed bool // the next open line of its queue has become a candidate
}

func (c *candidate) precedes(other *candidate) bool {
	if a, b := c.Leased+c.planned, other.Leased+other.planned; a != b {
		return a < b
	}
	return c.Waited > other.Waited
}

// lookAhead appends a record that puts new messages into their lines. If the pop may now choose, it leaves the plan
// empty. Otherwise the pop must be retried, and outcome says when.
func (pl *planner) lookAhead(w *Pop, p *plan, most int) (outcome popOutcome, mayChoose bool) {
	scan := &pl.bySub[w.sub].scan
	if !pl.hasBacklog(w, p, most) {
		scan.unfinished = false
		return outcome, true
	}
	p.lookingAhead, p.lookAheadRoom = true, pl.lookAheadRoom(w.group)
	scan.turn++
	if n := int(p.levelQueues); n == 0 {
		pl.scanQueues(w, p, 0, pl.State.Leases.Queues(w.sub))
	} else {
		for rank := range protocol.PriorityLevels {
			pl.scanQueues(w, p, priority.FirstQueueOf(rank, n), n)
		}
	}
	if len(p.runs) > 0 {
		pl.pops.grant(w, p, p.nowMs)
	}
	if !scan.unfinished {
		scan.sinceMs = p.nowMs
	}
	scan.unfinished = p.load || p.isFull()
	switch {
	case !scan.unfinished || p.nowMs >= max(scan.sinceMs, w.dueMs-w.awaitMs)+maxLookAheadMs:
		p.empty()
		return outcome, true
	case p.isFull():
		return popMore, false
	}
	return pl.waiting.awaitIndex(w.sub), false
}

// isFull reports whether the plan has as many runs, skipped messages or keys as one record may have.
func (p *plan) isFull() bool { return p.isCutShort() || len(p.runs) >= maxGrantRuns }

// hasBacklog reports whether a pop for most messages has to choose: some line is open, or the pop may be unable to take
// all new messages.
func (pl *planner) hasBacklog(w *Pop, p *plan, most int) bool {
	count, bytes, fullest := 0, 0, 0
	for q := range uint16(pl.State.Leases.Queues(w.sub)) {
		if !pl.subs.bySlot[w.sub].active.has(q) {
			continue
		}
		x := pl.beginQueue(w, p, q, most)
		if x.pos.OpenKeys > 0 || x.pos.Ready > 0 {
			return true
		}
		for offset, end := x.pos.Next, pl.VisibleEnd(x.slot); offset < end; offset++ {
			entry, loaded := pl.EntryOf(x.slot, offset)
			fullest = max(fullest, x.unsettled) // the plan may reach that queue last
			room, _ := pl.unsettledRoom(fullest, count)
			if bytes += codec.Padded(int(entry.Size)); !loaded || bytes > w.maxBytes || min(room, x.room, most-count) <= 0 {
				return true
			}
			count, x.room, x.unsettled = count+1, x.room-1, x.unsettled+1
		}
	}
	return false
}

// lookAheadRoom returns how many more messages a group may put into lines. The group may use half of what other groups
// have left of the limit on blocked messages, so that it cannot stall them.
func (pl *planner) lookAheadRoom(group uint32) int {
	table := pl.State.Leases
	all := table.Parked() + lineWeight*table.KeyQueues()
	if pl.Limits.Parked/2-all >= keySlice { // there is room even if all of them are the group's
		return keySlice
	}
	own := 0
	for _, slot := range table.SubsOfGroup(group) {
		for q := range table.Queues(slot) {
			pos := table.Position(slot, uint16(q))
			own += int(pos.Parked) + lineWeight*int(pos.OpenKeys+pos.HeldKeys)
		}
	}
	return (pl.Limits.Parked - all - own) / 2
}

// scanQueues plans to put the messages of the n queues from first on into their lines.
func (pl *planner) scanQueues(w *Pop, p *plan, first, n int) {
	sub, turn := &pl.subs.bySlot[w.sub], int(pl.bySub[w.sub].scan.turn)
	for i := 0; i < n && !p.isFull(); i++ {
		q, had := uint16(first+(turn+i)%n), len(p.runs)
		if !sub.active.has(q) {
			continue
		}
		x := pl.beginQueue(w, p, q, 0)
		if pl.planReturned(w, p, &x) && pl.planNew(w, p, &x) && len(p.runs) == had && x.pos.OpenKeys == 0 && !x.suspectWaits {
			pl.subs.markExhausted(w.sub, q)
		}
	}
}

// loadAhead requests the blocks of a queue's index that follow the one with offset, up to the offset end.
func (pl *planner) loadAhead(queueSlot uint32, offset, end uint64) {
	for i := uint64(1); i < lookAheadBlocks && offset+i*consumequeue.BlockEntries < end; i++ {
		pl.IndexEntry(queueSlot, offset+i*consumequeue.BlockEntries)
	}
}

// planFairly plans messages from the open lines of the n queues from first on. It returns true if it has used up those
// lines, and false if the pop is full or must wait for the index.
func (pl *planner) planFairly(w *Pop, p *plan, most, first, n int) (usedUp bool) {
	p.revisits, p.candidates = true, p.candidates[:0]
	follow := func(k lease.OpenKey) {
		if next, ok := pl.State.Leases.NextOpen(w.sub, k, p.nowMs); ok {
			p.candidates = append(p.candidates, candidate{OpenKey: next})
		}
	}
	for q := uint16(first); q < uint16(first+n); q++ {
		if pl.subs.bySlot[w.sub].active.has(q) {
			follow(lease.OpenKey{Queue: q})
		}
	}
	for len(p.candidates) > 0 && len(p.rows) < most {
		i := bestOf(p.candidates)
		if !p.candidates[i].followed {
			p.candidates[i].followed = true
			follow(p.candidates[i].OpenKey)
		}
		c := &p.candidates[i]
		if c.planned != p.started[c.Key] { // the key has just had a turn, so it goes behind its equals
			c.planned, c.Waited = p.started[c.Key], -len(p.rows)
			continue
		}
		count := 1
		if len(p.candidates) == 1 {
			count = most
		}
		x, had := pl.beginQueue(w, p, c.Queue, most), len(p.rows)
		var s linesPlan
		pl.planLine(w, p, &x, &s, c.OpenKey, count)
		switch {
		case s.full || p.load || p.isFull():
			return false
		case s.stop:
			p.candidates = slices.DeleteFunc(p.candidates, func(c candidate) bool { return c.Queue == x.q })
		case len(p.rows) == had:
			p.candidates = slices.Delete(p.candidates, i, i+1)
		}
	}
	return len(p.rows) < most
}

// bestOf returns the index of the candidate that precedes all others.
func bestOf(list []candidate) (best int) {
	for i := range list {
		if list[i].precedes(&list[best]) {
			best = i
		}
	}
	return best
}
