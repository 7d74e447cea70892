package client_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// ledger is what the handlers of a chaos test know of each message.
type ledger struct {
	t    *testing.T
	seed uint64

	mu      sync.Mutex
	rnd     *rand.Rand
	running map[client.MessageID]int
	said    map[*client.Delivery]bool // that the work is done
	settled map[client.MessageID]int
	told    int
	refused map[client.MessageID][]error
}

// chance is a random number below n.
func (l *ledger) chance(n int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rnd.IntN(n)
}

// handle works for a while, and stops when its context is cancelled.
func (l *ledger) handle(ctx context.Context, d *client.Delivery) (err error) {
	l.mu.Lock()
	if l.running[d.ID]++; l.running[d.ID] > 1 {
		l.t.Errorf("seed %d: two handlers have %s, attempt %d", l.seed, d.ID, d.Attempt)
	}
	work, fate := time.Duration(l.rnd.IntN(120_000))*time.Millisecond, l.rnd.IntN(10)
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.running[d.ID]--
		l.said[d] = err == nil
	}()
	timer := time.NewTimer(work)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	switch fate {
	case 0:
		return errors.New("no luck")
	case 1:
		return client.ErrPostpone(time.Second)
	}
	return nil
}

func (l *ledger) onSettled(d *client.Delivery, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	done, known := l.said[d]
	if !known {
		l.t.Errorf("seed %d: told twice of %s, or before its handler returned", l.seed, d.ID)
	}
	delete(l.said, d)
	if l.told++; done && err == nil {
		l.settled[d.ID]++
	}
	if done && err != nil {
		l.refused[d.ID] = append(l.refused[d.ID], err)
	}
}

// trouble breaks connections, drops and delays frames of ops, and calls the functions in more with a duration, for a
// few minutes. It then repairs everything.
func (l *ledger) trouble(h *house, lines []*line, more []func(time.Duration), ops ...protocol.Opcode) {
	minutes := time.Duration(testsize.Choose(6, 10, 30))
	for end := time.Now().Add(minutes * time.Minute); time.Now().Before(end); {
		time.Sleep(time.Duration(l.chance(20_000)) * time.Millisecond)
		way, op, to := lines[l.chance(len(lines))], ops[l.chance(len(ops))], brokertest.Direction(l.chance(2))
		within := time.Duration(l.chance(25_000)) * time.Millisecond
		const kinds = 4
		switch kind := l.chance(kinds + len(more)); kind {
		case 0:
			way.set(true)
			time.Sleep(within)
			way.set(false)
		case 1:
			h.server.CutAll()
		case 2:
			h.server.Drop(to, op, 1+l.chance(3))
		case 3:
			if op == protocol.OpPop {
				continue // on a real connection nothing overtakes a pop or its answer, and deadlines are reckoned from that
			}
			h.server.Hold(to, op)
			time.Sleep(within)
			h.server.Pass(to, op)
		default:
			more[kind-kinds](within)
		}
	}
	for _, op := range ops {
		h.server.Pass(brokertest.ToBroker, op)
		h.server.Pass(brokertest.ToClients, op)
	}
	h.server.CutAll() // what was dropped would else be waited for
}

// troubledWorkers has a worker for each rule that must prevent an overlap. A proxy refuses connections while the broker
// is up.
var troubledWorkers = []struct {
	behindProxy, isProxyUnstated bool
	options                      client.ConsumerOptions
}{
	{},
	{options: client.ConsumerOptions{Prefetch: 3, CloseGrace: 2 * time.Second}},
	{options: client.ConsumerOptions{Prefetch: 6}, behindProxy: true},
	{options: client.ConsumerOptions{OnOutage: client.StopInOutage, CloseGrace: closeGrace}, isProxyUnstated: true},
}

// Whatever happens to connections, frames and the broker, two handlers that obey their contexts never work on one
// message at the same time. Each message is finished once, and OnSettled is called once for each handler call.
func TestConsumersInTrouble(t *testing.T) {
	for run := range uint64(testsize.Choose(1, 1, 3)) {
		disk := &slowDisk{FS: mmaplog.OS}
		inHouseOn(t, disk, mmaplog.SyncAlways, func(t *testing.T, h *house) {
			seed := testsize.Seed() + run
			l := &ledger{
				t: t, seed: seed, rnd: rand.New(rand.NewPCG(seed, 1)), running: map[client.MessageID]int{},
				said: map[*client.Delivery]bool{}, settled: map[client.MessageID]int{}, refused: map[client.MessageID][]error{},
			}
			const n = 300
			admin, _ := h.process()
			defer admin.Close()
			if err := plumbing.CreateGroup(t.Context(), admin, "group", protocol.GroupRules{
				MaxFailures: 255, MaxExpiries: 255, MaxSessionLosses: 255, BackOff: protocol.BackOffFixed, BackOffMinMs: 1000,
			}); err != nil {
				t.Fatal(err)
			}
			h.send(admin, "jobs", n)
			var lines []*line
			var all sync.WaitGroup
			ctx, stop := context.WithCancel(context.Background())
			defer stop()
			var consumers []*client.Consumer
			for _, w := range troubledWorkers {
				c, way := h.processWith(client.Options{BehindProxy: w.behindProxy})
				defer c.Close()
				way.isProxy = w.behindProxy || w.isProxyUnstated
				lines = append(lines, way)
				w.options.Workers, w.options.Create, w.options.OnSettled = 3, true, l.onSettled
				k := c.Consumer("group", "jobs", w.options)
				consumers = append(consumers, k)
				all.Go(func() {
					if err := k.Run(ctx, l.handle); err != nil {
						t.Errorf("seed %d: Run: %v", seed, err)
					}
				})
			}
			restart := func(downtime time.Duration) { h.restart(downtime, lines...) }
			commitSlowly := func(each time.Duration) { // it goes on during the next trouble
				disk.delayNs.Store(int64(each / 2))
				time.AfterFunc(2*each, func() { disk.delayNs.Store(0) })
			}
			l.trouble(h, lines, []func(time.Duration){restart, commitSlowly},
				protocol.OpHeartbeat, protocol.OpAck, protocol.OpChangeInvisible, protocol.OpRegister, protocol.OpPop)
			for deadline := time.Now().Add(time.Hour); ; time.Sleep(time.Minute) {
				l.mu.Lock()
				done := len(l.settled)
				l.mu.Unlock()
				if done == n {
					break
				}
				if time.Now().After(deadline) {
					t.Errorf("seed %d: %d of %d messages are settled", seed, done, n)
					for id, errs := range l.refused {
						if l.settled[id] == 0 {
							t.Logf("%s: %v", id, errs)
						}
					}
					break
				}
			}
			stop()
			all.Wait()
			for id, times := range l.settled {
				if times != 1 {
					t.Errorf("seed %d: %s was settled %d times", seed, id, times)
				}
			}
			if len(l.said) > 0 {
				t.Errorf("seed %d: %d hand-outs were not told of", seed, len(l.said))
			}
			for i, k := range consumers {
				t.Logf("consumer %d: %+v", i, k.Stats())
			}
		})
	}
}
