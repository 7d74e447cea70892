package summary

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

// DefaultTaskGroup is the group that runs the tasks which name no topic.
const DefaultTaskGroup = "tasks"

// recentMinutes is how far back a task's failures and postponements count as current.
const recentMinutes = 10

// TaskName returns the name that people see for a task.
func TaskName(x *client.TaskInfo) string {
	if x.Other {
		return "(other)"
	}
	return cmp.Or(x.Name, "(no task)")
}

// TaskNote tells an operator something about a task. It reads as Label, then At if that is set, then Text.
type TaskNote struct {
	Kind  string    `json:"kind"`  // failing, unknown, postponed, last_run, next_run, schedule_paused or undeclared
	Level string    `json:"level"` // bad, warn or dim
	Label string    `json:"label"`
	At    time.Time `json:"at,omitzero"`
	Text  string    `json:"text,omitempty"`
}

// TaskNotes returns the notes about a task, the most serious first. now is the broker's time, and schedules may include
// those of other tasks.
func TaskNotes(x *client.TaskInfo, now time.Time, schedules []client.ScheduleInfo) (notes []TaskNote) {
	add := func(applies bool, kind, level, label string, at time.Time, text string) {
		if applies {
			notes = append(notes, TaskNote{kind, level, label, at.UTC(), text})
		}
	}
	var never time.Time
	postponed := now.Sub(x.PostponedAt) < recentMinutes*time.Minute
	add(x.Unknown && (x.Jobs.Ready+x.Jobs.Blocked+x.Jobs.Retrying > 0 || postponed),
		"unknown", "bad", "No running worker knows this task", never, "")
	add(!x.FailingSince.IsZero(), "failing", levelIf(failsOften(x)), "Failing since", x.FailingSince,
		cmp.Or(x.Error, plaintext.Error("", x.End)))
	add(postponed && !x.Unknown && x.Jobs.Retrying+x.Jobs.Ready+x.Jobs.Leased > 0, "postponed", "warn", "Postponed at", x.PostponedAt, x.Reason)
	for i := range schedules {
		if s := &schedules[i]; x.Name != "" && s.Message.Tag == x.Name && s.Message.Topic == x.Topic {
			add(s.Undeclared, "undeclared", "warn", "No worker declares its schedule", never, "delete the schedule "+s.Name+" if it is left over")
			add(s.LastRun != "", "last_run", LevelOfRun(s.LastRun), "Last run at", s.Last, s.LastRun)
			add(s.Paused, "schedule_paused", "warn", "Its schedule is paused", never, "")
			add(!s.Next.IsZero(), "next_run", "dim", "Next run at", s.Next, "")
		}
	}
	slices.SortStableFunc(notes, func(a, b TaskNote) int { return severity(b.Level) - severity(a.Level) })
	return notes
}

func severity(level string) int { return slices.Index([]string{"dim", "warn", "bad"}, level) }

// Severity ranks a result of TaskNotes: 0 if nothing is wrong, 1 for a warning, and 2 for a problem.
func Severity(notes []TaskNote) int {
	if len(notes) == 0 {
		return 0
	}
	return severity(notes[0].Level)
}

func levelIf(bad bool) string {
	if bad {
		return "bad"
	}
	return "warn"
}

// LevelOfRun returns the TaskNote.Level for a client.ScheduleInfo.LastRun.
func LevelOfRun(state string) string {
	if state == "dead" || state == "retrying" {
		return levelIf(state == "dead")
	}
	return "dim"
}

// recentFailures returns how many attempts of a task have failed in the last minutes, and how many have ended in all.
func recentFailures(x *client.TaskInfo, minutes int) (failed, all int) {
	for _, m := range x.Minutes[max(len(x.Minutes)-minutes, 0):] {
		failed, all = failed+m.Failed, all+m.Failed+m.Done
	}
	return failed, all
}

// failsOften reports whether a task is failing, and a tenth or more of its recent attempts have failed. It also looks at
// the last minutes alone, so that earlier successes do not hide an outage that has just begun.
func failsOften(x *client.TaskInfo) bool {
	failed, all := recentFailures(x, recentMinutes)
	failedNow, allNow := recentFailures(x, 2)
	return !x.FailingSince.IsZero() && (failed*10 >= all || failedNow > 1 && failedNow*10 >= allNow)
}

// TroubledTasks returns the tasks that fail often, and those that no worker knows, of one group or of all. Those with the
// most recent failures come first.
func TroubledTasks(ctx context.Context, c *client.Client, group string) (failing, unknown []client.TaskInfo, err error) {
	list, err := c.Tasks(ctx, client.TaskQuery{Group: group, Troubled: true})
	if err != nil {
		return nil, nil, err
	}
	for _, x := range list.Tasks {
		switch {
		case x.Unknown && x.PostponedAt.After(x.FailedAt):
			unknown = append(unknown, x)
		case x.Name != "" && failsOften(&x):
			failing = append(failing, x)
		}
	}
	slices.SortStableFunc(failing, func(a, b client.TaskInfo) int {
		x, _ := recentFailures(&a, recentMinutes)
		y, _ := recentFailures(&b, recentMinutes)
		return y - x
	})
	return failing, unknown, nil
}

// HasJobsToCount reports whether a group has unfinished or dead jobs that a list of tasks would count. After a restart,
// the broker knows the tasks of these jobs only if it is asked to count them. x is a result of ByGroup, or nil.
func HasJobsToCount(x *client.Backlog) bool {
	return x != nil && !x.Assigned && x.Ready+x.ForKeys+x.Leased+x.Waiting+x.Suspended+x.Dead > 0
}
