package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// completionPatience bounds how long a shell waits for names from the broker.
const completionPatience = 500 * time.Millisecond

// nameList asks the broker for names.
type nameList func(context.Context, *client.Client) ([]string, error)

// asksForCompletion reports whether a shell has run the command to complete a word. Other commands skip addCompletion,
// which takes milliseconds and makes cobra keep the flags for the life of the process.
func asksForCompletion(args []string) bool {
	return slices.Contains(args, cobra.ShellCompRequestCmd) || slices.Contains(args, cobra.ShellCompNoDescRequestCmd)
}

// addCompletion lets shells complete the values of all flags and arguments below c.
func (a *app) addCompletion(c *cobra.Command) {
	if c.ValidArgsFunction == nil && c.Args != nil {
		c.ValidArgsFunction = cobra.NoFileCompletions
		if strings.HasSuffix(c.Use, " NAME") && c.Name() != "create" && c.Name() != "add" {
			c.ValidArgsFunction = a.completeName(map[string]nameList{"topic": topicNames, "group": groupNames, "user": userNames}[c.Parent().Name()])
		}
	}
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if _, has := c.GetFlagCompletionFunc(f.Name); has || f.Value.Type() == "bool" {
			return
		}
		c.RegisterFlagCompletionFunc(f.Name, a.completionOf(f))
	})
	for _, sub := range c.Commands() {
		a.addCompletion(sub)
	}
}

// completionOf returns the function that completes the values of a flag.
func (a *app) completionOf(f *pflag.Flag) cobra.CompletionFunc {
	switch f.Name {
	case "topic":
		return a.completeNames(topicNames)
	case "group":
		return a.completeNames(groupNames)
	case "file", "html", "config", "password-file":
		return cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault)
	case "data", "dir":
		return cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs)
	}
	if words, ok := f.Value.(interface{ words() []string }); ok {
		return cobra.FixedCompletions(words.words(), cobra.ShellCompDirectiveNoFileComp)
	}
	return cobra.NoFileCompletions
}

// completeName completes the only argument of a command.
func (a *app) completeName(list nameList) cobra.CompletionFunc {
	complete := a.completeNames(list)
	return func(c *cobra.Command, args []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return complete(c, args, typed)
	}
}

// completeNames returns a completion function that fetches names from the broker. On any error it silently offers
// nothing.
func (a *app) completeNames(list nameList) cobra.CompletionFunc {
	return func(c *cobra.Command, _ []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(c.Context()), completionPatience)
		defer cancel()
		addr, err := a.brokerAddr(c.Flags())
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		secured, err := a.secure.secured(c.Flags(), a.env)
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		conn, err := client.Dial(ctx, string(addr), withoutNotes(a.clientOptions(secured, "leasemq completion")))
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		defer conn.Close()
		names, _ := list(ctx, conn)
		return names, cobra.ShellCompDirectiveNoFileComp
	}
}

func topicNames(ctx context.Context, c *client.Client) (names []string, err error) {
	topics, err := c.ListTopics(ctx)
	for _, t := range topics {
		names = append(names, t.Name)
	}
	return names, err
}

func userNames(ctx context.Context, c *client.Client) (names []string, err error) {
	users, err := admin.Users(ctx, c)
	for _, u := range users {
		names = append(names, u.Name)
	}
	return names, err
}

func groupNames(ctx context.Context, c *client.Client) (names []string, err error) {
	groups, err := admin.ListGroups(ctx, c)
	for _, g := range groups {
		names = append(names, g.Name)
	}
	return names, err
}
