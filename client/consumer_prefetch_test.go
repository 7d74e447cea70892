package client

import (
	"testing"
	"time"
)

func TestPrefetchLimit(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		change func(*prefetchFacts)
		want   int
	}{
		"50 ms of work":               {func(*prefetchFacts) {}, 100},
		"an unknown speed":            {func(f *prefetchFacts) { f.perMessage = 0 }, 0},
		"slow jobs":                   {func(f *prefetchFacts) { f.perMessage = 51 * ms }, 0},
		"very quick jobs":             {func(f *prefetchFacts) { f.perMessage, f.maxInFlight = 1, 1e6 }, maxPrefetch},
		"one stuck worker":            {func(f *prefetchFacts) { f.workers = 1 }, 50},
		"large bodies":                {func(f *prefetchFacts) { f.messageBytes = 1 << 20 }, 4},
		"a backlog over a slow link":  {func(f *prefetchFacts) { f.perMessage, f.isStreaming = 1, true }, 3000},
		"a slow link and slower jobs": {func(f *prefetchFacts) { f.isStreaming = true }, 100},
		"few leases":                  {func(f *prefetchFacts) { f.maxInFlight = 40 }, 4},
		"slow commits":                {func(f *prefetchFacts) { f.horizon = 400 * ms }, 800},
		"slow commits and no backlog": {func(f *prefetchFacts) { f.horizon, f.isDrained = 400*ms, true }, 100},
		"keys and no backlog":         {func(f *prefetchFacts) { f.isKeyed, f.isDrained = true, true }, 0},
		"whole batches":               {func(f *prefetchFacts) { f.batch = 20 }, 80},
		"less than a batch":           {func(f *prefetchFacts) { f.batch = 64 }, 100},
		"turned off":                  {func(f *prefetchFacts) { f.option = -1 }, 0},
		"a fixed number":              {func(f *prefetchFacts) { f.option, f.fixed, f.perMessage = 500, 500, time.Hour }, 500},
		"a lowered fixed number":      {func(f *prefetchFacts) { f.option, f.fixed = 500, 7 }, 7},
		"revoked leases":              {func(f *prefetchFacts) { f.option, f.fixed, f.isRevoked = 500, 500, true }, 0},
		"keys":                        {func(f *prefetchFacts) { f.isKeyed = true }, 8},
		"keys and jobs of 5 ms":       {func(f *prefetchFacts) { f.isKeyed, f.perMessage = true, 5*ms }, 0},
		"keys and slow commits":       {func(f *prefetchFacts) { f.isKeyed, f.horizon, f.roundTrip = true, 400*ms, 400*ms }, 100},
		"keys and a high fixed limit": {func(f *prefetchFacts) { f.isKeyed, f.option, f.fixed = true, 500, 500 }, 8},
		"keys and a low fixed limit":  {func(f *prefetchFacts) { f.isKeyed, f.option, f.fixed = true, 3, 3 }, 3},
		"a rate":                      {func(f *prefetchFacts) { f.isKeyed, f.isRated = true, true }, 0},
	} {
		f := prefetchFacts{batch: 1, workers: 2, perMessage: ms, horizon: prefetchTime, roundTrip: ms, maxInFlight: 10_000}
		c.change(&f)
		if got := f.limit(); got != c.want {
			t.Errorf("%s: the limit is %d, want %d", name, got, c.want)
		}
	}
}

func TestAKeyRuleEndsTheLongHorizonOfSlowCommits(t *testing.T) {
	r := &consumerRun{opts: &ConsumerOptions{Workers: 1}, session: new(Session)}
	r.keeper.r = r
	for range 2 {
		r.notePopTime(popRoom{}, time.Second)
	}
	before := r.pace.maxWait()
	r.session.byKey.Store(true)
	r.notePopTime(popRoom{}, time.Second)
	if after := r.pace.maxWait(); before <= time.Second || after != maxPrefetchWait {
		t.Errorf("a message may wait for %v before the rule, and for %v after it", before, after)
	}
}
