package client

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// DeclaredTask is a task that a consumer can run; see ConsumerOptions.Tasks.
type DeclaredTask struct {
	Name      string // the tag of the task's messages
	Scheduled bool   // the consumer's program puts a schedule with this name
}

// declareTasks sends the consumer's tasks to the broker until the session ends. The broker keeps them in memory, so they
// are sent again after a restart or a change of leader. They only inform operators, so a refusal is not an error.
func (k *Consumer) declareTasks(s *Session) {
	r := protocol.DeclareTasksRequest{Session: s.id, Topic: k.topic}
	for _, x := range k.opts.Tasks {
		if len(r.Tasks) == protocol.MaxDeclaredTasks || x.Name == "" || len(x.Name) > protocol.MaxFieldBytes {
			r.Partial = true
		} else {
			r.Tasks = append(r.Tasks, protocol.DeclaredTask{Tag: x.Name, Scheduled: x.Scheduled})
		}
	}
	// The broker keeps one copy of equal lists.
	slices.SortFunc(r.Tasks, func(a, b protocol.DeclaredTask) int { return strings.Compare(a.Tag, b.Tag) })
	for wait := (backOff{}); s.ctx.Err() == nil; {
		var err error
		if k.client.link.limits.Load().tasks {
			err = k.client.admin(s.ctx, protocol.OpDeclareTasks, r.Validate(), &r, nil)
		}
		// The first pop may have yet to create the topic.
		if errors.Is(err, ErrTopicNotFound) || errors.Is(err, ErrDraining) {
			pause(s.ctx, wait.next())
			continue
		}
		select {
		case <-s.redeclare:
		case <-s.ctx.Done():
		}
	}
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
	Unknown      bool   // the group has workers, all of them declare their tasks, and none has this one

	Jobs     TaskJobs     // only with TaskQuery.CountJobs
	LastHour TaskAttempts // the attempts that ended in the last hour
	// Minutes has the attempts of each of the last 60 minutes, oldest first. The last minute is not over yet.
	Minutes []TaskMinute

	// Run is the time from a delivery to its ack, which includes up to 80 ms of prefetching. Wait is the time from being
	// ready to the first delivery. Both cover the last 30 to 60 minutes.
	Run, Wait TaskTimes

	// FailingSince is zero unless the task is failing. That ends after a success and ten minutes without a failure. A lost
	// session counts as a failure only if the job ran alone.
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
// Errors: ErrGroupNotFound; ErrTopicNotFound; ErrNotAllowed; ErrInvalid; ErrUnsupported if the broker is too old for this
// call.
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
		list.Tasks = append(list.Tasks, taskInfoOf(&a.Rows[i]))
	}
	for _, x := range a.Minutes {
		if int(x.Row) < len(list.Tasks) && x.Age < protocol.MaxTaskMinutes {
			list.Tasks[x.Row].Minutes[protocol.MaxTaskMinutes-1-x.Age] = TaskMinute{int(x.Done), int(x.Failed)}
		}
	}
	for _, x := range a.Jobs {
		list.Done = append(list.Done, DoneJob{x.MessageID, tickTime(x.DoneMs), durationOf(x.RanMs)})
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
		Run:      TaskTimes{x.Runs, durationOf(x.RunP50Ms), durationOf(x.RunP99Ms)},
		Wait:     TaskTimes{x.Waits, durationOf(x.WaitP50Ms), durationOf(x.WaitP99Ms)},

		FailingSince: tickTime(x.FailingMs), FailedAt: tickTime(x.FailedMs), End: attemptEndOf(x.End), Error: x.Error,
		PostponedAt: tickTime(x.PostponedMs), Reason: x.Reason, DoneAt: tickTime(x.DoneMs),
	}
}
