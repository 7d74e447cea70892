package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

const defaultQueues = 8

type topicRow struct {
	Name        string `json:"name"`
	ID          uint32 `json:"id"`
	Queues      int    `json:"queues"`
	Messages    uint64 `json:"messages"` // stored now
	Sent        uint64 `json:"sent"`     // sent since the topic was created
	UniqueKeyMs uint32 `json:"unique_key_ms"`
	UniqueUntil string `json:"unique_until,omitempty"` // empty for window
	Priorities  bool   `json:"priorities,omitempty"`
	uniqueRulesShown
	limitsShown
	*topicBacklog

	rules protocol.TopicRules
}

func (a *app) topicCommand() *cobra.Command {
	c := &cobra.Command{Use: "topic", Short: "Create, change, list, show, purge and delete topics", Args: onlyCommands, RunE: needsSubcommand}
	c.AddCommand(a.topicCreate(), a.topicUpdate(), a.topicUnique(), a.topicList(), a.topicShow(), a.topicPurge(), a.topicDelete())
	return c
}

func (a *app) topicCreate() *cobra.Command {
	var o client.TopicOptions
	var limits topicLimits
	var existing ifNotExists
	var cmd *cobra.Command
	cmd = &cobra.Command{
		Use:   "create NAME",
		Short: "Create a topic",
		Args:  oneName("topic"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			limits.setIn(&o, cmd, 0)
			if err := c.CreateTopicWith(ctx, args[0], o); existing.accepts(err) {
				return a.done("exists", "topic", args[0])
			} else if err != nil {
				return err
			}
			return a.done("created", "topic", args[0])
		}),
	}
	cmd.Flags().IntVar(&o.Queues, "queues", defaultQueues,
		"number of queues; messages keep their order only within a queue")
	durationVar(cmd.Flags(), &o.UniqueKeyFor, "unique-for", 0,
		"how long the topic remembers a unique key to discard duplicates (default 10m, or no limit with --unique-until)")
	limits.addTo(cmd)
	addUniqueUntil(cmd, &o.UniqueUntil)
	addPriorities(cmd, &o.Priorities)
	existing.addTo(cmd, "topic")
	return cmd
}

func (a *app) topicUpdate() *cobra.Command {
	var o client.TopicOptions
	var limits topicLimits
	var cmd *cobra.Command
	cmd = &cobra.Command{
		Use:   "update NAME",
		Short: "Change the given settings of a topic and keep the others",
		Args:  oneName("topic"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			limits.setIn(&o, cmd, -1)
			if rule, ok := turnsPrioritiesOff(cmd, &o); ok {
				if err := plumbing.SetTopicRules(ctx, c, args[0], rule); err != nil {
					return err
				} else if o == (client.TopicOptions{}) {
					return a.done("updated", "topic", args[0])
				}
			}
			if err := c.UpdateTopicWith(ctx, args[0], o); err != nil {
				return err
			}
			return a.done("updated", "topic", args[0])
		}),
	}
	cmd.Flags().IntVar(&o.Queues, "queues", 0, "number of queues; it can only grow")
	durationVar(cmd.Flags(), &o.UniqueKeyFor, "unique-for", 0,
		"how long the topic remembers a unique key to discard duplicates; applies to new messages")
	limits.addTo(cmd)
	addUniqueUntil(cmd, &o.UniqueUntil)
	addPriorities(cmd, &o.Priorities)
	cmd.MarkFlagsOneRequired("queues", "unique-for", "unique-until", "max-age", "max-size", "priorities")
	return cmd
}

