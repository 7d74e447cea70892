package protocol

import (
	"cmp"
	"fmt"
	"strings"
)

// Limits of schedules.
const (
	MaxScheduleMessageBytes = 4 << 10 // the encoded message, with its keys and properties
	MaxListSchedules        = 200     // rows of one page
	MinEveryMs              = 1000
	MaxEveryMs              = MaxDelayMs
)

// Schedule sends a message to a topic at each tick of a cron expression or an interval. It is the body of PUT_SCHEDULE.
//
//wire:layout "PUT_SCHEDULE request" EveryMs SkipIfOpen Name:name Topic:name Cron Zone
//wire:layout Message:medium,max=MaxScheduleMessageBytes
type Schedule struct {
	EveryMs    uint64 // the interval, counted from 1970; 0 with Cron
	SkipIfOpen bool   // a tick is skipped while the previous message is unfinished
	Name       string
	Topic      string
	Cron       string // empty with EveryMs
	Zone       string // the time zone of Cron; empty means UTC
	Message    []byte // encoded as in SEND; after Decode it points into the body
}

// Flags formats the times of the schedule as flags of "leasemq schedule put".
func (m *Schedule) Flags() string {
	text := "--every " + TextOfMs(m.EveryMs)
	if m.Cron != "" {
		text = fmt.Sprintf("--cron %q", m.Cron)
	}
	if m.Zone != "" {
		text += " --zone " + m.Zone
	}
	if m.SkipIfOpen {
		text += " --skip-if-open"
	}
	return text
}

// PutScheduleAnswer reports what PUT_SCHEDULE did.
//
//wire:layout "PUT_SCHEDULE answer" Created Changed NextMs
type PutScheduleAnswer struct {
	Created bool
	Changed bool   // false if an identical schedule existed
	NextMs  uint64 // the next tick, in ms since 1970; 0 if the schedule is paused
}

// ListSchedulesRequest asks for a page of schedules, sorted by name.
//
//wire:layout "LIST_SCHEDULES request" Topic:name After
type ListSchedulesRequest struct {
	Topic string // empty means all topics
	After string // the page begins after this name
}

// ScheduleRow is a schedule and what it has done.
//
//wire:layout NextMs LastMs Sent Skipped Missed Schedule Problem:text
type ScheduleRow struct {
	NextMs  uint64 // the next tick, in ms since 1970; 0 if it is unknown or the schedule is paused
	LastMs  uint64 // the newest tick that sent a message; 0 if there is none
	Sent    uint64 // ticks that sent a message
	Skipped uint64 // ticks that SkipIfOpen skipped
	Missed  uint64 // ticks that were superseded by a later one before they could be sent
	Schedule
	Problem string // why the schedule does not send; empty if nothing is wrong
}

// IsPaused reports whether the schedule is paused: it has no next tick, although nothing is wrong.
func (r *ScheduleRow) IsPaused() bool { return r.NextMs == 0 && r.Problem == "" }

// ListSchedulesAnswer is a page of schedules.
//
//wire:layout "LIST_SCHEDULES answer" More Rows:max=MaxListSchedules Runs:max=MaxListSchedules,optional
type ListSchedulesAnswer struct {
	More bool // another page follows
	Rows []ScheduleRow
	Runs []ScheduleRun // one for each row; only with FeatureTasks
}

// ScheduleRun says what has become of the newest job of a schedule. If several groups read the topic, it describes the
// group in which the job has fared worst.
//
//wire:layout State Ending Undeclared
type ScheduleRun struct {
	State  JobState // JobUnknown if there is no such job, or no group that the user may look at
	Ending Ending   // with JobEnded
	// Undeclared says that workers have put the schedule, but that no worker of the topic declares it now, although all of
	// them declare their tasks.
	Undeclared bool
}

// Validate checks the names, the interval and the sizes. Only the broker checks the expression, the zone and the
// content of the message. The error is a *RequestError.
func (m *Schedule) Validate() error {
	if err := CheckName("schedule", m.Name); err != nil {
		return err
	}
	switch {
	case strings.HasPrefix(m.Topic, DeadLetterPrefix):
		return invalid(0, "a schedule cannot send to a dead-letter topic")
	case m.Cron == "" && m.EveryMs == 0:
		return invalid(0, "a schedule needs a cron expression or an interval")
	case m.Cron != "" && m.EveryMs != 0:
		return invalid(0, "a schedule has either a cron expression or an interval, not both")
	case m.Cron != "":
	case m.Zone != "":
		return invalid(0, "an interval has no time zone; use a cron expression for local times")
	case m.EveryMs < MinEveryMs:
		return invalid(MinEveryMs, "the interval of %d ms is below the minimum of 1 second", m.EveryMs)
	case m.EveryMs > MaxEveryMs:
		return invalid(MaxEveryMs, "the interval is above the maximum of 365 days")
	case m.EveryMs%1000 != 0:
		return invalid(0, "the interval of %d ms is not a whole number of seconds", m.EveryMs)
	}
	if len(m.Message) > MaxScheduleMessageBytes {
		return &RequestError{Status: TooLarge, Detail: MaxScheduleMessageBytes,
			Message: "the message of a schedule may have at most 4 KiB, including its keys and properties"}
	}
	return cmp.Or(checkText("cron expression", m.Cron, 0), checkText("time zone", m.Zone, 0), CheckName("topic", m.Topic))
}

// Validate checks the name of the topic. The error is a *RequestError.
func (m *ListSchedulesRequest) Validate() error {
	if m.Topic == "" {
		return nil
	}
	return CheckExistingName("topic", m.Topic)
}

// ScheduleChange is what a CHANGE_SCHEDULE does.
type ScheduleChange uint8

// The values of ScheduleChange.
const (
	PauseSchedule  ScheduleChange = 1 // send no ticks until the schedule is resumed
	ResumeSchedule ScheduleChange = 2 // end the pause; ticks count from now
	RunSchedule    ScheduleChange = 3 // send the message now, and leave the ticks alone
	ResetSchedule  ScheduleChange = 4 // if the schedule is ahead of the clock, let ticks count from now
)

// String returns the subcommand of "leasemq schedule" that makes the change.
func (c ScheduleChange) String() string {
	if c < PauseSchedule || c > ResetSchedule {
		return "change"
	}
	return [...]string{"pause", "resume", "run", "reset"}[c-PauseSchedule]
}

// ChangeScheduleRequest is the body of CHANGE_SCHEDULE.
//
//wire:layout "CHANGE_SCHEDULE request" Change Name:name
type ChangeScheduleRequest struct {
	Change ScheduleChange
	Name   string
}

// ChangeScheduleAnswer reports what CHANGE_SCHEDULE did.
//
//wire:layout "CHANGE_SCHEDULE answer" Changed MessageID
type ChangeScheduleAnswer struct {
	Changed   bool     // false if the schedule was already as requested
	MessageID [16]byte // of the message that RunSchedule sent; otherwise zero
}

// Validate checks the change and the name. The error is a *RequestError.
func (m *ChangeScheduleRequest) Validate() error {
	if m.Change < PauseSchedule || m.Change > ResetSchedule {
		return invalid(uint64(ResetSchedule), "unknown change %d of a schedule", uint8(m.Change))
	}
	return CheckName("schedule", m.Name)
}
