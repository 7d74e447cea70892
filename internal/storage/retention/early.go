package retention

import "github.com/leasemq/leasemq/internal/storage/budget"

// This file deletes segments before they expire, so that finished messages do not fill the disk. A segment is deleted
// early if the policy allows that, a disk is short of its headroom (budget.Headroom), and deleting can free enough.
// Nothing of this is remembered, so it goes on after a restart and on another leader.
//
// An early pass keeps all that groups need, like any other. It also copies results and the messages of dead-letter
// topics forward, and deletes them only if there are too many.

// DeletesEarly reports whether the policy lets a nearly full disk override the age.
func (p *Policy) DeletesEarly() bool { return p.Age == 0 || p.Bytes > 0 }

// NeedsRoom reports whether the last Review has tried to delete a segment early.
func (r *Retention) NeedsRoom() bool { return r.needsRoom }

// AwaitsStandby reports whether the last Review would have deleted a segment early, had a standby not lacked it. Any
// goroutine may call it.
func (r *Retention) AwaitsStandby() bool { return r.standbyIsLate.Load() }

// AwaitsReader is like AwaitsStandby, but for a backup that is running, or a follower that is behind.
func (r *Retention) AwaitsReader() bool { return r.readerIsLate.Load() }

// decideOnRoom clears s.needsRoom if deleting cannot free enough.
func (s *segment) decideOnRoom(disk *budget.Disk) error {
	// Consumers that run out of room get it even if sends stay refused, because they alone can finish a backlog.
	if !s.needsRoom || s.lackBytes == 0 || disk.Full || s.terms.AtFloor {
		return nil
	}
	deletable := s.deletableBytes()
	front := min(s.frontBytes(), deletable)
	all, err := s.backlogs(s.first + uint64(front))
	needed := totalOf(all)
	s.needsRoom = front-needed.frontBytes >= s.lackBytes || needed.bytes <= min(max(deletable/2, s.terms.MaxNeeded), deletable-s.lackBytes)
	return err
}

// deletableBytes returns the size of the segments before the active one.
func (s *segment) deletableBytes() int64 {
	return int64(s.r.log.SegmentEnd(s.r.log.Appended()) - s.r.log.SegmentEnd(s.first))
}

// frontBytes returns how much of the oldest log has to go for sends to be accepted, if a little of it is copied.
func (s *segment) frontBytes() int64 {
	return s.lackBytes + s.lackBytes/CopyShare + int64(s.r.Journal.SegmentBytes())
}

// retireForRoom is retire for a disk that needs room. It tries the passes that delete the least first, and returns the
// last one that it has made.
func (s *segment) retireForRoom() (last *segment, deleted bool, err error) {
	if s.first < s.r.purgedAt.Load() { // the purge may have freed enough
		plain := s.again(false)
		if deleted, err = plain.retire(); deleted || err != nil || plain.uncovered || plain.retrySoon && !plain.declined {
			return plain, deleted, err
		}
	}
	if deleted, err = s.retire(); deleted || err != nil || !s.early || s.held == "" || s.retrySoon && !s.declined {
		return s, deleted, err
	}
	last = s
	if !s.retrySoon {
		if last, deleted, err = s.retireIfSparse(); deleted || err != nil || last.uncovered || last.retrySoon && !last.declined {
			return last, deleted, err
		}
	}
	if s.keptDeadCopies {
		last = s.again(true)
		last.dropsDeadCopies = true
		deleted, err = last.retire()
	}
	return last, deleted, err
}

// again starts another pass of the same review.
func (s *segment) again(needsRoom bool) *segment {
	next := s.r.oldest(s.run)
	next.examine, next.diskLow, next.terms, next.lackBytes, next.needsRoom = s.examine, s.diskLow, s.terms, s.lackBytes, needsRoom
	return next
}

// decideOnResults sets s.keepsResults for an early pass. Results are copied forward as long as they make up at most half
// of the log that nobody needs, so that a round through the log copies no more than it frees.
func (s *segment) decideOnResults() error {
	r := s.r
	own := r.measureOutcomes(s.first, s.end, queueEnds{})
	if own.results == 0 {
		return nil
	}
	all, err := s.backlogs(s.first)
	if err != nil {
		return err
	}
	s.hasResults = true
	results := r.measureOutcomes(s.first, r.log.Appended(), queueEnds{}).results
	if s.keepsResults = int64(results) <= (s.deletableBytes()-totalOf(all).bytes)/2; s.keepsResults {
		s.outcomes = own
	}
	return nil
}
