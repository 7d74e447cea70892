package messagejson

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

// Status is a message and its state in each group.
type Status struct {
	ID     string     `json:"id"`
	State  string     `json:"state"`
	Topic  string     `json:"topic"`
	Queue  int        `json:"queue"`
	Offset *uint64    `json:"offset,omitempty"`
	BornAt time.Time  `json:"born_at"`
	Due    *time.Time `json:"due,omitempty"`
	// DelayedID is for delay recall and delay reschedule.
	DelayedID string `json:"delayed_id,omitempty"`
	Parent    string `json:"parent,omitempty"` // the id of the job whose step has sent this one
	Content          // empty if the message cannot be read
	// Unreadable says why the content is missing, if the broker's files are damaged.
	Unreadable string `json:"unreadable,omitempty"`
	Groups     []Job  `json:"groups"`

	HiddenGroups int `json:"hidden_groups,omitempty"` // further readers that the user may not see
}

// Job is the state of a message in one group.
type Job struct {
	Group         string  `json:"group"`
	State         string  `json:"state"`
	Ending        string  `json:"ending,omitempty"`
	Attempt       *int    `json:"attempt"` // this and the next three are null if they are unknown
	Failures      *int    `json:"failures"`
	Expiries      *int    `json:"expiries"`
	SessionLosses *int    `json:"session_losses"`
	SinceS        float64 `json:"since_s,omitempty"`
	LeftS         float64 `json:"left_s,omitempty"`
	Session       string  `json:"session,omitempty"` // a string, because it may not fit a float64
	Consumer      string  `json:"consumer,omitempty"`
	PauseMs       int64   `json:"pause_ms,omitempty"` // the group's pause
	Holdup        string  `json:"holdup,omitempty"`   // what keeps the job from starting
	HoldupCause   string  `json:"holdup_cause,omitempty"`
	Reason        string  `json:"postpone_reason,omitempty"`
	Step          string  `json:"step,omitempty"` // the step that a suspended job waits for
	Progress
	LastRun

	FailuresBeforeRetry int `json:"failures_before_retry,omitempty"` // in History, but not in Failures

	History    []Attempt `json:"history,omitempty"` // finished attempts, newest first
	Checkpoint []byte    `json:"checkpoint_base64,omitempty"`
	Traceback  string    `json:"traceback,omitempty"` // of the last failure

	Result       *string `json:"result,omitempty"`
	ResultBase64 []byte  `json:"result_base64,omitempty"` // instead of Result, if that is not UTF-8
	ResultLost   string  `json:"result_lost,omitempty"`   // why the result is not available

	OutputCut bool `json:"output_cut,omitempty"` // the latest attempt has produced more output than the broker keeps
}

// Details is all that the broker can tell about a message.
type Details struct {
	Message      *client.MessageStatus
	Stored       *client.StoredMessage // nil if the message is not queued or cannot be read
	Unreadable   string                // why Stored is nil, if the broker's files are damaged
	HiddenGroups int

	// These slices have an element for each of Message.Groups. A history is nil if it is not available.
	Histories []*client.AttemptHistory
	Views     []client.JobView
}

// ReadDetails reads the content, the attempts and the results of a message. Its errors are those of the client.
func ReadDetails(ctx context.Context, c *client.Client, m *client.MessageStatus) (*Details, error) {
	d := &Details{Message: m}
	for i := range m.Groups {
		view := summary.ViewOf(ctx, c, m, &m.Groups[i])
		history, err := attemptsOf(ctx, c, m, &m.Groups[i])
		if err != nil {
			return nil, err
		}
		d.Views, d.Histories = append(d.Views, view), append(d.Histories, history)
	}
	hidden, err := clienthook.Of(c).HiddenGroups(ctx)
	if err != nil {
		return nil, err
	}
	d.HiddenGroups = hidden[m.Topic]
	d.Stored, d.Unreadable = storedOf(ctx, c, m)
	return d, nil
}

