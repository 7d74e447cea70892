package work

import (
	"context"
	"errors"
	"slices"

	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// A consumer starts nothing after a freeze until it knows which jobs were cancelled meanwhile. The jobs that a process
// already has, in its input or in a batch that is not full, count as started for the consumer. The process can hold
// them back in the same way: it writes a sync line, and waits for the reply.

// beginSync handles a sync line.
func (c *child) beginSync() error {
	if c.isSyncing.Swap(true) {
		return errors.New("its previous sync line has no reply yet")
	}
	go c.sync()
	return nil
}

// sync queues the reply behind the cancel lines of all jobs that were cancelled during a freeze.
func (c *child) sync() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		select {
		case <-c.exited:
			cancel()
		case <-ctx.Done():
		}
	}()
	c.mu.Lock()
	consumers := slices.Clone(c.consumers)
	c.mu.Unlock()
	for _, k := range consumers {
		clienthook.Of(c.runner.client).AwaitCatchUp(ctx, k)
	}
	c.mu.Lock()
	for number, j := range c.jobs {
		if cause := context.Cause(j.lease.handlerCtx); cause != nil { // its stopJob may not have run yet
			c.queueCancel(number, j, cause)
		}
	}
	c.mu.Unlock()
	c.isSyncing.Store(false)
	c.send(&controlLine{Type: "synced"})
}

// queueCancel queues the cancel line of a job, once. The caller holds c.mu.
func (c *child) queueCancel(number uint64, j *job, cause error) {
	if !j.hasCancelLine {
		j.hasCancelLine = true
		c.outbox.text = append(c.outbox.text, encodeLine(cancelLine(number, cause))...)
		c.wakeWriter()
	}
}
