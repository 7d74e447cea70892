package drill

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/bench/versions"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

const (
	// releaseWithoutBlocks is the commit of 0.12. Unlike versions.PreviousRelease, it stays.
	releaseWithoutBlocks = "26970368"

	upgradeTopic                             = "orders"
	upgradeQueues, upgradeKeys, upgradeBatch = 8, 32, 128
	// upgradeBodyBytes is too small for a body to be compressed alone, so only blocks make requests shorter than their
	// bodies.
	upgradeBodyBytes = 400
)

func TestBlocksInFlightSurviveAFailOverToAReleaseWithoutBlocks(t *testing.T) {
	const a, b, c = 0, 1, 2
	u := startUpgrade(t)
	u.upgrade(a)
	for _, losesAnswers := range []bool{true, false} {
		u.lead(a)
		u.awaitBlocksFromAll()
		u.killLeader(a, losesAnswers) // only nodes without blocks are left
	}
	u.upgrade(b)
	u.lead(c)
	u.killLeader(c, true) // only nodes with blocks are left
	if stored := u.storedInBlocks(); stored != 0 {
		t.Fatalf("%d messages were stored in blocks, although a node cannot read them", stored)
	}
	u.upgrade(c)
	u.lead(a)
	u.await("stored blocks", func() bool { return u.storedInBlocks() > 0 })
	u.killLeader(a, true)
	u.checkTopic()
}

// upgradeRun is a cluster that is upgraded under load. Each node has two senders that connect only to it, so that
// requests also pass through the relays of both releases.
type upgradeRun struct {
	*testing.T
	ctx        context.Context
	cluster    *childCluster
	newProgram string
	admin      *client.Client
	senders    []*upgradeSender
	stop       func() // returns when every send has its result
}

func startUpgrade(t *testing.T) *upgradeRun {
	if runtime.GOOS != "linux" {
		t.Skip("the test needs Linux")
	}
	testsize.NeedLong(t, "it builds two releases, and waits for elections")
	testsize.NeedPrograms(t, "go", "git", "python3")
	if _, err := versions.Output(t.Context(), "git", "cat-file", "-e", releaseWithoutBlocks); err != nil {
		t.Skipf("the test needs a clone with the commit %s", releaseWithoutBlocks)
	}
	u := &upgradeRun{T: t}
	builder, err := versions.NewBuilder(t.Context())
	u.must(err)
	build := func(commit string) string {
		v, err := builder.Build(t.Context(), commit, t.TempDir(), "bench/handovers/worker")
		u.must(err)
		return filepath.Join(v.Dir, "leasemq")
	}
	oldProgram := build(releaseWithoutBlocks)
	u.newProgram = build("")

	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	u.ctx = ctx
	u.cluster, err = startCluster(ctx, bench.ChildOptions{Program: oldProgram, Dir: t.TempDir(), Args: []string{"--watermark", "0"}})
	t.Cleanup(func() { u.must(u.cluster.kill()) })
	u.must(err)
	u.admin = u.dial(u.cluster.addr(), rig.Quiet("admin"))
	u.awaitWhole()
	u.must(rig.NeedTopic(ctx, u.admin, upgradeTopic, upgradeQueues))

	var sending sync.WaitGroup
	var stopped atomic.Bool
	u.stop = func() {
		stopped.Store(true)
		sending.Wait()
	}
	t.Cleanup(u.stop)
	for _, node := range u.cluster.options {
		for _, isAsync := range []bool{false, true} {
			s := &upgradeSender{id: len(u.senders), isAsync: isAsync}
			o := rig.Quiet("sender")
			o.Dialer = s.dial
			s.producer = u.dial(node.Listen, o).Producer(client.ProducerOptions{})
			u.senders = append(u.senders, s)
			sending.Go(func() {
				for !stopped.Load() && rig.Sleep(ctx, 10*time.Millisecond) == nil {
					s.err.Set(s.sendBatch(ctx))
				}
			})
		}
	}
	return u
}

func (u *upgradeRun) must(err error) {
	u.Helper()
	if err != nil {
		u.Fatal(err)
	}
}

func (u *upgradeRun) dial(addr string, o client.Options) *client.Client {
	o.DialFor = rig.StartPatience
	c, err := client.Dial(u.ctx, addr, o)
	u.must(err)
	u.Cleanup(func() { _ = c.Close() })
	return c
}

func (u *upgradeRun) await(what string, isTrue func() bool) {
	u.Helper()
	for !isTrue() {
		for _, s := range u.senders {
			u.must(s.err.Get())
		}
		if rig.Sleep(u.ctx, 5*time.Millisecond) != nil {
			u.Fatalf("timed out while waiting for %s", what)
		}
	}
}

// awaitWhole waits until all nodes have caught up, and every sender has had a batch confirmed since then.
func (u *upgradeRun) awaitWhole() {
	u.Helper()
	_, err := u.cluster.awaitWhole(u.ctx, u.admin)
	u.must(err)
	for _, s := range u.senders {
		sent := s.sent.Load()
		u.await("a confirmed batch", func() bool { return s.confirmed.Load() > sent })
	}
}

func (u *upgradeRun) upgrade(node int) {
	u.must(u.cluster.nodes[node].Kill())
	u.cluster.options[node].Program = u.newProgram
	u.must(u.cluster.start(u.ctx, node))
	u.awaitWhole()
}

