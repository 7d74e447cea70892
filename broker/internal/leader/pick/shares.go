package pick

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/priority"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/protocol"
)

// A fair group (keytable/fair.go) takes one job at a time from the key with the fewest leased jobs. It can compare only
// the keys that the table knows, so it first sorts its backlog into key queues, with records of their own.
//
// If the open key queues do not fill a pop, the plan continues like that of any group with key rules. Delivery therefore
// goes on when the sorting has run out of time or memory, and a group without a backlog needs no sorting.

// PickOrAskToSort is Pick, unless a fair group has to choose among its jobs while some of their keys are unknown. It then
// returns true, and the caller must discard the plan, carry out a Sort, and Pick again.
func (p *Picker) PickOrAskToSort() (mustSort bool) {
	unsorted, open := false, false
	for n := uint16(0); p.Fair && n < p.queueCount(); n++ {
		if p.mayHaveJobs(n) {
			q := p.queue(n)
			unsorted, open = unsorted || p.hasUnsorted(q), open || q.pos.OpenKeys > 0
		}
	}
	if unsorted && open { // the group has a backlog, so a first plan would most likely be discarded
		return true
	}
	p.Pick()
	return unsorted && p.leavesJobs()
}

// leavesJobs reports whether the plan leaves a job of an active queue behind. A job that it puts into a key queue counts
// too, because the key may have room for it in the next plan.
func (p *Picker) leavesJobs() bool {
	return p.Holds != 0 || len(p.Keys) > len(p.Rows) || slices.ContainsFunc(p.touched, func(n uint16) bool {
		return !p.queues[n].examined && p.topic.Active(n)
	})
}

// Sort plans to put all ready jobs into their key queues, from the highest level down, and grants none. The holds
// RecordFull and Loading say that a further Sort has work.
func (p *Picker) Sort() {
	p.mode = sorting
	p.turns.sortQueue++
	if p.LevelQueues == 0 {
		p.sortQueues(0, int(p.queueCount()))
		return
	}
	for rank := range protocol.PriorityLevels {
		p.sortQueues(priority.FirstQueueOf(rank, int(p.LevelQueues)), int(p.LevelQueues))
	}
}

func (p *Picker) sortQueues(first, n int) {
	for i := 0; i < n && p.Holds&RecordFull == 0; i++ {
		if number := uint16(first + (p.turns.sortQueue+i)%n); p.topic.Active(number) {
			if q := p.queue(number); p.offerReturned(q) == 0 {
				p.offerNew(q)
			}
		}
	}
}

// candidate is a key queue that competes for the next job of a fair group.
type candidate struct {
	keytable.OpenKey
	planned  int  // jobs of the key in the plan when the candidate was last updated
	followed bool // the next open key queue of its queue has become a candidate
}

func (c *candidate) precedes(other *candidate) bool {
	if a, b := c.Leased+c.planned, other.Leased+other.planned; a != b {
		return a < b
	}
	return c.Waited > other.Waited
}

// pickFairly offers the jobs in the open key queues of the n queues from first on, and reports whether it has used them
// up. The table keeps the key queues of each queue sorted, so pickFairly merges those lists.
func (p *Picker) pickFairly(first, n int) (usedUp bool) {
	p.candidates = p.candidates[:0]
	for number := uint16(first); number < uint16(first+n); number++ {
		if p.topic.Active(number) {
			p.addCandidateAfter(keytable.OpenKey{Queue: number})
		}
	}
	for len(p.candidates) > 0 && !p.isFull() {
		i := p.bestCandidate()
		if !p.candidates[i].followed {
			p.candidates[i].followed = true
			p.addCandidateAfter(p.candidates[i].OpenKey)
		}
		c, most, had := &p.candidates[i], 1, len(p.Rows)
		if c.planned != p.starts[c.Key] { // the key has just had a turn, so it goes behind its equals
			c.planned, c.Waited = p.starts[c.Key], -len(p.Rows)
			continue
		}
		if len(p.candidates) == 1 {
			most = unlimited
		}
		switch h, queue := p.offerKeyQueue(c.OpenKey, most), c.Queue; {
		case h&(AnswerFull|RecordFull|Loading) != 0: // the next plan can take this job, so no other may pass it
			return false
		case p.queue(queue).stopsOtherKeys(h):
			p.candidates = slices.DeleteFunc(p.candidates, func(c candidate) bool { return c.Queue == queue })
		case len(p.Rows) == had:
			p.candidates = slices.Delete(p.candidates, i, i+1)
		}
	}
	return !p.isFull()
}