func (a *app) topicList() *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the topics and the backlogs of their groups",
		Long: `Lists the topics and the backlog of each group that reads them.

  MESSAGES  messages that the topic stores now
  SENT      messages ever sent to the topic
  LIMITS    the topic's maximum age and size, if any topic has limits
  DROPPED   messages that those limits deleted before a group was done with them
  DELAYED   messages whose delivery time has not come
  GROUPS    the ready, leased, retrying, blocked and dead messages of up to three groups; -o json
            lists all groups. <= marks an upper bound, for a group with a tag filter.

If unfinished jobs keep the broker from deleting its log, a last line names their group or topic,
and the command that frees the space.`,
		Args: noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			rows, known, err := a.listTopics(ctx, c, client.BacklogFilter{})
			if err != nil {
				return err
			}
			limited := slices.ContainsFunc(rows, func(r topicRow) bool { return r.limitsShown != (limitsShown{}) })
			return a.print(rows, func(w io.Writer) {
				fmt.Fprint(w, "TOPIC\tQUEUES\tMESSAGES\tSENT\tUNIQUE FOR")
				if limited {
					fmt.Fprint(w, "\tLIMITS\tDROPPED")
				}
				if known {
					fmt.Fprint(w, "\tDELAYED\tGROUPS")
				}
				fmt.Fprintln(w)
				for _, r := range rows {
					fmt.Fprintf(w, "%s\t%d", r.Name, r.Queues)
					if r.Priorities {
						fmt.Fprint(w, " (3 priorities)")
					}
					fmt.Fprintf(w, "\t%d\t%d\t%s", r.Messages, r.Sent, r.uniqueText())
					if limited {
						fmt.Fprintf(w, "\t%s\t%d", r.limits(), r.Dropped)
					}
					if known {
						fmt.Fprintf(w, "\t%d\t%s", r.Delayed, r.text())
					}
					fmt.Fprintln(w)
				}
				if i := slices.IndexFunc(rows, func(r topicRow) bool { return known && r.KeptLog > 0 }); i >= 0 {
					showKeptLog(w, rows[i].KeptLog, rows[i].KeptWhy)
				}
			})
		}),
	}
}

// listTopics fetches all topics, and the backlogs of those that match f. known is false if the backlogs are not
// available; see listBacklog.
func (a *app) listTopics(ctx context.Context, c *client.Client, f client.BacklogFilter) (rows []topicRow, known bool, err error) {
	topics, err := c.ListTopics(ctx)
	if err != nil {
		return nil, false, err
	}
	limits, err := c.TopicLimits(ctx)
	if err != nil {
		return nil, false, err
	}
	rules, err := plumbing.TopicRules(ctx, c)
	if err != nil {
		return nil, false, err
	}
	backlog, known, err := a.listBacklog(ctx, c, f)
	if err != nil {
		return nil, false, err
	}
	byTopic := backlogByTopic(backlog)
	rows = make([]topicRow, 0, len(topics))
	for _, t := range topics {
		row := topicRow{
			Name: t.Name, ID: t.ID, Queues: int(t.Queues), Messages: t.Messages, Sent: t.Sent,
			UniqueKeyMs: t.UniqueKeyMs,
			Priorities:  rules[t.ID].LevelQueues != 0,
			limitsShown: shownLimits(limits[t.ID]), topicBacklog: byTopic[t.Name], rules: rules[t.ID],
		}
		if until := row.rules.UniqueUntil; until != protocol.UniqueUntilWindow {
			row.UniqueUntil = until.String()
			var shown uniqueRulesShown
			if err := shown.read(ctx, c, t.Name); err != nil {
				return nil, false, err
			}
			row.UniqueUnlimited = shown.UniqueUnlimited
		}
		if known && row.topicBacklog == nil { // the backlog has no row for this topic
			row.topicBacklog = &topicBacklog{Groups: []topicWork{}}
		}
		rows = append(rows, row)
	}
	return rows, known, nil
}

func (a *app) topicPurge() *cobra.Command {
	return a.topicLoss("purge", "purged", "Delete all messages of a topic and keep the topic",
		admin.PurgeTopic)
}

func (a *app) topicDelete() *cobra.Command {
	c := a.topicLoss("delete", "deleted", "Delete a topic, its messages and its schedules", admin.DeleteTopic)
	c.Aliases = deleteAliases
	a.addIfExists(c, "topic", client.ErrTopicNotFound)
	return c
}

