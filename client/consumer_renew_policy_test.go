package client

import (
	"testing"
	"time"
)

func TestLengthOfTheNextRenewal(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		policy renewalPolicy
		change func(*job, *leaseTerms)
		want   time.Duration // 0 if the lease is final
	}{
		"the first renewal":     {want: 240 * s},
		"the second renewal":    {change: func(j *job, _ *leaseTerms) { j.renewed = 1 }, want: 1920 * s},
		"the group's maximum":   {change: func(j *job, _ *leaseTerms) { j.renewed = 2 }, want: time.Hour},
		"a lowered maximum":     {change: func(j *job, _ *leaseTerms) { j.maxRenewal = 60 * s }, want: 60 * s},
		"the consumer's length": {policy: renewalPolicy{invisible: 10 * s}, want: 80 * s},
		"the message's length":  {change: func(j *job, _ *leaseTerms) { j.granted.length = 40 * s }, want: 320 * s},
		"a small budget":        {change: func(_ *job, t *leaseTerms) { t.budget = 10 * s }, want: 29 * s},
		"no renewals left":      {change: func(_ *job, t *leaseTerms) { t.renewalsLeft = 0 }},
		"a stalled handler":     {change: func(j *job, _ *leaseTerms) { j.work = &work{stalled: true} }},
		"renewals are off":      {policy: renewalPolicy{isOff: true}},
	} {
		now := time.Now()
		terms := &storedTerms{deadline: now.Add(20 * s), renewalsLeft: 5, budget: UnlimitedBudget}
		j := &job{lease: &Delivery{session: &Session{invisible: 30 * s, maxInvisible: time.Hour}, stored: terms}}
		if c.change != nil {
			c.change(j, &terms.leaseTerms)
		}
		if x, ok := c.policy.renewalOf(j, now, terms.deadline); x.ask != c.want || ok != (c.want > 0) || j.final == ok {
			t.Errorf("%s: the renewal asks for %v (due: %t, final: %t), want %v", name, x.ask, ok, j.final, c.want)
		}
	}
}
