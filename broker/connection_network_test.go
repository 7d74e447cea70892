package broker_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

// served is an engine behind a real network.
type served struct {
	t      testing.TB
	o      broker.Options
	engine *broker.Engine
	server *netserver.Server
}

func serve(t testing.TB, loops int, change func(*broker.Options)) *served {
	s := &served{t: t, o: broker.Options{
		Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncAlways, SegmentBytes: 16 << 20,
		Internal: enginehook.Options{Verify: true},
	}}
	if change != nil {
		change(&s.o)
	}
	s.start(loops)
	t.Cleanup(s.stop)
	return s
}

func (s *served) start(loops int) {
	s.t.Helper()
	var err error
	if s.engine, err = broker.Open(s.o); err != nil {
		s.t.Fatal(err)
	}
	s.server, err = netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Loops: loops,
		NewHandler: func(wake func()) netserver.Handler { return s.engine.NewLoop(wake) },
	})
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *served) stop() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := s.server.Shutdown(ctx); err != nil {
		s.t.Errorf("shutdown: %v", err)
	}
	if err := s.engine.Err(); err != nil {
		s.t.Errorf("the engine failed: %v", err)
	}
	if err := s.engine.Check(); err != nil {
		s.t.Error(err)
	}
	if err := s.engine.Close(); err != nil {
		s.t.Errorf("close: %v", err)
	}
}

func (s *served) dial(ctx context.Context) *client.Client {
	s.t.Helper()
	c, err := client.Dial(ctx, s.server.Addr().String(), client.Options{})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = c.Close() })
	return c
}

// TestManyAtOnce has several producers and consumers on several connections and two event loops work at
// the same time: every message that was acknowledged is settled exactly once.
func TestManyAtOnce(t *testing.T) {
	t.Parallel()
	s := serve(t, 2, nil)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	const producers, consumers, each = 3, 4, 600
	admin := s.dial(ctx)
	if err := admin.CreateTopicWith(ctx, "jobs", client.TopicOptions{Queues: 5}); err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	settled := map[string]int{}
	left := producers * each
	done := make(chan struct{})
	var all sync.WaitGroup
	for p := range producers {
		all.Go(func() {
			sends := s.dial(ctx).Producer(client.ProducerOptions{}).NewSendGroup()
			for i := range each {
				m := &client.Message{Topic: "jobs", Body: fmt.Appendf(nil, "%d/%d", p, i)}
				if i%3 == 0 {
					m.Key = fmt.Sprint(i)
				}
				if err := sends.SendAsync(ctx, m, func(_ client.SendResult, err error) {
					if err != nil {
						t.Errorf("send: %v", err)
					}
				}); err != nil {
					t.Errorf("send: %v", err)
				}
			}
			if err := sends.Wait(ctx); err != nil {
				t.Errorf("flush: %v", err)
			}
		})
	}
	for range consumers {
		all.Go(func() {
			session, err := s.dial(ctx).Register(ctx, "group", client.RegisterOptions{Create: true})
			if err != nil {
				t.Errorf("register: %v", err)
				return
			}
			for n := 0; ; n++ {
				select {
				case <-done:
					if err := session.Close(ctx); err != nil {
						t.Errorf("unregister: %v", err)
					}
					return
				default:
				}
				batch, err := session.Pop(ctx, client.PopOptions{Topic: "jobs", Max: 32, Await: 200 * time.Millisecond})
				if err != nil {
					t.Errorf("pop: %v", err)
					return
				}
				if n%7 == 3 && len(batch.Deliveries) > 0 { // some are given back
					if err := session.Release(ctx, batch.Deliveries[0], 0); err != nil {
						t.Errorf("release: %v", err)
					}
					batch.Deliveries = batch.Deliveries[1:]
				}
				if len(batch.Deliveries) == 0 {
					continue
				}
				if _, err := session.Ack(ctx, batch.Deliveries...); err != nil {
					t.Errorf("ack: %v", err)
					return
				}
				mu.Lock()
				for _, d := range batch.Deliveries {
					body, err := d.Body()
					if err != nil {
						t.Errorf("body: %v", err)
					}
					settled[string(body)]++
					if left--; left == 0 {
						close(done)
					}
				}
				mu.Unlock()
			}
		})
	}
	all.Wait()
	if len(settled) != producers*each {
		t.Fatalf("%d of %d messages settled", len(settled), producers*each)
	}
	for body, n := range settled {
		if n != 1 {
			t.Errorf("%s was settled %d times", body, n)
		}
	}
}

