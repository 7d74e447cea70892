package client

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client/internal/answers"
	"github.com/leasemq/leasemq/protocol"
)

// Backlog counts the messages of one topic by their state in one group.
type Backlog struct {
	Topic string
	Group string // empty if no visible group reads the topic; then only the topic's counts are set

	// HiddenGroups is the number of groups that read the topic and have no row, because the user has no right to see
	// them. It is 0 if BacklogFilter.Group is set.
	HiddenGroups int

	Ready   uint64 // ready for the next pop
	Leased  uint64 // leased to consumers
	Waiting uint64 // retrying, suspended, or ready again after an earlier lease; the latter also count as Ready
	Open    uint64 // ready, blocked, leased, retrying or suspended; 0 when the group has caught up
	Delayed uint64 // delayed messages of the topic
	Dead    uint64 // dead letters, which the other fields do not count
	// Suspended is the number of jobs that sleep, or wait for a signal or for their children.
	Suspended uint64
	// Oldest is how long the oldest ready message has been available, which measures the group's lag. It is 0 if no
	// message is ready.
	Oldest time.Duration

	// Settled is the number of messages that the group has finished since it was bound to the topic, or since the topic
	// was last purged. Sent is the number of messages ever sent to the topic, except those that are still delayed.
	// Apart from a purge, both only grow, so two calls give a rate.
	Settled, Sent uint64

	// ForKeys is the number of messages that are blocked by their order key (GroupOptions.Ordered, MaxPerKey,
	// MaxKeyRate). They count as Open, but not as Ready. HeldKeys is the number of keys that have blocked messages.
	ForKeys, HeldKeys uint64

	// Holdups has every reason why ready or blocked messages do not start. If messages are ready and it is empty, the
	// consumers are busy.
	Holdups Holdups

	// The next four fields say what keeps ready messages from starting. They are zero if no message is ready.
	Suspects      uint64 // ready messages that have lost two sessions, and must each run alone in a consumer
	Isolated      int    // consumers of the group that run a suspect, and so get nothing else
	AtRate        bool   // the group has used up GroupOptions.MaxRate
	AtMaxInFlight bool   // a queue with ready messages has GroupOptions.MaxInFlight leases

	// AtMemoryLimit reports that messages wait for their first delivery, because the group's retrying messages fill their
	// share of the broker's memory.
	AtMemoryLimit bool
	// AtDiskLimit reports that the group gets no messages because the broker's disk is full, or only one every few seconds
	// because its attempts keep failing on a nearly full disk.
	AtDiskLimit bool

	// Assigned reports whether each queue belongs to one consumer. admin.GroupOffsets returns the owners.
	Assigned bool

	// Filtered reports whether the group has a tag filter. If so, Ready, Open and Delayed are upper bounds, because
	// they include excluded messages until a pop has skipped them.
	Filtered bool

	// Expiring reports that the topic has no group and does not keep its messages for one, for example because a broadcast
	// reads it.
	Expiring bool

	// KeptLog is the number of bytes of log that retention cannot delete because of these messages, measured from the
	// oldest file to the end of the log. KeptWhy gives the reason and the remedy in words.
	KeptLog uint64
	KeptWhy string

	// Paused reports whether the group is paused. PauseLeft is the remaining time, or 0 if the pause lasts until
	// admin.ResumeGroup.
	Paused    bool
	PauseLeft time.Duration
}

func backlogOf(x *protocol.Backlog) Backlog {
	b := Backlog{
		Topic: x.Topic, Group: x.Group, Ready: x.Ready, Leased: x.Leased, Waiting: x.Waiting, Open: x.Open, Delayed: x.Delayed,
		Filtered: x.Filtered, KeptLog: x.KeptLog, KeptWhy: x.KeptWhy, Dead: x.Dead, Settled: x.Settled, Sent: x.Sent, ForKeys: x.ForKeys, HeldKeys: x.HeldKeys, Assigned: x.Assigned,
		Oldest: time.Duration(min(x.OldestMs, math.MaxInt64/uint64(time.Millisecond))) * time.Millisecond,
	}
	b.Paused, b.PauseLeft = pauseOf(x.PausedMs)
	return b
}

// pauseOf decodes the remaining time of a group's pause. left is 0 if the pause has no end.
func pauseOf(ms uint64) (paused bool, left time.Duration) {
	if ms == 0 || ms > math.MaxInt64/uint64(time.Millisecond) {
		return ms != 0, 0
	}
	return true, time.Duration(ms) * time.Millisecond
}

