package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client/internal/answers"
	"github.com/leasemq/leasemq/protocol"
)

// ErrMessageNotFound means that the message never existed, or that no group needs it and retention has deleted it.
// A search by a unique key also returns it if the topic has forgotten the key, although the message may still exist.
var ErrMessageNotFound = errors.New("leasemq: message not found")

// MessageState describes where a message is, independently of any group.
type MessageState string

const (
	// MessageQueued means that the message is in its queue. MessageStatus.Groups has its state in each group.
	MessageQueued MessageState = "queued"
	// MessageDelayed means that the message is not due yet.
	MessageDelayed MessageState = "delayed"
	// MessageTakenBack means that the message was delayed, and was recalled, replaced or purged before it was due.
	MessageTakenBack MessageState = "taken back"
)

// JobState is the state of a message in one group. docs/reference/state-names.md maps its values to the names that the
// manual and the tools use.
type JobState string

const (
	// JobWaiting means that the message is ready, blocked, or retrying for the time in JobStatus.Left.
	JobWaiting JobState = "waiting"
	// JobRunning means that the message is leased.
	JobRunning JobState = "running"
	// JobSuspended means that the job sleeps, or waits for a signal or for its children. JobStatus.Left is the rest of that
	// step's sleep or time-out, or 0 if it has none.
	JobSuspended JobState = "suspended"
	// JobSettled means that the message is done, or that the broker no longer knows how it ended. JobStatus.Ending
	// tells these cases apart.
	JobSettled JobState = "settled"
	// JobDropped means that the message ended without an ack: it was cancelled, dropped, damaged or deleted.
	JobDropped JobState = "dropped"
	// JobSkipped means that the group's tag filter excludes the message, or that it precedes the group's start.
	JobSkipped JobState = "skipped"
	// JobDead means that the message is a dead letter. It stays one until it is retried or dropped.
	JobDead JobState = "dead"
)

// Ending says how a group finished with a message. It is empty while the job is open.
// Its values are the names that the manual and the tools use.
type Ending string

const (
	// EndingDone means that the message was acked.
	EndingDone Ending = "done"
	// EndingCancelled means that the message was cancelled. Its handler may have started.
	EndingCancelled Ending = "cancelled"
	// EndingDead means that the message is a dead letter.
	EndingDead Ending = "dead"
	// EndingDropped means that the message was damaged, deleted by retention, or a dead letter that was removed.
	EndingDropped Ending = "dropped"
	// EndingSkipped means that the group's tag filter excludes the message, or that the group started, or was reset,
	// past it.
	EndingSkipped Ending = "skipped"
	// EndingUnknown means that the group has finished with the message, and that the broker does not know how.
	// docs/reference/state-names.md lists the reasons.
	EndingUnknown Ending = "ended"
)

// endingOf returns the ending of the group with index i of an answer, in which its state is state.
func endingOf(endings []protocol.Ending, i int, state protocol.GroupState) Ending {
	switch {
	case state == protocol.GroupWaiting || state == protocol.GroupRunning || state == protocol.GroupSuspended:
		return ""
	case state == protocol.GroupDead:
		return EndingDead
	}
	return cmp.Or(endingName(answers.EntryAt(endings, i)), EndingUnknown)
}

func endingName(ending protocol.Ending) Ending {
	switch ending {
	case protocol.EndingNone:
		return ""
	case protocol.EndingDead:
		return EndingDead
	case protocol.EndingDone:
		return EndingDone
	case protocol.EndingCancelled:
		return EndingCancelled
	case protocol.EndingDropped:
		return EndingDropped
	case protocol.EndingSkipped:
		return EndingSkipped
	}
	return EndingUnknown
}

// MessageStatus describes a message and its state in each group.
type MessageStatus struct {
	ID     MessageID
	State  MessageState
	Topic  string
	Queue  int
	Offset uint64    // set for MessageQueued
	BornAt time.Time // when the broker stored it
	Due    time.Time // set for MessageDelayed
	// Delayed is the id for Recall and Reschedule. It is set for MessageDelayed.
	Delayed DelayedID
	Groups  []JobStatus
}

// JobStatus describes a message in one group. There is one for each group that is bound to the topic.
type JobStatus struct {
	Group         string
	State         JobState
	Attempt       int // deliveries so far
	Failures      int
	Expiries      int
	SessionLosses int
	// Since is the time since the message was leased, released or ended. It is 0 if unknown.
	Since time.Duration
	// Left is the time until the lease ends (JobRunning), or until the message is ready (JobWaiting).
	Left       time.Duration
	SessionID  uint64 // the holder's session, for JobRunning
	ConsumerID string // the holder's consumer id
	// Paused reports whether the group is paused. PauseLeft is the remaining time, or 0 if the pause lasts until
	// admin.ResumeGroup.
	Paused    bool
	PauseLeft time.Duration
	// Progress is the holder's latest note (Delivery.Progress), and ProgressAge is its age, or 0 if there is no note.
	Progress    string
	ProgressAge time.Duration
	// Ending says how the job ended. Use it instead of State to learn whether a job has succeeded.
	Ending Ending
	// CountsUnknown means that Attempt, Failures, Expiries and SessionLosses are 0 because the broker does not know
	// them. It keeps them for up to 24 hours after a job has ended.
	CountsUnknown bool
}

