package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// farConn has what is written on its way for a while: so much that many requests are.
type farConn struct {
	net.Conn
	onWay chan []byte
	done  chan struct{}
	once  sync.Once
}

const farBytesPerSecond = 4 << 20

func far(c net.Conn) net.Conn {
	f := &farConn{Conn: c, onWay: make(chan []byte, 10_000), done: make(chan struct{})}
	go func() {
		for {
			select {
			case b := <-f.onWay:
				time.Sleep(time.Duration(len(b)) * time.Second / farBytesPerSecond)
				if _, err := c.Write(b); err != nil {
					return
				}
			case <-f.done:
				return
			}
		}
	}()
	return f
}

func (f *farConn) Write(b []byte) (int, error) {
	select {
	case f.onWay <- bytes.Clone(b):
		return len(b), nil
	case <-f.done:
		return 0, net.ErrClosed
	}
}

func (f *farConn) Close() error {
	f.once.Do(func() { close(f.done) })
	return f.Conn.Close()
}

// shopWithLimits returns a client of the user shop, which has limits, and one of the user root.
func (h *house) shopWithLimits(limits ...admin.UserLimit) (shop, root *client.Client) {
	h.t.Helper()
	h.addUser("root", rootPassword)
	h.addUser("shop", shopPassword, "manage topic:*", "manage group:*")
	root = h.as("root", rootPassword)
	shop, err := h.dial("broker", client.Options{Login: client.LoginAs("shop", shopPassword), Logger: slog.New(slog.NewTextHandler(&h.lines, nil)), Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
		c, err := h.server.Dial(ctx, addr)
		return far(c), err
	}})
	if err != nil {
		h.t.Fatal(err)
	}
	if err := shop.CreateTopicWith(h.t.Context(), "jobs", client.TopicOptions{Queues: 1}); err != nil {
		h.t.Fatal(err)
	}
	if err := admin.SetLimits(h.t.Context(), root, "shop", limits...); err != nil {
		h.t.Fatal(err)
	}
	return shop, root
}

// TestThrottledSends: a producer that sends more than its user may gets everything stored, once, in order, and as fast
// as the limit says.
func TestThrottledSends(t *testing.T) {
	for _, x := range []struct {
		limit admin.UserLimit
		sends int
		bytes int
		took  time.Duration // beyond the first second's worth
	}{
		{admin.UserLimit{Number: admin.LimitBytes, Value: 1 << 20}, 4000, 1000, 3 * time.Second},
		{admin.UserLimit{Number: admin.LimitRequests, Value: 20}, 2000, 10_000, 15 * time.Second},
	} {
		t.Run(x.limit.String(), func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				shop, root := h.shopWithLimits(x.limit)
				defer root.Close()
				defer shop.Close()
				sends := shop.Producer(client.ProducerOptions{Compression: client.CompressNone}).NewSendGroup()
				began := time.Now()
				var stored atomic.Int64
				padding := strings.Repeat("x", x.bytes)
				for i := range x.sends {
					err := sends.SendAsync(t.Context(), &client.Message{Topic: "jobs", Body: fmt.Appendf(nil, "%d %s", i, padding)}, func(_ client.SendResult, err error) {
						if err != nil {
							t.Errorf("message %d: %v", i, err)
						}
						stored.Add(1)
					})
					if err != nil {
						t.Fatal(err)
					}
				}
				if err := sends.Wait(t.Context()); err != nil {
					t.Fatal(err)
				}
				if took := time.Since(began); stored.Load() != int64(x.sends) || took < x.took*9/10 || took > x.took*3/2 {
					t.Errorf("%d messages are stored after %v, want %d after %v", stored.Load(), took, x.sends, x.took)
				}
				if n := strings.Count(h.lines.String(), "calls are delayed"); n != 1 {
					t.Errorf("%d lines in the log: %s", n, h.lines.String())
				}
				stats := map[string]uint64{}
				for _, x := range h.engine.Stats() {
					stats[x.Name] = x.Value
				}
				if refused, all := stats["requests_send_refused"], stats["requests_send"]; refused == 0 || refused > all*2/3 {
					t.Errorf("%d SENDs of %d were in vain", refused, all)
				}
				next := 0
				for next < x.sends {
					list, err := root.Peek(t.Context(), "jobs", 0, uint64(next), 256)
					if err != nil || len(list.Messages) == 0 {
						t.Fatalf("%d messages of %d: %v", next, x.sends, err)
					}
					for _, m := range list.Messages {
						body, _ := m.Body()
						if !strings.HasPrefix(string(body), fmt.Sprintf("%d ", next)) {
							t.Fatalf("message %d is %.10s", next, body)
						}
						next++
					}
				}
				if topics, err := root.ListTopics(t.Context()); err != nil || topics[0].Messages != uint64(x.sends) {
					t.Errorf("%+v, %v", topics, err)
				}
			})
		})
	}
}

// TestThrottledCallEndsWithItsContext: the error says both, whether the call was refused itself or waited behind
// others.
func TestThrottledCallEndsWithItsContext(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		shop, root := h.shopWithLimits(admin.UserLimit{Number: admin.LimitRequests, Value: 1})
		defer root.Close()
		defer shop.Close()
		if _, err := shop.ListTopics(t.Context()); err != nil {
			t.Error(err)
		}
		p := shop.Producer(client.ProducerOptions{})
		for i := range 2 {
			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			_, err := p.Send(ctx, &client.Message{Topic: "jobs", Body: []byte("x")})
			cancel()
			if !errors.Is(err, client.ErrThrottled) || !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, client.ErrOutcomeUnknown) || !strings.Contains(err.Error(), "requests=1") {
				t.Errorf("send %d: %v", i, err)
			}
		}
		began := time.Now()
		if _, err := p.Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("x")}); err != nil || time.Since(began) > time.Second {
			t.Errorf("a patient one: %v after %v", err, time.Since(began))
		}
	})
}

// A worker whose user is above a limit loses no session and runs no job twice.
func TestConsumerWithLimits(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		shop, root := h.shopWithLimits(admin.UserLimit{Number: admin.LimitRequests, Value: 3})
		defer root.Close()
		defer shop.Close()
		p := root.Producer(client.ProducerOptions{})
		const messages = 60
		for range messages {
			if _, err := p.Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("x")}); err != nil {
				t.Fatal(err)
			}
		}
		ctx, stop := context.WithTimeout(t.Context(), time.Hour)
		defer stop()
		var done atomic.Int64
		k := shop.Consumer("g", "jobs", client.ConsumerOptions{Workers: 2, Create: true, Prefetch: -1})
		err := k.Run(ctx, func(_ context.Context, d *client.Delivery) error {
			if d.Attempt != 1 {
				t.Errorf("attempt %d of %s", d.Attempt, d.ID)
			}
			if done.Add(1) == messages {
				time.AfterFunc(time.Minute, stop)
			}
			return nil
		})
		if err != nil || done.Load() != messages {
			t.Errorf("%d messages are done: %v", done.Load(), err)
		}
		if n := h.engine.Stats(); len(n) == 0 {
			t.Error("no figures")
		} else {
			for _, x := range n {
				if x.Name == "sessions_ended_expired" && x.Value != 0 || x.Name == "user_limit_refusals_requests" && x.Value == 0 {
					t.Errorf("%s %d", x.Name, x.Value)
				}
			}
		}
	})
}
