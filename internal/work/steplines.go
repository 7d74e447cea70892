package work

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/work/attempt"
	"github.com/leasemq/leasemq/protocol"
)

// stepLine is a line of the type step from the child. Like the lines in lines.go, it is a released interface.
type stepLine struct {
	Request    uint64      `json:"request"`
	Op         string      `json:"op"`
	Name       string      `json:"name"`
	DurationMs float64     `json:"duration_ms"`
	Children   []childLine `json:"children"`
	More       bool        `json:"more"`

	// These fields belong to the feature step_recovery.
	Signal       string   `json:"signal"`
	KeepOpen     bool     `json:"keep_open"`
	SavesFailure bool     `json:"saves_failure"`
	Retries      *int     `json:"retries"`
	TimeoutMs    float64  `json:"timeout_ms"`
	ErrorType    string   `json:"error_type"`
	Rejected     bool     `json:"rejected"`
	Postponed    bool     `json:"postponed"`
	Kind         string   `json:"kind"`
	Failed       []string `json:"failed"`

	Save []string `json:"save"` // see saves_handled in the job line

	// These fields belong to the feature step_parallel.
	InBranch      bool `json:"in_branch"`
	WithLastError bool `json:"with_last_error"`

	report *report // has the fields that other types of lines have too

	followsBroadcast bool // set for a fail line if all processes have been signalled
}

type childLine struct {
	ChildKey      string            `json:"child_key"`
	Topic         string            `json:"topic"`
	Tag           string            `json:"tag"`
	Key           string            `json:"key"`
	OrderKey      *string           `json:"order_key"` // if it is absent, the child may inherit one
	Priority      string            `json:"priority"`
	StartWithinMs float64           `json:"start_within_ms"`
	Properties    map[string]string `json:"properties"`
	Body          string            `json:"body"`
	BodyBase64    []byte            `json:"body_base64"`
}

// stepReply answers a stepLine.
type stepReply struct {
	Type        string                `json:"type"`
	Job         uint64                `json:"job"`
	Request     uint64                `json:"request"`
	Stopped     string                `json:"stopped,omitempty"`
	Error       string                `json:"error,omitempty"`
	NextIsNew   bool                  `json:"next_is_new,omitempty"`
	LastAttempt bool                  `json:"last_attempt,omitempty"`
	Saved       bool                  `json:"saved,omitempty"`
	Failed      bool                  `json:"failed,omitempty"`
	ErrorType   string                `json:"error_type,omitempty"`
	Rewinds     int                   `json:"rewinds,omitempty"`
	TimedOut    bool                  `json:"timed_out,omitempty"`
	ID          string                `json:"id,omitempty"`
	ChildKeys   []string              `json:"child_keys,omitempty"`
	Children    []endedChild          `json:"children,omitempty"`
	Steps       map[string]listedStep `json:"steps,omitempty"`
	Unlisted    []string              `json:"unlisted,omitempty"`
	ReplayFirst []string              `json:"replay_first,omitempty"`
	Data        string                `json:"data,omitempty"`
	DataBase64  []byte                `json:"data_base64,omitempty"`

	// These fields belong to the feature step_branches.
	Failures        int      `json:"failures,omitempty"`
	AtGroupLimit    bool     `json:"at_group_limit,omitempty"`
	Order           []string `json:"order,omitempty"`
	HasSavedFailure bool     `json:"has_saved_failure,omitempty"`
	Stalled         bool     `json:"stalled,omitempty"`

	Unsaved []string `json:"unsaved,omitempty"` // answers stepLine.Save

	// These fields belong to the feature step_parallel.
	OnlyBranch    bool   `json:"only_branch,omitempty"`
	LastTry       bool   `json:"last_try,omitempty"`
	MayBePlain    bool   `json:"may_be_plain,omitempty"`
	LastErrorType string `json:"last_error_type,omitempty"`
}

type listedStep struct {
	Kind       string `json:"kind"`
	ID         string `json:"id,omitempty"`
	Data       string `json:"data,omitempty"`
	DataBase64 []byte `json:"data_base64,omitempty"`
}

type endedChild struct {
	ID         string        `json:"id,omitempty"`
	State      string        `json:"state"`
	Ending     client.Ending `json:"ending,omitempty"`
	Error      string        `json:"error,omitempty"`
	Data       string        `json:"data,omitempty"`
	DataBase64 []byte        `json:"data_base64,omitempty"`
}

