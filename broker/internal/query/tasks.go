package query

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/protocol"
)

// troubleMs is how long a failure or a postponement makes its task count as troubled.
const troubleMs = 10 * 60_000

// taskList builds one answer to LIST_TASKS, on a worker.
type taskList struct {
	qs    *Queries
	r     *protocol.ListTasksRequest
	user  *access.User
	group uint32 // 0 for all groups
	rows  []taskRow

	withAttempts bool // the client has protocol.FeatureAttemptTimes
}

type taskRow struct {
	tasks.Report
	key tasks.Key
}

// listTasks answers LIST_TASKS. Tags and errors are content, so it omits the topics that the user may not look at.
func (qs *Queries) listTasks(o *request.Request, r *protocol.ListTasksRequest) {
	group, ok := qs.GroupOrAll(o, r.Group)
	if !ok {
		return
	}
	if r.Topic != "" {
		if !o.Require(request.LookAtTopic(r.Topic)) {
			return
		}
		if _, ok := qs.Topic(o, r.Topic); !ok {
			return
		}
	}
	workers := &qs.FindWorkers
	if r.Census {
		workers = &qs.CensusWorkers
	}
	l := &taskList{qs: qs, r: r, user: o.User, group: group, withAttempts: o.Features&protocol.FeatureAttemptTimes != 0}
	o.Lookup(workers, func() (protocol.Body, error) { return l.answer(), nil })
}

func (l *taskList) answer() *protocol.ListTasksAnswer {
	qs := l.qs
	nowMs, wallMs := qs.NowMs(), qs.Delay.ShownMs(qs.DelayNowMs())
	a := &protocol.ListTasksAnswer{NowMs: uint64(wallMs), BeganMs: uint64(wallMs - (nowMs - qs.Tasks.BeganMs()))}
	for _, key := range qs.Tasks.Keys(nowMs) {
		if l.group == 0 || key.Group == l.group {
			for _, x := range qs.Tasks.Reports(key, nowMs, wallMs) {
				l.rows = append(l.rows, taskRow{x, key})
			}
		}
	}
	l.addUnwanted(a.NowMs)
	if l.r.Census {
		a.AtLeast = l.addCensus()
	}
	l.describe()
	l.rows = slices.DeleteFunc(l.rows, func(x taskRow) bool {
		return x.Group == "" || l.r.Tag != "" && x.Tag != l.r.Tag || l.r.Troubled && !isTroubled(&x.TaskRow, a.NowMs)
	})
	slices.SortFunc(l.rows, func(x, y taskRow) int {
		return cmp.Or(cmp.Compare(x.Group, y.Group), cmp.Compare(x.Topic, y.Topic), cmp.Compare(x.Tag, y.Tag), cmp.Compare(x.Flags, y.Flags))
	})
	if n := len(l.rows) - protocol.MaxListTasks; n > 0 {
		l.rows, a.Omitted = l.rows[:protocol.MaxListTasks], uint32(n)
	}
	for i := range l.rows {
		a.Rows = append(a.Rows, l.rows[i].TaskRow)
		if l.withAttempts {
			a.Attempts = append(a.Attempts, l.rows[i].Attempts)
		}
		for _, minute := range l.rows[i].Minutes {
			minute.Row = uint16(i)
			a.Minutes = append(a.Minutes, minute)
		}
	}
	if l.r.Tag != "" {
		l.addDetails(a)
	}
	return a
}

// isTroubled reports whether a task has failed recently, or has recently had a job that no worker knows.
func isTroubled(x *protocol.TaskRow, nowMs uint64) bool {
	return x.FailedMs+troubleMs > nowMs || x.Flags&protocol.TaskUnknown != 0 && x.PostponedMs+troubleMs > nowMs
}

// unwantedTag is a tasks.Unwanted with its text.
type unwantedTag struct {
	tasks.Unwanted
	name string
}

