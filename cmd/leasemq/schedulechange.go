package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
)

// changeSchedule makes a change to a schedule, and reports whether the schedule was different before.
type changeSchedule func(*client.Client, context.Context, string) (changed bool, err error)

func schedulePause(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "pause NAME",
		Short: "Stop the ticks of a schedule until it is resumed",
		Long: `Stops the ticks of a schedule until 'leasemq schedule resume'. The pause survives restarts,
'schedule put' and 'apply'. Messages that the schedule has already sent are still delivered.`,
		Args: oneName("schedule"), ValidArgsFunction: a.completeName(scheduleNames),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			return a.changeSchedule(ctx, c, args[0], (*client.Client).PauseSchedule, "paused", "was already paused")
		}),
	}
}

func scheduleResume(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "resume NAME",
		Short: "End the pause of a schedule",
		Long: `Ends the pause of a schedule. The ticks that fell into the pause are not sent; to make up for one,
use 'leasemq schedule run'.`,
		Args: oneName("schedule"), ValidArgsFunction: a.completeName(scheduleNames),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			return a.changeSchedule(ctx, c, args[0], (*client.Client).ResumeSchedule, "resumed", "was not paused")
		}),
	}
}

func scheduleRun(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "run NAME",
		Short: "Send the message of a schedule now",
		Long: `Sends the message of a schedule now, even if the schedule is paused or its previous job is open.
The message has the current time as its tick. The schedule's ticks and counts do not change, and
--skip-if-open ignores this job.`,
		Args: oneName("schedule"), ValidArgsFunction: a.completeName(scheduleNames),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			id, err := c.RunSchedule(ctx, args[0])
			if err != nil {
				return err
			}
			return a.print(map[string]any{"done": "sent", "schedule": args[0], "id": id}, func(w io.Writer) {
				fmt.Fprintf(w, "schedule %s sent message %s\n", args[0], id)
			})
		}),
	}
}

func scheduleReset(a *app) *cobra.Command {
	var all bool
	c := &cobra.Command{
		Use:   "reset (NAME | --all)",
		Short: "Let schedules continue from now after the broker's clock was ahead",
		Long: `A schedule never repeats a tick by itself. If the broker's clock was ahead and has been corrected,
the schedule therefore sends nothing until the clock has caught up. This command lets it continue from
now. Ticks that were sent too early are sent again when their time comes.

A schedule that is not ahead of the clock stays as it is, and a paused one stays paused.`,
		Args: func(c *cobra.Command, args []string) error {
			if all && len(args) > 0 {
				return errors.New("pass either a name or --all, not both")
			} else if all {
				return nil
			}
			return oneName("schedule")(c, args)
		},
		ValidArgsFunction: a.completeName(scheduleNames),
		RunE: a.connects(func(ctx context.Context, c *client.Client, args []string) error {
			if all {
				return a.resetSchedules(ctx, c)
			}
			ctx, cancel := context.WithTimeout(ctx, a.timeout)
			defer cancel()
			return a.changeSchedule(ctx, c, args[0], (*client.Client).ResetSchedule, "reset", "is not ahead of the clock")
		}),
	}
	c.Flags().BoolVar(&all, "all", false, "reset every schedule that is ahead of the clock")
	return c
}

// changeSchedule makes a change, and prints done or unchanged with the schedule's next tick.
func (a *app) changeSchedule(
	ctx context.Context, c *client.Client, name string, change changeSchedule, done, unchanged string,
) error {
	changed, err := change(c, ctx, name)
	if err != nil {
		return err
	}
	result, text := map[string]any{"done": done, "schedule": name}, done
	if !changed {
		result["done"], text = "unchanged", unchanged
	}
	if s := findSchedule(ctx, c, name); s != nil {
		if !s.Next.IsZero() {
			result["next"], text = s.Next, text+"; "+nextTickText(s.Next, s.Zone)
		}
		if s.Problem != "" {
			a.note("leasemq: schedule %s: %s", name, s.Problem)
		}
	}
	return a.print(result, func(w io.Writer) { fmt.Fprintf(w, "schedule %s %s\n", name, text) })
}

// findSchedule returns nil if the schedule does not exist, or if the schedules cannot be listed.
func findSchedule(ctx context.Context, c *client.Client, name string) *client.ScheduleInfo {
	list, _ := c.Schedules(ctx, "")
	if i := slices.IndexFunc(list, func(s client.ScheduleInfo) bool { return s.Name == name }); i >= 0 {
		return &list[i]
	}
	return nil
}

// resetSchedules resets the schedules that may be ahead of the clock. Each request has its own timeout.
func (a *app) resetSchedules(ctx context.Context, c *client.Client) error {
	listing, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	list, err := c.Schedules(listing, "")
	if err != nil {
		return err
	}
	reset := []string{}
	for _, s := range list {
		if s.Problem == "" && !s.Paused { // the list does not say whether a paused schedule is ahead
			continue
		}
		one, cancel := context.WithTimeout(ctx, a.timeout)
		changed, err := c.ResetSchedule(one, s.Name)
		cancel()
		switch {
		case errors.Is(err, client.ErrNotAllowed):
			a.note("leasemq: schedule %s is skipped: %s", s.Name, inWords(err))
		case err != nil && !errors.Is(err, client.ErrScheduleNotFound):
			return fmt.Errorf("stopped at schedule %s, after %d were reset: %w", s.Name, len(reset), err)
		case changed:
			reset = append(reset, s.Name)
		}
	}
	return a.print(map[string]any{"done": "reset", "schedules": reset}, func(w io.Writer) {
		for _, name := range reset {
			fmt.Fprintf(w, "schedule %s reset\n", name)
		}
		if len(reset) == 0 {
			fmt.Fprintln(w, "no schedule was reset")
		}
	})
}
