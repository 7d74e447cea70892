// Command shards spreads the jobs of the topic "orders" over several brokers, runs them, and prints the rate. Its
// argument lists the running brokers, which need the topic and the group "billing" of queues.yaml. See docs/shards.md.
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

const jobBytes = 1 << 10

// load says how much the program sends.
type load struct{ jobs, senders, batch int }

func main() {
	var l load
	flag.IntVar(&l.jobs, "jobs", 10_000, "how many jobs to send")
	flag.IntVar(&l.senders, "senders", 1000, "how many goroutines send")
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
	took := time.Since(began)
	for _, name := range shards.Names() {
		fmt.Printf("shard %s ran %d jobs\n", name, counts[name].Load())
	}
	fmt.Printf("%.0f jobs per second\n", float64(l.jobs)/took.Seconds())
}

// run sends the jobs, and returns how many of them each shard has run. A real worker is a process of its own.
func run(ctx context.Context, shards *client.Shards, l load) (map[string]*atomic.Int64, error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var all sync.WaitGroup
	var ran atomic.Int64
	counts, errDone := map[string]*atomic.Int64{}, errors.New("all jobs have run")
	for _, name := range shards.Names() { // each worker serves one shard
		count := new(atomic.Int64)
		counts[name] = count
		all.Go(func() {
			stop(shards.Client(name).Work(ctx, "billing", "orders", func(context.Context, *client.Delivery) error {
				count.Add(1)
				if ran.Add(1) == int64(l.jobs) {
					stop(errDone)
				}
				return nil
			}, client.Handlers(256)))
		})
	}
	producer, began := shards.Producer(client.ProducerOptions{}), time.Now().UnixNano()
	for sender := range l.senders {
		all.Go(func() {
			if err := send(ctx, producer, l, sender, began); err != nil {
				stop(err)
			}
		})
	}
	all.Wait()
	if err := context.Cause(ctx); err != errDone {
		return nil, err
	}
	return counts, nil
}

// send sends one goroutine's share of the jobs. The goroutine has a customer for each place in its batches, so it keeps each
// customer's jobs in order, and waits only for the shards of those customers.
func send(ctx context.Context, producer *client.ShardedProducer, l load, sender int, began int64) error {
	body, customers := make([]byte, jobBytes), l.senders*l.batch
	for first := sender * l.batch; first < l.jobs; first += customers {
		var batch []*client.Message
		for n := first; n < min(first+l.batch, l.jobs); n++ {
			batch = append(batch, &client.Message{
				OrderKey: fmt.Sprint("customer-", n%customers), UniqueKey: fmt.Sprint(began, "-", n), Body: body,
			})
		}
		if _, err := producer.SendBatch(ctx, "orders", batch); err != nil {
			return err
		}
	}
	return nil
}