// attemptsOf returns a group's attempts at a message. It returns nil if the job is finished and the user may not
// look at the group.
func attemptsOf(ctx context.Context, c *client.Client, m *client.MessageStatus, g *client.JobStatus) (*client.AttemptHistory, error) {
	h, err := c.ShowAttempts(ctx, g.Group, m.Topic, m.Queue, m.Offset)
	finished := g.Ending != "" && g.State != client.JobDead
	if finished && errors.Is(err, client.ErrNotAllowed) {
		err = nil
	}
	return h, err
}

// storedOf reads a delayed message, or a queued one from its queue or else from a group's dead letters. It returns nil
// if the message is neither or cannot be read. If a queued message is damaged, unreadable describes that.
func storedOf(ctx context.Context, c *client.Client, m *client.MessageStatus) (_ *client.StoredMessage, unreadable string) {
	if m.State == client.MessageDelayed {
		stored, _ := c.PeekDelayed(ctx, m.Topic, m.Delayed) // it may have become ready meanwhile
		return stored, ""
	}
	if m.State != client.MessageQueued {
		return nil, ""
	}
	found, err := c.Peek(ctx, m.Topic, m.Queue, m.Offset, 1)
	if err == nil && len(found.Messages) == 1 && found.Messages[0].ID == m.ID {
		return found.Messages[0], ""
	}
	if refusal, ok := errors.AsType[*client.StatusError](err); ok && refusal.Status == client.StatusUnreadable {
		unreadable = refusal.Message
	}
	for _, g := range m.Groups {
		if g.State != client.JobDead {
			continue
		}
		if letter, _, err := admin.ShowDead(ctx, c, g.Group, m.ID); err == nil {
			return letter.Message, ""
		}
	}
	return nil, unreadable
}

// Status returns the JSON form of d.
func (d *Details) Status() Status {
	m := d.Message
	s := Status{
		ID: m.ID.String(), State: string(m.State), Topic: m.Topic, Queue: m.Queue, BornAt: m.BornAt.UTC(), Groups: []Job{},
		HiddenGroups: d.HiddenGroups, Unreadable: d.Unreadable,
	}
	switch m.State {
	case client.MessageQueued:
		s.Offset = &m.Offset
	case client.MessageDelayed:
		s.Due, s.DelayedID = new(m.Due.UTC()), m.Delayed.String()
	}
	for i := range m.Groups {
		s.Groups = append(s.Groups, jobOf(&m.Groups[i], d.Histories[i], &d.Views[i]))
	}
	if d.Stored != nil {
		s.SetAttributes(d.Stored)
		s.Parent = summary.ParentOf(d.Stored)
		if body, err := d.Stored.Body(); err == nil {
			s.SetBody(body)
		}
	}
	return s
}

func jobOf(g *client.JobStatus, history *client.AttemptHistory, view *client.JobView) Job {
	x := Job{
		Group: g.Group, State: string(g.State), Ending: string(g.Ending),
		SinceS: timetext.Seconds(g.Since), LeftS: timetext.Seconds(g.Left), Consumer: g.ConsumerID, PauseMs: PauseMs(g.Paused, g.PauseLeft),
		Progress: Progress{g.Progress, timetext.Seconds(g.ProgressAge)}, ResultLost: view.ResultLost, OutputCut: view.OutputCut,
		LastRun: LastRunOf(&view.JobEnd), FailuresBeforeRetry: summary.FailuresBeforeRetry(g, history),
		Holdup: string(view.Holdup), HoldupCause: view.HoldupCause, Reason: view.PostponeReason,
	}
	if !g.CountsUnknown {
		x.Attempt, x.Failures, x.Expiries, x.SessionLosses = &g.Attempt, &g.Failures, &g.Expiries, &g.SessionLosses
	}
	if g.State == client.JobSuspended {
		x.Step = summary.StepOf(view)
	}
	if g.SessionID != 0 {
		x.Session = fmt.Sprint(g.SessionID)
	}
	if history != nil {
		x.History, x.Checkpoint, x.Traceback = Attempts(history), history.Checkpoint, history.Traceback
	}
	if view.HasResult {
		x.Result, x.ResultBase64 = textOrBinary(view.Result)
	}
	return x
}
