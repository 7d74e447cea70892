// Command shards spreads the jobs of the topic "orders" over several brokers, runs them, and prints the rate. Its
// argument lists the running brokers, which need the definitions of queues.yaml and the list of shards. See
// docs/shards.md.
//
//	go run ./examples/shards a=127.0.0.1:7701,b=127.0.0.1:7702
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
)

const (
	customers = 10_000 // the number of different keys
	jobBytes  = 1 << 10
	// sendTimeout ends the sends to a shard that is frozen, which still looks connected.
	sendTimeout = 5 * time.Second
)

// load says how much the program sends.
type load struct{ jobs, senders, batch int }

func main() {
	var l load
	flag.IntVar(&l.jobs, "jobs", 10_000, "how many jobs to send")
	flag.IntVar(&l.senders, "senders", 256, "how many goroutines send")
	flag.IntVar(&l.batch, "batch", 1, "how many jobs each call sends")
	flag.Parse()
	if flag.NArg() == 0 || min(l.jobs, l.senders, l.batch) < 1 {
		log.Fatal("usage: shards [-jobs N] [-senders N] [-batch N] NAME=HOST:PORT,...")
	}
	ctx := context.Background()
	shards, err := client.DialShards(ctx, strings.Join(flag.Args(), ","), client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer shards.Close()
	began := time.Now()
	counts, err := run(ctx, shards, l)
	if err != nil {
		log.Fatal(err)
	}
	took, total := time.Since(began), int64(0)
	for _, name := range shards.Names() {
		c := counts[name]
		total += c.ran.Load()
		fmt.Printf("shard %s ran %d jobs, and %d sends to it failed\n", name, c.ran.Load(), c.failed.Load())
	}
	fmt.Printf("%.0f jobs per second\n", float64(total)/took.Seconds())
}

// count says what became of the jobs of one shard.
type count struct{ ran, failed atomic.Int64 }

// run sends the jobs, and returns when each has run or its send has failed. A real worker is a process of its own.
func run(ctx context.Context, shards *client.Shards, l load) (map[string]*count, error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var all sync.WaitGroup
	var taken, ended atomic.Int64
	counts, errDone := map[string]*count{}, errors.New("all jobs have ended")
	endJob := func(counter *atomic.Int64) {
		counter.Add(1)
		if ended.Add(1) == int64(l.jobs) {
			stop(errDone)
		}
	}
	for _, name := range shards.Names() { // each worker serves one shard
		c := new(count)
		counts[name] = c
		all.Go(func() {
			stop(shards.Client(name).Work(ctx, "billing", "orders", func(context.Context, *client.Delivery) error {
				endJob(&c.ran)
				return nil
			}, client.Handlers(256)))
		})
	}
	producer, began := shards.Producer(client.ProducerOptions{
		FailFast:    true,                // otherwise every goroutine would soon wait for a shard that is down
		Compression: client.CompressNone, // the bodies are zeroes, which would shrink to almost nothing
	}), time.Now().UnixNano()
	for range l.senders {
		all.Go(func() {
			for ctx.Err() == nil {
				first := int(taken.Add(int64(l.batch))) - l.batch
				if first >= l.jobs {
					return
				}
				for _, sent := range send(ctx, producer, began, first, min(first+l.batch, l.jobs)) {
					if sent.Err != nil && ctx.Err() == nil { // a service would return the error to its caller
						endJob(&counts[sent.Shard].failed)
					}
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

var body = make([]byte, jobBytes)

// send sends the jobs with the numbers from first up to end, and returns the outcome of each.
func send(ctx context.Context, producer *client.ShardedProducer, began int64, first, end int) []client.SendResult {
	var batch []*client.Message
	for n := first; n < end; n++ {
		batch = append(batch, &client.Message{OrderKey: fmt.Sprint("customer-", n%customers), UniqueKey: fmt.Sprint(began, "-", n), Body: body})
	}
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	results, _ := producer.SendBatch(ctx, "orders", batch)
	return results
}
