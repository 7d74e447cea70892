package work

import (
	"context"
	"math"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// When a persistent process dies, any job that it was running can be the cause. A job that ran alone fails. Several
// jobs lose their session instead, like those of a Go worker that crashes, so that the broker runs them one at a time
// if it happens again (docs/failed-jobs.md).

// outcomeAfterExit returns the outcome of a job whose process has exited without reporting one.
func (c *child) outcomeAfterExit(ctx context.Context, j *job) error {
	c.mu.Lock()
	timedOutBehindOverdue := j.timedOutBehindOverdue
	c.mu.Unlock()
	switch {
	case timedOutBehindOverdue:
		return errRelease
	case ctx.Err() != nil && j.stack != nil:
		return j.stack.traced(context.Cause(ctx))
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case j.offset >= c.readBytes, c.stoppedForJob.Load(), c.blameless, c.runner.followsBroadcast(c.process):
		return errRelease
	case c.runner.stopping.Err() != nil && !c.signalled.Load() && c.cmd.ProcessState.Success():
		return errRelease // many programs answer the signal of a service manager by exiting with 0
	case c.severalJobs:
		return client.ErrCrashed
	case j.lease.steps != nil || j.lease.SessionLosses < suspectLosses: // a new step resets the losses
		return c.withStderr(c.end)
	}
	switch limit := c.runner.lossLimit(ctx, j.lease.Group()); {
	case limit == 0:
		return c.withStderr(c.end)
	case limit > suspectLosses && j.lease.SessionLosses+1-suspectLosses < limit:
		return client.ErrCrashed // after a failure, the suspect would run beside other jobs again
	}
	// Losing the session would make the job dead too, but without the error text.
	return c.withStderr(client.ErrReject(c.end.Error()))
}

// hadSeveralJobs reports whether more than one job can have caused the exit. exact says whether c.readBytes is exact.
func (c *child) hadSeveralJobs(exact bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := 0
	for _, j := range c.jobs {
		if j.offset < c.readBytes || !exact {
			n++
		}
	}
	return n > 1
}

// suspectLosses is the number of session losses after which the broker runs a job alone.
const suspectLosses = 2

// lossLimit returns the group's limit on session losses, or 0 if it has none or the broker does not answer.
func (r *runner) lossLimit(ctx context.Context, group string) int {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	rules, err := clienthook.Of(r.client).GroupRules(ctx, group)
	if err != nil || rules.MaxSessionLosses == math.MaxUint8 {
		return 0
	}
	return int(rules.MaxSessionLosses)
}
