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
type Tick struct {
	TickState
	Name []byte
}

// ScheduleRow is a schedule with its current TickState and the one before.
type ScheduleRow struct {
	Schedule
	Current, Previous TickState
}

// Type returns TypeSchedule.
func (*Schedule) Type() Type { return TypeSchedule }

// Type returns TypeTick.
func (*Tick) Type() Type { return TypeTick }

// Append adds the payload to dst.
func (r *Schedule) Append(dst []byte) []byte {
	dst = le.AppendUint32(append(dst, byte(r.Op)), r.Topic)
	dst = append(le.AppendUint64(le.AppendUint64(dst, uint64(r.SinceMs)), r.EveryMs), boolByte(r.SkipIfOpen))
	return appendLong(appendShort(appendShort(appendShort(dst, r.Name), r.Cron), r.Zone), r.Message)
}

// Decode reads a payload. It fails if the payload is truncated or too long.
func (r *Schedule) Decode(b []byte) error {
	f := fields{b: b}
	*r = f.schedule()
	return f.end()
}

func (f *fields) schedule() Schedule {
	return Schedule{Op(f.u8()), f.u32(), f.i64(), f.u64(), f.bool(), f.short(), f.short(), f.short(), f.long()}
}

func (s *TickState) append(dst []byte) []byte {
	dst = le.AppendUint64(le.AppendUint64(dst, uint64(s.TickMs)), uint64(s.SentMs))
	dst = le.AppendUint64(le.AppendUint16(dst, s.Queue), s.Offset)
	return le.AppendUint64(le.AppendUint64(le.AppendUint64(dst, s.Sent), s.Skipped), s.Missed)
}

func (f *fields) tickState() TickState {
	return TickState{f.i64(), f.i64(), f.u16(), f.u64(), f.u64(), f.u64(), f.u64()}
}

// Append adds the payload to dst.
func (r *Tick) Append(dst []byte) []byte { return appendShort(r.append(dst), r.Name) }

// Decode reads a payload. It fails if the payload is truncated or too long.
func (r *Tick) Decode(b []byte) error {
	f := fields{b: b}
	r.TickState, r.Name = f.tickState(), f.short()
	return f.end()
}

// Append adds the row to dst.
func (r *ScheduleRow) Append(dst []byte) []byte {
	return r.Previous.append(r.Current.append(r.Schedule.Append(dst)))
}

// Decode reads a row. It fails if the row is truncated or too long.
func (r *ScheduleRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Schedule, r.Current, r.Previous = f.schedule(), f.tickState(), f.tickState()
	return f.end()
}

// ScheduleControl sets whether a schedule is paused, and the time after which its ticks count.
type ScheduleControl struct {
	Paused  bool
	SinceMs int64 // replaces Schedule.SinceMs
	TickMs  int64 // replaces TickState.TickMs
	Name    []byte
}

// Type returns TypeScheduleControl.
func (*ScheduleControl) Type() Type { return TypeScheduleControl }

// Append adds the payload to dst.
func (r *ScheduleControl) Append(dst []byte) []byte {
	dst = le.AppendUint64(append(dst, boolByte(r.Paused)), uint64(r.SinceMs))
	return appendShort(le.AppendUint64(dst, uint64(r.TickMs)), r.Name)
}

// Decode reads a payload. It fails if the payload is truncated or too long.
func (r *ScheduleControl) Decode(b []byte) error {
	f := fields{b: b}
	*r = ScheduleControl{f.bool(), f.i64(), f.i64(), f.short()}
	return f.end()
}
