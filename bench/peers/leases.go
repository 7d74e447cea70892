package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"syscall"
	"time"
)

// With --leases, every system runs the same jobs in worker processes, some of which are killed or frozen. A trial is
// one system with one lease policy. It has its own group and workers. Jobs only sleep, so all trials run at once.

// leasePolicy says how the workers of a group hold their jobs.
type leasePolicy struct {
	Group  string
	Lease  time.Duration
	Renews bool
	// Heartbeat is the time between renewals, and between the heartbeats of a system that has sessions.
	Heartbeat, SessionTimeout time.Duration
}

func (p leasePolicy) title() string {
	if p.Renews {
		return fmt.Sprintf("%g s, renewed", p.Lease.Seconds())
	}
	return fmt.Sprintf("%g s", p.Lease.Seconds())
}

// fault is what happens to the first worker that runs a job.
type fault int

const (
	noFault fault = iota
	killed
	frozenUntilMoved // the worker resumes when another worker starts the job
	frozenUntilDone  // the worker resumes when another worker has acked the job
)

// leaseJob is the body of a message. A job with a fault must be shorter than every lease and session timeout, so that
// a frozen worker resumes after its end.
type leaseJob struct {
	ID         int
	RunTime    time.Duration
	Fault      fault
	FaultAfter time.Duration // counted from the start of the job
}

// leaseScenario is the same for every system.
type leaseScenario struct {
	policies  []leasePolicy
	jobs      []leaseJob
	workers   int           // processes per trial, each of which runs one job at a time
	joinTime  time.Duration // lets the connected workers join their groups before the first job
	sendEvery time.Duration
	length    time.Duration // counted from the first job
}

// publishedScenario has the shortest lease that RocketMQ allows by default, and leasemq's default heartbeats.
func publishedScenario() leaseScenario {
	const short, long, heartbeat = 10 * time.Second, 60 * time.Second, 3 * time.Second
	s := leaseScenario{
		policies: []leasePolicy{
			{"short", short, false, heartbeat, short},
			{"long", long, false, heartbeat, short},
			{"renewed", short, true, heartbeat, short},
		},
		workers: 20, joinTime: 15 * time.Second, sendEvery: 300 * time.Millisecond, length: 100 * time.Second,
	}
	for id := range 100 {
		s.jobs = append(s.jobs, leaseJob{ID: id, RunTime: 200 * time.Millisecond})
		if id%10 == 1 {
			s.jobs[id].RunTime = 2 * time.Second
		}
	}
	for i, seconds := range []time.Duration{15, 20, 30} {
		s.jobs[50+20*i].RunTime = seconds * time.Second
	}
	// The faults of each kind are spread evenly over the time between two renewals.
	for i, f := range []fault{frozenUntilDone, frozenUntilMoved, frozenUntilMoved, killed, killed, killed} {
		job := &s.jobs[5+5*i]
		job.RunTime, job.Fault, job.FaultAfter = 8*time.Second, f, heartbeat+time.Duration(2*(i%3)+1)*heartbeat/6
	}
	return s
}

// leaseBroker is a broker that takes part in the comparison of leases.
type leaseBroker interface {
	broker
	// createGroup creates a group that gets all later messages of the queue, and returns where its workers connect.
	createGroup(ctx context.Context, p leasePolicy) (addr, topic string, err error)
}

// leaseSystem is a running server with its trials.
type leaseSystem struct {
	server leaseBroker
	trials []*leaseTrial
}

func compareLeases(ctx context.Context, s leaseScenario, peers []peer, dir string) (results []leaseResult, err error) {
	ctx, cancel := context.WithCancel(ctx)
	var systems []*leaseSystem
	defer func() {
		cancel()
		err = errors.Join(err, together(systems, func(_ int, system *leaseSystem) error { return system.stop() }))
	}()
	for _, p := range peers {
		fmt.Fprintf(os.Stderr, "peers: starting %s and %d workers\n", p.name(), len(s.policies)*s.workers)
		system := new(leaseSystem)
		systems = append(systems, system)
		if err := system.start(ctx, s, p, dir); err != nil {
			return nil, fmt.Errorf("%s: %w", p.name(), err)
		}
	}
	fmt.Fprintf(os.Stderr, "peers: the workers join for %v, and then run jobs for %v\n", s.joinTime, s.length)
	if err := sleep(ctx, s.joinTime); err != nil {
		return nil, err
	}
	if err := together(systems, func(_ int, system *leaseSystem) error { return system.run(ctx, s) }); err != nil {
		return nil, err
	}
	for _, system := range systems {
		for _, t := range system.trials {
			r, err := t.ledger.result(s.workers)
			if r.Peer, r.Lease = t.setup.Peer, t.setup.title(); err != nil {
				return nil, fmt.Errorf("%s, lease of %s: %w", r.Peer, r.Lease, err)
			}
			r.SessionTimeoutS = t.setup.SessionTimeout.Seconds()
			results = append(results, r)
		}
	}
	return results, nil
}