func (u *upgradeRun) lead(node int) {
	u.await("a transfer of the lead", func() bool {
		_, _, err := admin.TransferLead(u.ctx, u.admin, u.cluster.names[node])
		if err != nil {
			u.Log(err) // a node that has just started may not be able to lead yet
		}
		return err == nil
	})
	u.awaitWhole()
}

func (u *upgradeRun) awaitBlocksFromAll() {
	for _, s := range u.senders {
		u.await(fmt.Sprint("blocks from sender ", s.id), s.sendsBlocks.Load)
	}
}

// killLeader kills a node, and restarts it when another one leads. If losesAnswers is set, the node has first stored a
// batch of each sender whose answer the sender does not get.
func (u *upgradeRun) killLeader(node int, losesAnswers bool) {
	if losesAnswers {
		for _, s := range u.senders {
			s.losesAnswers.Store(true)
		}
		for _, s := range u.senders {
			u.await("a lost answer", func() bool { return !s.losesAnswers.Load() })
		}
	}
	u.must(u.cluster.nodes[node].Kill())
	u.await("another leader", func() bool {
		status, err := admin.Cluster(u.ctx, u.admin)
		return err == nil && status.Leader().Name != ""
	})
	u.must(u.cluster.start(u.ctx, node))
	u.awaitWhole()
}

func (u *upgradeRun) storedInBlocks() uint64 {
	metrics, err := rig.FetchMetrics(u.ctx, u.admin)
	u.must(err)
	return metrics["messages_stored_in_blocks"]
}

// checkTopic checks that each message is stored once, in the order of its key, and where its result has said.
func (u *upgradeRun) checkTopic() {
	u.stop()
	counts, stored := map[string]int{}, 0
	for queue := range upgradeQueues {
		for offset, end := uint64(0), uint64(1); offset < end; {
			peeked, err := u.admin.Peek(u.ctx, upgradeTopic, queue, offset, 256)
			u.must(err)
			for _, m := range peeked.Messages {
				var sender, key int
				_, err := fmt.Sscanf(m.OrderKey(), "%d-%d", &sender, &key)
				u.must(err)
				body, err := m.Body()
				u.must(err)
				s, number := u.senders[sender], counts[m.OrderKey()]*upgradeKeys+key
				if string(body) != string(s.message(number).Body) {
					u.Fatalf("queue %d has %.24q at offset %d, want message %d of sender %d", queue, body, m.Offset, number, sender)
				}
				if r := s.results[number]; r.ID != m.ID || r.Queue != queue || r.Offset != m.Offset {
					u.Fatalf("message %d of sender %d has the result %+v, but is stored as %v", number, sender, r, m)
				}
				counts[m.OrderKey()]++
				stored++
			}
			offset, end = offset+uint64(len(peeked.Messages)), peeked.End
		}
	}
	confirmed := 0
	for _, s := range u.senders {
		u.must(s.err.Get())
		confirmed += len(s.results)
	}
	if stored != confirmed {
		u.Fatalf("%d messages are stored, but %d were confirmed", stored, confirmed)
	}
	u.Logf("%d messages were confirmed and stored", stored)
}

// upgradeSender sends numbered messages with its own order keys.
type upgradeSender struct {
	id       int
	isAsync  bool
	producer *client.Producer
	results  []client.SendResult // by number
	err      rig.FirstError

	sent, confirmed atomic.Int64 // batches
	writtenBytes    atomic.Int64
	sendsBlocks     atomic.Bool // the last confirmed batch was shorter than half of its bodies
	losesAnswers    atomic.Bool // cleared by the connection that begins to lose them
}

func (s *upgradeSender) message(number int) *client.Message {
	body := fmt.Sprintf("%d of %d", number, s.id)
	body += strings.Repeat(".", upgradeBodyBytes-len(body))
	return &client.Message{Topic: upgradeTopic, OrderKey: fmt.Sprint(s.id, "-", number%upgradeKeys), Body: []byte(body)}
}

func (s *upgradeSender) sendBatch(ctx context.Context) (err error) {
	messages, results := make([]*client.Message, upgradeBatch), make([]client.SendResult, upgradeBatch)
	for i := range messages {
		messages[i] = s.message(len(s.results) + i)
	}
	s.sent.Add(1)
	s.writtenBytes.Store(0)
	if s.isAsync {
		var answers sync.WaitGroup
		for i, m := range messages {
			answers.Add(1)
			done := func(r client.SendResult, err error) {
				results[i] = r
				s.err.Set(err)
				answers.Done()
			}
			if err := s.producer.SendAsync(ctx, m, done); err != nil {
				return err
			}
		}
		answers.Wait()
	} else if results, err = s.producer.SendBatch(ctx, upgradeTopic, messages); err != nil {
		return err
	}
	s.results = append(s.results, results...)
	s.sendsBlocks.Store(s.writtenBytes.Load() < upgradeBatch*upgradeBodyBytes/2)
	s.confirmed.Add(1)
	return nil
}

func (s *upgradeSender) dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	return &lossyConn{Conn: conn, sender: s}, nil
}

// lossyConn counts the bytes that a sender writes, and discards all input once the sender is to lose its answers.
type lossyConn struct {
	net.Conn
	sender *upgradeSender
	isDeaf bool
}

func (c *lossyConn) Write(p []byte) (int, error) {
	c.sender.writtenBytes.Add(int64(len(p)))
	return c.Conn.Write(p)
}

func (c *lossyConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		c.isDeaf = c.isDeaf || n > 0 && c.sender.losesAnswers.Swap(false)
		if !c.isDeaf {
			return n, err
		}
		if err != nil {
			return 0, err
		}
	}
}
