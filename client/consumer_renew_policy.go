package client

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

const (
	// renewalGrowth is the factor by which each renewal is longer than the previous one. A long lease does no harm,
	// because it ends with its session.
	renewalGrowth = 8
	// minRenewalRetry is the shortest time between two attempts at a renewal.
	minRenewalRetry = 100 * time.Millisecond
)

// renewalPolicy decides whether a lease is renewed, when, and for how long. It sends nothing and sets no alarm. The
// caller holds the lock that guards the job.
type renewalPolicy struct {
	isOff     bool          // ConsumerOptions.NoRenewals
	invisible time.Duration // ConsumerOptions.Invisible
}

// mayRenew reports whether the options and the group's rules allow extending the lease of j.
func (p renewalPolicy) mayRenew(j *job) bool {
	t := j.lease.terms()
	return p.renewable(j, &t)
}

// renewable is like mayRenew, for a caller that already has the lease's terms.
func (p renewalPolicy) renewable(j *job, t *leaseTerms) bool {
	if p.isOff || j.work != nil && j.work.stalled {
		return false
	}
	return t.renewalsLeft > 0 && t.budget > 0
}

// renewalOf returns the renewal of j that is due. If ok is false, it has either planned a later one or marked the lease
// as final.
func (p renewalPolicy) renewalOf(j *job, now, deadline time.Time) (x renewal, ok bool) {
	if j.renewing { // afterRenewal plans the next one
		return x, false
	}
	if !p.mayRenew(j) {
		j.final = true
		return x, false
	}
	left := deadline.Sub(now)
	x = renewal{job: j, lease: j.lease, left: left}
	if x.ask, ok = j.lease.openRenewal(); ok {
		return x, true // repeat the unanswered request unchanged, so that it takes effect only once
	}
	if x.ask = p.nextRenewalLength(j); j.maxRenewal > 0 {
		x.ask = min(x.ask, j.maxRenewal)
	}
	if at := renewalTime(deadline, x.ask); !x.gainsTime() && at.After(now) {
		j.renewAt = at // the lease clock has stopped, or the group's maximum has been lowered
		return x, false
	}
	// Ask for slightly less than the budget allows. If this request takes longer to arrive than the previous one, the
	// full amount would exceed the budget, and the broker would refuse all of it.
	if budget := j.lease.Budget(); budget < UnlimitedBudget-left {
		x.ask = min(x.ask, left+budget-min(budget/10, time.Second))
	}
	x.ask = x.ask.Truncate(time.Millisecond)
	j.final = !x.gainsTime()
	return x, !j.final
}

// gainsTime reports whether x extends the lease by more than a negligible time.
func (x *renewal) gainsTime() bool { return x.ask-x.left > min(x.left/10, minRenewalRetry) }

// renewalTime returns when a lease of the given length has used a third of it.
func renewalTime(deadline time.Time, length time.Duration) time.Time {
	return deadline.Add(-length / 3 * 2)
}

// retryAfter returns how long to wait after a failed renewal, given the remaining time of the lease.
func retryAfter(left time.Duration) time.Duration { return max(left/3, minRenewalRetry) }

// shortening returns a change that shortens the lease of a stalled handler to its initial length, so that the message
// is redelivered soon even if the handler never returns. ok is false if the lease is already that short, or if a
// renewal is in flight; afterRenewal then shortens it.
func (p renewalPolicy) shortening(j *job, current *Session, now time.Time) (x renewal, ok bool) {
	if j.work == nil || !j.work.stalled || j.renewing || j.state != jobRunning || j.lease.session != current {
		return x, false
	}
	deadline, _ := j.lease.leaseTimes()
	length := p.leaseLength(j)
	x = renewal{job: j, lease: j.lease, ask: length, left: deadline.Sub(now)}
	return x, x.left > length
}

// leaseLength returns the length of the lease of j without renewals. It prefers the configured length, because the
// remaining time in the pop's answer is slightly shorter.
func (p renewalPolicy) leaseLength(j *job) time.Duration {
	if p.invisible > 0 {
		return p.invisible
	}
	usual, told := j.lease.session.Invisible(), j.granted.length
	if told > 0 && (told > usual || told < usual-usual/10) { // the message has its own Invisible
		return told
	}
	return usual
}

// nextRenewalLength returns the length to request in the next renewal of j, ignoring the budget: 8 times the lease
// length, then 64 times, and so on, up to the group's maximum.
func (p renewalPolicy) nextRenewalLength(j *job) time.Duration {
	s := j.lease.session
	most := s.MaxInvisible()
	if most <= 0 {
		most = protocol.MaxInvisibleMs * time.Millisecond
	}
	length := p.leaseLength(j)
	for range j.renewed + 1 {
		if length = min(length, most) * renewalGrowth; length >= most {
			return most
		}
	}
	return length
}

// limitOf returns the cancellation cause for a job whose lease cannot be extended.
func (p renewalPolicy) limitOf(j *job) error { return &limitError{p.ruleOf(j)} }

// ruleOf describes the rule that limits the lease of j.
func (p renewalPolicy) ruleOf(j *job) string {
	switch t := j.lease.terms(); {
	case p.isOff:
		return fmt.Sprintf("leases of %v are not renewed (ConsumerOptions.NoRenewals)", t.length.Round(time.Millisecond))
	case t.renewalsLeft == 0 && j.granted.renewals > 0:
		return fmt.Sprintf("the group allows %d renewals (--max-renewals)", j.granted.renewals)
	}
	total := j.granted.total()
	if p.invisible == 0 || j.granted.budget > 0 { // the length in the pop's answer is slightly too short
		total = p.leaseLength(j) + j.granted.budget
	}
	return fmt.Sprintf("the group allows %v in all (--max-total)", total.Round(10*time.Millisecond))
}
