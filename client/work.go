package client

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// WorkOption changes the options of the consumer that Client.Work or Client.WorkBatch runs. Any function of this type
// is one:
//
//	func(o *client.ConsumerOptions) { o.ProgressTimeout = time.Minute }
//
// Such a function also states the rules of the group:
//
//	func(o *client.ConsumerOptions) { o.MaxPerKey, o.MaxRate, o.RatePer = 2, 30, time.Minute }
type WorkOption func(*ConsumerOptions)

// Handlers sets the number of handlers that run concurrently, from 1 to 4,096. Default: 1.
func Handlers(n int) WorkOption { return func(o *ConsumerOptions) { o.Workers = n } }

// BatchSize sets the maximum number of jobs per handler call of Client.WorkBatch, from 1 to 256. Default: 64.
func BatchSize(n int) WorkOption { return func(o *ConsumerOptions) { o.Batch = n } }

// BatchWait sets how long Client.WorkBatch waits for a batch to fill; see ConsumerOptions.BatchWait. Default: no wait.
func BatchWait(d time.Duration) WorkOption { return func(o *ConsumerOptions) { o.BatchWait = d } }

// Work calls h for each of group's jobs in topic until ctx ends, and then shuts down gracefully. It renews the lease while
// h runs. If this process dies, another worker gets its jobs at once, and a short outage of the network repeats none of
// them; see ConsumerOptions.NoWill for the conditions.
//
// Wait for Work to return, or call Client.Close, before the process exits. Otherwise the exit can count as a crash.
//
// Work creates the topic and the group if they are missing. The profile "jobs" fills the rules that nobody has set: an
// attempt may take 24 hours, and a job is dead after 25 failures.
//
// Work is Consumer.Run with the options Create and Profile, and returns the same errors. If the shutdown has to
// wait for handlers, Work logs that; see ConsumerOptions.FinishWithin. It refuses BatchSize and BatchWait with ErrInvalid.
func (c *Client) Work(ctx context.Context, group, topic string, h Handler, opts ...WorkOption) error {
	o := workOptions(opts)
	if o.Batch > 1 || o.BatchWait > 0 {
		return invalid(protocol.OpPop, "Work passes one job to each call: use WorkBatch for BatchSize and BatchWait, "+
			"or Handlers to run jobs concurrently")
	}
	return c.worker(group, topic, o).Run(ctx, h)
}

// WorkBatch is like Work, but passes up to BatchSize jobs to each call of h. It waits for a batch to fill only with the
// option BatchWait.
//
// An error of h fails every job of the batch. To fail only some of them, return a *BatchError.
func (c *Client) WorkBatch(ctx context.Context, group, topic string, h BatchHandler, opts ...WorkOption) error {
	return c.worker(group, topic, workOptions(opts)).RunBatch(ctx, h)
}

func workOptions(opts []WorkOption) ConsumerOptions {
	o := ConsumerOptions{Create: true, Profile: protocol.WorkerProfile}
	for _, change := range opts {
		change(&o)
	}
	return o
}

// worker returns the consumer for Work and WorkBatch.
func (c *Client) worker(group, topic string, o ConsumerOptions) *Consumer {
	consumer := c.Consumer(group, topic, o)
	consumer.logsShutdown = true
	return consumer
}
