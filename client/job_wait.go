package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// ErrResultLost means that a job is done, but that its result was discarded, for example because it was too large or
// the broker's disk was full. The text of the error has the reason.
var ErrResultLost = errors.New("leasemq: the job is done, but its result was discarded")

// JobRef identifies a job: a message in one group. Set one of ID, UniqueKey, OutboxKey and Delayed.
type JobRef struct {
	// Topic is required with a key. With an id, it saves the broker a search for the message of a result.
	Topic string
	// Group may be empty unless several groups read the topic.
	Group string

	ID MessageID
	// UniqueKey finds the job while the topic remembers the key (TopicOptions.UniqueKeyFor), and after that time while
	// the job is delayed, open or dead. A later job with the same key takes the key over.
	UniqueKey string
	// Delayed is the id from SendResult.Delayed or Reschedule. It finds a delayed message faster than its message id.
	Delayed DelayedID

	// Tag, if set, is the tag that the message must have, such as the name of a task. Set it for an id that comes from
	// an untrusted source. The check costs two requests, and a message with another tag is ErrMessageNotFound.
	//
	// A result remembers its tag, so it is checked even after its message has been deleted. The job's output then
	// counts as incomplete. A result that a worker before 0.13 has stored lacks the tag, and then counts as lost.
	// CancelJob skips the check if the user may not look at Topic.
	Tag string

	// OutboxKey is like UniqueKey, for a job that an outbox may not have sent yet. Wait and Follow look for the job for up
	// to 30 s, and Signal and CancelJob for up to 5 s. If that time or the context's deadline passes, as after a rollback,
	// the error is ErrMessageNotFound. A UniqueKey may be set too, and is tried first.
	OutboxKey string
	// OutboxOptional says that the application may have no outbox. A missing OutboxKey is then reported at once if this
	// process has made no outbox row, and the broker rules out a relay.
	OutboxOptional bool

	// Shard is the job's SendResult.Shard. Only a ShardedProducer reads it. If it is empty, that producer asks one
	// shard after the other, beginning with that of the unique key.
	Shard string
}

// JobEnd says how a job has ended.
type JobEnd struct {
	ID    MessageID
	Topic string
	Group string // empty if no group reads the topic

	// Ending is EndingDone only if the job was acked.
	Ending Ending
	// Result is what the handler passed to Delivery.SetResult. HasResult is false if it set no result, or if the result
	// has expired. An empty result has HasResult set.
	Result    []byte
	HasResult bool
	// Error says why a job has ended without being done. For a dead job, it is usually the error of the last attempt.
	Error string
	// Traceback is that of the last attempt of a dead job, if it has one (see TracedError). Only Wait sets it.
	Traceback string
	// OutputIncomplete reports that Follow or InspectJob could not get all output of the last attempt, which includes that
	// of the job's saved steps. Output is freed a minute after the job has ended.
	OutputIncomplete bool

	// EndedAt is when the job ended. Ran and ConsumerID are the duration and the worker of its last attempt. Each is the
	// zero value if the broker does not know it. EndedAt and Ran can be off by up to 250 ms.
	EndedAt    time.Time
	Ran        time.Duration
	ConsumerID string
}

// Chunk is a part of a job's output.
type Chunk struct {
	// Data continues the earlier chunks. It may end within a UTF-8 character, and belongs to the caller.
	Data []byte
	// Restarted means that the output starts again, as in a new attempt, so the caller must discard the earlier chunks.
	// Data may be empty.
	Restarted bool
	// Start is the position of the first byte of Data.
	Start OutputPosition
	// Cut means that the attempt has produced more than the broker keeps, so its output ends after Data, which may be
	// empty. The job goes on.
	Cut bool
}

// OutputPosition is a place in a job's output. The zero value is the beginning.
type OutputPosition struct {
	Token  uint64 // changes whenever the output starts again
	Offset uint32 // bytes from the beginning of that output
}

// JobHoldup says what keeps an open job from starting. JobView.HoldupCause names the reasons that have no constant here.
type JobHoldup string

const (
	// HoldupNoGroup means that no group reads the job's topic.
	HoldupNoGroup JobHoldup = "no_group"
	// HoldupNotSubscribed means that the group in JobRef does not read the job's topic.
	HoldupNotSubscribed JobHoldup = "not_subscribed"
	// HoldupPaused means that the group is paused.
	HoldupPaused JobHoldup = "paused"
	// HoldupNoWorkers means that the group has no live session.
	HoldupNoWorkers JobHoldup = "no_workers"
	// HoldupPostponed means that a handler has postponed the job. JobView.PostponeReason may say why.
	HoldupPostponed JobHoldup = "postponed"
	// HoldupBusy means that the job is ready, but that all handlers of the group have other jobs.
	HoldupBusy JobHoldup = "busy"
	// HoldupMemory means that the job waits for its first delivery, because the group's retrying jobs fill their share of
	// the broker's memory.
	HoldupMemory JobHoldup = "memory"
)

