package client_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/client/internal/cork"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

const (
	jobsTimeout   = 30 * time.Second
	fallbackGrace = 700 * time.Millisecond
)

// willTest has a broker, and a proxy in front of it that passes only the connections that the test allows.
type willTest struct {
	*testing.T
	addr     string // the broker's
	admin    *client.Client
	proxy    net.Listener
	permits  chan struct{}     // each lets one connection pass
	refused  chan struct{}     // signals that a connection had no permit
	passed   chan net.Conn     // the open connections, oldest first
	carriers chan syscall.Conn // the sockets of the consumer's wills
	started  chan struct{}     // signals that a handler is running, and ignores its context
	finish   func()            // lets the handlers return
	assigned bool              // consume uses RunAssigned
	direct   bool              // consume bypasses the proxy
}

func newWillTest(t *testing.T, permits int) *willTest {
	if !cork.Supported() {
		t.Skip("the kernel has no wills")
	}
	addr := startSecured(t, []string{"127.0.0.1"}, time.Hour, false).server.Addr().String()
	w := &willTest{T: t, addr: addr, permits: make(chan struct{}, 10), refused: make(chan struct{}, 1)}
	w.admin = w.dial(addr, client.Options{})
	w.allow(permits)
	var err error
	if w.proxy, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		t.Fatal(err)
	}
	w.passed, w.carriers = make(chan net.Conn, 10), make(chan syscall.Conn, 10)
	var running sync.WaitGroup
	t.Cleanup(func() { w.proxy.Close(); running.Wait() })
	running.Go(func() {
		for in, err := w.proxy.Accept(); err == nil; in, err = w.proxy.Accept() {
			if len(w.permits) == 0 {
				in.Close()
				if len(w.refused) == 0 {
					w.refused <- struct{}{}
				}
				continue
			}
			<-w.permits
			out, err := net.Dial("tcp", addr)
			if err != nil {
				t.Error(err)
				return
			}
			w.passed <- in
			running.Go(func() { io.Copy(out, in); out.Close() })
			running.Go(func() { io.Copy(in, out); in.Close() })
		}
	})
	return w
}

func (w *willTest) cut() {
	for len(w.passed) > 0 {
		(<-w.passed).Close()
	}
}

func (w *willTest) allow(connections int) {
	for range connections {
		w.permits <- struct{}{}
	}
}

func (w *willTest) dial(addr string, o client.Options) *client.Client {
	c, err := client.Dial(w.Context(), addr, o)
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(func() { c.Close() })
	return c
}

// consume runs a consumer through the proxy, and returns its session.
func (w *willTest) consume(dial client.Options, o client.ConsumerOptions) (*client.Client, *client.Session) {
	var running sync.WaitGroup
	w.Cleanup(running.Wait)
	addr := w.proxy.Addr().String()
	if w.direct {
		addr = w.addr
	}
	c := w.dial(addr, dial)
	clienthook.Of(c).ShareWill(func(socket syscall.Conn) (func(), error) {
		w.carriers <- socket
		return nil, nil
	})
	o.Create, o.Profile = true, "jobs"
	k := c.Consumer("g", "t", o)
	finished := make(chan struct{})
	w.started, w.finish = make(chan struct{}, 1), sync.OnceFunc(func() { close(finished) })
	w.Cleanup(w.finish)
	run := k.Run
	if w.assigned {
		run = k.RunAssigned
	}
	running.Go(func() {
		run(w.Context(), func(context.Context, *client.Delivery) error {
			w.started <- struct{}{}
			<-finished
			return nil
		})
	})
	testwait.Until(w, "the session", func() bool { return k.Session() != nil })
	return c, k.Session()
}

func (w *willTest) send() {
	if _, err := w.admin.Producer(client.ProducerOptions{Create: true}).Send(w.Context(), &client.Message{Topic: "t"}); err != nil {
		w.Fatal(err)
	}
}

func (w *willTest) startJob() {
	w.send()
	<-w.started
}

func (w *willTest) awaitHandOver(afterCrash time.Duration) {
	w.Helper()
	w.awaitSession("g", func(s *client.SessionStatus) bool { return s.AfterCrash == afterCrash && s.AfterFreeze == jobsTimeout })
}

