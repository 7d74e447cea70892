package broker

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// scheduleRig has a topic "jobs" with one queue, and a schedule "s" that sends to it every second.
type scheduleRig struct {
	*rig
	s     *protocol.Schedule
	began time.Time
	log   *logtest.Buffer
}

func newScheduleRig(t *testing.T, change func(*Options)) *scheduleRig {
	r := &scheduleRig{s: everySecond(t, "s", "jobs"), log: new(logtest.Buffer)}
	r.rig = newRig(t, func(o *Options) {
		if o.Logger = slog.New(slog.NewTextHandler(r.log, nil)); change != nil {
			change(o)
		}
	})
	r.began = r.clock.wall
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	c.putSchedule(r.s)
	return r
}

// wantTicks checks the ticks of the topic's scheduled messages, in seconds since the rig began.
func (r *scheduleRig) wantTicks(want ...int64) {
	r.t.Helper()
	var got []int64
	for _, x := range r.dial().peekScheduled("jobs", 0, 0) {
		if x.tickMs != 0 {
			got = append(got, (x.tickMs-r.began.UnixMilli())/1000)
		}
	}
	if !slices.Equal(got, want) {
		r.t.Fatalf("the topic has the ticks %v, want %v", got, want)
	}
}

func (r *scheduleRig) wantCounts(sent, skipped, missed uint64) {
	r.t.Helper()
	if x := r.dial().schedules()[0]; x.Sent != sent || x.Skipped != skipped || x.Missed != missed {
		r.t.Errorf("%d sent, %d skipped, %d missed; want %d, %d, %d", x.Sent, x.Skipped, x.Missed, sent, skipped, missed)
	}
}

// wantLogged checks that exactly one line of the log has a text. It closes the engine, which writes the log.
func (r *scheduleRig) wantLogged(text string) {
	r.t.Helper()
	if err := r.e.Close(); err != nil {
		r.t.Fatal(err)
	}
	if r.e = nil; strings.Count(r.log.String(), text) != 1 {
		r.t.Errorf("want one line with %q:\n%s", text, r.log)
	}
}

// jump sets the wall clock forward or back.
func (r *scheduleRig) jump(d time.Duration) {
	r.clock.addWall(d)
	r.e.FireDue()
}

func TestScheduleSendsEachTickOnceAcrossRestarts(t *testing.T) {
	r := newScheduleRig(t, nil)
	r.advance(999 * time.Millisecond)
	r.wantTicks()
	r.advance(1001 * time.Millisecond)
	r.restart()
	r.advance(time.Second)
	if _, err := r.e.Snapshot(); err != nil {
		t.Fatal(err)
	}
	r.restart()
	r.advance(time.Second)
	r.wantTicks(1, 2, 3, 4)
	r.wantCounts(4, 0, 0)
}

func TestScheduleSendsOnlyTheNewestMissedTick(t *testing.T) {
	r := newScheduleRig(t, nil)
	r.advance(time.Second)
	r.clock.add(time.Minute)
	r.restart()
	r.advance(time.Second)
	r.wantTicks(1, 61, 62)
	r.wantCounts(3, 0, 59)
	if n := r.dial().stat("schedule_ticks_missed"); n != 59 {
		t.Errorf("the metric counts %d missed ticks", n)
	}
	r.wantLogged("schedule=s missed=59")
}

func TestPowerLossBetweenTickAndMessage(t *testing.T) {
	t.Parallel()
	for _, earlier := range []int64{0, 1} {
		t.Run(fmt.Sprint(earlier, " earlier ticks"), func(t *testing.T) {
			r := newScheduleRig(t, nil)
			r.advance(time.Duration(earlier+1) * time.Second)
			for range 2 { // the second loss hits the repeated tick
				stored := r.dial().peekScheduled("jobs", 0, 0)
				_, position := stored[len(stored)-1].place.ID.Birth()
				r.e.Abort()
				r.cut(position)
				r.open()
				r.wantCounts(uint64(earlier), 0, 0)
				r.dial().sendBodies("jobs", "takes the offset of the lost message")
				r.restart()
				r.e.FireDue()
			}
			r.wantTicks([]int64{1, 2}[:earlier+1]...)
			r.wantCounts(uint64(earlier)+1, 0, 0)
		})
	}
}

