package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client/internal/answers"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// ErrScheduleNotFound means that no schedule has the given name.
var ErrScheduleNotFound = errors.New("leasemq: schedule not found")

// Schedule makes the broker send a message at each tick of a cron expression or an interval. A tick sends one message,
// even across crashes and changes of leader. After downtime, only the newest missed tick is sent.
type Schedule struct {
	// Name identifies the schedule among those of all topics. The rules for topic names apply.
	Name string

	// Cron has five fields (minute, hour, day of month, month, day of week), or is a shorthand such as "@daily". Set
	// either Cron or Every.
	Cron string
	// Zone is the time zone of Cron, such as "Europe/Berlin". The default is UTC.
	Zone string
	// Every is an interval in whole seconds, from 1 s to 365 days. It counts from 1970, so an interval of one hour
	// ticks on the hour.
	Every time.Duration

	// SkipIfOpen skips a tick while the previous message is leased, or is ready, blocked or retrying and can still meet
	// its start deadline. If several groups read the topic, the tick is skipped only if that is so in all of them.
	// For the schedule of a task, one of the groups that run the task is enough.
	SkipIfOpen bool

	// Message is sent to Message.Topic at each tick. It can have at most 4 KiB including its keys and properties, and
	// cannot have a UniqueKey, a Queue or a delay. A high or low Priority needs a topic with priorities. StartWithin
	// counts from the tick.
	Message Message

	bodyErr error
}

// BodyErr returns why Client.Schedules has left Message.Body nil: the stored body cannot be decompressed, or expands to
// more than 4 KiB. Such a schedule is invalid until the caller sets a body. BodyErr returns nil for all other schedules.
func (s *Schedule) BodyErr() error {
	if s.Message.Body != nil {
		return nil
	}
	return s.bodyErr
}

// PutScheduleOptions are the options of Client.PutSchedule.
type PutScheduleOptions struct {
	// Create creates a missing topic with the default number of queues, and with priorities if the message has one.
	Create bool
}

// PutScheduleResult reports what Client.PutSchedule did.
type PutScheduleResult struct {
	Created bool
	Changed bool      // false if an identical schedule existed
	Next    time.Time // the next tick; zero if the schedule is paused
}

// ScheduleInfo is a schedule and what it has done since it was created.
type ScheduleInfo struct {
	Schedule
	Next time.Time // the next tick; zero if the schedule is paused, or for the reason in Problem
	Last time.Time // the newest tick that sent a message to the current topic; zero if there is none

	Sent    uint64 // ticks that sent a message
	Skipped uint64 // ticks that SkipIfOpen skipped
	Missed  uint64 // ticks that were not sent because a later one was already due

	// Problem explains why the schedule is not sending on time, or else has the text of BodyErr. It is empty if nothing
	// is wrong.
	Problem string
	// Paused is true between admin.PauseSchedule and admin.ResumeSchedule.
	Paused bool

	// LastRun is the state of the job of Last, as in JobView.State. If several groups read the topic, it is the worst of
	// their states. It is empty if there is no such job or no group.
	LastRun string
	// Undeclared reports that the schedule seems to be left over from a task that no longer has one: the topic's workers
	// declare their tasks, but not this schedule.
	Undeclared bool
	// Declared reports that the schedule comes from the workers of a task, and not from an operator.
	Declared bool
}

// PutSchedule creates a schedule, or replaces the one with the same name. Putting an identical schedule changes
// nothing, so a program can call PutSchedule at every start. New times count from now, and a paused schedule stays
// paused. The user needs the right to manage the topic. Deleting the topic deletes the schedule.
//
// The schedule overrides the one that workers declare for a task with this name on this topic.
//
// With shards, put the schedule on every shard, because it ticks only on the shard of its name.
//
// Errors: ErrInvalid, with the reason; ErrTooLarge; ErrTopicNotFound; a StatusError with LIMIT_EXCEEDED if the broker
// has too many schedules; ErrOutcomeUnknown if the answer was lost, in which case the call can be repeated.
func (c *Client) PutSchedule(ctx context.Context, s Schedule, o PutScheduleOptions) (PutScheduleResult, error) {
	isMark := func(p Property) bool { return p.Name == codec.PropertyProgram } // s may come from Schedules
	s.Message.Properties = slices.DeleteFunc(slices.Clone(s.Message.Properties), isMark)
	r, err := s.request()
	if err != nil {
		return PutScheduleResult{}, err
	}
	var flags protocol.Flags
	if o.Create {
		flags = protocol.FlagCreate
	}
	var a protocol.PutScheduleAnswer
	if err := c.link.roundTrip(ctx, protocol.OpPutSchedule, flags, r, &a); err != nil {
		return PutScheduleResult{}, err
	}
	return PutScheduleResult{a.Created, a.Changed, tickTime(a.NextMs)}, nil
}

// Validate checks what needs no broker: the names, the interval and the size of the message, but not Cron and Zone.
// The error matches ErrInvalid or ErrTooLarge.
func (s *Schedule) Validate() error {
	_, err := s.request()
	return err
}

