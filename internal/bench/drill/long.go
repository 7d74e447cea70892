package drill

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/bench/relay"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// A run has longParts equal parts. The metrics at the end of the first part are the baseline for those at the end
	// of the run. The broker is killed in the first third of each of the first longKillParts parts. The last two parts
	// have no kills, because only a long-lived process reveals leaks.
	longParts      = 6
	longKillParts  = 4
	longSamples    = 120 // per run; more if they would be over 6 s apart
	longLeastKills = 500 * time.Millisecond

	longKeyFor   = 10 * time.Second // how long the topic remembers a unique key
	longMaxDelay = 20 * time.Second
	longCutEvery = 3 * time.Second // the mean time between two cuts by the relay
)

// LongOptions configure Long.
type LongOptions struct {
	RoundsOptions // Rounds is ignored
	Duration      time.Duration
	Rate          int // total messages per second; each message takes up to 600 bytes in this process
}

// LongReport is the result of Long.
type LongReport struct {
	RoundsReport
	Figures []FigureVerdict `json:"figures"`

	Cuts        uint64 `json:"connections_cut"`
	Died        uint64 `json:"consumers_died"`
	Visits      uint64 `json:"topics_and_groups_deleted"`
	Failures    uint64 `json:"failures"`
	Delayed     uint64 `json:"delayed"`
	Recalled    uint64 `json:"recalled"`
	KeysKnown   uint64 `json:"keys_recognised"`
	KeysMissed  uint64 `json:"keys_not_recognised"` // duplicates stored within the key's window; must be 0
	Early       uint64 `json:"delivered_early"`     // must be 0
	EarlyMostUs int64  `json:"delivered_early_by_us"`
}

// Broken reports whether the broker has violated a guarantee, or a metric has exceeded its bound.
func (r *LongReport) Broken() bool {
	grown := slices.ContainsFunc(r.Figures, func(v FigureVerdict) bool { return v.Broken() })
	return grown || r.RoundsReport.Broken() || r.KeysMissed+r.Early > 0
}

// long is the state of one Long.
type long struct {
	*rounds
	o          LongOptions
	report     *LongReport
	relay      *relay.Relay
	brokerAddr string
	series     metricSeries

	producers                        atomic.Uint64 // the number of producers created
	cuts, died, visits, failures     atomic.Uint64
	delayed, recalled, known, missed atomic.Uint64
	mu                               sync.Mutex
	due                              map[uint64]time.Duration // the earliest delivery time, by message number
	early                            uint64
	earlyMost                        time.Duration
}

// Long is a soak test that looks for leaks. It sends plain, delayed, keyed and recalled messages. Its workers ack,
// fail, abandon and release messages, or ack them late, and some messages become dead letters. Consumers join, leave
// and die, topics and groups are created and deleted, connections are cut, and the broker is killed.
//
// The broker's limits are small, so all its state is replaced many times. Its memory and disk usage at the end must be
// within bounds of those after a sixth of the time. As in Rounds, no message may be lost, or be delivered again after
// its ack or without a cause.
func Long(ctx context.Context, o LongOptions) (report LongReport, err error) {
	l := &long{o: o, report: &report, rounds: newRounds(o.RoundsOptions, &report.RoundsReport), due: map[uint64]time.Duration{}}
	l.load = roundsLoad{
		args: longArgs, rules: roundsRules, topic: client.TopicOptions{Queues: roundsQueues, UniqueKeyFor: longKeyFor},
		prepare: prepareDeadTopic, connect: l.connect, produce: l.produce, treat: l.treat, disturb: l.disturb, drained: l.drained,
	}
	err = l.run(ctx)
	if l.relay != nil {
		l.relay.Close()
	}
	if err != nil {
		return report, err
	}
	report.Figures, err = l.series.judge(o.Duration)
	report.Cuts, report.Died, report.Visits, report.Failures = l.cuts.Load(), l.died.Load(), l.visits.Load(), l.failures.Load()
	report.Delayed, report.Recalled = l.delayed.Load(), l.recalled.Load()
	report.KeysKnown, report.KeysMissed = l.known.Load(), l.missed.Load()
	report.Early, report.EarlyMostUs = l.early, l.earlyMost.Microseconds()
	return report, err
}

// longArgs returns the flags for the broker's n-th start. The log is deleted by age only. The limits are low, so that
// anything that grows without bound causes a refusal.
func longArgs(n int) []string {
	return append(smallLogArgs(n),
		"--limit", "topics=16", "--limit", "groups=16", "--limit", "queues=64", "--limit", "cursors=256", "--limit", "sessions=256",
		"--limit", "unsettled=65536", "--limit", "delayed=65536", "--limit", "unique-keys=32768", "--limit", "sequences=65536")
}

