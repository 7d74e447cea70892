package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/internal/admin/manifest"
	"github.com/leasemq/leasemq/internal/admin/shardlist"
)

const shardCheckHelp = `Compares all shards, prints each difference, and fails if there is one. It compares:

  - the list that each shard has stored with LIST;
  - the topics, groups and users that 'leasemq export' shows, with the rules and tags that workers declare;
  - the schedules and their pauses. It names a schedule that ticks on no shard, or on several.

Run it after a deployment or a restore. It changes nothing, and compares only what the user may see.`

func (a *app) shardCheckCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "check LIST",
		Short:             "Fail if the shards differ in their lists, definitions or schedules",
		Long:              shardCheckHelp,
		Example:           "  leasemq shard check a=host1:7650,b=host2:7650",
		Args:              oneShardList,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              a.does(func(ctx context.Context, args []string) error { return a.checkShards(ctx, args[0]) }),
	}
}

func (a *app) checkShards(ctx context.Context, list string) error {
	shards, err := a.dialShards(ctx, "LIST", list)
	if err != nil {
		return err
	}
	defer shards.Close()
	survey, err := shardlist.NewSurvey(ctx, shards, a.timeout)
	if err != nil {
		return err
	}
	definitions := map[string]map[string]string{}
	for _, name := range shards.Names() {
		c := shards.Client(name)
		if definitions[name], err = manifest.Definitions(ctx, a.manifestBroker(c), tagFinder(c)); err != nil {
			return fmt.Errorf("shard %s: %w", name, err)
		}
	}
	differences := survey.Differences(definitions)
	result := map[string]any{"shards": shards.Names(), "differences": append([]string{}, differences...)}
	err = a.print(result, func(w io.Writer) {
		for _, line := range differences {
			fmt.Fprintln(w, escaped(line))
		}
		if len(differences) == 0 {
			fmt.Fprintf(w, "the shards %s have the same list, definitions and schedules\n", strings.Join(shards.Names(), ","))
		}
	})
	if err == nil && len(differences) > 0 {
		err = errors.New("the shards differ: 'leasemq shard set' stores the list, 'leasemq apply --shards' the definitions, " +
			"and every shard needs the same workers")
	}
	return err
}