// BacklogFilter selects rows for Client.Backlog. The zero value selects all.
type BacklogFilter struct {
	Topic string // empty selects all topics
	Group string // empty selects all groups, and the topics that no group reads
}

// Backlog returns a row for each topic and each group that is bound to it, sorted by topic and then by group. Subscribe
// or the first pop binds a group.
//
// The counts of a row are exact when the broker reads them, unless the group has a tag filter or retention has deleted
// messages from the middle of a queue. With many topics and groups, rows may be read a few milliseconds apart.
//
// Errors: ErrTopicNotFound or ErrGroupNotFound for a name in f.
func (c *Client) Backlog(ctx context.Context, f BacklogFilter) ([]Backlog, error) {
	request := protocol.ListBacklogRequest{Topic: f.Topic, Group: f.Group}
	illegal := request.Validate()
	found := map[BacklogFilter]Backlog{} // a topic that is purged between two pages is listed twice
	for {
		var page protocol.ListBacklogAnswer
		if err := c.admin(ctx, protocol.OpListBacklog, illegal, &request, &page); err != nil {
			return nil, err
		}
		holdups := make(map[int]protocol.Holdup, len(page.Holdups))
		for _, x := range page.Holdups {
			holdups[int(x.Row)] = x
		}
		suspended := make(map[int]uint64, len(page.Suspended))
		for _, x := range page.Suspended {
			suspended[int(x.Row)] = x.Jobs
		}
		reasons := holdupsOf(&page)
		for i := range page.Rows {
			row, x := backlogOf(&page.Rows[i]), holdups[i]
			row.Suspects, row.Isolated, row.AtRate, row.AtMaxInFlight = uint64(x.Suspects), int(x.Isolated), x.AtRate, x.AtMaxInFlight
			row.Suspended, row.AtMemoryLimit = suspended[i], slices.Contains(page.MemoryHolds, uint32(i))
			row.AtDiskLimit = slices.Contains(page.DiskHolds, uint32(i))
			row.Holdups, row.Expiring = reasons[i], slices.Contains(page.Expiring, uint32(i))
			found[BacklogFilter{row.Topic, row.Group}] = row
		}
		if request.From = page.Next; page.Next == 0 {
			break
		}
	}
	var hidden map[string]int
	if f.Group == "" {
		var err error
		if hidden, err = c.hiddenGroups(ctx); err != nil {
			return nil, err
		}
	}
	list := make([]Backlog, 0, len(found))
	for _, row := range found {
		row.HiddenGroups = hidden[row.Topic]
		list = append(list, row)
	}
	slices.SortFunc(list, func(a, b Backlog) int { return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Group, b.Group)) })
	return list, nil
}

// FailedAttempts counts a group's unsuccessful attempts: the handler failed or rejected the message, the lease expired,
// the session was lost, or the broker released the lease of a stalled consumer.
type FailedAttempts struct {
	Total      uint64 // since the broker started
	LastMinute uint64
}

// PerSecond returns the average number of failed attempts per second during the last minute.
func (f FailedAttempts) PerSecond() float64 { return float64(f.LastMinute) / 60 }

// FailedAttempts returns the failed attempts by group name. Groups without any are left out. The broker does not see
// the failures of an assigned group, whose consumers retry by themselves.
func (c *Client) FailedAttempts(ctx context.Context) (map[string]FailedAttempts, error) {
	var a protocol.ListFailuresAnswer
	if err := c.admin(ctx, protocol.OpListFailures, nil, nil, &a); err != nil {
		return nil, err
	}
	failed := make(map[string]FailedAttempts, len(a.Groups))
	for _, g := range a.Groups {
		failed[g.Name] = FailedAttempts{Total: g.Total, LastMinute: g.LastMinute}
	}
	return failed, nil
}

// TimelineQuery selects the series that Client.Timeline returns.
type TimelineQuery struct {
	// Groups get one series each; at most 256. Without groups, there is one series with the sums over all groups that
	// the user may look at.
	Groups []string
	// Span is how far to look back. Default: one hour, which is all that the broker keeps.
	Span time.Duration
	// MaxPoints limits the points of each series; the broker skips samples evenly if it has more. All series together
	// may have 16,384 points. Default: as many as that allows.
	MaxPoints int
}

// TimelinePoint is one sample of a group, or of the sum of several groups.
type TimelinePoint struct {
	Age time.Duration // time since the sample was taken

	Backlog  uint64        // ready, blocked and retrying messages
	Retrying uint64        // messages that wait for their next attempt
	Wait     time.Duration // age of the oldest ready message

	// Interval is the time that Done and Failed cover, up to the sample. It is 0 for the broker's first sample.
	Interval time.Duration
	Done     uint64 // acked or committed messages
	Failed   uint64 // failed attempts, as in FailedAttempts
}

