package main

import (
	"context"
	"crypto/tls"
	"maps"
	"regexp"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// benchData is what a broker stores in the topics of a benchmark. Workloads do not delete these topics, because the
// user names them, and they may hold other messages.
type benchData struct {
	messages map[string]uint64 // by topic, including delayed messages
	logBytes uint64            // all bytes that the broker has appended, or 0 if it does not tell
}

// benchTopicPattern matches --topic and the names that workloads derive from it.
func benchTopicPattern(s *bench.Settings) *regexp.Regexp {
	pattern := "^" + regexp.QuoteMeta(s.Topic) + "(-held|-live|-new|-plain)?"
	if s.Topics > 1 {
		pattern += `(-\d+)?`
	}
	return regexp.MustCompile(pattern + "$")
}

func (a *app) readBenchData(ctx context.Context, c *client.Client, s *bench.Settings) (benchData, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	data := benchData{messages: map[string]uint64{}}
	topics, err := c.ListTopics(ctx)
	if err != nil {
		return data, err
	}
	pattern := benchTopicPattern(s)
	for _, t := range topics {
		if !pattern.MatchString(t.Name) {
			continue
		}
		data.messages[t.Name] = t.Messages
		if rows, _ := c.Backlog(ctx, client.BacklogFilter{Topic: t.Name}); len(rows) > 0 {
			data.messages[t.Name] += rows[0].Delayed
		}
	}
	stats, _ := admin.Stats(ctx, c) // the user may lack the right
	for _, stat := range stats {
		if stat.Name == "log_appended" {
			data.logBytes = stat.Value
		}
	}
	return data, nil
}

// noteBenchData says what a run has left in the broker and how to remove it, even if the run was interrupted. It says
// nothing if the broker is gone.
func (a *app) noteBenchData(ctx context.Context, command *cobra.Command, secured *tls.Config, s *bench.Settings, before benchData) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.timeout)
	defer cancel()
	c, err := client.Dial(ctx, string(a.addr), a.clientOptions(secured, a.clientInfo()))
	if err != nil {
		return
	}
	defer c.Close()
	after, err := a.readBenchData(ctx, c, s)
	if err != nil {
		return
	}
	var added uint64
	var removals []string
	for _, topic := range slices.Sorted(maps.Keys(after.messages)) {
		earlier, existed := before.messages[topic]
		if existed && after.messages[topic] <= earlier {
			continue
		}
		added += after.messages[topic] - earlier
		verb := "delete"
		if existed {
			verb = "purge" // keeps the topic's settings and schedules
		}
		removal := "leasemq topic " + verb + " " + shellWord(topic) + connectionFlags(command)
		if earlier > 0 {
			removal += "  # also deletes " + counted(earlier, "message") + " from before this run"
		}
		removals = append(removals, removal)
	}
	if len(removals) == 0 {
		return
	}
	written := ""
	if before.logBytes > 0 && after.logBytes > before.logBytes {
		written = ", whose log grew by " + shownBytes(int64(after.logBytes-before.logBytes))
	}
	a.note("\nThis run left %s in the broker%s. To clean up, run:", counted(added, "message"), written)
	for _, removal := range removals {
		a.note("  %s", removal)
	}
}

// connectionFlags returns the givenConnectionFlags for a shell. A space precedes each flag.
func connectionFlags(c *cobra.Command) (flags string) {
	for _, f := range givenConnectionFlags(c) {
		flags += " --" + f.Name + "=" + shellWord(f.Value.String())
	}
	return flags
}

// givenConnectionFlags returns the given flags that another command needs to reach the same broker as the same user.
func givenConnectionFlags(c *cobra.Command) (flags []*pflag.Flag) {
	c.InheritedFlags().VisitAll(func(f *pflag.Flag) {
		if f.Changed && f.Name != "output" {
			flags = append(flags, f)
		}
	})
	return flags
}