// TestConsumersOverTheNetwork has consumers of both kinds share a topic over a real network. Every message is
// settled once, though some fail first and some are postponed, and every Run ends in order.
func TestConsumersOverTheNetwork(t *testing.T) {
	s := serve(t, 2, nil)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	const n = 1000
	admin := s.dial(ctx)
	if err := admin.CreateTopicWith(ctx, "jobs", client.TopicOptions{Queues: 4}); err != nil {
		t.Fatal(err)
	}
	if err := plumbing.CreateGroup(ctx, admin, "group", protocol.GroupRules{BackOffMinMs: 10, BackOffMaxMs: 10}); err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	settled := map[string]int{}
	done := make(chan struct{})
	outcome := func(d *client.Delivery) error {
		switch {
		case d.Attempt == 1 && d.Offset%10 == 3:
			return errors.New("not the first time")
		case d.Attempt == 1 && d.Offset%10 == 7:
			return client.ErrPostpone(10 * time.Millisecond)
		}
		return nil
	}
	o := client.ConsumerOptions{
		Workers: 4, Prefetch: 32, Batch: 16,
		OnSettled: func(d *client.Delivery, err error) {
			if err != nil {
				t.Errorf("%s: %v", d.ID, err)
			}
			if outcome(d) != nil {
				return
			}
			body, _ := d.Body()
			mu.Lock()
			defer mu.Unlock()
			if settled[string(body)]++; len(settled) == n {
				close(done)
			}
		},
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	var all sync.WaitGroup
	for i := range 4 {
		k := s.dial(ctx).Consumer("group", "jobs", o)
		all.Go(func() {
			var err error
			if i%2 == 0 {
				err = k.Run(running, func(_ context.Context, d *client.Delivery) error { return outcome(d) })
			} else {
				err = k.RunBatch(running, func(_ context.Context, batch []*client.Delivery) error {
					e := &client.BatchError{Errs: make([]error, len(batch))}
					for i, d := range batch {
						e.Errs[i] = outcome(d)
					}
					return e
				})
			}
			if err != nil {
				t.Errorf("Run: %v", err)
			}
		})
	}
	sends := admin.Producer(client.ProducerOptions{}).NewSendGroup()
	for i := range n {
		if err := sends.SendAsync(ctx, &client.Message{Topic: "jobs", Body: fmt.Append(nil, i)}, nil); err != nil {
			t.Fatal(err)
		}
	}
	if err := sends.Wait(ctx); err != nil {
		t.Fatal(err)
	}
	select {
	case <-done:
	case <-ctx.Done():
		mu.Lock()
		t.Errorf("%d of %d messages are settled", len(settled), n)
		mu.Unlock()
	}
	stop()
	all.Wait()
	for body, times := range settled {
		if times != 1 {
			t.Errorf("%s was settled %d times", body, times)
		}
	}
}

// once dials a single connection.
type once struct {
	mu   sync.Mutex
	conn *net.TCPConn
}

func (o *once) dial(ctx context.Context, addr string) (net.Conn, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.conn != nil {
		return nil, errors.New("cut off")
	}
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", addr)
	if err == nil {
		o.conn = c.(*net.TCPConn)
	}
	return c, err
}

// sessionFor registers a session with a close grace over a connection that nothing replaces. It returns when the broker
// has answered its first heartbeat.
func (s *served) sessionFor(ctx context.Context, grace time.Duration) *net.TCPConn {
	s.t.Helper()
	var way once
	c, err := client.Dial(ctx, s.server.Addr().String(), client.Options{Dialer: way.dial})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = c.Close() })
	x, err := c.Register(ctx, "g", client.RegisterOptions{Create: true, CloseGrace: grace})
	if err != nil {
		s.t.Fatal(err)
	}
	for before := x.AliveUntil(); x.AliveUntil().Equal(before); time.Sleep(time.Millisecond) {
		if ctx.Err() != nil {
			s.t.Fatal("no heartbeat is answered")
		}
	}
	return way.conn
}

// sessions are how many the broker knows.
func sessions(ctx context.Context, t *testing.T, c *client.Client) int {
	t.Helper()
	g, err := c.ShowGroup(ctx, "g")
	if err != nil {
		t.Fatal(err)
	}
	return len(g.Sessions)
}

