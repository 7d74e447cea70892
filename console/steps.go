package console

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/protocol"
)

// stepRow is a step of a job, or a child of one.
type stepRow struct {
	Step      string    `json:"step"`
	Key       string    `json:"key"`
	Kind      string    `json:"kind"`
	State     string    `json:"state"`
	ID        string    `json:"id"` // of the job that the step has sent
	Value     string    `json:"value" filter:"part"`
	Bytes     int       `json:"bytes" filter:"no"` // of the whole value if Value is cut, and otherwise 0
	Failed    bool      `json:"failed" filter:"no"`
	Added     time.Time `json:"added" filter:"no"`
	DurationS float64   `json:"duration_s"`
	LeftS     float64   `json:"left_s" filter:"no"`
}

// stepsAnswer is what the page of a message shows of its steps in one group.
type stepsAnswer struct {
	Error    string        `json:"error"`     // why the steps cannot be read
	WaitsFor string        `json:"waits_for"` // empty unless the job is suspended
	Signal   string        `json:"signal"`    // the name of the signal that the job waits for
	Steps    list[stepRow] `json:"steps"`     // the newest ones
	Children list[stepRow] `json:"children"`
	Long     bool          `json:"long"` // the lists need a filter
}

const (
	maxShownStepValue = 200 // bytes
	fewSteps          = 20
)

// stepsOf returns the steps of a job that match the filter in q, or nil if the job has none.
func stepsOf(
	ctx context.Context, broker *client.Client, m *client.MessageStatus, job *client.JobStatus, q url.Values,
) (a *stepsAnswer, err error) {
	stored := summary.StepsOf(ctx, broker, m, job, maxShownStepValue)
	if stored.Err != nil {
		return &stepsAnswer{Error: errorText(stored.Err)}, nil
	}
	if len(stored.List) == 0 {
		return nil, nil
	}
	a = new(stepsAnswer)
	if s := stored.Awaited(); s != nil && job.State == client.JobSuspended {
		if a.WaitsFor = summary.WaitsFor(s.Kind, s.Name); s.Kind == protocol.StepWait {
			a.Signal = s.Name
		}
	}
	var steps, children []stepRow
	var sent []client.Step
	for _, s := range slices.Backward(stored.List) {
		row := stepRowOf(&s.Step)
		if len(s.Children) > 0 {
			row.Value, sent = s.CountChildren(), append(sent, s.Children...)
		}
		steps = append(steps, row)
	}
	slices.SortStableFunc(sent, func(a, b client.Step) int { return summary.Urgency(&a) - summary.Urgency(&b) })
	for i := range sent {
		children = append(children, stepRowOf(&sent[i]))
	}
	a.Long, q = len(steps)+len(children) > fewSteps, url.Values{"q": q["q"]}
	if a.Steps, err = choose(steps, q); err == nil {
		slices.Reverse(a.Steps.Rows)
		a.Children, err = choose(children, q)
	}
	return a, err
}

func stepRowOf(s *client.Step) stepRow {
	row := stepRow{
		Step: s.Name, Key: s.Key, Kind: s.Kind.String(), State: summary.StepStateName(s), Failed: summary.Urgency(s) == 0,
		Value: strings.ToValidUTF8(string(s.Value), "\uFFFD"), Added: s.AddedAt.UTC(), DurationS: s.Duration.Seconds(), LeftS: s.Left.Seconds(),
	}
	if s.ID != (client.MessageID{}) {
		row.ID = s.ID.String()
	}
	if len(s.Value) < s.ValueBytes {
		row.Bytes = s.ValueBytes
	}
	return row
}

// stepValue downloads the whole value of a step.
func stepValue(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	m, err := findMessage(ctx, broker, q)
	if err != nil {
		return nil, err
	}
	stored, err := broker.ListSteps(ctx, client.StepsOptions{
		Group: q.Get("group"), Topic: m.Topic, Queue: m.Queue, Offset: m.Offset, Name: q.Get("step"),
	})
	if err != nil {
		return nil, err
	}
	for _, s := range stored.Steps {
		if s.Name == q.Get("step") && s.Key == q.Get("key") && s.Kind.String() == q.Get("kind") {
			return download{m.ID.String() + "-step", s.Value}, nil
		}
	}
	return nil, fmt.Errorf("%w: the job has finished, or has no such step", client.ErrMessageNotFound)
}

func signal(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	id, err := client.ParseMessageID(q.Get("id"))
	if err != nil {
		return nil, badRequest{err}
	}
	value, err := summary.SignalValue([]byte(strings.TrimSpace(q.Get("value"))))
	if err != nil {
		return nil, badRequest{err}
	}
	duplicate, err := broker.Signal(ctx, client.JobRef{ID: id, Group: q.Get("group")}, q.Get("name"), value)
	return map[string]bool{"duplicate": duplicate}, err
}

type suspendedRow struct {
	ID       string    `json:"id"`
	Topic    string    `json:"topic"`
	Tag      string    `json:"task"`
	Step     string    `json:"step"`
	Kind     string    `json:"kind"`
	WaitsFor string    `json:"waits_for" filter:"no"`
	Since    time.Time `json:"since"`
	LeftS    float64   `json:"left_s"`
	Queue    int       `json:"queue" filter:"no"`
	Offset   count     `json:"offset" filter:"no"`
}

func (r suspendedRow) locate() (string, int, count, string) {
	return r.Topic, r.Queue, r.Offset, r.Step
}

// maxSuspendedRows is how many suspended jobs a page reads, because it is refreshed.
const maxSuspendedRows = 5000

// suspended lists the suspended jobs of a group, by default those that have waited longest first.
func suspended(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	var rows []suspendedRow
	partial := false
	for x, err := range broker.SuspendedJobs(ctx, group, client.SuspendedQuery{Topic: q.Get("topic")}) {
		if err != nil {
			return nil, err
		}
		if partial = len(rows) == maxSuspendedRows; partial {
			break
		}
		rows = append(rows, suspendedRow{
			x.ID.String(), x.Topic, x.Tag, x.Step, x.Kind.String(), summary.WaitsFor(x.Kind, x.Step), x.SuspendedAt.UTC(), x.Left.Seconds(),
			x.Queue, count(x.Offset),
		})
	}
	slices.SortStableFunc(rows, func(a, b suspendedRow) int { return a.Since.Compare(b.Since) })
	chosen, err := chooseJobs(ctx, broker, rows, q)
	return map[string]any{"list": chosen, "read": len(rows), "partial": partial}, err
}