func TestScheduleFollowsAClockThatJumps(t *testing.T) {
	r := newScheduleRig(t, nil)
	r.advance(time.Second)
	r.jump(time.Hour)
	r.jump(-time.Minute)
	r.advance(2 * time.Second)
	r.s.EveryMs = 2000
	r.dial().putSchedule(r.s) // not even new times repeat anything
	r.jump(time.Second)
	r.jump(time.Second)
	r.wantTicks(1, 3601)
	if x := r.dial().schedules()[0]; !strings.Contains(x.Problem, "clock was set back") {
		t.Errorf("the list reports the problem %q", x.Problem)
	}
	r.jump(57 * time.Second)
	r.wantTicks(1, 3601, 3602)
	if x := r.dial().schedules()[0]; x.Problem != "" {
		t.Errorf("the problem stays: %s", x.Problem)
	}

	r.log.Take()
	r.jump(-time.Hour)
	r.jump(time.Second)
	r.dial().changeSchedule("s", protocol.ResetSchedule) // as the problem advises
	r.jump(time.Second)
	r.wantTicks(1, 3601, 3602, 4)
	r.wantLogged("clock was set back")
}

func TestScheduleRunsOnceOnTheDaysWhenClocksChange(t *testing.T) {
	for eve, want := range map[string][]string{
		"2027-03-27T23:00:00Z": {"2027-03-28T01:30:00Z"},
		"2027-10-30T23:00:00Z": {"2027-10-31T00:30:00Z"},
	} {
		r := newScheduleRig(t, nil)
		evening, _ := time.Parse(time.RFC3339, eve)
		r.clock.setWall(evening)
		r.s.EveryMs, r.s.Cron, r.s.Zone = 0, "30 2 * * *", "Europe/Berlin"
		r.dial().putSchedule(r.s)
		for i := range 30 {
			if r.jump(10 * time.Minute); i == 11 { // between the two times 02:30 of the autumn
				r.restart()
			}
		}
		var got []string
		for _, x := range r.dial().peekScheduled("jobs", 0, 0) {
			got = append(got, time.UnixMilli(x.tickMs).UTC().Format(time.RFC3339))
		}
		r.want(got, want...)
	}
}

func TestTickStaysDueOnAFullDisk(t *testing.T) {
	disk := newSmallDisk(noReserve{unsyncedFS{mmaplog.OS}}, 500<<20, 1000<<20)
	r := newScheduleRig(t, func(o *Options) { o.Internal.FS, o.Watermark = disk, 90 })
	r.s.EveryMs = 20_000
	r.dial().putSchedule(r.s)
	disk.free.Store(50 << 20)
	r.clean()
	r.jump(20 * time.Second)
	r.jump(10 * time.Second)
	r.wantTicks()
	c := r.dial()
	if x, late := c.schedules()[0], c.stat("schedule_overdue_ms"); !strings.Contains(x.Problem, "overdue") || late != 10_000 {
		t.Errorf("overdue for %d ms, with the problem %q", late, x.Problem)
	}
	disk.free.Store(500 << 20)
	r.clean()
	r.jump(time.Second)
	r.wantTicks(20)
	if late := c.stat("schedule_overdue_ms"); late != 0 {
		t.Errorf("still overdue for %d ms", late)
	}
	r.wantLogged(`schedule=s reason="STORE_FULL: no disk space`)
}

