package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/nearest"
	"github.com/leasemq/leasemq/protocol"
)

// topicPatience is how long the first pop waits for the answer of askForTopic.
const topicPatience = time.Second

// askForTopic asks, before the first pop, whether the topic exists: that pop makes it if it does not. A mistyped name
// would otherwise wait for ever without a word.
func (k *Consumer) askForTopic(ctx context.Context, log *slog.Logger, notes *sync.WaitGroup) {
	if !k.opts.Create {
		return
	}
	soon, cancel := context.WithTimeout(ctx, topicPatience)
	defer cancel()
	_, err := k.client.Peek(soon, k.topic, 0, math.MaxUint64, 1) // behind every message
	if errors.Is(err, ErrTopicNotFound) {
		notes.Go(func() { k.reportNewTopic(ctx, log) })
	}
}

// reportNewTopic logs that the first pop asks for a new topic, and which one may have been meant.
func (k *Consumer) reportNewTopic(ctx context.Context, log *slog.Logger) {
	const what = "asking the broker to create the topic, which did not exist"
	if hint := k.topicMeant(ctx); hint != "" {
		log.Warn(what, "hint", hint)
	} else {
		log.Info(what)
	}
}

// withHint adds to err, with which the run ends, which topic or group may have been meant.
func (k *Consumer) withHint(ctx context.Context, err error) error {
	e, ok := err.(*StatusError)
	if ok && e.Status == protocol.GroupModeConflict {
		return k.withGroupMode(e)
	}
	if !ok || e.Status != protocol.TopicNotFound && e.Status != protocol.GroupNotFound {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, topicPatience)
	defer cancel()
	hint := ""
	if e.Status == protocol.TopicNotFound {
		hint = k.topicMeant(ctx)
	} else {
		hint = k.groupMeant(ctx)
	}
	if hint == "" {
		return err
	}
	hinted := *e
	hinted.Message += "; " + hint
	return &hinted
}

// withGroupMode says what to do about a refusal because the group works in the other way.
func (k *Consumer) withGroupMode(e *StatusError) error {
	hinted := *e
	if e.Op == protocol.OpPop {
		hinted.Message = fmt.Sprintf("the queues of the group are assigned to its consumers: use RunAssigned, or \"leasemq group update %s --assigned=false\" while it has no consumer", k.group)
	} else {
		hinted.Message = fmt.Sprintf("the group does not assign queues: use Run, or \"leasemq group update %s "+
			"--assigned\" while it has no consumer", k.group)
	}
	return &hinted
}

// topicMeant is a question about the topic of the run, which is missing or was; empty: there is none like it.
func (k *Consumer) topicMeant(ctx context.Context) string {
	topics, _ := k.client.ListTopics(ctx) // without them there is no hint
	names := make([]string, len(topics))
	for i := range topics {
		names[i] = topics[i].Name
	}
	return meant("topic", k.topic, k.group, names)
}

// groupMeant is topicMeant for the group.
func (k *Consumer) groupMeant(ctx context.Context) string {
	groups, _ := k.client.ListGroups(ctx)
	names := make([]string, len(groups))
	for i := range groups {
		names[i] = groups[i].Name
	}
	return meant("group", k.group, k.topic, names)
}

// meant asks whether one of the names there are was meant by name, or whether other, which was given beside it, is one.
func meant(kind, name, other string, names []string) string {
	if near, ok := nearest.Of(name, names); ok {
		return fmt.Sprintf("did you mean %s?", near)
	}
	if other != name && slices.Contains(names, other) {
		return fmt.Sprintf("%s is a %s: are group and topic swapped?", other, kind)
	}
	return ""
}