func (w *willTest) awaitSession(group string, matches func(*client.SessionStatus) bool) {
	w.Helper()
	testwait.Until(w, "the session's hand-over", func() bool {
		for s, err := range w.admin.Sessions(w.Context(), group) {
			return err == nil && matches(s)
		}
		return false
	})
}

// outwaitWill calls end, and returns later than a will that end has sent would have ended its session.
func (w *willTest) outwaitWill(end func()) {
	witness := w.dial(w.addr, client.Options{})
	later, err := witness.Register(w.Context(), "h", client.RegisterOptions{Create: true, CloseGrace: fallbackGrace})
	if err != nil {
		w.Fatal(err)
	}
	w.awaitSession("h", func(s *client.SessionStatus) bool { return s.AfterCrash == fallbackGrace })
	end()
	later.Detach()
	witness.Close()
	testwait.Until(w, "the end of the witness", func() bool { return w.stat("sessions_ended") > 0 })
}

// awaitEnd waits until the consumer's will has ended its session, which must count toward the named metric.
func (w *willTest) awaitEnd(metric string) {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), jobsTimeout/2)
	defer cancel()
	testwait.Until(w, "the will", func() bool { return w.stat("sessions") == 0 || ctx.Err() != nil })
	if w.stat(metric) != 1 {
		w.Errorf("%s is %d, want 1", metric, w.stat(metric))
	}
}

func (w *willTest) stat(name string) uint64 {
	stats, err := admin.Stats(w.Context(), w.admin)
	if err != nil {
		w.Fatal(err)
	}
	return stats[slices.IndexFunc(stats, func(s admin.Stat) bool { return s.Name == name })].Value
}

func TestWorkCreatesWhatIsMissingAndLeavesAWill(t *testing.T) {
	w := newWillTest(t, 0)
	ctx, stop := context.WithCancel(t.Context())
	var started sync.WaitGroup
	started.Add(2)
	ended := make(chan error, 1)
	go func() {
		ended <- w.admin.Work(ctx, "g", "t", func(context.Context, *client.Delivery) error {
			started.Done()
			started.Wait()
			return nil
		}, client.Handlers(2))
	}()
	w.awaitHandOver(0)
	for range 2 {
		testwait.NoError(t, func() error {
			_, err := w.admin.Producer(client.ProducerOptions{}).Send(ctx, &client.Message{Topic: "t"})
			return err
		})
	}
	started.Wait()
	stop()
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the end of the will", func() bool { return w.stat("wills") == 0 })
}

func TestWhichConsumersGetNoWill(t *testing.T) {
	ownDialer := client.Options{Dialer: func(_ context.Context, addr string) (net.Conn, error) { return net.Dial("tcp", addr) }}
	for name, c := range map[string]struct {
		dial       client.Options
		consumer   client.ConsumerOptions
		afterCrash time.Duration
		direct     bool
	}{
		"NoWill":                  {consumer: client.ConsumerOptions{NoWill: true}, afterCrash: jobsTimeout},
		"a close grace":           {consumer: client.ConsumerOptions{CloseGrace: time.Second}, afterCrash: time.Second},
		"a dialer":                {dial: ownDialer, direct: true, afterCrash: fallbackGrace},
		"a dialer behind a proxy": {dial: ownDialer, afterCrash: jobsTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWillTest(t, 2)
			w.direct = c.direct
			w.consume(c.dial, c.consumer)
			w.awaitHandOver(c.afterCrash)
			if len(w.permits) == 0 {
				t.Error("the client has opened a second connection")
			}
		})
	}
}

func TestAConsumerWithADialerKeepsItsJobWhileItsProxyRestarts(t *testing.T) {
	w := newWillTest(t, 1)
	dialer := func(_ context.Context, addr string) (net.Conn, error) { return net.Dial("tcp", addr) }
	_, s := w.consume(client.Options{Dialer: dialer}, client.ConsumerOptions{})
	w.startJob()
	w.outwaitWill(w.cut)
	if w.stat("sessions") != 1 || s.Err() != nil {
		t.Errorf("the session has ended: %v", s.Err())
	}
}

func TestARefusedWillIsOfferedAgain(t *testing.T) {
	w := newWillTest(t, 1)
	w.consume(client.Options{}, client.ConsumerOptions{})
	w.awaitHandOver(fallbackGrace)
	w.allow(1)
	w.awaitHandOver(0)
}