func (system *leaseSystem) start(ctx context.Context, s leaseScenario, p peer, dir string) error {
	data, err := os.MkdirTemp(dir, "data-")
	if err != nil {
		return err
	}
	running, err := p.start(ctx, data, true)
	if err != nil {
		return err
	}
	system.server = running.(leaseBroker)
	ready, cancel := context.WithTimeout(ctx, readyPatience)
	defer cancel()
	if err := running.prepare(ready, queueName); err != nil {
		return err
	}
	for _, policy := range s.policies {
		addr, topic, err := system.server.createGroup(ready, policy)
		if err != nil {
			return err
		}
		t := &leaseTrial{
			setup:  workerSetup{policy, p.name(), addr, topic},
			ledger: newLeaseLedger(s.jobs), events: make(chan workerEvent),
		}
		system.trials = append(system.trials, t)
		if rocket, ok := running.(*rocketRunning); ok {
			rocket.own.in(func() { err = t.startWorkers(ctx, s.workers) })
		} else {
			err = t.startWorkers(ctx, s.workers)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// stop waits for the workers, whose context must have ended, and stops the server.
func (system *leaseSystem) stop() error {
	for _, t := range system.trials {
		for _, w := range t.workers {
			w.cmd.Wait()
		}
	}
	if system.server == nil {
		return nil
	}
	return system.server.stop()
}

func (system *leaseSystem) run(ctx context.Context, s leaseScenario) error {
	sent := make(chan error, 1)
	go func() { sent <- system.sendJobs(ctx, s) }()
	err := together(system.trials, func(_ int, t *leaseTrial) error { return t.observe(ctx, s.length) })
	return errors.Join(err, <-sent)
}

func (system *leaseSystem) sendJobs(ctx context.Context, s leaseScenario) error {
	p, err := system.server.producer(ctx, queueName, "")
	if err != nil {
		return err
	}
	defer p.close()
	for _, job := range s.jobs {
		body, err := json.Marshal(job)
		if err != nil {
			return err
		}
		if err := errors.Join(p.one(body), sleep(ctx, s.sendEvery)); err != nil {
			return err
		}
	}
	return nil
}

// leaseTrial directs the workers of one group.
type leaseTrial struct {
	setup   workerSetup
	workers []*workerProcess
	events  chan workerEvent
	ledger  *leaseLedger
}

func (t *leaseTrial) startWorkers(ctx context.Context, n int) error {
	for id := range n {
		w, err := startWorker(ctx, t.setup)
		if err != nil {
			return err
		}
		t.workers = append(t.workers, w)
		go w.forwardEvents(ctx, id, t.events)
		if err := w.allowJob(); err != nil {
			return err
		}
	}
	return nil
}

// observe records the workers' events for the given time, and injects the faults.
func (t *leaseTrial) observe(ctx context.Context, length time.Duration) (err error) {
	due := make(chan *jobHistory, len(t.ledger.jobs))
	for end := time.After(length); err == nil; {
		select {
		case e := <-t.events:
			err = t.handle(e, due)
		case job := <-due:
			signal := syscall.SIGSTOP
			if job.Fault == killed {
				signal = syscall.SIGKILL
			}
			job.faultAt = time.Now()
			err = t.signalFirstWorker(job, signal)
		case <-end:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return fmt.Errorf("%s, lease of %s: %w", t.setup.Peer, t.setup.title(), err)
}

// handle reacts to an event. It arranges that due receives a job when the time of its fault has come.
func (t *leaseTrial) handle(e workerEvent, due chan<- *jobHistory) error {
	interrupted := slices.ContainsFunc(t.ledger.jobs, func(j *jobHistory) bool { return j.interrupts(e.Worker) })
	if e.Kind == workerExited {
		if interrupted && e.Failure == io.EOF.Error() { // it was killed
			return nil
		}
		return fmt.Errorf("worker %d ended unexpectedly: %s", e.Worker, e.Failure)
	}
	job := t.ledger.record(e)
	switch {
	case e.Kind == jobStarted && job.interrupts(e.Worker):
		time.AfterFunc(time.Until(e.At.Add(job.FaultAfter)), func() { due <- job })
	case e.Kind == jobStarted && job.Fault == frozenUntilMoved:
		return t.signalFirstWorker(job, syscall.SIGCONT)
	case e.Kind == jobEnded && !interrupted:
		if job.Fault == frozenUntilDone {
			if err := t.signalFirstWorker(job, syscall.SIGCONT); err != nil {
				return err
			}
		}
		return t.workers[e.Worker].allowJob()
	}
	return nil
}

func (t *leaseTrial) signalFirstWorker(job *jobHistory, signal os.Signal) error {
	return t.workers[job.starts[0].Worker].cmd.Process.Signal(signal)
}
