package work

import (
	"context"
	"errors"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// A job that ignores its cancel line for KillAfter is overdue. Only the end of its process stops it for certain, but
// that also discards the work of the process's other jobs. After a cancellation or a timeout, no other worker can run
// the job, so the process first finishes those jobs and takes no new ones. If the overdue job ends meanwhile, the
// process goes on.

// stopJob asks the process to stop a job, and ends the process if the job is not finished in time.
func (c *child) stopJob(number uint64, j *job, cause error, finished <-chan struct{}) {
	c.mu.Lock()
	j.timedOutBehindOverdue = c.numOverdue > 0 && errors.Is(cause, errTimeout)
	c.queueCancel(number, j, cause)
	c.mu.Unlock()
	j.bookings.noteTold()
	stopProcess := func(why string, stop func()) {
		if c.mustStop(number) {
			c.runner.Logger.Warn(why, "message", j.lease.ID, "pid", c.pid(), "cause", cause)
			c.stoppedForJob.Store(true)
			c.stopConsumers()
			stop()
		}
	}
	go func() {
		if j.lease.endsBefore(finished) {
			stopProcess(leaseEndsText, c.kill)
		} else if j.lease.IsCancelled() {
			c.holdKey(j.lease, finished)
		}
	}()
	if closedWithin(finished, c.killAfter) || !c.mustStop(number) {
		return
	}
	c.setOverdue(j, true)
	defer c.setOverdue(j, false)
	if keepsOthersOut(cause) && c.awaitOtherJobs(number, j, finished) {
		stopProcess("a cancelled job is still running while its key becomes free; killing its process", c.kill)
	} else {
		stopProcess("a cancelled job has not stopped; terminating its process", c.terminate)
	}
}

// keepsOthersOut reports whether a job that is stopped for this cause may keep running, because no other worker gets
// it.
func keepsOthersOut(cause error) bool {
	return isUnwanted(cause) || errors.Is(cause, errTimeout)
}

// isUnwanted reports whether cause says that the job was cancelled. ErrAlreadySettled says so after a missed push.
func isUnwanted(cause error) bool {
	return errors.Is(cause, client.ErrCancelled) || errors.Is(cause, client.ErrAlreadySettled)
}

// mustStop reports whether a job that has got its cancel line is still running, and not for the sake of its batch.
func (c *child) mustStop(number uint64) bool {
	c.mu.Lock()
	j := c.jobs[number]
	c.mu.Unlock()
	return j != nil && !(j.batchContinues.Load() && j.lease.IsCancelled())
}

// awaitOtherJobs returns when an overdue job has ended, or when its process has to end. It reports whether the reason
// is that the next job of its key is about to start.
func (c *child) awaitOtherJobs(number uint64, j *job, finished <-chan struct{}) (isKeyEnding bool) {
	l, log := j.lease, c.runner.Logger.With("message", j.lease.ID, "pid", c.pid())
	if c.runner.MaxKillWait == 0 || !c.hasOtherWork() {
		return false
	}
	c.send(&controlLine{Type: "interrupt", Job: number})
	log.Warn("a cancelled job has not stopped; its process finishes its other jobs, and gets no new ones",
		"at_most", c.runner.MaxKillWait)
	for until := time.Now().Add(c.runner.MaxKillWait); c.mustStop(number); {
		left := time.Until(until)
		if left <= 0 || !c.hasOtherWork() || l.isLostAfterTimeout() {
			return false
		}
		if until := l.keyHeldUntil.Load(); l.IsCancelled() && (until == nil || !until.IsZero()) {
			if left = min(left, time.Until(l.end())-killMargin); left <= 0 {
				return true
			}
		}
		closedWithin(finished, min(left, leasePollInterval))
	}
	if !c.stoppedForJob.Load() && !isClosed(c.exited) {
		log.Info("the cancelled job has stopped, so its process can go on")
	}
	return false
}

// holdKey keeps the key of a cancelled job busy for as long as its process can last. The lease cannot be renewed any
// more.
func (c *child) holdKey(l *lease, finished <-chan struct{}) {
	const stepsToKill = 3 // the cancel line, SIGTERM, and a margin
	if c.runner.MaxKillWait == 0 || closedWithin(finished, min(c.killAfter, time.Until(l.end()))/2) {
		return
	}
	ctx, cancel := context.WithDeadline(context.Background(), l.end())
	defer cancel()
	asked := time.Now()
	held, err := clienthook.Of(l.Delivery).HoldKey(ctx, c.runner.MaxKillWait+stepsToKill*c.killAfter)
	if err == nil && held > 0 {
		l.keyHeldUntil.Store(new(asked.Add(held)))
	} else if err == nil || l.OrderKey() == "" {
		l.keyHeldUntil.Store(new(time.Time))
	}
}

// isLostAfterTimeout reports whether the consumer has since stopped the job for a cause that allows no wait. A shutdown
// also stops the other jobs, which then end the wait when they have had their own time.
func (l *lease) isLostAfterTimeout() bool {
	cause := context.Cause(l.handlerCtx)
	return cause != nil && !isUnwanted(cause) && !errors.Is(cause, client.ErrShutdown)
}

// hasOtherWork reports whether the end of the process would interrupt a job that is still wanted, or still has time to
// stop.
func (c *child) hasOtherWork() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, j := range c.jobs {
		if !j.isOverdue && !j.batchContinues.Load() {
			return !isClosed(c.exited)
		}
	}
	return false
}

// setOverdue pauses the consumers for as long as any job is overdue.
func (c *child) setOverdue(j *job, isOverdue bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if j.isOverdue = isOverdue; isOverdue {
		c.numOverdue++
	} else {
		c.numOverdue--
	}
	c.pauseIfOverdue()
}

// addConsumer notes a consumer whose jobs the process runs.
func (c *child) addConsumer(k *client.Consumer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.consumers = append(c.consumers, k)
	c.pauseIfOverdue()
}

// pauseIfOverdue needs c.mu.
func (c *child) pauseIfOverdue() {
	for _, k := range c.consumers {
		clienthook.Of(c.runner.client).PauseConsumer(k, c.numOverdue > 0)
	}
}
