// Command shards spreads the jobs of the topic "orders" over several brokers, runs them, and prints the rate. Each
// argument names a running broker, which needs the topic and the group "billing" of queues.yaml. See docs/shards.md.
//
//	go run ./examples/shards a=127.0.0.1:7701 b=127.0.0.1:7702
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
)

const (
	customers = 10_000 // the number of different keys
	jobBytes  = 1 << 10
)

func main() {
	jobs := flag.Int("jobs", 10_000, "how many jobs to send")
	senders := flag.Int("senders", 256, "how many goroutines send")
	flag.Parse()
	if flag.NArg() == 0 || *jobs < 1 || *senders < 1 {
		log.Fatal("usage: shards [-jobs N] [-senders N] NAME=HOST:PORT...")
	}
	ctx, shards := context.Background(), map[string]*client.Client{}
	for _, arg := range flag.Args() {
		name, addr, ok := strings.Cut(arg, "=")
		if !ok || shards[name] != nil {
			log.Fatalf("%s: each shard needs a name of its own, as in a=127.0.0.1:7701", arg)
		}
		// A sender must be able to start while a shard is down.
		c, err := client.Dial(ctx, addr, client.Options{ConnectInBackground: true})
		if err != nil {
			log.Fatal(err)
		}
		defer c.Close()
		shards[name] = c
	}
	began := time.Now()
	counts, err := run(ctx, shards, *jobs, *senders)
	if err != nil {
		log.Fatal(err)
	}
	took := time.Since(began)
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		fmt.Printf("shard %s ran %d jobs\n", name, counts[name].Load())
	}
	fmt.Printf("%.0f jobs per second\n", float64(*jobs)/took.Seconds())
}

// run sends the jobs, and returns how many of them each shard has run. A real worker is a process of its own.
func run(ctx context.Context, shards map[string]*client.Client, jobs, senders int) (map[string]*atomic.Int64, error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var all sync.WaitGroup
	var sent, ran atomic.Int64
	counts, errDone := map[string]*atomic.Int64{}, errors.New("all jobs have run")
	for name, c := range shards { // each worker serves one shard
		count := new(atomic.Int64)
		counts[name] = count
		all.Go(func() {
			stop(c.Work(ctx, "billing", "orders", func(context.Context, *client.Delivery) error {
				count.Add(1)
				if ran.Add(1) == int64(jobs) {
					stop(errDone)
				}
				return nil
			}, client.Handlers(256)))
		})
	}
	r, body, began := newRouter(shards), make([]byte, jobBytes), time.Now().UnixNano()
	for range senders {
		all.Go(func() {
			for n := sent.Add(1); n <= int64(jobs) && ctx.Err() == nil; n = sent.Add(1) {
				err := sendUntilStored(ctx, r, &client.Message{
					Topic: "orders", OrderKey: fmt.Sprint("customer-", n%customers), UniqueKey: fmt.Sprint(began, "-", n), Body: body,
				})
				if err != nil {
					stop(err)
				}
			}
		})
	}
	all.Wait()
	if err := context.Cause(ctx); err != errDone {
		return nil, err
	}
	return counts, nil
}

// sendUntilStored waits for a shard that is down. A service would return the timeout to its own caller instead.
func sendUntilStored(ctx context.Context, r *router, m *client.Message) error {
	for {
		_, _, err := r.send(ctx, m)
		if ctx.Err() != nil || !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
	}
}
