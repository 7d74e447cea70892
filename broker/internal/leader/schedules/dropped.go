package schedules

import (
	"maps"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// A task's schedule is dropped when the task's program no longer has it: no worker declares the schedule, and a worker
// of the same program declares the task without it. The absence of workers therefore proves nothing. A worker that has
// the schedule, and was merely away, puts it again with its next session.

const (
	// dropAfterMs covers the time between a starting worker's put and its declaration.
	dropAfterMs = 5000
	// resumeWithinMs is how long a dropped schedule that is put again still sends a tick that it has missed.
	resumeWithinMs = 60 * 60 * 1000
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
		nowMs := sc.NowMs()
		if sc.State.Schedules.Named(name) != s || sc.isDeclared(s) || !sc.isOmitted(s, p.program) {
			p.dropAtMs = 0
			return
		}
		if p.dropAtMs == 0 {
			p.dropAtMs = nowMs + dropAfterMs
		}
		if nowMs < p.dropAtMs {
			return
		}
		topic = sc.topicOf(s)
		need := journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForState, What: "schedules"}
		_, err := tx.Write(need, func(tx *journal.Tx) { tx.Append(&codec.Schedule{Op: codec.OpDelete, Topic: s.Topic, Name: s.Name}) })
		if dropped = err == nil; dropped { // otherwise the next pass tries again
			maps.DeleteFunc(sc.dropped, func(_ string, d droppedSchedule) bool { return nowMs-d.atMs > resumeWithinMs })
			sc.dropped[name] = droppedSchedule{s, nowMs}
		}
	})
	if dropped {
		sc.NoteWhenStable(actionlog.Entry{
			Time: sc.Clock.Wall(), Action: "schedule delete", Result: actionlog.Done, Topic: topic,
			Details: name + " (its task no longer declares it)", Client: "the broker",
		})
	}
	return dropped
}

// recentlyDropped returns the schedule with a name that was dropped within resumeWithinMs, or nil. The caller holds the lock.
func (sc *Schedules) recentlyDropped(name string) *state.Schedule {
	if d, ok := sc.dropped[name]; ok && sc.NowMs()-d.atMs <= resumeWithinMs {
		return d.Schedule
	}
	return nil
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
