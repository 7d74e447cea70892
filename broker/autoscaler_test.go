package broker

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// autoscaler follows Kubernetes' horizontal pod autoscaler with its default settings. Like KEDA, it starts the first
// worker when there is any demand, and stops the last one after five minutes without.
type autoscaler struct {
	workers, maxWorkers int
	recommended         []int // by the last five minutes of samples
}

const (
	handlersPerWorker = 2
	sampleEvery       = 15 * time.Second
)

func (a *autoscaler) sample(demand int) {
	want := (demand + handlersPerWorker - 1) / handlersPerWorker
	if ratio := float64(demand) / float64(a.workers*handlersPerWorker); math.Abs(ratio-1) <= 0.1 {
		want = a.workers
	}
	a.recommended = append(a.recommended, want)
	a.recommended = a.recommended[max(len(a.recommended)-int(5*time.Minute/sampleEvery), 0):]
	switch {
	case a.workers == 0:
		a.workers = min(want, 1)
	case want > a.workers:
		a.workers = min(want, max(2*a.workers, a.workers+4), a.maxWorkers)
	default:
		a.workers = min(a.workers, slices.Max(a.recommended))
	}
}

// scaledGroup runs the jobs of a group on the workers of an autoscaler, in steps of simulated time.
type scaledGroup struct {
	*demandRig
	autoscaler
	step, jobTime time.Duration
	keys          int

	now, sampledAt time.Duration
	running        []timedJob // by their end
	sent, started  int
}

type timedJob struct {
	receipt []byte
	end     time.Duration
}

// run lets d pass, and keeps the number of waiting jobs at backlog. It returns the most workers of that time.
func (g *scaledGroup) run(d time.Duration, backlog int) (mostWorkers int) {
	for end := g.now + d; g.now < end; g.now += g.step {
		var done [][]byte
		for ; len(g.running) > 0 && g.running[0].end <= g.now; g.running = g.running[1:] {
			done = append(done, g.running[0].receipt)
		}
		if len(done) > 0 {
			g.c.ack(g.session, done...)
		}
		if idle := g.workers*handlersPerWorker - len(g.running); idle > 0 && g.started < g.sent {
			for _, row := range g.c.pop(popRequest(g.session, "jobs", min(idle, protocol.MaxPopMessages))).Rows {
				g.running, g.started = append(g.running, timedJob{slices.Clone(row.Receipt), g.now + g.jobTime}), g.started+1
			}
		}
		if g.now-g.sampledAt >= sampleEvery {
			g.sampledAt += sampleEvery
			g.sample(g.demand())
			g.c.beat(g.session, 0)
			missing := max(backlog-(g.sent-g.started), 0)
			g.sendOf(missing, func(i int) string { return fmt.Sprint((g.sent + i) % g.keys) })
			g.sent += missing
		}
		mostWorkers = max(mostWorkers, g.workers)
		g.advance(g.step)
	}
	return mostWorkers
}

func TestAutoscalerReachesWhatTheRulesAllowAndReturnsToZero(t *testing.T) {
	const short, long = time.Second, 2 * time.Minute
	type rules = protocol.GroupRules
	for name, x := range map[string]struct {
		rules    rules
		keys     int
		jobTime  time.Duration
		handlers int // how many the rules keep busy, or 0 for any number
	}{
		"no rule, short":       {rules{}, 1, short, 0},
		"no rule, long":        {rules{}, 1, long, 0},
		"fair, short":          {rules{Fair: true, MaxPerKey: 4}, 3, short, 12},
		"fair, long":           {rules{Fair: true, MaxPerKey: 4}, 3, long, 12},
		"ordered, short":       {rules{Ordered: true}, 10, short, 10},
		"ordered, long":        {rules{Ordered: true}, 10, long, 10},
		"max in flight, short": {rules{MaxInFlight: 4}, 1, short, 4},
		"max in flight, long":  {rules{MaxInFlight: 4}, 1, long, 4},
		"max per key, short":   {rules{MaxPerKey: 20}, 1, short, 20},
		"max per key, long":    {rules{MaxPerKey: 50}, 1, long, 50},
		"rate, short":          {rules{MaxRate: 5, RatePerMs: 1000}, 1, short, 5},
		"rate, long":           {rules{MaxRate: 1, RatePerMs: 1000}, 1, long, 120},
		"key rate, short":      {rules{MaxKeyRate: 5}, 1, short, 5},
		"key rate, long":       {rules{MaxKeyRate: 1}, 2, long, 240},
		"rates of many keys":   {rules{MaxKeyRate: 1}, 20, short, 20},
		"limit below the rate": {rules{MaxKeyRate: 1, MaxPerKey: 10}, 1, long, 10},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			// The steps match the spacing of starts, so that no start is missed between two steps.
			g := &scaledGroup{demandRig: newDemandRig(t, x.rules), step: 1010 * time.Millisecond, jobTime: x.jobTime, keys: x.keys}
			if x.rules.MaxRate == 5 || x.rules.MaxKeyRate == 5 {
				g.step /= 5
			}
			if g.maxWorkers = 500; x.handlers == 0 {
				g.maxWorkers, x.handlers = 10, 10*handlersPerWorker
			}
			const backlog = 1000
			measured := 3 * max(x.jobTime, 20*time.Second)
			g.run(7*time.Minute+3*x.jobTime, backlog)
			before := g.started
			mostWorkers := g.run(measured, backlog)
			if got, allowed := g.started-before, x.handlers*int(measured/x.jobTime); got < allowed*8/10 {
				t.Errorf("%d workers started %d jobs, and the rules allow %d", mostWorkers, got, allowed)
			}
			if needed := (x.handlers + handlersPerWorker - 1) / handlersPerWorker; mostWorkers > needed*3/2 {
				t.Errorf("there are %d workers, and %d suffice", mostWorkers, needed)
			}

			for g.jobTime = short; g.started < g.sent || len(g.running) > 0; g.run(sampleEvery, 0) {
				if g.workers == 0 {
					t.Fatalf("no worker is left for %d jobs", g.sent-g.started)
				}
			}
			g.step = sampleEvery
			if g.run(6*time.Minute, 0); g.workers != 0 {
				t.Errorf("%d workers remain without jobs", g.workers)
			}
		})
	}
}
