// Package declare creates the groups, topics and schedules that a worker states in its code.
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
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// Group is what a worker's code says about the rules of its group.
type Group struct {
	Name string
	// Stated has the rules that the code sets one by one, and All also those of its profile.
	Stated, All protocol.GroupRules
	// Retries and Timeout are the largest of the worker's tasks.
	Retries int
	Timeout time.Duration
}

// Apply creates the group if it is missing, and otherwise has the broker apply the stated rules that are stricter. It
// returns the rules that the group then has. It waits for a broker that is down until ctx ends. Any error other than that
// of ctx is a final refusal.
func (g Group) Apply(ctx context.Context, c *client.Client, log *slog.Logger) (current protocol.GroupRules, err error) {
	if g.Stated.MaxFailures == 0 {
		AllowRetries(&g.All, g.Retries)
	}
	stated := g.Stated
	stated.MaxTotalMs = 0 // only a timeout changes this limit of an existing group
	if limit := g.All.MaxTotalMs; g.Stated.MaxTotalMs == 0 && limit != 0 && uint64(g.Timeout.Milliseconds()) > limit {
		stated.MaxTotalMs = uint64(g.Timeout.Milliseconds())
		g.All.MaxTotalMs, g.All.MaxRenewals = stated.MaxTotalMs, cmp.Or(g.Stated.MaxRenewals, protocol.UnlimitedRenewals)
	}
	err = untilAnswered(ctx, log.With("group", g.Name), "cannot create a group; retrying", func() error {
		// It looks first, because a user who may only consume is not allowed to send CREATE_GROUP.
		_, err := clienthook.Of(c).GroupRules(ctx, g.Name)
		if errors.Is(err, client.ErrGroupNotFound) {
			err = plumbing.CreateGroup(ctx, c, g.Name, g.All)
		}
		if err != nil && !errors.Is(err, client.ErrExists) {
			return err
		}
		if stated != (protocol.GroupRules{}) {
			err := clienthook.Of(c).Call(ctx, protocol.OpStateRules, nil, &protocol.GroupRequest{Name: g.Name, Rules: stated}, nil)
			if err != nil {
				return err
			}
		}
		current, err = clienthook.Of(c).GroupRules(ctx, g.Name)
		return err
	})
	return current, err
}

// MaxRetries is the most retries that a task can ask for, because a group's limit on failures is at most 254.
const MaxRetries = 253

// AllowRetries raises the limit on failures in the rules of a new group, if it would end a job before its last retry.
func AllowRetries(rules *protocol.GroupRules, retries int) {
	if rules.MaxFailures != 0 {
		rules.MaxFailures = max(rules.MaxFailures, uint8(retries+1))
	}
}

// WarnAboutLimits logs if the current rules of the group end a job before its last retry, or an attempt before its timeout.
func (g Group) WarnAboutLimits(log *slog.Logger, current protocol.GroupRules) {
	if int(current.MaxFailures) <= g.Retries {
		log.Warn("the group allows fewer retries than a task asks for", "group", g.Name, "retries", g.Retries,
			"max_failures", current.MaxFailures,
			"hint", fmt.Sprintf("run leasemq group update %s --max-failures %d", g.Name, g.Retries+1))
	}
	if limit := current.MaxTotalMs; limit != 0 && limit < uint64(g.Timeout.Milliseconds()) {
		log.Warn("the group ends an attempt before the timeout of a task", "group", g.Name, "timeout", g.Timeout,
			"max_total", protocol.TextOfMs(limit),
			"hint", fmt.Sprintf("run leasemq group update %s --max-total %v", g.Name, g.Timeout))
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
	optional := []protocol.Opcode{protocol.OpPutSchedule, protocol.OpPutTopic, protocol.OpCreateTopic, protocol.OpUpdateTopic, protocol.OpPutUniqueRules}
	return slices.Contains(optional, protocol.Opcode(e.Op)) && (e.Status == client.StatusLimitExceeded || e.Status == client.StatusStoreFull)
}
