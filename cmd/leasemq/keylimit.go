package main

import (
	"context"
	"slices"
	"strconv"

	"github.com/leasemq/leasemq/client"
)

// keyChange holds the limits that "group key" names. A nil limit stays as it is.
type keyChange struct{ running, rate *int }

// changeKeyLimit sets the named limits of a key. The broker replaces both limits at once, so the other one is read
// first: it is the key's own, or else that of the group.
func (a *app) changeKeyLimit(ctx context.Context, c *client.Client, group, key string, change keyChange) error {
	g, err := c.ShowGroup(ctx, group)
	if err != nil {
		return err
	}
	keys, err := c.Keys(ctx, group)
	if err != nil {
		return err
	}
	ofGroup := client.KeyLimit{Running: groupLimit(g.Rules.MaxPerKey), PerSecond: groupLimit(g.Rules.MaxKeyRate)}
	old := ofGroup
	i := slices.IndexFunc(keys, func(k client.Key) bool { return k.Own && k.Key == key })
	own := i >= 0
	if own {
		old = keys[i].Limit
	}
	limit := old
	if old.Running == 0 {
		limit.Running = ofGroup.Running
	}
	if change.running != nil {
		limit.Running = *change.running
	}
	if change.rate != nil {
		limit.PerSecond = *change.rate
	}
	if err := c.SetKeyLimit(ctx, group, key, limit); err != nil {
		return err
	}

	switch paused := limit.Running == 0; {
	case old.Running == 0 && !paused:
		a.note("leasemq: this ended the pause of the key; its limits are now --running %s and --rate %s",
			keyLimitText(limit.Running), keyLimitText(limit.PerSecond))
	case paused && own && old.Running != 0 && old.Running != ofGroup.Running && !g.Rules.Ordered:
		a.note("leasemq: the pause replaced the key's own limit; --running %d ends the pause and restores it", old.Running)
	case !own && change.running == nil && limit.Running != client.NoKeyLimit:
		a.note("leasemq: the key keeps the group's limit as its own --running %d, even if --max-per-key changes",
			limit.Running)
	case !own && !paused && change.rate == nil && limit.PerSecond != client.NoKeyLimit:
		a.note("leasemq: the key keeps the group's limit as its own --rate %d, even if --max-key-rate changes",
			limit.PerSecond)
	}
	if g.Rules.Ordered && change.running != nil && limit.Running != 0 && limit.Running != 1 {
		a.note("leasemq: --running has no effect while the group is ordered: one message of a key runs at a time")
	}
	return nil
}

// groupLimit converts a rule of a group, in which 0 is no limit, to a field of client.KeyLimit.
func groupLimit(rule uint32) int {
	if rule == 0 {
		return client.NoKeyLimit
	}
	return int(rule)
}

func keyLimitText(n int) string {
	if n == client.NoKeyLimit {
		return "-1 (no limit)"
	}
	return strconv.Itoa(n)
}
