package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// deathsWorkload implements "leasemq bench deaths".
type deathsWorkload struct {
	workers  int
	timeout  time.Duration
	patience time.Duration
	grace    time.Duration
	frozen   bool
	waiting  bool
	assigned bool
}

// afterGrace is how soon after the close grace the messages of killed workers must reach other workers.
const afterGrace = 300 * time.Millisecond

func (*deathsWorkload) About() About {
	return About{
		Name: "deaths", Short: "Measure hand-over when many workers die at once",
		Long: `Registers --workers sessions that each hold one message under a one-hour lease. All of them send a
last heartbeat at the same moment. Their connections are then closed, as if the processes were
killed. With --frozen the connections stay open, as if the processes were stopped or the network had
failed. --consumers other workers wait for the messages.

The report has three latencies:

  hand_over  from the last heartbeat plus --session-timeout until another worker has the message;
             with --close-grace, from the closing of the last connection plus the grace
  lease_end  how late another group gets its messages again after their one-second leases expire
  heartbeat  the round trip of a heartbeat of an unrelated session

--check verifies the broker's guarantees. Every message must reach another worker within a third of
the timeout plus one second, or within 300 ms after a close grace. No message may be delivered
twice, early, or to a dead worker. The other group's leases must end within one second of their
deadline.`,
	}
}

func (w *deathsWorkload) Flags(f *Flags) {
	f.Settings.Queues, f.Settings.Size, f.Settings.Fsync = heldQueues, 100, "interval"
	f.Share("embedded", "dir", "fsync", "io", "queues", "size", "batch", "consumers")
	f.IntVar(&w.workers, "workers", 20_000,
		"number of sessions that die at once; they count towards the broker's session limit")
	f.DurationVar(&w.timeout, "session-timeout", 10*time.Second, "session timeout of the workers' group")
	f.DurationVar(&w.patience, "patience", time.Minute, "how long to wait for the last message after the session timeout")
	f.BoolVar(&w.frozen, "frozen", false, "leave the connections of the dead workers open")
	f.BoolVar(&w.waiting, "waiting", false, "give each dead worker a waiting pop, like a worker with a free handler")
	f.BoolVar(&w.assigned, "assigned", false, "use an assigned group, whose workers have committed nothing")
	f.DurationVar(&w.grace, "close-grace", 0,
		"end each session this long after its connection closes (default: wait for the session timeout)")
}

func (w *deathsWorkload) summary(run *Run) (work, result string) {
	fault, limit := "killed", "session timeout"
	if w.frozen {
		fault = "frozen"
	}
	if w.grace > 0 {
		limit = "close grace"
	}
	work = fmt.Sprintf("the hand-over of %d-byte jobs from %s without a will, all %s at once", run.Size, plural(w.workers, "worker"), fault)
	late, waitUs := run.result("hand_over"), rig.Microseconds(w.sessionLifetime())
	if late.Messages == 0 {
		return work, "no job reached another worker"
	}
	return work, fmt.Sprintf("other workers had the jobs after a median of %s and at most %s, which includes the %s of %v",
		showUs(waitUs+late.P50), showUs(waitUs+late.Max), limit, w.sessionLifetime())
}

// check returns an error for invalid or conflicting flags.
func (w *deathsWorkload) check(queues, batch int) error {
	const leastGrace = protocol.MinCloseGraceMs * time.Millisecond
	switch {
	case w.workers < 1:
		return errors.New("--workers is less than one")
	case w.patience <= 0:
		return errors.New("--patience must be positive")
	case w.timeout < time.Second:
		return errors.New("--session-timeout is less than 1s")
	case batch > protocol.MaxPopMessages:
		return fmt.Errorf("--batch is more than a pop may take: %d", protocol.MaxPopMessages)
	case !w.assigned && w.workers > queues*protocol.MaxInFlightPerQueue:
		return fmt.Errorf("--workers needs more --queues: a group holds at most %d messages of one", protocol.MaxInFlightPerQueue)
	case w.grace != 0 && (w.grace < leastGrace || w.grace > w.timeout/2):
		return fmt.Errorf("--close-grace is less than %v, or more than half of --session-timeout", leastGrace)
	case w.grace != 0 && w.frozen:
		return errors.New("--close-grace needs connections that are closed, and --frozen leaves them open")
	case w.assigned && w.waiting:
		return errors.New("--waiting is about pops, and consumers of an --assigned group make none")
	case w.assigned && w.workers < queues:
		return fmt.Errorf("--assigned needs as many --workers as --queues (%d), or the others get queues before anybody dies", queues)
	}
	return nil
}

