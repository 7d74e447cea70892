package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/plaintext"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

func (a *app) groupKey() *cobra.Command {
	var running int
	var rate keyRate
	var pause, clear bool
	c := &cobra.Command{
		Use:   "key GROUP KEY",
		Short: "Set or clear the limits of one order key, or pause it",
		Long: `Sets limits for one order key of a group. They override the group's --max-per-key and
--max-key-rate, and apply at once; leased jobs continue. A limit that you omit keeps the key's
current value, or is copied from the group. A rate without a period keeps the current period.
Setting a limit also ends a pause of the key.

  leasemq group key billing customer-7 --running 20 --rate 5/s
  leasemq group key billing customer-7 --rate 100/m
  leasemq group key billing customer-7 --pause
  leasemq group key billing customer-7 --clear`,
		Args: func(c *cobra.Command, args []string) error {
			if len(args) != 2 {
				return fmt.Errorf("'%s' takes 2 args, a group and an order key; it has %d", c.CommandPath(), len(args))
			}
			return protocol.CheckName("group", args[0])
		},
	}
	flags := c.Flags()
	c.RunE = a.asks(func(ctx context.Context, c *client.Client, args []string) error {
		var change keyChange
		if pause {
			change.running = new(0)
		}
		if flags.Changed("running") {
			change.running = &running
		}
		if flags.Changed("rate") {
			change.rate = &rate
		}
		var err error
		if clear {
			err = c.ClearKeyLimit(ctx, args[0], args[1])
		} else {
			err = a.changeKeyLimit(ctx, c, args[0], args[1], change)
		}
		if err != nil {
			return err
		}
		return a.done("updated", "key", args[1])
	})
	c.Flags().IntVar(&running, "running", 0,
		"maximum number of leased messages of the key; 0 pauses the key, -1 is no limit")
	c.Flags().Var(&rate, "rate", "maximum number of deliveries of the key, such as 5/s or 100/m; -1 is no limit")
	c.Flags().BoolVar(&pause, "pause", false, "deliver no messages of the key until it gets a new limit")
	c.Flags().BoolVar(&clear, "clear", false, "remove the key's limits, so that the group's limits apply again")
	c.MarkFlagsOneRequired("running", "rate", "pause", "clear")
	for _, alone := range []string{"pause", "clear"} {
		c.MarkFlagsMutuallyExclusive(alone, "running")
		c.MarkFlagsMutuallyExclusive(alone, "rate")
	}
	c.MarkFlagsMutuallyExclusive("pause", "clear")
	return c
}

type keyLine struct {
	Key        string `json:"key"`
	Running    uint32 `json:"running"`
	Waiting    uint64 `json:"waiting"`
	MaxRunning int    `json:"max_running"`
	Rate       int    `json:"max_rate"`
	RatePerMs  int64  `json:"rate_per_ms"`
	Own        bool   `json:"own_limit"`
}

func (a *app) groupKeys() *cobra.Command {
	return &cobra.Command{
		Use:   "keys GROUP",
		Short: "List order keys that have blocked messages or their own limits",
		Long: `Lists every order key of a group that has its own limits, and the 100 other keys with the largest
backlogs. BACKLOG counts a key's blocked messages and its next messages, which are ready if the key has
room. In a fair group, it includes all its ready messages. In JSON, -1 means no limit.`,
		Args: oneName("group"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			keys, err := c.Keys(ctx, args[0])
			if err != nil {
				return err
			}
			lines := make([]keyLine, 0, len(keys))
			for _, k := range keys {
				rate := rateOf(k.Limit)
				lines = append(lines, keyLine{k.Key, k.Running, k.Waiting, k.Limit.Running, rate.starts, rate.per.Milliseconds(), k.Own})
			}
			none := "no message of %s is blocked by its order key"
			if g, err := plumbing.ShowGroup(ctx, c, args[0]); err == nil && g.Rules.Fair {
				none = "no key of %s has a backlog; the broker learns the keys when a consumer pops"
			}
			if len(lines) == 0 && !a.json() {
				a.note(none, args[0])
				return nil
			}
			if !a.json() && slices.ContainsFunc(lines, func(k keyLine) bool { return k.Running == 0 && k.Waiting > 0 }) {
				defer a.noteHeldKeys(ctx, c, args[0])
			}
			return a.print(lines, func(w io.Writer) {
				fmt.Fprintln(w, "KEY\tLEASED\tBACKLOG\tMAX LEASED\tMAX RATE\tLIMIT OF")
				for _, k := range lines {
					of := "the group"
					if k.Own {
						of = "the key"
					}
					rate := limitText(k.Rate)
					if k.Rate > 0 {
						rate = protocol.TextOfRate(uint32(k.Rate), uint32(k.RatePerMs))
					}
					fmt.Fprintf(w, "%s\t%d\t%d\t%s\t%s\t%s\n", cmp.Or(plaintext.Escape(k.Key), "(no key)"), k.Running, k.Waiting, limitText(k.MaxRunning), rate, of)
				}
			})
		}),
	}
}

