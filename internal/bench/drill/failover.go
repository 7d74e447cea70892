package drill

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
)

// FailOverBound is the longest time for which the loss of its leader may stop a cluster.
const FailOverBound = 3 * time.Second

// FailOverOptions configure FailOver. Rounds is the number of kills.
type FailOverOptions struct {
	RoundsOptions
	Freezes int           // how many leaders are stopped with SIGSTOP, and resumed after the fail-over
	Traffic time.Duration // before each failure; 0 means a random time of up to 1.5 s
}

// FailOverReport is the result of FailOver. Its outages last from a failure until the first answer of the next leader.
type FailOverReport struct {
	RoundsReport
	Freezes int         `json:"freezes"`
	Jobs    JobVerdict  `json:"jobs"`
	Ticks   TickVerdict `json:"ticks"`
}

// Broken reports whether the cluster has violated a guarantee that does not depend on the speed of the machine.
func (r *FailOverReport) Broken() bool {
	return r.RoundsReport.Broken() || r.Jobs.Broken() || r.WorkerLeases.AfterKill+r.KeeperLeases.AfterKill > 0 ||
		r.Ticks.Twice+r.Ticks.Lost > 0
}

// Slow reports whether a fail-over took longer than FailOverBound, or long enough to interrupt a job, or whether a
// leader has missed a tick.
func (r *FailOverReport) Slow() bool {
	return r.OutageMaxMs >= ms(FailOverBound) || r.Jobs.Interrupted > 0 || r.Ticks.Stalled > 0
}

// failOver is the state of one FailOver.
type failOver struct {
	*rounds
	options FailOverOptions
	jobs    jobLedger
	ticks   tickLedger
	freezes int
}

// FailOver is like Rounds, for a cluster of three whose leader is repeatedly killed or frozen. Workers of all kinds of
// groups run beside the clients of Rounds. An error means that the run could not produce a result.
func FailOver(ctx context.Context, o FailOverOptions) (report FailOverReport, err error) {
	f := newFailOver(o, &report)
	cluster, err := startCluster(ctx, bench.ChildOptions{Program: o.Program, Dir: o.Dir, Log: o.BrokerLog, Args: brokerArgs(0)})
	defer func() { err = errors.Join(err, cluster.kill()) }()
	if err != nil {
		return report, err
	}
	f.cluster, f.broker, f.addr = cluster, cluster.nodes[0], cluster.addr()
	o.Say("three nodes listen on " + f.addr)
	f.load.prepare = func(ctx context.Context, c *client.Client) error {
		return errors.Join(f.jobs.start(ctx, f.rounds, c), f.ticks.start(ctx, f.rounds, c))
	}
	f.load.drained = func(ctx context.Context) (err error) {
		report.Ticks, err = f.ticks.finish(ctx)
		return errors.Join(err, f.jobs.drain(ctx))
	}
	err = f.runClients(ctx)
	f.jobs.wait()
	f.ticks.working.Wait()
	report.Freezes, report.Jobs = f.freezes, f.jobs.verdict
	return report, err
}

func newFailOver(o FailOverOptions, report *FailOverReport) *failOver {
	f := &failOver{rounds: newRounds(o.RoundsOptions, &report.RoundsReport), options: o}
	f.load = roundsLoad{
		rules: roundsRules, topic: client.TopicOptions{Queues: roundsQueues},
		connect: connectDirectly,
		prepare: func(ctx context.Context, c *client.Client) error { return f.jobs.start(ctx, f.rounds, c) },
		produce: f.produce, treat: mistreat, disturb: f.disturb, drained: f.jobs.drain,
	}
	return f
}

// disturb kills and freezes leaders in random order.
func (f *failOver) disturb(ctx context.Context) error {
	random := rand.New(rand.NewPCG(f.o.Seed, 1<<32))
	for left := f.o.Rounds + f.options.Freezes; left > 0; left-- {
		traffic := f.options.Traffic
		if traffic == 0 {
			traffic = leastTraffic + time.Duration(random.Int64N(int64(mostTraffic-leastTraffic)))
		}
		if err := f.traffic(ctx, traffic); err != nil {
			return err
		}
		_, err := f.cluster.awaitWhole(ctx, f.watcher)
		if err == nil {
			err = f.replace(ctx, random.IntN(left) < f.options.Freezes-f.freezes)
		}
		if err != nil {
			return err
		}
	}
	_, err := f.cluster.awaitWhole(ctx, f.watcher)
	return err
}

// replace kills or freezes the leader, waits until clients work with its successor, and brings the node back.
func (f *failOver) replace(ctx context.Context, freeze bool) error {
	// The epoch is read before the leader. If the lead moves after that, the signal may hit a follower, but the wait
	// for a later epoch still ends.
	if err := f.noteEpoch(ctx); err != nil {
		return err
	}
	leader, err := f.cluster.awaitWhole(ctx, f.watcher)
	if err != nil {
		return err
	}
	f.broker = f.cluster.nodes[leader]
	f.addMetrics(ctx)
	node, epoch, fault := f.broker, f.epoch.Swap(0), "kill -9"
	f.broker = f.cluster.nodes[(leader+1)%len(f.cluster.nodes)]
	f.jobs.faults.Add(1)
	began := time.Now()
	if freeze {
		f.freezes++
		fault, err = "kill -STOP", node.Signal(syscall.SIGSTOP)
	} else {
		f.report.Rounds++
		err = node.Kill()
	}
	for err == nil && f.epoch.Load() <= epoch {
		err = f.noteEpoch(ctx)
	}
	outage := time.Since(began)
	if err == nil {
		err = f.awaitWork(ctx)
	}
	if err != nil {
		return err
	}
	f.outages = append(f.outages, outage)
	f.ticks.outages = append(f.ticks.outages, [2]time.Time{began, began.Add(outage)})
	f.o.Say(fmt.Sprintf("%s of the leader, node %s: another node answers after %d ms; %d sends are confirmed so far",
		fault, f.cluster.names[leader], outage.Milliseconds(), f.sends.Load()))
	if err := f.traffic(ctx, f.options.Traffic/2); err != nil {
		return err
	}
	if freeze {
		return node.Signal(syscall.SIGCONT)
	}
	began = time.Now()
	err = f.cluster.start(ctx, leader)
	f.starts = append(f.starts, time.Since(began))
	return err
}
