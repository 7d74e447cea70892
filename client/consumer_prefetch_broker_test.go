package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// keyedFleet has consumers of one group with key rules, and records when they start the jobs of each key.
type keyedFleet struct {
	h         *house
	admin     *client.Client
	consumers []*running
	clients   []*client.Client
	latency   time.Duration // of the consumers' connections

	mu      sync.Mutex
	sent    map[string]int
	starts  map[string][]time.Time
	running map[string]int
}

// inKeyedFleet runs f, and stops the consumers that it has started.
func inKeyedFleet(t *testing.T, rules client.GroupOptions, f func(t *testing.T, k *keyedFleet)) {
	inHouse(t, func(t *testing.T, h *house) {
		k := &keyedFleet{h: h, latency: 2 * time.Millisecond, sent: map[string]int{}, starts: map[string][]time.Time{}, running: map[string]int{}}
		k.admin, _ = h.process()
		defer k.admin.Close()
		ctx := t.Context()
		if err := errors.Join(
			k.admin.CreateTopicWith(ctx, "jobs", client.TopicOptions{}), k.admin.CreateGroupWith(ctx, "group", rules),
		); err != nil {
			t.Fatal(err)
		}
		f(t, k)
		for i, r := range k.consumers {
			r.stop(t)
			k.clients[i].Close()
		}
	})
}

// send sends n jobs for each key. The body of a job is its number within its key.
func (k *keyedFleet) send(n int, keys ...string) {
	var messages []*client.Message
	for range n {
		for _, key := range keys {
			messages = append(messages, &client.Message{OrderKey: key, Body: fmt.Append(nil, k.sent[key])})
			k.sent[key]++
		}
	}
	if _, err := k.admin.Producer(client.ProducerOptions{}).SendBatch(k.h.t.Context(), "jobs", messages); err != nil {
		k.h.t.Fatal(err)
	}
}

// addConsumer starts a consumer whose handler sleeps. If isOrdered is set, it checks the order of each key.
func (k *keyedFleet) addConsumer(workers int, isOrdered bool, length func(key string) time.Duration) *running {
	c, err := client.Dial(k.h.t.Context(), "broker", client.Options{
		Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := k.h.server.Dial(ctx, addr)
			return lateReader{conn, k.latency}, err
		},
	})
	if err != nil {
		k.h.t.Fatal(err)
	}
	r := start(c, client.ConsumerOptions{Workers: workers}, func(_ context.Context, d *client.Delivery) error {
		body, err := d.Body()
		key := d.OrderKey()
		k.mu.Lock()
		if isOrdered && (string(body) != strconv.Itoa(len(k.starts[key])) || k.running[key] > 0 || d.Attempt != 1) {
			k.h.t.Errorf("job %s of %s starts after %d others, beside %d, as attempt %d",
				body, key, len(k.starts[key]), k.running[key], d.Attempt)
		}
		k.starts[key] = append(k.starts[key], time.Now())
		k.running[key]++
		k.mu.Unlock()
		time.Sleep(length(key))
		k.mu.Lock()
		defer k.mu.Unlock()
		k.running[key]--
		return err
	})
	k.consumers, k.clients = append(k.consumers, r), append(k.clients, c)
	return r
}

// lateReader delays what the broker sends.
type lateReader struct {
	net.Conn
	by time.Duration
}

func (c lateReader) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	time.Sleep(c.by)
	return n, err
}

func (k *keyedFleet) startsOf(key string) []time.Time {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.starts[key]
}

func numberedKeys(n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint("key-", i))
	}
	return keys
}

func lasting(length time.Duration) func(string) time.Duration {
	return func(string) time.Duration { return length }
}

// mostHeld watches r for some time, and returns the most jobs that it has held at once.
func mostHeld(r *running, watch time.Duration) (most uint64) {
	for range watch / time.Millisecond {
		time.Sleep(time.Millisecond)
		s := r.Stats()
		most = max(most, s.Popped-s.Handled-s.Returned)
	}
	return most
}

func TestPrefetchedKeysMoveOnFromALongJobInOrder(t *testing.T) {
	inKeyedFleet(t, client.GroupOptions{Ordered: true}, func(t *testing.T, k *keyedFleet) {
		length := func(key string) time.Duration {
			if key == "long" {
				return time.Minute
			}
			return 100 * time.Microsecond
		}
		keys := numberedKeys(40)
		k.send(10, keys...)
		first := k.addConsumer(1, true, length)
		if most := mostHeld(first, time.Second); most < 10 {
			t.Errorf("the consumer has held at most %d jobs", most)
		}
		sentAt := time.Now()
		k.send(1, append(numberedKeys(20), append([]string{"long"}, keys[20:]...)...)...)
		time.Sleep(10 * time.Millisecond)
		k.addConsumer(1, true, length)
		time.Sleep(time.Second)
		for _, key := range keys {
			if starts := k.startsOf(key); len(starts) != 11 || starts[10].Sub(sentAt) > 100*time.Millisecond {
				t.Errorf("%s: %d jobs have started, the last after %v", key, len(starts), starts[len(starts)-1].Sub(sentAt))
			}
		}
		if first.Stats().Returned == 0 {
			t.Error("no job has waited behind the long one")
		}
		time.Sleep(time.Minute)
	})
}

