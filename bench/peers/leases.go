package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// With --leases, each system's workers meet the same faults. A trial is one job in a group of its own, with two worker
// processes. The fault hits the worker that starts the job, and the trial records whether and when the job starts again.

type fault int

const (
	noFault fault = iota
	killWorker
	freezeWorker
	cutConnection
	restartBroker
	hangHandler
)

// stopsJob reports whether the job should move to another worker. After any other fault, it should run only once.
func (f fault) stopsJob() bool { return f == killWorker || f == freezeWorker || f == hangHandler }

// leaseRow is one row of the comparison.
type leaseRow struct {
	id, title string
	fault     fault
	runTime   time.Duration
	// faultAfter has one entry for each trial, counted from the start of its job.
	faultAfter []time.Duration
	outage     time.Duration // the length of cutConnection
	watchFor   time.Duration // how long a trial waits for a second start, from the end of its fault
	heapBytes  int           // memory that the job touches before the fault
}

// leasePhase is a set of rows that run side by side.
type leasePhase struct {
	rows []leaseRow
	// stagger is the time between the jobs of two systems, which keeps their faults from competing for the CPU.
	stagger time.Duration
	// singly runs one trial at a time instead.
	singly bool
}

// leaseScenario is the same for every system.
type leaseScenario struct {
	phases   []leasePhase
	joinTime time.Duration // lets the connected workers join their groups
}

const (
	// usualLease is the default of Kafka and NATS. RocketMQ's simple consumer has no default, and gets the same.
	usualLease = 30 * time.Second
	renewEvery = usualLease / 3
	// renewingLag keeps the faults of a system's two kinds of worker apart.
	renewingLag = 200 * time.Millisecond
)

func publishedScenario() leaseScenario {
	const s, endless = time.Second, time.Hour
	spread := []time.Duration{1 * s, 3 * s, 5 * s, 7 * s, 9 * s} // evenly over the time between two renewals
	afterRenewal := []time.Duration{11 * s, 13 * s, 15 * s, 17 * s, 19 * s}
	thrice := func(d time.Duration) []time.Duration { return []time.Duration{d, d, d} }
	return leaseScenario{joinTime: 12 * s, phases: []leasePhase{
		{rows: []leaseRow{{
			id: "cut", title: "The connection is cut for 5 s", fault: cutConnection, runTime: 20 * s,
			faultAfter: thrice(3 * s), outage: 5 * s, watchFor: 60 * s,
		}, {
			id: "long", title: "The job takes 45 s", runTime: 45 * s, faultAfter: thrice(0), watchFor: 90 * s,
		}, {
			id: "freeze", title: "The worker freezes", fault: freezeWorker, runTime: endless, faultAfter: afterRenewal, watchFor: 90 * s,
		}, {
			id: "hang", title: "The handler hangs", fault: hangHandler, runTime: endless, faultAfter: thrice(0), watchFor: 90 * s,
		}}},
		{stagger: s / 2, rows: []leaseRow{{
			id: "kill", title: "The worker is killed", fault: killWorker, runTime: endless, faultAfter: spread, watchFor: 90 * s,
		}}},
		{singly: true, rows: []leaseRow{{
			id: "kill-large", title: "It is killed with 2 GiB of heap", fault: killWorker, runTime: endless,
			faultAfter: thrice(2 * s), watchFor: 90 * s, heapBytes: 2 << 30,
		}}},
		{stagger: 12 * s, rows: []leaseRow{{
			// RocketMQ saves its offsets every 5 s, so the result of an earlier kill would depend on that timer.
			id: "restart", title: "The broker restarts", fault: restartBroker, runTime: 25 * s,
			faultAfter: thrice(7 * s), watchFor: 60 * s,
		}}},
	}}
}

// only returns the scenario with the rows of a comma-separated list, or with all rows if the list is empty.
func (s leaseScenario) only(ids string) leaseScenario {
	unwanted := func(row leaseRow) bool { return ids != "" && !slices.Contains(strings.Split(ids, ","), row.id) }
	selected := leaseScenario{joinTime: s.joinTime}
	for _, p := range s.phases {
		if p.rows = slices.DeleteFunc(slices.Clone(p.rows), unwanted); len(p.rows) > 0 {
			selected.phases = append(selected.phases, p)
		}
	}
	return selected
}

// leaseVariant is a kind of worker. The zero value is a system's usual worker.
type leaseVariant string

const (
	usualWorker     leaseVariant = ""
	withRenewals    leaseVariant = "with renewals"
	releasesStalled leaseVariant = "released when stalled for 30 s"
)

// variantsOf returns the kinds of worker with which a system runs a row.
func variantsOf(p peer, row leaseRow) []leaseVariant {
	_, isOurs := p.(ours)
	_, isKafka := p.(kafka)
	switch {
	case isOurs && row.fault == hangHandler:
		return []leaseVariant{usualWorker, releasesStalled}
	case isOurs, isKafka && row.heapBytes > 0:
		return []leaseVariant{usualWorker}
	case row.heapBytes > 0: // the others wait for the lease, however fast a process dies
		return nil
	}
	return []leaseVariant{usualWorker, withRenewals}
}