// stepOp is what a stepLine can ask for.
type stepOp struct {
	inOrder  bool // later lines of the job wait for it, so that it needs no reply
	suspends bool
	run      func(a *attempt.Branch, l *stepLine, children []attempt.Child, reply *stepReply) error
}

var stepOps = map[string]stepOp{
	"begin": {inOrder: true, run: beginRun},
	"save": {run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, reply *stepReply) error {
		value := l.report.data()
		if l.report.longData {
			a.AbandonRun(l.Name)
			return a.Reject("the value of step %q is larger than %d bytes: store it elsewhere and save its name",
				l.Name, protocol.MaxStepValueBytes)
		}
		stored, err := a.Save(l.Name, value, l.duration())
		if reply.Saved = err == nil && !slices.Equal(stored, value); reply.Saved {
			reply.Data, reply.DataBase64 = textOrBytes(stored)
		}
		return err
	}},
	"abandon": {inOrder: true, run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, _ *stepReply) error {
		a.AbandonRun(l.Name)
		return nil
	}},
	"fail": {inOrder: true, run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, _ *stepReply) error {
		if l.followsBroadcast { // the failure must be neither saved nor compensated for
			a.AbandonRun(l.Name)
			return a.Stop(errRelease)
		}
		return a.Fail(l.Name, l.failedTry())
	}},
	"misfit": {inOrder: true, run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, _ *stepReply) error {
		a.Misfit(l.Name, l.Kind == "wait")
		return nil
	}},
	"proceed": {inOrder: true, run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, reply *stepReply) (err error) {
		reply.Unsaved, err = a.Proceed(l.Name, l.Failed, l.Save)
		return err
	}},
	"escape": {inOrder: true, run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, _ *stepReply) error {
		a.Escape(l.Name)
		return nil
	}},
	"waiting": {run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, reply *stepReply) error {
		reply.Stalled = a.ShouldStopWaiting(time.Now().Add(-l.duration()), l.SavesFailure)
		return nil
	}},
	"sleep": {suspends: true, run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, _ *stepReply) error {
		return a.Sleep(l.Name, l.duration())
	}},
	"wait": {suspends: true, run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, reply *stepReply) error {
		value, timedOut, err := a.Wait(l.Name, attempt.Signal{Name: l.Signal, Timeout: l.duration(), KeepOpen: l.KeepOpen})
		reply.TimedOut = timedOut
		reply.Data, reply.DataBase64 = textOrBytes(value)
		return err
	}},
	"list_saved": {inOrder: true, run: func(a *attempt.Branch, _ *stepLine, _ []attempt.Child, reply *stepReply) error {
		list, err := a.ListSaved()
		if a.ReportsFailures {
			reply.Unlisted, reply.ReplayFirst = a.Outline()
			reply.Order, reply.HasSavedFailure, reply.MayBePlain = a.Order()
		}
		reply.Steps = make(map[string]listedStep, len(list))
		for _, s := range list {
			text, data := textOrBytes(s.Value)
			reply.Steps[s.Name] = listedStep{s.Kind.String(), idText(s.ID), text, data}
		}
		return err
	}},
	"list_sent": {run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, reply *stepReply) (err error) {
		reply.ChildKeys, err = a.SentKeys(l.Name)
		return err
	}},
	"send": {run: func(a *attempt.Branch, l *stepLine, children []attempt.Child, reply *stepReply) error {
		if len(children) != 1 {
			return a.Reject("step %q must send one child, not %d", l.Name, len(children))
		}
		id, err := a.Send(l.Name, children[0])
		reply.ID = idText(id)
		return err
	}},
	"gather": {suspends: true, run: func(a *attempt.Branch, l *stepLine, children []attempt.Child, reply *stepReply) error {
		ended, timedOut, err := a.Gather(l.Name, children, l.duration())
		reply.TimedOut = timedOut
		for i := range ended {
			reply.Children = append(reply.Children, newEndedChild(&ended[i]))
		}
		return err
	}},
	"reject": {inOrder: true, run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, _ *stepReply) error {
		return a.Reject("%s", l.report.Error)
	}},
	"decline": {inOrder: true, run: func(a *attempt.Branch, l *stepLine, _ []attempt.Child, _ *stepReply) error {
		return a.Decline(errors.New(l.report.Error))
	}},
}

