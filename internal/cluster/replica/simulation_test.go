package replica

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

var (
	seedFlag = flag.Uint64("seed", 0, "seed of the first run of the simulation; overrides LEASEMQ_TEST_SEED")
	runsFlag = flag.Int("runs", 0, "number of runs of the simulation")
)

// TestSimulation runs a load through random faults. The seed decides the faults, the load and the election timers, but
// not the order in which goroutines run, so a failure may need several runs of its seed to come again.
func TestSimulation(t *testing.T) {
	first, runs := *seedFlag, *runsFlag
	if first == 0 {
		first = testsize.Seed()
	}
	if runs == 0 {
		runs = testsize.Choose(4, 4, 2000)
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
		if c.options.Retention.Age = 3 * time.Second; seed/2%2 == 0 {
			c.options.Retention.Bytes = 384 << 10
		}
		for _, x := range c.nodes {
			if x.skew = c.rnd.upTo(time.Hour); seed%3 == 0 {
				x.skew /= 1000 // with clocks that far apart, only the latest one sends ticks
			}
		}
	})
	l := c.startLoad()
	// The first four seeds get one of these loads each. Later seeds pair them differently with the other choices.
	extraLoad := (seed + (seed-1)/4) % 4
	var finishes []func()
	for i, start := range []func() (finish func()){
		c.startUniqueLoad,
		func() func() { return c.startRankedLoad().finish },
		func() func() { return c.startOutcomes().finish },
		func() func() { ticks := c.startTickLoad(c.rnd.intN(3) == 0); return func() { ticks.finish() } },
	} {
		if testsize.Long() || extraLoad == uint64(i) { // all of them together double the time of a run
			finishes = append(finishes, start())
		}
	}
	if testsize.Long() || seed%4 == 2 {
		finishes = append(finishes, c.startResultLoad().finish)
	}
	if testsize.Long() || seed%4 == 1 {
		finishes = append(finishes, c.startFairLoad().finish)
	}
	if testsize.Long() || seed%2 == 0 {
		finishes = append(finishes, c.startStepLoad().finish)
	}
	if testsize.Long() {
		finishes = append(finishes, c.startBlockLoad())
	}
	if seed%5 == 3 {
		finishes = append(finishes, c.startLingering())
	}
	for round := 0; round < testsize.Choose(5, 5, 8) && !t.Failed(); round++ {
		time.Sleep(c.rnd.upTo(1500 * time.Millisecond))
		for _, x := range c.nodes {
			x.readError.Store(int64(readErrors[c.rnd.intN(len(readErrors))]))
		}
		if seed%2 == 1 && c.rnd.intN(3) == 0 && c.isWhole() {
			c.replaceMember()
		} else if c.rnd.intN(3) == 0 && c.isWhole() {
			c.recoveryFault()
		}
		for range 1 + c.rnd.intN(3) {
			c.randomFault()
			time.Sleep(c.rnd.upTo(time.Duration(1+c.rnd.intN(3)) * 700 * time.Millisecond))
		}
		if c.rnd.intN(4) == 0 {
			c.nodes[c.rnd.intN(len(c.nodes))].damageIndex()
		}
		if c.rnd.intN(6) == 0 { // longer than a session's timeout
			time.Sleep(7 * time.Second)
		}
		if c.rnd.intN(6) == 0 {
			c.healMajority(c.randomMinority()...)
		}
		c.heal()
	}
	c.awaitLeader() // without a leader, the loads would wait forever, and the nodes' logs would never be printed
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
	switch c.rnd.intN(20) {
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
	case 14:
		c.net.loseLargeFrames()
	case 15: // a random bisection fails a few early reads of a start, and arrives at its last ones
		for low, high := 0, 2000; low+1 < high; {
			x.kill()
			if read := low + 1 + c.rnd.intN(high-low-1); x.startWithFailedRead(read) {
				low = read
			} else {
				high = read
			}
		}
	case 16:
		c.interruptReads(x)
	case 17:
		c.interruptReads(c.nodes...)
	default:
		c.losePower(x)
		x.start()
	}
}

// interruptReads fails all reads of some nodes for a while. That must cost no job, whatever the error is.
func (c *cluster) interruptReads(nodes ...*node) {
	for _, x := range nodes {
		c.note("the reads of %s fail with: %v", x.name, x.failedRead())
		x.mayFail.Store(true) // it exits if it reopens its log
		x.readsFail.Store(true)
		x.indexFails.Store(true)
	}
	time.Sleep(c.rnd.upTo(3 * time.Second))
	for _, x := range nodes {
		x.readsFail.Store(false)
		x.wake()
	}
	time.Sleep(2 * time.Second)
	for _, x := range nodes {
		if len(x.done) > 0 {
			x.kill()
		}
		x.mayFail.Store(false)
	}
}

