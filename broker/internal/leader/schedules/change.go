package schedules

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/text/timetable"
	"github.com/leasemq/leasemq/protocol"
)

// ChangeLogBytes is the most that a CHANGE_SCHEDULE appends: a message with the broker's properties.
const ChangeLogBytes = node.SmallRecordBytes + protocol.MaxScheduleMessageBytes

// Change pauses, resumes, resets or runs a schedule.
func (sc *Schedules) Change(o *request.Request, r *protocol.ChangeScheduleRequest) {
	s := sc.managed(o, r.Name)
	if s == nil {
		return
	}
	nowMs := sc.Clock.Wall().UnixMilli()
	was := s.Control()
	rec := was
	switch {
	case r.Change == protocol.RunSchedule:
		sc.run(o, s, nowMs)
		return
	case r.Change == protocol.PauseSchedule:
		rec.Paused = true
	case r.Change == protocol.ResumeSchedule && s.Paused:
		rec.Paused, rec.SinceMs = false, nowMs // the ticks of the pause are neither sent nor missed
	case r.Change == protocol.ResetSchedule && timetable.IsAhead(s.AfterMs(), nowMs):
		rec.SinceMs, rec.TickMs = nowMs, min(rec.TickMs, nowMs)
	}
	changed := rec.Paused != was.Paused || rec.SinceMs != was.SinceMs || rec.TickMs != was.TickMs
	if changed {
		need := journal.Need{Disk: journal.ForState, What: "pauses and resets of schedules"}
		if o.Refused(sc.Tx.Admit(need)) {
			return
		}
		sc.Tx.Append(&rec)
		sc.Later(sc.Loop.Kick)
	}
	o.Reply(&protocol.ChangeScheduleAnswer{Changed: changed})
}

// run sends the message of a schedule as if nowMs were a tick, but records no tick.
func (sc *Schedules) run(o *request.Request, s *state.Schedule, nowMs int64) {
	m, err := messageOf(s, nowMs)
	switch {
	case err != nil:
		o.Refuse(protocol.Invalid, 0, err.Error())
	case sc.Stopping():
		o.Refused(node.ErrStopping)
	case !o.Refused(sc.Tx.Admit(journal.Need{Bytes: ChangeLogBytes, Disk: journal.ForMessages, What: "messages"})):
		slot := sc.State.Topics.SlotOf(s.Topic)
		place := sc.sender.StoreIn(slot, sc.sender.QueueFor(slot, m), m)
		o.Reply(&protocol.ChangeScheduleAnswer{Changed: true, MessageID: place.ID})
	}
}
