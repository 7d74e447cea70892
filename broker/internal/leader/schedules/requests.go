package schedules

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader/send"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/text/timetable"
	"github.com/leasemq/leasemq/protocol"
)

// PutLogBytes is the most that a PUT_SCHEDULE appends: a topic and a schedule.
const PutLogBytes = 2*node.SmallRecordBytes + protocol.MaxScheduleMessageBytes

// Put is a PUT_SCHEDULE request whose times and message have been checked.
type Put struct {
	*protocol.Schedule
	times    *timetable.Timetable
	priority protocol.Priority
}

// ReadPut decodes and checks a PUT_SCHEDULE. It runs without the lock, because it may read a zone file.
func (sc *Schedules) ReadPut(o *request.Request, body []byte) error {
	put := &Put{Schedule: new(protocol.Schedule)}
	if err := put.Decode(body); err != nil {
		return err
	}
	o.Args = put
	if err := put.Validate(); err != nil {
		return err
	}
	checked, err := checkPut(*put.Schedule)
	if err != nil {
		return request.Refusal(protocol.Invalid, 0, err.Error())
	}
	o.Args = checked
	return nil
}

// checkPut checks the times and the message of a validated schedule.
func checkPut(s protocol.Schedule) (put *Put, err error) {
	put = &Put{Schedule: &s}
	if put.times, err = timetable.New(put.Cron, put.Zone, put.EveryMs); err != nil {
		return nil, err
	}
	put.Cron, put.Zone = timetable.Normalize(put.Cron, put.Zone)
	if err := checkMessage(put.Message); err != nil {
		return nil, err
	}
	if name, ok := codec.Priority(put.Message); ok {
		err = put.priority.UnmarshalText(name)
	}
	return put, err
}

// checkMessage returns an error if a payload cannot be sent at every tick.
func checkMessage(payload []byte) error {
	var v codec.View
	if err := v.Parse(payload); err != nil {
		return err
	}
	m := v.Message()
	isOurs := func(p codec.Property) bool { return p.Name == codec.PropertySchedule || p.Name == codec.PropertyTick }
	var what string
	switch {
	case m.Delayed:
		what = "a delay"
	case m.ProducerID != 0:
		what = "a producer id"
	case m.UniqueKey != "":
		what = "a unique key, which would drop ticks; let the schedule skip ticks while its job is open instead"
	case len(m.Properties) > codec.MaxProperties-2:
		what = fmt.Sprintf("more than %d properties", codec.MaxProperties-2)
	case slices.ContainsFunc(m.Properties, isOurs):
		what = "the properties " + codec.PropertySchedule + " and " + codec.PropertyTick + ", which the broker sets"
	default:
		return v.CheckCompressed()
	}
	return fmt.Errorf("the message of a schedule cannot have %s", what)
}

// DecidePut creates or replaces a schedule.
func (sc *Schedules) DecidePut(o *request.Request) {
	put := o.Args.(*Put)
	old := sc.State.Schedules.Named(put.Name)
	switch {
	case old != nil && !sc.mayManage(o, old):
		return
	case old == nil && sc.State.Schedules.Len() >= sc.Limits.Schedules:
		what := fmt.Sprintf("the broker already has %d schedules", sc.State.Schedules.Len())
		o.Refused(node.AtLimit(what, "schedules", sc.Limits.Schedules))
		return
	}
	if o.Refused(sc.CheckPriority(put, put.Topic)) {
		return
	}
	rec := sc.recordOf(put, old)
	if slot, exists := sc.State.Topics.Named(put.Topic); exists {
		rec.Topic = sc.State.Topics.At(slot).ID
	}
	changed := old == nil || !bytes.Equal(rec.Append(nil), old.Schedule.Append(nil))
	if changed && o.Refused(sc.store(o, put.Topic, rec)) {
		return
	}
	a := protocol.PutScheduleAnswer{Created: old == nil, Changed: changed}
	if s := sc.State.Schedules.Named(put.Name); !s.Paused {
		a.NextMs = uint64(put.times.Next(s.AfterMs()))
	}
	o.Reply(&a)
}

