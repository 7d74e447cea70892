package messagejson

import (
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

// Step is a step of a job, one of its children, or a signal.
type Step struct {
	Group   string    `json:"group,omitempty"` // omitted for a child
	Name    string    `json:"name"`
	Key     string    `json:"key,omitempty"`
	Kind    string    `json:"kind"`
	State   string    `json:"state"`
	Awaited bool      `json:"awaited,omitempty"` // the job waits for it
	BeganAt time.Time `json:"began_at,omitzero"`
	AddedAt time.Time `json:"added_at,omitzero"`
	EndedAt time.Time `json:"ended_at,omitzero"`
	// DurationS is how long a function or a done child has taken, or the length of a sleep or a time-out.
	DurationS float64 `json:"duration_s,omitempty"`
	LeftS     float64 `json:"left_s,omitempty"`
	Failures  int     `json:"failures,omitempty"` // the failed tries of a function that may still succeed

	Signal   string `json:"signal,omitempty"` // the name of the signal that a wait takes
	KeepOpen bool   `json:"keep_open,omitempty"`
	Unread   bool   `json:"unread,omitempty"`
	Uncaught bool   `json:"uncaught,omitempty"`

	ID     string `json:"id,omitempty"` // these three describe a job that the step has sent
	Topic  string `json:"topic,omitempty"`
	Ending string `json:"ending,omitempty"`

	Value       *string `json:"value,omitempty"`
	ValueBase64 []byte  `json:"value_base64,omitempty"` // instead of Value, if that is not UTF-8
	ValueBytes  int     `json:"value_bytes,omitempty"`  // the length of the whole value, if it was cut
	Error       string  `json:"error,omitempty"`        // why a function or a child has failed, or why a step is lost
	ErrorType   string  `json:"error_type,omitempty"`
	Children    []Step  `json:"children,omitempty"`
}

// Steps returns the JSON form of the steps of a job in a group, without its running functions.
func Steps(group string, steps *summary.Steps) (list []Step) {
	for i := range steps.List {
		s := &steps.List[i]
		if summary.IsRunning(&s.Step) {
			continue
		}
		x := stepOf(&s.Step)
		x.Group, x.Awaited = group, summary.IsAwaited(&s.Step)
		for k := range s.Children {
			x.Children = append(x.Children, stepOf(&s.Children[k]))
		}
		list = append(list, x)
	}
	return list
}

// RunningSteps returns the JSON form of the running functions of a job in a group.
func RunningSteps(group string, steps *summary.Steps) (list []Step) {
	for i := range steps.List {
		if s := &steps.List[i].Step; summary.IsRunning(s) {
			x := stepOf(s)
			x.Group, x.State, x.EndedAt = group, summary.StepStateName(s), time.Time{}
			list = append(list, x)
		}
	}
	return list
}

func stepOf(s *client.Step) Step {
	x := Step{
		Name: s.Name, Key: s.Key, Kind: s.Kind.String(), State: s.State.String(), AddedAt: s.AddedAt.UTC(),
		DurationS: timetext.Seconds(s.Duration), LeftS: timetext.Seconds(s.Left), Topic: s.Topic, Ending: string(s.Ending),
		BeganAt: summary.StepBegan(s).UTC(), EndedAt: s.EndedAt.UTC(),
		KeepOpen: s.KeepOpen, Unread: s.Unread, Uncaught: s.Uncaught, Failures: s.Failures,
	}
	switch s.Kind {
	case client.StepWait:
		x.Key, x.Signal = "", s.SignalName()
	case client.StepRun:
		x.Key, x.ErrorType = "", s.Key
	}
	if s.ID != (client.MessageID{}) {
		x.ID = s.ID.String()
	}
	if len(s.Value) < s.ValueBytes {
		x.ValueBytes = s.ValueBytes
	}
	if s.HasValue {
		x.Value, x.ValueBase64 = textOrBinary(s.Value)
	} else {
		x.Error = string(s.Value)
	}
	return x
}