// recoveryFault runs one of the longer faults, which need a cluster whose nodes have all caught up.
func (c *cluster) recoveryFault() {
	leader := c.awaitLeader()
	others := c.others(leader)
	first := c.rnd.intN(len(others))
	others = slices.Concat(others[first:], others[:first])
	lagging := others[:len(others)/2]
	switch c.rnd.intN(11) {
	case 9, 10:
		c.sickenLeader(c.rnd.intN(len(sicknesses)))
	case 8:
		c.stallUnderShortLeases([][]*node{others, c.nodes}[c.rnd.intN(2)], 5*time.Second+c.rnd.upTo(25*time.Second))
	case 0:
		c.note("all disks are slow")
		for _, x := range c.nodes {
			x.leastFlush.Store(int64(600 * time.Millisecond))
		}
		leader.kill()
		c.awaitSuccessor(leader)
	case 1, 2: // the leader dies when an absent node can no longer catch up from the log
		for _, x := range lagging {
			x.kill()
		}
		if c.options.Retention.Bytes > 0 {
			c.awaitDeletion()
		} else { // a jump of the clock suspends deletion by age
			time.Sleep(15 * time.Second)
		}
		if leader = c.awaitLeader(); c.rnd.intN(2) == 0 {
			c.healMajority(append(others[len(lagging)+1:], leader)...)
		} else { // either side of the copy loses power at a random step
			lagging[0].start()
			[]*node{lagging[0], lagging[0], leader}[c.rnd.intN(3)].disk.FreezeAt(1 + c.rnd.intN(150))
		}
	default: // the lagging nodes and a damaged one are a majority
		for _, x := range lagging {
			x.kill()
		}
		time.Sleep(c.rnd.upTo(500 * time.Millisecond))
		damaged := others[len(lagging)]
		switch c.rnd.intN(4) {
		case 0:
			damaged.shutDown()
		case 1:
			c.losePower(damaged)
		}
		for _, x := range c.nodes {
			x.kill()
		}
		damaged.flipNearEnd(c.rnd.intN(400), c.rnd.intN(8))
		c.healOnly(append(slices.Clip(lagging), damaged)...)
		time.Sleep(4 * time.Second)
	}
}

// awaitDeletion waits until the leader has deleted all the log that it has now. No absent node may prevent that.
func (c *cluster) awaitDeletion() {
	c.t.Helper()
	var end uint64
	c.eventually("the leader has deleted old log", time.Minute, func() (deleted bool) {
		if x := c.leader(); x != nil {
			if e, _ := x.serving(); e != nil {
				end = cmp.Or(end, e.Log().Appended())
				deleted = e.Log().First() > end
			}
		}
		return deleted
	})
}

func (c *cluster) randomMinority() []*node {
	first := c.rnd.intN(len(c.nodes))
	return slices.Concat(c.nodes[first:], c.nodes[:first])[:len(c.nodes)/2]
}

// healMajority kills some nodes, heals the others, and demands that those confirm a request. Their majority is
// excused only by the limits that the manual states.
func (c *cluster) healMajority(down ...*node) {
	for _, x := range down {
		x.kill()
	}
	up := slices.DeleteFunc(slices.Clone(c.nodes), func(x *node) bool { return slices.Contains(down, x) })
	c.healOnly(up...)
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		if x := c.leader(); x != nil && x.replica.Status().CaughtUp {
			if n := x.replica.current.Load(); n != nil {
				ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Second)
				err := n.Await(ctx, n.Stable()+1)
				if cancel(); err == nil {
					return
				}
			}
		}
		if why := c.excuse(up); why != "" && time.Since(began) > 3*time.Second {
			c.note("the majority cannot go on: %s", why)
			return
		} else if time.Since(began) > 30*time.Second {
			c.t.Fatal("a healed majority makes no progress")
		}
	}
}

// excuse returns why running nodes may be unable to elect a leader, or "".
func (c *cluster) excuse(up []*node) string {
	var known uint64 // the latest entry that a node could offer in a copy
	for _, x := range up {
		if n := x.replica.current.Load(); n != nil {
			if m, _ := n.entries.read(n.Stable() - codec.EntryBytes); m.Index > known {
				known = m.Index
			}
		}
	}
	for _, x := range up {
		switch s := x.replica.dir.load(); {
		case s.Doubt != 0 || x.replica.damaged.Load():
			return x.name + " has lost data"
		case x.damaged && strings.Contains(c.logged(), `cannot be restored" node=`+x.name):
			return x.name + " has a damaged record that another node needs"
		case s.awaitsAdmission() || len(s.Members.voters()) < len(c.nodes):
			return "a member is being replaced"
		case slices.ContainsFunc(up, func(y *node) bool { _, is := s.Members.withID(y.replica.Identity().ID); return !is }):
			return "a member is being replaced"
		case s.Phase != "" && s.Floor > known:
			return "the copy of " + x.name + " has no source"
		}
	}
	return ""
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
