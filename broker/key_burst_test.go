package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func TestABurstStartsAtOnceAndItsRateHoldsThroughRestarts(t *testing.T) {
	const quota, burst, jobs, step = 20, 5, 2*20 + 1, 100 * time.Millisecond
	for name, rules := range map[string]protocol.GroupRules{
		"key":   {MaxKeyRate: quota, KeyRatePerMs: minuteMs, KeyBurst: burst, SessionTimeoutMs: 300_000},
		"group": {MaxRate: quota, RatePerMs: minuteMs, Burst: burst, SessionTimeoutMs: 300_000},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			c, s := r.keyed(rules)
			c.sendKeys(slices.Repeat([]string{"a"}, jobs)...)
			var starts []time.Duration
			for began := r.clock.mono; len(starts) < jobs; r.advance(step) {
				if r.clock.mono-began > 2*time.Minute+3*time.Second {
					t.Fatalf("only %d of %d jobs have started in two minutes", len(starts), jobs)
				}
				_, receipts := c.take(s, jobs)
				if len(receipts) == 0 {
					continue
				}
				if len(starts) == 0 && len(receipts) != burst {
					t.Fatalf("the first pop has got %d jobs, want %d", len(receipts), burst)
				}
				c.ack(s, receipts...)
				starts = append(starts, slices.Repeat([]time.Duration{r.clock.mono}, len(receipts))...)
				if len(starts) == 2*quota {
					r.take()
				}
				if len(starts)%quota == 0 {
					r.restart()
					c = r.dial()
				}
			}
			for i := quota; i < jobs; i++ {
				if starts[i]-starts[i-quota] < time.Minute {
					t.Fatalf("%d jobs have started between %v and %v", quota+1, starts[i-quota], starts[i])
				}
			}
		})
	}
}

func TestAnUnseenReleaseReturnsItsPartOfABurst(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{
		MaxKeyRate: 3, KeyRatePerMs: minuteMs, KeyBurst: 3, MaxRate: 3, RatePerMs: minuteMs, Burst: 3,
	})
	c.sendKeys("a", "a", "a", "a", "a")
	_, receipts := c.take(s, 10)
	if len(receipts) != 3 {
		t.Fatalf("%d jobs have started, want 3", len(receipts))
	}
	for _, receipt := range receipts[1:] {
		c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseUnseen})
	}
	if got, _ := c.take(s, 10); len(got) != 2 {
		t.Fatalf("%q have started after two unseen releases, want two jobs", got)
	}
}
