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

// sums are the counts of one queue. Next and Newest are saved with them, so that a redelivered message counts once.
type sums struct {
	Next   uint64 // the offset after the last message that was counted
	Newest string // the greatest id of a message that was counted
	Keys   map[string]int
}

// counted reports whether d is a redelivery. The offset alone cannot tell: offsets are used again after a restore, and
// after a topic is deleted and created again. A message that was sent since then has a greater id.
func (s *sums) counted(d *client.Delivery) bool {
	return d.Offset < s.Next && d.ID.String() <= s.Newest
}

func main() {
	signal.Ignore(syscall.SIGPIPE) // a closed log pipe must not end the program
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	c, err := client.Dial(ctx, "127.0.0.1:7650", client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	counter := c.Consumer("counters", "clicks", client.ConsumerOptions{Create: true})
	if err := counter.RunAssigned(ctx, count); err != nil {
		log.Fatal(err)
	}
}

// count is called for the messages of a queue one after the other. After an error it gets the same message again.
func count(_ context.Context, d *client.Delivery) error {
	file := fmt.Sprintf("clicks-%d.json", d.Queue)
	s, err := load(file)
	if err != nil || s.counted(d) {
		return err
	}
	s.Keys[d.Key()]++
	s.Next, s.Newest = d.Offset+1, max(s.Newest, d.ID.String())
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
	if err := os.WriteFile(file+".new", b, 0o600); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}
