package leader

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestInterruptionsWaitLongerAndFinallyCountAsLosses(t *testing.T) {
	const second, minute, nowMs = 1000, 60_000, 24 * 60 * 60_000
	rnd := testsize.Rand(t)
	for name, c := range map[string]struct {
		before                       int
		ranMs, idleMs                int64
		hasNewCheckpoint, hasNewStep bool
		deadlineMs                   int64
		count                        int
		waitMs                       int64
		isRandom, isLoss             bool // a random wait is at least half of waitMs
	}{
		"the first":                    {count: 1},
		"the second":                   {before: 1, count: 2},
		"the third":                    {before: 2, count: 3, waitMs: 30 * second},
		"the fourth":                   {before: 3, count: 4, waitMs: 60 * second},
		"the fifth":                    {before: 4, count: 5, waitMs: 128 * second, isRandom: true},
		"the sixth":                    {before: 5, count: 6, waitMs: 256 * second, isRandom: true},
		"the last uncounted one":       {before: 16, count: 17, waitMs: 120 * minute, isRandom: true},
		"the first counted one":        {before: 17, count: 18, waitMs: 120 * minute, isRandom: true, isLoss: true},
		"after a new checkpoint":       {before: 17, hasNewCheckpoint: true, count: 5, waitMs: 90 * second},
		"after a new step":             {before: 17, hasNewStep: true, count: 5, waitMs: 90 * second},
		"of an almost long attempt":    {before: 3, ranMs: 3*minute - 1, count: 4, waitMs: 60 * second},
		"of a long attempt":            {before: 17, ranMs: 3 * minute, count: 1},
		"after a long wait for a slot": {before: 3, idleMs: 59 * minute, count: 4, waitMs: 60 * second},
		"before a near deadline":       {before: 12, deadlineMs: nowMs + 20*second, count: 13, waitMs: 10 * second},
		"before a far deadline":        {before: 2, deadlineMs: nowMs + 2*minute, count: 3, waitMs: 30 * second},
		"after the deadline":           {before: 2, ranMs: 2 * second, deadlineMs: nowMs - second, count: 3},
		"of a retried late job":        {before: 2, ranMs: second, deadlineMs: nowMs - minute, count: 3, waitMs: 30 * second},
		"after a calm hour":            {before: 17, idleMs: 60 * minute, count: 1},
	} {
		past := interruptions{count: c.before, readyMs: nowMs - c.ranMs - c.idleMs, deadlineMs: c.deadlineMs}
		if c.hasNewCheckpoint {
			past.checkpoint = 7
		}
		if c.hasNewStep {
			past.numSteps = 1
		}
		next, isLoss := past.add(c.ranMs, nowMs, rnd)
		waitMs := next.readyMs - nowMs
		isRightWait := waitMs == c.waitMs || c.isRandom && c.waitMs/2 <= waitMs && waitMs < c.waitMs
		if next.count != c.count || !isRightWait || isLoss != c.isLoss || next.hasNewCheckpoint() || next.numSteps != next.earlierNumSteps {
			t.Errorf("%s: got %+v with a wait of %d ms, and the loss %v", name, next, waitMs, isLoss)
		}
	}
}

func TestInterruptionsEndAJobAfterTwelveHoursAndWithinADay(t *testing.T) {
	const ranMs, lossesOfADeadJob = 10_000, 5
	rnd := testsize.Rand(t)
	for range 10_000 {
		var past interruptions
		var nowMs int64
		for losses := 0; losses < lossesOfADeadJob; {
			var isLoss bool
			nowMs = past.readyMs + ranMs
			if past, isLoss = past.add(ranMs, nowMs, rnd); isLoss {
				losses++
			}
		}
		if took := time.Duration(nowMs) * time.Millisecond; took < 12*time.Hour || took > 24*time.Hour {
			t.Fatalf("a job is dead after %v", took)
		}
	}
}