var jobHoldups = map[protocol.WaitHoldup]JobHoldup{
	protocol.WaitNoGroup: HoldupNoGroup, protocol.WaitNotSubscribed: HoldupNotSubscribed,
	protocol.WaitPaused: HoldupPaused, protocol.WaitNoWorkers: HoldupNoWorkers,
	protocol.WaitPostponed: HoldupPostponed, protocol.WaitBusy: HoldupBusy, protocol.WaitMemory: HoldupMemory,
}

// JobView is the state of a job at one moment. Its Ending is empty while the job is open.
type JobView struct {
	JobEnd
	// State is "delayed", "ready", "blocked", "leased", "retrying", "suspended", or the job's Ending.
	State string
	// Attempt is the number of deliveries so far. It is 0 if there was none, or if the broker does not know.
	Attempt int
	// Progress is the holder's latest note (Delivery.Progress). For a suspended job, it is the name of the step that waits.
	Progress string
	// Output is what the broker has of the latest attempt's output.
	Output []byte
	// ResultLost is why the result was discarded, or empty.
	ResultLost string
	// OutputCut reports that the latest attempt has produced more than the broker keeps.
	OutputCut bool
	// Holdup is empty if none of the JobHoldup constants applies.
	Holdup JobHoldup
	// HoldupCause is set if the most decisive holdup has no JobHoldup constant. It is a Holdup.Cause, such as "drain" or
	// "rate". HoldupText describes it.
	HoldupCause string
	// PostponeReason is the reason that the handler gave, with HoldupPostponed; see ErrPostpone. It may be empty.
	PostponeReason string

	holdupText string // from the broker, for HoldupCause
}

// HoldupText says in words what keeps the job from starting, or returns "" if nothing does.
func (v *JobView) HoldupText() string {
	if v.holdupText != "" {
		return v.holdupText
	}
	switch v.Holdup {
	case HoldupNoGroup:
		return "no group reads the topic " + v.Topic
	case HoldupNotSubscribed:
		return "the group " + v.Group + " does not read the topic " + v.Topic
	case HoldupPaused:
		return "the group " + v.Group + " is paused"
	case HoldupNoWorkers:
		return "the group " + v.Group + " has no workers"
	case HoldupPostponed:
		return strings.TrimSuffix("a worker has postponed the job: "+v.PostponeReason, ": ")
	case HoldupBusy:
		return "all handlers of the group " + v.Group + " are busy"
	case HoldupMemory:
		return "the retrying jobs of the group " + v.Group + " fill their share of the broker's memory"
	}
	return ""
}

// Wait waits until a job has ended, and returns its ending and its result. It continues through lost connections,
// restarts and fail-overs, and while no group reads the topic yet. A dead or cancelled job is not an error, so check
// JobEnd.Ending. If ctx ends first, the job goes on. The user needs the right to look at the topic and the group.
//
// Errors: ErrResultLost, with a valid JobEnd; ErrMessageNotFound, ErrTopicNotFound or ErrGroupNotFound;
// ErrHandleNotFound if the job may have been delayed, and the broker can no longer tell what became of it; ErrInvalid
// if several groups read the topic and none is named; ErrGroupMode for an assigned group; ErrNotAllowed; the status
// LIMIT_EXCEEDED if the client already waits for 16,384 jobs.
func (c *Client) Wait(ctx context.Context, job JobRef) (JobEnd, error) {
	end, err := c.Follow(ctx, job, nil)
	if end.Ending == EndingDead {
		end.Traceback = c.tracebackOf(ctx, &end)
	}
	return end, err
}

// Follow is like Wait, but also passes the job's output (Delivery.Emit) to onChunk, on the caller's goroutine. The
// caller gets every byte of the current attempt once and in order, even if it starts late, until a minute after the
// attempt has ended (see JobEnd.OutputIncomplete). A slow caller does not delay the handler. If onChunk returns an error,
// Follow returns that error, and the job goes on.
func (c *Client) Follow(ctx context.Context, job JobRef, onChunk func(Chunk) error) (JobEnd, error) {
	return c.FollowFrom(ctx, job, OutputPosition{}, onChunk)
}

