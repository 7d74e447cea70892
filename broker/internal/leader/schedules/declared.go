package schedules

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/text/timetable"
	"github.com/leasemq/leasemq/protocol"
)

// The schedule of a task belongs to the workers while its message has the property codec.PropertyProgram, and otherwise to
// the operator. This file stores what the leader has decided for the workers.

// resumeWithinMs is how long a dropped schedule that is put again still sends a tick that it has missed.
const resumeWithinMs = 60 * 60 * 1000

// droppedSchedule is a schedule that the leader has deleted at the lease clock atMs.
type droppedSchedule struct {
	*state.Schedule
	atMs int64
}

// Declared is the checked schedule of a task. Its message has the workers' mark.
type Declared struct {
	*Put
	statesSkipIfOpen bool
}

// Value is all that a worker declares about a schedule.
type Value struct {
	everyMs             uint64
	skipIfOpen          bool
	cron, zone, message string
}

// Flags formats the times as flags of "leasemq schedule put".
func (v Value) Flags() string {
	return (&protocol.Schedule{EveryMs: v.everyMs, SkipIfOpen: v.skipIfOpen, Cron: v.cron, Zone: v.zone}).Flags()
}

// CheckDeclared checks a validated schedule. It must run without the lock, because it may read a zone file.
func CheckDeclared(s *protocol.TaskSchedule) (*Declared, error) {
	put, err := checkPut(s.Schedule)
	if err == nil {
		put.Message, err = withMark(put.Message)
	}
	if err != nil {
		return nil, request.Refusal(protocol.Invalid, 0, fmt.Sprintf("schedule %s: %v", s.Name, err))
	}
	return &Declared{put, s.StatesSkipIfOpen}, nil
}

// withMark returns a checked message with the workers' mark, in place of any that it has.
func withMark(payload []byte) ([]byte, error) {
	marked, err := codec.WithProgram(payload)
	switch {
	case err != nil:
		return nil, err
	case len(marked) > protocol.MaxScheduleMessageBytes:
		return nil, fmt.Errorf("the message has no room for the property %s within its 4 KiB", codec.PropertyProgram)
	}
	return marked, checkMessage(marked)
}

// IsDeclared reports whether workers decide a schedule.
func IsDeclared(s *state.Schedule) bool { return codec.Program(s.Message) != "" }

// ValueOf returns the value of a stored schedule, which may be nil.
func ValueOf(s *state.Schedule) Value {
	if s == nil {
		return Value{}
	}
	cron, zone := timetable.Normalize(string(s.Cron), string(s.Zone))
	message, _ := withMark(s.Message) // after an error, the value differs from all declared ones
	return Value{s.EveryMs, s.SkipIfOpen, cron, zone, string(message)}
}

// ValueBeside returns the declared value. What it is silent about comes from the stored schedule, which may be nil.
func (d *Declared) ValueBeside(stored *state.Schedule) Value {
	v := Value{d.EveryMs, d.SkipIfOpen, d.Cron, d.Zone, string(d.Message)}
	if !d.statesSkipIfOpen && stored != nil {
		v.skipIfOpen = stored.SkipIfOpen
	}
	return v
}

// OfTasks returns a function that finds the schedule of a task on a topic, or nil. It is valid until the lock is released.
func (sc *Schedules) OfTasks(topicID uint32, topic string) func(task string) *state.Schedule {
	marked := map[string]string{} // a schedule that was stored before format 15 can have any name
	for name, s := range sc.State.Schedules.After("") {
		if s.Topic == topicID && IsDeclared(s) {
			marked[string(codec.Tag(s.Message))] = name
		}
	}
	sc.EntriesHandled += sc.State.Schedules.Len() / node.LooksPerEntry
	return func(task string) *state.Schedule {
		if sc.State.Schedules.Len() == 0 {
			return nil
		}
		names := protocol.ScheduleNames(task, topic)
		for i, name := range append(names[:], marked[task]) {
			if s := sc.State.Schedules.Named(name); s != nil && s.Topic == topicID && (i == 0 || string(codec.Tag(s.Message)) == task) {
				return s
			}
		}
		return nil
	}
}

// RecordOfTask returns the record that gives the schedule of a task a value. stored is nil for a new schedule, and ok is false
// if the broker has no room or no name for one.
func (sc *Schedules) RecordOfTask(task string, topicID uint32, stored *state.Schedule, v Value) (rec *codec.Schedule, ok bool) {
	put := &Put{Schedule: &protocol.Schedule{EveryMs: v.everyMs, SkipIfOpen: v.skipIfOpen, Cron: v.cron, Zone: v.zone, Message: []byte(v.message)}}
	if stored != nil {
		put.Name = string(stored.Name)
	} else {
		put.Name = sc.freeName(task, sc.State.Topics.Name(sc.State.Topics.SlotOf(topicID)))
		if put.Name == "" || sc.State.Schedules.Len() >= sc.Limits.Schedules {
			return nil, false
		}
	}
	rec = sc.recordOf(put, stored)
	rec.Topic = topicID
	return rec, true
}

