// Command load runs in the pods of .ci/kubernetes. It appends what happens to a file in /events, as lines of
// "SECONDS KIND ID". It is also built with the client of the previous release.
//
//	load send N   N clients, each of which sends a short job five times a second until /events/stop exists
//	load work     runs the short jobs, and the long ones until /events/finish exists
//	load flood    sends as fast as the broker allows
//	load kill N   kills N workers during their jobs, and records how long each job took to move
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
)

const sendEvery = 200 * time.Millisecond

var events = sync.OnceValue(func() *os.File {
	f, err := os.OpenFile("/events/"+os.Getenv("HOSTNAME")+".log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	check(err)
	return f
})

func record(kind, id string) {
	_, err := fmt.Fprintf(events(), "%.3f %s %s\n", float64(time.Now().UnixMilli())/1000, kind, id)
	check(err)
}

func isSet(flag string) bool {
	_, err := os.Stat("/events/" + flag)
	return err == nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func dial() *client.Client {
	c, err := client.Dial(context.Background(), os.Getenv("LEASEMQ_ADDR"), client.Options{DialFor: time.Minute})
	check(err)
	return c
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	args := append(os.Args[1:], "", "")
	n, _ := strconv.Atoi(args[1])
	switch args[0] {
	case "send":
		var senders sync.WaitGroup
		for i := range n {
			senders.Go(func() { send(ctx, fmt.Sprint("go", i)) })
		}
		senders.Wait()
	case "work":
		work(ctx)
	case "flood":
		flood(ctx)
	case "kill":
		killWorkers(ctx, n)
	case "victim":
		beVictim(ctx, args[1])
	default:
		log.Fatal("usage: load send N | work | flood | kill N")
	}
}

func send(ctx context.Context, name string) {
	c := dial()
	defer c.Close()
	p := c.Producer(client.ProducerOptions{})
	time.Sleep(rand.N(sendEvery))
	for i := 0; ctx.Err() == nil && !isSet("stop"); i++ {
		id := fmt.Sprint(name, "-", i)
		if _, err := p.Send(ctx, &client.Message{Topic: "short", Body: []byte(id)}); err != nil {
			log.Print(err)
			record("failed", id)
		} else {
			record("sent", id)
		}
		time.Sleep(sendEvery)
	}
}

func work(ctx context.Context) {
	c := dial()
	defer c.Close()
	var workers sync.WaitGroup
	workers.Go(func() { check(c.Work(ctx, "short", "short", runShort, client.Handlers(8))) })
	workers.Go(func() { check(c.Work(ctx, "long-go", "long-go", runLong, client.Handlers(3))) })
	workers.Wait()
}

func runShort(_ context.Context, d *client.Delivery) error {
	id, err := d.Body()
	record("ran", string(id))
	return err
}

func runLong(ctx context.Context, d *client.Delivery) error {
	id, err := d.Body()
	record("started", string(id))
	for !isSet("finish") {
		select {
		case <-ctx.Done():
			record("cancelled", string(id))
			return context.Cause(ctx)
		case <-time.After(100 * time.Millisecond):
		}
	}
	record("finished", string(id))
	return err
}

func flood(ctx context.Context) {
	var senders sync.WaitGroup
	for range 8 {
		senders.Go(func() {
			p := dial().Producer(client.ProducerOptions{Create: true, Compression: client.CompressNone})
			for ctx.Err() == nil {
				if _, err := p.Send(ctx, &client.Message{Topic: "flood", Body: make([]byte, 1024)}); err != nil {
					log.Print(err)
				}
			}
		})
	}
	senders.Wait()
}