func TestTicksContinueSoonAfterAFullBuffer(t *testing.T) {
	const schedules = 300 // their messages fill the buffer more than twice
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) {
		o.Internal.FS, o.Fsync, o.Internal.Verify = disk, mmaplog.SyncAlways, false
		o.SegmentBytes, o.RingBytes, o.Limits.MaxBodyBytes = 64<<10, 512<<10, 8<<10
	})
	c := r.dial()
	for i := range schedules {
		s := everySecond(t, fmt.Sprint("s", i), "jobs")
		s.Message = encoded(t, strings.Repeat("x", 4000))
		c.putSchedule(s)
	}
	r.clock.addWall(time.Second)
	disk.hold.Lock()
	pause := r.e.leader().SendTicks()
	disk.hold.Unlock()
	if pause > 100*time.Millisecond {
		t.Errorf("the next pass is in %v, although ticks are due", pause)
	}
	testwait.Until(t, "no tick is due", func() bool { return r.e.leader().SendTicks() >= time.Second })
	if n := c.stat("schedule_ticks_sent"); n != schedules {
		t.Errorf("%d ticks were sent, want %d", n, schedules)
	}
}

func TestSkipIfOpen(t *testing.T) {
	r := newScheduleRig(t, nil)
	r.s.SkipIfOpen = true
	c := r.dial()
	c.putSchedule(r.s)
	r.advance(2 * time.Second) // without a group, a stored job is open
	session := c.register("g", "a").Session
	r.commit()
	job := c.pop(popRequest(session, "jobs", 1))
	r.advance(time.Second)
	r.restart()
	c = r.dial()
	c.ack(session, receipts(&job)...)
	r.e.FireDue() // a skipped tick is not made up for
	r.wantTicks(1)
	r.advance(2 * time.Second)
	r.wantTicks(1, 4)
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	r.advance(time.Second)
	r.wantTicks(6)
	r.wantCounts(3, 3, 0)

	r.s.Topic = "other" // a message of the new topic at the same offset is not the schedule's job
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "other", Queues: 1}, nil)
	c.sendBodies("other", "0", "1", "2")
	c.putSchedule(r.s)
	r.advance(time.Second)
	r.wantCounts(4, 3, 0)
}

func TestPutScheduleAgain(t *testing.T) {
	r := newScheduleRig(t, nil)
	c := r.dial()
	r.clock.addWall(time.Second) // a tick is due and not yet sent
	end := r.e.Log().Appended()
	if a := c.putSchedule(r.s); a.Created || a.Changed || r.e.Log().Appended() != end {
		t.Errorf("an identical put: %+v", a)
	}
	r.s.Message = encoded(t, "new")
	if a := c.putSchedule(r.s); a.Created || !a.Changed {
		t.Errorf("a new message: %+v", a)
	}
	r.e.FireDue()
	r.clock.addWall(10 * time.Second)
	r.s.EveryMs = 5000
	if a := c.putSchedule(r.s); int64(a.NextMs) != r.began.UnixMilli()+15_000 {
		t.Errorf("new times do not count from now: %+v", a)
	}
	r.advance(4 * time.Second)
	r.wantTicks(1, 15)
	r.wantCounts(2, 0, 0)
	if body := c.peekScheduled("jobs", 0, 0)[0].Body; string(body) != "new" {
		t.Errorf("the due tick has sent %q", body)
	}
}

func TestScheduleIsDeletedWithItsTopic(t *testing.T) {
	r := newScheduleRig(t, nil)
	c := r.dial()
	c.putSchedule(everySecond(t, "stays", "other"))
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	r.advance(time.Second)
	r.wantTicks()
	if rows := c.schedules(); len(rows) != 1 || rows[0].Name != "stays" || rows[0].Sent != 1 {
		t.Errorf("the list has %+v", rows)
	}
	if status, _ := c.refusal(protocol.OpDeleteSchedule, &protocol.NameRequest{Name: "s"}); status != protocol.ScheduleNotFound {
		t.Errorf("deleting it again: %s", status)
	}
}