func (p *Picker) addCandidateAfter(k keytable.OpenKey) {
	if next, ok := p.table.Keys.NextOpen(p.Sub, k, p.NowMs); ok {
		p.candidates = append(p.candidates, candidate{OpenKey: next})
	}
}

func (p *Picker) bestCandidate() (best int) {
	for i := range p.candidates {
		if p.candidates[i].precedes(&p.candidates[best]) {
			best = i
		}
	}
	return best
}

// The levels of a limited key compete for the key's starts. The turns of the levels cannot share these, because the key
// may be busy whenever a lower level has its turn. So each key queue counts how often the next higher level of its key
// has overtaken it, and is owed the start after priority.MaxStreak.

// rivalsOf appends to list the key queues of j's key, unless the topic has no priorities or the key has no limit. It also
// returns the rank of the highest level below that of j in which the key has jobs.
func (p *Picker) rivalsOf(list []keytable.OpenKey, j *job) (_ []keytable.OpenKey, lower int) {
	if p.LevelQueues == 0 || p.table.Keys.LimitOf(p.Group, j.key) == keytable.Unlimited {
		return nil, 0
	}
	list, lower = p.table.Keys.AppendQueuesOfKey(list, p.Sub, j.key, p.NowMs), protocol.PriorityLevels
	for _, k := range list {
		if rank := p.rankOf(k.Queue); rank > p.rankOf(j.Queue) {
			lower = min(lower, rank)
		}
	}
	return list, lower
}

func (p *Picker) rankOf(queue uint16) int { return priority.RankOf(queue, p.LevelQueues) }

// countOvertaking notes that j starts before the jobs of its key in the next lower level.
func (p *Picker) countOvertaking(j *job) {
	var buffer [protocol.PriorityLevels]keytable.OpenKey
	rivals, lower := p.rivalsOf(buffer[:0], j)
	for _, k := range rivals {
		use := p.keyQueue(k)
		switch rank := p.rankOf(k.Queue); {
		case rank < lower:
			use.Overtaken = 0
		case rank == lower:
			use.Overtaken = min(use.Overtaken+1, priority.MaxStreak)
		default:
			continue
		}
		use.overtakenChanged = true
		p.setKeyQueue(use)
	}
}

// offerOwedStart is called before j starts. If its key owes that start to a lower level, offerOwedStart offers one job of
// that level, and reports whether the plan has taken it.
func (p *Picker) offerOwedStart(j *job) (taken bool) {
	var buffer [protocol.PriorityLevels]keytable.OpenKey
	rivals, lower := p.rivalsOf(buffer[:0], j)
	had := len(p.Rows)
	for _, k := range rivals {
		owed := p.rankOf(k.Queue) == lower && p.keyQueue(k).Overtaken >= priority.MaxStreak
		if owed && len(p.Rows) == had && !(p.Ordered && p.returnedJobMayPrecede(k)) {
			p.offerKeyQueue(k, 1)
		}
	}
	return len(p.Rows) > had
}

// maxKeyLookups is how many returned jobs returnedJobMayPrecede reads from the index.
const maxKeyLookups = 64

// returnedJobMayPrecede reports whether a returned job that is in no key queue may have the key of k. In an ordered
// group, that job may have to precede the jobs of k.
func (p *Picker) returnedJobMayPrecede(k keytable.OpenKey) (may bool) {
	if p.queue(k.Queue).pos.Ready > maxKeyLookups {
		return true
	}
	hasOtherKey := func(offset uint64) bool {
		entry, verdict := p.topic.Entry(k.Queue, offset)
		may = may || verdict == NotLoaded || verdict == EntryLost || entry.OrderHash == k.Key
		return !may
	}
	p.table.EachReady(p.Sub, k.Queue, hasOtherKey)
	p.table.EachUnseen(p.Sub, k.Queue, func(offset uint64, _ bool) bool { return hasOtherKey(offset) })
	return may
}
