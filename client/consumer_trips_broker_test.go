package client_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/mmaplog"
)

// setting describes a disk and a network in simulated time.
type setting struct{ flush, roundTrip time.Duration }

// trip returns how long a request takes that waits for one flush.
func (s setting) trip() time.Duration { return s.flush + s.roundTrip }

var (
	cloud    = setting{flush: 2 * time.Millisecond, roundTrip: time.Millisecond}
	loopback = setting{flush: 200 * time.Microsecond, roundTrip: 100 * time.Microsecond}
)

// distantConn delays what is written to it, without limiting the bandwidth.
type distantConn struct {
	net.Conn
	fleet   *tripFleet
	packets chan packet
	closed  context.Context
	close   context.CancelFunc
}

type packet struct {
	data  []byte
	dueAt time.Time
}

func newDistantConn(conn net.Conn, k *tripFleet) *distantConn {
	c := &distantConn{Conn: conn, fleet: k, packets: make(chan packet, 1024)}
	c.closed, c.close = context.WithCancel(context.Background())
	go func() {
		for {
			select {
			case p := <-c.packets:
				select {
				case <-time.After(time.Until(p.dueAt)):
					conn.Write(p.data)
				case <-c.closed.Done():
				}
			case <-c.closed.Done():
				return
			}
		}
	}()
	return c
}

func (c *distantConn) Write(b []byte) (int, error) {
	c.fleet.writes.Add(1)
	data := slices.Clone(b)
	select {
	case c.packets <- packet{data, time.Now().Add(c.fleet.roundTrip)}:
		return len(b), nil
	case <-c.closed.Done():
		return 0, net.ErrClosed
	}
}

func (c *distantConn) Close() error {
	c.close()
	return c.Conn.Close()
}

// tripFleet has consumers of one group in a setting, and records when their jobs start.
type tripFleet struct {
	setting
	h         *house
	admin     *client.Client
	consumers []*running
	clients   []*client.Client
	stopping  chan struct{}
	disk      *slowDisk

	server atomic.Pointer[brokertest.Server]
	writes atomic.Int64 // of all clients

	mu      sync.Mutex
	starts  []jobStart
	running map[string]int
}

type jobStart struct {
	key    string
	length time.Duration
	at     time.Time
	beside int // running jobs of its key
}

func (s jobStart) overlaps() bool { return s.beside > 0 }

func inSetting(t *testing.T, s setting, rules client.GroupOptions, f func(t *testing.T, k *tripFleet)) {
	disk := &slowDisk{FS: mmaplog.OS}
	inHouseOn(t, disk, mmaplog.SyncAlways, func(t *testing.T, h *house) {
		k := &tripFleet{
			setting: s, h: h, stopping: make(chan struct{}), running: map[string]int{}, disk: disk,
		}
		k.server.Store(h.server)
		k.admin = k.dial()
		defer k.admin.Close()
		ctx := t.Context()
		if err := errors.Join(
			k.admin.CreateTopicWith(ctx, "jobs", client.TopicOptions{}), k.admin.CreateGroupWith(ctx, "group", rules),
		); err != nil {
			t.Fatal(err)
		}
		disk.delayNs.Store(int64(s.flush))
		f(t, k)
		disk.delayNs.Store(0)
		close(k.stopping)
		for i, r := range k.consumers {
			r.stop(t)
			k.clients[i].Close()
		}
	})
}

func (k *tripFleet) dial() *client.Client {
	c, err := client.Dial(k.h.t.Context(), "broker", client.Options{
		Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := k.server.Load().Dial(ctx, addr)
			if err != nil {
				return nil, err
			}
			return newDistantConn(conn, k), nil
		},
	})
	if err != nil {
		k.h.t.Fatal(err)
	}
	return c
}

// send sends n jobs for each key. The body of a job is its length, as time.ParseDuration reads it.
func (k *tripFleet) send(n int, length time.Duration, keys ...string) {
	var messages []*client.Message
	for range n {
		for _, key := range keys {
			messages = append(messages, &client.Message{OrderKey: key, Body: []byte(length.String())})
		}
	}
	if _, err := k.admin.Producer(client.ProducerOptions{}).SendBatch(k.h.t.Context(), "jobs", messages); err != nil {
		k.h.t.Fatal(err)
	}
}

