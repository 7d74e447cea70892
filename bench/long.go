package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// The time is in longParts. The first of them ends with the figures that those at the end are compared with. The
	// first third of each has kills, but not of the last two: a process that lives for long shows what it does not
	// give back.
	longParts      = 6
	longKillParts  = 4
	longSamples    = 120 // in all, but at most ten a minute
	longLeastKills = 500 * time.Millisecond

	longKeyFor   = 10 * time.Second // a unique key is known
	longMaxDelay = 20 * time.Second
	longCutEvery = 3 * time.Second // two of three connections of clients go through the relay
)

// LongOptions say how Long goes about it.
type LongOptions struct {
	RoundsOptions // without Rounds
	Duration      time.Duration
	Rate          int // messages a second of all producers. Each takes up to 600 bytes of this process's memory
}

// LongReport is what Long found.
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
	KeysMissed  uint64 `json:"keys_not_recognised"` // within their time: must be none
	Early       uint64 `json:"delivered_early"`     // must be none
	EarlyMostUs int64  `json:"delivered_early_by_us"`
}

// Broken tells whether the broker has broken a promise, or a figure its bound.
func (r *LongReport) Broken() bool {
	for i := range r.Figures {
		if r.Figures[i].Broken() {
			return true
		}
	}
	return r.RoundsReport.Broken() || r.KeysMissed+r.Early > 0
}

// long is the state of one Long.
type long struct {
	*rounds
	o      LongOptions
	report *LongReport
	relay  *relay
	series figureSeries

	producers                        atomic.Uint64 // that were made
	cuts, died, visits, failures     atomic.Uint64
	delayed, recalled, known, missed atomic.Uint64
	mu                               sync.Mutex
	due                              map[uint64]time.Duration // by number of a delayed message: not before
	early                            uint64
	earlyMost                        time.Duration
}

// Long does everything at once, for long: plain, delayed, keyed and recalled messages; workers that ack, fail,
// forget, give back and ack late; dead letters; consumers that come, leave and die; topics and groups that are made
// and deleted; connections that are cut, and a broker that is killed. Its limits are small, so that all that it keeps
// is replaced many times. What it has in memory and on the disk must be in the end what it was after a sixth of the
// time, within bounds; and as with Rounds nothing may be lost, come back after its ack, or come again without a
// cause.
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

// longArgs are the flags of the broker's n-th start. Old log goes for its age alone, and what would grow without end
// reaches its limit, and is refused.
func longArgs(n int) []string {
	return append(smallLogArgs(n),
		"--limit", "topics=16", "--limit", "groups=16", "--limit", "queues=64", "--limit", "cursors=256", "--limit", "sessions=256",
		"--limit", "unsettled=65536", "--limit", "delayed=65536", "--limit", "unique-keys=32768", "--limit", "sequences=65536")
}

// prepareDeadTopic has the topic of dead letters keep unique keys as long as the other topic does. By itself it keeps
// them for an hour, so they would grow for as long as the run lasts. Only a pop can make it before its first message.
func prepareDeadTopic(ctx context.Context, c *client.Client) error {
	const group, topic = "prepare", protocol.DeadLetterPrefix + workGroup
	s, err := c.Register(ctx, group, client.RegisterOptions{Create: true})
	if err == nil {
		_, err = s.Pop(ctx, client.PopOptions{Topic: topic, Create: true})
		err = errors.Join(err, s.Close(ctx), c.DeleteGroup(ctx, group), c.UpdateTopicWith(ctx, topic, client.TopicOptions{UniqueKeyFor: longKeyFor}))
	}
	if err != nil {
		return fmt.Errorf("bench: topic %s: %w", topic, err)
	}
	return nil
}

// connect has two clients of three go through the relay.
func (l *long) connect(ctx context.Context, addr string, n int) (clients []*client.Client, err error) {
	if l.relay, err = openRelay(addr); err != nil {
		return nil, err
	}
	for i := range n {
		at := l.relay.Addr()
		if i%3 == 2 {
			at = addr
		}
		c, err := dialAll(ctx, at, "leasemq crash long", 1)
		if err != nil {
			closeAll(clients)
			return nil, err
		}
		clients = append(clients, c...)
	}
	return clients, nil
}

// killTimes are the moments of the kills.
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
	return append(times, l.o.Duration) // the state of the process that has lived for long comes back, too
}

// disturb kills the broker, cuts connections, has others come and go, and looks at the figures, until the time is over.
func (l *long) disturb(ctx context.Context) error {
	var beside sync.WaitGroup
	defer beside.Wait()
	defer l.stop()
	began := l.now()
	random := rand.New(rand.NewPCG(l.o.Seed, 1<<32))
	for i, do := range []func(context.Context, *rand.Rand){l.cutLines, l.comeAndDie, l.makeAndDelete} {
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
				return l.broker.endError()
			case <-l.sending.Done():
				return errors.Join(l.first.get(), ctx.Err())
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

// cutLines cuts connections at random moments.
func (l *long) cutLines(_ context.Context, random *rand.Rand) {
	for sleep(l.sending, time.Duration(random.Int64N(int64(2*longCutEvery)))) == nil {
		if l.relay.Cut(random) {
			l.cuts.Add(1)
		}
	}
}

// sample notes the figures as they are.
func (l *long) sample(ctx context.Context, at time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, startPatience)
	defer cancel()
	figures, err := figuresOf(ctx, l.watcher)
	if err != nil {
		return err
	}
	if open, err := descriptorsOf(l.broker.PID()); err == nil {
		figures["descriptors"] = uint64(open)
	}
	if figures["files"], figures["files_bytes"], err = filesOf(l.o.Dir); err != nil {
		return err
	}
	figures["producers_made"], figures["messages_again"] = l.producers.Load(), l.again.Load()
	l.series.add(at, figures)
	return nil
}

// drained waits until no message is to become visible later.
func (l *long) drained(ctx context.Context) error {
	l.o.Say("waiting for what is delayed")
	for late := time.Now().Add(longMaxDelay + startPatience); ; {
		figures, err := figuresOf(ctx, l.watcher)
		if err != nil {
			return err
		}
		if figures["delay_pending"] == 0 {
			return nil
		}
		if time.Now().After(late) {
			return fmt.Errorf("bench: %d messages are still delayed %v after their time", figures["delay_pending"], startPatience)
		}
		if err := sleep(ctx, workStep); err != nil {
			return err
		}
	}
}
