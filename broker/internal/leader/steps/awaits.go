package steps

import (
	"math/rand/v2"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file serves the retries of steps, and jobs that await several steps.

// triesFormat is the first format version with both.
const triesFormat = 16

// BackOff decides when a step that has failed is tried again.
type BackOff struct {
	Rules *protocol.GroupRules
	Rand  *rand.Rand
}

func (b BackOff) delayMs(failures uint8, askedMs uint64) int64 {
	if askedMs > 0 {
		return int64(min(askedMs, uint64(b.Rules.MaxInvisibleMs)))
	}
	return lease.FailureBackOffMs(b.Rules, int(failures), b.Rand)
}

// decideAwait decides ScheduleRetry, AwaitOnly and AwaitAlso for the step s, which is zero if the job lacks it.
func (c *change) decideAwait(x *entry, s *steptable.Step) (result protocol.StepResult, err error) {
	if c.Journal.Format() < triesFormat {
		return result, request.Refusal(protocol.Unsupported, 0, "the cluster has not been upgraded to format 16 yet")
	}
	result.State = s.State
	rec := c.record(codec.StepAwaitAlso, x)
	rec.Kind = uint8(s.Kind)
	switch {
	case x.Op == protocol.ScheduleRetry && !s.IsNote(): // the job is full, or the step is saved
		return protocol.StepResult{State: protocol.StepFailed}, nil
	case x.Op == protocol.ScheduleRetry:
		rec.Op, rec.Ms, rec.DeadlineMs = codec.StepRetry, int64(x.Data[0]), c.nowMs+c.backOff.delayMs(x.Data[0], x.Ms)
		result.Added = true
	case !s.IsNote() && s.Kind != protocol.StepSleep && s.Kind != protocol.StepWait && s.Kind != protocol.StepGather:
		return result, invalid("the job has no sleep, wait, gather or retry named %q", x.Name)
	case s.MisroutedTopic != 0:
		return result, misrouted(c.State.Topics.Name(c.State.Topics.SlotOf(s.MisroutedTopic)))
	case x.Op == protocol.AwaitOnly:
		rec.Op = codec.StepAwaitOnly
	}
	if err = c.admit(x); err == nil {
		c.Tx.Append(rec)
	}
	return result, err
}

// CompleteChange adds what the steps of a job mean for a suspension or a failure of its lease r.
func (ss *Steps) CompleteChange(r *lease.Receipt, x *lease.Change) {
	if x.Cause != protocol.CauseSuspended && x.Cause != protocol.CauseFailed {
		return
	}
	job := jobOf(r)
	awaits := ss.table.Awaits(job)
	switch awaitsRetry := awaits.RetryToken == r.Token; {
	case x.Cause == protocol.CauseSuspended:
		x.InvisibleMs, x.AwaitsRetry = ss.table.SuspensionMs(job, ss.DelayNowMs()), awaitsRetry
	case !awaitsRetry:
		x.Excused = awaits.Excused
	case x.MaxFailures > 0 && ss.table.MostFailures(job) >= x.MaxFailures: // the worker may not know the group's limit
		x.MaxFailures = 1
	default:
		x.MaxFailures, x.InvisibleMs = 0, max(ss.table.SuspensionMs(job, ss.DelayNowMs()), 1) // 0 would select a back-off
	}
}

// hurry makes retrying jobs ready, without making the retries of their steps due.
func (ss *Steps) hurry(jobs []codec.JobPlace) {
	need := journal.Need{Bytes: recordBytes, Disk: journal.ForState, Extra: true}
	for sub, messages := range ss.bySubscription(jobs) {
		for _, m := range messages {
			job := codec.JobPlace{Sub: sub.ID, Queue: m.Queue, Offset: m.Offset}
			rec := codec.Step{Op: codec.StepResume, Kind: uint8(protocol.StepRun), Job: job, ID: ss.table.IDOf(job), Token: m.Token}
			ss.TryWrite(need, func(tx *journal.Tx) { tx.Append(&rec) })
		}
	}
}

var errAwaitsSeveral = request.Refusal(protocol.Unsupported, 0,
	"the job waits for several steps at once, which needs a worker of version 0.13 or later")
