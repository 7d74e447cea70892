// Command assigned counts the messages of a topic by their keys, in a file for each queue. Each queue belongs to one
// process at a time: start several in one directory, and end some. It needs a broker (leasemq broker) and something to
// count (leasemq send --topic clicks --key page-7 hello).
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/leasemq/leasemq/client"
)

// sums are what was counted of one queue. Next is kept with them, so that a message that comes twice counts once.
type sums struct {
	Next uint64 // offset of the first message that is not in Keys
	Keys map[string]int
}

func main() {
	signal.Ignore(syscall.SIGPIPE) // a log that nobody reads does not end the program
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	c, err := client.Dial(ctx, "127.0.0.1:7650", client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	counter := c.Consumer("counters", "clicks", client.ConsumerOptions{Create: true}) // Create: make an assigned group
	if err := counter.RunAssigned(ctx, count); err != nil {
		log.Fatal(err)
	}
}

// count is called for the messages of a queue one after the other. After an error it gets the same message again.
func count(_ context.Context, d *client.Delivery) error {
	file := fmt.Sprintf("clicks-%d.json", d.Queue)
	s, err := load(file)
	if err != nil || d.Offset < s.Next {
		return err
	}
	s.Keys[d.Key()]++
	s.Next = d.Offset + 1
	log.Printf("queue %d: %q was there %d times", d.Queue, d.Key(), s.Keys[d.Key()])
	return s.save(file)
}

func load(file string) (*sums, error) {
	s := &sums{Keys: map[string]int{}}
	b, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	} else if err != nil {
		return nil, err
	}
	return s, json.Unmarshal(b, s)
}

// save replaces the file as a whole: a crash leaves the old one or the new one.
func (s *sums) save(file string) error {
	b, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if err := os.WriteFile(file+".new", b, 0o644); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}