func TestScheduledMessageIsRoutedByItsKey(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	m := codec.Message{OrderKey: "tenant", Tag: "report", Properties: []codec.Property{{Name: "a", Value: "b"}}}
	sent := c.send("jobs", m)[0]
	c.ok(protocol.OpUpdateTopic, 0, &protocol.UpdateTopicRequest{Name: "jobs", Queues: 13}, nil)
	s := everySecond(t, "s", "jobs")
	s.Message, _ = m.Append(nil)
	c.putSchedule(s)
	r.advance(2 * time.Second)
	got := c.peekScheduled("jobs", sent.Queue, 1)
	if len(got) != 2 || got[0].place.TagHash != codec.TagHash("report") ||
		fmt.Sprint(got[0].Properties) != "[{a b} {leasemq-schedule s} {leasemq-tick-ms 1790000001000}]" {
		t.Errorf("the queue of the key has %+v", got)
	}
}

func TestScheduledMessageGoesToTheQueueOfItsPriority(t *testing.T) {
	r := newScheduleRig(t, nil)
	c := r.dial()
	rule := protocol.TopicRuleValue{Number: protocol.TopicRulePriorities, Value: 1}
	c.ok(protocol.OpPutTopic, 0, &protocol.PutTopicRequest{Name: "jobs", Rules: []protocol.TopicRuleValue{rule}}, nil)
	for name, key := range map[string]string{"high": "", "low": "a key"} {
		s := everySecond(t, name, "jobs")
		m := codec.Message{Key: key, Properties: []codec.Property{{Name: codec.PropertyPriority, Value: name}}}
		s.Message, _ = m.Append(nil)
		c.putSchedule(s)
	}
	r.advance(2 * time.Second)
	for queue, schedule := range []string{"s", "high", "low"} {
		got := c.peekScheduled("jobs", uint16(queue), 0)
		if len(got) != 2 || !slices.Contains(got[1].Properties, codec.Property{Name: codec.PropertySchedule, Value: schedule}) {
			t.Errorf("queue %d has %+v, want two messages of schedule %s", queue, got, schedule)
		}
	}
}

func TestBadSchedulesAreRefused(t *testing.T) {
	r := newScheduleRig(t, nil)
	c, end := r.dial(), r.e.Log().Appended()
	cron := func(expression, zone string) func(*protocol.Schedule) {
		return func(s *protocol.Schedule) { s.EveryMs, s.Cron, s.Zone = 0, expression, zone }
	}
	message := func(m codec.Message) func(*protocol.Schedule) {
		return func(s *protocol.Schedule) { s.Message, _ = m.Append(nil) }
	}
	priority := func(name string) codec.Message {
		return codec.Message{Properties: []codec.Property{{Name: codec.PropertyPriority, Value: name}}}
	}
	for says, change := range map[string]func(*protocol.Schedule){
		"in its hour field":              cron("0 25 * * *", ""),
		"has 6 fields":                   cron("0 0 0 * * *", ""),
		"never fires":                    cron("0 0 30 2 *", ""),
		`"Mars/Olympus" is unknown`:      cron("@daily", "Mars/Olympus"),
		"a cron expression or an":        cron("", ""),
		"not both":                       func(s *protocol.Schedule) { s.Cron = "@daily" },
		"an interval has no time zone":   func(s *protocol.Schedule) { s.Zone = "Europe/Berlin" },
		"below the minimum of 1 second":  func(s *protocol.Schedule) { s.EveryMs = 999 },
		"whole number of seconds":        func(s *protocol.Schedule) { s.EveryMs = 1500 },
		"maximum of 365 days":            func(s *protocol.Schedule) { s.EveryMs = 1 << 63 },
		"schedule name":                  func(s *protocol.Schedule) { s.Name = "a b" },
		"no topic missing":               func(s *protocol.Schedule) { s.Topic = "missing" },
		"dead-letter topic":              func(s *protocol.Schedule) { s.Topic = "%DLQ%g" },
		"invalid message":                func(s *protocol.Schedule) { s.Message = []byte("x") },
		"limit 4096":                     message(codec.Message{Body: make([]byte, 4096)}),
		"the topic has no priorities":    message(priority("high")),
		`unknown priority "top"`:         message(priority("top")),
		"cannot have a delay":            message(codec.Message{Delayed: true}),
		"cannot have a producer id":      message(codec.Message{ProducerID: 1, Sequence: 1}),
		"cannot have a unique key":       message(codec.Message{UniqueKey: "k"}),
		"which the broker sets":          message(codec.Message{Properties: []codec.Property{{Name: codec.PropertyTick}}}),
		"cannot have more than 62 prope": message(codec.Message{Properties: slices.Repeat([]codec.Property{{Name: "p"}}, 63)}),
	} {
		s := everySecond(t, "s", "jobs")
		change(s)
		if status, why := c.refusal(protocol.OpPutSchedule, s); !strings.Contains(why.Message, says) {
			t.Errorf("%s %q, want %q", status, why.Message, says)
		}
	}
	if r.e.Log().Appended() != end {
		t.Error("a refused schedule was stored")
	}
}

