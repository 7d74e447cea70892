package leader

import "testing"

func TestInterruptionsWaitLongerAndFinallyCountAsLosses(t *testing.T) {
	const second, minute, nowMs = 1000, 60_000, 24 * 60 * 60_000
	for name, c := range map[string]struct {
		before        int
		ranMs, idleMs int64
		hasProgressed bool
		deadlineMs    int64
		count         int
		waitMs        int64
		isLoss        bool
	}{
		"the first":                    {count: 1},
		"the second":                   {before: 1, count: 2},
		"the third":                    {before: 2, count: 3, waitMs: 30 * second},
		"the fourth":                   {before: 3, count: 4, waitMs: 60 * second},
		"the last uncounted one":       {before: 11, count: 12, waitMs: 90 * second},
		"the first counted one":        {before: 12, count: 13, waitMs: 90 * second, isLoss: true},
		"after progress":               {before: 12, hasProgressed: true, count: 13, waitMs: 90 * second},
		"of an almost long attempt":    {before: 12, ranMs: 3*minute - 1, count: 13, waitMs: 90 * second, isLoss: true},
		"of a long attempt":            {before: 12, ranMs: 3 * minute, count: 1},
		"after a long wait for a slot": {before: 12, idleMs: 59 * minute, count: 13, waitMs: 90 * second, isLoss: true},
		"before a near deadline":       {before: 2, deadlineMs: nowMs + 20*second, count: 3, waitMs: 10 * second},
		"before a far deadline":        {before: 2, deadlineMs: nowMs + 2*minute, count: 3, waitMs: 30 * second},
		"after the deadline":           {before: 2, ranMs: 2 * second, deadlineMs: nowMs - second, count: 3},
		"of a retried late job":        {before: 2, ranMs: second, deadlineMs: nowMs - minute, count: 3, waitMs: 30 * second},
		"after a calm hour":            {before: 12, idleMs: 60 * minute, count: 1},
	} {
		past := interruptions{count: c.before, readyMs: nowMs - c.ranMs - c.idleMs, deadlineMs: c.deadlineMs}
		if c.hasProgressed {
			past.checkpoint = 7
		}
		next, isLoss := past.add(c.ranMs, nowMs)
		if next.count != c.count || next.readyMs-nowMs != c.waitMs || isLoss != c.isLoss || next.hasProgressed() {
			t.Errorf("%s: got %+v with a wait of %d ms, and the loss %v", name, next, next.readyMs-nowMs, isLoss)
		}
	}
}