// If the quick tenant's jobs were prefetched, they would count as leased, and the slow tenant would get as many.
func TestSlowTenantGetsOnlyItsShareBesideAQuickOne(t *testing.T) {
	inKeyedFleet(t, client.GroupOptions{Fair: true}, func(t *testing.T, k *keyedFleet) {
		const workers = 8
		k.send(2000, "quick")
		k.addConsumer(workers, false, func(key string) time.Duration {
			if key == "slow" {
				return time.Minute
			}
			return time.Millisecond
		})
		time.Sleep(50 * time.Millisecond)
		k.send(workers, "slow")
		time.Sleep(100 * time.Millisecond)
		k.send(1, "small")
		time.Sleep(30 * time.Millisecond)
		if slow, small := len(k.startsOf("slow")), len(k.startsOf("small")); slow == workers || small == 0 {
			t.Errorf("the slow tenant has %d of %d handlers, and the small tenant has started %d jobs", slow, workers, small)
		}
		time.Sleep(3 * time.Minute)
	})
}

func TestOneKeyCostsOnePopPerJob(t *testing.T) {
	inKeyedFleet(t, client.GroupOptions{Ordered: true}, func(t *testing.T, k *keyedFleet) {
		const jobs = 100
		k.send(jobs, "only")
		r := k.addConsumer(1, true, lasting(100*time.Microsecond))
		time.Sleep(5 * time.Second)
		stats, err := admin.Stats(t.Context(), k.admin)
		if err != nil {
			t.Fatal(err)
		}
		pops := stats[slices.IndexFunc(stats, func(s admin.Stat) bool { return s.Name == "requests_pop" })].Value
		if started := len(k.startsOf("only")); started != jobs || pops > jobs+jobs/10 {
			t.Errorf("%d jobs have started after %d pops", started, pops)
		}
		k.send(10, numberedKeys(40)...)
		if most := mostHeld(r, time.Second); most < 10 {
			t.Errorf("with more keys, the consumer has held at most %d jobs", most)
		}
	})
}

func TestOnlyARateTurnsPrefetchingOffInARunningConsumer(t *testing.T) {
	inKeyedFleet(t, client.GroupOptions{MaxPerKey: 3}, func(t *testing.T, k *keyedFleet) {
		const workers = 2
		k.send(60, numberedKeys(20)...)
		r := k.addConsumer(workers, false, lasting(time.Millisecond))
		for _, perSecond := range []int{client.NoKeyLimit, 100, client.NoKeyLimit} {
			limit := client.KeyLimit{Running: new(3), PerSecond: perSecond}
			if err := k.admin.SetKeyLimit(t.Context(), "group", "key-0", limit); err != nil {
				t.Fatal(err)
			}
			time.Sleep(50 * time.Millisecond)
			if most := mostHeld(r, 100*time.Millisecond); (most > 2*workers) != (perSecond == client.NoKeyLimit) {
				t.Errorf("with a key's rate of %d, the consumer has held up to %d jobs", perSecond, most)
			}
		}
	})
}

// A consumer that prefetched more than it needs to bridge a pop would hoard keys, and leave the others idle.
func TestConsumersShareAFewKeys(t *testing.T) {
	const keys, jobsPerKey = 32, 25
	for _, length := range []time.Duration{time.Millisecond, 10 * time.Millisecond} {
		t.Run(length.String(), func(t *testing.T) {
			inKeyedFleet(t, client.GroupOptions{Ordered: true}, func(t *testing.T, k *keyedFleet) {
				k.latency = 0
				for range keys / 8 {
					k.addConsumer(8, true, lasting(length))
				}
				time.Sleep(time.Second)
				sentAt := time.Now()
				k.send(jobsPerKey, numberedKeys(keys)...)
				time.Sleep(time.Minute)
				var took time.Duration
				for _, key := range numberedKeys(keys) {
					took = max(took, k.startsOf(key)[jobsPerKey-1].Sub(sentAt)+length)
				}
				if best := jobsPerKey * length; took > best*5/4 {
					t.Errorf("the jobs have taken %v of simulated time, and could take %v", took, best)
				}
			})
		})
	}
}