// TestWaysToCloseAConnection: whichever way a client's connection ends, its session does, long before its timeout.
func TestWaysToCloseAConnection(t *testing.T) {
	t.Parallel()
	s := serve(t, 2, nil)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	other := s.dial(ctx)
	// The session timeout outlasts ctx, so only the close grace can end a session.
	rules := client.GroupOptions{Heartbeat: 3 * time.Second, SessionTimeout: 5 * time.Minute}
	if err := other.CreateGroupWith(ctx, "g", rules); err != nil {
		t.Fatal(err)
	}
	for name, end := range map[string]func(*net.TCPConn){
		"closed":      func(c *net.TCPConn) { _ = c.Close() },
		"half closed": func(c *net.TCPConn) { _ = c.CloseWrite() },
		"reset": func(c *net.TCPConn) {
			_ = c.SetLinger(0)
			_ = c.Close()
		},
	} {
		conn := s.sessionFor(ctx, 200*time.Millisecond)
		if n := sessions(ctx, t, other); n != 1 {
			t.Fatalf("%s: %d sessions", name, n)
		}
		began := time.Now()
		end(conn)
		for sessions(ctx, t, other) > 0 {
			time.Sleep(5 * time.Millisecond)
		}
		if took := time.Since(began); took < 200*time.Millisecond {
			t.Errorf("%s: the session ended after %v", name, took)
		}
	}
}

// pausable is a connection whose reader can be held up: while somebody waits for Lock no new read begins.
type pausable struct {
	net.Conn
	reading sync.RWMutex
}

func (c *pausable) Read(b []byte) (int, error) {
	c.reading.RLock()
	defer c.reading.RUnlock()
	return c.Conn.Read(b)
}