// FindJob returns where the message of a job is stored, and its state in each group, including the holder and times of a
// lease. It is for operators' tools. To learn the state or the result of your own job, call InspectJob. With job.Group, the
// result has only that group.
//
// Errors: ErrMessageNotFound, also if the message has another topic or tag than job asks for; ErrHandleNotFound, with the
// status LIMIT_EXCEEDED, if the message may have been delayed and the search would take too long without its DelayedID.
func (c *Client) FindJob(ctx context.Context, job JobRef) (*MessageStatus, error) {
	if job.OutboxKey != "" {
		return byOutboxKey(ctx, c, job, 0, func(job JobRef) (*MessageStatus, error) { return c.FindJob(ctx, job) })
	}
	if _, err := c.checkTag(ctx, job); err != nil {
		return nil, err
	}
	m, err := c.findJob(ctx, job)
	switch {
	case err != nil:
		return nil, err
	case job.Topic != "" && m.Topic != job.Topic:
		return nil, ErrMessageNotFound
	case job.Group != "":
		m.Groups = slices.DeleteFunc(m.Groups, func(g JobStatus) bool { return g.Group != job.Group })
	}
	return m, nil
}

// findJob looks only at the id or the unique key of job.
func (c *Client) findJob(ctx context.Context, job JobRef) (*MessageStatus, error) {
	r := &protocol.FindMessageRequest{MessageID: job.ID}
	switch {
	case job.UniqueKey != "":
		r = &protocol.FindMessageRequest{Topic: job.Topic, UniqueKey: []byte(job.UniqueKey)}
	case job.Delayed != (DelayedID{}):
		r.MessageID, r.Handle = job.Delayed.ID, job.Delayed.Handle
	}
	return c.findMessage(ctx, r)
}

func (c *Client) findMessage(ctx context.Context, r *protocol.FindMessageRequest) (*MessageStatus, error) {
	if len(r.UniqueKey) > protocol.MaxFieldBytes {
		return nil, invalid(protocol.OpFindMessage, "the unique key has %d bytes, but the limit is %d",
			len(r.UniqueKey), protocol.MaxFieldBytes)
	}
	var a protocol.FindMessageAnswer
	if err := c.admin(ctx, protocol.OpFindMessage, r.Validate(), r, &a); err != nil {
		if e, ok := errors.AsType[*StatusError](err); ok && e.Status == StatusLimitExceeded && e.Detail == 0 {
			e.cause = ErrHandleNotFound // the broker has given up the search, which a repetition would not change
		}
		return nil, err
	}
	m := &MessageStatus{
		ID: a.MessageID, Topic: a.Topic, Queue: int(a.Queue), Offset: a.Offset, BornAt: time.UnixMilli(int64(a.BornMs)),
	}
	switch a.State {
	case protocol.MessageUnknown:
		return nil, ErrMessageNotFound
	case protocol.MessageQueued:
		m.State = MessageQueued
	case protocol.MessageDelayed:
		m.State, m.Due, m.Delayed = MessageDelayed, time.UnixMilli(int64(a.DueMs)), DelayedID{a.Handle, a.MessageID}
	case protocol.MessageTakenBack:
		m.State = MessageTakenBack
	default:
		m.State = MessageState(fmt.Sprint("state ", a.State))
	}
	for i := range a.Groups {
		x := &a.Groups[i]
		paused, left := pauseOf(x.PausedMs)
		m.Groups = append(m.Groups, JobStatus{
			Group: x.Group, State: jobStateOf(x.State), Attempt: int(x.Attempt), Failures: int(x.Failures), Expiries: int(x.Expiries),
			SessionLosses: int(x.SessionLosses), Since: time.Duration(x.SinceMs) * time.Millisecond,
			Left: time.Duration(x.LeftMs) * time.Millisecond, SessionID: x.Session, ConsumerID: x.ConsumerID, Paused: paused, PauseLeft: left,
			Progress: x.Progress, ProgressAge: time.Duration(x.ProgressMs) * time.Millisecond,
			Ending: endingOf(a.Endings, i, x.State), CountsUnknown: !answers.EntryAt(a.Counted, i),
		})
	}
	return m, nil
}

