package console

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/protocol"
)

type taskRow struct {
	Task  string `json:"task" filter:"part"` // as the page shows it
	Tag   string `json:"tag" filter:"no"`    // empty for the jobs without a tag, and for the other tasks
	Topic string `json:"topic"`
	Group string `json:"group"`

	Ready     count `json:"ready"`
	Blocked   count `json:"blocked"`
	Leased    count `json:"leased"`
	Retrying  count `json:"retrying"`
	Suspended count `json:"suspended"`
	Dead      count `json:"dead"`
	// AtLeast says which of these counts may be too low.
	AtLeast map[string]bool `json:"at_least" filter:"no"`

	Done      count `json:"done"`
	Failures  count `json:"failures"` // failed and expired attempts
	Lost      count `json:"lost"`
	Postponed count `json:"postponed"`

	// These are -1 if nothing was measured.
	MedianS  float64 `json:"median_s"`  // of acked attempts
	SlowS    float64 `json:"slow_s"`    // the 99th percentile
	TypicalS float64 `json:"typical_s"` // like MedianS and SlowS, for all attempts
	SlowestS float64 `json:"slowest_s"`
	WaitS    float64 `json:"wait_s"`
	SlowWait float64 `json:"slow_wait_s" filter:"no"`

	Workers int                `json:"workers"`
	Error   string             `json:"error" filter:"part"` // of a failing task
	Notes   []summary.TaskNote `json:"notes" filter:"no"`

	// These count the attempts of each of the last 60 minutes, oldest first.
	DoneByMinute   []int `json:"done_by_minute" filter:"no"`
	FailedByMinute []int `json:"failed_by_minute" filter:"no"`
}

func taskRowOf(x *client.TaskInfo, of *client.TaskList, schedules []client.ScheduleInfo) taskRow {
	seconds := func(of *client.TaskTimes, d time.Duration) float64 {
		if of.Count == 0 {
			return -1
		}
		return d.Seconds()
	}
	r := taskRow{
		Task: summary.TaskName(x), Tag: x.Name, Topic: x.Topic, Group: x.Group, Workers: x.Workers, AtLeast: atLeastOf(of),
		Ready: count(x.Jobs.Ready), Blocked: count(x.Jobs.Blocked), Leased: count(x.Jobs.Leased),
		Retrying: count(x.Jobs.Retrying), Suspended: count(x.Jobs.Suspended), Dead: count(x.Jobs.Dead),
		Done: count(x.LastHour.Done), Failures: count(x.LastHour.Failed + x.LastHour.Expired),
		Lost: count(x.LastHour.Lost), Postponed: count(x.LastHour.Postponed),
		MedianS: seconds(&x.Run, x.Run.P50), SlowS: seconds(&x.Run, x.Run.P99),
		TypicalS: seconds(&x.Attempt, x.Attempt.P50), SlowestS: seconds(&x.Attempt, x.Attempt.P99),
		WaitS: seconds(&x.Wait, x.Wait.P50), SlowWait: seconds(&x.Wait, x.Wait.P99),
		Notes: append([]summary.TaskNote{}, summary.TaskNotes(x, of.Now, schedules)...),
	}
	if !x.FailingSince.IsZero() {
		r.Error = x.Error
	}
	for _, m := range x.Minutes {
		r.DoneByMinute, r.FailedByMinute = append(r.DoneByMinute, m.Done), append(r.FailedByMinute, m.Failed)
	}
	return r
}

type doneRow struct {
	ID    string    `json:"id"`
	Topic string    `json:"topic"`
	Done  time.Time `json:"done"`
	RanS  float64   `json:"ran_s"`
}

func atLeastOf(list *client.TaskList) map[string]bool {
	at := list.AtLeast
	return map[string]bool{
		"ready": at.Ready, "blocked": at.Retrying, "leased": at.Leased, "retrying": at.Retrying, "suspended": at.Retrying, "dead": at.Dead,
	}
}