// FollowFrom is like Follow, for a caller that already has the output up to from (see Chunk.Start). If the output
// has started again since then, the first chunk has Restarted set.
func (c *Client) FollowFrom(ctx context.Context, job JobRef, from OutputPosition, onChunk func(Chunk) error) (JobEnd, error) {
	job, err := c.resolveOutboxKey(ctx, job, lookToWaitFor)
	if err != nil {
		return JobEnd{}, err
	}
	r, tag, err := c.firstRequest(ctx, job, onChunk != nil)
	if err != nil {
		return JobEnd{}, err
	}
	r.Token, r.Offset = from.Token, from.Offset
	for {
		if len(r.UniqueKey) == 0 { // a key is resolved without waiting, because the topic may forget it at any time
			r.AwaitMs = awaitMsWithin(ctx)
		}
		a, err := c.askAboutJob(ctx, r)
		if err == nil {
			err = tag.withhold(a, job.Tag, onChunk != nil)
		}
		if err != nil {
			return JobEnd{}, err
		}
		chunk := Chunk{Data: a.Output, Restarted: a.Token != r.Token && r.Offset > 0, Start: OutputPosition{a.Token, a.Offset}}
		knewCut := r.KnowsCut && a.Token == r.Token
		chunk.Cut = a.OutputCut && !knewCut
		if onChunk != nil && (chunk.Restarted || chunk.Cut || len(chunk.Data) > 0) {
			if err := onChunk(chunk); err != nil {
				return JobEnd{}, err
			}
		}
		if a.State == protocol.JobEnded {
			if a.ResultKind == protocol.ResultLost {
				err = fmt.Errorf("%w: %s", ErrResultLost, a.Result)
			}
			return jobEndOf(a), err
		}
		r = requestAfter(r, a)
		r.KnowsCut = knewCut || a.OutputCut
	}
}

// requestAfter returns the WAIT that continues r, which was answered with a.
func requestAfter(r *protocol.WaitRequest, a *protocol.WaitAnswer) *protocol.WaitRequest {
	return &protocol.WaitRequest{
		MessageID: a.MessageID, Handle: cmp.Or(a.Handle, r.Handle), Topic: a.Topic, Group: a.Group,
		Follow: r.Follow, Token: a.Token, Offset: a.Offset + uint32(len(a.Output)),
	}
}

// pollJob waits up to await for a job to end, and then returns its state and its result, but no output. With an await
// of 0, it answers at once. Its errors are those of InspectJob.
func (c *Client) pollJob(ctx context.Context, job JobRef, await time.Duration) (JobView, error) {
	r, tag, err := c.firstRequest(ctx, job, false)
	if err != nil {
		return JobView{}, err
	}
	for deadline := time.Now().Add(await); ; {
		leftMs := max(ceilMs(time.Until(deadline)), 0)
		if len(r.UniqueKey) == 0 {
			r.AwaitMs = uint32(min(leftMs, protocol.MaxWaitMs))
		}
		a, err := c.askUntil(ctx, r, deadline)
		if err == nil {
			err = tag.withhold(a, job.Tag, false)
		}
		if err != nil {
			return JobView{}, err
		}
		if a.State == protocol.JobEnded || int64(r.AwaitMs) == leftMs {
			return jobViewOf(a), nil
		}
		r = requestAfter(r, a)
	}
}

// overdueWait is how long after its deadline a WAIT counts as overdue.
const overdueWait = 250 * time.Millisecond

// askUntil is like askAboutJob, for a WAIT that should end at deadline. After a reconnect, the link repeats the request
// with its whole waiting time, so askUntil replaces an overdue request by one that does not wait.
func (c *Client) askUntil(ctx context.Context, r *protocol.WaitRequest, deadline time.Time) (*protocol.WaitAnswer, error) {
	if r.AwaitMs == 0 {
		return c.askAboutJob(ctx, r)
	}
	inTime, cancel := context.WithDeadline(ctx, deadline.Add(overdueWait))
	defer cancel()
	a, err := c.askAboutJob(inTime, r)
	if err == nil || inTime.Err() == nil || ctx.Err() != nil {
		return a, err
	}
	now := *r
	now.AwaitMs = 0
	return c.askAboutJob(ctx, &now)
}

// InspectJob returns the state, the result and the output of a job without waiting. Its errors are those of Wait, except
// that a discarded result is reported in JobView.ResultLost.
func (c *Client) InspectJob(ctx context.Context, job JobRef) (JobView, error) {
	r, tag, err := c.firstRequest(ctx, job, true)
	if err != nil {
		return JobView{}, err
	}
	a, err := c.askAboutJob(ctx, r)
	if err == nil {
		err = tag.withhold(a, job.Tag, true)
	}
	if err != nil {
		return JobView{}, err
	}
	return jobViewOf(a), nil
}

