package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/text/nearest"
	"github.com/leasemq/leasemq/protocol"
)

// A missing topic or group is created on first use, so that workers can start before senders. The command reports this,
// because the name may be a typo.

// firstUse describes a missing topic or group that the next request asks the broker to create.
type firstUse struct {
	name    string // such as "topic orders"
	created string // what the broker does if it agrees
	guess   string // a suggestion for the intended name, or ""
}

// noteFirstUse reports the outcome of the request that was to create u. u is nil if nothing was missing.
func (a *app) noteFirstUse(u *firstUse, err error) {
	switch {
	case u == nil:
	case err == nil:
		a.note("leasemq: %s did not exist: %s%s", u.name, u.created, u.guess)
	case u.guess != "":
		a.note("leasemq: %s did not exist%s", u.name, u.guess)
	}
}

// newTopic describes a missing topic. group is the group that is to read it, or empty.
func newTopic(ctx context.Context, c *client.Client, topic, group string) *firstUse {
	names, _ := topicNames(ctx, c) // on an error, the note has no suggestion
	guess := didYouMean(topic, names)
	if group != "" && slices.Contains(names, group) {
		guess = fmt.Sprintf("; %s is a topic: are --topic and --group swapped?", group)
	}
	made := fmt.Sprintf("with %d queues", defaultQueues)
	if of, dead := strings.CutPrefix(topic, protocol.DeadLetterPrefix); dead {
		made = "for the dead letters of group " + of
	}
	return &firstUse{"topic " + topic, "created it " + made, guess}
}

// topicIfNew returns newTopic if the topic is known to be missing, and nil otherwise. priority is that of the message
// that is to create the topic.
func (a *app) topicIfNew(ctx context.Context, c *client.Client, topic string, priority client.Priority) *firstUse {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	if _, err := c.Peek(ctx, topic, 0, math.MaxUint64, 1); errors.Is(err, client.ErrTopicNotFound) {
		u := newTopic(ctx, c, topic, "")
		if priority != client.PriorityNormal {
			u.created += " for each priority"
		}
		return u
	}
	return nil
}

// newGroup describes a missing group. from is the value of --from, or empty.
func newGroup(ctx context.Context, c *client.Client, group, from string) *firstUse {
	names, _ := groupNames(ctx, c)
	begins := "it begins with the oldest message"
	if from != "" && from != earliest {
		begins = "it begins at " + from
	}
	return &firstUse{"group " + group, "created it; " + begins, didYouMean(group, names)}
}

func didYouMean(name string, known []string) string {
	near, _ := nearest.Of(name, known)
	return suggestionText(near)
}