func jobStateOf(s protocol.GroupState) JobState {
	switch s {
	case protocol.GroupWaiting:
		return JobWaiting
	case protocol.GroupRunning:
		return JobRunning
	case protocol.GroupSuspended:
		return JobSuspended
	case protocol.GroupSettled:
		return JobSettled
	case protocol.GroupDropped:
		return JobDropped
	case protocol.GroupSkipped:
		return JobSkipped
	case protocol.GroupDead:
		return JobDead
	}
	return JobState(fmt.Sprint("state ", s))
}

// tagCheck is what the message of a job says about the tag that a JobRef asks for.
type tagCheck uint8

const (
	tagMatches    tagCheck = iota // or the JobRef asks for no tag
	tagDiffers                    // or the message is in another topic
	tagUnreadable                 // the user may not read the message, or retention has deleted its record
	tagNoMessage                  // the broker hides the message, or has at most its result
)

const uncheckedReason = "retention has deleted the job's message, so the job may belong to another task"

func otherTag(tag string) error {
	return fmt.Errorf("%w: there is no such job with the tag %q", ErrMessageNotFound, tag)
}

// checkTag returns ErrMessageNotFound if the message of a job lacks the tag that job asks for.
func (c *Client) checkTag(ctx context.Context, job JobRef) (tagCheck, error) {
	if job.Tag == "" {
		return tagMatches, nil
	}
	for wait := (backOff{}); ; pause(ctx, wait.next()) {
		// ErrNotPending means that a delayed message has just moved. The other two mean that the broker is going down.
		switch found, err := c.readTag(ctx, job); {
		case errors.Is(err, ErrNotPending), errors.Is(err, ErrDraining), errors.Is(err, ErrStoreFailed):
		case errors.Is(err, ErrNotAllowed), errors.Is(err, ErrHandleNotFound):
			return tagUnreadable, nil
		case errors.Is(err, ErrMessageNotFound):
			return tagNoMessage, nil
		case err == nil && found == tagDiffers:
			return found, otherTag(job.Tag)
		default:
			return found, err
		}
	}
}

// checkTagToCancel is like checkTag, but also refuses an unknown id, which another task's message could get next. A user
// who may cancel but not look finds no message at all, and is let through.
func (c *Client) checkTagToCancel(ctx context.Context, job JobRef) error {
	if found, err := c.checkTag(ctx, job); err != nil || found != tagNoMessage {
		return err
	}
	if job.Topic == "" {
		return ErrMessageNotFound
	}
	// A search by id hides what the user may not look at, but a search by any key is refused.
	switch _, err := c.findJob(ctx, JobRef{Topic: job.Topic, UniqueKey: "-"}); {
	case errors.Is(err, ErrNotAllowed):
		return nil
	case err != nil:
		return err
	}
	return ErrMessageNotFound
}

func (c *Client) readTag(ctx context.Context, job JobRef) (tagCheck, error) {
	place, err := c.findJob(ctx, job)
	if err != nil || job.Topic != "" && place.Topic != job.Topic {
		return tagDiffers, err
	}
	var tag string
	switch place.State {
	case MessageTakenBack: // it cannot be read, but it has no result either
		return tagMatches, nil
	case MessageDelayed:
		m, err := c.PeekDelayed(ctx, place.Topic, place.Delayed)
		if err != nil {
			return tagUnreadable, err
		}
		tag = m.Tag()
	default:
		seen, err := c.Peek(ctx, place.Topic, place.Queue, place.Offset, 1)
		if err != nil || len(seen.Messages) == 0 || seen.Messages[0].ID != place.ID {
			return tagUnreadable, err
		}
		tag = seen.Messages[0].Tag()
	}
	if tag != job.Tag {
		return tagDiffers, nil
	}
	return tagMatches, nil
}

// withhold removes what a handler has produced from the answer about a job whose message could not be checked for a tag,
// unless the origin of its result has that tag.
func (t tagCheck) withhold(a *protocol.WaitAnswer, tag string, wantsOutput bool) error {
	if t == tagMatches {
		return nil
	}
	if origin, ok := protocol.ParseOrigin(a.Origin); ok {
		if origin.Tag != tag {
			return otherTag(tag)
		}
		a.OutputIncomplete = wantsOutput // the request did not ask for it
		return nil
	}
	if a.State == protocol.JobEnded && a.Ending == protocol.EndingDead { // its error and its traceback are such products
		return fmt.Errorf("%w: the job is dead, but %s", ErrMessageNotFound, uncheckedReason)
	}
	if a.ResultKind != protocol.ResultNone {
		a.ResultKind, a.Result = protocol.ResultLost, []byte(uncheckedReason)
	}
	a.Progress, a.OutputIncomplete = "", wantsOutput
	return nil
}

