package retention

import (
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/mmaplog"
)

// This file gathers the plan.Conditions. None of them is remembered, so early deletion goes on after a restart and on
// another leader.

// surveyOldest begins the survey of the oldest segment. short means that a disk refuses sends, and vacated that
// messages were removed since the last review.
func (r *Retention) surveyOldest(run background.Run, short, vacated bool) *survey {
	first, segmentBytes := r.log.First(), int64(r.Journal.SegmentBytes())
	s := newSurvey(pass{r, run}, segment{first, r.log.SegmentEnd(first)})
	c := &s.conditions
	*c = plan.Conditions{
		SegmentBytes:   segmentBytes,
		LogBytes:       int64(r.log.Stats().Segments) * segmentBytes,
		DeletableBytes: int64(r.log.SegmentEnd(r.log.Appended()) - s.end),
		HardLimitBytes: r.Policy.HardBytes,
		Covered:        r.Journal.Covered(s.end),
		RefusesSends:   short,
		Examine:        vacated || short || first != r.examined,
		Purged:         first < r.purgedAt.Load(),
		MaxCopies:      int64(r.MostKept),
	}
	r.Hold(func(tx *journal.Tx) {
		c.Thinned = s.end <= r.vacatedAt.Load() || len(tx.State.Topics.Limited()) > 0
		c.Copies = int64(tx.State.Topics.Copies())
	})
	c.Expiry = r.expiryOf(s.segment, c.LogBytes)
	r.consultBudget(s)
	return s
}

// expiryOf returns why the policy wants a segment deleted.
func (r *Retention) expiryOf(s segment, logBytes int64) plan.Reason {
	switch p := &r.Policy; {
	case p.HardBytes > 0 && logBytes > p.HardBytes:
		return plan.HardLimit
	case p.Bytes > 0 && logBytes > p.Bytes:
		return plan.SizeLimit
	case p.Age < 0 || !r.isOlderThan(s, p.age()):
		return plan.None
	case p.Age == 0:
		return plan.DefaultAge
	}
	return plan.StatedAge
}

// isOlderThan reports whether all messages in a segment are older than age.
func (r *Retention) isOlderThan(s segment, age time.Duration) bool {
	// The first record of a later segment is at least as new as every record of this one. If it is unreadable, try the
	// segment after that.
	for at := s.end; at < r.log.Synced(); at = r.log.SegmentEnd(at) {
		if h, err := r.log.ReadHeader(at + mmaplog.FirstPosition); err == nil {
			mono := r.Clock.Mono()
			return r.Journal.WallMs(mono)-h.WallMs > age.Milliseconds() && r.Journal.Delay.Calm(mono)
		}
	}
	return false
}

// consultBudget adds the state of the disk to the survey's conditions. Its rules are in internal/storage/budget.
func (r *Retention) consultBudget(s *survey) {
	c := &s.conditions
	if r.Budget == nil {
		c.NeedsRoom = c.RefusesSends && r.Policy.DeletesEarly()
		return
	}
	var disk budget.Disk
	var indexBytes int64
	log := budget.Log{First: s.first, VacatedAt: r.vacatedAt.Load(), Short: c.RefusesSends, MaxCopies: c.MaxCopies}
	r.Hold(func(tx *journal.Tx) {
		disk, log.Uncopied, log.Written = r.Budget.Disk(), uncopiedMessages(tx), r.log.Appended()-r.appendedBytes
		indexBytes = int64(tx.State.Topics.Messages()) * budget.IndexEntryBytes
	})
	c.LackBytes, log.NeedsRoom = r.headroom.Lack(&disk, r.Budget.PeersSpare(), r.Clock.Mono())
	// A deletion also frees the index of its messages, which for blocks can be several times as large as their log.
	c.LackBytes -= int64(float64(c.LackBytes) * float64(indexBytes) / float64(indexBytes+disk.LogUsed+1))
	log.NeedsRoom = log.NeedsRoom && r.Policy.DeletesEarly()
	log.OldestBytes = s.spaceForCopies
	log.HistoryBytes = func() int64 { return r.historyBytes(segment{s.first, r.log.Appended()}, codec.MaxAttempts) }
	c.Terms, c.LogIsFull = r.passes.Begin(disk, log, r.Clock.Mono()), disk.Full
	c.NeedsRoom = log.NeedsRoom && plan.CanFreeEnough(c, s)
}

// spaceForCopies returns the space that an early deletion of the segment would need, or the size of a segment if that
// is unknown.
func (s *survey) spaceForCopies() int64 {
	if s.end > s.r.log.Appended() {
		return 0 // the active segment cannot be deleted
	}
	copies := s.InSegment(plan.Jobs | plan.Results | plan.DeadCopies)
	if s.err != nil {
		return s.conditions.SegmentBytes
	}
	return copies.CopyBytes + copies.NewCopies*budget.CopyStateBytes
}

// keepFloor makes clients leave bytes of room for copies.
func (r *Retention) keepFloor(bytes int64) {
	if r.Budget != nil {
		r.Budget.KeepFloor(bytes)
	}
}

// uncopiedMessages estimates how many new copies a round through the whole log would make.
func uncopiedMessages(tx *journal.Tx) int64 {
	return max(int64(tx.State.Topics.Messages())-int64(tx.State.Topics.Copies()), 0)
}
