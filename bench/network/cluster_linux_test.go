package network

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/drill"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

var (
	roundsFlag  = flag.Int("rounds", len(faults), "number of faults in TestClusterFaults")
	seedFlag    = flag.Uint64("seed", 0, "seed of TestClusterFaults; 0 picks one")
	programFlag = flag.String("program", "", "a leasemq binary with the build tag leasemq_chaos; empty builds one")
)

// A fault disturbs the cluster and repairs it again. It gets all three nodes, those to disturb first.
var faults = []struct {
	name string
	run  func(c *cluster, nodes []int)
}{
	{"kill of one node", func(c *cluster, n []int) { c.kill(n[:1], n[1:]) }},
	{"kill of two nodes", func(c *cluster, n []int) { c.kill(n[:2], n[2:]) }},
	{"kill of all nodes", func(c *cluster, n []int) { c.kill(n, nil) }},
	{"freeze", (*cluster).freeze},
	{"partition", func(c *cluster, n []int) { c.partition(n, true, true) }},
	{"one-way partition", func(c *cluster, n []int) { in := c.random.IntN(2) == 0; c.partition(n, in, !in) }},
	{"full disk", (*cluster).fillDisks},
	{"clock step", (*cluster).stepClock},
	{"rolling restart", (*cluster).restartInTurn},
}

// TestClusterFaults runs three brokers, each with a network namespace and a small disk, through rounds of faults. The
// ledgers of package bench judge the whole run, and each round's history must be linearizable. No time is judged.
func TestClusterFaults(t *testing.T) {
	testsize.NeedLong(t, "it waits for many elections")
	for _, tool := range []string{"ip", "nft", "env"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("a program is missing: %v", err)
		}
	}
	home := isolated(t)
	if home == nil {
		return
	}
	seed := cmp.Or(*seedFlag, rand.Uint64())
	t.Logf("seed %d", seed)
	c := newCluster(t, home, seed)
	o := drill.RoundsOptions{Program: c.program, Seed: seed, Producers: 2, Consumers: 2, Say: func(s string) { t.Log(s) }}
	r, err := drill.RunFaultLoad(t.Context(), o, strings.Join(c.addrs(clientPort), ","), c.children, c.disturb)
	c.try(err)
	text, err := json.Marshal([]any{r.Workers, r.Keepers, r.Jobs, r.Blocks})
	c.try(err)
	t.Logf("%s", text)
	r.SessionsLost, r.LogBytesMax = 0, 0 // both depend on the speed of the machine
	if r.Broken() || r.Workers.Acked == 0 || r.Jobs.Jobs == 0 {
		t.Errorf("a guarantee is violated: %+v", r)
	}
	if lines := c.log.with("the state of a follower differs"); len(lines) > 0 {
		t.Errorf("the nodes have diverged: %s", lines)
	}
}

const clientPort, peerPort = ":7650", ":7660"

// cluster is three nodes on a bridge in the test's own network. Partitions separate the nodes from each other, but
// never from the clients, so that a deposed leader can still be asked.
type cluster struct {
	t        *testing.T
	random   *rand.Rand
	program  string
	dir      string
	hosts    []*link
	children []*bench.Child
	log      *brokerLog
	load     drill.FaultLoad
}

func nodeName(i int) string { return string(rune('a' + i)) }
func nodeIP(i int) string   { return fmt.Sprint("198.18.0.", 10+i) }

func (c *cluster) disk(i int) string      { return filepath.Join(c.dir, nodeName(i)) }
func (c *cluster) clockFile(i int) string { return c.disk(i) + ".clock" }

func (c *cluster) addrs(port string) []string {
	return []string{nodeIP(0) + port, nodeIP(1) + port, nodeIP(2) + port}
}

func (c *cluster) try(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func newCluster(t *testing.T, home *host, seed uint64) *cluster {
	c := &cluster{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), program: *programFlag, dir: t.TempDir(),
		children: make([]*bench.Child, 3), log: new(brokerLog),
	}
	for i := range c.children {
		c.try(os.Mkdir(c.disk(i), 0o700))
		if err := unix.Mount("tmpfs", c.disk(i), "tmpfs", 0, "size=96m"); err != nil {
			fmt.Println("cannot mount a tmpfs here:", err)
			os.RemoveAll(filepath.Dir(c.dir))
			os.Exit(skippedCode)
		}
		t.Cleanup(func() { c.try(unix.Unmount(c.disk(i), unix.MNT_DETACH)) })
	}
	if c.program == "" {
		c.program = build(t, "leasemq_chaos")
	}
	c.try(os.WriteFile(filepath.Join(c.dir, "secret"), []byte("the secret of a cluster in a test"), 0o600))
	home.run(t, "ip link add hub type bridge")
	home.run(t, "ip address add 198.18.0.1/24 dev hub")
	home.run(t, "ip link set hub up")
	for i := range c.children {
		l := home.wire(t, i)
		home.run(t, "ip link set up master hub dev", l.device())
		l.run(t, "ip address add dev up", nodeIP(i)+"/24")
		l.run(t, "ip link set up dev up")
		l.run(t, "ip link set up dev lo")
		c.hosts = append(c.hosts, l)
	}
	t.Cleanup(func() {
		for _, child := range c.children {
			if child != nil {
				c.try(child.Kill())
			}
		}
		if lines := c.log.with(); t.Failed() {
			t.Logf("the end of the nodes' logs:\n%s", strings.Join(lines[max(0, len(lines)-300):], ""))
		}
	})
	c.start(0, 1, 2)
	return c
}

