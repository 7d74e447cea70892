package client_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// Messages are prefetched, but none waits behind a long job while another consumer is idle.
func TestNothingWaitsBehindALongJob(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 1))
	inHouse(t, func(t *testing.T, h *house) {
		var mu sync.Mutex
		sent, begun := map[string]time.Time{}, map[string]time.Time{}
		handle := func(_ context.Context, d *client.Delivery) error {
			body, err := d.Body()
			if err != nil {
				return err
			}
			var name int
			var length time.Duration
			if _, err := fmt.Sscanf(string(body), "%d %d", &name, &length); err != nil {
				return err
			}
			mu.Lock()
			begun[string(body)] = time.Now()
			mu.Unlock()
			time.Sleep(length)
			return nil
		}
		sender, _ := h.process()
		defer sender.Close()
		if err := sender.CreateTopicWith(t.Context(), "jobs", client.TopicOptions{Queues: 2}); err != nil {
			t.Fatal(err)
		}
		var consumers []*running
		for range 3 {
			c, _ := h.process()
			defer c.Close()
			consumers = append(consumers, start(c, client.ConsumerOptions{}, handle))
		}
		p := sender.Producer(client.ProducerOptions{})
		n := 0
		for range 100 { // bursts of quick jobs, in which a long one lies now and then: never two at a time
			var messages []*client.Message
			long := -1
			if n%25 == 0 {
				long = rnd.IntN(40)
			}
			for i := range 40 {
				length := time.Millisecond
				if i == long {
					length = 2 * time.Second
				}
				messages = append(messages, &client.Message{Body: fmt.Appendf(nil, "%d %d", len(sent), length)})
				mu.Lock()
				sent[string(messages[i].Body)] = time.Now()
				mu.Unlock()
			}
			n++
			if _, err := p.SendBatch(t.Context(), "jobs", messages); err != nil {
				t.Fatal(err)
			}
			time.Sleep(200 * time.Millisecond)
		}
		time.Sleep(5 * time.Second)
		for _, r := range consumers {
			r.stop(t)
		}
		worst := time.Duration(0)
		for name, at := range sent {
			if begun[name].IsZero() {
				t.Errorf("%s was not begun", name)
			}
			worst = max(worst, begun[name].Sub(at))
		}
		t.Logf("the longest wait was %v", worst)
		if worst > 100*time.Millisecond {
			t.Error("a message waited behind a long job")
		}
	})
}

// jobs is what consumers did with messages that are numbered from 0 on.
type jobs struct {
	mu       sync.Mutex
	begun    []int // in the order in which handlers had them
	attempts int   // the highest of any
}

// handler notes the message and takes as long as length says.
func (j *jobs) handler(length func(i int) time.Duration) func(context.Context, *client.Delivery) error {
	return func(_ context.Context, d *client.Delivery) error {
		body, err := d.Body()
		if err != nil {
			return err
		}
		i, err := strconv.Atoi(string(body))
		if err != nil {
			return err
		}
		j.mu.Lock()
		j.begun, j.attempts = append(j.begun, i), max(j.attempts, d.Attempt)
		j.mu.Unlock()
		time.Sleep(length(i))
		return nil
	}
}

// wait returns when so many messages were begun.
func (j *jobs) wait(n int) {
	for begun := 0; begun < n; {
		time.Sleep(time.Millisecond)
		j.mu.Lock()
		begun = len(j.begun)
		j.mu.Unlock()
	}
}

// One worker that reads a topic of one queue gets its messages in the order in which they were sent, however long
// some jobs take, and each at its first attempt, although it takes them ahead; and so does the one that goes on where
// another one has stopped.
func TestOneWorkerKeepsTheOrder(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	for name, o := range map[string]client.ConsumerOptions{
		"by time": {}, "by number": {Prefetch: 20}, "nothing ahead": {Prefetch: -1},
	} {
		t.Run(name, func(t *testing.T) {
			rnd := rand.New(rand.NewPCG(seed, 1))
			inHouse(t, func(t *testing.T, h *house) {
				const n = 2000
				c, _ := h.process()
				defer c.Close()
				if err := c.CreateTopicWith(t.Context(), "jobs", client.TopicOptions{Queues: 1}); err != nil {
					t.Fatal(err)
				}
				lengths := make([]time.Duration, n)
				for i := range lengths {
					switch rnd.IntN(100) {
					case 0:
						lengths[i] = time.Duration(rnd.IntN(400)) * time.Millisecond
					case 1, 2, 3:
						lengths[i] = time.Duration(rnd.IntN(40)) * time.Millisecond
					default:
						lengths[i] = time.Duration(rnd.IntN(1000)) * time.Microsecond
					}
				}
				sent := 0
				var j jobs
				for sent < n || len(j.begun) < n { // consumers take turns
					more := min(rnd.IntN(500), n-sent)
					if more > 0 {
						h.sendFrom(c, "jobs", sent, more)
						sent += more
					}
					enough := len(j.begun) + rnd.IntN(sent-len(j.begun)+1)
					r := start(c, o, j.handler(func(i int) time.Duration { return lengths[i] }))
					j.wait(enough)
					r.stop(t)
				}
				if !slices.IsSorted(j.begun) || len(j.begun) != n || j.attempts != 1 {
					t.Errorf("%d messages, up to %d attempts, in the order %v", len(j.begun), j.attempts, j.begun)
				}
			})
		})
	}
}

// While all workers hang, nothing more is prefetched, and the prefetched messages are released unseen.
func TestNothingIsTakenAheadWhileAllWorkersHang(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		const n = 300
		c, _ := h.process()
		defer c.Close()
		if err := c.CreateTopicWith(t.Context(), "jobs", client.TopicOptions{Queues: 1}); err != nil {
			t.Fatal(err)
		}
		h.sendFrom(c, "jobs", 0, n)
		var j jobs
		r := start(c, client.ConsumerOptions{Workers: 2}, j.handler(func(i int) time.Duration {
			if i/2 == 50 {
				return 300 * time.Millisecond
			}
			return time.Millisecond
		}))
		j.wait(n)
		r.stop(t)
		if got := r.Stats(); j.attempts != 1 || got.Returned > 200 {
			t.Errorf("a message was delivered %d times, %d were given back", j.attempts, got.Returned)
		}
	})
}

// A worker whose messages all come back after a second, and are more than it can handle in that time, begins new ones
// all the same.
func TestPostponedJobsStarveNoNewOnes(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		if err := c.CreateTopicWith(t.Context(), "jobs", client.TopicOptions{Queues: 1}); err != nil {
			t.Fatal(err)
		}
		h.send(c, "jobs", 400)
		var mu sync.Mutex
		begun := map[string]time.Time{}
		r := start(c, client.ConsumerOptions{Workers: 1}, func(_ context.Context, d *client.Delivery) error {
			mu.Lock()
			if id := d.ID.String(); begun[id].IsZero() {
				begun[id] = time.Now()
			}
			mu.Unlock()
			time.Sleep(5 * time.Millisecond)
			return client.ErrPostpone(time.Second)
		})
		time.Sleep(4 * time.Second) // each was begun once
		sent := time.Now()
		h.send(c, "jobs", 16)
		time.Sleep(4 * time.Second)
		r.stop(t)
		n := 0
		for _, at := range begun {
			if !at.Before(sent) {
				n++
			}
		}
		if n != 16 {
			t.Errorf("%d of 16 new messages were begun within 4 s", n)
		}
	})
}