// unwantedTags returns up to maxCensusNames tags of each subscription whose jobs wait for a worker that has them. group is 0
// for all groups. It takes the lock, and reads the log.
func (qs *Queries) unwantedTags(group uint32) (tags []unwantedTag) {
	qs.Lock()
	list := qs.leader.AppendUnwantedTags(nil, group)
	qs.Unlock()
	slices.SortFunc(list, func(a, b tasks.Unwanted) int { return cmp.Compare(a.Hash, b.Hash) })
	named := map[tasks.Key]int{}
	for _, x := range list {
		if named[x.Key]++; named[x.Key] > maxCensusNames {
			continue
		}
		if name := qs.ReadTag(state.MessageName{Topic: x.Topic, Queue: x.Queue, Offset: x.Offset}); len(name) > 0 || x.Hash == 0 {
			tags = append(tags, unwantedTag{x, string(name)})
		}
	}
	return tags
}

// addUnwanted marks the tags whose jobs wait for a worker as unknown, and as postponed at this moment.
func (l *taskList) addUnwanted(nowMs uint64) {
	for _, tag := range l.qs.unwantedTags(l.group) {
		i := slices.IndexFunc(l.rows, func(x taskRow) bool {
			return x.key == tag.Key && x.Hash == tag.Hash && x.Flags&protocol.TaskOther == 0
		})
		if i < 0 {
			i, l.rows = len(l.rows), append(l.rows, taskRow{key: tag.Key})
		}
		x := &l.rows[i]
		x.Hash, x.Tag, x.PostponedMs = tag.Hash, tag.name, nowMs
		x.Flags |= protocol.TaskUnknown
	}
}

// addCensus adds the numbers of jobs to the rows, and a row for each task that has jobs but no row.
func (l *taskList) addCensus() (atLeast protocol.CensusParts) {
	var known []censusKey
	rowOf := map[censusKey]int{}
	for i := range l.rows {
		x := &l.rows[i]
		key := censusKey{x.key.Topic, x.Hash, x.Flags&protocol.TaskOther != 0}
		known, rowOf[key] = append(known, key), i
	}
	c := l.qs.recentCensus(l.group, known)
	for key, count := range c.tasks {
		i, ok := rowOf[key]
		if !ok && (count.total() == 0 || key.hash != 0 && count.name == "") { // its row has just expired
			continue
		} else if !ok {
			x := taskRow{key: tasks.Key{Group: l.group, Topic: key.topic}}
			if x.Hash, x.Tag = key.hash, count.name; key.other {
				x.Flags = protocol.TaskOther
			}
			i, l.rows = len(l.rows), append(l.rows, x)
		}
		x, jobs := &l.rows[i], &count.jobs
		x.Ready, x.Blocked, x.Leased = jobs[jobReady], jobs[jobBlocked], jobs[jobLeased]
		x.Retrying, x.Suspended, x.Dead = jobs[jobRetrying], jobs[jobSuspended], jobs[jobDead]
	}
	return c.atLeast
}

// describe names the group and the topic of each row that the answer may have, and marks the tasks that no worker knows.
// It takes the lock.
func (l *taskList) describe() {
	subs := map[tasks.Key]taskSubscription{}
	for i := range l.rows {
		x := &l.rows[i]
		sub, ok := subs[x.key]
		if !ok {
			sub = l.qs.describeKey(x.key)
			subs[x.key] = sub
		}
		if l.r.Topic != "" && sub.topic != l.r.Topic || !request.MaySee(l.user, protocol.NamesOfGroups, sub.group) ||
			!request.MaySee(l.user, protocol.NamesOfTopics, sub.topic) {
			continue
		}
		if x.Group, x.Topic = sub.group, sub.topic; x.Hash != 0 && x.Workers == 0 && sub.allDeclared {
			x.Flags |= protocol.TaskUnknown
		}
	}
}

