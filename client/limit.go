package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"
)

// The rules of a group limit how long a lease can last, by the number of its renewals or in all. A job that needs
// longer would be cancelled and begin again for ever. So its context ends a little before its lease does, for its
// failure still to be counted. And a message that has waited for a worker for half of the time that its lease can last
// is given back: the rest may be too short for the job, and the next lease is a whole one.

// lastWord is how long before the end of a lease that cannot be extended its handler is cancelled, but no more than a
// tenth of what the lease lasts in all.
const lastWord = time.Second / 2

// limitError is why a lease cannot be extended, as the cause of a handler's context.
type limitError struct{ rule string }

func (e *limitError) Error() string {
	return "leasemq: the job takes longer than its lease can last: " + e.rule
}

// Is makes it a lost lease for handlers, and one that counts as a failure.
func (e *limitError) Is(target error) bool { return target == ErrLeaseLost || target == ErrRenewLimit }

// withReason is what a handler that was cancelled by e failed with.
func (e *limitError) withReason(err error) string {
	if errors.Is(err, context.Canceled) || errors.Is(err, e) {
		return e.Error()
	}
	return e.Error() + "; " + err.Error()
}

// leaseTerms are what the broker has said of a lease.
type leaseTerms struct {
	deadline     time.Time
	length       time.Duration // that deadline was set from
	renewalsLeft int
	budget       time.Duration
}

func (d *Delivery) terms() leaseTerms {
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	return leaseTerms{d.deadline.Add(d.session.standstill()), d.lease, d.renewalsLeft, d.budget}
}

// jobGrant is what the lease of a job was granted with.
type jobGrant struct {
	since    time.Time // as far as it is known, but for what Session.standstill adds
	length   time.Duration
	renewals int
	budget   time.Duration
}

func (t *leaseTerms) grant(standstill time.Duration) jobGrant {
	return jobGrant{t.deadline.Add(-t.length - standstill), t.length, t.renewalsLeft, t.budget}
}

// total is how long the lease can last with all renewals; UnlimitedBudget: any time.
func (g *jobGrant) total() time.Duration {
	if g.budget >= UnlimitedBudget-g.length {
		return UnlimitedBudget
	}
	return g.length + g.budget
}

// final tells whether the lease of j will not be extended any more. The caller holds r.mu.
func (j *job) final() bool { return j.renewAt.IsZero() && !j.renewing }

// grantedAt is the moment from which the time of the lease is counted: it moves on while the broker is known to be
// down. The caller holds r.mu.
func (j *job) grantedAt() time.Time { return j.granted.since.Add(j.held.session.standstill()) }

// lasts is how long the lease of j can last at most, from its grant on. The caller holds r.mu.
func (j *job) lasts(deadline time.Time) time.Duration {
	if j.final() {
		return deadline.Sub(j.grantedAt())
	}
	return j.granted.total()
}

// limitAt is the moment at which j is to be given up because its lease cannot last long enough; deadline when there is
// none before. The caller holds r.mu.
func (j *job) limitAt(deadline time.Time) time.Time {
	switch {
	case j.state == jobBuffered:
		if half := j.grantedAt().Add(j.lasts(deadline) / 2); half.Before(deadline) {
			return half
		}
	case j.state == jobRunning && j.final() && !j.work.cancelled:
		return deadline.Add(-min(j.lasts(deadline)/10, lastWord))
	}
	return deadline
}

// limitReached gives up j, of which limitAt has come. The caller holds r.mu.
func (r *consumerRun) limitReached(j *job, due *dueList) {
	if j.state == jobRunning {
		due.over = r.cancel(due.over, j.work, r.limitOf(j))
		return
	}
	if r.opts.Prefetch > 0 {
		r.reports.add(slog.LevelInfo,
			"released a prefetched message after half of its maximum lease time; lower Prefetch to avoid this",
			j.d, r.ruleOf(j), "")
	}
	r.prefetch = max(r.prefetch-r.returnOne(j), 0)
}

// limitOf is why the lease of j cannot last longer. The caller holds r.mu.
func (r *consumerRun) limitOf(j *job) error { return &limitError{r.ruleOf(j)} }

// ruleOf names the rule that limits the lease of j. The caller holds r.mu.
func (r *consumerRun) ruleOf(j *job) string {
	switch t := j.held.terms(); {
	case r.opts.NoRenewals:
		return fmt.Sprintf("leases of %v are not renewed (ConsumerOptions.NoRenewals)", t.length.Round(time.Millisecond))
	case t.renewalsLeft == 0 && j.granted.renewals > 0:
		return fmt.Sprintf("the group allows %d renewals (max renewals)", j.granted.renewals)
	}
	total := j.granted.total()
	if r.opts.Invisible == 0 || j.granted.budget > 0 { // what the answer told was less by the time that it took
		total = r.leaseLength(j) + j.granted.budget
	}
	return fmt.Sprintf("the group allows %v in all (max total)", total.Round(10*time.Millisecond))
}

// raisePrefetch takes back what limitReached did to the prefetch, by one for each message that w got soon enough. The
// caller holds r.mu.
func (r *consumerRun) raisePrefetch(w *work) {
	for i := 0; i < len(w.jobs) && r.prefetch < r.opts.Prefetch; i++ {
		j := w.jobs[i]
		deadline, _ := j.held.leaseTimes()
		if waited := w.began.Sub(j.grantedAt()); waited < j.lasts(deadline)/4 {
			r.prefetch++
		}
	}
}
