package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/internal/bench/relay"
)

// deliveryPatience is how long a new message may take to reach an idle worker.
const deliveryPatience = 2 * time.Minute

// leaseTrial directs the two workers of one group.
type leaseTrial struct {
	row         leaseRow
	peer, group string
	variant     leaseVariant
	faultAfter  time.Duration

	workers []*workerProcess
	relays  []*relay.Relay // one for each worker, if the fault is cutConnection
	events  chan workerEvent

	seen    [eventKinds][]workerEvent
	faultAt time.Time
	outage  time.Duration // how long restartBroker took
}

func (t *leaseTrial) wrap(err error) error {
	if err != nil {
		return fmt.Errorf("%s, group %s: %w", t.peer, t.group, err)
	}
	return nil
}

func (t *leaseTrial) startWorkers(ctx context.Context, server leaseBroker, job string) error {
	addr, topic, err := server.createGroup(ctx, t.group, t.variant)
	if err != nil {
		return err
	}
	setup := workerSetup{
		Peer: t.peer, Addr: addr, Topic: topic, Group: t.group, Renews: t.variant == withRenewals,
		Job: job, RunTime: t.row.runTime, HeapBytes: t.row.heapBytes, Hangs: t.row.fault == hangHandler,
	}
	inNetwork := func(f func()) { f() }
	if rocket, ok := server.(*rocketRunning); ok {
		inNetwork = rocket.own.in
	}
	dial := func() (c net.Conn, err error) {
		inNetwork(func() { c, err = net.Dial("tcp", addr) })
		return c, err
	}
	t.events = make(chan workerEvent)
	for id := range 2 {
		if t.row.fault == cutConnection {
			var r *relay.Relay
			inNetwork(func() { r, err = relay.OpenWith(dial) })
			if err != nil {
				return err
			}
			t.relays, setup.Addr = append(t.relays, r), r.Addr()
		}
		var w *workerProcess
		inNetwork(func() { w, err = startWorker(ctx, setup, id, t.events) })
		if err != nil {
			return err
		}
		t.workers = append(t.workers, w)
	}
	return t.require(ctx, workerConnected, len(t.workers), "a worker did not connect")
}

func (t *leaseTrial) stopWorkers() {
	for _, w := range t.workers {
		w.stop()
	}
	for _, r := range t.relays {
		r.Close()
	}
	t.workers, t.relays = nil, nil
}

// await records events until n of a kind have been seen, or until patience has passed.
func (t *leaseTrial) await(ctx context.Context, kind eventKind, n int, patience time.Duration) error {
	for late := time.After(patience); len(t.seen[kind]) < n; {
		select {
		case e := <-t.events:
			killed := t.row.fault == killWorker && !t.faultAt.IsZero() && e.Worker == t.firstStart().Worker
			if e.Kind == workerExited && !killed {
				return fmt.Errorf("a worker ended unexpectedly: %s", e.Failure)
			}
			t.seen[e.Kind] = append(t.seen[e.Kind], e)
		case <-late:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// require is like await, but fails with the given text if the events do not come.
func (t *leaseTrial) require(ctx context.Context, kind eventKind, n int, failure string) error {
	if err := t.await(ctx, kind, n, deliveryPatience); err != nil || len(t.seen[kind]) >= n {
		return err
	}
	return errors.New(failure)
}

func (t *leaseTrial) awaitStart(ctx context.Context) error {
	return t.require(ctx, jobLoaded, 1, "the job was not delivered, or could not touch its heap in time")
}

func (t *leaseTrial) awaitProbe(ctx context.Context) error {
	return t.require(ctx, probeArrived, 1, "the group no longer gets jobs")
}

func (t *leaseTrial) firstStart() workerEvent { return t.seen[jobStarted][0] }
func (t *leaseTrial) startedAgain() bool      { return len(t.seen[jobStarted]) > 1 }

// handOver returns the time from the fault until the job started again.
func (t *leaseTrial) handOver() time.Duration { return t.seen[jobStarted][1].At.Sub(t.faultAt) }

// disturb injects the fault into the running job, and watches for the job's second start.
func (t *leaseTrial) disturb(ctx context.Context, restart func() error) error {
	if err := sleep(ctx, time.Until(t.firstStart().At.Add(t.faultAfter))); err != nil {
		return err
	}
	if err := t.injectFault(ctx, restart); err != nil {
		return err
	}
	if err := t.await(ctx, jobStarted, 2, t.row.watchFor); err != nil {
		return err
	}
	if t.startedAgain() {
		t.stopWorkers() // frees a large heap for the next trial
	}
	return t.validate()
}

func (t *leaseTrial) injectFault(ctx context.Context, restart func() error) (err error) {
	victim := t.firstStart().Worker
	t.faultAt = time.Now()
	switch t.row.fault {
	case killWorker:
		err = t.workers[victim].cmd.Process.Kill()
	case freezeWorker:
		err = t.workers[victim].cmd.Process.Signal(syscall.SIGSTOP)
	case cutConnection:
		t.relays[victim].Down()
		err = sleep(ctx, t.row.outage)
		t.relays[victim].Up()
	case restartBroker:
		err = restart()
		t.outage = time.Since(t.faultAt)
	case noFault, hangHandler:
		t.faultAt = t.firstStart().At
	}
	return err
}

// validate returns an error if the trial has not measured what it should.
func (t *leaseTrial) validate() error {
	finished := t.seen[jobFinished]
	switch {
	case t.startedAgain() && t.handOver() < 0:
		return errors.New("the job started again before the fault")
	case len(finished) > 0 && finished[0].At.Before(t.faultAt):
		return errors.New("the job finished before the fault")
	case !t.row.fault.stopsJob() && !t.startedAgain() && len(finished) == 0:
		return errors.New("the job neither finished nor started again")
	}
	return nil
}
