package client

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client/internal/answers"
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
	Step   string
	Kind   StepKind      // StepSleep, StepWait or StepGather
	Left   time.Duration // of the step's sleep or time-out; 0 if it has none
	Signal string        // the name of the signal that a wait takes; otherwise empty
	// WaitsForSeveral says that the job also waits for earlier steps, which Client.ListSteps marks as Awaited.
	WaitsForSeveral bool
}

// SuspendedQuery selects the suspended jobs of a group that match all nonzero fields.
type SuspendedQuery struct {
	Topic, Tag string
	// AnswerWithin is as in DeadQuery.
	AnswerWithin time.Duration
}

// SuspendedJobs lists the suspended jobs of a group, sorted by topic, queue and offset. It pages like DeadLetters, and
// returns the same errors.
func (c *Client) SuspendedJobs(ctx context.Context, group string, q SuspendedQuery) iter.Seq2[*SuspendedJob, error] {
	return func(yield func(*SuspendedJob, error) bool) {
		// The backlog saves a scan of all open jobs if none is suspended.
		within, cancel := answers.Within(ctx, q.AnswerWithin)
		rows, err := c.Backlog(within, BacklogFilter{Group: group, Topic: q.Topic})
		if cancel(); err != nil {
			yield(nil, err)
			return
		}
		p := c.jobPages(protocol.OpListOpen, group, DeadQuery{Topic: q.Topic, Tag: q.Tag, AnswerWithin: q.AnswerWithin})
		p.request.Suspended, p.over = true, !slices.ContainsFunc(rows, func(b Backlog) bool { return b.Suspended > 0 })
		p.request.WithSeveral = true
		for x, err := range p.all(ctx) {
			if err != nil {
				yield(nil, err)
				return
			}
			job := &SuspendedJob{
				ID: x.ID, Topic: x.Topic, Queue: x.Queue, Offset: x.Offset, Key: x.Key, Tag: x.Tag, BornAt: x.BornAt,
				SuspendedAt: x.DiedAt, Step: x.awaited.Name, Kind: StepKind(x.awaited.Kind), Left: x.left,
				WaitsForSeveral: x.awaitsSeveral,
			}
			if job.Kind == StepWait {
				job.Signal = cmp.Or(x.signal, job.Step)
			}
			if !yield(job, nil) {
				return
			}
		}
	}
}

// The errors of Client.Signal.
var (
	// ErrSignalTooLate means that the job has stopped waiting for the signal, because its time-out had passed.
	ErrSignalTooLate = errors.New("leasemq: the job's wait for this signal has timed out")
	// ErrSignalDiffers means that the job keeps an earlier signal with another value.
	ErrSignalDiffers = errors.New("leasemq: the job already has this signal with another value, which it keeps")
	// ErrJobEnded means that the job has finished before a signal or a cancellation. It does not say whether an earlier
	// copy of the signal had arrived.
	ErrJobEnded = errors.New("leasemq: the job has ended")
	// ErrSignalTooEarly means that the job is delayed, or that its group does not read the topic yet. Try again later.
	ErrSignalTooEarly = errors.New("leasemq: the job cannot take signals yet: it is delayed, or its group does not read the topic; " +
		"if its group has another name than its topic, name that group")
)

// Signal stores a value of at most 256 KiB for the job's wait for that name, and resumes the job if it is waiting.
// The job may be ready, leased, retrying, suspended or dead, and need not have reached its wait. A signal is as durable as
// an ack. The first one with a name wins; duplicate reports that the job already had one, or that the client had to
// repeat the request. Only a job that has died of a mistyped signal takes the next one instead. The user
// needs the right to signal on the topic.
//
// job.Group may be empty if one group has the topic's name. It may also be empty if only one group reads the topic, unless the
// job has a tag and that group has not used steps in the last day.
//
// Errors: ErrSignalDiffers, with duplicate set; ErrMessageNotFound, ErrSignalTooLate, ErrJobEnded, ErrSignalTooEarly;
// ErrTooLarge if the value or the job's signals exceed their limit; a *StatusError with StatusLimitExceeded if the broker
// has too many steps; ErrStoreFull.
func (c *Client) Signal(ctx context.Context, job JobRef, name string, value []byte) (duplicate bool, err error) {
	return c.SignalWithKey(ctx, job, name, "", value)
}

// SignalWithKey is like Signal, but the job keeps one signal for each name and key, and its waits read them in the order
// of their arrival. A key has at most 255 bytes. A job can have 1,000 signals.
//
// Errors: those of Signal.
func (c *Client) SignalWithKey(ctx context.Context, job JobRef, name, key string, value []byte) (duplicate bool, err error) {
	if job.OutboxKey != "" {
		return byOutboxKey(ctx, c, job, lookToChangeFor, func(job JobRef) (bool, error) {
			return c.SignalWithKey(ctx, job, name, key, value)
		})
	}
	r := &protocol.SignalRequest{
		MessageID: cmp.Or(job.ID, job.Delayed.ID), Handle: job.Delayed.Handle, Topic: job.Topic, UniqueKey: []byte(job.UniqueKey),
		Group: job.Group, Tag: job.Tag, Name: name, Value: value, Key: key,
	}
	var a protocol.SignalAnswer
	if err := c.admin(ctx, protocol.OpSignal, r.Validate(), r, &a); err != nil {
		return false, err
	}
	switch a.Outcome {
	case protocol.SignalStored, protocol.SignalDuplicate:
		return a.Outcome == protocol.SignalDuplicate, nil
	case protocol.SignalDiffers:
		return true, ErrSignalDiffers
	case protocol.SignalTooLate:
		return false, ErrSignalTooLate
	case protocol.SignalEnded:
		return false, ErrJobEnded
	case protocol.SignalLater:
		return false, ErrSignalTooEarly
	}
	return false, ErrMessageNotFound
}

// Signal calls Client.Signal, so that code that sends a job and signals it needs only a producer.
func (p *Producer) Signal(ctx context.Context, job JobRef, name string, value []byte) (duplicate bool, err error) {
	return p.client.Signal(ctx, job, name, value)
}

// SignalWithKey calls Client.SignalWithKey.
func (p *Producer) SignalWithKey(ctx context.Context, job JobRef, name, key string, value []byte) (duplicate bool, err error) {
	return p.client.SignalWithKey(ctx, job, name, key, value)
}
