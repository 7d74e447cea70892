package pick

import "github.com/leasemq/leasemq/codec"

// Jobs that are sent singly alternate among the queues. If a backlog of them lies on the disk, each part of the log is
// read once only if all queues reach it at about the same time. Whole pops in turn do not achieve that: they differ in
// size, and a queue whose index is loading misses its turn, so the queues drift apart.
//
// A large pop of such a backlog therefore sweeps over the queues. Each turn gives a queue the same small share of
// unread jobs, and a queue that misses its share gets it later (deficit round robin).
//
// A sweep must not change which part of the pops each queue gets. If one queue does not suit a sweep, because its jobs
// are large or were sent in batches, all queues therefore get a round of whole pops.

const (
	// sweepShare is the number of unread jobs that a queue may deliver in one turn. A pop that has no room for them
	// does not sweep, because a turn would then last several pops.
	sweepShare = 32
	// minSweepBacklog is the number of unread jobs that a queue must have to begin a sweep.
	minSweepBacklog = 512
	// maxSweepCredit bounds the missed shares that a queue gets later, in jobs.
	maxSweepCredit = 1024
	// maxSweepReturned is the mean number of returned jobs per queue above which pops do not sweep.
	maxSweepReturned = 2
	// sweepLoadAhead is how far ahead of a cursor the index is loaded, in jobs.
	sweepLoadAhead = 256
)

// sweepState is what the pops of one priority level, or of a topic without priorities, pass on to the next.
type sweepState struct {
	active    bool // the latest large pop has swept
	wholePops int  // how many pops must pass before the next sweep
}

// shouldSweep reports whether a pop sweeps over the n queues from first on, and records that in s.
func (p *Picker) shouldSweep(s *sweepState, first, n, turn int) bool {
	if n == 1 || p.MaxJobs < sweepShare || p.Keyed || p.hasSuspects || p.isFull() {
		return false
	}
	scattered, known := false, true
	if q := p.nextBacklog(first, n, turn); q != nil {
		scattered, known = p.isScattered(q)
	}
	if known && !scattered || p.hasManyReturned(first, n) {
		s.wholePops = n
	}
	s.active = s.wholePops == 0 && (known || s.active)
	return s.active
}

// nextBacklog returns the next queue in turn that has a backlog. It returns nil if there is none, or if the queues
// before it fill the pop.
func (p *Picker) nextBacklog(first, n, turn int) *queueUse {
	for i, room := 0, p.MaxJobs; i < n && room > 0; i++ {
		if number := uint16(first + (turn+i)%n); p.topic.Active(number) {
			q, end := p.queue(number), p.topic.End(number)
			if q.next+minSweepBacklog <= end {
				return q
			}
			room -= int(end - min(q.next, end))
		}
	}
	return nil
}

// hasManyReturned reports whether n queues have too many returned jobs for a sweep. A sweep visits each queue more often
// than whole pops do, so jobs that keep returning would take much of each answer.
func (p *Picker) hasManyReturned(first, n int) bool {
	room := n * maxSweepReturned
	if p.table.At(p.Sub).Waiting <= uint64(room) {
		return false
	}
	for number := first; number < first+n && room >= 0; number++ {
		room -= int(p.table.Position(p.Sub, uint16(number)).Ready)
	}
	return room < 0
}

// isScattered reports whether the next unread jobs of q lie apart in the log. That is not known while its index loads.
func (p *Picker) isScattered(q *queueUse) (scattered, known bool) {
	const sample = 3 // two gaps, because a single one may lie between two batches
	var end uint64
	for i := range uint64(sample) {
		entry, verdict := p.topic.Entry(q.number, q.next+i)
		if verdict == NotLoaded || entry.Position == end {
			return false, verdict != NotLoaded
		}
		end = entry.Position + uint64(codec.Padded(int(entry.Size)))
	}
	return true, true
}

// areLarge reports whether jobs with that many bytes in all would fill a pop by their size, before their number does.
// Fewer jobs than a share count as a share, so that one larger job does not decide.
func (p *Picker) areLarge(jobs, bytes int) bool {
	return bytes*p.MaxJobs > max(jobs, sweepShare)*p.MaxBytes
}

// sweep is pickQueues for a pop that sweeps. It makes further rounds while a queue has more than its share.
func (p *Picker) sweep(s *sweepState, first, n int, turn *int) {
	had := len(p.Rows)
	for idle := 0; idle < n && !p.isFull() && p.Holds&AnswerFull == 0; {
		idle++
		if number := uint16(first + *turn%n); p.topic.Active(number) {
			q, rows, bytes := p.queue(number), len(p.Rows), p.bytes
			p.offerShare(q)
			if q.atShareEnd {
				idle = 0
			}
			if p.areLarge(len(p.Rows)-rows, p.bytes-bytes) {
				s.wholePops = n
			} else if q.keepsTurn() {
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
