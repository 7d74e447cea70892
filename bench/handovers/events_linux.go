package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

const (
	defaultFinishWithin = 20 * time.Second
	// heapMiB takes the kernel about a third of a second to free, which is longer than it holds a will.
	heapMiB       = 4096
	maxLargeHeaps = 2
	// calmTime precedes each event, so that acks have arrived and wills are in place.
	calmTime = time.Second
	// reconnectTime is how long jobs keep running after an outage, so that they meet the worker's reconnection.
	reconnectTime = 6 * time.Second
)

// runEvent lets the cell's event happen. Its sleeps are the schedule of the event.
func (t *trial) runEvent() {
	switch t.Event {
	case kill, slowDeath, pause:
		t.killWorker()
	case deploy, deployKill:
		t.deployTwice()
	case outage:
		t.cutPath()
	case restart:
		t.restartBroker()
	case slowStop:
		t.stopDuringSlowCommits()
	case poison:
		t.runPoisonJob()
	}
}

// startBusyWorker starts a worker with n running jobs, and an idle spare worker.
func (t *trial) startBusyWorker(n int) (*process, []*job) {
	worker := t.workers.start(n, defaultFinishWithin)
	jobs := t.jobs.start(n)
	t.workers.startSpare()
	return worker, jobs
}

func (t *trial) killWorker() {
	worker, jobs := t.startBusyWorker(2)
	t.jobs.finish(jobs[0])
	handler, leader := t.jobs.running(jobs[1]), t.brokers.leader()
	if handler == nil {
		abort("the handler has stopped before the kill")
	}
	if t.hasLargeHeap() {
		defer t.reserveHeap().Close()
		if !handler.order("allocate", heapMiB) {
			abort("the handler could not allocate %d MiB", heapMiB)
		}
	}
	time.Sleep(calmTime)
	if t.Event == pause {
		// The broker reads the will's last renewal late, so the will seems too young for the kernel's timer.
		leader.signal(syscall.SIGSTOP)
		time.AfterFunc(400*time.Millisecond, func() { leader.signal(syscall.SIGCONT) })
		time.Sleep(300 * time.Millisecond)
	}
	killed := time.Now()
	worker.stop(syscall.SIGKILL)
	handler.awaitEnd()
	t.death = time.Since(killed)
}

// reserveHeap waits until fewer than maxLargeHeaps trials have a large heap. Closing the file ends the reservation.
func (t *trial) reserveHeap() *os.File {
	for slot := 0; ; slot = (slot + 1) % maxLargeHeaps {
		f, err := os.Create(filepath.Join(t.sharedDir, fmt.Sprint("heap", slot)))
		must(err)
		if syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil {
			return f
		}
		f.Close()
		time.Sleep(100 * time.Millisecond)
	}
}

// deployTwice replaces each replica twice, while all jobs outlast both deploys. Like Kubernetes, it starts the new
// replica before it stops the old one.
func (t *trial) deployTwice() {
	const (
		numReplicas, numHandlers, numJobs = 4, 4, 12
		interval, gracePeriod             = 3 * time.Second, 2 * time.Second
	)
	finishWithin := gracePeriod
	if t.Event == deployKill {
		finishWithin = defaultFinishWithin
	}
	replicas := make([]*process, numReplicas)
	for i := range replicas {
		replicas[i] = t.workers.start(numHandlers, finishWithin)
	}
	t.jobs.start(numJobs)
	time.Sleep(calmTime)
	for i := range 2 * numReplicas {
		next, old := time.After(interval), replicas[i%numReplicas]
		replicas[i%numReplicas] = t.workers.start(numHandlers, finishWithin)
		old.signal(syscall.SIGTERM)
		if t.Event == deployKill {
			time.Sleep(gracePeriod)
			old.signal(syscall.SIGKILL)
		}
		old.awaitExit()
		<-next
	}
	time.Sleep(time.Second) // the guard of the last replica kills its handlers
}

// cutPath lets one job finish during the outage, and another one outlast it.
func (t *trial) cutPath() {
	_, jobs := t.startBusyWorker(2)
	time.Sleep(calmTime)
	t.path.cut()
	time.Sleep(2 * time.Second)
	t.jobs.finish(jobs[0])
	time.Sleep(11 * time.Second)
	t.path.restore()
	time.Sleep(reconnectTime)
}

// restartBroker lets one job finish during each restart, and a third one outlast both.
func (t *trial) restartBroker() {
	_, jobs := t.startBusyWorker(3)
	time.Sleep(calmTime)
	for i, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		leader := t.brokers.leader()
		leader.stop(s)
		time.Sleep(time.Second)
		t.jobs.finish(jobs[i])
		time.Sleep(time.Second)
		leader.start()
		time.Sleep(reconnectTime)
	}
}

// stopDuringSlowCommits lets the jobs succeed one by one after SIGTERM, all within the first slow flush.
func (t *trial) stopDuringSlowCommits() {
	worker, jobs := t.startBusyWorker(8)
	restore := t.brokers.slowFlushes(6 * time.Second)
	worker.signal(syscall.SIGTERM)
	for _, j := range jobs {
		time.Sleep(200 * time.Millisecond)
		t.jobs.finish(j)
	}
	worker.awaitExit()
	restore()
}

// runPoisonJob lets a job kill one worker after the other until it is dead. The job kills the whole worker, as the OOM
// killer does in a container. For Python and leasemq work, a crash of the handler's process alone would be an ordinary
// failure.
func (t *trial) runPoisonJob() {
	const numWorkers = 6
	for range numWorkers {
		t.workers.start(1, defaultFinishWithin)
	}
	time.Sleep(calmTime)
	j := t.jobs.send()
	for range numWorkers - 1 { // the last worker finishes a job that is still not dead
		var handler *attempt
		await("the next attempt, or the job's death", func(ctx context.Context) bool {
			handler = t.jobs.running(j)
			return handler != nil || t.jobs.hasEnded(ctx, j)
		})
		if handler == nil {
			return
		}
		handler.order("crash", 0)
		handler.awaitEnd()
	}
}
