package summary

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// StateName returns the name that people see for a state that the broker reports. The broker reports ready, retrying
// and blocked jobs alike; StateOf tells them apart.
func StateName(state client.JobState, ending client.Ending) string {
	switch {
	case ending != "":
		return string(ending)
	case state == client.JobWaiting:
		return "ready, retrying or blocked"
	case state == client.JobRunning:
		return "leased"
	}
	return string(state)
}

// StateOf returns the name of the state of a job of m. stored is the message's content, or nil if it could not be read.
// Only WAIT tells a blocked job from a ready one.
func StateOf(
	ctx context.Context, c *client.Client, m *client.MessageStatus, job *client.JobStatus, stored *client.StoredMessage,
) string {
	switch {
	case job.State != client.JobWaiting:
		return StateName(job.State, job.Ending)
	case job.Left > 0:
		return "retrying"
	case stored != nil && stored.OrderKey() == "":
		return "ready"
	}
	switch view, err := clienthook.Of(c).PollJob(ctx, client.JobRef{Topic: m.Topic, Group: job.Group, ID: m.ID}, 0); {
	case err != nil && !errors.Is(err, client.ErrGroupMode): // an assigned group blocks no job
		return "ready or blocked"
	case view.State == "blocked":
		return "blocked"
	}
	return "ready"
}

// ViewOf returns the result and the output of a message in a group. The view is empty if there can be neither, because
// the group is assigned. If they cannot be read, ResultLost says why, so that the caller can
// still show the rest of the job.
func ViewOf(ctx context.Context, c *client.Client, m *client.MessageStatus, job *client.JobStatus) client.JobView {
	view, err := c.InspectJob(ctx, client.JobRef{Topic: m.Topic, Group: job.Group, ID: m.ID})
	if err == nil || errors.Is(err, client.ErrGroupMode) || job.Ending != client.EndingDone {
		return view
	}
	return client.JobView{ResultLost: "the request for it failed: " + err.Error()}
}