// nodeLog puts the name of a node before each line.
type nodeLog struct {
	name string
	to   *brokerLog
}

func (l nodeLog) Write(line []byte) (int, error) {
	if len(line) == 0 {
		return 0, nil
	}
	_, err := l.to.Write(append([]byte(l.name+": "), line...))
	return len(line), err
}

func (c *cluster) start(nodes ...int) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	members := c.addrs(peerPort)
	for i := range members {
		members[i] = nodeName(i) + "=" + members[i]
	}
	errs := make([]error, len(c.children))
	var starting sync.WaitGroup
	for _, i := range nodes {
		o := bench.ChildOptions{
			Program: "env", Command: []string{"LEASEMQ_TEST_CLOCK_OFFSET=" + c.clockFile(i), c.program, "broker"},
			Listen: nodeIP(i) + clientPort, Dir: filepath.Join(c.disk(i), "data"), Log: nodeLog{nodeName(i), c.log},
			Args: []string{
				"--node", nodeName(i), "--cluster", strings.Join(members, ","), "--listen-anywhere",
				"--cluster-secret-file", filepath.Join(c.dir, "secret"),
				"--segment-size", "1MiB", "--snapshot-every", "1MiB", "--retention", "20s", "--retention-size", "8MiB",
			},
		}
		starting.Go(func() {
			errs[i] = c.hosts[i].do(func() (err error) {
				c.children[i], err = bench.StartChild(ctx, o)
				return err
			})
		})
	}
	starting.Wait()
	c.try(errors.Join(errs...))
}

// callers returns one caller for each node. Each knows only its own node, and its leases outlast every fault.
func (c *cluster) callers() (callers []*caller) {
	ctx := c.t.Context()
	for i, addr := range c.addrs(clientPort) {
		cl, err := client.Dial(ctx, addr, client.Options{DialFor: time.Minute, Logger: slog.New(slog.DiscardHandler)})
		c.try(err)
		c.t.Cleanup(func() { cl.Close() })
		if i == 0 {
			c.try(cl.CreateTopicWith(ctx, historyName, client.TopicOptions{Queues: 1}))
			rules := client.GroupOptions{Invisible: time.Hour, SessionTimeout: 2 * time.Minute}
			c.try(cl.CreateGroupWith(ctx, historyName, rules))
		}
		session, err := cl.Register(ctx, historyName, client.RegisterOptions{})
		c.try(err)
		callers = append(callers, &caller{
			number: i, random: rand.New(rand.NewPCG(c.random.Uint64(), 0)),
			producer: cl.Producer(client.ProducerOptions{}), session: session,
		})
	}
	return callers
}

// disturb runs the rounds. Each kind of fault comes once before any comes again, and two in three begin at the leader.
func (c *cluster) disturb(load drill.FaultLoad) error {
	c.load = load
	callers, leader := c.callers(), c.awaitWhole()
	var order []int
	for round := range *roundsFlag {
		if deadline, ok := c.t.Deadline(); ok && time.Until(deadline) < time.Minute {
			c.t.Errorf("-timeout allows only %d of %d rounds", round, *roundsFlag)
			break
		}
		if round%len(faults) == 0 {
			order = c.random.Perm(len(faults))
		}
		fault, first, step := faults[order[round%len(faults)]], leader, 1+c.random.IntN(2)
		if c.random.IntN(3) == 0 {
			first += 1 + c.random.IntN(2)
		}
		nodes := []int{first % 3, (first + step) % 3, (first + 2*step) % 3}
		c.t.Logf("round %d: %s, beginning with node %s; node %s leads",
			round+1, fault.name, nodeName(nodes[0]), nodeName(leader))
		h, err := record(c.t.Context(), callers, func() {
			c.work(leader, 300*time.Millisecond)
			fault.run(c, nodes)
			leader = c.awaitWhole()
		})
		if err != nil {
			return fmt.Errorf("%w, after this history:\n%v", err, h)
		}
		if !porcupine.CheckOperations(queueModel, h.operations) {
			c.t.Errorf("the history of round %d is not linearizable:\n%v", round+1, h)
		}
	}
	return nil
}