// freeName returns the name for a new schedule of a task, or an empty string if all of its names are taken.
func (sc *Schedules) freeName(task, topic string) string {
	for _, name := range protocol.ScheduleNames(task, topic) {
		if sc.State.Schedules.Named(name) == nil {
			return name
		}
	}
	return ""
}

// Missing returns the declared schedules that this broker should tick and does not have, with the names that they would get. Any
// schedule of the topic with a task's tag or name stands for that task's, even a paused one, because a second would double its jobs.
func (sc *Schedules) Missing(topic string, byTask map[string]*Declared) (missing []*Put) {
	has := map[string]bool{}
	for name, s := range sc.State.Schedules.After("") {
		if sc.topicOf(s) == topic {
			has[name], has[string(codec.Tag(s.Message))] = true, true
		}
	}
	sc.EntriesHandled += sc.State.Schedules.Len() / node.LooksPerEntry
	for _, task := range slices.Sorted(maps.Keys(byTask)) {
		put, named := *byTask[task].Put, *byTask[task].Schedule
		put.Schedule, named.Name = &named, sc.freeName(task, topic)
		var asOperators state.Schedule // without the workers' mark, its name alone selects the shard
		asOperators.Name = []byte(named.Name)
		if !has[task] && named.Name != "" && sc.State.Shards().Owns(&asOperators) {
			missing = append(missing, &put)
		}
	}
	return missing
}

// Drop deletes a schedule that no worker declares any more. The caller has reserved room for the record.
func (sc *Schedules) Drop(s *state.Schedule) {
	nowMs := sc.NowMs()
	sc.Tx.Append(&codec.Schedule{Op: codec.OpDelete, Topic: s.Topic, Name: s.Name})
	maps.DeleteFunc(sc.dropped, func(_ string, d droppedSchedule) bool { return nowMs-d.atMs > resumeWithinMs })
	sc.dropped[string(s.Name)] = droppedSchedule{s, nowMs}
}

// recentlyDropped returns the schedule with a name that was dropped within resumeWithinMs, or nil.
func (sc *Schedules) recentlyDropped(name string) *state.Schedule {
	if d, ok := sc.dropped[name]; ok && sc.NowMs()-d.atMs <= resumeWithinMs {
		return d.Schedule
	}
	return nil
}

// HandBack gives an operator's schedule the workers' mark, and returns its topic. That is empty if it refuses the request.
func (sc *Schedules) HandBack(o *request.Request, name string) (topic string) {
	s := sc.managed(o, name)
	if s == nil {
		return ""
	}
	if !IsDeclared(s) {
		rec := s.Schedule
		var err error
		if rec.Message, err = withMark(s.Message); err != nil {
			o.Refuse(protocol.Invalid, 0, err.Error())
			return ""
		}
		sc.Append(&rec)
	}
	return sc.topicOf(s)
}

// Overrides returns what a worker should log about the declared schedule d, for which stored is the stored one or nil. whyNot is
// the reason for a difference that no operator has caused.
func (sc *Schedules) Overrides(d *Declared, stored *state.Schedule, whyNot string) (list []protocol.Override) {
	wanted := d.ValueBeside(stored)
	add := func(value, why string) {
		list = append(list, protocol.Override{Subject: "schedule " + d.Name, Declared: wanted.Flags(), Value: value, Why: why})
	}
	if stored == nil {
		add("none", whyNot)
		return list
	}
	name, has := string(stored.Name), ValueOf(stored)
	switch {
	case has == wanted:
	case IsDeclared(stored):
		add(has.Flags(), whyNot)
	default:
		add(has.Flags(), "an operator has put the schedule; to undo that, run leasemq schedule put "+name+" --hand-back")
	}
	switch shards := sc.State.Shards(); {
	case stored.Paused:
		add("paused", "run leasemq schedule resume "+name)
	case shards.AwaitsList():
		add("no ticks here", "the shard has no list of shards yet")
	case !shards.Owns(stored):
		add("no ticks here", "it ticks only on shard "+shards.OwnerOf(stored)+"; leasemq shard check tells whether that shard has it")
	}
	if other := sc.State.Schedules.Named(d.Name); other != nil && other != stored && string(codec.Tag(other.Message)) == d.Name {
		add("named "+name, "a task with this name also has a schedule on another topic; if the task has moved from there, "+
			"run leasemq schedule delete "+d.Name)
	}
	return list
}

// TopicOfNamed returns the topic of a schedule, or an empty string if there is no such schedule.
func (sc *Schedules) TopicOfNamed(name string) string {
	if s := sc.State.Schedules.Named(name); s != nil {
		return sc.topicOf(s)
	}
	return ""
}
