package main

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/server"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// rawConn is a connection to a broker that has said HELLO.
func rawConn(t *testing.T, addr string) *net.TCPConn {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	hello := protocol.HelloRequest{MinVersion: protocol.Version, MaxVersion: protocol.Version}
	if _, err := c.Write(frameOf(protocol.OpHello, &hello)); err != nil {
		t.Fatal(err)
	}
	return c.(*net.TCPConn)
}

func frameOf(op protocol.Opcode, body protocol.Body) []byte {
	b := protocol.BeginFrame(nil, protocol.Header{Opcode: op, RequestID: 1})
	if body != nil {
		b = body.Append(b)
	}
	protocol.EndFrame(b, 0)
	return b
}

// unreadClient is a connection to b that has asked for more than the sockets hold, and reads nothing.
func unreadClient(t *testing.T, b *bench.Child) {
	t.Helper()
	p := dial(t, b).Producer(client.ProducerOptions{Create: true, Compression: client.CompressNone})
	for range 32 { // to all queues in turn
		if _, err := p.Send(within(t), &client.Message{Topic: "large", Body: make([]byte, 1<<20)}); err != nil {
			t.Fatal(err)
		}
	}
	c := rawConn(t, b.Addr)
	for queue := range uint16(8) {
		peek := protocol.PeekRequest{Topic: "large", Queue: queue, Max: 4}
		if _, err := c.Write(frameOf(protocol.OpPeek, &peek)); err != nil {
			t.Fatal(err)
		}
	}
	raw, err := c.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	if err := raw.Read(func(fd uintptr) bool { // waits until the first answer is there, and leaves it
		n, _, err := syscall.Recvfrom(int(fd), make([]byte, 64<<10), syscall.MSG_PEEK)
		return n == 64<<10 || err != nil && err != syscall.EAGAIN
	}); err != nil {
		t.Fatal(err)
	}
}

// Given clients that do all they can to keep it, when a broker gets SIGTERM, then it shuts down gracefully.
func TestStopDoesNotWaitForClients(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	silent, err := net.Dial("tcp", b.Addr) // says no HELLO
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	half := rawConn(t, b.Addr)
	if _, err := half.Write(frameOf(protocol.OpStats, nil)[:protocol.HeaderBytes-1]); err != nil {
		t.Fatal(err)
	}
	unreadClient(t, b)
	busy := rawConn(t, b.Addr) // asks on and on, and does not close when it is told to
	asking := make(chan struct{})
	go func() {
		defer close(asking)
		for {
			if _, err := busy.Write(frameOf(protocol.OpStats, nil)); err != nil {
				return
			}
		}
	}()
	go io.Copy(io.Discard, busy)

	began := time.Now()
	if err := b.Stop(patience); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(began); took < server.DrainTime {
		t.Errorf("it stopped after %v, but a client that does not read has %v", took, server.DrainTime)
	}
	<-asking
	b = startBroker(t, b.Dir, b.Addr)
	if log := b.LastLines(); !strings.Contains(log, "clean_stop=true") {
		t.Errorf("that was no orderly stop:\n%s", log)
	}
}

// Given a broker that waits for a client, when it gets a second signal, then it ends at once.
func TestSecondSignalEndsTheBroker(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	unreadClient(t, b)
	for range 2 {
		if err := b.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
		awaitText(t, "stopping", b.LastLines)
	}
	if code := b.ExitCode(); code != -1 {
		t.Errorf("it ended with exit code %d, and not by the signal", code)
	}
}

// settledOnce is what a group did with the messages of a topic.
type settledOnce struct {
	name string

	mu        sync.Mutex
	handled   map[string]int
	settled   int
	cancelled []error
	refused   []error // outcomes
}

func (g *settledOnce) noteHandled(body string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.handled[body]++
}

func (g *settledOnce) noteCancelled(why error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.cancelled = append(g.cancelled, why)
}

func (g *settledOnce) onSettled(_ *client.Delivery, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.settled++; err != nil {
		g.refused = append(g.refused, err)
	}
}

func (g *settledOnce) count() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.settled
}

