package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/manifest"
	"github.com/leasemq/leasemq/internal/admin/shardlist"
	"github.com/leasemq/leasemq/internal/config/configfile"
	"github.com/leasemq/leasemq/protocol"
)

// manifestExample appears in the help and in docs/reference/admin-tools.md.
const manifestExample = `topics:
  orders:
    queues: 16
    max-age: 30d
  refunds:
groups:
  billing:
    profile: jobs
    invisible: 5m
    topics:
      orders: {tags: [paid]}
      refunds:
  audit:
    topics: [orders, refunds]
users:
  shop:
    rights: ["send topic:orders", "send topic:refunds"]
    limits: {requests: 1000}
`

var manifestSyntax = manifest.Syntax{
	GroupRule: func(rule *protocol.Rule, text string) (uint64, error) {
		f := ruleFlag{rule: rule}
		err := f.Set(text)
		return f.value, err
	},
	UserLimit: parseUserLimit, Duration: parseDuration, Size: parseSize, CheckTags: checkTags, DefaultQueues: defaultQueues,
}

func (a *app) applyCommand() *cobra.Command {
	var dryRun bool
	var previous string
	var options manifest.PlanOptions
	c := &cobra.Command{
		Use:   "apply FILE|-",
		Short: "Make topics, groups, bindings, schedules and users' rights match a YAML file",
		Long: `Creates and updates topics, groups and their bindings, and updates the rights and limits of users, until they match the
file. Objects and settings that the file does not mention stay as they are. A list of rights or tags replaces the
previous list. Users must exist already, because the file has no passwords.

Keys and values are the flags of 'topic create', 'group create' and 'user add --limit'. 'leasemq export' writes such a file.
An entry under a group's "keys" has running, rate and budget of 'group key', and leaves the key's pause as it is.
An entry under "schedules" has the flags of 'schedule put' and a body, and replaces the whole schedule. A warning names
the schedules that the file does not have, and --prune-schedules deletes them. Both ignore the schedules of workers.

The rules of groups, the tags and the schedules in the file override what workers declare. With initial-tags instead of
tags, a new binding gets those tags, an existing one keeps its own, and workers may add more.

The whole file is checked against the broker first; if it has a mistake, nothing is changed and the exit code is 2. If the
broker refuses a change, the command stops there. It is safe to run it again. With --shards, it checks the file against
every shard, and then changes one after the other.

` + indentLines(manifestExample),
		Example: `  leasemq apply queues.yaml --dry-run
  leasemq export --addr staging:7650 | leasemq apply -`,
		Args:              onePath("a file or - for standard input"),
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault),
	}
	c.Flags().BoolVar(&dryRun, "dry-run", false, "print the changes without making them")
	c.Flags().BoolVar(&options.PruneSchedules, "prune-schedules", false, "delete the schedules that the file does not have, except those of workers")
	c.Flags().BoolVar(&options.KeepQueues, "keep-queues", false,
		"let a topic keep more queues than the file says, unless the file says 1")
	c.Flags().StringVar(&previous, "previous", "",
		"`FILE` that was applied before, if it exists; remove each max-age and max-size that only that file has set")
	addShardsFlag(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		m, err := a.readManifest(args[0])
		if err != nil {
			return usageError{err}
		}
		if previous != "" {
			options.Previous, err = a.readManifest(previous)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return usageError{err}
			}
		}
		single := a.connects(func(ctx context.Context, conn *client.Client, _ []string) error {
			plan, err := a.plan(ctx, conn, m, options)
			if err != nil {
				return err
			}
			return a.apply(ctx, conn, plan, dryRun)
		})
		return a.withShards(single, func(ctx context.Context, shards *shardlist.Survey, _ []string) error {
			return a.applyToShards(ctx, shards, m, options, dryRun)
		})(c, nil)
	}
	return c
}

func indentLines(text string) string {
	return "  " + strings.ReplaceAll(strings.TrimSuffix(text, "\n"), "\n", "\n  ")
}

func (a *app) readManifest(file string) (*manifest.Manifest, error) {
	var text []byte
	var err error
	if file == "-" {
		file = "standard input"
		text, err = configfile.ReadFrom(a.stdin, configfile.MaxTreeBytes)
	} else {
		text, err = configfile.ReadUpTo(file, configfile.MaxTreeBytes)
	}
	if err != nil {
		return nil, err
	}
	if len(text) == 0 { // for example, the output of a failed export
		return nil, fmt.Errorf("%s is empty", file)
	}
	return manifest.Parse(file, text, manifestSyntax)
}

func (a *app) manifestBroker(c *client.Client) manifest.Broker {
	return manifest.Broker{Client: c, User: a.userName(), Timeout: a.timeout}
}

