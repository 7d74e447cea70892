package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func (c *conn) changeSchedule(name string, change protocol.ScheduleChange) (a protocol.ChangeScheduleAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpChangeSchedule, 0, &protocol.ChangeScheduleRequest{Change: change, Name: name}, &a)
	return a
}

// writeScheduleControl leaves a paused schedule, and a unique job with a start deadline.
func (r *rig) writeScheduleControl(name string) {
	c, req := r.dial(), putUniqueUntil(name, protocol.UniqueUntilEnded)
	req.Create, req.Queues = true, 1
	c.ok(protocol.OpPutTopic, 0, req, nil)
	c.send(name, withDeadline(keyed("key", "job"), time.Hour))
	c.putSchedule(everySecond(r.t, name, name))
	c.changeSchedule(name, protocol.PauseSchedule)
}

func TestPauseSurvivesPutsAndRestarts(t *testing.T) {
	r := newScheduleRig(t, nil)
	r.advance(time.Second)
	for _, want := range []bool{true, false} {
		if a := r.dial().changeSchedule("s", protocol.PauseSchedule); a.Changed != want {
			t.Errorf("the pause has changed the schedule: %t, want %t", a.Changed, want)
		}
	}
	r.s.EveryMs = 2000
	if a := r.dial().putSchedule(r.s); a.NextMs != 0 {
		t.Errorf("a put announces the tick %d", a.NextMs)
	}
	r.restart()
	r.advance(10 * time.Second)
	r.take()
	r.restart()
	r.advance(10 * time.Second)
	c := r.dial()
	if x, late := c.schedules()[0], c.stat("schedule_overdue_ms"); !x.IsPaused() || late != 0 {
		t.Errorf("the schedule is overdue for %d ms: %+v", late, x)
	}
	c.changeSchedule("s", protocol.ResumeSchedule)
	r.advance(time.Second)
	r.wantTicks(1, 22)
	r.wantCounts(2, 0, 0)

	c.changeSchedule("s", protocol.PauseSchedule)
	c.ok(protocol.OpDeleteSchedule, 0, &protocol.NameRequest{Name: "s"}, nil)
	if a := c.putSchedule(r.s); a.NextMs == 0 {
		t.Error("a new schedule has the pause of a deleted one")
	}
}

func TestRunLeavesTheTicksAlone(t *testing.T) {
	r := newScheduleRig(t, nil)
	c := r.dial()
	r.s.EveryMs, r.s.SkipIfOpen = 2000, true
	c.putSchedule(r.s)
	r.advance(time.Second)
	id := c.changeSchedule("s", protocol.RunSchedule).MessageID
	r.advance(2 * time.Second)
	c.changeSchedule("s", protocol.PauseSchedule)
	c.changeSchedule("s", protocol.RunSchedule)
	r.wantTicks(1, 2, 3)
	r.wantCounts(1, 0, 0)
	if m := c.peekScheduled("jobs", 0, 0)[0]; m.place.ID != codec.MessageID(id) || string(m.Body) != "tick" {
		t.Errorf("the run has sent %+v, and answered with the id %x", m, id)
	}
}

func TestRunOfTheLargestSchedule(t *testing.T) {
	r := newScheduleRig(t, nil)
	c, m := r.dial(), withDeadline(codec.Message{}, time.Hour)
	empty, _ := m.Append(nil)
	m.Body = make([]byte, protocol.MaxScheduleMessageBytes-len(empty))
	r.s.Name = strings.Repeat("s", protocol.MaxNameBytes)
	r.put(c, m)
	c.changeSchedule(r.s.Name, protocol.RunSchedule)
	r.wantTicks(0)
}

func TestResetAfterAClockThatWasAWeekAhead(t *testing.T) {
	const week = 7 * 24 * time.Hour
	r := newScheduleRig(t, nil)
	c := r.dial()
	if c.changeSchedule("s", protocol.ResetSchedule).Changed {
		t.Error("a schedule that is on time was reset")
	}
	r.jump(week)
	r.jump(-week)
	if late := c.stat("schedule_overdue_ms"); late != uint64(week.Milliseconds()) {
		t.Errorf("the metric for the alert is %d ms", late)
	}
	c.changeSchedule("s", protocol.ResetSchedule)
	r.restart()
	r.advance(2 * time.Second)
	r.wantTicks(int64(week.Seconds()), 1, 2)
	c = r.dial()
	if x, late := c.schedules()[0], c.stat("schedule_overdue_ms"); x.Problem != "" || late != 0 || x.Sent != 3 {
		t.Errorf("the schedule is overdue for %d ms: %+v", late, x)
	}
}

func TestSchedulesAreStoredInTheirNormalForm(t *testing.T) {
	r := newScheduleRig(t, nil)
	c := r.dial()
	r.s.EveryMs, r.s.Cron, r.s.Zone = 0, "*/60 0-23 * * Monday", "singapore"
	c.putSchedule(r.s)
	if x := c.schedules()[0]; x.Cron != "0 * * * mon" || x.Zone != "Asia/Singapore" || c.putSchedule(r.s).Changed {
		t.Errorf("the broker has stored %+v", x)
	}
}

// Clients compare the stored expression with their own, and the names of its days would not fit into a record.
func TestSchedulesKeepTheirDayNumbersAndSpaces(t *testing.T) {
	r := newScheduleRig(t, nil)
	c := r.dial()
	longest := "0 9 * * 6#3" + strings.Repeat(",6#3", 61)
	for _, expression := range []string{longest, "0 9 * * 6#3", "0\u00a09 * * *"} {
		r.s.EveryMs, r.s.Cron = 0, expression
		c.putSchedule(r.s)
		if stored := c.schedules()[0].Cron; stored != expression {
			t.Errorf("the broker has stored %q as %q", expression, stored)
		}
	}
}
