package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/nearest"
	"github.com/leasemq/leasemq/protocol"
)

// usageError is an error in the command line or the configuration. Its exit code is exitUsage.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

// otherWords maps the command names of other brokers and tools to leasemq's, for suggestions.
var otherWords = map[string]string{
	"publish": "send", "produce": "send", "push": "send", "put": "send", "enqueue": "send",
	"consume": "pop", "receive": "pop", "read": "pop", "dequeue": "pop", "subscribe": "pop", "browse": "peek", "tail": "peek",
	"server": "broker", "serve": "broker", "start": "broker", "run": "broker", "daemon": "broker",
	"queue": "topic", "consumer": "group", "subscription": "group", "status": "stats", "watch": "top", "monitor": "top", "htop": "top", "info": "stats", "metrics": "stats", "scheduled": "delay", "configuration": "config", "settings": "config",
	"list": "topic list", "ls": "topic list", "create": "topic create", "delete": "topic delete", "rm": "topic delete", "purge": "topic purge",
	"dead": "dlq", "deadletter": "dlq", "deadletters": "dlq", "dead-letters": "dlq", "failed": "dlq list", "redrive": "dlq retry",
	"leases": "lease list", "held": "lease list", "release": "lease release", "extend": "lease extend",
	"audit": "actions", "history": "actions", "who": "actions",
	"workers": "session list", "consumers": "session list", "fence": "session fence",
	"import":  "apply",
	"offsets": "group offsets", "lag": "group list",
	"cancel": "message cancel", "recall": "delay recall", "verify": "log verify", "dump": "log dump", "repair": "log repair",
}

// onlyCommands is the Args of a command that only has subcommands. It suggests a subcommand for an unknown word.
func onlyCommands(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	typed, meant := args[0], ""
	var names []string
	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() || sub.IsAdditionalHelpTopicCommand() {
			names = append(append(names, sub.Name()), sub.Aliases...)
		}
	}
	if other, known := otherWords[strings.ToLower(typed)]; known {
		if found, rest, err := c.Find(strings.Fields(other)); err == nil && found != c && len(rest) == 0 {
			meant = other
		}
	}
	if near, ok := nearest.Of(typed, names); ok && meant == "" {
		meant = near
	}
	return fmt.Errorf("unknown command %q for %q%s", typed, c.CommandPath(), suggestionText(meant))
}

func suggestionText(meant string) string {
	if meant == "" {
		return ""
	}
	return "; did you mean " + meant + "?"
}

// noArguments is the Args of a command that has flags only.
func noArguments(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	hint, name := "", "topic"
	aboutGroup := isRequired(c, "group") || strings.Contains(c.Use, "[--group G]")
	if c.Flags().Lookup(name) == nil || aboutGroup && !isRequired(c, "topic") {
		name = "group"
	}
	if _, err := parseDuration(args[0]); err == nil && c.Flags().Lookup("duration") != nil {
		name = "duration"
	}
	if f := c.Flags().Lookup(name); f != nil && !f.Changed {
		hint = suggestionText("--" + name + " " + args[0])
	}
	return fmt.Errorf("%q: '%s' takes only flags%s", args[0], c.CommandPath(), hint)
}

func isRequired(c *cobra.Command, flag string) bool {
	f := c.Flags().Lookup(flag)
	return f != nil && len(f.Annotations[cobra.BashCompOneRequiredFlag]) > 0
}

// oneArgument is the Args of a command with exactly one argument. what describes the argument in the error.
func oneArgument(what string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) != 1 {
			return fmt.Errorf("'%s' takes 1 arg, %s; it has %d", c.CommandPath(), what, len(args))
		}
		return nil
	}
}

// onePath is like oneArgument, but also refuses an empty argument, such as an unset variable in a script.
func onePath(what string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) != 1 || args[0] == "" {
			return fmt.Errorf("'%s' takes 1 arg, %s; it has %d", c.CommandPath(), what, len(args))
		}
		return nil
	}
}

// oneName is the Args of a command about one topic or group.
func oneName(kind string) cobra.PositionalArgs {
	return cobra.MatchAll(oneArgument("the name of a "+kind), func(_ *cobra.Command, args []string) error {
		return protocol.CheckExistingName(kind, args[0])
	})
}

// checkFlags rejects values of common flags that no command accepts. Commands thus need not check them, and the error
// does not depend on a running broker.
func checkFlags(c *cobra.Command) (err error) {
	c.Flags().Visit(func(f *pflag.Flag) { // visits only the flags that were given
		check, value := error(nil), f.Value.String()
		switch f.Name {
		case "topic", "group":
			if list, several := f.Value.(pflag.SliceValue); several {
				for _, name := range list.GetSlice() {
					check = cmp.Or(check, protocol.CheckExistingName(f.Name, name))
				}
			} else if !worksOnFiles(c) || !strings.HasPrefix(value, "#") { // commands on files also accept #id
				check = protocol.CheckExistingName(f.Name, value)
			}
		case "key", "tag", "order-key", "unique-key":
			if _, several := f.Value.(pflag.SliceValue); !several && len(value) > protocol.MaxFieldBytes {
				check = fmt.Errorf("%d bytes, limit %d", len(value), protocol.MaxFieldBytes)
			}
		case "queue":
			if n, _ := strconv.Atoi(value); n < -1 || n >= protocol.MaxQueuesPerTopic {
				check = fmt.Errorf("a queue from 0 to %d is needed, not %s", protocol.MaxQueuesPerTopic-1, value)
			}
		case "timeout":
			if value == "0s" {
				check = errDuration
			}
		}
		if check == nil && (value == "0" || value == "0s") {
			check = zeroSetting(c, f.Name)
		}
		if err == nil && check != nil {
			err = fmt.Errorf("--%s: %w", f.Name, check)
		}
	})
	return err
}