// tracebackTimeout keeps an outage from holding back the ending of a job, which is already known.
const tracebackTimeout = 2 * time.Second

// tracebackOf returns the traceback of a dead job's last attempt. It is empty if that cannot be read.
func (c *Client) tracebackOf(ctx context.Context, end *JobEnd) string {
	ctx, cancel := context.WithTimeout(ctx, tracebackTimeout)
	defer cancel()
	place, err := c.findJob(ctx, JobRef{ID: end.ID})
	if err != nil {
		return ""
	}
	h, err := c.ShowAttempts(ctx, end.Group, end.Topic, place.Queue, place.Offset)
	// After a lost lease, the traceback is that of an earlier attempt, and does not belong to JobEnd.Error.
	if err != nil || len(h.Attempts) == 0 || h.Attempts[0].End != AttemptFailed && h.Attempts[0].End != AttemptRejected {
		return ""
	}
	return h.Traceback
}

// AttemptEnd describes how an attempt ended.
type AttemptEnd string

const (
	// AttemptFailed means that the handler returned an error.
	AttemptFailed AttemptEnd = "failed"
	// AttemptRejected means that the handler rejected the message.
	AttemptRejected AttemptEnd = "rejected"
	// AttemptExpired means that the lease expired.
	AttemptExpired AttemptEnd = "expired"
	// AttemptLost means that the consumer's session was lost.
	AttemptLost AttemptEnd = "lost"
	// AttemptLate means that the attempt never started, because it could not start within Message.StartWithin.
	AttemptLate AttemptEnd = "late"
	// AttemptTaken means that an operator released the lease (admin.ReleaseLease), or that the broker released it
	// because the consumer was stalled. Only in the second case does the attempt have an error text.
	AttemptTaken AttemptEnd = "released"
	// AttemptPostponed means that the handler asked for a later attempt. Only a RetryingJob has this end.
	AttemptPostponed AttemptEnd = "postponed"
	// AttemptUnknown means that the broker has no record of the attempt.
	AttemptUnknown AttemptEnd = "unknown"
)

// Attempt describes one delivery of a message to a group.
type Attempt struct {
	End        AttemptEnd
	Number     int           // starts at 1, and restarts when a dead letter is retried
	Ran        time.Duration // how long the lease lasted
	EndedAt    time.Time
	SessionID  uint64
	ConsumerID string
	Error      string // at most 255 bytes; may be empty
}

// AttemptHistory is the broker's record of a group's attempts at one message.
type AttemptHistory struct {
	Attempts   []Attempt // the last 16, newest first, without uncounted releases
	Checkpoint []byte    // the last saved checkpoint
	// Traceback is that of the newest attempt that failed or was rejected, if it has one. See TracedError.
	Traceback string
}

// ShowAttempts returns a group's attempts at a message. After the job has ended, they stay available for up to 24
// hours. FindJob returns the topic, queue and offset for a message id.
//
// Errors: ErrGroupNotFound; ErrTopicNotFound.
func (c *Client) ShowAttempts(ctx context.Context, group, topic string, queue int, offset uint64) (*AttemptHistory, error) {
	if queue < 0 || queue >= protocol.MaxQueuesPerTopic {
		return nil, invalid(protocol.OpShowAttempts, "invalid queue %d: must be 0 to %d", queue,
			protocol.MaxQueuesPerTopic-1)
	}
	request := protocol.ShowAttemptsRequest{Group: group, Topic: topic, Queue: uint16(queue), Offset: offset}
	if err := request.Validate(); err != nil {
		return nil, refused(protocol.OpShowAttempts, err)
	}
	var answer protocol.ShowAttemptsAnswer
	if err := c.link.roundTripAliased(ctx, protocol.OpShowAttempts, &request, &answer); err != nil {
		return nil, err
	}
	h := &AttemptHistory{Checkpoint: answer.Checkpoint, Traceback: answer.Traceback}
	for i := range answer.Attempts {
		x := &answer.Attempts[i]
		h.Attempts = append(h.Attempts, Attempt{
			End: attemptEndOf(x.End), Number: int(x.Number), Ran: time.Duration(x.RanMs) * time.Millisecond,
			EndedAt: time.UnixMilli(int64(x.EndedMs)), SessionID: x.Session, ConsumerID: x.ConsumerID, Error: x.Error,
		})
	}
	return h, nil
}

func attemptEndOf(e protocol.AttemptEnd) AttemptEnd { return AttemptEnd(answers.AttemptEnd(e)) }

// isEnd reports whether k is an AttemptEnd, which is the kind of an attempt without an error text.
func isEnd(k ErrorKind) bool {
	for _, end := range answers.AttemptEnds {
		if ErrorKind(end) == k {
			return true
		}
	}
	return false
}
