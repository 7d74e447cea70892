package client

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// ErrNotRetrying means that the group has no such retrying job, for example because its next attempt has started.
var ErrNotRetrying = errors.New("leasemq: no retrying job")

// RetryingJob is a message that waits for its next attempt in a group. It keeps waiting after its back-off has passed,
// for example while the group is paused, although Backlog then counts it as ready.
type RetryingJob struct {
	ID       MessageID
	Topic    string
	Queue    int
	Offset   uint64
	Token    uint64 // fencing token of its last delivery
	Key      string
	Tag      string        // for a task, its name
	BornAt   time.Time     // when it was sent
	FailedAt time.Time     // when its last attempt ended; zero if unknown
	NextIn   time.Duration // its remaining back-off when it was listed; 0 if that had passed
	Bytes    int           // size of its record in the log

	Attempts      int
	Failures      int
	Expiries      int
	SessionLosses int

	// End is how the last attempt ended.
	End        AttemptEnd
	Kind       ErrorKind
	Error      string // at most 255 bytes; may be empty
	ConsumerID string

	Message *StoredMessage // nil unless RetryQuery.Messages is set
}

// RetryQuery selects the retrying jobs of a group that match all nonzero fields. The zero value selects all.
type RetryQuery struct {
	Topic        string
	Error        string // a substring of the error text, ignoring case
	Kind         ErrorKind
	FailedAfter  time.Time // by the broker's clock, like RetryingJob.FailedAt
	FailedBefore time.Time
	Key          string
	ID           MessageID
	Tag          string // this field and the next three are as in DeadQuery
	Untagged     bool
	Words        string
	Filter       JobFilter

	// Messages and AnswerWithin are as in DeadQuery.
	Messages     bool
	AnswerWithin time.Duration
}

// BulkOptions configure a call that changes many jobs. Only RetryDead accepts the field To.
type BulkOptions = DeadOptions

// BulkResult reports what a call that changes many jobs has done.
type BulkResult = DeadResult

// RetryingJobs lists the jobs of a group that wait for their next attempt, sorted by topic, queue and offset. It pages
// like DeadLetters, and returns the same errors.
func (c *Client) RetryingJobs(ctx context.Context, group string, q RetryQuery) iter.Seq2[*RetryingJob, error] {
	return func(yield func(*RetryingJob, error) bool) {
		for x, err := range c.retryingPages(group, q).all(ctx) {
			if err != nil {
				yield(nil, err)
				return
			}
			job := &RetryingJob{
				ID: x.ID, Topic: x.Topic, Queue: x.Queue, Offset: x.Offset, Token: x.Token, Key: x.Key, Tag: x.Tag,
				BornAt: x.BornAt, FailedAt: x.DiedAt, NextIn: x.left, Bytes: x.Bytes,
				Attempts: x.Attempts, Failures: x.Failures, Expiries: x.Expiries, SessionLosses: x.SessionLosses,
				End: x.End, Kind: x.Kind, Error: x.Error, ConsumerID: x.ConsumerID, Message: x.Message,
			}
			if !yield(job, nil) {
				return
			}
		}
	}
}

// RetryNow makes the retrying jobs that match q ready at once. They keep their counters, and the group's pause, order
// and limits still apply to them. A job whose back-off has passed counts as retried.
//
// RetryNow first counts the matches, and then processes them page by page. It retries each job at most once, and skips
// a job that has started since it was listed. If it stops early, the result reports what was done, and the same call
// processes the rest.
//
// If q names an ID that matches no retrying job, the error is ErrNotRetrying, except in a dry run.
func (c *Client) RetryNow(ctx context.Context, group string, q RetryQuery, o BulkOptions) (BulkResult, error) {
	return c.changeOpen(ctx, protocol.RetryNow, c.retryingPages(group, q), o)
}

// CancelRetrying cancels the retrying jobs that match q, for this group only. Otherwise it works like RetryNow. A query
// without a condition is ErrInvalid, except with o.Everything or in a dry run.
func (c *Client) CancelRetrying(ctx context.Context, group string, q RetryQuery, o BulkOptions) (BulkResult, error) {
	pages := c.retryingPages(group, q)
	if err := o.checkScope(protocol.OpChangeOpen, group, pages.q); err != nil {
		return BulkResult{}, err
	}
	return c.changeOpen(ctx, protocol.CancelRetrying, pages, o)
}

func (c *Client) retryingPages(group string, q RetryQuery) *jobPages {
	p := c.jobPages(protocol.OpListOpen, group, DeadQuery{
		Topic: q.Topic, Error: q.Error, Kind: q.Kind, DiedAfter: q.FailedAfter, DiedBefore: q.FailedBefore, Filter: q.Filter,
		Key: q.Key, Tag: q.Tag, Untagged: q.Untagged, Words: q.Words, ID: q.ID, Messages: q.Messages, AnswerWithin: q.AnswerWithin,
	})
	p.request.Retrying = true
	return p
}

func (c *Client) changeOpen(
	ctx context.Context, change protocol.OpenChange, pages *jobPages, o BulkOptions,
) (BulkResult, error) {
	if o.To != "" {
		return BulkResult{}, invalid(protocol.OpChangeOpen, "only RetryDead takes a target topic")
	}
	return (&bulkRun{c: c, op: protocol.OpChangeOpen, change: change, opts: o}).do(ctx, *pages)
}
