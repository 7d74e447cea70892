package declare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// MaxUniqueFor is the longest window of a unique key.
const MaxUniqueFor = protocol.MaxUniqueForMs * time.Millisecond

const (
	// newTopicQueues is the number of queues of a topic that is created on first use.
	newTopicQueues = 8
	// keysRetryInterval is how often a worker offers its rules to a broker that has no room for them.
	keysRetryInterval = 5 * time.Second
)

var uniqueUntilRule = protocol.TopicRuleNumbered(protocol.TopicRuleUniqueUntil)

// IsUniqueUntil reports whether until is empty or one of the constants of its type.
func IsUniqueUntil(until client.UniqueUntil) bool {
	return until == "" || slices.Contains(uniqueUntilRule.Words, string(until))
}

// KeyRule is what a program states about the unique keys of one task. A zero field is not stated, and a task that states
// neither follows its topic.
type KeyRule struct {
	Task  string
	For   time.Duration
	Until client.UniqueUntil
}

func (r KeyRule) isStated() bool { return r.For != 0 || r.Until != "" }

func (r KeyRule) wire() plumbing.UniqueRule {
	until, _ := uniqueUntilRule.ParseWord(string(r.Until)) // an empty word gives window
	return plumbing.UniqueRule{Tag: r.Task, Until: protocol.UniqueUntil(until), ForMs: uint32(r.For.Milliseconds()), Declared: true}
}

// Keys is what a program states about the unique keys of one topic. It has a rule for each of the program's tasks.
type Keys struct {
	Topic      string
	Priorities bool // a missing topic gets priorities
	Rules      []KeyRule
}

// Apply makes the broker store the stated rules, and removes the declared rules of the tasks that state none. It creates a
// missing topic, and waits for a broker that is down until ctx ends. It returns an error if a task would run with another
// rule than it states, because the user may not change the topic.
//
// If the broker has no room for the rules, Apply returns pending, and the caller should run Retry.
func (k Keys) Apply(ctx context.Context, c *client.Client, log *slog.Logger) (pending bool, err error) {
	log = log.With("topic", k.Topic)
	err = untilAnswered(ctx, log, "cannot store the rules for unique keys; retrying", func() error { return k.store(ctx, c, log) })
	switch {
	case err == nil || ctx.Err() != nil:
		return false, nil
	case lacksRoom(err): // the worker must start, because its acks can free the disk
		log.Warn("the broker has no room for the tasks' rules for unique keys; retrying while jobs run", "error", err)
		return true, nil
	}
	return false, err
}

// Retry offers the rules to the broker until it stores them, it refuses them for good, or ctx ends.
func (k Keys) Retry(ctx context.Context, c *client.Client, log *slog.Logger) {
	log = log.With("topic", k.Topic)
	for {
		select {
		case <-time.After(keysRetryInterval):
		case <-ctx.Done():
			return
		}
		switch err := k.store(ctx, c, log); {
		case err == nil || ctx.Err() != nil || errors.Is(err, client.ErrClosed):
			return
		case isFinal(err) && !lacksRoom(err):
			log.Error("cannot store the rules for unique keys", "error", err)
			return
		}
	}
}

func lacksRoom(err error) bool {
	e, ok := errors.AsType[*client.StatusError](err)
	return ok && (e.Status == client.StatusLimitExceeded || e.Status == client.StatusStoreFull)
}

