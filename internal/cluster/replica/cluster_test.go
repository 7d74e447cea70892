package replica

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/internal/testing/badsector"
	"github.com/leasemq/leasemq/internal/testing/crashfs"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

// These tests run whole clusters and real clients in one testing/synctest bubble, so all sleeps are in fake time. Logs,
// snapshots and Raft state lie on disks that can lose power.

func TestMain(m *testing.M) {
	testsize.CollectLessOften()
	m.Run()
}

type disk = crashfs.FS[mmaplog.File, mmaplog.Mapping]

// random is a generator that several goroutines share.
type random struct {
	mu  sync.Mutex
	rnd *rand.Rand
}

func (r *random) intN(n int) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rnd.IntN(n)
}

func (r *random) upTo(d time.Duration) time.Duration { return time.Duration(r.intN(int(d) + 1)) }

// cluster is a set of nodes with their network. Only the test's goroutine starts and stops nodes.
type cluster struct {
	login client.Login // for new clients, if the cluster has users
	// baseFormat replaces codec.BaseFormat for the nodes that start, unless it is 0.
	baseFormat uint32

	t       *testing.T
	rnd     *random
	nodes   []*node
	net     *network
	options broker.Options
	cuts    atomic.Int64 // how often a node has discarded the end of its log
	terms   atomic.Int64 // how often a node has begun to lead
	// gaveUpData has the names of the nodes that have asked for a copy because of their own data.
	gaveUpData sync.Map

	mu  sync.Mutex
	log bytes.Buffer
}

// node is one machine.
type node struct {
	c    *cluster
	name string
	dir  string
	disk *disk
	skew time.Duration // of its wall clock
	// sectors are those that its disk has lost.
	sectors badsector.Pages
	// A flush takes leastFlush and a random part of flush, in ns.
	flush, leastFlush atomic.Int64

	id      uint64 // that it must have; 0 while it may get a new one
	mayFail atomic.Bool
	closing atomic.Int64 // how long it takes to close its clients' connections, in ns
	stalled atomic.Bool  // its log is not flushed until heal

	votesHang atomic.Bool // its state file is not flushed

	readsHang, readsFail, losesLargeFrames atomic.Bool // see sicknesses
	readsAreSlow                           atomic.Bool
	indexHangs, indexFails                 atomic.Bool  // see readIndex
	readError                              atomic.Int64 // the syscall.Errno of failing reads; 0 means EIO
	failsEveryNthRead, reads               atomic.Int64 // of its log

	damaged  bool         // the test has damaged its data, so it may replace that
	failRead atomic.Int64 // the read of its next start that fails, from 1; 0 if none does or it has failed
	mustHave uint64       // the position up to which the log was committed when the node started
	adjust   func(*broker.Options)

	stop context.CancelFunc
	thaw chan struct{} // while its Raft loop is frozen
	done chan error    // gets the result of Run; nil while the node is down

	mu      sync.Mutex
	replica *Replica
	engine  *broker.Engine
	server  *brokertest.Server // while it leads
	leader  string
	told    state // the highest term and the vote that its messages have shown
}

// newCluster founds a cluster of n nodes. change may adjust it before its nodes start.
func newCluster(t *testing.T, seed uint64, n int, change func(*cluster)) *cluster {
	c := &cluster{t: t, rnd: &random{rnd: rand.New(rand.NewPCG(seed, 36))}}
	c.options = broker.Options{
		IO: mmaplog.IOStaged, SegmentBytes: 64 << 10, RingBytes: 256 << 10, SnapshotBytes: 96 << 10,
		Internal: enginehook.Options{Verify: true, Seed: seed},
	}
	c.net = newNetwork(c)
	for range n {
		c.add()
	}
	if change != nil {
		change(c)
	}
	t.Cleanup(c.close)
	for _, x := range c.nodes {
		x.start()
	}
	return c
}

