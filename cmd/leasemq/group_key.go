package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/plaintext"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

func (a *app) groupKey() *cobra.Command {
	var running int
	var rate keyRate
	var budget keyBudget
	var pause, resume, keepPause, clear bool
	var length time.Duration
	c := &cobra.Command{
		Use:   "key GROUP KEY",
		Short: "Set or clear the limits of one order key, or pause it",
		Long: `Sets limits for one order key of a group. They override the group's --max-per-key,
--max-key-rate and --key-budget, and apply at once; leased jobs continue. A limit that you omit stays
as it is: the key's own, or else the group's. A rate without a period keeps the current period.

--pause and --resume keep the key's limits. --running, --rate and --clear also end a pause; add
--keep-pause to set a limit without that. A pause with --for never shortens another pause, and the
right consume suffices for up to 24 hours.

  leasemq group key billing customer-7 --running 20 --rate 5/s
  leasemq group key billing customer-7 --rate 100/m
  leasemq group key billing customer-7 --budget 50000/m
  leasemq group key billing customer-7 --pause
  leasemq group key billing customer-7 --pause --for 30s
  leasemq group key billing customer-7 --resume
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
		change := keyChange{budget: budget}
		if pause {
			change.pauseMs = protocol.PauseForever
		} else if resume || !keepPause && (flags.Changed("running") || flags.Changed("rate")) {
			change.pauseMs = protocol.EndPause
		}
		switch {
		case !flags.Changed("running"):
		case running != 0:
			change.running = &running
		case resume:
			return usageError{errors.New("--running 0 pauses the key, so it cannot be combined with --resume")}
		default:
			change.pauseMs = protocol.PauseForever
		}
		if flags.Changed("for") {
			if !pause || length < time.Millisecond || flags.Changed("running") && running == 0 {
				return usageError{errors.New("--for needs --pause and a positive duration, and no --running 0")}
			}
			change.pauseMs = uint64(length.Milliseconds())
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
	c.Flags().Var(&budget, "budget",
		"maximum number of units that the key's jobs book, such as 50000/m; -1 is no limit")
	c.Flags().BoolVar(&pause, "pause", false, "deliver no messages of the key until --resume")
	durationVar(c.Flags(), &length, "for", 0, "with --pause, resume automatically after this time (default: never)")
	c.Flags().BoolVar(&resume, "resume", false, "end the pause of the key, and keep its limits")
	c.Flags().BoolVar(&keepPause, "keep-pause", false, "set the limits without ending a pause of the key")
	c.Flags().BoolVar(&clear, "clear", false, "remove the key's limits and its pause, so that the group's limits apply again")
	c.MarkFlagsOneRequired("running", "rate", "budget", "pause", "resume", "clear")
	for _, other := range []string{"running", "rate", "budget", "pause", "resume"} {
		c.MarkFlagsMutuallyExclusive("clear", other)
	}
	c.MarkFlagsMutuallyExclusive("pause", "resume", "keep-pause")
	c.MarkFlagsMutuallyExclusive("clear", "keep-pause")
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

	OwnRunning         bool    `json:"own_max_running"`
	OwnRate            bool    `json:"own_max_rate"`
	Pause              pauseMs `json:"pause_ms"`
	MaxRunningUnpaused int     `json:"max_running_unpaused"`

	Budget      int    `json:"budget"`
	BudgetPerMs int64  `json:"budget_per_ms"`
	OwnBudget   bool   `json:"own_budget"`
	Booked      uint64 `json:"booked"`
}

func keyLineOf(k client.Key) keyLine {
	rate := rateOf(k.Limit)
	line := keyLine{
		Key: k.Key, Running: k.Running, Waiting: k.Waiting, Rate: rate.starts, RatePerMs: rate.per.Milliseconds(),
		Own: k.Own || k.Paused, OwnRunning: k.OwnRunning, OwnRate: k.OwnRate,
		Pause: pauseOf(k.Paused, k.PauseLeft), MaxRunningUnpaused: *k.Limit.Running,
		Budget: cmp.Or(k.Limit.Budget, client.NoKeyLimit), BudgetPerMs: k.Limit.BudgetPer.Milliseconds(),
		OwnBudget: k.OwnBudget, Booked: k.Booked,
	}
	if !k.Paused {
		line.MaxRunning = *k.Limit.Running
	}
	return line
}

// limitOf says whose limits apply to the key.
func (k keyLine) limitOf() string {
	if k.OwnRunning && k.OwnRate && (k.OwnBudget || k.Budget == client.NoKeyLimit) {
		return "the key"
	}
	var own []string
	if k.OwnRunning {
		own = append(own, "leased")
	}
	if k.OwnRate {
		own = append(own, "rate")
	}
	if k.OwnBudget {
		own = append(own, "budget")
	}
	if len(own) == 0 {
		return "the group"
	}
	return "the key (" + strings.Join(own, ", ") + ")"
}

// budgetColumns formats the columns BUDGET and BOOKED.
func (k keyLine) budgetColumns() string {
	if k.Budget == client.NoKeyLimit {
		return "-\t-"
	}
	return fmt.Sprintf("%s\t%d", protocol.TextOfBudget(uint32(k.Budget), uint32(k.BudgetPerMs)), k.Booked)
}

// state formats the column STATE.
func (k keyLine) state() string {
	switch {
	case k.Pause == 0:
		return "active"
	case k.Pause > 0:
		return "paused until " + k.Pause.until()
	}
	return "paused"
}

func (a *app) groupKeys() *cobra.Command {
	return &cobra.Command{
		Use:   "keys GROUP",
		Short: "List order keys that have blocked messages or their own limits",
		Long: `Lists every order key of a group that has its own limits or a pause, and the 100 other keys with the
largest backlogs. BACKLOG counts a key's blocked messages and its next messages, which are ready if the
key has room. In a fair group, it includes all its ready messages. LIMIT OF says which limits are the
key's own. STATE appears if a key is paused. BUDGET and BOOKED appear if a key has a budget, and BOOKED
is the number of units that count against it now.

In JSON, -1 means no limit, or a pause without an end. During a pause, max_running is 0, and
max_running_unpaused has the limit.`,
		Args: oneName("group"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			keys, err := c.Keys(ctx, args[0])
			if err != nil {
				return err
			}
			lines := make([]keyLine, 0, len(keys))
			for _, k := range keys {
				lines = append(lines, keyLineOf(k))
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
				showsBudget := slices.ContainsFunc(lines, func(k keyLine) bool { return k.Budget > 0 || k.OwnBudget })
				showsState := slices.ContainsFunc(lines, func(k keyLine) bool { return k.Pause != 0 })
				endLine := func(budget, limitOf, state string) {
					if showsBudget {
						fmt.Fprint(w, "\t", budget)
					}
					fmt.Fprint(w, "\t", limitOf)
					if showsState {
						fmt.Fprint(w, "\t", state)
					}
					fmt.Fprintln(w)
				}
				fmt.Fprint(w, "KEY\tLEASED\tBACKLOG\tMAX LEASED\tMAX RATE")
				endLine("BUDGET\tBOOKED", "LIMIT OF", "STATE")
				for _, k := range lines {
					rate := limitText(k.Rate)
					if k.Rate > 0 {
						rate = protocol.TextOfRate(uint32(k.Rate), uint32(k.RatePerMs))
					}
					fmt.Fprintf(w, "%s\t%d\t%d\t%s\t%s", cmp.Or(plaintext.Escape(k.Key), "(no key)"), k.Running,
						k.Waiting, limitText(k.MaxRunningUnpaused), rate)
					endLine(k.budgetColumns(), k.limitOf(), k.state())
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
	if n == client.NoKeyLimit {
		return "-"
	}
	return strconv.Itoa(n)
}

// keyChange holds the limits that "group key" names. A limit that is nil or zero stays as it is.
type keyChange struct {
	running *int
	rate    *keyRate
	budget  keyBudget
	pauseMs uint64 // as in protocol.ChangeLimitsRequest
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

// keyBudget is a flag that takes the budget of a key.
type keyBudget struct {
	units int // or client.NoKeyLimit
	per   time.Duration
}

func (b *keyBudget) Type() string { return "budget" }

func (b *keyBudget) String() string {
	if b.units <= 0 {
		return strconv.Itoa(b.units)
	}
	return protocol.TextOfBudget(uint32(b.units), uint32(b.per.Milliseconds()))
}

func (b *keyBudget) Set(s string) error {
	count, per, err := timetext.Rate(s)
	if err != nil {
		return err
	}
	switch units, err := strconv.Atoi(count); {
	case err == nil && units == 0:
		return errors.New("a budget of 0 would start no jobs: -1 is no limit, and --pause stops delivery")
	case err != nil, units != client.NoKeyLimit && per == 0:
		return errBudget
	default:
		*b = keyBudget{units, per}
		return nil
	}
}

// changeKeyLimit sets the named limits of a key, and pauses or resumes it.
func (a *app) changeKeyLimit(ctx context.Context, c *client.Client, group, key string, change keyChange) error {
	g, err := plumbing.ShowGroup(ctx, c, group)
	if err != nil {
		return err
	}
	keys, err := c.Keys(ctx, group)
	if err != nil {
		return err
	}
	var old client.Key
	if i := slices.IndexFunc(keys, func(k client.Key) bool { return k.Key == key }); i >= 0 {
		old = keys[i]
	}
	limit := client.KeyLimit{Running: change.running, Budget: change.budget.units, BudgetPer: change.budget.per}
	if change.rate != nil {
		per := time.Duration(g.Rules.KeyRatePerMs) * time.Millisecond
		if old.OwnRate {
			per = old.Limit.RatePer
		}
		limit.Rate, limit.RatePer = change.rate.starts, cmp.Or(change.rate.per, per, time.Second)
	}
	whole, err := clienthook.Of(c).ChangeKey(ctx, group, key, limit, change.pauseMs)
	if err != nil {
		return err
	}

	if old.Paused && change.pauseMs == protocol.EndPause && (change.running != nil || change.rate != nil) {
		a.note("leasemq: this ended the pause of the key")
	}
	isTimed := change.pauseMs != 0 && change.pauseMs < protocol.EndPause
	if left := uint64(old.PauseLeft.Milliseconds()); old.Paused && isTimed && (left == 0 || left > change.pauseMs) {
		a.note("leasemq: the key keeps its longer pause; to shorten that, resume the key first")
	}
	if whole != nil && !whole.Delete {
		a.noteWholeLimit(whole, old)
	}
	if rate := rateOf(limit); rate.starts > 0 && change.rate.per == 0 && rate.per != time.Second {
		a.note("leasemq: the rate is now %s, because the key keeps its period", &rate)
	}
	if g.Rules.Ordered && change.running != nil && *change.running != 1 {
		a.note("leasemq: --running has no effect while the group is ordered: one message of a key runs at a time")
	}
	return nil
}

// noteWholeLimit says what a broker of 0.12 has stored for a key.
func (a *app) noteWholeLimit(r *protocol.SetKeyLimitRequest, old client.Key) {
	limitOf := func(n uint32) int {
		if n == protocol.UnlimitedPerKey {
			return client.NoKeyLimit
		}
		return int(n)
	}
	if r.Running != 0 {
		rate := keyRate{limitOf(r.PerSecond), time.Duration(r.PeriodMs) * time.Millisecond}
		a.note("leasemq: a broker of 0.12 stores both limits of a key: it now has --running %s and --rate %s, "+
			"even if the group's limits change", keyLimitText(limitOf(r.Running)), &rate)
	} else if old.OwnRunning {
		a.note("leasemq: in a broker of 0.12, the pause replaces the key's own limit; "+
			"--running %d ends the pause and restores it", *old.Limit.Running)
	}
}

func keyLimitText(n int) string {
	if n == client.NoKeyLimit {
		return "-1 (no limit)"
	}
	return strconv.Itoa(n)
}