// topicLoss builds the commands "topic purge" and "topic delete". Both ask for confirmation, because groups may still
// need the messages.
func (a *app) topicLoss(verb, done, short string, call func(context.Context, *client.Client, string) error) *cobra.Command {
	c := &cobra.Command{Use: verb + " NAME", Short: short, Long: short + ".\n\n" + askHelp, Args: oneName("topic")}
	lost := lostOfTopic
	if verb == "delete" {
		lost = lostWithTopic
	}
	c.RunE = a.withConfirmation(c, "topic", lost, func(ctx context.Context, c *client.Client, name string) error {
		var schedules []string
		if verb == "delete" {
			schedules = schedulesOfTopic(ctx, c, name)
		}
		if err := call(ctx, c, name); err != nil {
			return err
		}
		a.noteAbsentStandbys(ctx, c)
		if len(schedules) == 0 {
			return a.done(done, "topic", name)
		}
		return a.print(map[string]any{"done": done, "topic": name, "schedules": schedules}, func(w io.Writer) {
			fmt.Fprintf(w, "topic %s %s, with %s\n", name, done, schedulesText(schedules))
		})
	})
	return c
}

// done prints the result of a change, as in "topic orders created".
func (a *app) done(what, kind, name string) error {
	return a.print(map[string]string{"done": what, kind: name}, func(w io.Writer) {
		fmt.Fprintf(w, "%s %s %s\n", kind, name, what)
	})
}

const topicLimitsHelp = `
--max-age and --max-size limit what the topic keeps. The broker deletes the oldest messages beyond
these limits EVEN IF A GROUP HAS NOT PROCESSED THEM. A leased message stays with its consumer, and a
dead letter stays for as long as its group keeps it. The age of a delayed message counts from its
due time.

The broker's own --retention and --retention-size can delete finished messages sooner. A value of 0
removes a limit.`

// topicLimits holds the flags --max-age and --max-size.
type topicLimits struct {
	age  time.Duration
	size byteSize
}

func (l *topicLimits) addTo(c *cobra.Command) {
	c.Long = c.Short + ".\n" + topicLimitsHelp
	durationVar(c.Flags(), &l.age, "max-age", 0,
		"delete messages older than this, even unprocessed ones; 0 is no limit")
	c.Flags().Var(&l.size, "max-size",
		"delete the oldest messages beyond this size, even unprocessed ones; 0 is no limit")
	c.Flags().Lookup("max-size").DefValue = ""
}

// setIn copies the limits from the flags to o. An explicit 0, which means no limit, is replaced by zero, the request's
// value for that.
func (l *topicLimits) setIn(o *client.TopicOptions, c *cobra.Command, zero int64) {
	if o.MaxAge = l.age; l.age == 0 && c.Flags().Changed("max-age") {
		o.MaxAge = time.Duration(zero)
	}
	if o.MaxBytes = int64(l.size); l.size == 0 && c.Flags().Changed("max-size") {
		o.MaxBytes = zero
	}
}

// limitsShown holds a topic's limits and the number of messages that they have deleted.
type limitsShown struct {
	MaxAgeMs uint64 `json:"max_age_ms,omitempty"`
	MaxBytes uint64 `json:"max_bytes,omitempty"`
	Removed  uint64 `json:"removed_by_limits,omitempty"`
	Dropped  uint64 `json:"dropped_by_limits,omitempty"` // deleted messages, once per group that had not finished them
}

func shownLimits(l client.TopicLimits) limitsShown {
	return limitsShown{uint64(l.MaxAge.Milliseconds()), uint64(l.MaxBytes), l.Removed, l.Dropped}
}