func beginRun(a *attempt.Branch, l *stepLine, _ []attempt.Child, reply *stepReply) error {
	begin := a.BeginRun
	if l.Op != "begin" || l.Request == 0 { // the process has not waited for permission
		begin = a.AnnounceRun
	}
	value, saved, err := begin(l.Name)
	reply.Saved = saved
	reply.Data, reply.DataBase64 = textOrBytes(value)
	return err
}

func (l *stepLine) failedTry() attempt.FailedTry {
	text := strings.Trim(l.ErrorType+": "+l.report.Error, ": ")
	err := errors.New(text)
	if l.Rejected {
		err = client.ErrReject(text)
	} else if l.Postponed {
		err = client.ErrPostpone(l.report.delay())
	} else if delay := l.report.delay(); delay > 0 {
		err = client.RetryAfter(err, delay)
	}
	return attempt.FailedTry{
		RunError: attempt.RunError{Type: l.ErrorType, Text: l.report.Error}, Err: err, Ran: l.duration(),
		SavesFailure: l.SavesFailure, Retries: l.Retries,
	}
}

func (l *stepLine) duration() time.Duration { return fromMs(l.DurationMs) }

// fromMs rounds up. It keeps a time that is too long above the limit of steps, where it is refused.
func fromMs(ms float64) time.Duration {
	return time.Duration(min(max(math.Ceil(ms), 0), protocol.MaxStepMs+1)) * time.Millisecond
}

// children needs mayInherit, because a library without step_recovery omits a normal priority even if it was stated.
func (l *stepLine) children(mayInherit bool) []attempt.Child {
	children := make([]attempt.Child, len(l.Children))
	for i, c := range l.Children {
		m := &client.Message{
			Topic: c.Topic, Tag: c.Tag, Key: c.Key, StartWithin: fromMs(c.StartWithinMs), Body: c.BodyBase64,
		}
		if c.OrderKey != nil {
			m.OrderKey = *c.OrderKey
		}
		if m.Body == nil {
			m.Body = []byte(c.Body)
		}
		properties := map[string]string{}
		if maps.Copy(properties, c.Properties); c.Priority != "" {
			properties[codec.PropertyPriority] = c.Priority
		}
		for _, name := range slices.Sorted(maps.Keys(properties)) {
			m.Properties = append(m.Properties, client.Property{Name: name, Value: properties[name]})
		}
		// The broker reads its own properties only at the front.
		slices.SortStableFunc(m.Properties, func(a, b client.Property) int {
			return codec.PropertyRank(a.Name) - codec.PropertyRank(b.Name)
		})
		inherits := mayInherit && c.Priority == "" && cmp.Or(properties[codec.PropertyPriority], "normal") == "normal"
		children[i] = attempt.Child{
			Key: c.ChildKey, Message: m, InheritsPriority: inherits, InheritsOrderKey: c.OrderKey == nil,
		}
	}
	return children
}

func (l *stepLine) newReply() *stepReply {
	return &stepReply{Type: "step", Job: l.report.Job, Request: l.Request}
}

// setError describes the final failure of a function or the error that has stopped the attempt, if there is one.
func (r *stepReply) setError(err error) {
	if failed, ok := err.(*attempt.RunError); ok {
		r.Failed, r.ErrorType, r.Error, r.MayBePlain = true, failed.Type, failed.Text, failed.MayBePlain
		return
	}
	switch {
	case err == nil:
		return
	case errors.Is(err, client.ErrSuspended):
		r.Stopped = "suspended"
	case errors.Is(err, attempt.ErrRetrying):
		r.Stopped = "retrying"
	case errors.As(err, new(client.ErrPostpone)):
		r.Stopped = "postponed"
	case errors.As(err, new(client.ErrReject)):
		r.Stopped = "rejected"
	default:
		r.Stopped = "failed"
	}
	r.Error = err.Error()
}

func newEndedChild(s *client.Step) endedChild {
	c := endedChild{ID: idText(s.ID), State: s.State.String()}
	switch s.State {
	case client.StepDone:
		c.Data, c.DataBase64 = textOrBytes(s.Value)
	case client.StepTimedOut:
		c.Error = string(s.Value)
	case client.StepFailed, client.StepClosed:
		c.State, c.Ending, c.Error = "failed", s.Ending, string(s.Value)
	}
	return c
}

func idText(id client.MessageID) string {
	if id == (client.MessageID{}) {
		return ""
	}
	return id.String()
}
