package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/leasemq/leasemq/client"
)

// deleteAliases are other names of a command that deletes.
var deleteAliases = []string{"rm", "remove", "del"}

// countPatience bounds how long it is counted what a deletion would take.
const countPatience = 2 * time.Second

var errNothingDone = errors.New("nothing was done")

// isTerminal tells whether somebody may be reading what is written to w, or typing what is read from it.
func isTerminal(w any) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

const askHelp = `At a terminal, the command asks for confirmation if messages would be lost. --yes skips the
question, and scripts are never asked.`

// afterQuestion is asks for a command that takes messages away. lost says which; nothing: there is no question.
func (a *app) afterQuestion(
	c *cobra.Command, kind string, lost func(ctx context.Context, c *client.Client, name string) (string, error),
	f func(ctx context.Context, c *client.Client, name string) error,
) func(*cobra.Command, []string) error {
	var yes bool
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	verb := c.Name()
	return a.connects(func(ctx context.Context, c *client.Client, args []string) error {
		name := args[0]
		if !yes && isTerminal(a.stdin) && isTerminal(a.stderr) {
			counting, cancel := context.WithTimeout(ctx, countPatience)
			defer cancel()
			what, err := lost(counting, c, name)
			// Of what is missing the deletion itself will tell.
			missing := errors.Is(err, client.ErrTopicNotFound) || errors.Is(err, client.ErrGroupNotFound)
			if err != nil && !missing {
				what = fmt.Sprintf("What would be lost could not be counted (%s).", inWords(err))
			}
			if what != "" {
				if err := a.confirm(ctx, fmt.Sprintf("%s %s %s %s", what, verb, kind, name)); err != nil {
					return err
				}
			}
		}
		ctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		return f(ctx, c, name)
	})
}

// confirm asks at the terminal whether to go on.
func (a *app) confirm(ctx context.Context, question string) error {
	fmt.Fprintf(a.stderr, "%s? [y/N] ", question)
	typed := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(a.stdin).ReadString('\n')
		typed <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case answer := <-typed:
		if answer == "y" || answer == "yes" {
			return nil
		}
		return errNothingDone
	case <-ctx.Done():
		io.WriteString(a.stderr, "\n")
		return context.Cause(ctx)
	}
}

// lostOfTopic says which messages of a topic are there, and which groups still need some.
func lostOfTopic(ctx context.Context, c *client.Client, topic string) (string, error) {
	rows, err := c.Backlog(ctx, client.BacklogFilter{Topic: topic})
	if err != nil {
		return "", err
	}
	topics, err := c.ListTopics(ctx)
	if err != nil {
		return "", err
	}
	var messages, delayed uint64
	for _, t := range topics {
		if t.Name == topic {
			messages = t.Messages
		}
	}
	var needed []string
	hidden := 0
	for i := range rows {
		delayed, hidden = rows[i].Delayed, rows[i].HiddenGroups // of the topic: the same in each row
		if rows[i].Open > 0 {
			needed = append(needed, fmt.Sprintf("%s (%s)", rows[i].Group, openOf(rows[i])))
		}
	}
	if messages+delayed == 0 && len(needed)+hidden == 0 {
		return "", nil
	}
	text := fmt.Sprintf("%s has %s", topic, counted(messages, "message"))
	if delayed > 0 {
		text += fmt.Sprintf(", and %d delayed", delayed)
	}
	if len(needed) > 0 {
		text += "; not done yet in " + strings.Join(needed, ", ")
	}
	if hidden > 0 {
		text += "; it is read by " + hiddenGroupsText(hidden)
	}
	return text + ".", nil
}

// lostOfGroup says how many messages a group has not settled.
func lostOfGroup(ctx context.Context, c *client.Client, group string) (string, error) {
	rows, err := c.Backlog(ctx, client.BacklogFilter{Group: group})
	if err != nil {
		return "", err
	}
	topics, sum := 0, client.Backlog{}
	for i := range rows {
		if rows[i].Open > 0 {
			topics++
			sum.Open += rows[i].Open
			sum.Filtered = sum.Filtered || rows[i].Filtered
		}
	}
	if topics == 0 {
		return "", nil
	}
	noun := "messages"
	if sum.Open == 1 {
		noun = "message"
	}
	return fmt.Sprintf("%s has not finished %s %s of %s.", group, openOf(sum), noun, counted(topics, "topic")), nil
}

// openOf is how many messages a group has not settled, in words.
func openOf(x client.Backlog) string {
	if x.Filtered {
		return fmt.Sprintf("up to %d", x.Open)
	}
	return fmt.Sprint(x.Open)
}