func TestTenThousandSchedules(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.Internal.Verify, o.SegmentBytes, o.RingBytes = false, 16<<20, 16<<20 })
	c := r.dial()
	var last uint64
	for i := range 10_000 {
		if last = c.start(protocol.OpPutSchedule, protocol.FlagCreate, everySecond(t, fmt.Sprint("s", i), "jobs")); i%500 == 499 {
			c.wait(last)
		}
	}
	status, why := c.refusal(protocol.OpPutSchedule, everySecond(t, "one-more", "jobs"))
	if status != protocol.LimitExceeded || !strings.Contains(why.Message, "already has 10000 schedules") {
		t.Errorf("the 10,001st schedule: %s %s", status, why.Message)
	}
	changed := everySecond(t, "s0", "jobs")
	changed.SkipIfOpen = true
	c.putSchedule(changed) // the limit does not prevent changes
	r.advance(time.Second)
	var names []string
	for request, more := (protocol.ListSchedulesRequest{}), true; more; request.After = names[len(names)-1] {
		var page protocol.ListSchedulesAnswer
		c.ok(protocol.OpListSchedules, 0, &request, &page)
		for _, x := range page.Rows {
			if names = append(names, x.Name); x.Sent != 1 {
				t.Fatalf("%s has sent %d messages", x.Name, x.Sent)
			}
		}
		more = page.More
	}
	if !slices.IsSorted(names) || len(slices.Compact(names)) != 10_000 {
		t.Errorf("the pages have %d names", len(names))
	}
}

func TestRightsOfSchedules(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("shop", "manage topic:shop", "look topic:audit", "send topic:bank")
	for _, topic := range []string{"shop", "audit", "bank"} {
		root.putSchedule(everySecond(t, "of-"+topic, topic))
	}
	shop := r.as("shop")
	if rows := shop.schedules(); len(rows) != 2 || rows[0].Topic != "audit" || rows[1].Topic != "shop" {
		t.Errorf("the user sees %+v", rows)
	}
	for name, says := range map[string]string{"of-audit": `"manage topic:audit"`, "of-bank": "belongs to a topic that"} {
		for code, body := range map[protocol.Opcode]protocol.Body{
			protocol.OpDeleteSchedule: &protocol.NameRequest{Name: name},
			protocol.OpChangeSchedule: &protocol.ChangeScheduleRequest{Change: protocol.RunSchedule, Name: name},
			protocol.OpPutSchedule:    everySecond(t, name, "shop"), // moving it would end it for its topic
		} {
			if status, why := shop.refusal(code, body); status != protocol.NotAllowed || !strings.Contains(why.Message, says) {
				t.Errorf("%s of %s: %s %s", code, name, status, why.Message)
			}
		}
	}
	shop.ok(protocol.OpDeleteSchedule, 0, &protocol.NameRequest{Name: "of-shop"}, nil)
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
