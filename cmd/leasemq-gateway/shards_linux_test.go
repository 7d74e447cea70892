package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testdb"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// shardedShop has brokers, a gateway, a relay and a Node.js sender as processes, and a worker for each shard.
type shardedShop struct {
	t          *testing.T
	bin        string
	addrs      map[string]string   // by shard
	apis       map[string][]string // by shard
	log        logtest.Buffer      // of all processes
	isKeyPause atomic.Bool

	mu      sync.Mutex
	sent    map[string]int   // the number of confirmed jobs by lane, which is an order key or stands for none
	ran     map[string][]int // the numbers of a lane's jobs, in the order in which they ran
	byShard map[string]int   // the number of jobs that ran, by "SOURCE SHARD"
}

// sendFunc sends a job, whose key may be empty, and returns when it is confirmed.
type sendFunc func(key, body string) error

func (s *shardedShop) list(names string) string {
	var entries []string
	for name := range strings.SplitSeq(names, "") {
		entries = append(entries, name+"="+s.addrs[name])
	}
	return strings.Join(entries, ",")
}

func (s *shardedShop) leasemq(args ...string) (string, error) {
	output, err := exec.Command(filepath.Join(s.bin, "leasemq"), append(args, "--timeout", "1m")...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("leasemq %s: %w\n%s", args, err, output)
	}
	return string(output), err
}

func (s *shardedShop) mustRun(args ...string) string {
	s.t.Helper()
	output, err := s.leasemq(args...)
	check(s.t, err)
	return output
}

// start runs a process until stop shuts it down gracefully, or the test ends.
func (s *shardedShop) start(c *exec.Cmd) (stop func()) {
	c.Stderr, c.SysProcAttr = &s.log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(s.t, c.Start())
	stop = sync.OnceFunc(func() {
		c.Process.Signal(syscall.SIGTERM)
		c.Wait()
	})
	s.t.Cleanup(stop)
	return stop
}

func (s *shardedShop) awaitPort(addr string) {
	testwait.NoError(s.t, func() error {
		c, err := net.Dial("tcp", addr)
		if err == nil {
			c.Close()
		}
		return err
	})
}

func (s *shardedShop) startShard(name string) {
	addr, api := testdb.FreeAddr(s.t), testdb.FreeAddr(s.t)
	s.addrs[name], s.apis[name] = addr, []string{"http://" + api}
	s.start(exec.Command(filepath.Join(s.bin, "leasemq"), "broker", "--config", os.DevNull, "--shard", name,
		"--data", testdir.New(s.t), "--io", "staged", "--segment-size", "16MiB", "--listen", addr, "--api", api))
	s.awaitPort(api)
}

// startWorker runs the jobs of a shard, whose bodies are "SOURCE-LANE:NUMBER".
func (s *shardedShop) startWorker(shard string) {
	c, err := client.Dial(s.t.Context(), s.addrs[shard], client.Options{Logger: slog.New(slog.NewTextHandler(&s.log, nil))})
	check(s.t, err)
	var running sync.WaitGroup
	s.t.Cleanup(func() {
		running.Wait()
		c.Close()
	})
	running.Go(func() {
		c.Consumer("billing", "orders", client.ConsumerOptions{}).Run(s.t.Context(), func(_ context.Context, d *client.Delivery) error {
			body, err := d.Body()
			var lane string
			var number int
			fmt.Sscan(strings.Replace(string(body), ":", " ", 1), &lane, &number)
			source, _, _ := strings.Cut(lane, "-")
			s.mu.Lock()
			defer s.mu.Unlock()
			s.ran[lane] = append(s.ran[lane], number)
			s.byShard[source+" "+shard]++
			return err
		})
	})
}

func (s *shardedShop) startGateway(names string) (_ sendFunc, stop func()) {
	addr := testdb.FreeAddr(s.t)
	stop = s.start(exec.Command(filepath.Join(s.bin, "leasemq-gateway"), "--listen", addr, "--addr", s.addrs["a"], "--shards", s.list(names)))
	s.awaitPort(addr)
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	check(s.t, err)
	s.t.Cleanup(func() { conn.Close() })
	return func(key, body string) error {
		m := &wire.Message{Topic: &wire.Name{Name: "orders"}, Header: &wire.Header{Id: body, Kind: wire.Kind_NORMAL}, Body: []byte(body)}
		if key != "" {
			m.Header.Kind, m.Header.MessageGroup = wire.Kind_FIFO, &key
		}
		answer := new(wire.SendReply)
		err := conn.Invoke(metadata.AppendToOutgoingContext(s.t.Context(), "x-mq-client-id", "test"),
			"/apache.rocketmq.v2.MessagingService/SendMessage", &wire.SendRequest{Messages: []*wire.Message{m}}, answer)
		if err == nil && answer.Status.GetCode() != wire.Code_OK {
			err = fmt.Errorf("the gateway answers %v", answer.Status)
		}
		return err
	}, stop
}

func (s *shardedShop) startNodeSender() (_ sendFunc, stop func()) {
	shards, _ := json.Marshal(s.apis)
	c := exec.Command("node", "testdata/send-to-shards.mjs", string(shards))
	requests, err := c.StdinPipe()
	check(s.t, err)
	output, err := c.StdoutPipe()
	check(s.t, err)
	answers := bufio.NewReader(output)
	return func(key, body string) error {
		io.WriteString(requests, key+" "+body+"\n")
		_, err := answers.ReadString('\n')
		return err
	}, s.start(c)
}

func (s *shardedShop) startRelay(url, names string) (stop func()) {
	c := exec.Command(filepath.Join(s.bin, "leasemq"), "outbox", "relay", "--shards", s.list(names))
	c.Env = append(os.Environ(), "LEASEMQ_DATABASE_URL="+url)
	return s.start(c)
}

