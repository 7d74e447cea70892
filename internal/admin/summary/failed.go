package summary

import (
	"context"
	"iter"
	"time"

	"github.com/leasemq/leasemq/client"
)

// Commands and pages show dead letters and retrying jobs in the same way. This file gives the client's calls for both
// the same types.

// Job is a dead letter or a retrying job. DiedAt is when its last attempt ended.
type Job struct {
	client.DeadLetter
	NextIn time.Duration // the remaining back-off; 0 if it has passed, and for a dead letter
}

// List lists the jobs of a group that match a query. It is DeadJobs or RetryingJobs.
type List func(*client.Client, context.Context, string, client.DeadQuery) iter.Seq2[*Job, error]

// Change changes the jobs of a group that match a query, as client.Client.RetryDead does.
type Change func(*client.Client, context.Context, string, client.DeadQuery, client.BulkOptions) (client.BulkResult, error)

// DeadJobs lists dead letters.
func DeadJobs(c *client.Client, ctx context.Context, group string, q client.DeadQuery) iter.Seq2[*Job, error] {
	return jobsOf(c.DeadLetters(ctx, group, q), func(x *client.DeadLetter) *Job { return &Job{DeadLetter: *x} })
}

// RetryingJobs lists retrying jobs.
func RetryingJobs(c *client.Client, ctx context.Context, group string, q client.DeadQuery) iter.Seq2[*Job, error] {
	return jobsOf(c.RetryingJobs(ctx, group, retryQuery(q)), func(x *client.RetryingJob) *Job {
		return &Job{NextIn: x.NextIn, DeadLetter: client.DeadLetter{
			ID: x.ID, Topic: x.Topic, Queue: x.Queue, Offset: x.Offset, Token: x.Token, Key: x.Key, Tag: x.Tag,
			BornAt: x.BornAt, DiedAt: x.FailedAt, Bytes: x.Bytes,
			Attempts: x.Attempts, Failures: x.Failures, Expiries: x.Expiries, SessionLosses: x.SessionLosses,
			End: x.End, Kind: x.Kind, Error: x.Error, ConsumerID: x.ConsumerID, Message: x.Message,
		}}
	})
}

// The changes of retrying jobs.
var (
	RetryNow       = ofRetrying((*client.Client).RetryNow)
	CancelRetrying = ofRetrying((*client.Client).CancelRetrying)
)

func ofRetrying(
	call func(*client.Client, context.Context, string, client.RetryQuery, client.BulkOptions) (client.BulkResult, error),
) Change {
	return func(
		c *client.Client, ctx context.Context, group string, q client.DeadQuery, o client.BulkOptions,
	) (client.BulkResult, error) {
		return call(c, ctx, group, retryQuery(q), o)
	}
}

func retryQuery(q client.DeadQuery) client.RetryQuery {
	return client.RetryQuery{
		Topic: q.Topic, Error: q.Error, Kind: q.Kind, FailedAfter: q.DiedAfter, FailedBefore: q.DiedBefore, Filter: q.Filter,
		Key: q.Key, Tag: q.Tag, Untagged: q.Untagged, Words: q.Words, ID: q.ID, Messages: q.Messages, AnswerWithin: q.AnswerWithin,
	}
}

func jobsOf[T any](list iter.Seq2[*T, error], convert func(*T) *Job) iter.Seq2[*Job, error] {
	return func(yield func(*Job, error) bool) {
		for x, err := range list {
			if err != nil {
				yield(nil, err)
				return
			}
			if !yield(convert(x), nil) {
				return
			}
		}
	}
}
