package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/shardlist"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

func (a *app) shardCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "shard",
		Short: "Set the list of shards, and compare the shards",
		Args:  onlyCommands,
		RunE:  needsSubcommand,
	}
	c.AddCommand(a.shardSetCommand(), a.shardShowCommand(), a.shardCheckCommand())
	return c
}

const shardSetHelp = `Stores each shard's name and the list of all names in that shard's log. A shard then refuses the keys of the
others, and a schedule ticks only on the shard of its name. LIST is the senders' list. See docs/shards.md.

The command checks every shard before it changes one, which can take minutes with a large backlog. Without --force, it
refuses if:

  - a key would move while its unique key is live, or while it has open jobs in a group that orders or limits keys;
  - a schedule would move to a shard that lacks it, or on which it differs in being paused;
  - a shard of the stored list is neither in LIST nor in --leaving.

If the command is interrupted, run it again.`

func oneShardList(c *cobra.Command, args []string) error {
	if len(args) != 1 || c.Flags().Changed("addr") {
		return errors.New("pass one list such as a=host1:7650,b=host2:7650, which replaces --addr")
	}
	return nil
}

func (a *app) shardSetCommand() *cobra.Command {
	var change shardlist.Change
	var leaving string
	c := &cobra.Command{
		Use:               "set LIST",
		Short:             "Store the list of shards on every shard",
		Long:              shardSetHelp,
		Example:           "  leasemq shard set a=host1:7650,b=host2:7650,c=host3:7650\n  leasemq shard set a=host1:7650,b=host2:7650 --leaving c=host3:7650",
		Args:              oneShardList,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: a.does(func(ctx context.Context, args []string) (err error) {
			if change.Shards, err = a.dialShards(ctx, "LIST", args[0]); err != nil {
				return err
			}
			defer change.Shards.Close()
			if leaving != "" {
				if change.Leaving, err = a.dialShards(ctx, "--leaving", leaving); err != nil {
					return err
				}
				defer change.Leaving.Close()
			}
			change.AnswerWithin = a.timeout
			changed, err := change.Apply(ctx)
			if err != nil {
				return err
			}
			return a.printShardChange(&change, changed)
		}),
	}
	flags := c.Flags()
	flags.StringVar(&leaving, "leaving", "", "`LIST` of shards that give up all their keys and schedules")
	flags.BoolVar(&change.Force, "force", false, "store the list even if that can reorder jobs, forget unique keys or stop a schedule")
	flags.BoolVar(&change.DryRun, "dry-run", false, "only check")
	return c
}

func (a *app) printShardChange(change *shardlist.Change, changed []string) error {
	names := change.Shards.Names()
	result := map[string]any{"shards": names, "changed": append([]string{}, changed...), "dry_run": change.DryRun}
	return a.print(result, func(w io.Writer) {
		switch list := strings.Join(names, ","); {
		case len(changed) == 0:
			fmt.Fprintf(w, "every shard already has the list %s\n", list)
		case change.DryRun:
			fmt.Fprintf(w, "would store the list %s on %s\n", list, strings.Join(changed, ", "))
		default:
			fmt.Fprintf(w, "stored the list %s on %s\n", list, strings.Join(changed, ", "))
		}
	})
}

func (a *app) shardShowCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "show",
		Short: "Show the name and the list that a shard has stored",
		Args:  noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			s, err := plumbing.ShowShards(ctx, c)
			if err != nil {
				return err
			}
			result := map[string]any{"shard": s.Name, "shards": append([]string{}, s.Names...), "awaits_list": s.AwaitsList}
			return a.print(result, func(w io.Writer) {
				switch name := escaped(s.Name); {
				case name == "":
					fmt.Fprintln(w, "the broker is no shard")
				case s.AwaitsList:
					fmt.Fprintf(w, "shard %s stores no messages until 'leasemq shard set' gives it a list\n", name)
				case len(s.Names) == 0:
					fmt.Fprintf(w, "shard %s checks no keys until 'leasemq shard set' gives it a list\n", name)
				default:
					fmt.Fprintf(w, "shard %s has the list %s\n", name, strings.Join(s.Names, ","))
				}
			})
		}),
	}
}

// noteShardedSchedules tells the user if the schedules of a file may tick on other shards.
func (a *app) noteShardedSchedules(ctx context.Context, c *client.Client) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	if shards, _ := plumbing.ShowShards(ctx, c); len(shards.Names) > 1 && !a.hasAllShards {
		a.note("leasemq: a schedule ticks only on the shard of its name, so apply the file to all of %s with --shards", strings.Join(shards.Names, ","))
	}
}

// noteScheduleShard tells the user if a schedule that was just changed ticks on another shard.
func (a *app) noteScheduleShard(ctx context.Context, c *client.Client, s *client.Schedule) (isElsewhere bool) {
	shards, err := plumbing.ShowShards(ctx, c)
	if err != nil || len(shards.Names) == 0 {
		return false
	}
	owner := shardlist.OwnerOf(shards.Names, s)
	if owner != shards.Name && !a.hasAllShards {
		a.note("leasemq: schedule %s ticks only on shard %s, so run this command on every shard with --shards", s.Name, owner)
	}
	return owner != shards.Name
}
