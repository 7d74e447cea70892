package declare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/commandtext"
	"github.com/leasemq/leasemq/protocol"
)

// MaxUniqueFor is the longest window of a unique key.
const MaxUniqueFor = protocol.MaxUniqueForMs * time.Millisecond

// newTopicQueues is the number of queues of a topic that is created on first use.
const newTopicQueues = 8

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
	return plumbing.UniqueRule{Tag: r.Task, Until: protocol.UniqueUntil(until), ForMs: uint32(r.For.Milliseconds()), Declared: r.isStated()}
}

func lacksRoom(err error) bool {
	e, ok := errors.AsType[*client.StatusError](err)
	return ok && (e.Status == client.StatusLimitExceeded || e.Status == client.StatusStoreFull)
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
	case errors.Is(err, client.ErrNotAllowed):
		return fmt.Errorf("the worker's user needs the right \"manage topic:%s\" to set how long the topic remembers unique keys; "+
			"grant it, or have an operator run: %s", topic, r.topicCommands(topic, priorities))
	}
	return fmt.Errorf("cannot set how long the topic %s remembers unique keys: %w", topic, err)
}

// topicCommands returns the commands that do what TopicKeys does.
func (r KeyRule) topicCommands(topic string, priorities bool) string {
	create, update := "leasemq topic create "+commandtext.Word(topic)+" --if-not-exists", "leasemq topic update "+commandtext.Word(topic)
	if priorities {
		create += " --priorities"
	}
	if r.Until != "" {
		update += " --unique-until " + string(r.Until)
	}
	if r.For != 0 {
		update += " --unique-for " + protocol.TextOfMs(uint64(r.For.Milliseconds()))
	}
	return create + " && " + update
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
