package main

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/netserver"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newPipeline starts a broker, and sends one video to a pipeline that is not running yet.
func newPipeline(t *testing.T) *pipeline {
	quiet := slog.New(slog.DiscardHandler)
	engine, err := broker.Open(broker.Options{Dir: t.TempDir(), SegmentBytes: 4 << 20, IO: mmaplog.IOStaged, Logger: quiet})
	must(t, err)
	t.Cleanup(func() { must(t, engine.Close()) })
	server, err := netserver.Listen(netserver.Options{
		Listen: "127.0.0.1:0", Logger: quiet,
		NewHandler: func(wake func()) netserver.Handler { return engine.NewLoop(wake) },
	})
	must(t, err)
	t.Cleanup(func() { must(t, server.Shutdown(context.Background())) })
	c, err := client.Dial(t.Context(), server.Addr().String(), client.Options{Logger: quiet})
	must(t, err)
	t.Cleanup(func() { c.Close() })
	db, err := openDatabase(t.Context(), filepath.Join(t.TempDir(), "chain.db"))
	must(t, err)
	t.Cleanup(func() { must(t, db.Close()) })
	p := &pipeline{db: db, client: c, producer: c.Producer(client.ProducerOptions{})}
	p.work = func(string, string) error { return nil }
	must(t, p.createTopics(t.Context()))
	_, err = p.producer.Send(t.Context(), &client.Message{Topic: "download", Body: []byte("holiday.mp4")})
	must(t, err)
	return p
}

// relayAll empties the outbox, and returns how many jobs it had.
func relayAll(t *testing.T, p *pipeline) (n int) {
	t.Helper()
	for ; ; n++ {
		sent, err := relayOne(t.Context(), p.db, p.producer)
		if must(t, err); !sent {
			return n
		}
	}
}

// popAll leases the jobs of a step, and checks their number.
func popAll(t *testing.T, p *pipeline, step string, want int) []*client.Delivery {
	t.Helper()
	session, err := p.client.Register(t.Context(), step, client.RegisterOptions{Create: true})
	must(t, err)
	popped, err := session.Pop(t.Context(), client.PopOptions{Topic: step, Max: 10, Await: time.Minute})
	must(t, err)
	if len(popped.Deliveries) != want {
		t.Fatalf("step %s has %d jobs, want %d", step, len(popped.Deliveries), want)
	}
	return popped.Deliveries
}

// Each handler runs twice, as it does when a worker dies before its ack.
func TestRepeatedAttemptsSendEachJobOnce(t *testing.T) {
	p, ctx := newPipeline(t), t.Context()
	twice := func(handler client.Handler, d *client.Delivery) (relayed int) {
		t.Helper()
		for range 2 {
			must(t, handler(ctx, d))
			relayed += relayAll(t, p)
		}
		return relayed
	}
	twice(p.download, popAll(t, p, "download", 1)[0])
	if n := twice(p.split, popAll(t, p, "split", 1)[0]); n != 3 {
		t.Fatalf("the batch has sent %d children, want 3", n)
	}
	children := popAll(t, p, "encode", 3)
	for i, want := range []int{0, 0, 1} {
		if n := twice(p.encode, children[i]); n != want {
			t.Fatalf("child %d has sent %d final jobs, want %d", i, n, want)
		}
	}
	popAll(t, p, "publish", 1)
}

func TestBatchSendsOneFinalJob(t *testing.T) {
	p := newPipeline(t)
	for id, size := range map[string]int{"empty": 0, "concurrent": 4} {
		b := batch{id: id, childTopic: "encode", inputs: make([]string, size), finalTopic: "publish"}
		must(t, startBatch(t.Context(), p.db, b))
		var children sync.WaitGroup
		for i := range size {
			children.Go(func() {
				if err := finishChild(t.Context(), p.db, child{Batch: id, Number: i}); err != nil {
					t.Error(err)
				}
			})
		}
		children.Wait()
		if n := relayAll(t, p); n != size+1 {
			t.Errorf("the %s batch has sent %d jobs, want %d children and the final job", id, n, size)
		}
	}
}

func TestDeadChildStopsTheBatchUntilItIsRetried(t *testing.T) {
	p := newPipeline(t)
	ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
	defer stop()
	var mu sync.Mutex
	var steps []string
	rejected := make(chan struct{})
	p.work = func(step, input string) error {
		mu.Lock()
		defer mu.Unlock()
		again := slices.Contains(steps, step+" "+input)
		steps = append(steps, step+" "+input)
		if strings.HasSuffix(input, "720p") && !again {
			close(rejected)
			return client.ErrReject("the encoder has crashed")
		}
		if step == "publish" {
			stop()
		}
		return nil
	}
	ended := make(chan error, 1)
	go func() { ended <- p.run(ctx) }()
	select {
	case <-rejected:
	case err := <-ended:
		t.Fatalf("the pipeline has ended before the child ran: %v", err)
	}
	for ctx.Err() == nil { // the rejection reaches the broker after the handler has returned
		if _, err := p.client.RetryDead(ctx, "encode", client.DeadQuery{}, client.DeadOptions{}); ctx.Err() == nil {
			must(t, err)
		}
		time.Sleep(10 * time.Millisecond)
	}
	must(t, <-ended)
	if len(steps) != 6 || steps[0] != "download holiday.mp4" || steps[5] != "publish holiday.mp4" {
		t.Errorf("the steps were %q, want a download, four attempts to encode, and the publication", steps)
	}
}
