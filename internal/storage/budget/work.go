package budget

import "github.com/leasemq/leasemq/internal/storage/journal"

// This file gives the last room to the deliveries that free space.

// LargePopJobs is the size from which a pop may use all the room that grants have.
const LargePopJobs = 64

// Pop describes a pop that is about to be granted.
type Pop struct {
	Jobs     int64
	JobBytes int64 // the space that its jobs take in the log
	LogBytes int64 // about what the pop and its ack append
	MaxBytes int64 // the most that a grant appends
	Backlog  int64 // the deliveries that all groups still need
}

// LackForPop returns how many bytes are missing for a pop that would use the room of larger ones, or 0.
//
// A pop and its ack write about the same amount of log for one job as for many. Single pops of small jobs therefore write
// more than their jobs free. So the smaller a pop is, the more of the last segment it must leave.
func (d *Disk) LackForPop(p Pop) int64 {
	left := d.Left - d.kept(journal.ForState) - p.MaxBytes
	if !d.Full || p.Jobs == 0 || p.Jobs >= LargePopJobs || p.Backlog/p.Jobs*p.LogBytes <= left {
		return 0
	}
	// Such pops write perSegment bytes to finish the jobs of one segment. A third of that lets pops of several times
	// their size finish a segment, which can then be deleted.
	perSegment := d.Segment * p.LogBytes / max(p.JobBytes, 1)
	return max(min(perSegment/3, d.Segment*3/4)-left, 0)
}

// attemptBytes is about what an attempt adds to the log and the snapshots.
const attemptBytes = 640

// HoldsNewParents reports whether the remaining room is kept for so many suspended parents and their children. Jobs
// that only sleep or wait must not be counted, because they may take days. A few jobs may always begin, because nothing
// else would free space.
func (d *Disk) HoldsNewParents(suspended int64) bool {
	const roomPerParent = 512 << 10
	return suspended > d.Segment/roomPerParent && d.Spare(journal.ForResults) < 0 &&
		d.workRoom(d.Segment) < d.Segment/4+2*suspended*attemptBytes
}

// Line spaces out the return of the jobs that are postponed while new parents have to wait. If they all returned after a
// few seconds, they would use up the room, and delay the parents that can finish. The zero value is an empty line.
type Line struct{ lastMs int64 }

// Join returns the delay of a job that asks for delayMs, which is at most maxMs.
func (l *Line) Join(nowMs, delayMs, maxMs int64) int64 {
	const everyMs = 20
	l.lastMs = max(l.lastMs, nowMs) + everyMs
	return min(delayMs+l.lastMs-nowMs, maxMs)
}

const (
	// A subscription may waste 1/wasteShare of the remaining room, and at least minWasted attempts.
	wasteShare, minWasted = 8, 64
	// attemptsPerSuccess is how many attempts one success pays for.
	attemptsPerSuccess = 8
	// The pause between two jobs of a trickle grows by trickleStepMs with each job.
	minTrickleMs, trickleStepMs, maxTrickleMs = 1000, 20, 10_000
)

// Waste limits the deliveries of a subscription whose attempts keep failing, because they use room and free none. It
// applies while sends are refused. The zero value has counted nothing.
type Waste struct {
	counting bool
	last     Attempts // with the jobs that were delivered since in Leased
	wasted   int64    // attempts that no success has paid for
	excused  int64    // first attempts that ended in a retry, and did not count as wasted
	trickled int64    // jobs of the current trickle
	nextMs   int64    // when the trickle has another job
}

// Attempts holds the counters of a subscription.
type Attempts struct {
	Leased    int64 // attempts that are running
	Succeeded int64 // attempts that have advanced their job, since any fixed moment
	// FirstRetried counts the first attempts that have ended in a retry, since any fixed moment.
	FirstRetried int64
}

// Allowed returns how many jobs the subscription may get now. Call Delivered for those that it gets.
func (w *Waste) Allowed(d *Disk, now Attempts, nowMs int64) int64 {
	roomAttempts := d.workRoom(d.Floor) / attemptBytes
	limit := max(roomAttempts/wasteShare, minWasted)
	if w.counting {
		ended, succeeded := max(w.last.Leased-now.Leased, 0), max(now.Succeeded-w.last.Succeeded, 0)
		// Healthy jobs may be queued behind the failing ones, and each job has only one first attempt. Those attempts may
		// therefore use as much room as they leave to others.
		excused := max(min(now.FirstRetried-w.last.FirstRetried, ended, roomAttempts-w.excused), 0)
		w.excused += excused
		w.wasted = max(min(w.wasted+ended-excused, limit)-succeeded*attemptsPerSuccess, 0)
		if succeeded > 0 {
			w.trickled, w.nextMs = 0, 0
		}
	}
	w.counting, w.last = true, now
	switch left := limit - w.wasted - now.Leased; {
	case w.wasted < limit/2:
		w.trickled = 0
		return Unlimited
	case left > 0:
		return left
	}
	if w.trickled = max(w.trickled, 1); nowMs < w.nextMs {
		return 0
	}
	return 1
}

// Delivered counts the jobs of a pop.
func (w *Waste) Delivered(jobs, nowMs int64) {
	w.last.Leased += jobs
	if w.IsTrickle() {
		w.nextMs = nowMs + min(minTrickleMs+(w.trickled-1)*trickleStepMs, maxTrickleMs)
		w.trickled++
	}
}

// IsTrickle reports whether the subscription gets only one job at a time, until an attempt succeeds.
func (w *Waste) IsTrickle() bool { return w.trickled > 0 }
