package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// shard is a broker that can be killed and started again.
type shard struct {
	options broker.Options
	engine  *broker.Engine
	server  atomic.Pointer[brokertest.Server] // nil while the broker is down
}

func (s *shard) start(t *testing.T) {
	var err error
	s.engine, err = broker.Open(s.options)
	must(t, err)
	s.server.Store(brokertest.New(s.engine))
}

// kill cuts all connections and writes nothing more, as kill -9 does.
func (s *shard) kill() {
	if server := s.server.Swap(nil); server != nil {
		server.Close()
		s.engine.Abort()
	}
}

func (s *shard) dial(ctx context.Context, addr string) (net.Conn, error) {
	if server := s.server.Load(); server != nil {
		return server.Dial(ctx, addr)
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
}

func startShards(t *testing.T, names ...string) (map[string]*shard, map[string]*client.Client) {
	shards, clients := map[string]*shard{}, map[string]*client.Client{}
	for _, name := range names {
		s := &shard{options: broker.Options{Dir: t.TempDir(), SegmentBytes: 1 << 20, RingBytes: 16 << 20, Clock: brokertest.NewClock()}}
		s.start(t)
		t.Cleanup(s.kill)
		c, err := client.Dial(t.Context(), name, client.Options{Dialer: s.dial, Logger: slog.New(slog.DiscardHandler)})
		must(t, err)
		t.Cleanup(func() { c.Close() })
		must(t, c.CreateTopic(t.Context(), "orders", 4))
		must(t, c.CreateGroupWith(t.Context(), "billing", client.GroupOptions{Ordered: true}))
		shards[name], clients[name] = s, c
	}
	return shards, clients
}

// The expected shards come from the Python expression in docs/shards.md.
func TestRuleAgreesWithPython(t *testing.T) {
	var got string
	for n := range 16 {
		got += shardOf([]string{"a", "b", "c", "d"}, fmt.Sprint("customer-", n))
	}
	if want := "bbdabcbaadabddca"; got != want {
		t.Errorf("the shards are %s, want %s", got, want)
	}
}

func TestProgramRunsJobsOnEveryShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, clients := startShards(t, "a", "b")
		counts, err := run(t.Context(), clients, 100, 8)
		must(t, err)
		if a, b := counts["a"].Load(), counts["b"].Load(); a == 0 || b == 0 || a+b != 100 {
			t.Errorf("the shards have run %d and %d of 100 jobs", a, b)
		}
	})
}

func TestKilledShardDelaysOnlyItsOwnKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, jobsPerKey, pause = 12, 10, 100 * time.Millisecond
		shards, clients := startShards(t, "a", "b", "c")
		ctx, stop := context.WithCancel(t.Context())
		var workers, senders sync.WaitGroup
		defer workers.Wait()
		defer stop()
		var mu sync.Mutex
		ran := map[string][]byte{} // the numbers of each key's jobs, in the order of their runs
		for _, c := range clients {
			workers.Go(func() {
				_ = c.Work(ctx, "billing", "orders", func(_ context.Context, d *client.Delivery) error {
					body, err := d.Body()
					mu.Lock()
					defer mu.Unlock()
					ran[string(body[1:])] = append(ran[string(body[1:])], body[0])
					return err
				}, client.Handlers(4))
			})
		}
		r := newRouter(clients)
		for k := range keys {
			senders.Go(func() {
				for n := range byte(jobsPerKey) {
					key := fmt.Sprint("customer-", k)
					m := &client.Message{Topic: "orders", OrderKey: key, UniqueKey: fmt.Sprint(key, "/", n), Body: append([]byte{n}, key...)}
					if err := sendUntilStored(ctx, r, m); err != nil && !errors.Is(err, context.Canceled) {
						t.Error(err)
					}
					time.Sleep(pause)
				}
			})
		}
		check := func(down string) {
			t.Helper()
			mu.Lock()
			defer mu.Unlock()
			for k := range keys {
				key, want := fmt.Sprint("customer-", k), []byte{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}
				if shardOf(r.names, key) == down {
					want = want[:3]
				}
				if !slices.Equal(ran[key], want) {
					t.Errorf("%s has run the jobs %v, want %v", key, ran[key], want)
				}
			}
		}
		time.Sleep(2*pause + pause/2) // three jobs of each key are done
		shards["b"].kill()
		time.Sleep(5 * time.Second)
		check("b")
		shards["b"].start(t)
		senders.Wait()
		time.Sleep(time.Minute)
		check("")
	})
}
