package broker_test

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/netserver"
)

// TestWhatIsCutIsNotLost: clients that read nothing are cut when together they hold too much. When they read on every
// message is handled, and nobody is told of it twice.
func TestWhatIsCutIsNotLost(t *testing.T) {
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
	if err := other.CreateTopic(ctx, "jobs", 8); err != nil {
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
	if err := c.CreateTopic(ctx, "jobs", 1); err != nil {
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