// add adds a machine with an empty disk. The nodes list it from their next start.
func (c *cluster) add() *node {
	x := &node{c: c, name: string(rune('a' + len(c.nodes))), dir: testdir.New(c.t), disk: newDisk()}
	x.flush.Store(int64(5 * time.Millisecond))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes = append(slices.Clip(c.nodes), x)
	return x
}

// all is nodes for other goroutines than the test's.
func (c *cluster) all() []*node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (c *cluster) close() {
	for _, x := range c.nodes {
		x.kill()
	}
	c.net.close()
	time.Sleep(time.Minute) // a probe of a sick disk may outlive its node
	if c.t.Failed() || os.Getenv("LEASEMQ_TEST_LOG") != "" {
		c.t.Logf("the nodes logged:\n%s", c.logged())
	}
}

func (c *cluster) logged() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.log.String()
}

// Write implements io.Writer for the nodes' loggers.
func (c *cluster) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("discarding the end of the log")) {
		c.cuts.Add(1)
	}
	if _, rest, found := bytes.Cut(line, []byte(`asks the cluster for a new copy" node=`)); found {
		c.gaveUpData.Store(string(rest[:1]), true)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.log.Write(line)
}

func (c *cluster) note(format string, args ...any) {
	fmt.Fprintf(c, "time=%s --- %s\n", time.Now().Format("2006-01-02T15:04:05.000Z"), fmt.Sprintf(format, args...))
}

// skewedClock is the clock of a machine whose wall clock is wrong.
type skewedClock struct {
	began time.Time
	skew  time.Duration
}

func (c skewedClock) Mono() time.Duration { return time.Since(c.began) }
func (c skewedClock) Wall() time.Time     { return time.Now().Add(c.skew) }

func (x *node) options() Options {
	o := Options{Name: x.name, Secret: []byte("secret"), Broker: x.c.options, Transport: endpoint{x.c.net, x}}
	for _, y := range x.c.nodes {
		o.Members = append(o.Members, y.name)
	}
	o.Broker.Dir, o.Broker.Internal.FS, o.Broker.Clock = x.dir, x.sectors.On(sickDisk{x.disk, x}), skewedClock{time.Now(), x.skew}
	o.Broker.Logger = slog.New(slog.NewTextHandler(x.c, nil)).With("node", x.name)
	o.Broker.Internal.IndexRead = x.readIndex
	if x.adjust != nil {
		x.adjust(&o.Broker)
	}
	o.OnOpen = func(e *broker.Engine) {
		x.failRead.Store(0)
		x.locked(func() { x.engine = e })
	}
	o.OnLeader = func(leader string, _ uint64) { x.locked(func() { x.leader = leader }) }
	o.OnLead = func(e *broker.Engine) error {
		x.c.terms.Add(1)
		server := brokertest.New(e)
		x.locked(func() { x.server = server })
		return nil
	}
	o.OnClose = func() {
		var server *brokertest.Server
		x.locked(func() { server, x.server, x.engine = x.server, nil, nil })
		if server != nil {
			time.Sleep(time.Duration(x.closing.Load()))
			server.Close()
		}
	}
	return o
}

func (x *node) locked(do func()) {
	x.mu.Lock()
	defer x.mu.Unlock()
	do()
}

// start starts a node that is down.
func (x *node) start() {
	if x.done == nil {
		must(x.c.t, x.tryStart())
	}
}

// fault returns the fault function of a node's disk. If slow is set, flushes take time, and a power loss during that
// time interrupts them.
func (x *node) fault(d *disk, slow bool) func(op, name string) error {
	return func(op, name string) error {
		if (op == "read" || op == "openread") && x.failRead.Load() > 0 && x.failRead.Add(-1) == 0 {
			x.c.note("a read of %s fails on %s", name, x.name)
			return map[string]error{"read": x.failedRead(), "openread": syscall.EMFILE}[op]
		}
		if !slow || op != "flush" {
			return nil
		}
		for strings.Contains(name, ".log") && x.stalled.Load() || strings.HasPrefix(name, "state") && x.votesHang.Load() {
			time.Sleep(100 * time.Millisecond)
		}
		if strings.Contains(name, ".log") || strings.HasPrefix(name, "state") {
			time.Sleep(time.Duration(x.leastFlush.Load()) + x.c.rnd.upTo(time.Duration(x.flush.Load())))
		}
		if d.Frozen() {
			return crashfs.ErrFrozen
		}
		return nil
	}
}

