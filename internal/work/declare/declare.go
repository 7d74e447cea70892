// Package declare turns what a worker states in its code into the declarations of its consumers. It also applies the settings
// that belong to no session.
package declare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// Worker is what a worker's code says about one of its subscriptions.
type Worker struct {
	// Stated has the rules of the group that the code sets one by one.
	Stated protocol.GroupRules
	// Retries and Timeout are the largest of the tasks.
	Retries int
	Timeout time.Duration
	// Tasks has an entry for each task, and Schedules for each task that has one, under the task's name.
	Tasks     []KeyRule
	Schedules []Schedule
}

// Consumer returns a consumer that declares w with each of its sessions. It returns an error if a schedule is invalid.
func (w Worker) Consumer(c *client.Client, group, topic string, o client.ConsumerOptions) (*client.Consumer, error) {
	r := protocol.DeclareRequest{Rules: w.Stated.Values(), MinTotalMs: uint64(w.Timeout.Milliseconds())}
	if w.Retries > 0 {
		r.MinFailures = uint8(w.Retries + 1)
	}
	o.Fair = o.Fair || w.Stated.Fair // the consumer then warns if the group's order excludes fairness
	isScheduled := map[string]bool{}
	for _, s := range w.Schedules {
		encoded, err := clienthook.Of(c).EncodeSchedule(&s.Schedule)
		if err != nil {
			return nil, fmt.Errorf("schedule %s: %v", s.Name, err) // a wrapped ErrInvalid would count as a wrong command line
		}
		r.Schedules = append(r.Schedules, protocol.TaskSchedule{StatesSkipIfOpen: s.StatesSkipIfOpen, Schedule: *encoded})
		isScheduled[s.Name] = true
	}
	// The other tasks only serve to remove what they no longer have, so they are listed as far as there is room.
	var others []protocol.UniqueRule
	for _, x := range w.Tasks {
		if x.isStated() || isScheduled[x.Task] {
			r.Tasks = append(r.Tasks, x.wire())
		} else if x.Task != "" && len(x.Task) <= protocol.MaxFieldBytes {
			others = append(others, x.wire())
		}
	}
	// The broker keeps one copy of equal declarations.
	byTag := func(a, b protocol.UniqueRule) int { return cmp.Compare(a.Tag, b.Tag) }
	slices.SortFunc(others, byTag)
	r.Tasks = append(r.Tasks, others[:min(len(others), max(protocol.MaxDeclaredKeyRules-len(r.Tasks), 0))]...)
	slices.SortFunc(r.Tasks, byTag)
	slices.SortFunc(r.Schedules, func(a, b protocol.TaskSchedule) int { return cmp.Compare(a.Name, b.Name) })
	return clienthook.Of(c).DeclaringConsumer(group, topic, o, r), nil
}

// MaxRetries is the most retries that a task can ask for, because a group's limit on failures is at most 254.
const MaxRetries = 253

// AllowRetries raises the limit on failures in the rules of a new group, if it would end a job before its last retry.
func AllowRetries(rules *protocol.GroupRules, retries int) {
	if rules.MaxFailures != 0 {
		rules.MaxFailures = max(rules.MaxFailures, uint8(retries+1))
	}
}

// untilAnswered repeats a request once a second until it succeeds, the broker refuses it, or ctx ends.
func untilAnswered(ctx context.Context, log *slog.Logger, warning string, request func() error) error {
	for {
		err := request()
		if err == nil || isFinal(err) {
			return err
		}
		if ctx.Err() == nil {
			log.Warn(warning, "error", err)
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// isFinal reports whether repeating a request would lead to the same error.
func isFinal(err error) bool {
	e, ok := errors.AsType[*client.StatusError](err)
	if !ok {
		return errors.Is(err, client.ErrClosed) || errors.Is(err, client.ErrInvalid)
	}
	switch e.Status {
	case client.StatusInvalid, client.StatusTooLarge, client.StatusNotAllowed, client.StatusUnsupported:
		return true
	}
	// A worker cannot run without its group, but it must not wait until there is room for a schedule or a setting.
	optional := []protocol.Opcode{protocol.OpPutSchedule, protocol.OpPutTopic, protocol.OpCreateTopic, protocol.OpUpdateTopic}
	return slices.Contains(optional, protocol.Opcode(e.Op)) && (e.Status == client.StatusLimitExceeded || e.Status == client.StatusStoreFull)
}
