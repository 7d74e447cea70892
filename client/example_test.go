package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"strconv"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/embedded"
	"github.com/leasemq/leasemq/client"
)

// startBroker starts a broker for an example. Yours is started with "leasemq broker --data DIR" and listens at
// 127.0.0.1:7650.
func startBroker() (addr string, stop func()) {
	dir, err := os.MkdirTemp("", "leasemq-example-")
	if err != nil {
		log.Fatal(err)
	}
	b, err := embedded.Start(context.Background(), embedded.Options{
		Broker: broker.Options{Dir: dir, SegmentBytes: 4 << 20, Logger: slog.New(slog.DiscardHandler)},
		Listen: "127.0.0.1:0",
	})
	if err != nil {
		log.Fatal(err)
	}
	return b.Addr(), func() {
		if err := errors.Join(b.Close(), os.RemoveAll(dir)); err != nil {
			log.Fatal(err)
		}
	}
}

// A client connects to the broker's port, which is 7650 by default. It reconnects automatically whenever the connection
// is lost.
func ExampleDial() {
	addr, stop := startBroker() // "127.0.0.1:7650"
	defer stop()

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	if err := c.CreateTopicWith(ctx, "orders", client.TopicOptions{Queues: 4}); err != nil {
		log.Fatal(err)
	}
	topics, err := c.ListTopics(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(topics[0].Name, topics[0].Queues)
	// Output: orders 4
}

// With a nil error the message is on the broker's disk.
func ExampleProducer_Send() {
	addr, stop := startBroker() // "127.0.0.1:7650"
	defer stop()
	ctx := context.Background()
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	p := c.Producer(client.ProducerOptions{Create: true}) // Create: a missing topic is made
	sent, err := p.Send(ctx, &client.Message{Topic: "orders", Key: "4711", Body: []byte("two coffees")})
	if errors.Is(err, client.ErrOutcomeUnknown) {
		log.Fatal("it may be stored or not: ", err)
	} else if err != nil {
		log.Fatal("it is not stored: ", err)
	}
	id := sent.ID.String() // to be kept with the order
	back, err := client.ParseMessageID(id)
	fmt.Println(back == sent.ID, err)
	// Output: true <nil>
}

// Messages that are sent without waiting for each answer share requests, and so are far faster. A send group waits for
// their results.
func ExampleSendGroup() {
	addr, stop := startBroker() // "127.0.0.1:7650"
	defer stop()
	ctx := context.Background()
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	sends := c.Producer(client.ProducerOptions{Create: true}).NewSendGroup()
	stored := 0 // callbacks are called one at a time
	for i := range 1000 {
		m := &client.Message{Topic: "clicks", Body: fmt.Append(nil, "click ", i)}
		err := sends.SendAsync(ctx, m, func(r client.SendResult, err error) {
			if err != nil {
				log.Print("not stored: ", err)
				return
			}
			stored++
		})
		if err != nil {
			log.Fatal(err) // it was not taken: the callback is not called
		}
	}
	if err := sends.Wait(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println(stored, "stored")
	// Output: 1000 stored
}

// Work calls a function for each message until its context ends. The function's error decides the outcome.
func ExampleClient_Work() {
	addr, stop := startBroker() // "127.0.0.1:7650"
	defer stop()
	ctx, cancel := context.WithCancel(context.Background()) // in a service: signal.NotifyContext
	defer cancel()
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	p := c.Producer(client.ProducerOptions{Create: true})
	if _, err := p.Send(ctx, &client.Message{Topic: "orders", Body: []byte("two coffees")}); err != nil {
		log.Fatal(err)
	}

	err = c.Work(ctx, "billing", "orders", func(ctx context.Context, d *client.Delivery) error {
		order, err := d.Body()
		if err != nil {
			return err // the message is retried after a back-off
		}
		fmt.Printf("attempt %d: %s\n", d.Attempt, order)
		cancel()   // one is enough for an example
		return nil // done: the group never gets it again
	}, client.Handlers(8))
	fmt.Println("ended:", err)
	// Output:
	// attempt 1: two coffees
	// ended: <nil>
}

// RunAssigned handles the messages of each queue one after the other. What fails is tried again before the next one.
func ExampleConsumer_RunAssigned() {
	addr, stop := startBroker() // "127.0.0.1:7650"
	defer stop()
	ctx, cancel := context.WithCancel(context.Background()) // in a service: signal.NotifyContext
	defer cancel()
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	p := c.Producer(client.ProducerOptions{Create: true})
	for _, change := range []string{"made", "paid", "sent"} {
		if _, err := p.Send(ctx, &client.Message{Topic: "changes", Key: "4711", Body: []byte(change)}); err != nil {
			log.Fatal(err)
		}
	}

	// By key. Where a consumer has several queues, each has a goroutine of its own, and so needs a map of its own, too.
	state := map[string]string{}
	k := c.Consumer("search", "changes", client.ConsumerOptions{Create: true})
	err = k.RunAssigned(ctx, func(ctx context.Context, d *client.Delivery) error {
		change, err := d.Body()
		if err != nil {
			return err
		}
		state[d.Key()] += " " + string(change)
		if string(change) == "sent" {
			cancel() // that is all for an example
		}
		return nil
	})
	fmt.Println("4711:"+state["4711"], err)
	// Output: 4711: made paid sent <nil>
}

// Pop and Ack are for programs that schedule their work by themselves. Each message is leased: it has to be acked
// before its Deadline.
func ExampleSession_Pop() {
	addr, stop := startBroker() // "127.0.0.1:7650"
	defer stop()
	ctx := context.Background()
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	p := c.Producer(client.ProducerOptions{Create: true})
	if _, err := p.Send(ctx, &client.Message{Topic: "orders", Body: []byte("two coffees")}); err != nil {
		log.Fatal(err)
	}

	s, err := c.Register(ctx, "billing", client.RegisterOptions{Create: true})
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close(ctx) // releases the messages that are not acked by then
	batch, err := s.Pop(ctx, client.PopOptions{Topic: "orders", Max: 16, Await: 5 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	for _, d := range batch.Deliveries {
		order, err := d.Body()
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s, held for %v\n", order, time.Until(d.Deadline()).Round(10*time.Second))
		if _, err := s.Ack(ctx, d); err != nil {
			log.Fatal(err) // client.ErrStale: the lease has ended, and another worker has the message
		}
	}
	// Output: two coffees, held for 30s
}

// JoinTopic, Pull and CommitOffsets are for programs that read the queues of an assigned group by themselves. This one
// reads what is there, once.
func ExampleSession_Pull() {
	addr, stop := startBroker() // "127.0.0.1:7650"
	defer stop()
	ctx := context.Background()
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	p := c.Producer(client.ProducerOptions{Create: true})
	if _, err := p.Send(ctx, &client.Message{Topic: "changes", Body: []byte("paid")}); err != nil {
		log.Fatal(err)
	}
	if err := c.CreateGroupWith(ctx, "search", client.GroupOptions{Assigned: true}); err != nil {
		log.Fatal(err)
	}

	s, err := c.Register(ctx, "search", client.RegisterOptions{})
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close(ctx) // others get its queues
	share, err := s.JoinTopic(ctx, "changes", client.JoinOptions{})
	if err != nil {
		log.Fatal(err)
	}
	var done []client.QueueOffset
	for _, q := range share.Own {
		read, err := s.Pull(ctx, client.PullOptions{Topic: q.Topic, Queue: q.Queue, Claim: q.Claim, Offset: q.Offset, Max: 256})
		if err != nil {
			log.Fatal(err) // client.ErrNotOwner: another session has the queue
		}
		for _, m := range read.Messages {
			change, err := m.Body()
			if err != nil {
				log.Fatal(err)
			}
			fmt.Printf("%s\n", change)
		}
		done = append(done, client.QueueOffset{Queue: q.Queue, Claim: q.Claim, Offset: read.Next})
	}
	if _, err := s.CommitOffsets(ctx, "changes", done); err != nil {
		log.Fatal(err)
	}
	fmt.Println(len(done), "queues")
	// Output:
	// paid
	// 8 queues
}

// Backlog tells what workers have still to do: to show it, or to start more of them.
func ExampleClient_Backlog() {
	addr, stop := startBroker() // "127.0.0.1:7650"
	defer stop()
	ctx := context.Background()
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	s, err := c.Register(ctx, "billing", client.RegisterOptions{Create: true})
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close(ctx)
	// With its first pop the group begins to read the topic.
	if _, err := s.Pop(ctx, client.PopOptions{Topic: "orders", Create: true}); err != nil {
		log.Fatal(err)
	}
	orders := []*client.Message{{Body: []byte("tea")}, {Body: []byte("cake")}, {Body: []byte("bill"), Delay: time.Hour}}
	if _, err := c.Producer(client.ProducerOptions{}).SendBatch(ctx, "orders", orders); err != nil {
		log.Fatal(err)
	}

	rows, err := c.Backlog(ctx, client.BacklogFilter{Group: "billing"})
	if err != nil {
		log.Fatal(err)
	}
	for _, x := range rows {
		fmt.Printf("%s: %d ready, %d leased, %d delayed\n", x.Topic, x.Ready, x.Leased, x.Delayed)
	}
	// Output: orders: 2 ready, 0 leased, 1 delayed
}

// List a group's dead letters with their errors, and retry them once the cause is fixed.
func ExampleClient_RetryDead() {
	addr, stop := startBroker() // "127.0.0.1:7650"
	defer stop()
	ctx := context.Background()
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	if err := c.CreateGroupWith(ctx, "billing", client.GroupOptions{MaxFailures: 1}); err != nil {
		log.Fatal(err)
	}
	if _, err := c.Producer(client.ProducerOptions{Create: true}).Send(ctx, &client.Message{Topic: "orders", Key: "4711"}); err != nil {
		log.Fatal(err)
	}
	s, err := c.Register(ctx, "billing", client.RegisterOptions{})
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close(ctx)
	batch, err := s.Pop(ctx, client.PopOptions{Topic: "orders", Await: 10 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	if err := s.Fail(ctx, batch.Deliveries[0], "connection refused"); err != nil {
		log.Fatal(err)
	}

	for letter, err := range c.DeadLetters(ctx, "billing", client.DeadQuery{Topic: "orders"}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("order %s: %s\n", letter.Key, letter.Error)
	}
	result, err := c.RetryDead(ctx, "billing", client.DeadQuery{Error: "connection refused"}, client.DeadOptions{Rate: 100})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%d of %d are tried again\n", result.Done, result.Matched)
	// Output:
	// order 4711: connection refused
	// 1 of 1 are tried again
}

// A long job keeps how far it is, and the next attempt goes on there.
func ExampleDelivery_SaveCheckpoint() {
	addr, stop := startBroker() // "127.0.0.1:7650"
	defer stop()
	ctx, done := context.WithCancel(context.Background())
	defer done()
	c, err := client.Dial(ctx, addr, client.Options{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	p := c.Producer(client.ProducerOptions{Create: true})
	if _, err := p.Send(ctx, &client.Message{Topic: "books", Body: []byte("Moby Dick")}); err != nil {
		log.Fatal(err)
	}

	err = c.Work(ctx, "printers", "books", func(ctx context.Context, d *client.Delivery) error {
		page, _ := strconv.Atoi(string(d.Checkpoint)) // 0 at the beginning
		for page < 4 {
			if page == 2 && d.Attempt == 1 {
				return errors.New("out of paper")
			}
			page++
			fmt.Println("attempt", d.Attempt, "prints page", page)
			if err := d.SaveCheckpoint(ctx, strconv.AppendInt(nil, int64(page), 10)); err != nil {
				return err
			}
		}
		done()
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// attempt 1 prints page 1
	// attempt 1 prints page 2
	// attempt 2 prints page 3
	// attempt 2 prints page 4
}
