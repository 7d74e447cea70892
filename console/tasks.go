package console

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

type taskRow struct {
	Task  string `json:"task" filter:"part"` // as the page shows it
	Tag   string `json:"tag" filter:"no"`    // empty for the jobs without a tag, and for the other tasks
	Topic string `json:"topic"`

	Ready     count `json:"ready"`
	Blocked   count `json:"blocked"`
	Leased    count `json:"leased"`
	Retrying  count `json:"retrying"`
	Suspended count `json:"suspended"`
	Dead      count `json:"dead"`

	Done      count `json:"done"`
	Failures  count `json:"failures"` // failed and expired attempts
	Lost      count `json:"lost"`
	Postponed count `json:"postponed"`

	// These are -1 if nothing was measured.
	MedianS  float64 `json:"median_s"`
	SlowS    float64 `json:"slow_s"` // the 99th percentile
	WaitS    float64 `json:"wait_s"`
	SlowWait float64 `json:"slow_wait_s" filter:"no"`

	Workers int                `json:"workers"`
	Error   string             `json:"error" filter:"part"` // of a failing task
	Notes   []summary.TaskNote `json:"notes" filter:"no"`

	// These count the attempts of each of the last 60 minutes, oldest first.
	DoneByMinute   []int `json:"done_by_minute" filter:"no"`
	FailedByMinute []int `json:"failed_by_minute" filter:"no"`
}

func taskRowOf(x *client.TaskInfo, now time.Time, schedules []client.ScheduleInfo) taskRow {
	seconds := func(of *client.TaskTimes, d time.Duration) float64 {
		if of.Count == 0 {
			return -1
		}
		return d.Seconds()
	}
	r := taskRow{
		Task: summary.TaskName(x), Tag: x.Name, Topic: x.Topic, Workers: x.Workers,
		Ready: count(x.Jobs.Ready), Blocked: count(x.Jobs.Blocked), Leased: count(x.Jobs.Leased),
		Retrying: count(x.Jobs.Retrying), Suspended: count(x.Jobs.Suspended), Dead: count(x.Jobs.Dead),
		Done: count(x.LastHour.Done), Failures: count(x.LastHour.Failed + x.LastHour.Expired),
		Lost: count(x.LastHour.Lost), Postponed: count(x.LastHour.Postponed),
		MedianS: seconds(&x.Run, x.Run.P50), SlowS: seconds(&x.Run, x.Run.P99),
		WaitS: seconds(&x.Wait, x.Wait.P50), SlowWait: seconds(&x.Wait, x.Wait.P99),
		Notes: append([]summary.TaskNote{}, summary.TaskNotes(x, now, schedules)...),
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

// tasks lists the tasks of a group, those with problems first. With the parameter "task", it describes that task.
func tasks(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	group, groups, err := chooseTaskGroup(ctx, broker, q.Get("group"))
	if group == "" || err != nil {
		return map[string]any{"group": ""}, err
	}
	found, err := broker.Tasks(ctx, client.TaskQuery{Group: group, Topic: q.Get("topic"), Task: q.Get("task"), CountJobs: true})
	if err != nil {
		return nil, err
	}
	schedules, err := broker.Schedules(ctx, "")
	if err != nil {
		return nil, err
	}
	rows := make([]taskRow, len(found.Tasks))
	for i := range found.Tasks {
		rows[i] = taskRowOf(&found.Tasks[i], found.Now, schedules)
	}
	slices.SortStableFunc(rows, func(a, b taskRow) int {
		return cmp.Or(summary.Severity(b.Notes)-summary.Severity(a.Notes), cmp.Compare(countIf(a.Tag == "", 1), countIf(b.Tag == "", 1)))
	})
	chosen, err := choose(rows, q)
	if err != nil {
		return nil, err
	}
	done := []doneRow{}
	for _, x := range found.Done {
		done = append(done, doneRow{x.ID.String(), rows[0].Topic, x.DoneAt.UTC(), x.Ran.Seconds()})
	}
	findings, err := holdupsOf(ctx, broker, group)
	at := found.AtLeast
	return map[string]any{
		"group": group, "choices": groups, "list": chosen, "findings": findings,
		"began": found.Began.UTC(), "counted_s": found.Now.Sub(found.Began).Seconds(),
		"at_least": map[string]bool{
			"ready": at.Ready, "blocked": at.Retrying, "leased": at.Leased, "retrying": at.Retrying, "suspended": at.Retrying, "dead": at.Dead,
		},
		"done": done, "workers": append([]string{}, found.Workers...),
	}, err
}

// chooseTaskGroup is like choices, for the groups and their numbers of tasks.
func chooseTaskGroup(ctx context.Context, broker *client.Client, wanted string) (group string, groups []choice, err error) {
	summaries, err := broker.ListGroups(ctx)
	if err != nil {
		return "", nil, err
	}
	all, err := broker.Tasks(ctx, client.TaskQuery{})
	if err != nil {
		return "", nil, err
	}
	n := make(map[string]count, len(summaries))
	for _, g := range summaries {
		n[g.Name] = 0
	}
	for i := range all.Tasks {
		n[all.Tasks[i].Group] += countIf(all.Tasks[i].Name != "", 1)
	}
	if _, exists := n[summary.DefaultTaskGroup]; exists && len(all.Tasks) == 0 { // as after a restart
		wanted = cmp.Or(wanted, summary.DefaultTaskGroup)
	}
	group, groups = choices(n, wanted)
	return group, groups, nil
}

// holdupsOf returns the findings about a group that concern all its tasks.
func holdupsOf(ctx context.Context, broker *client.Client, group string) ([]finding, error) {
	info, err := broker.ShowGroup(ctx, group)
	if err != nil {
		return nil, err
	}
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{Group: group})
	row := groupRow{Group: group, Consumers: len(info.Sessions)}
	row.setWork(summary.ByGroup(backlog)[group], client.FailedAttempts{})
	return slices.DeleteFunc(findingsOf([]groupRow{row}), func(f finding) bool { return f.Kind == "retrying" }), err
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