// sessionLifetime returns how long the session of a dead worker lasts.
func (w *deathsWorkload) sessionLifetime() time.Duration { return cmp.Or(w.grace, w.timeout) }

// bound returns how soon after the end of their session the messages must reach other workers.
func (w *deathsWorkload) bound() time.Duration {
	if w.grace > 0 {
		return afterGrace
	}
	return w.timeout/3 + time.Second
}

// deaths is the state of one run of deathsWorkload.
type deaths struct {
	*deathsWorkload
	run    *Run
	topic  string
	dying  *rawWorkers
	others []*client.Client

	seen   sync.Map     // the client.MessageID of each message that was handed over
	taken  atomic.Int64 // the number of entries in seen
	twice  atomic.Uint64
	early  atomic.Uint64
	again  atomic.Uint64 // messages that lost more than one session
	silent atomic.Pointer[silence]
	first  rig.FirstError
}

// silence is the period in which the dying workers sent their last heartbeats or closed their connections.
type silence struct{ from, to time.Time }

func (w *deathsWorkload) Run(ctx context.Context, run *Run) (err error) {
	if err := w.check(run.Queues, run.Batch); err != nil {
		return &SettingError{err}
	}
	d := &deaths{deathsWorkload: w, run: run, topic: run.Group + "-jobs"}
	if d.others, err = run.dialAll(ctx, "leasemq bench deaths", run.Consumers); err != nil {
		return err
	}
	defer rig.CloseAll(d.others)
	operator := d.others[0]
	defer func() {
		cleanUpGroup(ctx, operator, run.Group, nil)
		admin.DeleteTopic(context.WithoutCancel(ctx), operator, d.topic)
	}()
	fill := SendOptions{Target: run.Target, Topic: d.topic, Queues: run.Queues, Size: run.Size, Batch: rig.FillBatch, Producers: heldClients, Messages: uint64(w.workers)}
	if _, err := Send(ctx, fill); err != nil {
		return err
	}
	rules := protocol.GroupRules{SessionTimeoutMs: uint32(w.timeout.Milliseconds()), HeartbeatMs: uint32(w.timeout.Milliseconds() / 3), Assigned: w.assigned}
	if err := plumbing.CreateGroup(ctx, operator, run.Group, rules); err != nil {
		return fmt.Errorf("bench: group %s: %w", run.Group, err)
	}
	d.dying = &rawWorkers{
		target: run.Target, group: run.Group, topic: d.topic, info: "leasemq bench deaths", every: w.timeout / 3,
		assigned: w.assigned, waiting: w.waiting, grace: w.grace,
	}
	defer d.dying.close()
	began := time.Now()
	if err := d.dying.register(ctx, w.workers); err != nil {
		return err
	}
	run.Count("registered_per_s", uint64(float64(w.workers)/time.Since(began).Seconds()))
	handOver, leaseEnd := run.Lane("hand_over", true), run.Lane("lease_end", true)
	unrelated, err := newShortLeases(ctx, operator, run.Group+"-unrelated")
	if err != nil {
		return err
	}
	defer unrelated.close(ctx)
	return run.besideHeartbeats(ctx, operator, func() error {
		beside, stop := context.WithCancel(ctx)
		ended := make(chan error, 1)
		go func() { ended <- unrelated.run(beside, leaseEnd) }()
		err := d.die(ctx, handOver)
		if err == nil {
			unrelated.awaitSample(w.patience) // a quick hand-over can end before the first redelivery
		}
		stop()
		d.report()
		return errors.Join(err, <-ended)
	})
}