// Timeline returns the recent history of groups: one series for each group of the query, with the oldest point first.
// The series of a group that does not exist is empty. The broker takes a sample every 5 seconds, or less often if it
// has very many groups. It keeps samples in memory, so a restart or a change of leader begins a new timeline.
//
// Errors: ErrInvalid; ErrNotAllowed if the user may not look at one of the groups.
func (c *Client) Timeline(ctx context.Context, q TimelineQuery) ([][]TimelinePoint, error) {
	if q.Span < 0 || q.MaxPoints < 0 || q.MaxPoints > protocol.MaxTimelinePoints {
		return nil, invalid(protocol.OpShowTimeline, "invalid span %v or number of points %d", q.Span, q.MaxPoints)
	}
	request := protocol.ShowTimelineRequest{
		SpanMs:    uint32(min(cmp.Or(q.Span, time.Hour).Milliseconds(), math.MaxUint32)),
		MaxPoints: uint16(cmp.Or(q.MaxPoints, protocol.MaxTimelinePoints/max(len(q.Groups), 1))),
		Groups:    q.Groups,
	}
	var a protocol.ShowTimelineAnswer
	if err := c.admin(ctx, protocol.OpShowTimeline, request.Validate(), &request, &a); err != nil {
		return nil, err
	}
	series := make([][]TimelinePoint, max(len(q.Groups), 1))
	for _, p := range a.Points {
		if int(p.Series) < len(series) {
			series[p.Series] = append(series[p.Series], TimelinePoint{
				Age: answers.Duration(uint64(p.AgeMs)), Backlog: p.Backlog, Retrying: p.Retrying, Wait: answers.Duration(p.WaitMs),
				Interval: answers.Duration(uint64(p.IntervalMs)), Done: p.Done, Failed: p.Failed,
			})
		}
	}
	return series, nil
}

// TaskQuery selects the tasks that match all nonzero fields. The zero value selects all.
type TaskQuery struct {
	Group string
	Topic string
	// Task selects one task by its name, and adds TaskList.Done and TaskList.Workers.
	Task string
	// Troubled selects the tasks that, in the last ten minutes, have failed or had a job that no worker knows.
	Troubled bool
	// CountJobs fills TaskInfo.Jobs, and adds the tasks that have jobs but no recent attempts. It needs a Group. The broker
	// reads up to 400,000 index entries for it, and reuses the result for five seconds.
	CountJobs bool
}

// TaskList is the result of Client.Tasks. Its times are by the broker's clock.
type TaskList struct {
	Tasks []TaskInfo // sorted by group, topic and name
	Now   time.Time
	// Began is when the broker began to count attempts. A restart or a change of leader starts the counts again.
	Began time.Time
	// AtLeast says which numbers of TaskInfo.Jobs may be too low, because the broker stops counting at 100,000 jobs.
	// Retrying also stands for the blocked and the suspended jobs.
	AtLeast struct{ Ready, Leased, Retrying, Dead bool }
	// Omitted is the number of tasks beyond the 4,000 that an answer can have.
	Omitted int

	Done    []DoneJob // with TaskQuery.Task: the 20 newest done jobs, newest first
	Workers []string  // with TaskQuery.Task: the consumer ids of up to 100 workers that have declared it
}

// TaskInfo describes the jobs with one tag in a group and a topic.
type TaskInfo struct {
	Group, Topic string
	Name         string // the tag; empty for the jobs without one, and if Other is set
	Other        bool   // the entry sums the tags that exceed the broker's limits
	Declared     bool   // a worker has declared the task; see ConsumerOptions.Tasks
	Workers      int    // the running workers that have declared it
	Unknown      bool   // the group has workers, and none of them has this task or tag

	Jobs     TaskJobs     // only with TaskQuery.CountJobs
	LastHour TaskAttempts // the attempts that ended in the last hour
	// Minutes has the attempts of each of the last 60 minutes, oldest first. The last minute is not over yet.
	Minutes []TaskMinute

	// Run is the time from a delivery to its ack, which includes up to 80 ms of prefetching. Wait is the time from being
	// ready to the first delivery. Both cover the last 30 to 60 minutes.
	Run, Wait TaskTimes
	// Attempt is like Run, but also covers the attempts that failed, expired, or were lost or suspended.
	Attempt TaskTimes

	// FailingSince is zero unless the task is failing. That ends after a success and ten minutes without a failure. A lost
	// session counts as a failure only if the job ran alone. Earlier, unrelated errors do not count for the time.
	FailingSince time.Time
	FailedAt     time.Time  // the newest failure; zero if there was none
	End          AttemptEnd // how that attempt ended
	Error        string     // its error; may be empty

	PostponedAt time.Time // the newest postponement that had a reason; zero if there was none
	Reason      string
	DoneAt      time.Time // the newest ack; zero if there was none
}

