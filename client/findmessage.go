package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// ErrMessageNotFound: there was no such message, or no group needs it any more and its part of the log was deleted.
// From FindMessageByKey also: the topic does not remember the key, and the message may still be there.
var ErrMessageNotFound = errors.New("leasemq: message not found")

// MessageState says where a message is.
type MessageState string

const (
	// MessageQueued: it has a place in its queue. What each group does with it is in MessageStatus.Groups.
	MessageQueued MessageState = "queued"
	// MessageDelayed: it becomes visible later.
	MessageDelayed MessageState = "delayed"
	// MessageTakenBack: it was delayed, and was recalled or purged before it was due. It never becomes visible.
	MessageTakenBack MessageState = "taken back"
)

// JobState says what a group does with a message.
type JobState string

const (
	// JobWaiting: a pop gets it, at once or when JobStatus.Left is over.
	JobWaiting JobState = "waiting"
	// JobRunning: a consumer holds it.
	JobRunning JobState = "running"
	// JobSettled: it was acked.
	JobSettled JobState = "settled"
	// JobDropped: it was passed without an ack, because it was damaged or retention removed it.
	JobDropped JobState = "dropped"
	// JobSkipped: the group's tag filter leaves it out, or it lies before the start of the group.
	JobSkipped JobState = "skipped"
	// JobDead: the group has given it up. It is one of its DeadLetters until it is retried or dropped.
	JobDead JobState = "dead"
)

// MessageStatus is what became of one message.
type MessageStatus struct {
	ID     MessageID
	State  MessageState
	Topic  string
	Queue  int
	Offset uint64    // MessageQueued
	BornAt time.Time // when the broker stored it
	Due    time.Time // MessageDelayed: when it becomes visible
	// Delayed names it to Recall and Reschedule (MessageDelayed).
	Delayed DelayedID
	Groups  []JobStatus
}

// JobStatus is what one group does with a message. Every group that has read the topic has one.
type JobStatus struct {
	Group         string
	State         JobState
	Attempt       int // deliveries so far
	Failures      int
	Expiries      int
	SessionLosses int
	// Since is for how long the message has been running or settled, or waits since it was given back; 0: not known.
	Since time.Duration
	// Left is the time until its lease ends (JobRunning), or until a pop gets it (JobWaiting).
	Left       time.Duration
	SessionID  uint64 // JobRunning: that holds it
	ConsumerID string // of that session
	// Paused: the group gets no messages (Client.PauseGroup), for PauseLeft or, if that is 0, until it is resumed.
	Paused    bool
	PauseLeft time.Duration
	// Progress is the newest note of who runs it (Delivery.Progress), made ProgressAge ago; 0: there is none.
	Progress    string
	ProgressAge time.Duration
}

// FindMessage tells where a message is, and what each group does with it: whether it waits, runs (where, since when,
// for how long), or is settled.
//
// Errors: ErrMessageNotFound; ErrUnsupported from a broker that is older than this call; a status of LIMIT_EXCEEDED if
// the message may have been delayed, and it would take too long to look for it without its DelayedID.
func (c *Client) FindMessage(ctx context.Context, id MessageID) (*MessageStatus, error) {
	return c.findMessage(ctx, &protocol.FindMessageRequest{MessageID: id})
}

// FindDelayed is FindMessage for one that is or was delayed, by the name that its send or Reschedule gave. The broker
// finds it sooner by that, and for longer.
func (c *Client) FindDelayed(ctx context.Context, id DelayedID) (*MessageStatus, error) {
	return c.findMessage(ctx, &protocol.FindMessageRequest{MessageID: id.ID, Handle: id.Handle})
}

// FindMessageByKey is FindMessage for the message of a topic that was sent with a unique key. The broker knows it for
// as long as it finds out repetitions (TopicOptions.UniqueKeyFor).
func (c *Client) FindMessageByKey(ctx context.Context, topic, uniqueKey string) (*MessageStatus, error) {
	return c.findMessage(ctx, &protocol.FindMessageRequest{Topic: topic, UniqueKey: []byte(uniqueKey)})
}

func (c *Client) findMessage(ctx context.Context, r *protocol.FindMessageRequest) (*MessageStatus, error) {
	if len(r.UniqueKey) > protocol.MaxFieldBytes {
		return nil, invalid(protocol.OpFindMessage, "a unique key of %d bytes, up to %d are legal", len(r.UniqueKey), protocol.MaxFieldBytes)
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