func jobViewOf(a *protocol.WaitAnswer) JobView {
	v := JobView{JobEnd: jobEndOf(a), Attempt: int(a.Attempt), Progress: a.Progress, Output: a.Output}
	v.OutputCut, v.Holdup = a.OutputCut, jobHoldups[a.Holdup]
	v.HoldupCause, v.holdupText = a.HoldupCause, withGroup(a.HoldupText, a.Group)
	if v.Holdup == HoldupPostponed {
		v.PostponeReason, v.Error = a.Error, ""
	}
	if v.State = openStateNames[a.State]; v.State == "" {
		v.State = string(v.Ending)
	}
	if a.ResultKind == protocol.ResultLost {
		v.ResultLost = string(a.Result)
	}
	return v
}

var openStateNames = map[protocol.JobState]string{
	protocol.JobDelayed: "delayed", protocol.JobReady: "ready", protocol.JobBlocked: "blocked",
	protocol.JobLeased: "leased", protocol.JobRetrying: "retrying", protocol.JobSuspended: "suspended",
}

// firstRequest checks the job's tag, and returns a WAIT for the job that does not wait.
func (c *Client) firstRequest(ctx context.Context, job JobRef, follow bool) (*protocol.WaitRequest, tagCheck, error) {
	job, err := c.resolveOutboxKey(ctx, job, 0)
	if err != nil {
		return nil, 0, err
	}
	r := &protocol.WaitRequest{
		MessageID: job.ID, Topic: job.Topic, UniqueKey: []byte(job.UniqueKey), Group: job.Group,
	}
	if job.Delayed != (DelayedID{}) {
		if job.ID != (MessageID{}) && job.ID != job.Delayed.ID {
			return nil, 0, invalid(protocol.OpWait, "ID and Delayed name different messages")
		}
		r.MessageID, r.Handle = job.Delayed.ID, job.Delayed.Handle
	}
	if err := r.Validate(); err != nil {
		return nil, 0, refused(protocol.OpWait, err)
	}
	tag, err := c.checkTag(ctx, job)
	r.Follow = follow && tag == tagMatches
	return r, tag, err
}

// awaitMsWithin returns an await time that ends soon after ctx, so that an abandoned request ends even without END_WAIT.
func awaitMsWithin(ctx context.Context) uint32 {
	deadline, ok := ctx.Deadline()
	if !ok {
		return protocol.MaxWaitMs
	}
	const marginMs = 100
	return uint32(min(max(time.Until(deadline).Milliseconds(), 0)+marginMs, protocol.MaxWaitMs))
}

// askAboutJob sends one WAIT, and repeats it while the broker is going down.
func (c *Client) askAboutJob(ctx context.Context, r *protocol.WaitRequest) (*protocol.WaitAnswer, error) {
	for wait := (backOff{}); ; pause(ctx, wait.next()) {
		a := new(protocol.WaitAnswer)
		switch err := c.link.roundTripAliased(ctx, protocol.OpWait, r, a); {
		case errors.Is(err, ErrDraining), errors.Is(err, ErrStoreFailed):
		case err != nil:
			return nil, err
		case a.State != protocol.JobUnknown:
			return a, nil
		case len(r.UniqueKey) > 0:
			return nil, fmt.Errorf("%w: the topic %s does not remember the unique key %q: its job has not been sent, "+
				"or has finished and is now found only by its id", ErrMessageNotFound, r.Topic, r.UniqueKey)
		case r.Topic != "":
			return nil, fmt.Errorf("%w: the topic %s has no message %s", ErrMessageNotFound, r.Topic, MessageID(r.MessageID))
		default:
			return nil, fmt.Errorf("%w: there is no message %s", ErrMessageNotFound, MessageID(r.MessageID))
		}
	}
}

func jobEndOf(a *protocol.WaitAnswer) JobEnd {
	end := JobEnd{ID: a.MessageID, Topic: a.Topic, Group: a.Group, Error: a.Error, OutputIncomplete: a.OutputIncomplete}
	end.Ran, end.ConsumerID = time.Duration(a.RanMs)*time.Millisecond, a.Consumer
	if a.EndedMs != 0 {
		end.EndedAt = time.UnixMilli(int64(a.EndedMs))
	}
	switch {
	case a.State != protocol.JobEnded:
	case a.Ending == protocol.EndingDead:
		end.Ending = EndingDead
	default:
		end.Ending = endingOf([]protocol.Ending{a.Ending}, 0, protocol.GroupSettled)
	}
	if a.ResultKind == protocol.ResultStored {
		end.Result, end.HasResult = a.Result, true
	}
	return end
}
