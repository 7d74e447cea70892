package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// A command that changes more than its flags name says so on standard error.

// noteUnnamedRules lists the rules of a group that a profile has changed. before is the group before the update.
func (a *app) noteUnnamedRules(ctx context.Context, c *client.Client, before *client.GroupInfo, flags ruleFlags) {
	after, err := showEnforced(ctx, c, before.Name)
	if err != nil { // the update has succeeded anyway
		return
	}
	var changes []string
	for _, f := range flags {
		x := f.rule
		was, is := x.Text(x.Get(&before.Rules)), x.Text(x.Get(&after.Rules))
		// The remaining pause and the start time change with the clock.
		if f.typed == "" && was != is && x.Flag != "pause" && x.Unit != protocol.Moment {
			changes = append(changes, fmt.Sprintf("--%s from %s to %s", x.Flag, was, is))
		}
	}
	if len(changes) > 0 {
		a.note("leasemq: this also changed %s", strings.Join(changes, ", "))
	}
}

// replaceRights replaces the rights of a user, and lists those that the user has lost.
func (a *app) replaceRights(ctx context.Context, c *client.Client, name string, rights []client.UserRight) error {
	users, _ := c.Users(ctx) // SetRights reports what is wrong
	if err := c.SetRights(ctx, name, rights...); err != nil {
		return err
	}
	i := slices.IndexFunc(users, func(u client.User) bool { return u.Name == name })
	if i < 0 || len(rights) == 0 {
		return nil
	}
	var lost []string
	for _, had := range users[i].Rights {
		if !slices.Contains(rights, had) {
			lost = append(lost, fmt.Sprintf("%q", had.String()))
		}
	}
	if len(lost) > 0 {
		a.note("leasemq: --allow replaces all rights, so this removed %s", strings.Join(lost, ", "))
	}
	return nil
}