func (k *tripFleet) addConsumer(workers int) *running {
	c := k.dial()
	r := start(c, client.ConsumerOptions{Workers: workers}, func(_ context.Context, d *client.Delivery) error {
		body, _ := d.Body()
		length, err := time.ParseDuration(string(body))
		key := d.OrderKey()
		k.mu.Lock()
		k.starts = append(k.starts, jobStart{key, length, time.Now(), k.running[key]})
		k.running[key]++
		k.mu.Unlock()
		select {
		case <-time.After(length):
		case <-k.stopping:
		}
		k.mu.Lock()
		defer k.mu.Unlock()
		k.running[key]--
		return err
	})
	k.consumers, k.clients = append(k.consumers, r), append(k.clients, c)
	return r
}

func (k *tripFleet) numStarts() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.starts)
}

// startsIn waits for some time, and returns how many jobs have started meanwhile.
func (k *tripFleet) startsIn(length time.Duration) int {
	before := k.numStarts()
	time.Sleep(length)
	return k.numStarts() - before
}

func (k *tripFleet) startsOf(key string) []jobStart {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(k.starts), func(s jobStart) bool { return s.key != key })
}

// wantPrefetching returns when a consumer holds more jobs than its number in workers.
func (k *tripFleet) wantPrefetching(workers ...int) {
	for range 200 {
		time.Sleep(100 * time.Microsecond)
		for i, r := range k.consumers {
			if s := r.Stats(); int(s.Popped-s.Handled-s.Returned) > workers[i] {
				return
			}
		}
	}
	k.h.t.Error("no consumer has prefetched")
}

const quickJob = 10 * time.Microsecond

// Two keys are too few for prefetching. The test server decides each frame on its own, so a pop can still miss a flush.
func TestAcksAndTheNextPopShareOneWrite(t *testing.T) {
	const workers, trips = 8, 50
	for name, rules := range map[string]client.GroupOptions{"fair": {Fair: true}, "a rate per key": {MaxKeyRate: 100_000}} {
		t.Run(name, func(t *testing.T) {
			inSetting(t, cloud, rules, func(t *testing.T, k *tripFleet) {
				k.send(workers*trips, quickJob, "first", "second")
				k.addConsumer(workers)
				time.Sleep(20 * k.trip())
				before := k.writes.Load()
				started := k.startsIn(trips * k.trip())
				if writes := int(k.writes.Load() - before); started < workers*trips/2 || writes*workers > started*3/2 {
					t.Errorf("%d handlers have started %d jobs with %d writes, in the time of %d trips", workers, started, writes, trips)
				}
			})
		})
	}
}

var prefetchingRules = map[string]client.GroupOptions{"fair": {Fair: true}, "a high rate": {MaxRate: 100_000}}

func TestFairAndRatedGroupsKeepHandlersBusyOverASlowLink(t *testing.T) {
	const workers, length, rounds = 8, 10 * time.Millisecond, 50
	for name, rules := range prefetchingRules {
		t.Run(name, func(t *testing.T) {
			inSetting(t, cloud, rules, func(t *testing.T, k *tripFleet) {
				k.send(10, length, numberedKeys(100)...)
				k.addConsumer(workers)
				time.Sleep(20 * length)
				if started := k.startsIn(rounds * length); started < workers*rounds*95/100 {
					t.Errorf("the handlers have started %d of %d possible jobs", started, workers*rounds)
				}
			})
		})
	}
}

func TestTenantWithLongJobsLeavesHandlersToPrefetchedTenants(t *testing.T) {
	for _, fleet := range [][]int{{8}, {1, 1}, {1, 2, 4}} {
		t.Run(fmt.Sprint(fleet), func(t *testing.T) {
			inSetting(t, cloud, client.GroupOptions{Fair: true}, func(t *testing.T, k *tripFleet) {
				const tenants, jobsEach = 40, 30
				k.send(jobsEach, 200*time.Microsecond, numberedKeys(tenants)...)
				for _, workers := range fleet {
					k.addConsumer(workers)
				}
				time.Sleep(40 * time.Millisecond)
				k.wantPrefetching(fleet...)
				k.send(20, time.Minute, "slow")
				time.Sleep(5 * time.Millisecond)
				sentAt := time.Now()
				k.send(1, quickJob, "small")
				time.Sleep(2 * time.Second)
				if waited := k.startsOf("small"); len(waited) == 0 || waited[0].at.Sub(sentAt) > 100*time.Millisecond {
					t.Errorf("the small tenant's job was sent at %v, and has the starts %v", sentAt, waited)
				}
				for _, key := range numberedKeys(tenants) {
					if n := len(k.startsOf(key)); n != jobsEach {
						t.Errorf("%s has started %d of %d jobs", key, n, jobsEach)
					}
				}
			})
		})
	}
}