// tryStart starts a node that is down, or returns why its directory cannot be opened.
func (x *node) tryStart() error {
	x.c.note("start %s", x.name)
	x.disk.SetFault(x.fault(x.disk, false))
	r, err := New(x.options())
	if err != nil {
		return err
	}
	r.baseFormat = cmp.Or(x.c.baseFormat, r.baseFormat)
	x.locked(func() {
		s := r.dir.load()
		if s.ID == x.told.ID && (s.Term < x.told.Term || s.Term == x.told.Term && x.told.Vote != 0 && s.Vote != x.told.Vote) {
			x.c.t.Errorf("node %s has forgotten term %d or its vote in it, and remembers term %d", x.name, x.told.Term, s.Term)
		}
	})
	x.disk.SetFault(x.fault(x.disk, true))
	x.mustHave = 0
	if leader := x.c.leader(); leader != nil {
		if n := leader.replica.current.Load(); n != nil {
			x.mustHave = n.Stable()
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	x.stop, x.done = stop, done
	x.locked(func() { x.replica = r })
	go func(d *disk) {
		err := r.Run(ctx)
		if err != nil && !d.Frozen() && !x.mayFail.Load() {
			x.c.t.Errorf("node %s has failed: %v", x.name, err)
		}
		done <- err
	}(x.disk)
	x.checkID()
	x.id = r.Identity().ID
	for range 2 { // the second round spreads what the first has founded
		for _, y := range x.c.nodes {
			for _, z := range x.c.nodes {
				if y != z && y.done != nil && z.done != nil && y.replica.links[z.name] != nil {
					if err := y.replica.Meet(z.replica.Identity()); err != nil && !y.disk.Frozen() {
						x.c.t.Error(err)
					}
				}
			}
		}
	}
	return nil
}

// checkID fails if a node has given up its ID or its data although nothing was done to them.
func (x *node) checkID() {
	if _, gaveUp := x.c.gaveUpData.LoadAndDelete(x.name); gaveUp && !x.damaged {
		x.c.t.Errorf("node %s has given up data that was not damaged", x.name)
	}
	if x.id != 0 && x.id != x.replica.Identity().ID {
		reasons := regexp.MustCompile(`.*level=ERROR.*node=`+x.name+`.*`).FindAllString(x.c.logged(), 3)
		x.c.t.Errorf("node %s has started over: %s", x.name, reasons)
	}
}

// wipe replaces a node's disk by an empty one.
func (x *node) wipe() {
	x.kill()
	x.c.note("wipe %s", x.name)
	x.disk, x.dir, x.id = newDisk(), testdir.New(x.c.t), 0
}

// wait waits for the end of the node's process.
func (x *node) wait() {
	x.wake()
	<-x.done
	x.checkID()
	x.stop()
	x.done = nil
	x.locked(func() { x.replica, x.leader = nil, "" })
}

// shutDown stops a node gracefully.
func (x *node) shutDown() {
	if x.done != nil {
		x.c.note("shut down %s", x.name)
		x.stop()
		x.wait()
		x.disk = x.disk.Kill()
	}
}

// kill ends a node's process. What it has written but not flushed stays in the machine's memory.
func (x *node) kill() {
	if x.done != nil {
		x.c.note("kill %s", x.name)
		x.halt()
		x.wait()
		x.disk = x.disk.Kill()
	}
}

// halt keeps a node from writing or sending anything more.
func (x *node) halt() {
	x.disk.Freeze()
	if x.done != nil {
		x.replica.Abort()
	}
}

// freeze stops a node's Raft loop until wake, so that a leader does not learn that it was replaced. Its timers and its
// connections to clients go on, which is worse than a process that is stopped as a whole.
func (x *node) freeze() {
	if x.done == nil || x.thaw != nil {
		return
	}
	if n := x.replica.current.Load(); n != nil {
		x.c.note("freeze %s", x.name)
		ignored := &pb.Message{Type: pb.MsgPreVoteResp.Enum()}
		thaw := make(chan struct{})
		select {
		case n.appends <- received{message: ignored, done: thaw}:
			x.thaw = thaw
		case <-n.ctx.Done():
		}
	}
}

func (x *node) wake() {
	x.stalled.Store(false)
	x.readsHang.Store(false)
	x.readsAreSlow.Store(false)
	x.failsEveryNthRead.Store(0)
	x.indexHangs.Store(false)
	x.indexFails.Store(false)
	x.losesLargeFrames.Store(false)
	if x.thaw != nil {
		<-x.thaw
		x.thaw = nil
	}
}

// losePower stops the machines at the same moment. Each loses a random part of what it has not flushed.
func (c *cluster) losePower(nodes ...*node) {
	for _, x := range nodes {
		c.note("power failure of %s", x.name)
		x.halt()
	}
	for _, x := range nodes {
		if x.done != nil {
			x.wait()
		}
		x.disk = x.disk.Crash(rand.New(rand.NewPCG(uint64(c.rnd.intN(1<<30)), 0)))
	}
}

func (c *cluster) named(name string) *node {
	for _, x := range c.all() {
		if x.name == name {
			return x
		}
	}
	return nil
}

// leader returns the node that serves clients in the highest term, or nil.
func (c *cluster) leader() (leader *node) {
	var term uint64
	for _, x := range c.all() {
		x.locked(func() {
			if x.server != nil && x.replica.Status().Term > term {
				leader, term = x, x.replica.Status().Term
			}
		})
	}
	return leader
}

// eventually waits for a condition. It looks only when all other goroutines are blocked, so that the test does not act in
// the middle of an event. A client has then noticed that its connection was closed, and sends no request into it.
func (c *cluster) eventually(what string, limit time.Duration, ok func() bool) {
	c.t.Helper()
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		synctest.Wait()
		if ok() {
			return
		}
		if time.Since(began) > limit {
			c.t.Fatalf("after %v it is not true that %s", limit, what)
		}
	}
}

func (c *cluster) awaitLeader() (leader *node) {
	c.t.Helper()
	c.eventually("a node leads", time.Minute, func() bool { leader = c.leader(); return leader != nil })
	return leader
}

// awaitSuccessor waits until another node than old leads.
func (c *cluster) awaitSuccessor(old *node) (leader *node) {
	c.t.Helper()
	c.eventually("another node leads", time.Minute, func() bool { leader = c.leader(); return leader != nil && leader != old })
	return leader
}

func (c *cluster) others(x *node) []*node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(y *node) bool { return y == x })
}