// addDetails adds the newest done jobs and the workers of the rows. It takes the lock.
func (l *taskList) addDetails(a *protocol.ListTasksAnswer) {
	var sessions []uint64
	for i := range l.rows {
		a.Jobs = append(a.Jobs, l.rows[i].Jobs...)
		sessions = append(sessions, l.qs.Tasks.Workers(l.rows[i].key, l.rows[i].Hash)...)
	}
	slices.SortStableFunc(a.Jobs, func(x, y protocol.TaskJob) int { return cmp.Compare(y.DoneMs, x.DoneMs) })
	a.Jobs = a.Jobs[:min(len(a.Jobs), protocol.MaxTaskJobs)]
	slices.Sort(sessions)
	l.qs.Lock()
	defer l.qs.Unlock()
	for _, id := range sessions[:min(len(sessions), protocol.MaxTaskWorkers)] {
		if s, ok := l.qs.State.Sessions.Session(id); ok && !s.Ended {
			consumer, _ := l.qs.State.Sessions.Names(s.Slot)
			a.Workers = append(a.Workers, consumer)
		}
	}
}

// TaskMeasures holds the metrics of a declared task of a group, or those of all other jobs of one of its topics.
type TaskMeasures struct {
	Group, Topic string
	tasks.Totals
	Leased uint64 // at most 100,000 in all tasks of a group
}

// MeasureTasks returns the metrics of the tasks of the groups that match. It takes the lock.
func (qs *Queries) MeasureTasks(match func(group string) bool) (list []TaskMeasures) {
	known := map[uint32][]censusKey{}    // by group
	at := map[uint32]map[censusKey]int{} // by group: the index in list
	for _, key := range qs.Tasks.Keys(qs.NowMs()) {
		sub := qs.describeKey(key)
		if sub.group == "" || !match(sub.group) {
			continue
		}
		if at[key.Group] == nil {
			at[key.Group] = map[censusKey]int{}
		}
		for _, x := range qs.Tasks.Totals(key) {
			task := censusKey{topic: key.Topic, hash: codec.TagHash(x.Task)}
			known[key.Group], at[key.Group][task] = append(known[key.Group], task), len(list)
			list = append(list, TaskMeasures{Group: sub.group, Topic: sub.topic, Totals: x})
		}
	}
	for group, index := range at {
		for task, count := range qs.takeCensus(group, known[group], protocol.CensusLeased).tasks {
			i, ok := index[task]
			if !ok {
				i, ok = index[censusKey{topic: task.topic}]
			}
			if ok {
				list[i].Leased += uint64(count.jobs[jobLeased])
			}
		}
	}
	return list
}

// UnwantedTag is a tag whose jobs wait because no running worker of their group has it.
type UnwantedTag struct {
	Group, Topic string
	Tag          string // empty for the tags that are neither in the group's filter nor declared as a task, which senders choose
}

// UnwantedTags returns those tags for the groups that match, each once. It takes the lock.
func (qs *Queries) UnwantedTags(match func(group string) bool) (list []UnwantedTag) {
	for _, tag := range qs.unwantedTags(0) {
		sub := qs.describeKey(tag.Key)
		x := UnwantedTag{Group: sub.group, Topic: sub.topic}
		if sub.hasFilter || qs.Tasks.IsDeclared(tag.Key, tag.Hash) {
			x.Tag = tag.name
		}
		if sub.group != "" && match(sub.group) && !slices.Contains(list, x) {
			list = append(list, x)
		}
	}
	return list
}

// taskSubscription describes a tasks.Key. Its names are empty if the group or the topic was deleted.
type taskSubscription struct {
	group, topic string
	allDeclared  bool // see tasks.Table.AllHaveDeclared
	hasFilter    bool
}

// describeKey takes the lock.
func (qs *Queries) describeKey(key tasks.Key) taskSubscription {
	qs.Lock()
	defer qs.Unlock()
	g, hasGroup := qs.State.Sessions.GroupByID(key.Group)
	slot, hasTopic := qs.State.Topics.WithID(key.Topic)
	if !hasGroup || !hasTopic {
		return taskSubscription{}
	}
	sub, subscribed := qs.State.Leases.Find(key.Group, key.Topic)
	return taskSubscription{
		group: qs.State.Sessions.GroupName(g.ID), topic: qs.State.Topics.Name(slot),
		allDeclared: qs.Tasks.AllHaveDeclared(g.ID, g.Live), hasFilter: subscribed && len(qs.State.Leases.Filter(sub.Slot)) > 0,
	}
}