// zeroSetting returns the error for a flag of a create or update command that was set to 0, or nil if 0 is valid. The
// user means "none", but the broker would use the default or keep the current value.
func zeroSetting(c *cobra.Command, flag string) error {
	if c.Name() != "create" && c.Name() != "update" {
		return nil
	}
	switch flag {
	case "max-total", "max-age", "max-size", "max-per-key", "max-key-rate", "pause": // 0 is no limit, or no pause
		return nil
	case "max-renewals":
		return errors.New("1 is the least; -1 is for any number")
	case "back-off-min", "back-off-max":
		return errors.New("more than 0 is needed; --back-off none is for no wait")
	case "burst", "key-burst":
		return errors.New("1 is the least, which spaces the starts evenly")
	case "keep-results":
		return errors.New("1s is the least, which still serves a sender that waits for its job")
	case "queues":
		return fmt.Errorf("1 to %d are possible, not 0", protocol.MaxQueuesPerTopic)
	}
	return errors.New("more than 0 is needed; leave the flag out to use the default or keep the current value")
}

// worksOnFiles reports whether c works on files instead of connecting to a broker.
func worksOnFiles(c *cobra.Command) bool {
	return c.HasParent() && (c.Parent().Name() == "log" || c.Parent().Name() == "backup") || c.Name() == "restore" ||
		c.CommandPath() == "leasemq cluster status"
}

// withNearest adds a similar existing name to an error about an unknown topic, group or schedule.
func (a *app) withNearest(ctx context.Context, conn *client.Client, c *cobra.Command, args []string, err error) error {
	kind, list := "topic", topicNames
	if errors.Is(err, client.ErrGroupNotFound) {
		kind, list = "group", groupNames
	} else if errors.Is(err, client.ErrScheduleNotFound) {
		kind, list = "schedule", scheduleNames
	} else if !errors.Is(err, client.ErrTopicNotFound) {
		return err
	}
	var name string
	if f := c.Flags().Lookup(kind); f != nil {
		name = f.Value.String()
	} else if len(args) > 0 {
		name = args[0]
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	names, _ := list(ctx, conn)
	if near, ok := nearest.Of(name, names); ok {
		return fmt.Errorf("%w%s", err, suggestionText(near))
	}
	return err
}

// strictDefaults makes cobra's built-in commands "help" and "completion" reject unknown arguments, like all other
// commands.
func strictDefaults(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	for _, c := range root.Commands() {
		switch c.Name() {
		case "help":
			show := c.Run
			c.Run, c.RunE = nil, func(c *cobra.Command, args []string) error {
				if found, rest, err := root.Find(args); err != nil || len(rest) > 0 {
					return errors.Join(err, onlyCommands(found, rest))
				}
				show(c, args)
				return nil
			}
		case "completion":
			c.Short = "Print a shell completion script for commands, flags, topics and groups"
			c.Args = onlyCommands
			c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
		}
	}
}

// flagError rewrites pflag's errors. It suggests a similar name for an unknown flag, and explains an invalid value.
func flagError(c *cobra.Command, err error) error {
	if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok {
		name := unknown.GetSpecifiedName()
		if group := unknown.GetSpecifiedShortnames(); group != "" {
			if c.Flags().Lookup(group) != nil { // one dash instead of two, as in -topic
				return fmt.Errorf("unknown flag: -%s%s", group, suggestionText("--"+group))
			}
			return fmt.Errorf("unknown flag: -%s", group)
		}
		var names []string
		c.Flags().VisitAll(func(f *pflag.Flag) {
			if !f.Hidden {
				names = append(names, f.Name)
			}
		})
		near, ok := nearest.Of(name, names)
		if at := slices.IndexFunc(names, func(s string) bool { return len(name) > 2 && strings.HasPrefix(s, name) }); at >= 0 && !ok {
			near, ok = names[at], true
		}
		if ok {
			near = "--" + near
		}
		return fmt.Errorf("unknown flag: --%s%s", name, suggestionText(near))
	}
	if value, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		given := value.GetValue()
		if value.GetFlag().Name == "addr" {
			given = withoutPassword(given)
		}
		return fmt.Errorf("invalid argument %q for --%s: %w", given, value.GetFlag().Name, whyInvalid(value.GetFlag(), given, value.Unwrap()))
	}
	return err
}

// whyInvalid replaces a number's or a switch's error from a flag's Set method with a description of the valid values.
func whyInvalid(f *pflag.Flag, value string, err error) error {
	_, fromStrconv := errors.AsType[*strconv.NumError](err)
	_, isInteger := new(big.Int).SetString(value, 0)
	// The error of pflag's own integers has no type, and is the same for a number that is out of range.
	fromPflag := strings.HasSuffix(err.Error(), " integer")
	switch {
	case f.Value.Type() == "bool":
		return errors.New("true or false is needed")
	case errors.Is(err, strconv.ErrRange) || fromPflag && isInteger:
		return errors.New("the number is out of range")
	case fromStrconv || fromPflag:
		return errors.New("a whole number, like 8, is needed")
	}
	return err
}

// atLeastOne returns a usage error if the flag was given and its value n is less than 1.
func atLeastOne(c *cobra.Command, flag string, n int) error {
	if c.Flags().Changed(flag) && n < 1 {
		return usageError{fmt.Errorf("--%s %d: at least 1", flag, n)}
	}
	return nil
}