// If a consumer prefetched some jobs of a burst, they would wait behind jobs that are longer than it expects. The other
// consumers would meanwhile be idle, because the big tenant could not get a second job.
func TestBurstOfSmallTenantsThatFitsIntoTheFleetStartsAtOnce(t *testing.T) {
	const consumers, workers, bursts, tenants = 16, 2, 4, 28
	const smallJob, bigJob = 45 * time.Millisecond, 5 * time.Millisecond
	inSetting(t, cloud, client.GroupOptions{Fair: true}, func(t *testing.T, k *tripFleet) {
		k.send(2500, bigJob, "big")
		for range consumers {
			k.addConsumer(workers)
		}
		for burst := range bursts {
			time.Sleep(2 * smallJob)
			k.send(1, smallJob, numberedKeys(tenants)...)
			time.Sleep(smallJob)
			for _, key := range numberedKeys(tenants) {
				if len(k.startsOf(key)) <= burst {
					t.Errorf("the job of %s in burst %d has not started after %v", key, burst, smallJob)
				}
			}
		}
	})
}

func TestPrefetchedJobsOfARatedGroupKeepTheirOrderWhenTheBrokerRestarts(t *testing.T) {
	inSetting(t, cloud, client.GroupOptions{MaxRate: 100_000, Ordered: true}, func(t *testing.T, k *tripFleet) {
		const keys, jobsEach = 40, 30
		for i := range time.Duration(jobsEach) {
			k.send(1, 500*time.Microsecond+i, numberedKeys(keys)...)
		}
		k.addConsumer(2)
		k.addConsumer(2)
		time.Sleep(60 * time.Millisecond)
		k.wantPrefetching(2, 2)
		k.disk.delayNs.Store(0)
		k.h.restart(0)
		k.server.Store(k.h.server)
		k.disk.delayNs.Store(int64(k.flush))
		time.Sleep(10 * time.Second)
		for _, key := range numberedKeys(keys) {
			starts := k.startsOf(key)
			isSorted := slices.IsSortedFunc(starts, func(a, b jobStart) int { return cmp.Compare(a.length, b.length) })
			if len(starts) != jobsEach || !isSorted || slices.ContainsFunc(starts, jobStart.overlaps) {
				t.Errorf("%s has the starts %v", key, starts)
			}
		}
	})
}

// mostUnacked watches r for some time, and returns the most finished jobs that a kill could have repeated.
func mostUnacked(r *running, watch time.Duration) (most uint64) {
	const every = 37 * time.Microsecond
	for range watch / every {
		time.Sleep(every)
		s := r.Stats()
		most = max(most, s.Handled-min(s.Acked, s.Handled))
	}
	return most
}

func TestQuickLinkLeavesFewFinishedJobsUnacked(t *testing.T) {
	const workers, jobs = 8, 20_000
	const atMost = 1500 // what is gathered in 1 ms, and one request
	for name, rules := range map[string]client.GroupOptions{"plain": {}, "ordered": {Ordered: true}} {
		t.Run(name, func(t *testing.T) {
			inSetting(t, loopback, rules, func(t *testing.T, k *tripFleet) {
				k.send(jobs/5000, quickJob, numberedKeys(5000)...)
				if most := mostUnacked(k.addConsumer(workers), 25*time.Millisecond); most == 0 || most > atMost {
					t.Errorf("up to %d finished jobs were not acked, want at most %d", most, atMost)
				}
			})
		})
	}
}

// Without prefetching, each handler would start one job in each trip.
func TestFairAndRatedGroupsPrefetchOverAQuickLink(t *testing.T) {
	const workers, trips = 8, 20
	for name, rules := range prefetchingRules {
		t.Run(name, func(t *testing.T) {
			inSetting(t, loopback, rules, func(t *testing.T, k *tripFleet) {
				k.send(50, quickJob, numberedKeys(100)...)
				k.addConsumer(workers)
				time.Sleep(trips * k.trip())
				if started := k.startsIn(trips * k.trip()); started < workers*trips*5/4 {
					t.Errorf("%d handlers have started %d jobs in the time of %d trips", workers, started, trips)
				}
			})
		})
	}
}

func TestBacklogStreamsOverASlowLink(t *testing.T) {
	// With two pops at a time, the limit would be 512 jobs in each round trip.
	distant, trips := setting{flush: 2 * time.Millisecond, roundTrip: 5 * time.Millisecond}, 10
	inSetting(t, distant, client.GroupOptions{}, func(t *testing.T, k *tripFleet) {
		k.send(30_000, quickJob, "")
		k.addConsumer(8)
		time.Sleep(10 * k.roundTrip)
		if perTrip := k.startsIn(time.Duration(trips)*k.roundTrip) / trips; perTrip < 1024 {
			t.Errorf("%d jobs have started in each round trip", perTrip)
		}
	})
}
