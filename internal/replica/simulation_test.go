package replica

import (
	"context"
	"flag"
	"fmt"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/internal/testsize"
)

var (
	seedFlag = flag.Uint64("seed", 0, "seed of the first run of the simulation; 0 picks one")
	runsFlag = flag.Int("runs", 0, "number of runs of the simulation")
)

// TestSimulation runs a load through random faults. The seed decides the faults, the load and the election timers, but
// not the order in which goroutines run, so a failure may need several runs of its seed to come again.
func TestSimulation(t *testing.T) {
	first, runs := *seedFlag, *runsFlag
	if first == 0 {
		first = testsize.Seed() >> 16
	}
	if runs == 0 {
		runs = testsize.Choose(4, 50, 2000)
	}
	var done, cut, terms int64
	for seed := first; seed < first+uint64(runs) && !t.Failed(); seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			cryptotest.SetGlobalRandom(t, seed)
			synctest.Test(t, func(t *testing.T) {
				c := simulate(t, seed)
				done, cut, terms = done+1, cut+min(c.cuts.Load(), 1), terms+c.terms.Load()
			})
		})
	}
	t.Logf("%d runs from seed %d had %d leaders, and %d of them cut a log", done, first, terms, cut)
	if runs >= 50 && !t.Failed() && cut < int64(runs)/2 {
		t.Errorf("only %d of %d runs cut a log", cut, runs)
	}
}

func simulate(t *testing.T, seed uint64) *cluster {
	nodes := 3
	if seed%4 == 0 {
		nodes = 5
	}
	c := newCluster(t, seed, nodes, func(c *cluster) {
		c.options.Retention.Age = 3 * time.Second
		for _, x := range c.nodes {
			if x.skew = c.rnd.upTo(time.Hour); seed%3 == 0 {
				x.skew /= 1000 // with clocks that far apart, only the latest one sends ticks
			}
		}
	})
	l := c.startLoad()
	var finishes []func()
	for i, start := range []func() (finish func()){
		c.startUniqueLoad,
		func() func() { return c.startRankedLoad().finish },
		func() func() { return c.startOutcomes().finish },
		func() func() { ticks := c.startTickLoad(c.rnd.intN(3) == 0); return func() { ticks.finish() } },
	} {
		if testsize.Long() || seed/4%4 == uint64(i) { // all of them together double the time of a run
			finishes = append(finishes, start())
		}
	}
	for round := 0; round < 8 && !t.Failed(); round++ {
		time.Sleep(c.rnd.upTo(1500 * time.Millisecond))
		if seed%2 == 1 && c.rnd.intN(3) == 0 && c.isWhole() {
			c.replaceMember()
		}
		for range 1 + c.rnd.intN(3) {
			c.randomFault()
			time.Sleep(c.rnd.upTo(time.Duration(1+c.rnd.intN(3)) * 700 * time.Millisecond))
		}
		if c.rnd.intN(6) == 0 { // longer than a session's timeout
			time.Sleep(7 * time.Second)
		}
		c.heal()
	}
	for _, finish := range finishes {
		finish()
	}
	l.finish()
	return c
}

func (c *cluster) randomFault() {
	anyNode := func() *node { return c.nodes[c.rnd.intN(len(c.nodes))] }
	x := c.leader()
	if x == nil || c.rnd.intN(3) == 0 {
		x = anyNode()
	}
	if x.disk.Frozen() {
		c.losePower(x)
	}
	switch c.rnd.intN(16) {
	case 0:
		x.kill()
	case 1:
		c.losePower(x)
	case 2:
		c.losePower(c.nodes...)
		c.heal()
	case 3:
		x.shutDown()
	case 4, 5:
		c.net.isolate(x)
	case 6:
		c.net.stall(x)
	case 7:
		c.net.cutOneWay(x, anyNode())
		c.net.cutOneWay(anyNode(), x)
	case 8:
		c.net.disturb(c.rnd.intN(30))
	case 9:
		x.handOver()
	case 10:
		c.note("the disk of %s is slow", x.name)
		x.flush.Store(int64(400 * time.Millisecond))
	case 11: // the power fails in the middle of whatever the node does next, such as a vote or a cut
		x.start()
		c.net.isolate(x)
		time.Sleep(c.rnd.upTo(600 * time.Millisecond))
		x.disk.FreezeAt(1 + c.rnd.intN(30))
		c.net.heal()
	case 12, 13:
		x.freeze()
	default:
		c.losePower(x)
		x.start()
	}
}

// replaceMember gives a node an empty disk, with or without removing it first. The faults that follow fall into its
// removal, its copy and its promotion.
func (c *cluster) replaceMember() {
	x := c.nodes[c.rnd.intN(len(c.nodes))]
	x.wipe()
	if leader := c.leader(); leader != nil && c.rnd.intN(3) > 0 {
		ctx, cancel := context.WithTimeout(c.t.Context(), c.rnd.upTo(20*time.Millisecond))
		defer cancel()
		_ = leader.replica.Remove(ctx, x.name)
	}
	x.start()
	time.Sleep(c.rnd.upTo(time.Second))
}
