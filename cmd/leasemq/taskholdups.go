package main

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

// maxStoppedGroups limits the groups without attempts whose jobs "task list" has the broker count.
const maxStoppedGroups = 20

// waitingWork holds the reasons that keep all tasks of a group or a topic from starting.
type waitingWork struct {
	holdups map[string][]summary.Holdup // by group
	unread  string                      // a topic of tasks that has messages but no group, or empty
}

func readWaitingWork(ctx context.Context, a *app, c *client.Client, scope groupScope, topic string) (*waitingWork, error) {
	backlog, _, err := a.listBacklog(ctx, c, client.BacklogFilter{Group: string(scope), Topic: topic})
	if err != nil {
		return nil, err
	}
	groups, err := c.ListGroups(ctx)
	if err != nil {
		return nil, err
	}
	w, work := &waitingWork{holdups: map[string][]summary.Holdup{}}, summary.ByGroup(backlog)
	for _, g := range groups {
		if holdups := summary.Holdups(work[g.Name], int(g.Sessions)); len(holdups) > 0 && !work[g.Name].Assigned {
			w.holdups[g.Name] = holdups
		}
	}
	for i := range backlog {
		if x := &backlog[i]; x.Topic == cmp.Or(topic, summary.DefaultTaskGroup) && x.Group == "" && x.HiddenGroups == 0 && x.Sent > 0 {
			w.unread = x.Topic
		}
	}
	return w, nil
}

// stoppedGroups returns the groups that have ready jobs but are paused or have no worker, sorted.
func (w *waitingWork) stoppedGroups() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(w.holdups)), func(group string) bool {
		cause := w.holdups[group][0].Cause
		return cause != "paused" && cause != "no_consumers"
	})
}

// note says what holds up the groups that have lines.
func (w *waitingWork) note(a *app, lines []taskLine) {
	for _, group := range slices.Sorted(maps.Keys(w.holdups)) {
		if slices.ContainsFunc(lines, func(x taskLine) bool { return x.Group == group }) {
			for _, h := range w.holdups[group] {
				a.note("the group %s is held up by %s: %s", group, h.Name, h.Text)
			}
		}
	}
	if w.unread != "" {
		a.note("no group reads the topic %s, so its jobs are not listed; start a worker", w.unread)
	}
}
