package console

import (
	"context"
	"errors"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

// This file has the actions that let a suspended or dead job with steps continue.

// ofJob returns an answerer that calls act for the job that the parameters "id" and "group" name.
func ofJob(act func(context.Context, *client.Client, client.JobRef, url.Values) (any, error)) answerer {
	return func(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
		id, err := client.ParseMessageID(q.Get("id"))
		if err != nil {
			return nil, badRequest{err}
		}
		return act(ctx, broker, client.JobRef{ID: id, Group: q.Get("group")}, q)
	}
}

func signal(ctx context.Context, broker *client.Client, job client.JobRef, q url.Values) (any, error) {
	value, err := summary.SignalValue([]byte(strings.TrimSpace(q.Get("value"))))
	if err != nil {
		return nil, badRequest{err}
	}
	duplicate, err := broker.SignalWithKey(ctx, job, q.Get("name"), q.Get("key"), value)
	if errors.Is(err, client.ErrSignalDiffers) {
		err = nil
	}
	return map[string]bool{"duplicate": duplicate}, err
}

func wake(ctx context.Context, broker *client.Client, job client.JobRef, _ url.Values) (any, error) {
	woken, err := admin.Wake(ctx, broker, job)
	return map[string]bool{"woken": woken}, err
}

func retryFromStep(ctx context.Context, broker *client.Client, job client.JobRef, q url.Values) (any, error) {
	return struct{}{}, admin.RetryFromStep(ctx, broker, job, q.Get("step"))
}

// forgottenSteps lists the steps and signals that retryFromStep would forget, and counts the children of those steps.
func forgottenSteps(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	if q.Get("step") == "" {
		return nil, badRequest{errors.New("no step was named")}
	}
	m, err := findMessage(ctx, broker, q)
	if err != nil {
		return nil, err
	}
	stored, err := broker.ListSteps(ctx, client.StepsOptions{
		Group: q.Get("group"), Topic: m.Topic, Queue: m.Queue, Offset: m.Offset, Name: q.Get("step"), Forgotten: true, MaxValueBytes: 1,
	})
	steps, signals, children := []string{}, []string{}, 0
	for _, s := range stored.Steps {
		switch s.Kind {
		case client.StepChild:
			children++
		case client.StepSignal:
			signals = append(signals, s.Name)
		case client.StepSend:
			steps, children = append(steps, s.Name), children+1
		default:
			steps = append(steps, s.Name)
		}
	}
	return map[string]any{"steps": steps, "signals": signals, "children": children, "warning": summary.RewindWarning}, err
}

// deadParent is a dead job that awaits a child. Retrying the child does not revive it.
type deadParent struct {
	ID    string `json:"id"`
	Group string `json:"group"`
}

// deadParentOf returns the job with the ID parent if it is dead and awaits one of the children, and otherwise nil.
func deadParentOf(ctx context.Context, broker *client.Client, parent string, children ...client.MessageID) *deadParent {
	m, err := findMessage(ctx, broker, url.Values{"id": {parent}})
	if err != nil {
		return nil
	}
	awaits := func(s summary.Step) bool {
		return slices.ContainsFunc(s.Children, func(c client.Step) bool { return slices.Contains(children, c.ID) })
	}
	for _, g := range m.Groups {
		if g.State == client.JobDead && slices.ContainsFunc(summary.StepsOf(ctx, broker, m, &g, 1).List, awaits) {
			return &deadParent{parent, g.Group}
		}
	}
	return nil
}

// A retry looks for dead parents among its first jobs only, because it must read their messages.
const (
	maxLookedChildren = 200
	parentsTime       = 2 * time.Second
)

// retryDead retries dead letters, and adds those of their parents that are still dead to the answer.
func retryDead(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	var parents map[string][]client.MessageID
	answer, err := deadJobs.selected(func(
		c *client.Client, ctx context.Context, group string, query client.DeadQuery, o client.BulkOptions,
	) (client.BulkResult, error) {
		if !q.Has("began") { // otherwise the request continues an earlier one
			parents = parentsOfDead(ctx, c, group, query)
		}
		return c.RetryDead(ctx, group, query, o)
	}).change(ctx, broker, q)
	ctx, cancel := context.WithTimeout(ctx, parentsTime)
	defer cancel()
	for _, id := range slices.Sorted(maps.Keys(parents)) {
		if parent := deadParentOf(ctx, broker, id, parents[id]...); parent != nil {
			answer.DeadParents = append(answer.DeadParents, *parent)
		}
	}
	return answer, err
}

// parentsOfDead returns some dead letters by the IDs of their parents. It ignores errors, which must not prevent a retry.
func parentsOfDead(ctx context.Context, broker *client.Client, group string, query client.DeadQuery) map[string][]client.MessageID {
	ctx, cancel := context.WithTimeout(ctx, parentsTime)
	defer cancel()
	query.Messages = true
	parents, looked := map[string][]client.MessageID{}, 0
	for letter, err := range broker.DeadLetters(ctx, group, query) {
		if looked++; err != nil || looked > maxLookedChildren {
			break
		}
		if id := summary.ParentOf(letter.Message); id != "" {
			parents[id] = append(parents[id], letter.ID)
		}
	}
	return parents
}