// die stops the heartbeats of all dying workers, and waits until the other workers have received their messages.
func (d *deaths) die(ctx context.Context, lane *Lane) error {
	var working sync.WaitGroup
	defer working.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, c := range d.others {
		take := d.pop
		if d.assigned {
			take = d.pull
		}
		record := lane.Recorder()
		working.Go(func() {
			if err := take(ctx, c, record); err != nil && ctx.Err() == nil {
				d.first.Set(err)
				cancel()
			}
		})
	}
	// Wait so that the unrelated group's leases are already expiring when the sessions end.
	if err := rig.Sleep(ctx, max(shortLease+expiryWait-d.sessionLifetime(), 0)); err != nil {
		return cmp.Or(d.first.Get(), err)
	}
	last, err := d.dying.fallSilent(d.frozen)
	if err != nil {
		return err
	}
	d.silent.Store(&last)
	due := last.to.Add(d.sessionLifetime())
	lane.begin(due)
	for d.taken.Load() < int64(d.workers) && time.Since(due) < d.patience {
		if rig.Sleep(ctx, 5*time.Millisecond) != nil {
			break
		}
	}
	lane.End(time.Now())
	cancel()
	working.Wait()
	return d.first.Get()
}

// pull consumes as a member of an assigned group.
func (d *deaths) pull(ctx context.Context, c *client.Client, record *Recorder) error {
	var recording sync.Mutex // each queue has its own handler goroutine
	return c.Consumer(d.run.Group, d.topic, client.ConsumerOptions{}).RunAssigned(ctx, func(_ context.Context, m *client.Delivery) error {
		recording.Lock()
		defer recording.Unlock()
		d.got(record, time.Now(), m)
		return nil
	})
}

// pop pops and acks messages until ctx ends.
func (d *deaths) pop(ctx context.Context, c *client.Client, record *Recorder) error {
	s, err := c.Register(ctx, d.run.Group, client.RegisterOptions{})
	if err != nil {
		return err
	}
	defer s.Close(context.WithoutCancel(ctx))
	options := client.PopOptions{Topic: d.topic, Max: d.run.Batch, Await: 10 * time.Second}
	return takeEach(ctx, s, options, func(m *client.Delivery, now time.Time) error {
		d.got(record, now, m)
		return nil
	})
}

// clockGrain is the tolerance for an early hand-over, because the lease clock counts whole milliseconds.
const clockGrain = 2 * time.Millisecond

func (d *deaths) got(record *Recorder, now time.Time, m *client.Delivery) {
	if _, again := d.seen.LoadOrStore(m.ID, struct{}{}); again {
		d.twice.Add(1)
		return
	}
	if m.SessionLosses > 1 {
		d.again.Add(1)
	}
	last := d.silent.Load()
	if last == nil || now.Before(last.from.Add(d.sessionLifetime()-clockGrain)) {
		d.early.Add(1)
	}
	if last != nil {
		due := last.to.Add(d.sessionLifetime())
		record.Record(due, max(now.Sub(due), time.Microsecond), 1)
	}
	d.taken.Add(1)
}

func (d *deaths) report() {
	run := d.run
	run.Count("handed_over", uint64(d.taken.Load()))
	run.MustBeZero("not_handed_over", uint64(int64(d.workers)-d.taken.Load()))
	run.MustBeZero("early", d.early.Load())
	run.MustBeZero("delivered_twice", d.twice.Load())
	run.MustBeZero("given_to_the_dead", d.again.Load())
	run.report.always = append(run.report.always, latencyGoal("hand_over", "max", d.bound()), latencyGoal("lease_end", "max", time.Second))
}