func TestACutStartsTheGraceOfARefusedWill(t *testing.T) {
	w := newWillTest(t, 1)
	_, s := w.consume(client.Options{}, client.ConsumerOptions{})
	w.awaitHandOver(fallbackGrace)
	before := s.AliveUntil()
	w.cut()
	testwait.Until(t, "the start of the grace", func() bool { return s.AliveUntil().Before(before) })
}

func TestAProxyThatShutsDownRefusesNoWill(t *testing.T) {
	w := newWillTest(t, 2)
	w.consume(client.Options{}, client.ConsumerOptions{})
	w.awaitHandOver(0)
	main, carrier := <-w.passed, <-w.passed
	carrier.Close()
	<-w.refused
	<-w.refused
	w.awaitHandOver(jobsTimeout)
	main.Close()
	w.allow(3) // the old connection's will may take one
	w.awaitHandOver(0)
}

func TestACutStartsTheGraceOfAnEscapedWill(t *testing.T) {
	// A try fails if the cut comes between a will and its acknowledgement.
	testwait.Until(t, "the start of the grace", func() bool {
		w := newWillTest(t, 2)
		_, s := w.consume(client.Options{}, client.ConsumerOptions{})
		w.awaitHandOver(0)
		socket, _ := (<-w.carriers).SyscallConn()
		socket.Control(func(fd uintptr) { syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_CORK, 0) })
		before := s.AliveUntil()
		w.cut()
		<-w.refused
		return s.AliveUntil().Before(before)
	})
}

// The kernel's timer cannot be injected, so a try in which a pause has let the will escape is repeated.
func TestALiveProcessSendsNoWill(t *testing.T) {
	for name, end := range map[string]func(*willTest, *client.Client){
		"a cut":        func(w *willTest, _ *client.Client) { w.cut(); <-w.refused },
		"Client.Close": func(_ *willTest, c *client.Client) { c.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			for range 3 {
				w := newWillTest(t, 2)
				c, s := w.consume(client.Options{}, client.ConsumerOptions{})
				w.awaitHandOver(0)
				w.startJob()
				before := s.AliveUntil()
				w.outwaitWill(func() { end(w, c) })
				if w.stat("sessions_died") == 0 && w.stat("sessions") == 1 && !s.AliveUntil().Before(before) {
					return
				}
			}
			t.Error("the session has ended, or its close grace has begun")
		})
	}
}

func TestAClosedClientSendsItsWillWhenTheHandlersHaveReturned(t *testing.T) {
	for name, assigned := range map[string]bool{"Run": false, "RunAssigned": true} {
		t.Run(name, func(t *testing.T) {
			w := newWillTest(t, 0)
			w.direct, w.assigned = true, assigned
			c, _ := w.consume(client.Options{}, client.ConsumerOptions{})
			w.awaitHandOver(0)
			w.startJob()
			w.outwaitWill(func() { c.Close() })
			if w.stat("wills") != 1 || w.stat("sessions") != 1 {
				t.Fatal("the will or the session has ended beside a running handler")
			}
			w.finish()
			w.awaitEnd("sessions_ended_left")
		})
	}
}

// warnings is a log that the test can read while it is written.
type warnings struct {
	mu   sync.Mutex
	text strings.Builder
}

func (w *warnings) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text.Write(b)
}

func (w *warnings) count(text string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Count(w.text.String(), text)
}

func TestAWorkerSaysOnceWhatEndangersItsJobs(t *testing.T) {
	dialer := func(_ context.Context, addr string) (net.Conn, error) { return net.Dial("tcp", addr) }
	for name, c := range map[string]struct {
		dial      client.Options
		direct    bool
		permits   int
		hasNoWill int
	}{
		"a direct connection": {direct: true},
		"a proxy":             {permits: 10},
		"a stated proxy":      {dial: client.Options{BehindProxy: true}, permits: 10},
		"a dialer":            {dial: client.Options{Dialer: dialer}, direct: true, hasNoWill: 1},
		"a refused will":      {dial: client.Options{BehindProxy: true}, permits: 1, hasNoWill: 1},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWillTest(t, c.permits)
			w.direct = c.direct
			log := new(warnings)
			c.dial.Logger = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn}))
			worker, _ := w.consume(c.dial, client.ConsumerOptions{})
			second := worker.Consumer("h", "t", client.ConsumerOptions{Create: true})
			ended := make(chan error)
			go func() { ended <- second.Run(t.Context(), func(context.Context, *client.Delivery) error { return nil }) }()
			testwait.Until(t, "the warnings", func() bool { return second.Session() != nil && log.count("has no will") >= c.hasNoWill })
			worker.Close()
			<-ended
			if log.count("proxy") != 0 || log.count("has no will") != c.hasNoWill {
				t.Errorf("the log:\n%s", &log.text)
			}
		})
	}
}