func (s *Schedule) request() (*protocol.Schedule, error) {
	const op = protocol.OpPutSchedule
	m := &s.Message
	switch {
	case s.BodyErr() != nil:
		return nil, invalid(op, "%v", s.BodyErr())
	case s.Every != 0 && s.Every < time.Second:
		return nil, invalid(op, "the interval of %v is below the minimum of 1 second", s.Every)
	case m.Queue != nil:
		return nil, invalid(op, "the message of a schedule cannot name a queue; give it a key instead")
	case m.Delay != 0 || m.DelayLevel != 0 || !m.DeliverAt.IsZero():
		return nil, invalid(op, "the message of a schedule cannot have a delay")
	case m.Replace:
		return nil, invalid(op, "the message of a schedule cannot replace a job")
	case m.StartWithin < 0 || m.Invisible < 0:
		return nil, invalid(op, "StartWithin and Invisible cannot be negative")
	}
	x := codec.Message{
		Tag: m.Tag, Key: m.Key, OrderKey: m.OrderKey, UniqueKey: m.UniqueKey,
		Properties: wireProperties(m.allProperties()), Body: m.Body,
	}
	r := &protocol.Schedule{
		EveryMs: uint64(ceilMs(s.Every)), SkipIfOpen: s.SkipIfOpen, Name: s.Name, Topic: m.Topic, Cron: s.Cron,
		Zone: s.Zone,
	}
	var err error
	if r.Message, err = x.Append(nil); err == nil {
		err = r.Validate()
	}
	if err != nil {
		return nil, refused(op, err)
	}
	return r, nil
}

// DeleteSchedule deletes a schedule. The messages that it has sent remain. The user needs the right to manage its
// topic.
//
// Errors: ErrScheduleNotFound; ErrOutcomeUnknown if the answer was lost.
func (c *Client) DeleteSchedule(ctx context.Context, name string) error {
	r := protocol.NameRequest{Name: name}
	return c.admin(ctx, protocol.OpDeleteSchedule, protocol.CheckName("schedule", name), &r, nil)
}

// Schedules returns the schedules of a topic, or of all topics that the user may look at if topic is empty. They are
// sorted by name.
//
// Errors: ErrTopicNotFound.
func (c *Client) Schedules(ctx context.Context, topic string) (list []ScheduleInfo, err error) {
	r := protocol.ListSchedulesRequest{Topic: topic}
	if err := r.Validate(); err != nil {
		return nil, refused(protocol.OpListSchedules, err)
	}
	for {
		var a protocol.ListSchedulesAnswer
		if err := c.link.roundTripAliased(ctx, protocol.OpListSchedules, &r, &a); err != nil {
			return nil, err
		}
		for i, x := range a.Rows {
			s := Schedule{Name: x.Name, Cron: x.Cron, Zone: x.Zone, Every: time.Duration(x.EveryMs) * time.Millisecond, SkipIfOpen: x.SkipIfOpen}
			if err := s.readMessage(x.Topic, x.Message); err != nil {
				return nil, refused(protocol.OpListSchedules, err)
			}
			if x.Problem == "" && s.bodyErr != nil {
				x.Problem = s.bodyErr.Error()
			}
			run := answers.EntryAt(a.Runs, i)
			list = append(list, ScheduleInfo{
				s, tickTime(x.NextMs), tickTime(x.LastMs), x.Sent, x.Skipped, x.Missed, x.Problem, x.IsPaused(),
				jobViewOf(&protocol.WaitAnswer{State: run.State, Ending: run.Ending}).State, run.Undeclared, codec.Program(x.Message) != "",
			})
			r.After = x.Name
		}
		if !a.More || len(a.Rows) == 0 {
			return list, nil
		}
	}
}

// readMessage sets s.Message and s.bodyErr from a stored payload.
func (s *Schedule) readMessage(topic string, payload []byte) (err error) {
	var v codec.View
	if err := v.Parse(payload); err != nil {
		return err
	}
	x := v.Message()
	m := Message{
		Topic: topic, Tag: x.Tag, Key: x.Key, OrderKey: x.OrderKey,
		StartWithin: time.Duration(codec.StartWithin(payload)) * time.Millisecond,
		Invisible:   time.Duration(codec.Invisible(payload)) * time.Millisecond,
	}
	if name, ok := codec.Priority(payload); ok {
		err = m.Priority.UnmarshalText(name)
	}
	own := m.ownProperties()
	for _, p := range propertiesOf(x.Properties) {
		if len(own) > 0 && p.Name == own[0].Name {
			own = own[1:]
		} else {
			m.Properties = append(m.Properties, p)
		}
	}
	m.Body, s.bodyErr = scheduledBody(&x)
	s.Message = m
	return err
}

// scheduledBody expands the body of a schedule. A list has all its bodies in memory, so it leaves out those that only
// compression has made fit.
func scheduledBody(x *codec.Message) ([]byte, error) {
	if x.Compression != codec.None && x.RawBytes > protocol.MaxScheduleMessageBytes {
		return nil, fmt.Errorf("its body is not shown, because it expands to %d bytes; the limit is 4 KiB", x.RawBytes)
	}
	body, err := x.Decompress()
	if err != nil {
		return nil, fmt.Errorf("its body cannot be read: %w", err)
	}
	return bytes.Clone(body), nil
}

func tickTime(ms uint64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(ms)).UTC()
}
