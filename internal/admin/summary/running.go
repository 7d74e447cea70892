package summary

import (
	"context"
	"errors"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// IsRunning reports whether s is a function that is running. It is described as if it had ended now.
func IsRunning(s *client.Step) bool { return s.Kind == client.StepRun && s.State == client.StepOpen }

// StepBegan returns when a step has begun, or the zero time if that is unknown. A function is stored only after its end.
func StepBegan(s *client.Step) time.Time {
	if s.Kind != client.StepRun || s.EndedAt.IsZero() {
		return s.AddedAt
	}
	return s.EndedAt.Add(-s.Duration)
}

// reportedTries returns the tries that the holder of a job has reported, oldest first.
func reportedTries(ctx context.Context, c *client.Client, m *client.MessageStatus, group string) ([]client.Step, error) {
	answer, err := plumbing.ListRunning(ctx, c, protocol.ListRunningRequest{
		Group: group, Topic: m.Topic, Queue: uint16(m.Queue), Offset: m.Offset,
	})
	if errors.Is(err, client.ErrUnsupported) {
		return nil, nil
	}
	tries := make([]client.Step, len(answer.Tries))
	for i, x := range answer.Tries {
		s := client.Step{
			Kind: client.StepRun, State: client.StepOpen, Name: x.Name,
			Duration: time.Duration(x.BeganAgoMs) * time.Millisecond, EndedAt: time.UnixMilli(int64(answer.NowMs)),
		}
		if x.Failed {
			began := StepBegan(&s)
			s.State, s.Key, s.Value, s.ValueBytes = client.StepFailed, x.ErrorType, []byte(x.Error), len(x.Error)
			s.Duration = time.Duration(x.RanMs) * time.Millisecond
			s.EndedAt = began.Add(s.Duration)
		}
		tries[i] = s
	}
	return tries, err
}

// addTries appends the reported tries to the stored steps, which were read later. It omits a try whose end is stored. A
// failed try replaces an earlier failure of its step, as it will when it is stored.
func addTries(stored, tries []client.Step) []client.Step {
	runs := map[string]*client.Step{}
	for i := range stored {
		if stored[i].Kind == client.StepRun {
			runs[stored[i].Name] = &stored[i]
		}
	}
	var added []client.Step
	for _, try := range tries {
		switch s := runs[try.Name]; {
		case s == nil:
			added = append(added, try)
		case s.State != client.StepFailed || s.AddedAt.After(StepBegan(&try)):
		case IsRunning(&try): // the stored failure no longer awaits its retry
			try.Failures, s.Failures, s.Left = s.Failures, 0, 0
			added = append(added, try)
		default:
			*s = try
		}
	}
	return append(stored, added...)
}