// store makes one attempt. It looks first, because a user who may only consume is not allowed to change the topic.
func (k Keys) store(ctx context.Context, c *client.Client, log *slog.Logger) error {
	has, err := plumbing.UniqueRules(ctx, c, k.Topic)
	switch missing := errors.Is(err, client.ErrTopicNotFound); {
	case (missing || errors.Is(err, client.ErrNotAllowed)) && !slices.ContainsFunc(k.Rules, KeyRule.isStated):
		return nil
	case missing:
		err = c.CreateTopicWith(ctx, k.Topic, client.TopicOptions{Queues: newTopicQueues, Priorities: k.Priorities})
		if err != nil && !errors.Is(err, client.ErrExists) {
			return fmt.Errorf("cannot create the topic %s for its rules for unique keys: %w", k.Topic, err)
		}
	case err != nil:
		return fmt.Errorf("cannot read the rules for the unique keys of the topic %s: %w", k.Topic, err)
	}
	var changed []plumbing.UniqueRule
	var removed []string
	for _, r := range k.Rules {
		if stored := has.Of(r.Task); r.isStated() && stored != r.wire() {
			changed = append(changed, r.wire())
		} else if !r.isStated() && stored.Declared {
			removed = append(removed, r.Task)
		}
	}
	err = plumbing.SetUniqueRules(ctx, c, k.Topic, changed, removed...)
	if errors.Is(err, client.ErrNotAllowed) {
		return k.refusal(&has, changed, err)
	}
	if err == nil && len(changed)+len(removed) > 0 {
		log.Info("stored the tasks' rules for unique keys", "changed", len(changed), "removed", len(removed))
	}
	return err
}

// refusal returns the error for a user who may not store the changed rules. It is nil if the topic's own rule does the
// same. A rule that no task states any more is left to the operator.
func (k Keys) refusal(has *protocol.ListUniqueRulesAnswer, changed []plumbing.UniqueRule, cause error) error {
	var commands []string
	for _, r := range changed {
		got := has.Of(r.Tag)
		if got.Until == r.Until && (got.ForMs == r.ForMs || got.Tag == "" && r.ForMs == 0) {
			continue
		}
		command := fmt.Sprintf("leasemq topic unique %s --tag '%s' --unique-until %s", k.Topic, r.Tag, r.Until)
		if r.ForMs != 0 {
			command += " --unique-for " + protocol.TextOfMs(uint64(r.ForMs))
		}
		commands = append(commands, command)
	}
	if commands == nil {
		return nil
	}
	return fmt.Errorf("cannot store the tasks' rules for unique keys: %w; grant that right, or have an operator run: %s",
		cause, strings.Join(commands, " && "))
}

// TopicKeys gives a topic itself the stated parts of a rule. A missing topic is created, with priorities if those are
// wanted. TopicKeys waits for a broker that is down, and returns nil if ctx ends.
func TopicKeys(ctx context.Context, c *client.Client, log *slog.Logger, topic string, r KeyRule, priorities bool) error {
	if !r.isStated() {
		return nil
	}
	change := client.TopicOptions{UniqueKeyFor: r.For, UniqueUntil: r.Until}
	err := untilAnswered(ctx, log, "cannot set how long a topic remembers unique keys; retrying", func() error {
		has, exists, err := readTopicKeys(ctx, c, topic) // a user who may only consume is not allowed to change the topic
		switch {
		case err != nil:
			return err
		case !exists:
			o := change
			o.Queues, o.Priorities = newTopicQueues, priorities
			if err := c.CreateTopicWith(ctx, topic, o); !errors.Is(err, client.ErrExists) {
				return err
			}
		case has == KeyRule{For: cmp.Or(r.For, has.For), Until: cmp.Or(r.Until, has.Until)}:
			return nil
		}
		return c.UpdateTopicWith(ctx, topic, change)
	})
	switch {
	case err == nil || ctx.Err() != nil:
		return nil
	case lacksRoom(err): // the worker must start, because its acks can free the disk
		log.Error("the topic keeps its rule for unique keys", "error", err)
		return nil
	}
	return fmt.Errorf("cannot set how long the topic %s remembers unique keys: %w", topic, err)
}

// readTopicKeys also reports a topic as missing if the user may not see it.
func readTopicKeys(ctx context.Context, c *client.Client, topic string) (has KeyRule, exists bool, err error) {
	rules, err := plumbing.UniqueRules(ctx, c, topic)
	if errors.Is(err, client.ErrTopicNotFound) || errors.Is(err, client.ErrNotAllowed) {
		return has, false, nil
	}
	own := rules.Topic
	return KeyRule{For: time.Duration(own.ForMs) * time.Millisecond, Until: client.UniqueUntil(own.Until.String())}, err == nil, err
}
