package pick

import "github.com/leasemq/leasemq/codec"

// Jobs that are sent singly alternate among the queues. If a backlog of them lies on the disk, each part of the log is
// read once only if all queues reach it at about the same time. Whole pops in turn do not achieve that: they differ in
// size, and a queue whose index is loading misses its turn, so the queues drift apart.
//
// A large pop of such a backlog therefore sweeps over the queues. Each turn gives a queue the same small share of
// unread jobs, and a queue that misses its share gets it later (deficit round robin).

const (
	// sweepShare is the number of unread jobs that a queue may deliver in one turn. A pop that has no room for them
	// does not sweep, because a turn would then last several pops.
	sweepShare = 32
	// minSweepBacklog is the number of unread jobs that a queue must have to begin a sweep.
	minSweepBacklog = 512
	// maxSweepCredit bounds the missed shares that a queue gets later, in jobs.
	maxSweepCredit = 1024
	// sweepLoadAhead is how far ahead of a cursor the index is loaded, in jobs.
	sweepLoadAhead = 256
)

// shouldSweep reports whether a pop sweeps over the n queues from first on. The next queue with a backlog decides.
func (p *Picker) shouldSweep(first, n, turn int) bool {
	if n == 1 || p.MaxJobs < sweepShare || p.Keyed || p.hasSuspects {
		return false
	}
	for i := range n {
		number := uint16(first + (turn+i)%n)
		if p.topic.Active(number) && p.queue(number).next+minSweepBacklog <= p.topic.End(number) {
			return p.isScattered(p.queue(number)) && !p.hasManyReturned(first, n)
		}
	}
	return false
}

// hasManyReturned reports whether one of n queues has more than a share of returned jobs. A sweep does not limit those,
// so they would take most of each answer.
func (p *Picker) hasManyReturned(first, n int) bool {
	if p.table.At(p.Sub).Waiting <= sweepShare {
		return false
	}
	for number := first; number < first+n; number++ {
		if p.table.Position(p.Sub, uint16(number)).Ready > sweepShare {
			return true
		}
	}
	return false
}

// isScattered reports whether the next unread jobs of q lie apart in the log, and a share of them fits into the answer.
func (p *Picker) isScattered(q *queueUse) bool {
	const sample = 3 // two gaps, because a single one may lie between two batches
	var end uint64
	for i := range uint64(sample) {
		entry, verdict := p.topic.Entry(q.number, q.next+i)
		if verdict == NotLoaded {
			return p.turns.sweeping
		}
		size := codec.Padded(int(entry.Size))
		if entry.Position == end || size*sweepShare > p.MaxBytes {
			return false
		}
		end = entry.Position + uint64(size)
	}
	return true
}

// sweep is pickQueues for a pop that sweeps. It makes further rounds while a queue has more than its share.
func (p *Picker) sweep(first, n int, turn *int) {
	had := len(p.Rows)
	for idle := 0; idle < n && !p.isFull() && p.Holds&AnswerFull == 0; {
		idle++
		if number := uint16(first + *turn%n); p.topic.Active(number) {
			q := p.queue(number)
			p.offerShare(q)
			if q.atShareEnd {
				idle = 0
			}
			if q.keepsTurn() {
				return
			}
			p.endTurn(q)
		}
		*turn = (*turn + 1) % n
	}
	if !p.isFull() && p.Holds&AnswerFull == 0 && len(p.Rows) > had { // the first queues may have used up a common limit
		*turn = (int(p.Rows[had].Queue) + 1) % n
	}
}

// keepsTurn reports whether the plan has ended within the share of q. A queue that has delivered only returned jobs
// gives up its turn, because they may never run out.
func (q *queueUse) keepsTurn() bool {
	return q.holds&(AnswerFull|RecordFull) != 0 && q.next < q.shareEnd() && (q.next > q.pos.Next || !q.served)
}

// offerShare offers what q may deliver in its turn.
func (p *Picker) offerShare(q *queueUse) {
	switch {
	case !q.swept:
		q.swept, q.credit = true, p.turns.creditOf(q.number)
		if ahead := q.next + sweepLoadAhead; ahead < p.topic.End(q.number) {
			p.topic.Entry(q.number, ahead)
		}
		p.pickQueue(q)
	case q.atShareEnd:
		p.offerUnread(q)
	}
}

// shareEnd returns the offset at which the current turn of a swept queue ends.
func (q *queueUse) shareEnd() uint64 { return q.pos.Next + uint64(q.credit+sweepShare) }

// endTurn gives a queue the share of its next turn. It keeps an unused share only if it waits for its index.
func (p *Picker) endTurn(q *queueUse) {
	taken := int(q.next - q.pos.Next)
	if q.holds&Loading != 0 {
		q.credit = min(q.credit+sweepShare, taken+maxSweepCredit)
	} else {
		q.credit = taken
	}
}

func (t *Turns) creditOf(queue uint16) int {
	if int(queue) < len(t.credits) {
		return t.credits[queue]
	}
	return 0
}

// commitCredit stores what a swept queue may deliver in its next turn, beyond its share.
func (t *Turns) commitCredit(q *queueUse) {
	for len(t.credits) <= int(q.number) {
		t.credits = append(t.credits, 0)
	}
	t.credits[q.number] = q.credit - int(q.next-q.pos.Next)
}
