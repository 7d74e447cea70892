package leader

import (
	"github.com/hashicorp/golang-lru/v2/simplelru"
	"github.com/leasemq/leasemq/broker/internal/leader/encoder"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/text/errorprint"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A worker that shuts down says so in its heartbeats. It may never unregister, because its process can exit or be
// killed first. The session then ends as if it had unregistered. This file applies the rule of interruptions.go to the
// jobs that a worker leaves unfinished.

// maxInterruptedJobs is how many jobs have their interruptions counted. The oldest are evicted first, so finished jobs
// need no cleanup.
const maxInterruptedJobs = 1 << 16

// The errors of attempts that a shutdown has ended, and the reason of the wait that can follow.
const (
	shutDownText      = "its worker has shut down, so this loss is not counted"
	brokerStoppedText = "its worker has not returned since the broker stopped, so this loss is not counted"
	interruptedText   = "its workers keep shutting down while they run this job"
)

var interruptedPrint = errorprint.Of(interruptedText)

type interruptedJob struct {
	sub uint32
	place
}

func jobOf(m codec.Attempted) interruptedJob { return interruptedJob{m.Sub, place{m.Queue, m.Offset}} }

func newInterruptions() *simplelru.LRU[interruptedJob, interruptions] {
	jobs, err := simplelru.NewLRU[interruptedJob, interruptions](maxInterruptedJobs, nil)
	if err != nil {
		panic(err) // only for a size below 1
	}
	return jobs
}

func (ss *sessions) granted(m codec.Attempted) lease.Granted {
	slot, _ := ss.State.Leases.Subs.SlotOf(m.Sub)
	g, _ := ss.State.Leases.Granted(slot, m.Queue, m.Offset)
	return g
}

// noteDeadline remembers how long a job that has been interrupted has left until its start deadline. It takes the lock.
func (ss *sessions) noteDeadline(job interruptedJob, leftMs int64) {
	ss.Lock()
	defer ss.Unlock()
	if past, ok := ss.interrupted.Peek(job); ok {
		past.deadlineMs = ss.Lease.Now() + leftMs
		ss.interrupted.Add(job, past)
	}
}

// noteInterruption counts an interruption of a leased job, and clears the job's losses if it has made progress. It
// reports whether the interruption counts as a loss even if the worker has shut down.
func (ss *sessions) noteInterruption(session uint64, m codec.Attempted) (isLoss bool) {
	g, nowMs := ss.granted(m), ss.Lease.Now()
	slot, _ := ss.State.Leases.Subs.SlotOf(m.Sub)
	sums := ss.State.Leases.CheckpointSumsAt(slot, m.Queue, m.Offset)
	past, _ := ss.interrupted.Get(jobOf(m))
	past.attempt, past.checkpoint = g.Attempts, sums.Latest
	past.numSteps = int(ss.State.Steps.Usage(codec.JobPlace{Sub: m.Sub, Queue: m.Queue, Offset: m.Offset}).Steps)
	next, isLoss := past.add(nowMs-g.SinceMs, nowMs, ss.rnd)
	ss.interrupted.Add(jobOf(m), next)
	if sums.Latest != sums.AtLoss && g.Losses > 0 { // a job that saves the same data in each attempt makes no progress
		ss.TryWrite(spareRecord, func(tx *journal.Tx) { // a request may be using the record of beginChange
			tx.Append(&codec.Change{Sub: m.Sub, Session: session, Entries: []codec.ChangeEntry{
				{Queue: m.Queue, Kind: codec.ChangeProgressed, Offset: m.Offset, Token: m.Token},
			}})
		})
	}
	return isLoss
}

// forgetInterruptions is called when a job becomes dead, so that it starts afresh if it is retried.
func (ss *sessions) forgetInterruptions(m codec.Attempted) { ss.interrupted.Remove(jobOf(m)) }

// spareRecord is the need of a record about one job that is left out if the log has no room for it.
var spareRecord = journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForState, Extra: true}

// readyMs returns the lease clock at which a job can start again: atMs, or the end of its wait if that is later.
func (ss *sessions) readyMs(m codec.Attempted, atMs int64) int64 {
	if past, ok := ss.interrupted.Peek(jobOf(m)); ok && past.attempt == ss.granted(m).Attempts { // an operator can end a wait
		return max(atMs, past.readyMs)
	}
	return atMs
}

// explainWait tells the session of w why the job of a row has waited, if its previous attempt was interrupted.
func (ss *sessions) explainWait(w *Pop, row *encoder.Row, token uint64) {
	past, _ := ss.interrupted.Peek(interruptedJob{w.subID, place{row.Queue, row.Offset}})
	if past.count > immediateInterruptions && past.attempt+1 == row.Attempts {
		ss.notify(w.session, protocol.OpJobWaited, &protocol.JobWaited{
			Session: w.session, Token: token, Queue: row.Queue, Offset: row.Offset, Interruptions: uint32(past.count),
		})
	}
}

