package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/nearest"
	"github.com/leasemq/leasemq/protocol"
)

// A topic or group that is missing is made on first use, so that workers may start before senders. Since the name may
// as well be mistyped, people are told.

// noteNewTopic says that topic will be made, and which one was meant perhaps. group is the one that is to read it, or
// empty.
func (a *app) noteNewTopic(ctx context.Context, c *client.Client, topic, group string) {
	names, _ := topicNames(ctx, c) // without them the note is shorter
	guess := didYouMean(topic, names)
	if group != "" && slices.Contains(names, group) {
		guess = fmt.Sprintf("; %s is a topic: are --topic and --group swapped?", group)
	}
	made := fmt.Sprintf("with %d queues", defaultQueues)
	if of, dead := strings.CutPrefix(topic, protocol.DeadLetterPrefix); dead {
		made = "for the dead letters of group " + of
	}
	a.note("leasemq: topic %s did not exist: making it, %s%s", topic, made, guess)
}

// noteIfNew is noteNewTopic if there is no such topic.
func (a *app) noteIfNew(ctx context.Context, c *client.Client, topic string) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	if _, err := c.Peek(ctx, topic, 0, math.MaxUint64, 1); errors.Is(err, client.ErrTopicNotFound) {
		a.noteNewTopic(ctx, c, topic, "")
	}
}

// noteNewGroup is noteNewTopic for a group. from is where it begins; empty: nobody has said.
func (a *app) noteNewGroup(ctx context.Context, c *client.Client, group, from string) {
	names, _ := groupNames(ctx, c)
	begins := "it begins with the oldest message"
	if from != "" && from != earliest {
		begins = "it begins at " + from
	}
	a.note("leasemq: group %s did not exist: making it; %s%s", group, begins, didYouMean(group, names))
}

func didYouMean(name string, known []string) string {
	near, _ := nearest.Of(name, known)
	return orRather(near)
}