func TestHandlersStopWhenANoticedProxyRefusesConnections(t *testing.T) {
	w := newWillTest(t, 10)
	ctx := t.Context()
	if err := w.admin.CreateGroupWith(ctx, "g", client.GroupOptions{Heartbeat: 200 * time.Millisecond, SessionTimeout: time.Second}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.admin.Producer(client.ProducerOptions{Create: true}).Send(ctx, &client.Message{Topic: "t"}); err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	defer running.Wait()
	worker, handlers := w.dial(w.proxy.Addr().String(), client.Options{}), make(chan context.Context, 10)
	defer worker.Close()
	running.Go(func() {
		worker.Consumer("g", "t", client.ConsumerOptions{}).Run(ctx, func(ctx context.Context, _ *client.Delivery) error {
			handlers <- ctx
			<-ctx.Done()
			return ctx.Err()
		})
	})
	handler := <-handlers
	w.proxy.Close()
	w.cut()
	testwait.Until(t, "the cancellation of the handler", func() bool { return handler.Err() != nil })
	if cause := context.Cause(handler); !errors.Is(cause, client.ErrSessionLost) {
		t.Errorf("the handler was cancelled with %v, want ErrSessionLost", cause)
	}
}

func TestOnlyACrashOfAProcessCountsALoss(t *testing.T) {
	const addrEnv = "LEASEMQ_TEST_WORKER_OF"
	for name, c := range map[string]struct {
		end    func(c *client.Client, shutDown func(), handler context.Context)
		metric string
	}{
		"an exit":             {func(*client.Client, func(), context.Context) {}, "sessions_died"},
		"an exit after Close": {func(c *client.Client, _ func(), _ context.Context) { c.Close() }, "sessions_ended_left"},
		"an exit after the end of the context and Close": {func(c *client.Client, shutDown func(), _ context.Context) {
			shutDown()
			c.Close()
		}, "sessions_ended_left"},
		"an exit when Close has cancelled the handler": {func(c *client.Client, _ func(), handler context.Context) {
			go c.Close()
			<-handler.Done()
		}, "sessions_ended_left"},
		"Close in a panic": {func(c *client.Client, _ func(), _ context.Context) {
			defer syscall.Exit(0)
			defer c.Close()
			panic("caused by the job")
		}, "sessions_died"},
		"Close in a panic that has begun a shutdown": {func(c *client.Client, shutDown func(), handler context.Context) {
			defer syscall.Exit(0)
			defer c.Close()
			defer func() { shutDown(); <-handler.Done() }()
			panic("caused by the job")
		}, "sessions_died"},
		"an exit during a graceful shutdown": {func(c *client.Client, shutDown func(), handler context.Context) {
			shutDown()
			<-handler.Done()
			admin.Stats(context.Background(), c) // its answer follows that of the heartbeat
		}, "sessions_ended_left"},
	} {
		t.Run(name, func(t *testing.T) {
			if addr := os.Getenv(addrEnv); addr != "" {
				worker := (&willTest{T: t}).dial(addr, client.Options{})
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				handlers := make(chan context.Context)
				go worker.Work(ctx, "g", "t", func(ctx context.Context, _ *client.Delivery) error {
					handlers <- ctx
					select {}
				}, func(o *client.ConsumerOptions) { o.FinishWithin, o.StopWithin = -1, time.Hour })
				c.end(worker, cancel, <-handlers)
				syscall.Exit(0)
			}
			w := newWillTest(t, 0)
			worker := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+strings.Replace(t.Name(), "/", "$/^", 1)+"$")
			worker.Env = append(os.Environ(), addrEnv+"="+w.addr)
			if err := worker.Start(); err != nil {
				t.Fatal(err)
			}
			w.awaitHandOver(0)
			w.send()
			if err := worker.Wait(); err != nil {
				t.Fatal(err)
			}
			w.awaitEnd(c.metric)
		})
	}
}
