package steps

import (
	"math"
	"slices"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file serves REPORT_RUNNING and LIST_RUNNING. Neither appends a record.

const (
	maxReportsBytes = 16 << 20
	// reportBytes and tryBytes are the memory of a report and of one of its tries, without the texts.
	reportBytes, tryBytes = 320, 96
	// checksPerReport is how many older reports a new one checks for the end of their leases. With more than one, the
	// reports of ended leases are removed faster than they are added.
	checksPerReport = 4
)

// report is what the holder of a job has last said about its tries.
type report struct {
	held  lease.Receipt
	atMs  int64 // on the delay clock
	tries []protocol.ReportedTry
	bytes int
}

// reports holds the latest report of each job. An ack does not pay for removing one, so some belong to ended leases. A
// report of a current lease is never evicted, because the oldest ones are those of the steps that hang.
type reports struct {
	byJob *simplelru.LRU[codec.JobPlace, *report] // in the order of their last checks
	bytes int
}

func newReports() *reports {
	rs := new(reports)
	rs.byJob, _ = simplelru.NewLRU(math.MaxInt, func(_ codec.JobPlace, r *report) { rs.bytes -= r.bytes })
	return rs
}

// put replaces the report of a job, and reports whether there was room. isHeld tells whether a lease is current.
func (rs *reports) put(r *report, isHeld func(*lease.Receipt) bool) bool {
	rs.byJob.Remove(jobOf(&r.held))
	for range min(checksPerReport, rs.byJob.Len()) {
		if job, oldest, _ := rs.byJob.GetOldest(); isHeld(&oldest.held) {
			rs.byJob.Get(job)
		} else {
			rs.byJob.Remove(job)
		}
	}
	if len(r.tries) == 0 {
		return true
	}
	r.bytes = reportBytes
	for _, x := range r.tries {
		r.bytes += tryBytes + len(x.Name) + len(x.ErrorType) + len(x.Error)
	}
	if rs.bytes+r.bytes > maxReportsBytes {
		return false
	}
	rs.byJob.Add(jobOf(&r.held), r)
	rs.bytes += r.bytes
	return true
}

func (ss *Steps) isCurrentLease(r *lease.Receipt) bool { return ss.State.Leases.CheckHeld(r).Apply }

// ReportRunning decides a REPORT_RUNNING. The caller has checked that held is the receipt of the job's current lease.
func (ss *Steps) ReportRunning(o *request.Request, r *protocol.ReportRunningRequest, held *lease.Receipt) {
	ss.EntriesHandled += len(r.Tries)
	if !ss.reports.put(&report{held: *held, atMs: ss.DelayNowMs(), tries: r.Tries}, ss.isCurrentLease) {
		o.Refuse(protocol.LimitExceeded, maxReportsBytes, "the broker has no room for more reports of running steps")
	}
}

// failureTimeFormat is the first format version with codec.Step.FailedMs.
const failureTimeFormat = 16

// addFailureTime keeps the time of a failure that the holder has reported earlier, and stores only now.
func (c *change) addFailureTime(x *entry, rec *codec.Step) {
	if x.Op == protocol.SaveValue || c.Journal.Format() < failureTimeFormat {
		return
	}
	latest, ok := c.reports.byJob.Peek(c.job)
	if !ok || latest.held.Token != c.held.Token {
		return
	}
	for _, try := range latest.tries {
		if try.Failed && try.Name == x.Name {
			rec.SetFailedMs(latest.atMs - int64(try.BeganAgoMs-try.RanMs))
		}
	}
}

// ListRunning decides a LIST_RUNNING.
func (ss *Steps) ListRunning(o *request.Request, r *protocol.ListRunningRequest) {
	if !o.Require(request.LookAtTopic(r.Topic)) {
		return
	}
	sub, ok := ss.Subscription(o, r.Group, r.Topic)
	if !ok {
		return
	}
	nowMs := ss.DelayNowMs()
	answer := protocol.ListRunningAnswer{NowMs: uint64(ss.Delay.ShownMs(nowMs))}
	latest, ok := ss.reports.byJob.Peek(codec.JobPlace{Sub: sub.ID, Queue: r.Queue, Offset: r.Offset})
	if ok && ss.isCurrentLease(&latest.held) {
		answer.Tries = slices.Clone(latest.tries)
		for i := range answer.Tries {
			answer.Tries[i].BeganAgoMs += uint64(max(nowMs-latest.atMs, 0))
		}
	}
	ss.EntriesHandled += len(answer.Tries)
	o.Reply(&answer)
}