// Given producers and consumers that work, when the broker is stopped in order and started again several times, then
// nobody notices: no send fails, no handler is cancelled, nothing is lost and nothing is handled twice.
func TestOrderlyRestartsFailNothing(t *testing.T) {
	t.Parallel()
	restarts := testsize.Choose(2, 4, 6)
	b := startBroker(t, testdir.New(t), "")
	at(t, b, "", "topic", "create", "work", "--queues", "4")
	at(t, b, "", "group", "create", "assigned", "--assigned")
	at(t, b, "", "group", "create", "grace", "--session-timeout", "5s", "--heartbeat", "500ms")

	groups := []*settledOnce{{name: "quick"}, {name: "slow"}, {name: "grace"}, {name: "assigned"}}
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	length := func(body []byte, longest time.Duration) time.Duration {
		return time.Duration(rand.New(rand.NewPCG(seed, uint64(crc32.ChecksumIEEE(body)))).Int64N(int64(longest)))
	}
	var consumers sync.WaitGroup
	consuming, stopConsuming := context.WithCancel(t.Context())
	defer consumers.Wait()
	defer stopConsuming()
	for _, g := range groups {
		g.handled = map[string]int{}
		o := client.ConsumerOptions{Create: true, Workers: 8, OnSettled: g.onSettled}
		longest := 20 * time.Millisecond
		switch g.name {
		case "slow": // longer than a restart
			o.Workers = 1000
			longest = 4 * time.Second
		case "grace":
			o.CloseGrace = 2500 * time.Millisecond
		case "assigned":
			longest = time.Millisecond
		}
		for range 2 {
			consumer := dial(t, b).Consumer(g.name, "work", o)
			run := consumer.Run
			if g.name == "assigned" {
				run = consumer.RunAssigned
			}
			consumers.Go(func() {
				if err := run(consuming, func(ctx context.Context, d *client.Delivery) error {
					body, err := d.Body()
					if err != nil {
						return err
					}
					g.noteHandled(string(body))
					select {
					case <-time.After(length(body, longest)):
						return nil
					case <-ctx.Done():
						g.noteCancelled(context.Cause(ctx))
						return context.Cause(ctx)
					}
				}); err != nil {
					t.Errorf("a consumer of %s ended: %v", g.name, err)
				}
			})
		}
	}

	var producers sync.WaitGroup
	var sent atomic.Int64
	sending, stopSending := context.WithCancel(t.Context())
	defer stopSending()
	for i := range 4 {
		p := dial(t, b).Producer(client.ProducerOptions{})
		sends := p.NewSendGroup()
		producers.Go(func() {
			for n := 0; sending.Err() == nil; n++ {
				m := &client.Message{Topic: "work", Body: fmt.Appendf(nil, "%d-%d", i, n)}
				if i%2 == 0 {
					if _, err := p.Send(t.Context(), m); err != nil {
						t.Errorf("a send failed: %v", err)
					}
				} else if err := sends.SendAsync(t.Context(), m, func(_ client.SendResult, err error) {
					if err != nil {
						t.Errorf("a message of SendAsync failed: %v", err)
					}
				}); err != nil {
					t.Errorf("SendAsync: %v", err)
				}
				sent.Add(1)
				time.Sleep(5 * time.Millisecond)
			}
			if err := sends.Wait(t.Context()); err != nil {
				t.Errorf("flush: %v", err)
			}
		})
	}

	quick := groups[0]
	for i := range restarts {
		before := quick.count()
		testwait.Until(t, "messages are handled", func() bool { return quick.count() >= before+100 })
		if err := b.Stop(patience); err != nil {
			t.Fatal(err)
		}
		if i == 0 { // longer than the session timeout of a group
			time.Sleep(7 * time.Second)
		}
		b = startBroker(t, b.Dir, b.Addr)
	}
	stopSending()
	producers.Wait()
	all := int(sent.Load())
	for _, g := range groups {
		testwait.Until(t, "group "+g.name+" has acked all messages", func() bool { return g.count() >= all })
	}
	stopConsuming()
	consumers.Wait()
	for _, g := range groups {
		twice := 0
		for _, times := range g.handled {
			if times > 1 {
				twice++
			}
		}
		if len(g.handled) != all || twice > 0 || len(g.cancelled) > 0 || len(g.refused) > 0 {
			t.Errorf("%s: %d of %d messages were handled, %d more than once, %d handlers cancelled (%v), %d outcomes refused (%v)",
				g.name, len(g.handled), all, twice, len(g.cancelled), errors.Join(g.cancelled...), len(g.refused), errors.Join(g.refused...))
		}
	}
}

// A pop that waits for a message waits on while the broker is restarted.
func TestPopWaitsOverARestart(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	at(t, b, "", "topic", "create", "t")
	at(t, b, "", "group", "create", "g")
	ended := make(chan result, 1)
	go func() {
		ended <- leasemq(t, nil, "pop", "--topic", "t", "--group", "g", "--await", "50s", "--addr", b.Addr)
	}()
	awaitStat(t, dial(t, b), "pops_parked", 1)
	if err := b.Stop(patience); err != nil {
		t.Fatal(err)
	}
	b = startBroker(t, b.Dir, b.Addr)
	at(t, b, "late\n", "send", "--topic", "t")
	if r := <-ended; r.code != exitOK || r.stdout != "late\n" {
		t.Errorf("%+v", r)
	}
}
