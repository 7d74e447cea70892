package steps

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// ResumeLogBytes is the log space that a RESUME_JOB reserves.
const ResumeLogBytes = recordBytes + protocol.MaxFieldBytes + node.SmallRecordBytes

// Resume decides a RESUME_JOB.
func (ss *Steps) Resume(o *request.Request, r *protocol.ResumeJobRequest) {
	sub, ok := ss.Subscription(o, r.Group, r.Topic)
	if !ok || !node.HasQueue(o, int(r.Queue), ss.State.Leases.Queues(sub.Slot)) {
		return
	}
	var a protocol.ResumeJobAnswer
	var err error
	job := codec.JobPlace{Sub: sub.ID, Queue: r.Queue, Offset: r.Offset}
	switch dead, isDead := ss.State.Leases.DeadAt(sub.Slot, r.Queue, r.Offset); {
	case r.FromStep != "" && !isDead:
		err = request.Refusal(protocol.NotDead, 0, "only a dead job can be retried from a step")
	case ss.table.IDOf(job) != r.MessageID:
	case r.FromStep != "":
		a.Resumed, err = ss.retryFrom(&sub, job, dead.Token, r.FromStep)
	case !isDead:
		a.Resumed, err = ss.wake(job)
	}
	if !o.Refused(err) {
		o.Reply(&a)
	}
}

// retryFrom rewinds a dead job and retries it. If a crash cuts off the second record, a plain retry completes the request.
func (ss *Steps) retryFrom(sub *lease.Sub, job codec.JobPlace, token uint64, step string) (hasStep bool, err error) {
	if err := ss.CheckRetryOfDead(sub); err != nil {
		return false, err
	}
	need := journal.Need{Bytes: ResumeLogBytes, Disk: journal.ForState, What: "a retry from a step"}
	if err := ss.Tx.Admit(need); err != nil {
		return false, err
	}
	rec := ss.table.RewindTo(job, step, ss.DelayNowMs())
	if rec == nil {
		return false, nil
	}
	ss.Tx.Append(rec)
	ss.leader.Retry(sub, []codec.HeldMessage{{Queue: job.Queue, Offset: job.Offset, Token: token}})
	return true, nil
}

func (ss *Steps) wake(job codec.JobPlace) (woken bool, err error) {
	need := journal.Need{Bytes: recordBytes, Disk: journal.ForState, Extra: true, What: "waking a job"}
	records := ss.table.Wakes(job, ss.DelayNowMs())
	for i := 0; i < len(records) && err == nil; i++ {
		_, err = ss.Tx.Write(need, func(tx *journal.Tx) { tx.Append(&records[i]) })
	}
	return len(records) > 0, err
}
