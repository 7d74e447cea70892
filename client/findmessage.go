package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// ErrMessageNotFound means that the message never existed, or that no group needs it and retention has deleted it.
// FindMessageByKey also returns it if the topic has forgotten the key, although the message may still exist.
var ErrMessageNotFound = errors.New("leasemq: message not found")

// MessageState describes where a message is, independently of any group.
type MessageState string

const (
	// MessageQueued means that the message is in its queue. MessageStatus.Groups has its state in each group.
	MessageQueued MessageState = "queued"
	// MessageDelayed means that the message is not due yet.
	MessageDelayed MessageState = "delayed"
	// MessageTakenBack means that the message was delayed, and was recalled or purged before it was due.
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
	case i >= len(endings): // an older broker reports cancelled messages as settled
		return EndingUnknown
	}
	return cmp.Or(endingName(endings[i]), EndingUnknown)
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
	// Client.ResumeGroup.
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

// FindMessage returns a message's position and its state in each group, including the holder and times of a lease.
//
// Errors: ErrMessageNotFound; the status LIMIT_EXCEEDED if the message may have been delayed and the search would take
// too long without its DelayedID; ErrUnsupported if the broker is too old for this call.
func (c *Client) FindMessage(ctx context.Context, id MessageID) (*MessageStatus, error) {
	return c.findMessage(ctx, &protocol.FindMessageRequest{MessageID: id})
}

// FindDelayed is like FindMessage, but takes the id from SendResult.Delayed or Reschedule. The message may already be
// due. This id finds a delayed message faster, and for longer, than its message id.
func (c *Client) FindDelayed(ctx context.Context, id DelayedID) (*MessageStatus, error) {
	return c.findMessage(ctx, &protocol.FindMessageRequest{MessageID: id.ID, Handle: id.Handle})
}

// FindMessageByKey is like FindMessage, but finds the message by its topic and unique key. That works while the topic
// remembers the key (TopicOptions.UniqueKeyFor).
func (c *Client) FindMessageByKey(ctx context.Context, topic, uniqueKey string) (*MessageStatus, error) {
	return c.findMessage(ctx, &protocol.FindMessageRequest{Topic: topic, UniqueKey: []byte(uniqueKey)})
}

func (c *Client) findMessage(ctx context.Context, r *protocol.FindMessageRequest) (*MessageStatus, error) {
	if len(r.UniqueKey) > protocol.MaxFieldBytes {
		return nil, invalid(protocol.OpFindMessage, "the unique key has %d bytes, but the limit is %d",
			len(r.UniqueKey), protocol.MaxFieldBytes)
	}
	var a protocol.FindMessageAnswer
	if err := c.admin(ctx, protocol.OpFindMessage, r.Validate(), r, &a); err != nil {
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
			Ending: endingOf(a.Endings, i, x.State), CountsUnknown: !isCounted(&a, i),
		})
	}
	return m, nil
}

// isCounted reports whether the counts of attempts in the group with index i of an answer are known.
func isCounted(a *protocol.FindMessageAnswer, i int) bool {
	if i < len(a.Counted) {
		return a.Counted[i]
	}
	x := &a.Groups[i] // an older broker reports zeros for most jobs that have ended
	return x.Attempt > 0 || x.State != protocol.GroupSettled && x.State != protocol.GroupDropped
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
