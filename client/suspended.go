package client

import (
	"context"
	"iter"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// SuspendedJob is a job that sleeps, or waits for a signal or for its children.
type SuspendedJob struct {
	ID          MessageID
	Topic       string
	Queue       int
	Offset      uint64
	Key, Tag    string
	BornAt      time.Time // when it was sent
	SuspendedAt time.Time

	// Step is the name of the step that waits. It is empty if the user may not look at the topic.
	Step string
	Kind StepKind      // protocol.StepSleep, StepWait or StepGather
	Left time.Duration // of the step's sleep or time-out; 0 if it has none
}

// SuspendedQuery selects the suspended jobs of a group that match all nonzero fields.
type SuspendedQuery struct {
	Topic, Tag string
	// AnswerWithin is as in DeadQuery.
	AnswerWithin time.Duration
}

// SuspendedJobs lists the suspended jobs of a group, sorted by topic, queue and offset. It pages like DeadLetters, and
// returns the same errors. A broker that is too old for steps has none.
func (c *Client) SuspendedJobs(ctx context.Context, group string, q SuspendedQuery) iter.Seq2[*SuspendedJob, error] {
	return func(yield func(*SuspendedJob, error) bool) {
		// An older broker would refuse the request as malformed. Its backlog has no suspended jobs.
		within, cancel := answerWithin(ctx, q.AnswerWithin)
		rows, err := c.Backlog(within, BacklogFilter{Group: group, Topic: q.Topic})
		if cancel(); err != nil {
			yield(nil, err)
			return
		}
		p := c.jobPages(protocol.OpListOpen, group, DeadQuery{Topic: q.Topic, Tag: q.Tag, AnswerWithin: q.AnswerWithin})
		p.request.Suspended, p.over = true, !slices.ContainsFunc(rows, func(b Backlog) bool { return b.Suspended > 0 })
		for x, err := range p.all(ctx) {
			if err != nil {
				yield(nil, err)
				return
			}
			job := &SuspendedJob{
				ID: x.ID, Topic: x.Topic, Queue: x.Queue, Offset: x.Offset, Key: x.Key, Tag: x.Tag, BornAt: x.BornAt,
				SuspendedAt: x.DiedAt, Step: x.awaited.Name, Kind: x.awaited.Kind, Left: x.left,
			}
			if !yield(job, nil) {
				return
			}
		}
	}
}
