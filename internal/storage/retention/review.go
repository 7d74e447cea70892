package retention

import (
	"errors"
	"fmt"
	"math"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
	"github.com/leasemq/leasemq/internal/system/background"
)

// This file joins the three steps of a review: the survey, the decision and the deletion.

// Outcome is the result of a Review.
type Outcome uint8

const (
	Stays     Outcome = iota // the segment is needed or has not expired
	Removed                  // the segment was deleted, and the next one may be ready too
	Uncovered                // the segment can be deleted only after newer snapshots
)

var (
	errActive           = &obstacle{} // the segment is still being written
	errNotDue           = &obstacle{} // only its age, a removal of messages or a full disk can change that
	errConnectedStandby = &obstacle{held: "a standby that has yet to copy it", temporary: true}
)

// Review deletes the oldest segment if that is allowed. short means that a disk refuses sends. A segment that must
// stay is then reviewed more often.
func (r *Retention) Review(run background.Run, short bool) (Outcome, error) {
	nowMs := r.Journal.Lease.Now()
	if nowMs >= r.nextIdleCheckMs {
		r.nextIdleCheckMs = nowMs + ReviewEveryMs
		r.WarnIdle()
	}
	if short && !r.wasShort {
		r.nextReviewMs = 0
	}
	r.wasShort = short
	if nowMs < r.nextReviewMs && !r.Grown() && !r.vacated.Load() {
		return Stays, nil
	}
	vacated := r.vacated.Swap(false)
	s := r.surveyOldest(run, short, vacated)
	appendedBefore := r.appendedBytes
	err := r.retire(s)
	r.needsRoom, r.examined = s.conditions.NeedsRoom, 0
	r.standbyIsLate.Store(errors.Is(err, errConnectedStandby))
	r.readerIsLate.Store(r.needsRoom && r.log.Held(r.log.SegmentEnd(r.log.First())))
	if err == nil {
		r.nextReviewMs = 0 // review the next segment at once
		// Senders may outrun a round that copies more than it frees, and then need to know what is copied.
		next := newSurvey(s.pass, segment{r.log.First(), r.log.SegmentEnd(r.log.First())})
		next.conditions = s.conditions
		return Removed, r.explain(next, &obstacle{}, r.appendedBytes-appendedBefore > r.Journal.SegmentBytes()/2)
	}
	stay, isObstacle := errors.AsType[*obstacle](err)
	if vacated && (!isObstacle || stay.temporary || stay.uncovered || stay == errActive) {
		r.vacated.Store(true) // keep the request until the segment has been judged
	}
	if !isObstacle {
		return Stays, err
	}
	r.keepFloor(s.conditions.Terms.FloorAfter(stay.declined))
	r.scheduleReview(s, stay, nowMs)
	err = r.explain(s, stay, stay.held != "")
	if stay.uncovered {
		return Uncovered, err
	}
	return Stays, err
}

// retire deletes the surveyed segment, after copying everything that must outlive it. It returns an *obstacle if the
// segment stays.
func (r *Retention) retire(s *survey) error {
	var logStart uint64
	r.Hold(func(tx *journal.Tx) { logStart = tx.State.Topics.LogStart() })
	switch {
	case r.log.Held(s.end): // a backup is reading it, or a follower may need it
		return errInterrupted
	case s.end <= logStart:
		// An earlier pass has removed its messages. That may have been on another leader, which had its own snapshots,
		// and the pass may have ended before its RETAIN records were durable.
		if err := r.verifySnapshots(s.end); err != nil {
			return err
		}
		return r.removeFile(s.end)
	case s.end >= r.log.Synced():
		return errActive
	}
	p := plan.Decide(&s.conditions, s)
	if err := s.takeError(); err != nil {
		return err
	}
	if p.Obstacle != plan.NoObstacle {
		return s.obstacleOf(p)
	}
	d, err := newDeletion(s, p)
	if err != nil {
		return err
	}
	return d.carryOut()
}