func (c *cluster) awaitWhole() (leader int) {
	c.t.Helper()
	leader, err := c.load.AwaitWhole(c.t.Context())
	c.try(err)
	return leader
}

func (c *cluster) upTo(d time.Duration) time.Duration {
	return time.Duration(c.random.Int64N(int64(d)))
}

// work requires that clients make progress and that the node keeps running, and lets them go on for up to d.
func (c *cluster) work(node int, d time.Duration) {
	c.t.Helper()
	c.try(c.load.Work(c.t.Context(), node, c.upTo(d)))
}

// outlast lets a fault last for a random time. Half of the faults that leave a majority last until that majority
// works. The others may end in the middle of an election.
func (c *cluster) outlast(healthy []int) {
	c.t.Helper()
	time.Sleep(100*time.Millisecond + c.upTo(1500*time.Millisecond))
	if len(healthy) >= 2 && c.random.IntN(2) == 0 {
		c.work(healthy[0], 500*time.Millisecond)
	}
}

func (c *cluster) kill(victims, healthy []int) {
	for _, i := range victims {
		c.try(c.children[i].Kill())
	}
	c.outlast(healthy)
	c.start(victims...)
}

func (c *cluster) freeze(nodes []int) {
	c.try(c.children[nodes[0]].Signal(syscall.SIGSTOP))
	c.outlast(nodes[1:])
	c.try(c.children[nodes[0]].Signal(syscall.SIGCONT))
}

// partition drops the packets that the first node receives from the others, or sends to them, or both. One in four
// partitions separates it from only one of them.
func (c *cluster) partition(nodes []int, inbound, outbound bool) {
	others := nodes[1:]
	if c.random.IntN(4) == 0 {
		others = nodes[1:2]
	}
	rules := "add table ip cut; add chain ip cut input { type filter hook input priority 0; }; " +
		"add rule ip cut input ip saddr "
	for _, other := range others {
		if inbound {
			c.hosts[nodes[0]].run(c.t, "nft", rules+nodeIP(other)+" drop")
		}
		if outbound {
			c.hosts[other].run(c.t, "nft", rules+nodeIP(nodes[0])+" drop")
		}
	}
	c.outlast(nodes[1:])
	for _, h := range c.hosts {
		h.run(c.t, "nft flush ruleset")
	}
}

// fillDisks takes the last byte of one disk, or sometimes of two or three, until their nodes have noticed it.
func (c *cluster) fillDisks(nodes []int) {
	full := []int{1, 1, 2, 3}[c.random.IntN(4)]
	notice := c.expect(nodeName(nodes[0])+": ", "the disk is nearly full")
	for _, i := range nodes[:full] {
		ballast, err := os.Create(filepath.Join(c.disk(i), "ballast"))
		c.try(err)
		defer func() { c.try(errors.Join(ballast.Close(), os.Remove(ballast.Name()))) }()
		for block := make([]byte, 1<<20); err == nil; {
			_, err = ballast.Write(block)
		}
		if !errors.Is(err, unix.ENOSPC) {
			c.t.Fatal(err)
		}
	}
	notice()
	c.outlast(nodes[full:])
}

// expect returns a function that waits until the nodes have logged a further line with all the words.
func (c *cluster) expect(words ...string) (wait func()) {
	before := len(c.log.with(words...))
	return func() {
		c.t.Helper()
		for began := time.Now(); len(c.log.with(words...)) == before; time.Sleep(50 * time.Millisecond) {
			if time.Since(began) > patience {
				c.t.Fatalf("no node has logged %q", words)
			}
		}
	}
}

// stepClock sets a wall clock wrong by 10 s to an hour. It stays wrong in the following rounds.
func (c *cluster) stepClock(nodes []int) {
	const warning = "the wall clocks of two nodes differ"
	offset := (10*time.Second + c.upTo(time.Hour)) * time.Duration(1-2*c.random.IntN(2))
	notice := c.expect(warning)
	isFirst := len(c.log.with(warning)) == 0 // later warnings are rate-limited
	c.try(os.WriteFile(c.clockFile(nodes[0]), []byte(offset.String()), 0o600))
	if isFirst {
		notice()
	}
	c.outlast(nodes)
}

func (c *cluster) restartInTurn(nodes []int) {
	for _, i := range nodes {
		c.try(c.children[i].Stop(time.Minute))
		c.start(i)
		c.awaitWhole()
	}
}
