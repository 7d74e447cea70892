// Package declare creates the groups, topics and schedules that a worker states in its code.
package declare

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// Group creates a missing group with the given rules, and returns the rules that the group has. It waits for a
// broker that is down until ctx ends. Any error other than that of ctx is a final refusal.
func Group(ctx context.Context, c *client.Client, log *slog.Logger, group string, rules client.GroupRules) (client.GroupRules, error) {
	var current client.GroupRules
	err := untilAnswered(ctx, log.With("group", group), "cannot create a group; retrying", func() (err error) {
		// It looks first, because a user who may only consume is not allowed to send CREATE_GROUP.
		if current, err = c.GroupRules(ctx, group); !errors.Is(err, client.ErrGroupNotFound) {
			return err
		}
		err = c.CreateGroup(ctx, group, rules)
		if err == nil || errors.Is(err, client.ErrExists) {
			current, err = c.GroupRules(ctx, group)
		}
		return err
	})
	return current, err
}

// MaxRetries is the most retries that a task can ask for, because a group's limit on failures is at most 254.
const MaxRetries = 253

// AllowRetries raises the limit on failures in the rules of a new group, if it would end a job before its last retry.
func AllowRetries(rules *client.GroupRules, retries int) {
	if rules.MaxFailures != 0 {
		rules.MaxFailures = max(rules.MaxFailures, uint8(retries+1))
	}
}

// WarnAboutRetries logs if the current rules of a group end a job before its last retry.
func WarnAboutRetries(log *slog.Logger, group string, current client.GroupRules, retries int) {
	if int(current.MaxFailures) <= retries {
		log.Warn("the group allows fewer retries than a task asks for", "group", group, "retries", retries,
			"max_failures", current.MaxFailures,
			"hint", fmt.Sprintf("run leasemq group update %s --max-failures %d", group, retries+1))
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
	case protocol.Invalid, protocol.TooLarge, protocol.NotAllowed, protocol.Unsupported:
		return true
	}
	// A worker cannot run without its group, but it must not wait until there is room for a schedule or a setting.
	optional := []protocol.Opcode{protocol.OpPutSchedule, protocol.OpPutTopic, protocol.OpCreateTopic, protocol.OpUpdateTopic}
	return slices.Contains(optional, e.Op) && (e.Status == protocol.LimitExceeded || e.Status == protocol.StoreFull)
}