// tasks lists the tasks of one group or of all, those with problems first. With the parameter "task", it describes that task.
func tasks(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	groups, err := readTaskGroups(ctx, broker)
	if err != nil {
		return nil, err
	}
	query := client.TaskQuery{Group: q.Get("group"), Topic: q.Get("topic"), Task: q.Get("task"), CountJobs: true}
	if query.Group == "" && query.Task != "" {
		query.Group = groups.withTask(query.Task)
	}
	var lists []*client.TaskList
	found := groups.recent
	if query.Group == "" {
		lists, err = groups.countAll(ctx, broker, query)
	} else {
		found, err = broker.Tasks(ctx, query)
		lists = append(lists, found)
	}
	if err != nil {
		return nil, err
	}
	schedules, err := broker.Schedules(ctx, "")
	if err != nil {
		return nil, err
	}
	var rows []taskRow
	shown := map[string]bool{query.Group: true}
	numTasks, omitted := map[string]count{}, false
	for _, list := range lists {
		omitted = omitted || list.Omitted > 0
		for i := range list.Tasks {
			x := &list.Tasks[i]
			rows, shown[x.Group] = append(rows, taskRowOf(x, list, schedules)), true
			numTasks[x.Group] += countIf(x.Name != "", 1)
		}
	}
	for group, n := range numTasks {
		groups.numTasks[group] = max(groups.numTasks[group], n)
	}
	slices.SortStableFunc(rows, func(a, b taskRow) int {
		return cmp.Or(summary.Severity(b.Notes)-summary.Severity(a.Notes), cmp.Compare(countIf(a.Tag == "", 1), countIf(b.Tag == "", 1)))
	})
	chosen, err := choose(rows, q)
	chosen.Partial = omitted
	workers := firstOf(found.Workers, pageRows)
	workers.More = len(found.Workers) == protocol.MaxTaskWorkers
	done := []doneRow{}
	for _, x := range found.Done {
		done = append(done, doneRow{x.ID.String(), rows[0].Topic, x.DoneAt.UTC(), x.Ran.Seconds()})
	}
	_, offered := choices(groups.numTasks, query.Group)
	return map[string]any{
		"group": query.Group, "choices": offered, "list": chosen, "findings": groups.holdups(shown), "uncounted": groups.uncounted,
		"began": found.Began.UTC(), "counted_s": found.Now.Sub(found.Began).Seconds(), "at_least": atLeastOf(found),
		"done": done, "workers": workers,
	}, err
}

// taskGroups is what the broker knows about the tasks of all groups without counting their jobs.
type taskGroups struct {
	recent    *client.TaskList // the tasks with recent attempts or workers
	numTasks  map[string]count // of those, for every group
	rows      []groupRow
	work      map[string]*client.Backlog
	uncounted int // the groups whose jobs countAll had no time for
}

func readTaskGroups(ctx context.Context, broker *client.Client) (*taskGroups, error) {
	summaries, err := admin.ListGroups(ctx, broker)
	if err != nil {
		return nil, err
	}
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{})
	if err != nil {
		return nil, err
	}
	g := &taskGroups{numTasks: map[string]count{}, work: summary.ByGroup(backlog)}
	for _, x := range summaries {
		row := groupRow{Group: x.Name, Consumers: int(x.Sessions)}
		row.setWork(g.work[x.Name], client.FailedAttempts{})
		g.rows, g.numTasks[x.Name] = append(g.rows, row), 0
	}
	if g.recent, err = broker.Tasks(ctx, client.TaskQuery{}); err != nil {
		return nil, err
	}
	for _, x := range g.recent.Tasks {
		g.numTasks[x.Group] += countIf(x.Name != "", 1)
	}
	return g, nil
}

// withTask returns a group that runs a task.
func (g *taskGroups) withTask(name string) string {
	if i := slices.IndexFunc(g.recent.Tasks, func(x client.TaskInfo) bool { return x.Name == name }); i >= 0 {
		return g.recent.Tasks[i].Group
	}
	return summary.DefaultTaskGroup
}

