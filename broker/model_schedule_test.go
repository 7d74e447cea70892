package broker

import (
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// modelSchedule is the one schedule of a history. With two, the model could not tell which message a waiting pop gets
// first.
type modelSchedule struct {
	row     protocol.ScheduleRow // as a list shows it; without a name if there is no schedule
	message codec.Message
	afterMs int64      // wall clock; only later ticks count
	job     modelPlace // the message of row.LastMs
	paused  bool
}

// nextMs returns the next tick, or 0 during a pause.
func (s *modelSchedule) nextMs() int64 {
	if s.paused {
		return 0
	}
	return (s.afterMs/int64(s.row.EveryMs) + 1) * int64(s.row.EveryMs)
}

func (d *lockstep) stepSchedule() {
	switch p := d.rnd.IntN(20); {
	case d.m.schedule.row.Name == "" || p < 2:
		d.stepPutSchedule()
	case p == 2:
		d.logf("the schedule is deleted")
		d.conns[0].ok(protocol.OpDeleteSchedule, 0, &protocol.NameRequest{Name: "s"}, nil)
		d.m.schedule = modelSchedule{}
	case p == 3:
		d.stepRunSchedule()
	case p < 6 || p < 12 && d.m.schedule.paused:
		d.stepPauseSchedule(p == 4)
	default:
		d.stepScheduleTick()
	}
	d.awaitIdle()
	d.compareSchedule()
}

func (d *lockstep) stepPutSchedule() {
	s := &d.m.schedule
	message := codec.Message{Body: []byte("scheduled"), Tag: one(d.rnd, d.tags...), OrderKey: one(d.rnd, "", "a")}
	put := protocol.Schedule{
		Name: "s", Topic: one(d.rnd, d.topics...), EveryMs: one[uint64](d.rnd, 1000, 1000, 2000), SkipIfOpen: d.rnd.IntN(3) > 0,
	}
	put.Message, _ = message.Append(nil)
	d.logf("the schedule is put: %+v", put)
	want := protocol.PutScheduleAnswer{
		Created: s.row.Name == "", Changed: !slices.Equal(put.Append(nil), s.row.Schedule.Append(nil)),
	}
	if put.EveryMs != s.row.EveryMs {
		s.afterMs = d.clock.wall.UnixMilli()
	}
	if put.Topic != s.row.Topic {
		s.row.LastMs = 0
	}
	s.row.Schedule, s.message = put, message
	want.NextMs = uint64(s.nextMs())
	d.wantEqual("the answer to PUT_SCHEDULE", d.conns[0].putSchedule(&put), want)
}

func (d *lockstep) stepPauseSchedule(pause bool) {
	s, change := &d.m.schedule, protocol.ResumeSchedule
	if pause {
		change = protocol.PauseSchedule
	}
	d.logf("schedule %s", change)
	d.wantEqual("whether the schedule has changed", d.conns[0].changeSchedule("s", change).Changed, s.paused != pause)
	if s.paused == pause {
		return
	}
	if s.paused = pause; !pause {
		s.afterMs = d.clock.wall.UnixMilli()
	}
	d.coverage["schedule "+change.String()]++
}

// stepRunSchedule sends the schedule's message, which changes nothing about the schedule.
func (d *lockstep) stepRunSchedule() {
	s := &d.m.schedule
	d.logf("schedule run")
	d.coverage["schedule run"]++
	d.updateStamp()
	id := d.conns[0].changeSchedule("s", protocol.RunSchedule).MessageID
	for q, known := range d.m.topics[s.row.Topic].queues {
		at := protocol.SendResult{Queue: uint16(q), Offset: uint64(len(known)), MessageID: id}
		if stored := d.conns[0].peekScheduled(s.row.Topic, at.Queue, at.Offset); len(stored) == 1 && stored[0].place.ID == id {
			if err := d.m.send(s.row.Topic, &s.message, at); err != nil {
				d.fail("%v", err)
			}
			d.checkRouting(s.row.Topic, &s.message, at.Queue)
			return
		}
	}
	d.fail("the run has stored no message")
}

// stepScheduleTick has the broker send the newest due tick, if there is one.
func (d *lockstep) stepScheduleTick() {
	d.tick(one[int64](d.rnd, 0, 400))
	s, nowMs := &d.m.schedule, d.clock.wall.UnixMilli()
	if s.paused || s.nextMs() > nowMs {
		d.e.FireDue()
		return
	}
	d.updateStamp()
	before, topic := d.m.clone(), s.row.Topic
	for s.afterMs = s.nextMs(); s.nextMs() <= nowMs; s.afterMs = s.nextMs() {
		s.row.Missed++
		d.coverage["ticks missed"]++
	}
	skip := s.row.SkipIfOpen && s.row.LastMs != 0 && d.m.isOpenInAllGroups(topic, s.job, s.message.Tag)
	d.logf("the tick of %d is due; skipped: %t", s.afterMs, skip)
	d.coverage[fmt.Sprint("ticks skipped: ", skip)]++
	for began := time.Now(); ; d.await() { // a tick stays due while the next segment is being allocated
		if d.e.FireDue(); d.e.node.State.Schedules.Named("s").Current.TickMs == s.afterMs {
			break
		}
		if time.Since(began) > patience {
			d.fail("the tick is neither sent nor skipped")
		}
	}
	if skip {
		s.row.Skipped++
		return
	}
	queue := d.e.node.State.Schedules.Named("s").Current.Queue // the broker may choose
	s.job = modelPlace{queue, uint64(len(d.m.topics[topic].queues[queue]))}
	s.row.Sent, s.row.LastMs = s.row.Sent+1, uint64(s.afterMs)
	stored := d.conns[0].peekScheduled(topic, queue, s.job.offset)
	if len(stored) != 1 || stored[0].tickMs != s.afterMs {
		d.fail("the tick has sent %+v", stored)
	}
	id := stored[0].place.ID
	if err := d.m.send(topic, &s.message, protocol.SendResult{Queue: queue, Offset: s.job.offset, MessageID: id}); err != nil {
		d.fail("%v", err)
	}
	d.checkRouting(topic, &s.message, queue)

	// A log that ends between the TICK and the MESSAGE must give the state from before the tick.
	_, position := id.Birth()
	d.savePoints = append(d.savePoints, savePoint{position, before})
	if d.rnd.IntN(4) == 0 {
		d.awaitIdle()
		d.savePoints = d.savePoints[len(d.savePoints)-1:]
		d.stepCrash()
		d.coverage[fmt.Sprint("ticks taken back: ", d.m.schedule.row.Sent == before.schedule.row.Sent)]++
	}
}

func (d *lockstep) compareSchedule() {
	var want []protocol.ScheduleRow
	if s := &d.m.schedule; s.row.Name != "" {
		want = append(want, s.row)
		want[0].NextMs = uint64(s.nextMs())
	}
	got := d.conns[0].schedules()
	for i := range got {
		got[i].Problem = "" // ticks are often overdue, because only some steps send them
	}
	d.wantEqual("the schedules", got, want)
}

// isOpenInAllGroups reports whether every group that reads messages with a tag has yet to end the message at a place, which may
// have another tag.
func (m *model) isOpenInAllGroups(topic string, at modelPlace, tag string) bool {
	t, readers := m.topics[topic], 0
	for _, g := range m.groups {
		sub := g.subs[topic]
		if sub == nil || !sub.accepts(&modelMessage{tag: tag}) {
			continue
		}
		readers++
		e := sub.entries[at]
		job := &t.queues[at.queue][at.offset]
		if !(e == nil && sub.isNew(at, job) && sub.accepts(job) ||
			e != nil && (e.state == modelRequeued && sub.accepts(job) || e.state == modelLeased && !e.cancelled)) {
			return false
		}
	}
	return readers > 0 || at.offset >= t.begins[at.queue]
}
