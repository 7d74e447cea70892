// Command hello sends a message, pops it, extends its lease and acks it. It needs a broker: leasemq broker.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/leasemq/leasemq/client"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	c, err := client.Dial(ctx, cmp.Or(os.Getenv("LEASEMQ_ADDR"), "127.0.0.1:7650"), client.Options{})
	check(err)
	defer c.Close()

	producer := c.Producer(client.ProducerOptions{Create: true})
	_, err = producer.Send(ctx, &client.Message{Topic: "drinks", Body: []byte("two coffees")})
	check(err) // without an error, the message is on disk

	session, err := c.Register(ctx, "baristas", client.RegisterOptions{Create: true}) // starts the heartbeats
	check(err)
	defer session.Close(ctx)
	batch, err := session.Pop(ctx, client.PopOptions{Topic: "drinks", Invisible: 10 * time.Second, Await: time.Second})
	check(err)
	if len(batch.Deliveries) == 0 {
		log.Fatal("another consumer has the message")
	}
	d := batch.Deliveries[0] // for 10 seconds, no other consumer in the group gets d
	body, err := d.Body()
	check(err)
	fmt.Printf("popped %q\n", body)

	check(session.Extend(ctx, d, time.Minute)) // changes the invisible time
	fmt.Println("extended the lease")

	_, err = session.Ack(ctx, d)
	check(err) // client.ErrStale if another consumer has the message by now
	fmt.Println("acked")
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
