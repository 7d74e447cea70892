package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
)

const (
	defaultFinishWithin = 20 * time.Second
	// heapMiB takes the kernel about a third of a second to free, which is longer than it holds a will.
	heapMiB       = 4096
	maxLargeHeaps = 2
	gracePeriod   = 2 * time.Second // between SIGTERM and SIGKILL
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
	case backlog:
		t.killWorkerWithBacklog()
	case deploy, deployKill:
		t.deploy(2, 4)
	case deployTen:
		t.deploy(10, 8)
	case reboot:
		t.rebootThreeTimes()
	case evict, evictKill:
		t.runEvictingJob()
	case outage:
		t.cutPath()
	case restart:
		t.restartBroker()
	case slowStop:
		t.stopDuringSlowCommits()
	case poison:
		t.runPoisonJob()
	case probe:
		t.restartByProbe()
	case killTwelve:
		t.killPrefetchingWorkers()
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

// killWorkerWithBacklog starts the spare worker after the kill, because the backlog would occupy its handlers.
func (t *trial) killWorkerWithBacklog() {
	const numReady = 500
	worker := t.workers.start(2, defaultFinishWithin)
	jobs := t.jobs.start(2)
	for range numReady {
		t.jobs.send()
	}
	time.Sleep(calmTime)
	worker.stop(syscall.SIGKILL)
	for _, j := range jobs {
		if handler := t.jobs.running(j); handler != nil {
			handler.awaitEnd()
		}
	}
	t.workers.startSpare()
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

// finishWithin returns the time that a worker gives its jobs after SIGTERM. It exceeds the grace period if the event
// ends with SIGKILL.
func (t *trial) finishWithin() time.Duration {
	if t.Event == deployKill || t.Event == evictKill {
		return defaultFinishWithin
	}
	return gracePeriod
}

// deploy replaces each replica once per deploy, while all jobs outlast the deploys. Like Kubernetes, it starts the new
// replica before it stops the old one.
func (t *trial) deploy(numDeploys, numReplicas int) {
	const (
		numHandlers, numJobs = 4, 12
		interval             = 3 * time.Second
	)
	finishWithin := t.finishWithin()
	replicas := make([]*process, numReplicas)
	for i := range replicas {
		replicas[i] = t.workers.start(numHandlers, finishWithin)
	}
	t.jobs.start(numJobs)
	time.Sleep(calmTime)
	for i := range numDeploys * numReplicas {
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

// rebootThreeTimes lets one job outlast all reboots. The broker stops first, so it never learns of the worker's shutdown.
func (t *trial) rebootThreeTimes() {
	worker := t.workers.start(1, gracePeriod)
	j := t.jobs.start(1)[0]
	for range 3 {
		time.Sleep(calmTime)
		leader := t.brokers.leader()
		leader.stop(syscall.SIGTERM)
		worker.stop(syscall.SIGTERM)
		leader.start()
		worker = t.workers.start(1, gracePeriod)
		if t.awaitAttempt(j) == nil {
			return
		}
	}
}

// awaitAttempt returns the job's next attempt, or nil if the job has ended.
func (t *trial) awaitAttempt(j *job) (handler *attempt) {
	await("the next attempt, or the job's death", func(ctx context.Context) bool {
		handler = t.jobs.running(j)
		return handler != nil || t.jobs.hasEnded(ctx, j)
	})
	return handler
}

// runEvictingJob lets a job send SIGTERM to each worker that starts it. Each replacement starts 30 s later.
func (t *trial) runEvictingJob() {
	const duration, replaceAfter = 80 * time.Second, 30 * time.Second
	for range numEvictable {
		t.workers.start(1, t.finishWithin())
	}
	time.Sleep(calmTime)
	j := t.jobs.send()
	var replacements []time.Time
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		for ; len(replacements) > 0 && time.Now().After(replacements[0]); replacements = replacements[1:] {
			t.workers.start(1, t.finishWithin())
		}
		handler := t.jobs.running(j)
		if handler == nil {
			continue
		}
		handler.order("signal", int(syscall.SIGTERM))
		t.down = max(t.down, len(replacements)+1)
		if t.Event == evictKill {
			time.Sleep(gracePeriod)
			handler.order("signal", int(syscall.SIGKILL))
		}
		handler.awaitEnd()
		replacements = append(replacements, time.Now().Add(replaceAfter))
	}
	t.workers.startSpare()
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
	const numWorkers = 8
	for range numWorkers {
		t.workers.start(1, defaultFinishWithin)
	}
	time.Sleep(calmTime)
	j := t.jobs.send()
	for range numWorkers - 1 { // the last worker finishes a job that is still not dead
		handler := t.awaitAttempt(j)
		if handler == nil {
			return
		}
		handler.order("signal", int(syscall.SIGKILL))
		handler.awaitEnd()
	}
}

// restartByProbe interrupts three jobs as often as an outage of about eight hours does. It ends their waits, as an operator can.
func (t *trial) restartByProbe() {
	const numJobs, numRestarts = 3, 16
	worker := t.workers.start(numJobs, time.Second)
	jobs := t.jobs.start(numJobs)
	for range numRestarts {
		worker.stop(syscall.SIGTERM)
		worker = t.workers.start(numJobs, time.Second)
		await("the next attempt of a job, or the death of all", func(ctx context.Context) bool {
			_, err := t.brokers.client.RetryNow(ctx, group, client.RetryQuery{}, client.BulkOptions{})
			must(err)
			numEnded := 0
			for _, j := range jobs {
				if t.jobs.running(j) != nil {
					return true
				}
				if t.jobs.hasEnded(ctx, j) {
					numEnded++
				}
			}
			return numEnded == numJobs
		})
	}
}

// killPrefetchingWorkers kills each worker when it starts a job for the first time. Later attempts succeed.
func (t *trial) killPrefetchingWorkers() {
	jobs := make([]*job, 30)
	for i := range jobs {
		jobs[i] = t.jobs.send()
	}
	killedIn := map[*job]bool{}
	for range numKills {
		worker := t.workers.start(1, defaultFinishWithin)
		await("the first attempt of a job", func(context.Context) bool {
			for _, j := range jobs {
				if handler := t.jobs.running(j); handler != nil && !killedIn[j] {
					time.Sleep(calmTime)
					worker.stop(syscall.SIGKILL)
					handler.awaitEnd()
					killedIn[j] = true
					return true
				} else if handler != nil {
					t.jobs.finish(j)
				}
			}
			return false
		})
	}
	t.workers.startSpare()
}