func (a *app) plan(ctx context.Context, c *client.Client, m *manifest.Manifest, o manifest.PlanOptions) (*manifest.Plan, error) {
	plan, err := manifest.NewPlan(ctx, a.manifestBroker(c), m, o)
	if _, invalid := errors.AsType[*manifest.InvalidError](err); invalid {
		return nil, usageError{err}
	}
	return plan, err
}

func (a *app) applyToShards(
	ctx context.Context, shards *shardlist.Survey, m *manifest.Manifest, o manifest.PlanOptions, dryRun bool,
) (err error) {
	plans := map[*client.Client]*manifest.Plan{}
	for _, name := range shards.Names() {
		c := shards.Client(name)
		if plans[c], err = a.plan(ctx, c, m, o); err != nil {
			a.note("leasemq: the file cannot be applied to shard %s, so no shard was changed", name)
			return err
		}
	}
	return a.onEachShard(func(ctx context.Context, c *client.Client, _ []string) error {
		return a.apply(ctx, c, plans[c], dryRun)
	})(ctx, shards, nil)
}

func (a *app) apply(ctx context.Context, c *client.Client, plan *manifest.Plan, dryRun bool) (err error) {
	for _, warning := range plan.Warnings {
		a.note("leasemq: %s", warning)
	}
	if !dryRun {
		err = plan.Apply(ctx)
	}
	if slices.ContainsFunc(plan.Changes, func(c manifest.Change) bool { return c.Kind == "schedule" }) {
		a.noteShardedSchedules(ctx, c)
	}
	result := applyResult{dryRun, append([]manifest.Change{}, plan.Changes...), plan.Warnings}
	return errors.Join(err, a.print(result, result.text))
}

type applyResult struct {
	DryRun   bool              `json:"dry_run"`
	Changes  []manifest.Change `json:"changes"`
	Warnings []string          `json:"warnings,omitempty"`
}

func (r applyResult) text(w io.Writer) {
	for _, c := range r.Changes {
		verb := c.Action + "d"
		if r.DryRun {
			verb = "would " + c.Action
		} else if !c.Done {
			return
		}
		fmt.Fprintf(w, "%s %s\n", verb, c.Object())
		printFieldChanges(w, c.Fields)
	}
	if len(r.Changes) == 0 {
		fmt.Fprintln(w, "nothing to change")
	} else if r.DryRun {
		fmt.Fprintln(w, "nothing was changed: --dry-run")
	}
}

func printFieldChanges(w io.Writer, fields []manifest.FieldChange) {
	for _, f := range fields {
		if f.From == "" {
			fmt.Fprintf(w, "  %s: %s\n", f.Key, f.To)
		} else {
			fmt.Fprintf(w, "  %s: %s -> %s\n", f.Key, f.From, f.To)
		}
	}
}

func tagFinder(c *client.Client) manifest.FindTags {
	search := tagSearch{client: c}
	return func(ctx context.Context, group, topic string) ([]string, int, error) {
		f, err := search.find(ctx, group, topic)
		if err != nil {
			return nil, 0, err
		}
		return f.Tags, f.Unnamed, nil
	}
}

func (a *app) exportCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "export",
		Short: "Print topics, groups, bindings, schedules and users' rights as a file for 'leasemq apply'",
		Long: `Prints the settings of the topics, groups, schedules and users as YAML, sorted by name; with -o json as JSON, which
'leasemq apply' reads too. The file has no passwords, stored messages, positions or pauses: 'leasemq backup' copies
those. A warning names the groups and schedules that have pauses.

The file omits the rules of groups that come from defaults, profiles or workers, so that workers still decide them after
'leasemq apply'. It includes the schedules of tasks, which then override those in the code.

The broker keeps only hashes of a filter's tags. If their names cannot be found (see 'leasemq group filter --help'), the
command prints the file without that binding. It then exits with 1 if an operator has set the filter. Consumers create the
other bindings again. The action log has the names of only the first 100 filters that one 'leasemq apply' has set, so keep
the file that you have applied.`,
		Example: "  leasemq export > queues.yaml",
		Args:    noArguments,
		RunE: a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
			text, warnings, failure := manifest.Export(ctx, a.manifestBroker(c), tagFinder(c))
			if failure != nil && !errors.Is(failure, manifest.ErrIncomplete) {
				return failure
			}
			for _, warning := range warnings {
				a.note("leasemq: %s", warning)
			}
			if !a.json() {
				_, err := a.stdout.Write(text)
				return cmp.Or(err, failure)
			}
			document, err := manifest.Decode(text)
			if err != nil {
				return err
			}
			return cmp.Or(jsonTo(a.stdout, document), failure)
		}),
	}
}