// leaseBroker is a broker that takes part in the comparison of leases.
type leaseBroker interface {
	broker
	// createGroup prepares a group that gets all later messages of the queue, and returns where its workers connect.
	createGroup(ctx context.Context, group string, v leaseVariant) (addr, topic string, err error)
	// restart kills the server with SIGKILL, starts it again, and returns when it listens.
	restart(ctx context.Context) error
}

// leaseSystem is a peer with its running server.
type leaseSystem struct {
	peer
	server leaseBroker
}

// compareLeases continues after a phase has failed, and then returns both an error and the other results.
func compareLeases(ctx context.Context, s leaseScenario, peers []peer, dir string) (results []leaseResult, err error) {
	var systems []leaseSystem
	defer func() {
		err = errors.Join(err, together(systems, func(_ int, system leaseSystem) error { return system.server.stop() }))
	}()
	for _, p := range peers {
		fmt.Fprintln(os.Stderr, "peers: starting", p.name())
		server, err := startLeaseBroker(ctx, p, dir)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", p.name(), err)
		}
		systems = append(systems, leaseSystem{p, server})
	}
	for _, phase := range s.phases {
		trials, failure := phase.run(ctx, systems, s.joinTime)
		if failure == nil {
			results = append(results, resultsOf(trials)...)
		}
		if err = errors.Join(err, failure); ctx.Err() != nil {
			break
		}
	}
	return results, err
}

func startLeaseBroker(ctx context.Context, p peer, dir string) (leaseBroker, error) {
	data, err := os.MkdirTemp(dir, "data-")
	if err != nil {
		return nil, err
	}
	running, err := p.start(ctx, data, true)
	if err != nil {
		return nil, err
	}
	ready, cancel := context.WithTimeout(ctx, readyPatience)
	defer cancel()
	if err := running.prepare(ready, queueName); err != nil {
		return nil, errors.Join(err, running.stop())
	}
	return running.(leaseBroker), nil
}

// run returns the phase's finished trials.
func (p leasePhase) run(ctx context.Context, systems []leaseSystem, joinTime time.Duration) (trials []*leaseTrial, err error) {
	for _, row := range p.rows {
		fmt.Fprintf(os.Stderr, "peers: %s: %s\n", row.id, row.title)
	}
	var batches []*leaseBatch
	for _, system := range systems {
		batches = append(batches, p.batchesOf(system)...)
	}
	for _, b := range batches {
		for _, t := range b.trials {
			defer t.stopWorkers()
			if err := t.startWorkers(ctx, b.server, b.job()); err != nil {
				return nil, t.wrap(err)
			}
		}
		trials = append(trials, b.trials...)
	}
	var turn sync.Mutex
	return trials, together(batches, func(i int, b *leaseBatch) error {
		if err := sleep(ctx, joinTime+time.Duration(i)*p.stagger); err != nil {
			return err
		}
		if p.singly {
			turn.Lock()
			defer turn.Unlock()
		}
		return b.run(ctx)
	})
}

func (p leasePhase) batchesOf(system leaseSystem) (batches []*leaseBatch) {
	var trials []*leaseTrial
	for _, row := range p.rows {
		for _, variant := range variantsOf(system.peer, row) {
			for _, after := range row.faultAfter {
				if variant == withRenewals && row.fault == killWorker {
					after += renewingLag
				}
				trials = append(trials, &leaseTrial{
					row: row, peer: system.name(), variant: variant, faultAfter: after, group: fmt.Sprint(row.id, "-", len(trials)),
				})
			}
		}
	}
	size := max(len(trials), 1)
	if p.singly {
		size = 1
	}
	for some := range slices.Chunk(trials, size) {
		batches = append(batches, &leaseBatch{system.server, some})
	}
	return batches
}

// leaseBatch is a set of trials whose job is the same message. The workers of other trials ack that message at once.
type leaseBatch struct {
	server leaseBroker
	trials []*leaseTrial
}

// job returns the body of the batch's message.
func (b *leaseBatch) job() string { return b.trials[0].group }

func (b *leaseBatch) run(ctx context.Context) error {
	if err := b.send(ctx, b.job()); err != nil {
		return err
	}
	var started sync.WaitGroup
	started.Add(len(b.trials))
	restart := sync.OnceValue(func() error {
		started.Wait()
		return b.server.restart(ctx)
	})
	err := together(b.trials, func(_ int, t *leaseTrial) error {
		err := t.awaitStart(ctx)
		started.Done()
		if err == nil {
			err = t.disturb(ctx, restart)
		}
		return t.wrap(err)
	})
	if err != nil {
		return err
	}
	// A job that has not started again proves nothing if its group can no longer get jobs.
	unproven := slices.DeleteFunc(slices.Clone(b.trials), (*leaseTrial).startedAgain)
	if len(unproven) == 0 {
		return nil
	}
	if err := b.send(ctx, probeOf(b.job())); err != nil {
		return err
	}
	return together(unproven, func(_ int, t *leaseTrial) error { return t.wrap(t.awaitProbe(ctx)) })
}

func (b *leaseBatch) send(ctx context.Context, body string) error {
	p, err := b.server.producer(ctx, queueName, "")
	if err != nil {
		return err
	}
	defer p.close()
	return p.one([]byte(body))
}
