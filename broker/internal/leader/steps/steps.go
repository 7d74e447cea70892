// Package steps serves the requests about the steps of jobs: STEP (change.go), LIST_STEPS (list.go), SIGNAL (signal.go),
// RESUME_JOB (resume.go), REPORT_RUNNING and LIST_RUNNING (running.go). It also appends the records that resume
// suspended jobs, save their time-outs, and retry and cancel their children (progress.go). Package steptable holds the
// state and finds that work.
//
// A method needs the journal lock unless its comment says otherwise.
package steps

import (
	"fmt"
	"iter"

	"github.com/leasemq/leasemq/broker/internal/leader/send"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/timingwheel"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Leader is what steps need from the other subjects of the leader.
type Leader struct {
	Sender  *send.Sender
	Outputs LiveOutputs
	// Cancel cancels distinct messages of the subscription in a slot, and notifies their holders.
	Cancel func(sub uint32, messages []codec.HeldMessage, topic string)
	// EndMissed makes a job that has missed its start deadline a dead letter.
	EndMissed func(job codec.JobPlace, ended []codec.Attempt) bool
	// Retry retries distinct dead letters.
	Retry func(sub *lease.Sub, messages []codec.HeldMessage)
}

// Steps is the leader's subject of steps.
type Steps struct {
	*node.Node
	// Workers read the values of steps.
	Workers request.Workers
	leader  Leader
	table   *steptable.Table

	changed []steptable.Entry // to be checked before the lock is released
	work    steptable.Work
	sweep   sweep
	timers  *timingwheel.Wheel // of steptable.Timer.Job, on the lease clock
	unread  unreadSignals
	reports *reports
	exempt  codec.JobPlace // the root of the tree of jobs that may exceed the limit on steps
}

// New returns the steps of a node.
func New(nd *node.Node, leader Leader) *Steps { return &Steps{Node: nd, leader: leader} }

// TakeOver begins to watch the state for changes that let jobs continue.
func (ss *Steps) TakeOver() {
	ss.table = ss.State.Steps
	ss.reports = newReports()
	ss.table.OnChange = func(e steptable.Entry) { ss.changed = append(ss.changed, e) }
	ss.table.OnUnread, ss.timers = ss.noteUnread, timingwheel.New(ss.NowMs())
	ss.watchEndings()
}

// watchEndings has the lease table report the ends of jobs, but only while there are steps, so that other brokers do not
// pay for a call per ack.
func (ss *Steps) watchEndings() {
	switch leases := ss.State.Leases; {
	case ss.table.IsEmpty():
		leases.OnEnded = nil
	case leases.OnEnded == nil:
		leases.OnEnded = func(slot uint32, queue uint16, offset uint64) {
			sub := leases.At(slot)
			ss.table.NoteEnded(codec.JobPlace{Sub: sub.ID, Queue: queue, Offset: offset}, sub.Topic)
		}
	}
}

// CommonFlags returns the flags of the deliveries of a subscription. If forAll is false, some of them may differ, and the
// caller must use Flags.
func (ss *Steps) CommonFlags(sub uint32) (flags protocol.StepFlags, forAll bool) {
	return protocol.JobMayHaveSteps, ss.table.IsEmpty() || !ss.table.HasJobsIn(sub) && !ss.holdsNewJobs()
}

// Flags returns the flags of the delivery of a job of a topic.
func (ss *Steps) Flags(job codec.JobPlace, topic uint32) protocol.StepFlags {
	if u := ss.table.Usage(job); u.NeedsRecovery {
		return protocol.JobHasSteps | protocol.JobMayHaveSteps | protocol.JobNeedsStepRecovery
	} else if u.Steps > 0 {
		return protocol.JobHasSteps | protocol.JobMayHaveSteps
	}
	if ss.holdsNewJobs() {
		if _, isChild := ss.table.ParentOf(codec.ChildPlace{Topic: topic, Queue: job.Queue, Offset: job.Offset}); !isChild {
			return 0
		}
	}
	return protocol.JobMayHaveSteps
}

// holdsNewJobs reports whether only the jobs that have steps already, and their children, may add steps.
func (ss *Steps) holdsNewJobs() bool { return ss.StepsAreCrowded() || ss.DiskHoldsNewParents() }

// FlagsForClient adapts the flags of a delivery to the features of its client. A worker that would misread the job's steps
// is told to postpone it.
func FlagsForClient(flags protocol.StepFlags, features uint64) protocol.StepFlags {
	switch {
	case hasRecovery(features):
		return flags | protocol.JobHasStepRecovery
	case flags&protocol.JobNeedsStepRecovery != 0:
		return protocol.JobHasSteps
	}
	return flags
}

func hasRecovery(features uint64) bool { return features&protocol.FeatureStepRecovery != 0 }

// maxAncestors bounds the work of ancestry.
const maxAncestors = 64

// ancestry yields a job, the job that awaits it, and so on, each with the slot of its subscription.
func (ss *Steps) ancestry(first codec.JobPlace) iter.Seq2[uint32, codec.JobPlace] {
	return func(yield func(uint32, codec.JobPlace) bool) {
		leases, job := ss.State.Leases, first
		for range maxAncestors {
			slot, ok := leases.Subs.SlotOf(job.Sub)
			if !ok || !yield(slot, job) {
				return
			}
			if job, ok = ss.table.ParentOf(codec.ChildPlace{Topic: leases.At(slot).Topic, Queue: job.Queue, Offset: job.Offset}); !ok {
				return
			}
		}
	}
}

// claimExemption reports whether a job belongs to the one tree of jobs that may exceed the limit on steps. Without that
// tree, all started jobs could wait for room that only they can free. A tree is exempt until its root is no longer open.
func (ss *Steps) claimExemption(job codec.JobPlace) bool {
	root := job
	for _, root = range ss.ancestry(job) {
		if root == ss.exempt {
			return true
		}
	}
	if ss.table.IsOpen(ss.exempt) {
		return false
	}
	ss.exempt = root
	return true
}

// checkRoom returns the refusal of a job's new child or signal if the broker has reached its limit on steps.
func (ss *Steps) checkRoom(job codec.JobPlace) error {
	if n := ss.table.Len(); n < ss.Limits.Steps || n < 2*ss.Limits.Steps && ss.claimExemption(job) {
		return nil
	}
	why := node.AtLimit("steps of all jobs; new children and signals are refused", "steps", ss.Limits.Steps)
	ss.WarnLimit("steps", why)
	return why
}

// checkRoomBeforeStart returns the refusal of a signal for a job that has no steps yet. Such signals must never make the
// broker crowded by themselves, because their jobs could then not start, and nothing would free the room.
func (ss *Steps) checkRoomBeforeStart() error {
	if ss.table.Len() < ss.Limits.Steps/2 {
		return nil
	}
	why := node.AtLimit("half of all steps are in use; signals for jobs that have no steps yet are refused", "steps", ss.Limits.Steps)
	ss.WarnLimit("steps", why)
	return why
}

// IsAwaited reports whether the job of a receipt is a child whose parent waits for its outcome.
func (ss *Steps) IsAwaited(r *lease.Receipt) bool {
	_, ok := ss.table.ParentOf(codec.ChildPlace{Topic: r.Topic, Queue: r.Queue, Offset: r.Offset})
	return ok
}

func jobOf(r *lease.Receipt) codec.JobPlace {
	return codec.JobPlace{Sub: r.Sub, Queue: r.Queue, Offset: r.Offset}
}

// recordBytes is an upper bound of the size of a STEP record without its name, key and value.
const recordBytes = codec.HeaderBytes + codec.StepFieldBytes + codec.Align

// checkValue returns the refusal of a value that does not fit into a segment of this log.
func (ss *Steps) checkValue(name string, value []byte) error {
	if most := ss.Limits.MaxBodyBytes; len(value) > most {
		return request.Refusal(protocol.TooLarge, uint64(most),
			fmt.Sprintf("the value of %q has %d bytes, but this broker's limit is %d", name, len(value), most))
	}
	return nil
}
