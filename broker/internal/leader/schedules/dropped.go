package schedules

import (
	"maps"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// A task's schedule is dropped when the task's program no longer has it: no worker declares the schedule, and a worker
// of the same program declares the task without it. The absence of workers therefore proves nothing.
//
// A worker puts its schedules only when it starts. If one that has the schedule was merely away, because it was cut off
// or was replacing its process, the leader restores the schedule from memory as soon as that worker declares it again.

const (
	// dropAfterMs covers the time between a starting worker's put and its declaration.
	dropAfterMs = 5000
	// restorableForMs is how long the leader remembers a dropped schedule.
	restorableForMs = int64(24 * time.Hour / time.Millisecond)
)

// droppedSchedule is a schedule that the leader has deleted at the lease clock atMs.
type droppedSchedule struct {
	*state.Schedule
	atMs int64
}

// dropUndeclared deletes a schedule once its program has done without it for dropAfterMs, and reports whether it has.
// It takes the lock if the schedule is that of a task.
func (sc *Schedules) dropUndeclared(name string, p *plan) (dropped bool) {
	if p.program == "" {
		return false
	}
	s, topic := p.of, ""
	sc.Hold(func(tx *journal.Tx) {
		if sc.State.Schedules.Named(name) != s || sc.isDeclared(s) || !sc.isOmitted(s, p.program) {
			p.dropAtMs = 0
			return
		}
		if p.dropAtMs == 0 {
			p.dropAtMs = sc.NowMs() + dropAfterMs
		}
		if sc.NowMs() >= p.dropAtMs {
			topic, dropped = sc.topicOf(s), sc.write(&codec.Schedule{Op: codec.OpDelete, Topic: s.Topic, Name: s.Name})
		}
	})
	if dropped {
		sc.dropped[name] = droppedSchedule{s, p.dropAtMs}
		sc.noteAction("schedule delete", topic, name+" (its task no longer declares it)")
	}
	return dropped
}

// restoreDeclared puts back the dropped schedules that a worker has declared since. It takes the lock.
func (sc *Schedules) restoreDeclared() {
	maps.DeleteFunc(sc.dropped, func(name string, d droppedSchedule) (forget bool) {
		topic, restored := "", false
		sc.Hold(func(*journal.Tx) {
			_, hasTopic := sc.State.Topics.WithID(d.Topic)
			forget = !hasTopic || sc.State.Schedules.Named(name) != nil || sc.NowMs()-d.atMs > restorableForMs
			if !forget && sc.isDeclared(d.Schedule) && sc.State.Schedules.Len() < sc.Limits.Schedules {
				rec := d.ScheduleRow.Schedule
				rec.Op, rec.SinceMs = codec.OpUpdate, d.AfterMs() // a tick that it has missed is due, as after downtime
				topic, restored = sc.topicOf(d.Schedule), sc.write(&rec)
			}
		})
		if restored {
			sc.noteAction("schedule put", topic, name+" (a worker declares it again)")
		}
		return forget || restored
	})
}

// isDeclared reports whether a worker of any program declares the schedule's task with a schedule.
func (sc *Schedules) isDeclared(s *state.Schedule) bool {
	for _, slot := range sc.State.Leases.SubsOf(s.Topic) {
		if sc.Tasks.IsScheduled(tasks.Key{Group: sc.State.Leases.At(slot).Group, Topic: s.Topic}, codec.TagHash(codec.Tag(s.Message))) {
			return true
		}
	}
	return false
}

// isOmitted reports whether a worker of the program declares the schedule's task. All workers of its group must have
// declared their tasks, which they repeat after a restart of the broker.
func (sc *Schedules) isOmitted(s *state.Schedule, program string) bool {
	for _, slot := range sc.State.Leases.SubsOf(s.Topic) {
		g, _ := sc.State.Sessions.GroupByID(sc.State.Leases.At(slot).Group)
		if sc.Tasks.AllHaveDeclared(g.ID, g.Live) &&
			sc.Tasks.ProgramHas(tasks.Key{Group: g.ID, Topic: s.Topic}, codec.TagHash(codec.Tag(s.Message)), program) {
			return true
		}
	}
	return false
}

// write appends rec, and reports whether the journal has accepted it. After a refusal, the next pass tries again.
func (sc *Schedules) write(rec *codec.Schedule) bool {
	need := journal.Need{Bytes: node.SmallRecordBytes + len(rec.Message), Disk: journal.ForState, What: "schedules"}
	_, err := sc.Tx.Write(need, func(tx *journal.Tx) { tx.Append(rec) })
	return err == nil
}

func (sc *Schedules) noteAction(action, topic, details string) {
	sc.NoteWhenStable(actionlog.Entry{
		Time: sc.Clock.Wall(), Action: action, Result: actionlog.Done, Topic: topic, Details: details, Client: "the broker",
	})
}