// keepSending sends to the lanes of a source in turn until stop is called. Lane 0 has no key.
func (s *shardedShop) keepSending(source string, obeysPause bool, send sendFunc) (stop func()) {
	const lanes, pace = 25, 2 * time.Millisecond
	ctx, cancel := context.WithCancel(s.t.Context())
	var sending sync.WaitGroup
	sending.Go(func() {
		for i := 0; ctx.Err() == nil; i = (i + 1) % lanes {
			time.Sleep(pace)
			lane, key := fmt.Sprint(source, "-", i), fmt.Sprint(source, "-", i)
			if i == 0 || obeysPause && s.isKeyPause.Load() {
				lane, key = source+"-keyless", ""
			}
			s.mu.Lock()
			number := s.sent[lane]
			s.mu.Unlock()
			if err := send(key, fmt.Sprint(lane, ":", number)); err != nil {
				s.t.Errorf("job %d of %s: %v", number, lane, err)
				return
			}
			s.mu.Lock()
			s.sent[lane]++
			s.mu.Unlock()
		}
	})
	stop = func() {
		cancel()
		sending.Wait()
	}
	s.t.Cleanup(stop)
	return stop
}

// awaitJobs waits until each source has had some further jobs run on each of the shards.
func (s *shardedShop) awaitJobs(names string) {
	const jobs = 40
	s.mu.Lock()
	clear(s.byShard)
	s.mu.Unlock()
	for _, source := range []string{"gateway", "node", "outbox"} {
		for name := range strings.SplitSeq(names, "") {
			testwait.Until(s.t, "jobs of "+source+" on shard "+name, func() bool {
				s.mu.Lock()
				defer s.mu.Unlock()
				return s.byShard[source+" "+name] >= jobs || s.t.Failed()
			})
		}
	}
}

// checkLedger waits until as many jobs have run as were sent, and checks that the shards store no others.
func (s *shardedShop) checkLedger() {
	testwait.Until(s.t, "all jobs", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		for lane, n := range s.sent {
			if len(s.ran[lane]) < n {
				return false
			}
		}
		return true
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	numSent, numStored := 0, 0
	for lane, n := range s.sent {
		numSent += n
		seen := map[int]bool{}
		for i, number := range s.ran[lane] {
			if seen[number] || number != i && !strings.HasSuffix(lane, "keyless") {
				s.t.Fatalf("the jobs of %s ran as %v", lane, s.ran[lane])
			}
			seen[number] = true
		}
	}
	for _, addr := range s.addrs {
		c, err := client.Dial(s.t.Context(), addr, client.Options{})
		check(s.t, err)
		topics, err := c.ListTopics(s.t.Context())
		c.Close()
		check(s.t, err)
		for _, topic := range topics {
			numStored += int(topic.Messages)
		}
	}
	if s.t.Logf("%d jobs were sent", numSent); numStored != numSent {
		s.t.Errorf("the shards store %d jobs", numStored)
	}
}

// The test follows "Add a shard" in docs/shards.md. Sends without keys and inserts into the outbox never pause.
func TestAFourthShardIsAddedUnderTheGatewayNodeAndTheOutbox(t *testing.T) {
	testsize.NeedLong(t, "it builds two programs, and starts four brokers and a database")
	testsize.NeedPrograms(t, "go", "node")
	s := &shardedShop{
		t: t, bin: t.TempDir(), addrs: map[string]string{}, apis: map[string][]string{},
		sent: map[string]int{}, ran: map[string][]int{}, byShard: map[string]int{},
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the processes have logged:\n%s", &s.log)
		}
	})
	server := testdb.Start(t, testdb.Postgres)
	if output, err := exec.Command("go", "build", "-o", s.bin, ".", "../leasemq").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	db, url := server.NewDatabase(t, s.mustRun("outbox", "schema", "--database", "postgres"))
	const definitions = "../../examples/shards/queues.yaml"
	for _, name := range []string{"a", "b", "c"} {
		s.startShard(name)
	}
	s.mustRun("apply", definitions, "--shards", s.list("abc"))
	s.mustRun("shard", "set", s.list("abc"))
	for name := range s.addrs {
		s.startWorker(name)
	}
	stopRelay := s.startRelay(url, "abc")
	stopInserts := s.keepSending("outbox", false, func(key, body string) error {
		message, _ := json.Marshal(map[string]string{"order_key": key, "body": body})
		_, err := db.Exec("INSERT INTO leasemq_outbox (topic, message) VALUES ('orders', $1)", string(message))
		return err
	})
	startSenders := func(names string) (stop func()) {
		viaGateway, stopGateway := s.startGateway(names)
		viaNode, stopNode := s.startNodeSender()
		stops := []func(){s.keepSending("gateway", true, viaGateway), s.keepSending("node", true, viaNode), stopGateway, stopNode}
		return func() {
			for _, stop := range stops {
				stop()
			}
		}
	}
	stopSenders := startSenders("abc")
	s.awaitJobs("abc")

	s.startShard("d")
	s.mustRun("apply", definitions, "--shards", s.list("abcd"))
	s.startWorker("d")
	s.isKeyPause.Store(true)
	stopRelay()
	s.startRelay(url, "abcd")
	s.awaitJobs("abc")
	testwait.NoError(t, func() error {
		_, err := s.leasemq("shard", "set", s.list("abcd"))
		return err
	})
	s.awaitJobs("abc")
	stopSenders()
	s.isKeyPause.Store(false)
	stopSenders = startSenders("abcd")
	s.awaitJobs("abcd")
	s.mustRun("shard", "check", s.list("abcd"))

	stopSenders()
	stopInserts()
	s.checkLedger()
}
