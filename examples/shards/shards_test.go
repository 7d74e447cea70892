package main

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
)

func TestProgramRunsJobsOnEveryShard(t *testing.T) {
	must := func(t *testing.T, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, batch := range []int{1, 7} {
		synctest.Test(t, func(t *testing.T) {
			servers := map[string]*brokertest.Server{}
			for _, name := range []string{"a", "b"} {
				engine, err := broker.Open(broker.Options{Dir: t.TempDir(), SegmentBytes: 1 << 20, RingBytes: 16 << 20, Clock: brokertest.NewClock()})
				must(t, err)
				defer engine.Close()
				servers[name] = brokertest.New(engine)
				defer servers[name].Close()
			}
			shards, err := client.DialShards(t.Context(), "a=a,b=b", client.Options{
				Dialer: func(ctx context.Context, addr string) (net.Conn, error) { return servers[addr].Dial(ctx, addr) },
			})
			must(t, err)
			defer shards.Close()
			for name := range servers {
				must(t, shards.Client(name).CreateTopicWith(t.Context(), "orders", client.TopicOptions{Queues: 4}))
			}
			counts, err := run(t.Context(), shards, load{jobs: 100, senders: 8, batch: batch})
			must(t, err)
			if a, b := counts["a"].ran.Load(), counts["b"].ran.Load(); a == 0 || b == 0 || a+b != 100 {
				t.Errorf("the shards have run %d and %d of 100 jobs", a, b)
			}

			servers["b"].Close()
			time.Sleep(time.Second) // the time is part of the unique keys
			counts, err = run(t.Context(), shards, load{jobs: 100, senders: 8, batch: batch})
			must(t, err)
			if ran, failed := counts["a"].ran.Load(), counts["b"].failed.Load(); ran == 0 || ran+failed != 100 {
				t.Errorf("while b is down, a has run %d jobs, and %d sends to b have failed", ran, failed)
			}
		})
	}
}