// prepareDeadTopic gives the dead-letter topic the same window for unique keys as the main topic. With its default of
// an hour, the keys would grow throughout the run. Only a pop can create this topic before its first message.
func prepareDeadTopic(ctx context.Context, c *client.Client) error {
	const group, topic = "prepare", protocol.DeadLetterPrefix + workGroup
	s, err := c.Register(ctx, group, client.RegisterOptions{Create: true})
	if err == nil {
		_, err = s.Pop(ctx, client.PopOptions{Topic: topic, Create: true})
		err = errors.Join(err, s.Close(ctx), admin.DeleteGroup(ctx, c, group), c.UpdateTopicWith(ctx, topic, client.TopicOptions{UniqueKeyFor: longKeyFor}))
	}
	if err != nil {
		return fmt.Errorf("bench: topic %s: %w", topic, err)
	}
	return nil
}

// connect opens the relay and connects n clients, two of every three through the relay.
func (l *long) connect(ctx context.Context, addr string, n int) (clients []*client.Client, err error) {
	l.brokerAddr = addr
	if l.relay, err = relay.Open(addr); err != nil {
		return nil, err
	}
	for i := range n {
		at := l.relay.Addr()
		if i%3 == 2 {
			at = addr
		}
		c, err := rig.DialAll(ctx, at, rig.Quiet("leasemq crash long"), 1)
		if err != nil {
			rig.CloseAll(clients)
			return nil, err
		}
		clients = append(clients, c...)
	}
	return clients, nil
}

// killTimes returns the random times of the kills, relative to the start.
func (l *long) killTimes(random *rand.Rand) (times []time.Duration) {
	part := l.o.Duration / longParts
	for n := range longKillParts {
		most := part / 3 / 5
		for at := time.Duration(0); ; {
			at += max(time.Duration(random.Int64N(int64(most))), longLeastKills)
			if at > part/3 {
				break
			}
			times = append(times, time.Duration(n)*part+at)
		}
	}
	return append(times, l.o.Duration) // a last kill tests recovery of the long-lived process's state
}

// disturb kills the broker, cuts connections, creates short-lived consumers, topics and groups, and samples the
// metrics, until the time is over.
func (l *long) disturb(ctx context.Context) error {
	var beside sync.WaitGroup
	defer beside.Wait()
	defer l.stop()
	began := l.now()
	random := rand.New(rand.NewPCG(l.o.Seed, 1<<32))
	for i, do := range []func(context.Context, *rand.Rand){l.cutConnections, l.comeAndDie, l.makeAndDelete} {
		random := rand.New(rand.NewPCG(l.o.Seed, 1<<33+uint64(i)))
		beside.Go(func() { do(ctx, random) })
	}
	look := time.NewTicker(min(l.o.Duration/longSamples, 6*time.Second))
	defer look.Stop()
	for _, at := range l.killTimes(random) {
		for over := time.After(began + at - l.now()); over != nil; {
			select {
			case <-look.C:
				if err := l.sample(ctx, l.now()-began); err != nil {
					return err
				}
			case <-over:
				over = nil
			case <-l.broker.Done():
				return l.broker.EndError()
			case <-l.sending.Done():
				return errors.Join(l.first.Get(), ctx.Err())
			}
		}
		if err := l.awaitWork(ctx); err != nil {
			return err
		}
		if err := l.kill(ctx); err != nil {
			return err
		}
	}
	return nil
}

// cutConnections cuts connections at random times.
func (l *long) cutConnections(_ context.Context, random *rand.Rand) {
	for rig.Sleep(l.sending, time.Duration(random.Int64N(int64(2*longCutEvery)))) == nil {
		if l.relay.Cut(random) {
			l.cuts.Add(1)
		}
	}
}

// sample records the current metrics of the broker, its process and its data directory.
func (l *long) sample(ctx context.Context, at time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, rig.StartPatience)
	defer cancel()
	metrics, err := rig.FetchMetrics(ctx, l.watcher)
	if err != nil {
		return err
	}
	if open, err := descriptorsOf(l.broker.PID()); err == nil {
		metrics["descriptors"] = uint64(open)
	}
	if metrics["files"], metrics["files_bytes"], err = filesOf(l.o.Dir); err != nil {
		return err
	}
	metrics["producers_made"], metrics["messages_again"] = l.producers.Load(), l.again.Load()
	l.series.add(at, metrics)
	return nil
}

// drained waits until no message is delayed.
func (l *long) drained(ctx context.Context) error {
	l.o.Say("waiting for what is delayed")
	for late := time.Now().Add(longMaxDelay + rig.StartPatience); ; {
		metrics, err := rig.FetchMetrics(ctx, l.watcher)
		if err != nil {
			return err
		}
		if metrics["delay_pending"] == 0 {
			return nil
		}
		if time.Now().After(late) {
			return fmt.Errorf("bench: %d messages are still delayed %v after their time", metrics["delay_pending"], rig.StartPatience)
		}
		if err := rig.Sleep(ctx, workStep); err != nil {
			return err
		}
	}
}

// descriptorsOf returns the number of open file descriptors of a process. It needs Linux.
func descriptorsOf(pid int) (int, error) {
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	return len(open), err
}
