package codec

// Records of schedules. They exist since format version 7.
const (
	// TypeSchedule creates, replaces or deletes a schedule.
	TypeSchedule Type = 82
	// TypeTick records that a schedule has reached a tick.
	TypeTick Type = 83
)

// RowSchedule is a ScheduleRow. These rows follow all topics.
const RowSchedule RowKind = 63

// TypeScheduleControl pauses, resumes or resets a schedule. It exists since format version 9.
const TypeScheduleControl Type = 85

// RowScheduleControl is the ScheduleControl of a paused schedule. These rows follow all schedules.
const RowScheduleControl RowKind = 68

// Properties that the broker adds to the message of a schedule, after the message's own.
const (
	// PropertySchedule is the name of the schedule.
	PropertySchedule = "leasemq-schedule"
	// PropertyTick is the time of the tick, as a decimal number of ms since 1970.
	PropertyTick = "leasemq-tick-ms"
)

// Schedule creates or replaces (OpUpdate) or deletes (OpDelete) the schedule with its name.
//
//wire:record
type Schedule struct {
	Op         Op
	Topic      uint32
	SinceMs    int64  // wall clock; only later ticks count
	EveryMs    uint64 // 0 with Cron
	SkipIfOpen bool
	Name       []byte
	Cron       []byte
	Zone       []byte
	Message    Long // the payload, without PropertySchedule and PropertyTick
}

// TickState describes the progress of a schedule.
type TickState struct {
	TickMs int64 // wall clock of the newest tick that was sent or skipped
	SentMs int64 // wall clock of the newest tick that was sent to the current topic; 0 if there is none
	// Queue and Offset locate the message of SentMs.
	Queue  uint16
	Offset uint64
	// These count ticks since the schedule was created.
	Sent, Skipped, Missed uint64
}

// Tick replaces the TickState of a schedule. Unless the tick is skipped, its MESSAGE record follows directly. If a
// crash loses that record, the next EPOCH record restores the previous TickState.
//
//wire:record
type Tick struct {
	TickState
	Name []byte
}

// ScheduleRow is a schedule with its current TickState and the one before.
//
//wire:record
type ScheduleRow struct {
	Schedule
	Current, Previous TickState
}

// Type returns TypeSchedule.
func (*Schedule) Type() Type { return TypeSchedule }

// Type returns TypeTick.
func (*Tick) Type() Type { return TypeTick }

// ScheduleControl sets whether a schedule is paused, and the time after which its ticks count.
//
//wire:record
type ScheduleControl struct {
	Paused  bool
	SinceMs int64 // replaces Schedule.SinceMs
	TickMs  int64 // replaces TickState.TickMs
	Name    []byte
}

// Type returns TypeScheduleControl.
func (*ScheduleControl) Type() Type { return TypeScheduleControl }
