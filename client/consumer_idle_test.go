package client_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/mmaplog"
)

// However many consumers of a client are waiting, each gets its message at once, and a message as large as the credit
// can still be sent. The clock is that of the synctest bubble, so it advances only when all goroutines wait.
func TestManyIdleConsumers(t *testing.T) {
	const consumers, soon = 1000, 50 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		e, err := broker.Open(broker.Options{
			Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 64 << 20,
			Clock: brokertest.NewClock(),
		})
		if err != nil {
			t.Fatal(err)
		}
		server := brokertest.New(e)
		defer func() {
			server.Close()
			if err := errors.Join(e.Err(), e.Check(), e.Close()); err != nil {
				t.Error(err)
			}
		}()
		c, err := client.Dial(t.Context(), "broker", client.Options{Dialer: server.Dial})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if err := c.CreateTopic(t.Context(), "jobs", 1); err != nil {
			t.Fatal(err)
		}

		// Given consumers of as many groups, each of which would take 32 messages,
		ctx, stop := context.WithCancel(t.Context())
		began := make(chan time.Time, 2*consumers)
		var all sync.WaitGroup
		for i := range consumers {
			all.Go(func() {
				k := c.Consumer(fmt.Sprint("group", i), "jobs", client.ConsumerOptions{Workers: 32, Create: true})
				if err := k.Run(ctx, func(context.Context, *client.Delivery) error { began <- time.Now(); return nil }); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(5 * time.Second)

		// then a message begins everywhere soon,
		producer := c.Producer(client.ProducerOptions{Compression: client.CompressNone, Create: true})
		sent := time.Now()
		if _, err := producer.Send(t.Context(), &client.Message{Topic: "jobs"}); err != nil {
			t.Fatal(err)
		}
		var last time.Duration
		for range consumers {
			last = max(last, (<-began).Sub(sent))
		}
		if last > soon {
			t.Errorf("the last handler began %v after the message was sent", last)
		}
		// and one nearly as large as the credit is sent without waiting.
		sent = time.Now()
		if _, err := producer.Send(t.Context(), &client.Message{Topic: "others", Body: make([]byte, 4<<20-8<<10)}); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(sent); took > soon {
			t.Errorf("a long message took %v", took)
		}
		stop()
		all.Wait()
	})
}
