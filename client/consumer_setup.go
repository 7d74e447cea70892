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

	"github.com/leasemq/leasemq/internal/text/nearest"
	"github.com/leasemq/leasemq/protocol"
)

// register retries Client.Register until it succeeds. Before each attempt it calls announce, unless that is nil. If the group
// is missing and ConsumerOptions.Create is set, it creates the group with the given rules. All attempts use one nonce, so the
// broker treats them as one registration. It returns nil, nil if ctx ends.
func (k *Consumer) register(ctx context.Context, o *RegisterOptions, rules protocol.GroupRules, announce func() error, wait *backOff, logRetry func(string, error)) (*Session, error) {
	for {
		var s *Session
		err := k.awaitFilter(ctx, announce, logRetry)
		if err == nil {
			s, err = k.client.Register(ctx, k.group, *o)
		}
		if k.opts.Create && errors.Is(err, ErrGroupNotFound) {
			if err = k.client.putGroup(ctx, protocol.OpCreateGroup, k.group, rules); err == nil || errors.Is(err, ErrExists) {
				continue
			}
		}
		switch {
		case err == nil:
			return s, nil
		case ctx.Err() != nil:
			return nil, nil
		case endsRun(err):
			return nil, err
		}
		logRetry("cannot register", err)
		if !pause(ctx, wait.next()) {
			return nil, nil
		}
	}
}

// topicLookupTimeout limits the requests that only serve to log or hint at a missing topic or group.
const topicLookupTimeout = time.Second

// askForTopic checks before the first pop whether the topic exists, and logs if that pop is going to create it.
// Otherwise a consumer with a mistyped topic name would wait forever without any message.
func (k *Consumer) askForTopic(ctx context.Context, log *slog.Logger, notes *sync.WaitGroup) {
	if !k.opts.Create {
		return
	}
	soon, cancel := context.WithTimeout(ctx, topicLookupTimeout)
	defer cancel()
	if errors.Is(k.lookForTopic(soon), ErrTopicNotFound) {
		notes.Go(func() { k.reportNewTopic(ctx, log) })
	}
}

// lookForTopic returns nil if the topic exists.
func (k *Consumer) lookForTopic(ctx context.Context) error {
	_, err := k.client.Peek(ctx, k.topic, 0, math.MaxUint64, 1) // an offset beyond every message
	return err
}

// newTopicQueues is the number of queues that the broker gives a topic which is created on first use.
const newTopicQueues = 8

// createTopicWithPriorities creates a missing topic before the first pop would create it without priorities. If the
// user may not do that, it leaves the topic to the pop, which also reports the errors that end the run.
func (k *Consumer) createTopicWithPriorities(ctx context.Context, logRetry func(string, error)) {
	var wait backOff
	for k.lookForTopic(ctx) != nil {
		err := k.client.CreateTopicWith(ctx, k.topic, TopicOptions{Queues: newTopicQueues, Priorities: true})
		e, refused := errors.AsType[*StatusError](err)
		final := []Status{StatusTopicExists, StatusNotAllowed, StatusInvalid}
		if err == nil || ctx.Err() != nil || endsRun(err) || refused && slices.Contains(final, e.Status) {
			return
		}
		logRetry("cannot create the topic", err)
		pause(ctx, wait.next())
	}
}

// reportNewTopic logs that the first pop will create the topic, with a hint if an existing topic has a similar name.
func (k *Consumer) reportNewTopic(ctx context.Context, log *slog.Logger) {
	const what = "asking the broker to create the topic, which did not exist"
	if hint := k.topicHint(ctx); hint != "" {
		log.Warn(what, "hint", hint)
	} else {
		log.Info(what)
	}
}

// withHint adds advice to the error that ends a run: a similar topic or group name, or how to fix the group's mode.
func (k *Consumer) withHint(ctx context.Context, err error) error {
	e, ok := err.(*StatusError)
	if ok && e.Status == StatusGroupModeConflict {
		return k.withGroupMode(e)
	}
	if !ok || e.Status != StatusTopicNotFound && e.Status != StatusGroupNotFound {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, topicLookupTimeout)
	defer cancel()
	hint := ""
	if e.Status == StatusTopicNotFound {
		hint = k.topicHint(ctx)
	} else {
		hint = k.groupHint(ctx)
	}
	hinted := *e
	if hint != "" {
		hinted.Message += "; " + hint
	}
	if hint != "" || k.opts.Create {
		hinted.remedy = ""
	}
	return &hinted
}

// withGroupMode explains how to fix a GROUP_MODE_CONFLICT, which means that Run or RunAssigned does not match the
// group.
func (k *Consumer) withGroupMode(e *StatusError) error {
	hinted := *e
	if protocol.Opcode(e.Op) == protocol.OpPop {
		hinted.Message = fmt.Sprintf("the queues of the group are assigned to its consumers: use RunAssigned, or \"leasemq group update %s --assigned=false\" while it has no consumer", k.group)
	} else {
		hinted.Message = fmt.Sprintf("the group does not assign queues: use Run, or \"leasemq group update %s "+
			"--assigned\" while it has no consumer", k.group)
	}
	return &hinted
}

// topicHint suggests an existing topic that the user may have meant, or returns an empty string.
func (k *Consumer) topicHint(ctx context.Context) string {
	topics, _ := k.client.ListTopics(ctx) // on an error there is just no hint
	names := make([]string, len(topics))
	for i := range topics {
		names[i] = topics[i].Name
	}
	return nameHint("topic", k.topic, k.group, names)
}

// groupHint is like topicHint, for the group.
func (k *Consumer) groupHint(ctx context.Context) string {
	groups, _ := k.client.listGroups(ctx)
	names := make([]string, len(groups))
	for i := range groups {
		names[i] = groups[i].Name
	}
	return nameHint("group", k.group, k.topic, names)
}

// nameHint suggests the entry of names that is similar to name. Failing that, it points out if other is in names, which
// suggests that the group and topic arguments are swapped.
func nameHint(kind, name, other string, names []string) string {
	if near, ok := nearest.Of(name, names); ok {
		return fmt.Sprintf("did you mean %s?", near)
	}
	if other != name && slices.Contains(names, other) {
		return fmt.Sprintf("%s is a %s: are group and topic swapped?", other, kind)
	}
	return ""
}
