package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// Nothing tells one look at a topic from a script that needs every job, so the user says it with --create. Without that flag,
// pop skips no message, and creates only a topic's first group, which is provisional.

// popGroup is what pop knows about its group before it registers.
type popGroup struct {
	exists, isProvisional, readsTopic bool
	numMissed                         uint64 // messages of the topic that were deleted before the group had finished them
	fromMs                            uint64 // the rule --from
}

// register opens the session of pop, and creates the group if it is missing.
func (a *app) register(ctx context.Context, c *client.Client, f *popFlags) (*client.Session, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	g, err := fetchPopGroup(ctx, c, f)
	if errors.Is(err, client.ErrNotAllowed) { // this refusal names the right that the command needs
		return c.Register(ctx, f.group, client.RegisterOptions{})
	}
	if err == nil && !f.create && !g.readsTopic {
		err = checkWithoutCreate(ctx, c, f, g)
	}
	if err != nil {
		return nil, err
	}
	var missing *firstUse
	if !g.exists {
		missing = newGroup(ctx, c, f.group, f.from.typed)
		if f.from.typed == earliest { // a start at a time would omit the jobs that the group inherits
			f.from = position{}
		}
	}
	var s *client.Session
	options := client.RegisterOptions{Create: !g.exists}
	if f.create {
		// A broker of version 0.12 takes the prefix "leasemq pop " for a provisional registration.
		options.ClientInfo = strings.Replace(a.clientInfo(), "leasemq pop ", "leasemq pop, with --create, ", 1)
		s, err = c.Register(ctx, f.group, options)
	} else {
		s, err = clienthook.Of(c).RegisterProvisional(ctx, f.group, options)
	}
	a.noteFirstUse(missing, err)
	if err == nil {
		a.noteProvisional(ctx, c, f, g)
		a.noteStart(ctx, c, f, g)
	}
	return s, err
}

// noteStart warns if the group will not start where it should. The broker's push about that could arrive after the
// command has closed its session.
func (a *app) noteStart(ctx context.Context, c *client.Client, f *popFlags, g popGroup) {
	start := f.from.time
	if f.from.typed == "" && g.fromMs != 0 {
		start = time.UnixMilli(int64(g.fromMs))
	}
	switch {
	case g.readsTopic && f.from.typed != "":
		a.note("leasemq: --from has no effect, because group %s already reads topic %s; use leasemq group reset", f.group, f.topic)
	case !g.readsTopic && !start.IsZero():
		list, _ := c.ResetGroup(ctx, f.group, client.At(start), client.ResetOptions{Topic: f.topic, DryRun: true}) // the pop reports errors
		if warning := summary.DeletedMessages(list); warning != "" {
			a.note("leasemq: group %s starts at %s; %s", f.group, client.At(start), warning)
		}
	}
}

func fetchPopGroup(ctx context.Context, c *client.Client, f *popFlags) (popGroup, error) {
	info, err := plumbing.ShowGroup(ctx, c, f.group)
	if errors.Is(err, client.ErrGroupNotFound) {
		return popGroup{}, nil
	}
	if err != nil {
		return popGroup{}, err
	}
	g := popGroup{exists: true, fromMs: info.Rules.From}
	for _, cursor := range info.Cursors {
		if cursor.Topic == f.topic {
			g.readsTopic = true
			g.numMissed += cursor.Dropped
		}
	}
	if info.Rules.HoldMs == protocol.HoldForever {
		return g, nil
	}
	sources, err := plumbing.GroupSources(ctx, c, f.group)
	g.isProvisional = protocol.IsProvisional(info.Rules.HoldMs, sources[protocol.HoldRule.Number])
	return g, err
}

// checkWithoutCreate returns an error if the group may begin to read the topic only with --create.
func checkWithoutCreate(ctx context.Context, c *client.Client, f *popFlags, g popGroup) error {
	skips := len(f.tags) > 0 || f.from.typed != "" && f.from.typed != earliest
	if !skips && g.exists && !g.isProvisional {
		return nil
	}
	rows, err := c.Backlog(ctx, client.BacklogFilter{Topic: f.topic})
	if err != nil && !errors.Is(err, client.ErrTopicNotFound) {
		return err
	}
	if slices.ContainsFunc(rows, func(row client.Backlog) bool { return row.Group == f.group }) {
		return nil // another command has just been first, or the group has too many cursors to show
	}
	other := slices.IndexFunc(rows, func(row client.Backlog) bool { return row.Group != "" })
	var why string
	switch {
	case skips:
		why = "the messages that --tag or --from skips would count as finished"
	case other >= 0:
		why = fmt.Sprintf("group %s already reads the topic", rows[other].Group)
	default:
		return nil
	}
	state, guess := "does not read topic "+f.topic+" yet", ""
	if !g.exists {
		state, guess = "does not exist", newGroup(ctx, c, f.group, "").guess
	}
	return fmt.Errorf("group %s %s, and %s%s\nTo consume in a group that keeps its jobs until you delete it, add --create. "+
		"To only look, run: leasemq peek --topic %s", f.group, state, why, guess, f.topic)
}

// noteProvisional tells the user about a group that is or was provisional. before describes it before the registration.
func (a *app) noteProvisional(ctx context.Context, c *client.Client, f *popFlags, before popGroup) {
	const remedy = "to keep them, start its worker or add --create"
	if before.isProvisional && before.numMissed > 0 {
		missed := fmt.Sprintf("leasemq: the provisional group %s has missed %s of topic %s so far",
			f.group, counted(before.numMissed, "deleted message"), f.topic)
		if !f.create {
			missed += "; it can lose further jobs: " + remedy
		}
		a.note("%s", missed)
	}
	switch {
	case f.create && before.isProvisional:
		a.note("leasemq: group %s is no longer provisional, and keeps its jobs until you delete it", f.group)
	case !f.create && !before.exists:
		// A cluster creates ordinary groups while it is being upgraded.
		if g, err := fetchPopGroup(ctx, c, f); err == nil && g.isProvisional {
			a.note("leasemq: the group is provisional: after 7 days without a consumer, it can lose its jobs in topics that "+
				"other groups read; %s", remedy)
		}
	}
}
