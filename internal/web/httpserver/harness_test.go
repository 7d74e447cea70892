package httpserver

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
	"github.com/leasemq/leasemq/protocol"
)

// patience bounds waits for what normally takes milliseconds.
const patience = time.Minute

// start starts a server on a free port of the loopback. Nothing is attached to it.
func start(t *testing.T) (s *Server, url string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s = Start(Options{Listener: l, Version: "v1.2.3", Logger: slog.New(slog.DiscardHandler)})
	t.Cleanup(func() { s.Close() })
	return s, "http://" + l.Addr().String()
}

// get returns what the server answers.
func get(t *testing.T, url string) (code int, body string) {
	t.Helper()
	c := http.Client{Timeout: patience}
	r, err := c.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return r.StatusCode, string(b)
}

// startEngine starts a broker with a network, and a client of it.
func startEngine(t *testing.T) (*broker.Engine, *client.Client) {
	t.Helper()
	var server *netserver.Server
	e, err := broker.Open(broker.Options{
		Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncInterval, SegmentBytes: 4 << 20, Watermark: 100,
		Internal: enginehook.Options{
			FrontStats: func() []protocol.Stat {
				return append(server.Stats().Named(), // as cmd/leasemq does
					protocol.Stat{Name: "tls_certificate_expires", Value: 1})
			},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	server, err = netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", TLSListen: "127.0.0.1:0", TLS: new(tls.Config), // no client connects to it
		Logger: slog.New(slog.DiscardHandler), NewHandler: func(wake func()) netserver.Handler { return e.NewLoop(wake) },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		if err := server.Shutdown(ctx); err != nil {
			t.Error(err)
		}
		if err := e.Close(); err != nil {
			t.Error(err)
		}
	})
	c, err := client.Dial(within(t), server.Addr().String(), client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return e, c
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	t.Cleanup(cancel)
	return ctx
}

// send sends n messages to a topic, which has one queue.
func send(t *testing.T, c *client.Client, topic string, n int) {
	t.Helper()
	ctx := within(t)
	if err := c.CreateTopicWith(ctx, topic, client.TopicOptions{Queues: 1}); err != nil {
		t.Fatal(err)
	}
	p := c.Producer(client.ProducerOptions{})
	for i := range n {
		if _, err := p.Send(ctx, &client.Message{Topic: topic, Body: fmt.Append(nil, i)}); err != nil {
			t.Fatal(err)
		}
	}
}

// pop takes n messages of a topic.
func pop(t *testing.T, c *client.Client, group, topic string, n int) (*client.Session, []*client.Delivery) {
	t.Helper()
	ctx := within(t)
	s, err := c.Register(ctx, group, client.RegisterOptions{Create: true})
	if err != nil {
		t.Fatal(err)
	}
	batch, err := s.Pop(ctx, client.PopOptions{Topic: topic, Max: n, Await: patience})
	if err != nil || len(batch.Deliveries) != n {
		t.Fatalf("%d messages of %d: %v", len(batch.Deliveries), n, err)
	}
	return s, batch.Deliveries
}