// censusTime is how long the page of all tasks may have the broker count jobs.
const censusTime = 2 * time.Second

// countAll returns the tasks of each group that has any. After censusTime, it returns the recent tasks of the remaining
// groups without their jobs.
func (g *taskGroups) countAll(ctx context.Context, broker *client.Client, query client.TaskQuery) (lists []*client.TaskList, err error) {
	var left []string
	var idle []groupRow // these may have jobs of tasks without recent attempts
	for _, r := range g.rows {
		if g.numTasks[r.Group] > 0 {
			left = append(left, r.Group)
		} else if summary.HasJobsToCount(g.work[r.Group]) {
			idle = append(idle, r)
		}
	}
	slices.SortStableFunc(idle, func(a, b groupRow) int { return cmp.Compare(a.backlog()+a.Failed, b.backlog()+b.Failed) })
	for i := range idle {
		left = append(left, idle[i].Group)
	}
	for began := time.Now(); len(left) > 0 && time.Since(began) < censusTime; left = left[1:] {
		query.Group = left[0]
		switch list, err := broker.Tasks(ctx, query); {
		case errors.Is(err, client.ErrGroupNotFound), errors.Is(err, client.ErrGroupMode), errors.Is(err, client.ErrNotAllowed):
		case err != nil:
			return nil, err
		case slices.ContainsFunc(list.Tasks, func(x client.TaskInfo) bool { return x.Name != "" }):
			lists = append(lists, list)
		}
	}
	rest := *g.recent
	rest.Tasks = slices.DeleteFunc(slices.Clone(rest.Tasks), func(x client.TaskInfo) bool {
		return !slices.Contains(left, x.Group) || query.Topic != "" && x.Topic != query.Topic
	})
	g.uncounted = len(left)
	return append(lists, &rest), nil
}

// holdups returns the findings that concern all tasks of the shown groups.
func (g *taskGroups) holdups(shown map[string]bool) []finding {
	rows := slices.DeleteFunc(slices.Clone(g.rows), func(r groupRow) bool { return !shown[r.Group] })
	return slices.DeleteFunc(findingsOf(rows), func(f finding) bool { return f.Kind == "retrying" })
}

// taskFinding names the tasks that fail often, or that no worker knows.
type taskFinding struct {
	Kind  string         `json:"kind"` // failing or unknown
	Found int            `json:"found"`
	Tasks []troubledTask `json:"tasks"` // the worst ones
}

type troubledTask struct {
	Group string    `json:"group"`
	Topic string    `json:"topic"`
	Task  string    `json:"task"`
	Since time.Time `json:"since,omitzero"`
	Error string    `json:"error"`
}

// maxNamedTasks is how many tasks a finding names.
const maxNamedTasks = 4

// findTroubledTasks returns the findings about the tasks of one group or of all, and sets FailingTasks in rows.
func findTroubledTasks(ctx context.Context, broker *client.Client, group string, rows []groupRow) ([]taskFinding, error) {
	failing, unknown, err := summary.TroubledTasks(ctx, broker, group)
	findings, ofGroup := []taskFinding{}, map[string]int{}
	add := func(kind string, list []client.TaskInfo) {
		f := taskFinding{Kind: kind, Found: len(list)}
		for _, x := range list[:min(len(list), maxNamedTasks)] {
			f.Tasks = append(f.Tasks, troubledTask{x.Group, x.Topic, x.Name, x.FailingSince.UTC(), cmp.Or(x.Error, string(x.End))})
		}
		if len(list) > 0 {
			findings = append(findings, f)
		}
	}
	add("failing", failing)
	add("unknown", unknown)
	for i := range failing {
		ofGroup[failing[i].Group]++
	}
	for i := range rows {
		rows[i].FailingTasks = ofGroup[rows[i].Group]
	}
	return findings, err
}