// noteHeldKeys prints a hint if the group's dead letters block their order keys, which the listed limits do not
// explain.
func (a *app) noteHeldKeys(ctx context.Context, c *client.Client, group string) {
	g, err := plumbing.ShowGroup(ctx, c, group)
	if err != nil || !g.Rules.Ordered || g.Rules.OnDead != protocol.OnDeadHold {
		return
	}
	rows, err := c.Backlog(ctx, client.BacklogFilter{Group: group})
	if work := summary.ByGroup(rows)[group]; err == nil && work != nil && work.Dead > 0 {
		a.note(
			"the group has dead letters, which block their keys until they are retried or dropped: leasemq dlq "+
				"list --group %s",
			group)
	}
}

// limitText formats a key's limit for a table.
func limitText(n int) string {
	switch n {
	case client.NoKeyLimit:
		return "-"
	case 0:
		return "paused"
	}
	return strconv.Itoa(n)
}

// keyChange holds the limits that "group key" names. A nil limit stays as it is.
type keyChange struct {
	running *int
	rate    *keyRate
}

// keyRate is the rate of a key, and a flag that takes one. per is 0 if the flag names no period.
type keyRate struct {
	starts int // or client.NoKeyLimit
	per    time.Duration
}

func rateOf(limit client.KeyLimit) keyRate {
	return keyRate{cmp.Or(limit.Rate, limit.PerSecond), cmp.Or(limit.RatePer, time.Second)}
}

func (r *keyRate) Type() string { return "rate" }

func (r *keyRate) String() string {
	if r.starts == client.NoKeyLimit {
		return keyLimitText(r.starts)
	}
	return protocol.TextOfRate(uint32(r.starts), uint32(r.per.Milliseconds()))
}

func (r *keyRate) Set(s string) error {
	count, per, err := timetext.Rate(s)
	if err != nil {
		return err
	}
	starts, err := strconv.Atoi(count)
	if err != nil {
		return errRate
	}
	*r = keyRate{starts, per}
	return nil
}

// changeKeyLimit sets the named limits of a key. The broker replaces both limits at once, so the other one is read
// first: it is the key's own, or else that of the group.
func (a *app) changeKeyLimit(ctx context.Context, c *client.Client, group, key string, change keyChange) error {
	g, err := plumbing.ShowGroup(ctx, c, group)
	if err != nil {
		return err
	}
	keys, err := c.Keys(ctx, group)
	if err != nil {
		return err
	}
	ofGroup := client.KeyLimit{
		Running: groupLimit(g.Rules.MaxPerKey),
		Rate:    groupLimit(g.Rules.MaxKeyRate), RatePer: time.Duration(g.Rules.KeyRatePerMs) * time.Millisecond,
	}
	old := ofGroup
	i := slices.IndexFunc(keys, func(k client.Key) bool { return k.Own && k.Key == key })
	own := i >= 0
	if own {
		old = keys[i].Limit
	}
	limit := client.KeyLimit{Running: old.Running}
	if old.Running == 0 {
		limit.Running = ofGroup.Running
	}
	if change.running != nil {
		limit.Running = *change.running
	}
	rate := rateOf(old)
	if change.rate != nil {
		rate = keyRate{change.rate.starts, cmp.Or(change.rate.per, rate.per)}
	}
	if rate.starts == client.NoKeyLimit {
		rate.per = time.Second
	}
	limit.Rate, limit.RatePer = rate.starts, rate.per
	if err := c.SetKeyLimit(ctx, group, key, limit); err != nil {
		return err
	}

	switch paused := limit.Running == 0; {
	case old.Running == 0 && !paused:
		a.note("leasemq: this ended the pause of the key; its limits are now --running %s and --rate %s",
			keyLimitText(limit.Running), &rate)
	case paused && own && old.Running != 0 && old.Running != ofGroup.Running && !g.Rules.Ordered:
		a.note("leasemq: the pause replaced the key's own limit; --running %d ends the pause and restores it", old.Running)
	case !own && change.running == nil && limit.Running != client.NoKeyLimit:
		a.note("leasemq: the key keeps the group's limit as its own --running %d, even if --max-per-key changes",
			limit.Running)
	case !own && !paused && change.rate == nil && rate.starts != client.NoKeyLimit:
		a.note("leasemq: the key keeps the group's limit as its own --rate %s, even if --max-key-rate changes", &rate)
	}
	if change.rate != nil && change.rate.per == 0 && rate.per != time.Second {
		a.note("leasemq: the rate is now %s, because the key keeps its period", &rate)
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