// obstacleOf says why a plan keeps the segment, and when to try again.
func (s *survey) obstacleOf(p plan.Plan) error {
	switch p.Obstacle {
	case plan.NotDue:
		return errNotDue
	case plan.Uncovered:
		return errUncovered
	case plan.Standby:
		return &obstacle{temporary: true, uncovered: !s.isPurgedLogCovered()}
	case plan.ConnectedStandby:
		return errConnectedStandby
	case plan.TooManyUnread:
		return s.blameUnread(p.Keeps)
	case plan.TooManyResults:
		return s.blameResults()
	case plan.TooManyUnfinished:
		held := fmt.Sprintf("unfinished and delayed messages of %d bytes, which are more than half of the log",
			s.InLog(plan.Unfinished|plan.Delayed|plan.Steps).CopyBytes)
		return &obstacle{held: held, kept: &KeptLog{From: s.first, Why: held}, declined: true}
	case plan.TooManyDelayed:
		n, bytes := s.r.pendingIn(s.segment)
		return &obstacle{declined: true, held: fmt.Sprintf(
			"%d delayed messages of %d bytes; all delayed and unfinished messages have %d bytes, which is too much to move",
			n, bytes, s.InLog(plan.Unfinished|plan.Delayed|plan.Steps).CopyBytes)}
	case plan.NoRoom:
		return errNoRoom
	}
	return &obstacle{} // outcomes expire by themselves, so the next review examines the segment again
}

// isPurgedLogCovered reports whether snapshots cover the segments that the latest Vacate may have made sparse. They
// are taken during the wait for a standby, so that the space is free at once when sends need it. The limits of
// topics do not count, because they would ask for snapshots throughout the wait.
func (s *survey) isPurgedLogCovered() bool {
	at := s.r.purgedAt.Load()
	return at < s.end || s.r.Journal.Covered(at-at%s.r.Journal.SegmentBytes())
}

// scheduleReview sets when a segment that had to stay is reviewed again.
func (r *Retention) scheduleReview(s *survey, stay *obstacle, nowMs int64) {
	c := &s.conditions
	if stay == errNotDue {
		r.examined = s.first
	}
	r.nextReviewMs = nowMs + ReviewEveryMs
	if stay.temporary || c.RefusesSends || c.NeedsRoom {
		r.nextReviewMs = nowMs + reviewSoonMs
	}
	r.nextReviewAt.Store(r.log.Appended() + uint64(r.growthUntilReview(c, stay)))
}

// growthUntilReview returns by how many bytes the log may grow before a segment that had to stay is reviewed again. A
// timer alone would let fast senders exceed a size limit many times over.
//
// The review of an expired segment searches all queues. It is therefore repeated less often the further the log is from
// its size limits, as it is when a group has a large backlog.
func (r *Retention) growthUntilReview(c *plan.Conditions, stay *obstacle) int64 {
	least := c.SegmentBytes / 2
	if c.NeedsRoom && stay.uncovered { // the next snapshot must not wait until the headroom is used up
		return 1
	}
	if c.Expiry == plan.None || c.NeedsRoom || stay == errActive || stay == errInterrupted {
		return least
	}
	distance := int64(math.MaxInt64)
	for _, limit := range [...]int64{r.Policy.Bytes, r.Policy.HardBytes} {
		if limit > 0 {
			distance = min(distance, max(c.LogBytes-limit, limit-c.LogBytes))
		}
	}
	return max(least, distance/4)
}

// explain publishes what keeps the segment. That includes all backlogs that have to go if a disk refuses sends, or if
// it needs room and they hinder making it.
func (r *Retention) explain(s *survey, stay *obstacle, isHindered bool) error {
	kept := stay.kept
	if c := &s.conditions; c.RefusesSends || c.NeedsRoom && isHindered {
		if culprits := plan.Culprits(c, s, r.Policy.DeletesEarly()); len(culprits) > 0 {
			_, kept = r.describe(s.first, culprits)
		}
	}
	if stay.held != "" && stay.held != r.held {
		r.warnHeld(s.first, stay.held)
	}
	r.held = stay.held
	r.kept.Store(kept)
	err := s.takeError()
	if _, isObstacle := errors.AsType[*obstacle](err); isObstacle {
		return nil
	}
	return err
}

// NeedsRoom reports whether the last Review has tried to delete a segment early.
func (r *Retention) NeedsRoom() bool { return r.needsRoom }

// AwaitsStandby reports whether the last Review would have deleted a segment early, had a standby not lacked it. Any
// goroutine may call it.
func (r *Retention) AwaitsStandby() bool { return r.standbyIsLate.Load() }

// AwaitsReader is like AwaitsStandby, but for a backup that is running, or a follower that is behind.
func (r *Retention) AwaitsReader() bool { return r.readerIsLate.Load() }
