package state

import (
	"bytes"
	"fmt"
	"iter"

	"github.com/cespare/xxhash/v2"
	"github.com/tidwall/btree"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Schedule is a schedule and its newest ticks. It is immutable: every record that concerns it creates a new one.
type Schedule struct {
	codec.ScheduleRow
	Paused bool
}

// Control returns the record that would leave the schedule as it is.
func (s *Schedule) Control() codec.ScheduleControl {
	return codec.ScheduleControl{Paused: s.Paused, SinceMs: s.SinceMs, TickMs: s.Current.TickMs, Name: s.Name}
}

// AfterMs returns the wall-clock time, in ms since 1970, after which the schedule's next tick lies.
func (s *Schedule) AfterMs() int64 { return max(s.SinceMs, s.Current.TickMs) }

// Schedules is the part of the state that SCHEDULE, SCHEDULE_CONTROL and TICK records change. The zero value is
// empty.
type Schedules struct {
	byName scheduleTree // nil until the first schedule
}

// scheduleTree is a *btree.Map. The interface spares all importers the compilation of that type (go.dev/issue/56718).
type scheduleTree interface {
	Len() int
	Get(name string) (*Schedule, bool)
	Set(name string, s *Schedule) (*Schedule, bool)
	Delete(name string) (*Schedule, bool)
	Ascend(from string, yield func(string, *Schedule) bool)
}

var noSchedules scheduleTree = new(btree.Map[string, *Schedule])

func (t *Schedules) tree() scheduleTree {
	if t.byName == nil {
		return noSchedules
	}
	return t.byName
}

// Len returns the number of schedules.
func (t *Schedules) Len() int { return t.tree().Len() }

// Named returns the schedule with a name, or nil.
func (t *Schedules) Named(name string) *Schedule {
	s, _ := t.tree().Get(name)
	return s
}

// After yields the schedules whose names sort after the given one, in that order.
func (t *Schedules) After(name string) iter.Seq2[string, *Schedule] {
	return func(yield func(string, *Schedule) bool) { t.tree().Ascend(name+"\x00", yield) }
}

// Copy returns a copy in constant time. It needs the journal lock, but the copy can be read without it.
// It is not inlined, because its callers would then compile the B-tree.
//
//go:noinline
func (t *Schedules) Copy() *Schedules {
	if t.byName == nil {
		return new(Schedules)
	}
	return &Schedules{t.byName.(*btree.Map[string, *Schedule]).Copy()}
}

// put stores a schedule, and keeps the pause of the one that it replaces.
func (t *Schedules) put(row codec.ScheduleRow) {
	old := t.Named(string(row.Name))
	if t.byName == nil {
		t.byName = new(btree.Map[string, *Schedule])
	}
	t.byName.Set(string(row.Name), &Schedule{row, old != nil && old.Paused})
}

// cloneSchedule returns a copy of r that does not point into a record.
func cloneSchedule(r codec.Schedule) codec.Schedule {
	r.Name, r.Cron, r.Zone = bytes.Clone(r.Name), bytes.Clone(r.Cron), bytes.Clone(r.Zone)
	r.Message = bytes.Clone(r.Message)
	return r
}

// applySchedule applies a SCHEDULE record.
func (st *State) applySchedule(r *codec.Schedule) {
	old := st.Schedules.Named(string(r.Name))
	_, hasTopic := st.Topics.WithID(r.Topic)
	switch {
	case r.Op == codec.OpDelete && old != nil:
		st.Schedules.byName.Delete(string(r.Name))
	case r.Op == codec.OpUpdate && hasTopic:
		var ticks codec.TickState
		if old != nil {
			if ticks = old.Current; old.Topic != r.Topic {
				ticks.SentMs, ticks.Queue, ticks.Offset = 0, 0, 0
			}
		}
		st.Schedules.put(codec.ScheduleRow{Schedule: cloneSchedule(*r), Current: ticks, Previous: ticks})
	default:
		st.violate("operation %d cannot be applied to schedule %q of topic %d", r.Op, r.Name, r.Topic)
	}
}

// applyTick applies a TICK record.
func (st *State) applyTick(r *codec.Tick) {
	s := st.Schedules.Named(string(r.Name))
	if s == nil || r.TickMs <= s.AfterMs() {
		st.violate("tick %d of schedule %q, which does not exist or is past it", r.TickMs, r.Name)
		return
	}
	st.Schedules.put(codec.ScheduleRow{Schedule: s.Schedule, Current: r.TickState, Previous: s.Current})
}

// applyScheduleControl applies a SCHEDULE_CONTROL record.
func (st *State) applyScheduleControl(r *codec.ScheduleControl) {
	old := st.Schedules.Named(string(r.Name))
	if old == nil {
		st.violate("schedule %q is paused, resumed or reset, but does not exist", r.Name)
		return
	}
	s := *old
	s.Paused, s.SinceMs, s.Current.TickMs = r.Paused, r.SinceMs, r.TickMs
	s.Previous = s.Current
	st.Schedules.byName.Set(string(r.Name), &s)
}

// undoUnsentTicks makes a tick due again if the log ended between its TICK and its MESSAGE record. Such a log always
// continues with an EPOCH record, so no other message can have taken the offset.
func (st *State) undoUnsentTicks() {
	for _, s := range st.Schedules.Copy().After("") {
		queue, ok := st.Topics.QueueSlot(s.Topic, s.Current.Queue)
		if ok && s.Current.SentMs != 0 && st.Topics.Queue(queue).Next <= s.Current.Offset {
			st.Schedules.put(codec.ScheduleRow{Schedule: s.Schedule, Current: s.Previous, Previous: s.Previous})
		}
	}
}

func (t *Schedules) dropTopic(topic uint32) {
	for name, s := range t.Copy().After("") {
		if s.Topic == topic {
			t.byName.Delete(name)
		}
	}
}

// scheduleRowBytes is the maximum size of a schedule's rows in a snapshot.
var scheduleRowBytes = codec.RowBytes(&codec.ScheduleRow{}) + codec.RowBytes(&codec.ScheduleControl{}) +
	2*protocol.MaxNameBytes + 2*protocol.MaxFieldBytes + protocol.MaxScheduleMessageBytes

func (t *Schedules) rows(emit Emit) error {
	var b []byte
	for _, s := range t.After("") {
		b = s.Append(b[:0])
		if err := emit(codec.RowSchedule, b); err != nil {
			return err
		}
	}
	for _, s := range t.After("") {
		if control := s.Control(); s.Paused {
			if err := emit(codec.RowScheduleControl, control.Append(b[:0])); err != nil {
				return err
			}
		}
	}
	return nil
}

func (st *State) loadScheduleControl(b []byte) error {
	var r codec.ScheduleControl
	if err := r.Decode(b); err != nil {
		return err
	}
	if st.Schedules.Named(string(r.Name)) == nil {
		return fmt.Errorf("schedule %q is paused, but does not exist", r.Name)
	}
	st.applyScheduleControl(&r)
	return nil
}

func (st *State) loadSchedule(b []byte) error {
	var r codec.ScheduleRow
	if err := r.Decode(b); err != nil {
		return err
	}
	if _, ok := st.Topics.WithID(r.Topic); !ok || st.Schedules.Named(string(r.Name)) != nil {
		return fmt.Errorf("schedule %q is listed twice, or its topic %d does not exist", r.Name, r.Topic)
	}
	r.Schedule = cloneSchedule(r.Schedule)
	st.Schedules.put(r)
	return nil
}

// hash returns a hash of all schedules, or 0 if there are none.
func (t *Schedules) hash() (sum uint64) {
	var b []byte
	for _, s := range t.After("") {
		if b = s.Append(b[:0]); s.Paused {
			b = append(b, 1)
		}
		sum += xxhash.Sum64(b)
	}
	return sum
}
