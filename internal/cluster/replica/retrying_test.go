package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
)

// retryLoad is the part of a load that retries and cancels jobs. Each job fails once and then waits for hours, so it
// finishes only by RetryNow, CancelRetrying or CancelMessages.
type retryLoad struct {
	*load
	mu        sync.Mutex
	cancelled map[string]bool // tags of the jobs that the operator was told are all cancelled
}

const (
	retryTopic = "mail"
	retryGroup = "mailer"
)

// startRetryLoad runs a worker until working ends. The operator goes on after sending has ended, until no job is open.
func (l *load) startRetryLoad(sending, working context.Context) {
	r := &retryLoad{load: l, cancelled: map[string]bool{}}
	must(l.t, l.admin.CreateTopicWith(sending, retryTopic, client.TopicOptions{Queues: 2}))
	must(l.t, l.admin.CreateGroupWith(sending, retryGroup, client.GroupOptions{
		BackOff: client.BackOffFixed, BackOffMin: 5 * time.Hour, Heartbeat: time.Second, SessionTimeout: 6 * time.Second,
		MaxFailures: 200, MaxExpiries: 200, MaxSessionLosses: 200,
	}))
	l.c.subscribe(l.admin, retryGroup, retryTopic)
	worker, operator := l.c.dial(l.c.connect), l.c.dial(l.c.connect)
	l.working.Go(func() { _ = worker.Consumer(retryGroup, retryTopic, client.ConsumerOptions{}).Run(working, r.handle) })
	l.sending.Go(func() {
		for round := 0; sending.Err() == nil; round++ {
			r.operate(sending, operator, fmt.Sprint("round-", round))
		}
		r.drain(working, operator)
	})
}

func (r *retryLoad) handle(ctx context.Context, d *client.Delivery) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	// The first attempt may have been on its way during the cancellation. A later one needs the operator's next retry.
	if d.Failures == 0 {
		return errors.New("the mail server is down")
	}
	if r.cancelled[d.Tag()] && ctx.Err() == nil {
		r.t.Errorf("job %s with tag %s was retried after its cancellation", d.ID, d.Tag())
	}
	return nil
}

// operate sends three jobs with a tag, and then retries or cancels jobs. A call may fail, for example when
// the leader's disk does.
func (r *retryLoad) operate(ctx context.Context, c *client.Client, tag string) {
	rnd := r.c.rnd
	batch := []*client.Message{{Tag: tag}, {Tag: tag}, {Tag: tag}}
	if _, err := c.Producer(client.ProducerOptions{}).SendBatch(ctx, retryTopic, batch); err != nil {
		return
	}
	time.Sleep(rnd.upTo(2 * time.Second))
	switch rnd.intN(4) {
	case 0:
		_, _ = c.CancelRetrying(ctx, retryGroup, client.RetryQuery{}, client.BulkOptions{Everything: true})
	case 1:
		result, err := c.CancelMessages(ctx, retryGroup, client.CancelQuery{Tag: tag}, client.BulkOptions{})
		if err == nil && result.Matched != uint64(len(batch)) {
			r.t.Errorf("%d of %d jobs with tag %s were open", result.Matched, len(batch), tag)
		}
		r.mu.Lock()
		r.cancelled[tag] = err == nil
		r.mu.Unlock()
	default:
		_, _ = c.RetryNow(ctx, retryGroup, client.RetryQuery{}, client.BulkOptions{})
	}
}

// drain retries jobs until none is open.
func (r *retryLoad) drain(ctx context.Context, c *client.Client) {
	for began := time.Now(); time.Since(began) < 5*time.Minute; time.Sleep(time.Second) {
		_, err := c.RetryNow(ctx, retryGroup, client.RetryQuery{}, client.BulkOptions{})
		rows, backlogErr := c.Backlog(ctx, client.BacklogFilter{Group: retryGroup})
		if ctx.Err() != nil || err == nil && backlogErr == nil && rows[0].Open == 0 {
			return
		}
	}
	r.t.Errorf("jobs of group %s stay open although they are retried", retryGroup)
}