// limits formats the maximum age and size for a table, or returns "-" if there are no limits.
func (l *limitsShown) limits() string {
	age, size := protocol.TextOfMs(l.MaxAgeMs), protocol.TextOfBytes(l.MaxBytes)
	switch {
	case l.MaxAgeMs != 0 && l.MaxBytes != 0:
		return age + ", " + size
	case l.MaxAgeMs != 0:
		return age
	case l.MaxBytes != 0:
		return size
	}
	return "-"
}

func (a *app) topicShow() *cobra.Command {
	return &cobra.Command{
		Use:   "show NAME",
		Short: "Show the settings, limits and groups of a topic",
		Args:  oneName("topic"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			rows, _, err := a.listTopics(ctx, c, client.BacklogFilter{Topic: args[0]})
			if err != nil {
				return err
			}
			for i := range rows {
				if rows[i].Name == args[0] {
					if err := rows[i].uniqueRulesShown.read(ctx, c, args[0]); err != nil {
						return err
					}
					return a.print(&rows[i], rows[i].show)
				}
			}
			return client.ErrTopicNotFound
		}),
	}
}

// uniqueText formats the topic's own rule for a table.
func (r *topicRow) uniqueText() string {
	window := (time.Duration(r.UniqueKeyMs) * time.Millisecond).String()
	switch {
	case r.UniqueUnlimited:
		return "until " + r.UniqueUntil
	case r.UniqueUntil != "":
		return window + " or until " + r.UniqueUntil
	}
	return window
}

func (r *topicRow) show(w io.Writer) {
	fmt.Fprintf(w, "topic %s\n", r.Name)
	fmt.Fprintf(w, "queues\t%d\nmessages\t%d\nsent, ever\t%d\n", r.Queues, r.Messages, r.Sent)
	if r.UniqueUnlimited {
		fmt.Fprintln(w, "unique for\tno limit")
	} else {
		fmt.Fprintf(w, "unique for\t%s\n", protocol.TextOfMs(uint64(r.UniqueKeyMs)))
	}
	for i := range protocol.TopicRuleTable {
		x := &protocol.TopicRuleTable[i]
		fmt.Fprintf(w, "%s\t%s\n", x.Name, x.Text(x.Get(&r.rules)))
	}
	r.showTags(w)
	if r.Priorities {
		fmt.Fprintf(w, "queues by priority\t%s\n", levelsText(r.rules.LevelQueues))
	}
	if r.Removed+r.Dropped > 0 {
		fmt.Fprintf(w, "removed by the limits\t%d\nof these, not done in a group\t%d\n", r.Removed, r.Dropped)
	}
	if r.topicBacklog != nil {
		fmt.Fprintf(w, "delayed\t%d\ngroups\t%s\n", r.Delayed, r.topicBacklog.text())
	}
}

const uniqueUntilHelp = `

--unique-until says until when the topic drops a message that repeats a unique key:

  window   until --unique-for has passed, whatever happens to the job (the default)
  started  until the job is first delivered
  ended    until the job is done, cancelled or dead

With started and ended, a key has no time limit unless --unique-for states one. That time counts
from the send. A delayed job holds its key at least until it is due.`

// addUniqueUntil adds the flag --unique-until and its help to a command.
func addUniqueUntil(c *cobra.Command, until *client.UniqueUntil) {
	c.Long += uniqueUntilHelp
	c.Flags().Var((*uniqueUntilFlag)(until), "unique-until", "until when a unique key is taken")
}

type uniqueUntilFlag client.UniqueUntil

var uniqueUntilRule = protocol.TopicRuleNumbered(protocol.TopicRuleUniqueUntil)

func (f *uniqueUntilFlag) String() string  { return string(*f) }
func (f *uniqueUntilFlag) Type() string    { return strings.Join(f.words(), "|") }
func (f *uniqueUntilFlag) words() []string { return uniqueUntilRule.Words }

func (f *uniqueUntilFlag) Set(word string) error {
	*f = uniqueUntilFlag(word)
	_, err := uniqueUntilRule.ParseWord(word)
	return err
}
