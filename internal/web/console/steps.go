package console

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/text/repair"
	"github.com/leasemq/leasemq/protocol"
)

// stepRow is a step of a job, or a child of one.
type stepRow struct {
	Step      string    `json:"step"`
	Key       string    `json:"key"`
	Kind      string    `json:"kind"`
	State     string    `json:"state"`
	Tries     string    `json:"tries" filter:"no"`
	ID        string    `json:"id"` // of the job that the step has sent
	Value     string    `json:"value" filter:"part"`
	Bytes     int       `json:"bytes" filter:"no"` // of the whole value if Value is cut, and otherwise 0
	Failed    bool      `json:"failed" filter:"no"`
	Unhandled bool      `json:"unhandled" filter:"no"` // the job has not handled the failure
	Open      bool      `json:"open" filter:"no"`
	Unread    bool      `json:"unread" filter:"no"`
	Added     time.Time `json:"added" filter:"no"`
	DurationS float64   `json:"duration_s"` // as client.Step.Duration, so it is the time-out of a wait
	LeftS     float64   `json:"left_s" filter:"no"`
	Began     time.Time `json:"began,omitzero" filter:"no"`
	TookS     float64   `json:"took_s"` // so far, if it is open; -1 if it is unknown
}

// stepsAnswer is what the page of a message shows of its steps in one group.
type stepsAnswer struct {
	Error      string        `json:"error"`     // why the steps cannot be read
	Standing   string        `json:"standing"`  // what an open job is running, will retry and waits for
	Signal     string        `json:"signal"`    // the name of the first signal that the job needs
	NeedsKey   bool          `json:"needs_key"` // that signal would be a duplicate without a key
	Unread     int           `json:"unread"`    // signals
	Sleeps     bool          `json:"sleeps"`
	Failure    *stepRow      `json:"failure,omitempty"` // the step that a dead job has failed in
	FromStep   bool          `json:"from_step"`         // a plain retry would not repair Failure
	ChildFirst bool          `json:"child_first"`       // a plain retry would not repair a dead child of Failure
	Steps      list[stepRow] `json:"steps"`             // the newest ones
	Children   list[stepRow] `json:"children"`
	Long       bool          `json:"long"` // the lists need a filter
}

const (
	maxShownStepValue = 200 // bytes
	fewSteps          = 20
)

// stepsOf returns the steps of a job that match the filter in q, or nil if the job has none.
func stepsOf(
	ctx context.Context, broker *client.Client, m *client.MessageStatus, job *client.JobStatus, lastError string, q url.Values,
) (a *stepsAnswer, err error) {
	stored := summary.StepsOf(ctx, broker, m, job, maxShownStepValue)
	if stored.Err != nil {
		return &stepsAnswer{Error: errorText(stored.Err)}, nil
	}
	if len(stored.List) == 0 {
		return nil, nil
	}
	a = new(stepsAnswer)
	a.describeNeeds(&stored, job.State)
	var steps, children []stepRow
	var sent []client.Step
	now := time.Now()
	for _, s := range slices.Backward(stored.List) {
		if s.EndedAt.IsZero() && len(s.Children) > 0 { // the broker stores no end while a dead child can be retried
			s.EndedAt = slices.MaxFunc(s.Children, func(a, b client.Step) int { return a.EndedAt.Compare(b.EndedAt) }).EndedAt
		}
		row := stepRowOf(&s.Step, now)
		if len(s.Children) > 0 {
			row.Value, sent = s.CountChildren(), append(sent, s.Children...)
		}
		steps = append(steps, row)
	}
	slices.SortStableFunc(sent, func(a, b client.Step) int { return summary.Urgency(&a) - summary.Urgency(&b) })
	for i := range sent {
		children = append(children, stepRowOf(&sent[i], now))
	}
	if job.State == client.JobDead {
		a.findFailure(steps, children, lastError)
	}
	a.Long, q = len(steps)+len(children) > fewSteps, url.Values{"q": q["q"]}
	if a.Steps, err = choose(steps, q); err == nil {
		slices.Reverse(a.Steps.Rows)
		a.Children, err = choose(children, q)
	}
	return a, err
}

