package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"
)

// A group's rules can limit the number of renewals and the total time of a lease. A job that needs longer would be
// cancelled and restarted forever. Its handler is therefore cancelled shortly before the lease ends, while its failure
// can still be counted. A prefetched message is released once it has waited half of its maximum lease time, because the
// rest may be too short for the job, and the next lease will have the full time.

// cancelMargin is how long before the end of a final lease its handler is cancelled. For short leases, the margin is a
// tenth of the total lease time instead.
const cancelMargin = time.Second / 2

// limitError is the cause of a handler's cancellation when its lease cannot be extended. rule describes the limit.
type limitError struct{ rule string }

func (e *limitError) Error() string {
	return "leasemq: the job takes longer than its lease can last: " + e.rule
}

// Is matches ErrLeaseLost, and also ErrRenewLimit, which marks the cancellation as a failure.
func (e *limitError) Is(target error) bool { return target == ErrLeaseLost || target == ErrRenewLimit }

// withReason returns the failure reason for a handler that was cancelled with e and then returned err.
func (e *limitError) withReason(err error) string {
	if errors.Is(err, context.Canceled) || errors.Is(err, e) {
		return e.Error()
	}
	return e.Error() + "; " + err.Error()
}

// leaseTerms are the current terms of a lease, as the broker last reported them.
type leaseTerms struct {
	deadline     time.Time
	length       time.Duration // the remaining time from which deadline was computed
	renewalsLeft int
	budget       time.Duration
}

func (d *Delivery) terms() leaseTerms {
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	return leaseTerms{d.deadline.Add(d.session.downtime()), d.lease, d.renewalsLeft, d.budget}
}

// jobGrant holds the terms with which a job's lease was first granted.
type jobGrant struct {
	since    time.Time // the estimated time of the grant, minus Session.downtime at that time
	length   time.Duration
	renewals int
	budget   time.Duration
}

func (t *leaseTerms) grant(downtime time.Duration) jobGrant {
	return jobGrant{t.deadline.Add(-t.length - downtime), t.length, t.renewalsLeft, t.budget}
}

// total returns the longest time that the lease can last with all renewals, or UnlimitedBudget.
func (g *jobGrant) total() time.Duration {
	if g.budget >= UnlimitedBudget-g.length {
		return UnlimitedBudget
	}
	return g.length + g.budget
}

// final reports whether no further renewal of j is planned or in flight. The caller holds r.mu.
func (j *job) final() bool { return j.renewAt.IsZero() && !j.renewing }

// grantedAt returns the time of the grant, moved forward by the broker's known downtime since. The caller holds r.mu.
func (j *job) grantedAt() time.Time { return j.granted.since.Add(j.lease.session.downtime()) }

// maxLeaseTime returns the longest time that the lease of j can last, counted from its grant. The caller holds r.mu.
func (j *job) maxLeaseTime(deadline time.Time) time.Duration {
	if j.final() {
		return deadline.Sub(j.grantedAt())
	}
	return j.granted.total()
}

// limitAt returns when to give up j because its lease cannot last long enough, or deadline if that comes first. The
// caller holds r.mu.
func (j *job) limitAt(deadline time.Time) time.Time {
	switch {
	case j.state == jobBuffered:
		if half := j.grantedAt().Add(j.maxLeaseTime(deadline) / 2); half.Before(deadline) {
			return half
		}
	case j.state == jobRunning && j.final() && !j.work.cancelled:
		return deadline.Add(-min(j.maxLeaseTime(deadline)/10, cancelMargin))
	}
	return deadline
}

// limitReached gives up j at the time of limitAt. It cancels a running handler. It releases a prefetched message, and
// lowers the prefetch. The caller holds r.mu.
func (r *consumerRun) limitReached(j *job, due *dueList) {
	if j.state == jobRunning {
		due.cancellations = r.cancel(due.cancellations, j.work, r.limitOf(j))
		return
	}
	if r.opts.Prefetch > 0 {
		r.reports.add(slog.LevelInfo,
			"released a prefetched message after half of its maximum lease time; lower Prefetch to avoid this",
			j.d, r.ruleOf(j), "")
	}
	r.prefetch = max(r.prefetch-r.releaseBuffered(j), 0)
}

// limitOf returns the cancellation cause for a job whose lease cannot be extended. The caller holds r.mu.
func (r *consumerRun) limitOf(j *job) error { return &limitError{r.ruleOf(j)} }

// ruleOf describes the rule that limits the lease of j. The caller holds r.mu.
func (r *consumerRun) ruleOf(j *job) string {
	switch t := j.lease.terms(); {
	case r.opts.NoRenewals:
		return fmt.Sprintf("leases of %v are not renewed (ConsumerOptions.NoRenewals)", t.length.Round(time.Millisecond))
	case t.renewalsLeft == 0 && j.granted.renewals > 0:
		return fmt.Sprintf("the group allows %d renewals (max renewals)", j.granted.renewals)
	}
	total := j.granted.total()
	if r.opts.Invisible == 0 || j.granted.budget > 0 { // the length in the pop's answer is slightly too short
		total = r.leaseLength(j) + j.granted.budget
	}
	return fmt.Sprintf("the group allows %v in all (max total)", total.Round(10*time.Millisecond))
}

// raisePrefetch undoes the reductions of limitReached. It raises the prefetch by one for each message of w that waited
// less than a quarter of its maximum lease time. The caller holds r.mu.
func (r *consumerRun) raisePrefetch(w *work) {
	for i := 0; i < len(w.jobs) && r.prefetch < r.opts.Prefetch; i++ {
		j := w.jobs[i]
		deadline, _ := j.lease.leaseTimes()
		if waited := w.began.Sub(j.grantedAt()); waited < j.maxLeaseTime(deadline)/4 {
			r.prefetch++
		}
	}
}
