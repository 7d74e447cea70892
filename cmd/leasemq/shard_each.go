package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/shardlist"
)

type (
	commandAction = func(*cobra.Command, []string) error
	brokerAction  = func(ctx context.Context, c *client.Client, args []string) error
	shardsAction  = func(ctx context.Context, shards *shardlist.Survey, args []string) error
)

// addShardsFlag adds the flag that withShards reads.
func addShardsFlag(c *cobra.Command) {
	c.Flags().String("shards", "", "`LIST` of all shards, which replaces --addr, such as a=host1:7650,b=host2:7650")
}

// withShards returns an action that runs sharded if --shards is set, and otherwise single. sharded runs only if every shard
// has answered, and none knows of a further one.
func (a *app) withShards(single commandAction, sharded shardsAction) commandAction {
	return func(c *cobra.Command, args []string) error {
		list, _ := c.Flags().GetString("shards")
		if err := checkShardsFlag(c, list); err != nil {
			return usageError{err}
		} else if list == "" {
			return single(c, args)
		}
		return a.does(func(ctx context.Context, args []string) error {
			shards, err := a.dialShards(ctx, "--shards", list)
			if err != nil {
				return err
			}
			defer shards.Close()
			survey, err := shardlist.NewSurvey(ctx, shards, a.timeout)
			if err != nil {
				return fmt.Errorf("%w; nothing was changed", err)
			}
			if omitted := survey.Omitted(); len(omitted) > 0 {
				return fmt.Errorf("--shards lacks %s, which the shards have in their list; nothing was changed", strings.Join(omitted, ","))
			}
			a.hasAllShards = true
			return sharded(ctx, survey, args)
		})(c, args)
	}
}

// asksEachShard is like asks, but with --shards it runs f on every shard.
func (a *app) asksEachShard(f brokerAction) commandAction {
	return a.withShards(a.asks(f), a.onEachShard(a.withinTimeout(f)))
}

func (a *app) withinTimeout(f brokerAction) brokerAction {
	return func(ctx context.Context, c *client.Client, args []string) error {
		ctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		return f(ctx, c, args)
	}
}

// onEachShard returns an action that runs f on one shard after the other, also after a failure. With -o json, it prints one
// object that has the output of f for each shard.
func (a *app) onEachShard(f brokerAction) shardsAction {
	return func(ctx context.Context, shards *shardlist.Survey, args []string) error {
		stdout, outputs := a.stdout, map[string]json.RawMessage{}
		defer func() { a.stdout = stdout }()
		var failed []string
		for _, name := range shards.Names() {
			var output bytes.Buffer
			if a.json() {
				a.stdout = &output
			} else {
				fmt.Fprintf(stdout, "shard %s:\n", name)
			}
			if err := f(ctx, shards.Client(name), args); err != nil {
				a.note("leasemq: shard %s: %s", name, inWords(err))
				failed = append(failed, name)
			}
			if output.Len() > 0 {
				outputs[name] = output.Bytes()
			}
		}
		if a.json() {
			if err := jsonTo(stdout, map[string]any{"shards": outputs}); err != nil {
				return err
			}
		}
		if len(failed) > 0 {
			return fmt.Errorf("the command has failed on %s, so the shards may differ; fix the cause and run it again", strings.Join(failed, ","))
		}
		return nil
	}
}