// describeNeeds notes what a job waits for, and the state of its signals.
func (a *stepsAnswer) describeNeeds(stored *summary.Steps, state client.JobState) {
	isOpen := summary.IsOpen(state)
	a.Standing = strings.Join(stored.Standing(state), " ")
	for _, s := range stored.Awaited() {
		if s.Kind == client.StepWait && isOpen {
			a.Signal = cmp.Or(a.Signal, s.SignalName())
		}
		a.Sleeps = a.Sleeps || s.Kind == client.StepSleep && isOpen
	}
	for _, s := range stored.List {
		if s.Unread {
			a.Unread++
		}
		if s.Kind == client.StepSignal && s.Name == a.Signal && isOpen {
			a.NeedsKey = true
		}
		if s.Kind == client.StepWait && s.Uncaught && s.State == client.StepDone && state == client.JobDead {
			a.Signal = s.SignalName() // it replaces the one that the job could not read
		}
	}
}

// findFailure finds the step that a dead job has failed in. steps are newest first. A failure that other steps have
// followed may have been harmless, so it counts only if the job's error names it.
func (a *stepsAnswer) findFailure(steps, children []stepRow, lastError string) {
	i := slices.IndexFunc(steps, func(s stepRow) bool { return s.Unhandled && s.Kind != protocol.StepRun.String() })
	if i < 0 {
		i = slices.IndexFunc(steps, func(s stepRow) bool { return s.Failed && namesStep(lastError, s.Step) })
	}
	if i < 0 {
		i = slices.IndexFunc(steps, func(s stepRow) bool { return s.Kind != protocol.StepSignal.String() })
	}
	if i < 0 || !steps[i].Failed {
		return
	}
	a.Failure = &steps[i]
	// The worker knows the remedy. But a child can be dropped later, and the error of a dead child has its own advice.
	advice := repair.Read(lastError)
	a.FromStep = advice.FromStep
	for _, c := range children {
		if c.Step == a.Failure.Step && c.Unhandled {
			if a.FromStep = c.State != string(client.EndingDead); a.FromStep {
				break
			}
			a.ChildFirst = advice.ChildFirst
		}
	}
}

var namedStepPattern = regexp.MustCompile(`step (?:"([^"]+)"|'([^']+)')`)

// namesStep reports whether an error names a step. Workers shorten long names.
func namesStep(text, name string) bool {
	const longNameBytes = 25
	return slices.ContainsFunc(namedStepPattern.FindAllStringSubmatch(text, -1), func(m []string) bool {
		named := m[1] + m[2]
		return name == named || len(named) > longNameBytes && strings.HasPrefix(name, named)
	})
}

var failedStates = []client.StepState{client.StepFailed, client.StepClosed, client.StepTimedOut, client.StepLost}

func stepRowOf(s *client.Step, now time.Time) stepRow {
	row := stepRow{
		Step: s.Name, Key: s.Key, Kind: s.Kind.String(), State: summary.StepStateName(s),
		Failed: s.Uncaught || slices.Contains(failedStates, s.State), Open: s.State == client.StepOpen, Unread: s.Unread,
		Unhandled: s.Uncaught || s.State == client.StepFailed && !summary.IsRetrying(s) || s.State == client.StepLost,
		Value:     summary.StepValueText(s), Added: s.AddedAt.UTC(), DurationS: s.Duration.Seconds(), LeftS: s.Left.Seconds(),
		Began: summary.StepBegan(s).UTC(), TookS: -1, Tries: summary.TriesOf(s),
	}
	switch {
	case row.Began.IsZero(): // its record is gone
	case s.Kind == client.StepRun:
		row.TookS = s.Duration.Seconds()
	case row.Open:
		row.TookS = max(now.Sub(s.AddedAt), 0).Seconds()
	case !s.EndedAt.IsZero():
		row.TookS = summary.StepTook(s).Seconds()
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
	return nil, fmt.Errorf("%w: the job has no such step, or its steps have expired", client.ErrMessageNotFound)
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

func suspendedRowOf(x *client.SuspendedJob) suspendedRow {
	return suspendedRow{
		x.ID.String(), x.Topic, x.Tag, x.Step, x.Kind.String(), summary.SuspendedFor(x),
		x.SuspendedAt.UTC(), x.Left.Seconds(), x.Queue, count(x.Offset),
	}
}

// suspended lists the suspended jobs of a group, by default those that have waited longest first.
func suspended(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	all := broker.SuspendedJobs(ctx, group, client.SuspendedQuery{Topic: q.Get("topic")})
	chosen, err := chooseJobs(ctx, broker, rowsOf(all, suspendedRowOf), withOrder(q, "since", false))
	return map[string]any{"list": chosen}, err
}
