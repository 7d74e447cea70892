// Command producer sends one message to the topic "orders". It needs a running broker. examples/worker handles the
// message.
package main

import (
	"cmp"
	"context"
	"log"
	"os"

	"github.com/leasemq/leasemq/client"
)

func main() {
	ctx := context.Background()
	c, err := client.Dial(ctx, cmp.Or(os.Getenv("LEASEMQ_ADDR"), "127.0.0.1:7650"), client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	p := c.Producer(client.ProducerOptions{Create: true})
	sent, err := p.Send(ctx, &client.Message{Topic: "orders", Body: []byte("two coffees")})
	if err != nil {
		log.Fatal(err)
	}
	log.Println("stored as", sent.ID)
}
