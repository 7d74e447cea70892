package main

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/leasemq/leasemq/internal/bench/events"
)

// bodyCounter is a producer and an ownClient that counts how often it gets each body.
type bodyCounter struct {
	swallowingBroker
	ownClient
	mu    sync.Mutex
	times map[string]int
}

func (c *bodyCounter) post(bodies [][]byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, body := range bodies {
		c.times[string(body)]++
	}
	return nil
}

func (c *bodyCounter) send(_ context.Context, body []byte) error { return c.post([][]byte{body}) }
func (c *bodyCounter) close()                                    {}

// A body that recurred within a batch would let a codec shrink it to nothing.
func TestNoEventRecursWithinAWindow(t *testing.T) {
	b := &run{w: workload{size: 1024, events: events.Pool(1024)}}
	batched := &bodyCounter{times: map[string]int{}}
	if _, _, err := b.send(t.Context(), []producer{batched}, upTo(postWindow)); err != nil {
		t.Fatal(err)
	}
	const senders = 8
	single, more := &bodyCounter{times: map[string]int{}}, upTo(postWindow*postBatch)
	if err := b.sendEach(t.Context(), []ownClient{single}, senders, more); err != nil {
		t.Fatal(err)
	}
	if len(batched.times) != postWindow || len(single.times) != postWindow {
		t.Errorf("of %d bodies, %d differ in batches and %d in single sends",
			postWindow, len(batched.times), len(single.times))
	}
}

func TestNoRandomBodyRecursWithinABatch(t *testing.T) {
	b, batched := &run{w: workload{size: 100}}, &bodyCounter{times: map[string]int{}}
	if _, _, err := b.send(t.Context(), []producer{batched}, upTo(postWindow)); err != nil {
		t.Fatal(err)
	}
	if len(batched.times) != postWindow {
		t.Errorf("of %d bodies, %d differ", postWindow, len(batched.times))
	}
}

func TestKafkaTriesEachCodecWithJSON(t *testing.T) {
	w := workload{sends: true, flushed: true, codecs: []string{"lz4", "zstd"}}
	var tried []string
	for _, way := range (kafka{}).ways(w) {
		tried = append(tried, kafka{}.tunedFor(w, way).tuning.codec)
	}
	if !slices.Equal(tried, w.codecs) {
		t.Errorf("the ways use the codecs %q", tried)
	}
}

func TestTableShowsOnlyTheBytesThatWereCounted(t *testing.T) {
	results := []*result{{Work: "consume", Peer: "leasemq", Rounds: []metrics{{Taken: 1, WireBytes: 2100}}}}
	table := rows(workload{id: "consume", takes: true}, results, "leasemq")
	text := strings.Join(slices.Concat(table...), "|")
	if !strings.Contains(text, "2,100 B") || strings.Contains(text, "on the disk per message") {
		t.Errorf("got %s", text)
	}
}