// interruptRelease amends x, the release of a started job by its holder, if that holder is shutting down.
func (ss *sessions) interruptRelease(s *heartbeat.Session, sub uint32, x *codec.ChangeEntry) {
	if live := ss.State.Sessions.LiveAt(s.Slot); live == nil || !live.IsLeaving() || x.Lost {
		return
	}
	m, nowMs := codec.Attempted{Sub: sub, Queue: x.Queue, Offset: x.Offset, Token: x.Token}, ss.Lease.Now()
	if ss.noteInterruption(s.ID, m) {
		ss.makeLoss(s, m, x)
	} else if readyMs := ss.readyMs(m, nowMs); readyMs > nowMs {
		x.AtMs = readyMs
		ss.leases.notePostponement(sub, x, interruptedText, interruptedPrint)
	}
}

// makeLoss turns x into a change that ends the attempt m as a session loss.
func (ss *sessions) makeLoss(s *heartbeat.Session, m codec.Attempted, x *codec.ChangeEntry) {
	x.Kind, x.AtMs = codec.ChangeLost, ss.readyMs(m, ss.Lease.Now())
	if ss.leases.loseAttempt(s, m, ss.granted(m).Losses) {
		x.AtMs = codec.DeadAtMs
	}
}

// causeOfEnd returns EndLeft if the session was shutting down, and otherwise the given cause.
func causeOfEnd(live *heartbeat.Live, otherwise codec.EndCause) codec.EndCause {
	if live.IsLeaving() {
		return codec.EndLeft
	}
	return otherwise
}

// interruptHeld prepares the leases of a session for its end. The record that ends a session counts a loss for all its
// jobs or for none, so the exceptions are released here.
func (ss *sessions) interruptHeld(s *heartbeat.Session, live *heartbeat.Live, cause codec.EndCause) {
	if cause == codec.EndLeft && !live.IsLeaving() {
		return
	}
	var held []codec.Attempted
	ss.State.Leases.HeldBy(s.Slot, func(sub uint32, q uint16, offset, token uint64, _, _ uint8) {
		held = append(held, codec.Attempted{Sub: sub, Queue: q, Offset: offset, Token: token})
	})
	for _, m := range held {
		if cause != codec.EndLeft {
			ss.interruptCrashed(live, m)
		} else if ss.noteInterruption(s.ID, m) {
			ss.TryWrite(spareRecord, func(*journal.Tx) {
				x := codec.ChangeEntry{Queue: m.Queue, Offset: m.Offset, Token: m.Token}
				ss.makeLoss(s, m, &x)
				ss.leases.flushChange(ss.leases.beginChange(m.Sub, s.ID, x))
			})
		} else if past, _ := ss.interrupted.Peek(jobOf(m)); past.count >= firstBackOff { // lists must say why it waits so long
			ss.releaseUncounted(live, m, codec.ChangeTaken, interruptedText)
		}
	}
}

// interruptCrashed handles a job whose worker is gone without having announced a shutdown. It reports whether it has
// released the job. Otherwise the caller counts a loss.
func (ss *sessions) interruptCrashed(live *heartbeat.Live, m codec.Attempted) (isReleased bool) {
	// A job that crashes its machine can crash a single broker each time, so only a clean stop excuses it. A cluster's
	// log has no record of a stop, but its lead moves away from such a machine.
	hasStoppedWithBroker := (ss.Log.Recovery().CleanStop || ss.Options.Cluster) && !live.HasReturned() // or it is cut off
	if hasStoppedWithBroker {
		return ss.releaseUncounted(live, m, codec.ChangeExcused, brokerStoppedText)
	}
	if ss.granted(m).Checkpoint != 0 { // progress clears its losses, so only the wait can slow such a job down
		ss.noteInterruption(live.ID, m)
	}
	return false
}

// interruptExpired handles an expired lease if its holder is absent. Without a will, a lease often expires before its
// session does. It reports whether it has released the lease. Otherwise the caller counts a loss or an expiry.
func (ss *sessions) interruptExpired(x codec.ReleaseEntry, nowMs int64) (isReleased bool) {
	holder, _, ok := ss.State.Leases.Holder(x.Sub, x.Queue, x.Offset)
	if !ok {
		return false
	}
	live, m := ss.State.Sessions.LiveAt(holder), codec.Attempted{Sub: x.Sub, Queue: x.Queue, Offset: x.Offset, Token: x.Token}
	switch {
	case live == nil || !live.Absent(nowMs):
		return false
	case !live.IsLeaving():
		return ss.interruptCrashed(live, m)
	}
	return !ss.noteInterruption(live.ID, m) && ss.releaseUncounted(live, m, codec.ChangeTaken, shutDownText)
}