// serving returns the engine and the server of a node that leads.
func (x *node) serving() (*broker.Engine, *brokertest.Server) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.engine, x.server
}

// connect connects to a node if it leads.
func (x *node) connect(ctx context.Context, addr string) (net.Conn, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.server == nil {
		return nil, errors.New("the node does not lead")
	}
	return x.server.Dial(ctx, addr)
}

// connect is a load balancer over nodes that relay: it reaches the node that a random one takes for the leader, and
// waits while there is none.
func (c *cluster) connect(ctx context.Context, addr string) (net.Conn, error) {
	for {
		nodes := c.all()
		x, name := nodes[c.rnd.intN(len(nodes))], ""
		x.locked(func() { name = x.leader })
		if leader := c.named(name); leader != nil {
			if conn, err := leader.connect(ctx, addr); err == nil {
				return conn, nil
			}
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// dial returns a client that is closed when the test ends.
func (c *cluster) dial(connect func(context.Context, string) (net.Conn, error)) *client.Client {
	c.t.Helper()
	login := c.login
	if login == nil {
		login = client.NoLogin
	}
	cl, err := client.Dial(c.t.Context(), "cluster", client.Options{
		Dialer: connect, DialFor: time.Minute, Login: login, Logger: slog.New(slog.DiscardHandler),
	})
	must(c.t, err)
	c.t.Cleanup(func() { cl.Close() })
	return cl
}

// heal ends all faults and starts all nodes.
func (c *cluster) heal() {
	c.healOnly(c.nodes...)
}

// healOnly heals the network, ends the faults of some nodes, and starts those.
func (c *cluster) healOnly(nodes ...*node) {
	c.note("heal")
	c.net.heal()
	for _, x := range nodes {
		x.leastFlush.Store(0)
		x.disk.FreezeAt(0)
		if x.wake(); x.disk.Frozen() {
			c.losePower(x)
		}
		x.flush.Store(int64(5 * time.Millisecond))
		x.start()
	}
}

// isWhole reports whether every node is a voter that the leader can reach.
func (c *cluster) isWhole() (whole bool) {
	if x := c.leader(); x != nil {
		members := x.replica.Status().Members
		whole = len(members) == len(c.nodes) && !slices.ContainsFunc(members, func(m Member) bool { return m.Learner || !m.Reachable })
	}
	return whole && !slices.ContainsFunc(c.nodes, func(x *node) bool { return !x.isReady() })
}

// isReady reports whether a node says that it has caught up, and fails the test if that is not true.
func (x *node) isReady() bool {
	if x.done == nil {
		return false
	}
	n := x.replica.current.Load()
	ready := x.replica.Status().CaughtUp
	if ready && n != nil && n == x.replica.current.Load() && n.entries.log.Synced() < x.mustHave {
		x.c.t.Errorf("node %s is ready at position %d, but %d was committed before it started", x.name, n.entries.log.Synced(), x.mustHave)
	}
	return ready
}

// handOver asks a node to pass the lead on, if it has it.
func (x *node) handOver() {
	if x.done == nil || x.thaw != nil {
		return
	}
	if n := x.replica.current.Load(); n != nil { // Transfer would wait, so that no fault could hit the transfer
		_ = n.inLoop(x.c.t.Context(), func() error { return n.beginTransfer("", make(chan error, 1)) })
	}
}

// wantEqualNodes waits until all nodes have the same log, and compares their states and indexes.
func (c *cluster) wantEqualNodes() {
	c.t.Helper()
	c.eventually("all nodes are voters", 2*time.Minute, c.isWhole)
	var views []string
	c.eventually("all nodes have the same log and whole indexes", 3*time.Minute, func() bool {
		views = views[:0]
		var engines []*broker.Engine
		for _, x := range c.nodes {
			x.locked(func() { engines = append(engines, x.engine) })
		}
		var end uint64
		same := func() bool {
			for _, e := range engines {
				if e == nil || e.Log().Appended() != end || e.Log().Synced() != end {
					return false
				}
			}
			return true
		}
		if engines[0] != nil {
			end = engines[0].Log().Appended()
		}
		if !same() {
			return false
		}
		for _, e := range engines {
			index, err := e.IndexHash()
			if _, repairing := errors.AsType[*consumequeue.HoleError](err); repairing {
				time.Sleep(time.Second)
				return false
			}
			must(c.t, errors.Join(err, e.Check()))
			views = append(views, fmt.Sprintf("state %x, indexes %x", e.Hash(), index))
		}
		return same()
	})
	for i, view := range views {
		if view != views[0] {
			c.t.Errorf("node %s has %s, but node a has %s", c.nodes[i].name, view, views[0])
		}
	}
}