// TaskJobs counts the current jobs of a task by their state.
type TaskJobs struct{ Ready, Blocked, Leased, Retrying, Suspended, Dead int }

// TaskAttempts counts attempts by how they ended. Died counts the jobs that became dead letters.
type TaskAttempts struct{ Done, Failed, Expired, Lost, Postponed, Died uint64 }

// TaskMinute counts the attempts that ended in one minute. Failed includes the expired and lost ones.
type TaskMinute struct{ Done, Failed int }

// TaskTimes describes Count durations, to within 3 %. The wait times of large pops are sampled, so their Count is an
// estimate.
type TaskTimes struct {
	Count    uint64
	P50, P99 time.Duration
}

// DoneJob is a job that was acked.
type DoneJob struct {
	ID     MessageID
	DoneAt time.Time
	Ran    time.Duration
}

// Tasks returns the broker's counts for each task, which is each tag that a group has consumed. It omits the groups and
// topics that the user may not look at.
//
// Errors: ErrGroupNotFound; ErrTopicNotFound; ErrNotAllowed; ErrInvalid.
func (c *Client) Tasks(ctx context.Context, q TaskQuery) (*TaskList, error) {
	r := protocol.ListTasksRequest{Census: q.CountJobs, Troubled: q.Troubled, Group: q.Group, Topic: q.Topic, Tag: q.Task}
	var a protocol.ListTasksAnswer
	if err := c.admin(ctx, protocol.OpListTasks, r.Validate(), &r, &a); err != nil {
		return nil, err
	}
	list := &TaskList{Now: tickTime(a.NowMs), Began: tickTime(a.BeganMs), Omitted: int(a.Omitted), Workers: a.Workers}
	list.AtLeast.Ready, list.AtLeast.Leased = a.AtLeast&protocol.CensusReady != 0, a.AtLeast&protocol.CensusLeased != 0
	list.AtLeast.Retrying, list.AtLeast.Dead = a.AtLeast&protocol.CensusRetrying != 0, a.AtLeast&protocol.CensusDead != 0
	for i := range a.Rows {
		info := taskInfoOf(&a.Rows[i])
		if i < len(a.Attempts) {
			x := a.Attempts[i]
			info.Attempt = TaskTimes{x.Runs, answers.Duration(x.P50Ms), answers.Duration(x.P99Ms)}
		}
		list.Tasks = append(list.Tasks, info)
	}
	for _, x := range a.Minutes {
		if int(x.Row) < len(list.Tasks) && x.Age < protocol.MaxTaskMinutes {
			list.Tasks[x.Row].Minutes[protocol.MaxTaskMinutes-1-x.Age] = TaskMinute{int(x.Done), int(x.Failed)}
		}
	}
	for _, x := range a.Jobs {
		list.Done = append(list.Done, DoneJob{x.MessageID, tickTime(x.DoneMs), answers.Duration(x.RanMs)})
	}
	return list, nil
}

func taskInfoOf(x *protocol.TaskRow) TaskInfo {
	return TaskInfo{
		Group: x.Group, Topic: x.Topic, Name: x.Tag, Other: x.Flags&protocol.TaskOther != 0,
		Declared: x.Flags&protocol.TaskDeclared != 0, Workers: int(x.Workers), Unknown: x.Flags&protocol.TaskUnknown != 0,
		Jobs:     TaskJobs{int(x.Ready), int(x.Blocked), int(x.Leased), int(x.Retrying), int(x.Suspended), int(x.Dead)},
		LastHour: TaskAttempts{x.Done, x.Failed, x.Expired, x.Lost, x.Postponed, x.Died},
		Minutes:  make([]TaskMinute, protocol.MaxTaskMinutes),
		Run:      TaskTimes{x.Runs, answers.Duration(x.RunP50Ms), answers.Duration(x.RunP99Ms)},
		Wait:     TaskTimes{x.Waits, answers.Duration(x.WaitP50Ms), answers.Duration(x.WaitP99Ms)},

		FailingSince: tickTime(x.FailingMs), FailedAt: tickTime(x.FailedMs), End: attemptEndOf(x.End), Error: x.Error,
		PostponedAt: tickTime(x.PostponedMs), Reason: x.Reason, DoneAt: tickTime(x.DoneMs),
	}
}
