package query

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/text/timetable"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// listSchedules answers with a page of the schedules whose topics the user may look at. A worker computes their next
// ticks, which may read zone files.
func (qs *Queries) listSchedules(o *request.Request, r *protocol.ListSchedulesRequest) {
	if r.Topic != "" {
		if _, ok := qs.Topic(o, r.Topic); !ok {
			return
		}
	}
	var a protocol.ListSchedulesAnswer
	var page []*state.Schedule
	looked := 0
	for name, s := range qs.State.Schedules.After(r.After) {
		looked++
		topic := qs.State.Topics.Name(qs.State.Topics.SlotOf(s.Topic))
		if r.Topic != "" && topic != r.Topic || !request.MaySee(o.User, protocol.NamesOfTopics, topic) {
			continue
		}
		if a.More = len(page) == protocol.MaxListSchedules; a.More {
			break
		}
		if page = append(page, s); o.Features&protocol.FeatureTasks != 0 {
			a.Runs = append(a.Runs, qs.lastRun(o, name, s))
			looked += len(qs.State.Leases.Subs.OfTopic(s.Topic))
		}
		a.Rows = append(a.Rows, protocol.ScheduleRow{
			LastMs: uint64(s.Current.SentMs), Sent: s.Current.Sent, Skipped: s.Current.Skipped, Missed: s.Current.Missed,
			Schedule: protocol.Schedule{
				EveryMs: s.EveryMs, SkipIfOpen: s.SkipIfOpen, Name: name, Topic: topic, Cron: string(s.Cron),
				Zone: string(s.Zone), Message: s.Message,
			},
		})
	}
	qs.EntriesHandled += looked / node.LooksPerEntry
	nowMs, shards := qs.Clock.Wall().UnixMilli(), qs.State.Shards()
	o.Lookup(&qs.PeekWorkers, func() (protocol.Body, error) {
		for i, s := range page {
			if s.Paused {
				continue
			}
			row := &a.Rows[i]
			if !shards.Owns(s) {
				if row.Problem = "the shard has no list of shards yet"; !shards.AwaitsList() {
					row.Problem = "it ticks only on shard " + shards.OwnerOf(s)
				}
				continue
			}
			times, err := timetable.New(row.Cron, row.Zone, row.EveryMs)
			if err != nil {
				row.Problem = err.Error()
				continue
			}
			nextMs := times.Next(s.AfterMs())
			row.NextMs, row.Problem = uint64(nextMs), timetable.Problem(s.AfterMs(), nextMs, nowMs)
		}
		return &a, nil
	})
}

// lastRun describes the newest job of a schedule, in the groups that the user may look at.
func (qs *Queries) lastRun(o *request.Request, name string, s *state.Schedule) (worst protocol.ScheduleRun) {
	tag, nowMs := codec.Tag(s.Message), qs.NowMs()
	ofTask, omitted, declared := codec.Program(s.Message) != "", false, false
	for _, slot := range qs.State.Leases.Subs.OfTopic(s.Topic) {
		g, _ := qs.State.Sessions.GroupByID(qs.State.Leases.At(slot).Group)
		if !request.MaySee(o.User, protocol.NamesOfGroups, qs.State.Sessions.GroupName(g.ID)) ||
			!qs.State.Leases.Accepts(slot, codec.TagHash(tag)) {
			continue
		}
		if ofTask {
			marked := qs.Tasks.IsScheduled(tasks.Key{Group: g.ID, Topic: s.Topic}, codec.TagHash(tag))
			declared, omitted = declared || marked, omitted || qs.Tasks.AllHaveDeclared(g.ID, g.Live)
		}
		if s.Current.SentMs == 0 || int(s.Current.Queue) >= qs.State.Leases.Queues(slot) {
			continue
		}
		l := qs.State.Leases.Look(slot, s.Current.Queue, s.Current.Offset)
		run := protocol.ScheduleRun{State: protocol.JobReady}
		switch {
		case !l.IsOpen():
			run = protocol.ScheduleRun{State: protocol.JobEnded, Ending: l.Ending}
		case l.Progress == lease.Leased:
			run.State = protocol.JobLeased
		case l.Suspended:
			run.State = protocol.JobSuspended
		case l.AwaitsRetry(nowMs):
			run.State = protocol.JobRetrying
		}
		if severityOf(run) > severityOf(worst) {
			worst = run
		}
	}
	worst.Undeclared = omitted && !declared
	return worst
}

// severityOf ranks the state of a job by how much it should worry an operator.
func severityOf(run protocol.ScheduleRun) int {
	switch {
	case run.State == protocol.JobUnknown:
		return 0
	case run.Ending == protocol.EndingDead:
		return 4
	case run.State == protocol.JobRetrying:
		return 3
	case run.State != protocol.JobEnded:
		return 2
	}
	return 1
}
