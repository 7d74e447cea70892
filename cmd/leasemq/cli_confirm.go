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

// deleteAliases are the aliases of every delete command.
var deleteAliases = []string{"rm", "remove", "del"}

// countPatience bounds the time spent counting what a deletion would lose.
const countPatience = 2 * time.Second

var errNothingDone = errors.New("nothing was done")

// isTerminal reports whether the reader or writer w is a terminal.
func isTerminal(w any) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

const askHelp = `At a terminal, the command asks for confirmation if messages would be lost, and once more if the
numbers have changed meanwhile. --yes skips the questions, and scripts are never asked.`

// withConfirmation is like asks, for a destructive command, and adds --yes to c. At a terminal it first calls lost,
// which describes what would be lost, and asks for confirmation unless the description is empty.
func (a *app) withConfirmation(
	c *cobra.Command, kind string, lost func(ctx context.Context, c *client.Client, name string) (string, error),
	f func(ctx context.Context, c *client.Client, name string) error,
) func(*cobra.Command, []string) error {
	var yes bool
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	verb := c.Name()
	return a.connects(func(ctx context.Context, c *client.Client, args []string) error {
		name := args[0]
		if !yes && isTerminal(a.stdin) && isTerminal(a.stderr) {
			err := a.confirmLoss(ctx, fmt.Sprintf("%s %s %s", verb, kind, name), func() string {
				counting, cancel := context.WithTimeout(ctx, countPatience)
				defer cancel()
				what, err := lost(counting, c, name)
				// The deletion itself reports a missing topic or group.
				missing := errors.Is(err, client.ErrTopicNotFound) || errors.Is(err, client.ErrGroupNotFound)
				if err != nil && !missing {
					return fmt.Sprintf("What would be lost could not be counted (%s).", inWords(err))
				}
				return what
			})
			if err != nil {
				return err
			}
		}
		ctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		return f(ctx, c, name)
	})
}

// confirmLoss asks about a deletion, unless describe returns "". A deletion cannot spare what has arrived since the
// question, so a changed description needs a second answer. That one covers later arrivals, because a busy topic never
// stops changing.
func (a *app) confirmLoss(ctx context.Context, question string, describe func() string) error {
	asked := describe()
	if asked == "" {
		return nil
	}
	if err := a.confirm(ctx, asked+" "+question); err != nil {
		return err
	}
	current := describe()
	if current == asked || current == "" {
		return nil
	}
	return a.confirm(ctx, fmt.Sprintf("That has changed: %s Whatever else arrives until you answer is lost too. %s", current, question))
}

// confirm asks a yes/no question at the terminal. It returns errNothingDone unless the answer is yes.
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

// lostOfTopic describes the messages of a topic and the groups that still need them. It returns "" if nothing would be
// lost.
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
		delayed, hidden = rows[i].Delayed, rows[i].HiddenGroups // the same in every row of the topic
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

// lostOfGroup describes the open messages and the dead letters of a group. It returns "" if there are none.
func lostOfGroup(ctx context.Context, c *client.Client, group string) (string, error) {
	rows, err := c.Backlog(ctx, client.BacklogFilter{Group: group})
	if err != nil {
		return "", err
	}
	topics, sum := 0, client.Backlog{}
	for i := range rows {
		sum.Dead += rows[i].Dead
		if rows[i].Open > 0 {
			topics++
			sum.Open += rows[i].Open
			sum.Filtered = sum.Filtered || rows[i].Filtered
		}
	}
	var lost []string
	if topics > 0 {
		noun := "messages"
		if sum.Open == 1 {
			noun = "message"
		}
		lost = append(lost, fmt.Sprintf("has not finished %s %s of %s", openOf(sum), noun, counted(topics, "topic")))
	}
	if sum.Dead > 0 {
		lost = append(lost, "has "+counted(sum.Dead, "dead letter"))
	}
	if len(lost) == 0 {
		return "", nil
	}
	return group + " " + strings.Join(lost, ", and ") + ".", nil
}

// openOf formats the number of open messages, with "up to" if it is an upper bound.
func openOf(x client.Backlog) string {
	if x.Filtered {
		return fmt.Sprintf("up to %d", x.Open)
	}
	return fmt.Sprint(x.Open)
}
