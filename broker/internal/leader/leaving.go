package leader

import (
	"github.com/hashicorp/golang-lru/v2/simplelru"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/lease"
)

// A worker that shuts down says so in its heartbeats. It may never unregister, because its process can exit or be
// killed first. The session then ends as if it had unregistered, and its jobs count no loss.
//
// A job can cause such shutdowns too, for example by making its worker fail a health check, and must then become dead.
// A deploy stops only workers that were running when it began, however many. Such a job also stops their replacements,
// and theirs. So the broker counts the generations of workers that a job has outlived.

const (
	// maxUncountedGenerations is how many deploys in a row can interrupt a job before a shutdown counts as a loss.
	maxUncountedGenerations = 5
	// maxGenerationsWithCheckpoint is the same for a job that has a checkpoint, and may therefore run for days.
	maxGenerationsWithCheckpoint = 50
	// maxInterruptedJobs is how many jobs have their generations counted. The oldest are evicted first, so finished
	// jobs need no cleanup.
	maxInterruptedJobs = 1 << 16
)

type interruptedJob struct {
	sub uint32
	place
}

// interruptions describes the shutdowns that have ended a job's latest attempts. It is not in the log.
type interruptions struct {
	generations int
	latestMs    int64 // the lease clock at which the latest generation began to leave
}

func newInterruptions() *simplelru.LRU[interruptedJob, interruptions] {
	jobs, err := simplelru.NewLRU[interruptedJob, interruptions](maxInterruptedJobs, nil)
	if err != nil {
		panic(err) // only for a size below 1
	}
	return jobs
}

// noteInterruption records that a leaving session has left a job unfinished, and reports whether that counts as a loss.
func (ss *sessions) noteInterruption(live *heartbeat.Live, sub uint32, q uint16, offset uint64) (counts bool) {
	slot, _ := ss.State.Leases.SlotOf(sub)
	g, _ := ss.State.Leases.Granted(slot, q, offset)
	job := interruptedJob{sub, place{q, offset}}
	past, ok := ss.interrupted.Get(job)
	isInARow := g.After == lease.CauseLost || g.After == lease.CauseUnseen // the latter follows releaseUncounted
	switch {
	case !ok || !isInARow:
		past = interruptions{1, live.LastSeen()}
	case live.SinceMs >= past.latestMs:
		past.generations, past.latestMs = past.generations+1, live.LastSeen()
	}
	ss.interrupted.Add(job, past)
	ss.waiting.NoteShutdown(slot, ss.Lease.Now())
	if g.Checkpoint != 0 {
		return past.generations > maxGenerationsWithCheckpoint
	}
	return past.generations > maxUncountedGenerations
}

// causeOfEnd returns EndLeft if the session has ended by a shutdown that counts no loss, and otherwise the given cause.
func (ss *sessions) causeOfEnd(live *heartbeat.Live, otherwise codec.EndCause) codec.EndCause {
	if !live.IsLeaving() {
		return otherwise
	}
	cause := codec.EndLeft
	ss.State.Leases.HeldBy(live.Slot, func(sub uint32, q uint16, offset, _ uint64, _, _ uint8) {
		if ss.noteInterruption(live, sub, q, offset) {
			cause = otherwise
		}
	})
	return cause
}

// releaseIfLeft releases an expired lease without counting a loss, if its holder was leaving and is now absent. Without
// a will, a lease often expires before its session does. It reports whether it has released the lease.
func (ss *sessions) releaseIfLeft(x codec.ReleaseEntry, nowMs int64) bool {
	holder, _, ok := ss.State.Leases.Holder(x.Sub, x.Queue, x.Offset)
	if !ok {
		return false
	}
	live := ss.State.Sessions.LiveAt(holder)
	if live == nil || !live.IsLeaving() || !live.Absent(nowMs) || ss.noteInterruption(live, x.Sub, x.Queue, x.Offset) {
		return false
	}
	return ss.releaseUncounted(live, codec.Attempted{Sub: x.Sub, Queue: x.Queue, Offset: x.Offset, Token: x.Token}, shutDownText)
}

const shutDownText = "its worker has shut down, so this loss is not counted"