// CheckPriority refuses a schedule that has a priority, if its topic exists without priorities.
func (sc *Schedules) CheckPriority(put *Put, topic string) error {
	slot, exists := sc.State.Topics.Named(topic)
	if exists && put.priority != protocol.PriorityNormal && sc.State.Topics.At(slot).LevelQueues() == 0 {
		return request.Refusal(protocol.Invalid, 0,
			"the topic has no priorities: turn them on with leasemq topic update "+topic+" --priorities")
	}
	return nil
}

// recordOf returns the record of a schedule, without its topic. old is the schedule that it replaces, or nil.
func (sc *Schedules) recordOf(put *Put, old *state.Schedule) *codec.Schedule {
	rec := &codec.Schedule{
		Op: codec.OpUpdate, SinceMs: sc.Clock.Wall().UnixMilli(), EveryMs: put.EveryMs, SkipIfOpen: put.SkipIfOpen,
		Name: []byte(put.Name), Cron: []byte(put.Cron), Zone: []byte(put.Zone), Message: put.Message,
	}
	if old != nil && put.hasTimesOf(old) {
		rec.SinceMs = old.SinceMs // a tick that is due stays due
	} else if dropped := sc.recentlyDropped(put.Name); old == nil && dropped != nil && put.hasTimesOf(dropped) {
		rec.SinceMs = dropped.AfterMs()
	}
	return rec
}

func (put *Put) hasTimesOf(s *state.Schedule) bool {
	cron, zone := timetable.Normalize(string(s.Cron), string(s.Zone))
	return s.EveryMs == put.EveryMs && cron == put.Cron && zone == put.Zone
}

// store appends rec, after creating its topic if that is missing and the request allows it.
func (sc *Schedules) store(o *request.Request, topic string, rec *codec.Schedule) error {
	need := journal.Need{Bytes: PutLogBytes, Disk: journal.ForState, What: "schedules"}
	if err := sc.Tx.Admit(need); err != nil {
		return err
	}
	slot, err := sc.topicToUse(o, topic, send.GivesPriorities(rec.Message))
	if err != nil {
		return err
	}
	rec.Topic = sc.State.Topics.At(slot).ID
	sc.Append(rec)
	return nil
}

// Append stores a schedule. The caller has reserved PutLogBytes.
func (sc *Schedules) Append(rec *codec.Schedule) {
	sc.Tx.Append(rec)
	delete(sc.dropped, string(rec.Name))
	sc.Later(sc.Loop.Kick)
}

// Delete deletes a schedule. The messages that it has sent stay.
func (sc *Schedules) Delete(o *request.Request, r *protocol.NameRequest) {
	if s := sc.managed(o, r.Name); s != nil {
		sc.Tx.Append(&codec.Schedule{Op: codec.OpDelete, Topic: s.Topic, Name: s.Name})
	}
}

// managed returns the schedule with a name. If it is missing or the user may not manage it, managed refuses the request
// and returns nil.
func (sc *Schedules) managed(o *request.Request, name string) *state.Schedule {
	s := sc.State.Schedules.Named(name)
	if s == nil {
		o.Refuse(protocol.ScheduleNotFound, 0, "no schedule "+name)
		return nil
	}
	if !sc.mayManage(o, s) {
		return nil
	}
	if o.Action != nil {
		o.Action.Topic = sc.topicOf(s)
	}
	return s
}

// mayManage refuses the request unless its user may manage the topic of an existing schedule.
func (sc *Schedules) mayManage(o *request.Request, s *state.Schedule) bool {
	right := request.Right{Action: protocol.MayManage, Of: protocol.NamesOfTopics, Name: sc.topicOf(s)}
	if !right.HeldBy(o.User) && !request.MaySee(o.User, right.Of, right.Name) {
		o.Refuse(protocol.NotAllowed, 0,
			fmt.Sprintf("schedule %s belongs to a topic that user %s may not manage", s.Name, o.User.Name))
		return false
	}
	return o.Require(right)
}

func (sc *Schedules) topicOf(s *state.Schedule) string {
	return sc.State.Topics.Name(sc.State.Topics.SlotOf(s.Topic))
}
