package pick

import "slices"

// The jobs of a topic's queues alternate in the log. If a backlog of them lies on the disk, each part of the log is read
// once only if all cursors reach it at about the same time. Equal turns do not achieve that, because keys fill the queues
// unevenly, and a queue that waits for its index or for a limit misses its turn.
//
// A queue with an old backlog therefore takes only one share of unread jobs in its turn. The rest of that pop is a
// log-order fill (sweep in identifiers): each further share goes to the old backlog whose cursor is furthest back in
// the log.
//
// A fill only moves unread jobs between the turns of old backlogs, so it starves nothing:
//
//   - The queues still begin the pops in rotation. Short queues, recent jobs and returned jobs keep their whole turns.
//   - An old backlog gets a share in each of its turns, wherever its records lie. Those of delayed jobs may lie far back,
//     and the copies that retention has made far ahead.
//   - No queue waits for another. One that meets a hold leaves the fill, and catches up later.

const (
	// minSweepPop is the number of jobs that a pop must ask for to sweep. Smaller pops come from slow consumers, whose reads
	// cost little.
	minSweepPop = 32
	// A share is 1/minSharesPerPop of a pop, and at most maxShare jobs.
	minSharesPerPop, maxShare = 8, 32
	// An old backlog has at least minBacklogJobs unread jobs, and begins more than recentBytes before the end of the log.
	// The page cache has the more recent jobs.
	minBacklogJobs, recentBytes = 512, 32 << 20
	// maxSweepQueues is how many queues one pop compares. The rotation brings the others into later pops.
	maxSweepQueues = 32
	// sweepLoadAhead is how far ahead of a cursor the index is loaded, in jobs.
	sweepLoadAhead = 256
)

// maySweep reports whether the terms allow a sweep over n queues.
func (p *Picker) maySweep(n int) bool {
	return n > 1 && p.MaxJobs >= minSweepPop && !p.Fair && !p.hasSuspects
}

func (p *Picker) share() int { return min(p.MaxJobs/minSharesPerPop, maxShare) }

// hasManyReturned reports whether the returned jobs of q outnumber a share. They would take the room that its unread jobs
// leave, so the queue keeps its whole turn.
func (p *Picker) hasManyReturned(q *queueUse) bool {
	return int(q.pos.Ready+q.pos.Returned) > p.share()
}

// hasOldBacklog reports whether q has an old backlog, and then sets q.position. That is not known while its index loads.
func (p *Picker) hasOldBacklog(q *queueUse) bool {
	return q.next+minBacklogJobs <= p.topic.End(q.number) && p.locateCursor(q) && q.position+recentBytes < p.LogEnd
}

// locateCursor sets q.position. If the index must be loaded first, it returns false, and the position is 0, so that the
// next share meets that hold.
func (p *Picker) locateCursor(q *queueUse) bool {
	entry, verdict := p.topic.Entry(q.number, q.next)
	q.position = entry.Position
	return verdict != NotLoaded
}

// sweep is pickQueue for a queue with an old backlog, which is one of the n queues from first on. If the queue has delivered
// a share and has more, sweep gives the rest of the pop to the oldest backlogs, and returns true.
func (p *Picker) sweep(own *queueUse, first, n int) (swept bool) {
	had := len(p.Rows)
	p.beginShare(own)
	p.pickQueue(own)
	for own.atShareEnd && len(p.Rows) == had { // the rotation continues after the queue of the first row
		p.offerShare(own)
	}
	if !own.atShareEnd {
		return false
	}
	p.locateCursor(own)
	p.backlogs = append(p.backlogs[:0], own)
	for i := 1; i < min(n, maxSweepQueues); i++ {
		if number := uint16(first + (int(own.number)-first+i)%n); p.topic.Active(number) {
			if q := p.queue(number); !q.examined && p.hasOldBacklog(q) {
				p.backlogs = append(p.backlogs, q)
			}
		}
	}
	for len(p.backlogs) > 0 && !p.isFull() && p.Holds&AnswerFull == 0 {
		i := p.oldestBacklog()
		q := p.backlogs[i]
		p.offerShare(q)
		if q.atShareEnd {
			p.locateCursor(q)
		} else {
			p.backlogs = slices.Delete(p.backlogs, i, i+1)
		}
	}
	return true
}

func (p *Picker) oldestBacklog() (oldest int) {
	for i, q := range p.backlogs {
		if q.position < p.backlogs[oldest].position {
			oldest = i
		}
	}
	return oldest
}

// beginShare lets the cursor of q move by one share.
func (p *Picker) beginShare(q *queueUse) {
	if ahead := q.next + sweepLoadAhead; q.shareEnd == 0 && ahead < p.topic.End(q.number) {
		p.topic.Entry(q.number, ahead)
	}
	q.shareEnd = q.next + uint64(p.share())
}

// offerShare offers a share of the unread jobs of q. It offers the other sources only if those may have to come first,
// because jobs that keep returning would otherwise take much of each answer.
func (p *Picker) offerShare(q *queueUse) {
	p.beginShare(q)
	if !q.examined && (q.pos.ByKey || q.pos.Unseen > 0) {
		p.pickQueue(q)
	} else {
		p.offerUnread(q)
	}
}