// TestAReaderThatPauses: a client whose pops could be answered with 64 MiB, and which reads nothing for a while, is
// granted what its connection takes, and the rest when it reads on.
func TestAReaderThatPauses(t *testing.T) {
	t.Parallel()
	const pops, size = 64, 1 << 20
	s := serve(t, 2, func(o *broker.Options) { o.SegmentBytes = 64 << 20 })
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var conn *pausable
	c, err := client.Dial(ctx, s.server.Addr().String(), client.Options{Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
		var d net.Dialer
		nc, err := d.DialContext(ctx, "tcp", addr)
		conn = &pausable{Conn: nc}
		return conn, err
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	session, err := c.Register(ctx, "group", client.RegisterOptions{Create: true})
	if err != nil {
		t.Fatal(err)
	}
	other := s.dial(ctx)
	if err := other.CreateTopicWith(ctx, "jobs", client.TopicOptions{Queues: 1}); err != nil {
		t.Fatal(err)
	}
	var all sync.WaitGroup
	for range pops {
		all.Go(func() {
			batch, err := session.Pop(ctx, client.PopOptions{Topic: "jobs", Await: 50 * time.Second})
			if err != nil || len(batch.Deliveries) != 1 {
				t.Errorf("pop: %v, %v", batch, err)
			}
		})
	}
	// One read that was begun before ends with the first answer.
	producer := other.Producer(client.ProducerOptions{Compression: client.CompressNone})
	send := func() {
		if _, err := producer.Send(ctx, &client.Message{Topic: "jobs", Body: make([]byte, size)}); err != nil {
			t.Fatal(err)
		}
	}
	paused := make(chan struct{})
	go func() { conn.reading.Lock(); close(paused) }()
	send()
	<-paused
	for range pops - 1 {
		send()
	}
	group, err := other.ShowGroup(ctx, "group")
	if err != nil {
		t.Fatal(err)
	}
	if leased := group.Cursors[0].Leased; leased < 1 || leased > pops/2 {
		t.Errorf("%d of %d messages are leased to a client that reads nothing", leased, pops)
	}
	conn.reading.Unlock()
	all.Wait()
}

// TestWhatIsCutIsNotLost: clients that read nothing are cut when together they hold too much. When they read on every
// message is handled, and nobody is told of it twice.
func TestWhatIsCutIsNotLost(t *testing.T) {
	t.Parallel()
	const clients, each, size = 24, 4, 1 << 20
	s := serve(t, 1, func(o *broker.Options) { o.SegmentBytes = 64 << 20 })
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	small, err := netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Loops: 2, UnreadBytes: 16 << 20,
		NewHandler: func(wake func()) netserver.Handler { return s.engine.NewLoop(wake) },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer small.Close()
	other := s.dial(ctx)
	if err := other.CreateTopicWith(ctx, "jobs", client.TopicOptions{Queues: 8}); err != nil {
		t.Fatal(err)
	}
	producer := other.Producer(client.ProducerOptions{Compression: client.CompressNone})
	for range clients * each {
		if _, err := producer.Send(ctx, &client.Message{Topic: "jobs", Body: make([]byte, size)}); err != nil {
			t.Fatal(err)
		}
	}

	// The leases outlast ctx, so their expiry cannot bring a message back.
	pop := client.PopOptions{Topic: "jobs", Max: 1, Await: time.Second, Invisible: time.Hour}
	var mu sync.Mutex
	acked := map[string]int{}
	allAcked, stop := context.WithCancel(ctx)
	defer stop()
	var reading, working sync.WaitGroup
	reading.Add(1)
	for range clients {
		c, err := client.Dial(ctx, small.Addr().String(), client.Options{Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
			var d net.Dialer
			nc, err := d.DialContext(ctx, "tcp", addr)
			return &held{Conn: nc, until: &reading}, err
		}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		session, err := c.Register(ctx, "group", client.RegisterOptions{Create: true})
		if err != nil {
			t.Fatal(err)
		}
		for range each { // more than the system keeps of a connection
			working.Go(func() { _, _ = c.Peek(allAcked, "jobs", 0, 0, 1) })
			working.Go(func() {
				for allAcked.Err() == nil {
					batch, err := session.Pop(allAcked, pop)
					if err != nil {
						if allAcked.Err() == nil {
							t.Error(err)
						}
						return
					}
					results, _ := session.Ack(ctx, batch.Deliveries...)
					mu.Lock()
					for i, r := range results {
						if r.Err == nil {
							acked[batch.Deliveries[i].ID.String()]++
						}
					}
					if len(acked) == clients*each {
						stop()
					}
					mu.Unlock()
				}
			})
		}
	}
	// In the middle of an entry of a loop the count may be above the budget.
	for s := small.Stats(); s.CutUnread == 0 || s.Unread > 16<<20; s = small.Stats() {
		if ctx.Err() != nil {
			t.Errorf("%d bytes are unread, %d connections were cut", s.Unread, s.CutUnread)
			break
		}
		time.Sleep(time.Millisecond)
	}
	reading.Done()
	working.Wait()
	for id, n := range acked {
		if n != 1 {
			t.Errorf("%s was acked %d times", id, n)
		}
	}
	if len(acked) != clients*each {
		t.Errorf("%d messages of %d were acked; %d connections were cut", len(acked), clients*each, small.Stats().CutUnread)
	}
}

// The broker's answers are short while much is unread; what Client.Peek returns is not.
func TestPeekIsWholeWhileMuchIsUnread(t *testing.T) {
	t.Parallel()
	s := serve(t, 1, func(o *broker.Options) { o.SegmentBytes = 64 << 20 })
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	front, err := netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Loops: 1,
		NewHandler: func(wake func()) netserver.Handler { return congesting{s.engine.NewLoop(wake)} },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer front.Close()
	c, err := client.Dial(ctx, front.Addr().String(), client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.CreateTopicWith(ctx, "jobs", client.TopicOptions{Queues: 1}); err != nil {
		t.Fatal(err)
	}
	producer := c.Producer(client.ProducerOptions{Compression: client.CompressNone})
	for range 100 {
		if _, err := producer.Send(ctx, &client.Message{Topic: "jobs", Body: make([]byte, 16<<10)}); err != nil {
			t.Fatal(err)
		}
	}
	for _, x := range []struct{ offset, most, want int }{{0, 20, 20}, {5, 256, 63}, {90, 256, 10}, {100, 1, 0}} {
		seen, err := c.Peek(ctx, "jobs", 0, uint64(x.offset), x.most)
		if err != nil || len(seen.Messages) != x.want || seen.Begin != 0 || seen.End != 100 {
			t.Fatalf("%+v: %+v, %v", x, seen, err)
		}
		for i, m := range seen.Messages {
			if m.Offset != uint64(x.offset+i) {
				t.Fatalf("%+v: offset %d in place %d", x, m.Offset, i)
			}
		}
	}
}

// congesting is a loop whose connections are told that much is unread.
type congesting struct{ *broker.Loop }

func (l congesting) Open(p broker.Peer)  { l.Loop.Open(congested{p}) }
func (l congesting) Flush(p broker.Peer) { l.Loop.Flush(congested{p}) }

type congested struct{ broker.Peer }

func (congested) Congested(int) bool { return true }

// held is a connection that is read little of until a moment: its greeting, and the answer to REGISTER.
type held struct {
	net.Conn
	until *sync.WaitGroup
	taken int
}

func (c *held) Read(b []byte) (int, error) {
	if c.taken > 1024 {
		c.until.Wait()
		return c.Conn.Read(b)
	}
	n, err := c.Conn.Read(b[:min(len(b), 512)])
	c.taken += n
	return n, err
}
