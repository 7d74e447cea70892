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
	"github.com/leasemq/leasemq/protocol"
)

// MaxUniqueFor is the longest time for which a topic remembers a unique key.
const MaxUniqueFor = protocol.MaxUniqueForMs * time.Millisecond

// newTopicQueues is the number of queues of a topic that is created on first use.
const newTopicQueues = 8

// IsUniqueUntil reports whether until is empty or one of the constants of its type.
func IsUniqueUntil(until client.UniqueUntil) bool {
	return until == "" || slices.Contains(protocol.TopicRuleNumbered(protocol.TopicRuleUniqueUntil).Words, string(until))
}

// KeyRule is what a program states about the unique keys of one task, or of all its tasks of a topic. A zero field is
// not stated.
type KeyRule struct {
	Task  string // empty for all tasks
	For   time.Duration
	Until client.UniqueUntil
	// Strict makes it an error if any rule of the topic gets less than it asks for.
	Strict bool
}

// untilByStrength orders the values of UniqueUntil by how long a key drops duplicates.
var untilByStrength = []client.UniqueUntil{client.UniqueUntilStarted, client.UniqueUntilEnded, client.UniqueUntilWindow}

// keySettings are the settings of a topic for unique keys. A zero field is unknown.
type keySettings struct {
	uniqueFor time.Duration
	until     client.UniqueUntil
}

// asked returns the settings that r would get on a topic of its own.
func (r *KeyRule) asked() keySettings {
	until, defaultMs := cmp.Or(r.Until, client.UniqueUntilWindow), protocol.DefaultUniqueJobMs
	if until == client.UniqueUntilWindow {
		defaultMs = protocol.DefaultUniqueKeyMs
	}
	return keySettings{cmp.Or(r.For, time.Duration(defaultMs)*time.Millisecond), until}
}

func (s keySettings) freesEarlierThan(other keySettings) bool {
	return s.until != "" && slices.Index(untilByStrength, s.until) < slices.Index(untilByStrength, other.until)
}

func (s keySettings) expiresEarlierThan(other keySettings) bool {
	return s.uniqueFor != 0 && s.uniqueFor < other.uniqueFor
}

// Keys is what a program states about the unique keys of one topic.
type Keys struct {
	Topic string
	Rules []KeyRule
}

// Options returns the settings that the rules give the topic: the longest For, and the Until of all that state one. The
// error matches client.ErrInvalid if two rules differ in Until, or if one is strict and they contradict each other.
func (k Keys) Options() (client.TopicOptions, error) {
	var o client.TopicOptions
	var statedBy string
	for _, rule := range k.Rules {
		o.UniqueKeyFor = max(o.UniqueKeyFor, rule.For)
		if o.UniqueUntil == "" {
			o.UniqueUntil, statedBy = rule.Until, rule.Task
		} else if rule.Until != "" && rule.Until != o.UniqueUntil {
			return o, fmt.Errorf("%w: the tasks %q and %q share the topic %s, but differ in UniqueUntil; "+
				"give one of them its own task.Topic", client.ErrInvalid, statedBy, rule.Task, k.Topic)
		}
	}
	if found := k.contradictions(o); found != nil && k.isStrict() {
		return o, fmt.Errorf("%w: %w", client.ErrInvalid, errors.Join(found...))
	}
	return o, nil
}

func (k Keys) isStrict() bool {
	return slices.ContainsFunc(k.Rules, func(r KeyRule) bool { return r.Strict })
}

// contradictions returns an error for each rule that gets less than it asks for, because another rule has stated o.
func (k Keys) contradictions(o client.TopicOptions) []error {
	return k.shortfalls(keySettings{o.UniqueKeyFor, o.UniqueUntil}, func(states func(KeyRule) bool, _ string) string {
		other := k.Rules[slices.IndexFunc(k.Rules, states)].Task
		return fmt.Sprintf("the task %q declares that for the whole topic; "+
			"give one of the two its own task.Topic, or give both the same UniqueFor and UniqueUntil", other)
	})
}

// shortfalls returns an error for each rule that gets less than it asks for from a topic with the settings has. explain
// returns the cause and the remedy. It gets a test for the rules that state the harmful setting, and the flags of
// "leasemq topic update" that would undo it.
func (k Keys) shortfalls(has keySettings, explain func(states func(KeyRule) bool, flags string) string) (found []error) {
	for _, rule := range k.Rules {
		who, asked := "this program asks", rule.asked()
		if rule.Task != "" {
			who = fmt.Sprintf("the task %q asks", rule.Task)
		}
		switch {
		case rule.For == 0 && rule.Until == "":
		case has.freesEarlierThan(asked):
			why := explain(func(r KeyRule) bool { return r.Until == has.until }, fmt.Sprintf("--unique-until %s", asked.until))
			found = append(found, fmt.Errorf("%s for keys that last %s, but the topic %s frees a key when its job has %s: %s",
				who, asked, k.Topic, has.until, why))
		case has.expiresEarlierThan(asked):
			why := explain(func(r KeyRule) bool { return r.For == has.uniqueFor }, "--unique-for "+textOf(asked.uniqueFor))
			found = append(found, fmt.Errorf("%s for keys that last %s, but the topic %s forgets a key after %s: %s",
				who, asked, k.Topic, textOf(has.uniqueFor), why))
		}
	}
	return found
}

// String says how long a key lasts.
func (s keySettings) String() string {
	if s.until == client.UniqueUntilWindow {
		return textOf(s.uniqueFor)
	}
	return fmt.Sprintf("until their job has %s (at most %s)", s.until, textOf(s.uniqueFor))
}

func textOf(d time.Duration) string { return protocol.TextOfMs(uint64(d.Milliseconds())) }

// Apply gives the topic the settings of Options, unless they are zero. A missing topic is created, with priorities if
// those are wanted. Unlike the rules of a group, this also changes an existing topic, because a sender usually creates
// the topic before any worker starts. Apply waits for a broker that is down until ctx ends.
//
// Apply logs a refusal, and each rule that gets less than it asks for. If a rule is strict, it returns these as an
// error instead. It also returns the errors of Options.
func (k Keys) Apply(ctx context.Context, c *client.Client, log *slog.Logger, priorities bool) error {
	o, err := k.Options()
	if err != nil || o == (client.TopicOptions{}) {
		return err
	}
	log = log.With("topic", k.Topic)
	found := k.contradictions(o)
	has, err := setKeys(ctx, c, withSettings(log, o), k.Topic, o, priorities)
	switch {
	case ctx.Err() != nil:
		return nil
	case err != nil && k.isStrict():
		return fmt.Errorf("cannot set how long the topic %s remembers unique keys: %w", k.Topic, err)
	case err != nil:
		withSettings(log, o).Error("cannot set how long a topic remembers unique keys; it keeps its time", "error", err)
	case found == nil:
		found = k.shortfalls(has, func(_ func(KeyRule) bool, flags string) string {
			return fmt.Sprintf("another program, an earlier deployment or an operator has set that; use a topic of its own, "+
				"declare both settings, or run leasemq topic update %s %s", k.Topic, flags)
		})
	}
	if k.isStrict() {
		return errors.Join(found...)
	}
	for _, err := range found {
		log.Warn("unique keys give less protection than was declared, so a job can run twice", "error", err)
	}
	return nil
}

func withSettings(log *slog.Logger, o client.TopicOptions) *slog.Logger {
	if o.UniqueKeyFor != 0 {
		log = log.With("unique_for", o.UniqueKeyFor)
	}
	if o.UniqueUntil != "" {
		log = log.With("unique_until", o.UniqueUntil)
	}
	return log
}

// setKeys creates or changes a topic so that it has the settings of change, and returns all its settings for keys.
func setKeys(
	ctx context.Context, c *client.Client, log *slog.Logger, topic string, change client.TopicOptions, priorities bool,
) (has keySettings, err error) {
	err = untilAnswered(ctx, log, "cannot set how long a topic remembers unique keys; retrying", func() (err error) {
		// It looks first, because a user who may only consume is not allowed to change the topic.
		if has, err = readKeySettings(ctx, c, topic); err != nil {
			return err
		}
		before := has
		if before.uniqueFor == 0 {
			o := change
			o.Queues, o.Priorities = newTopicQueues, priorities
			if err := c.CreateTopicWith(ctx, topic, o); !errors.Is(err, client.ErrExists) {
				return err
			}
		} else if before == (keySettings{cmp.Or(change.UniqueKeyFor, before.uniqueFor), cmp.Or(change.UniqueUntil, before.until)}) {
			return nil
		}
		if err := c.UpdateTopicWith(ctx, topic, change); err != nil {
			return err
		}
		log.Info("changed how long the topic remembers unique keys")
		has, err = readKeySettings(ctx, c, topic)
		warnIfWeakened(log, before, has)
		return err
	})
	return has, err
}

// warnIfWeakened is for the declarations of other programs, whose workers do not look at the topic again while they
// run.
func warnIfWeakened(log *slog.Logger, before, now keySettings) {
	wasDefault := before == (&KeyRule{}).asked()
	if before.until != "" && !wasDefault && (now.freesEarlierThan(before) || now.expiresEarlierThan(before)) {
		log.Warn("the topic's unique keys now give less protection than before", "before", before.String(), "now", now.String(),
			"hint", "if other tasks rely on the earlier settings, give these tasks a topic of their own")
	}
}

// readKeySettings returns zero settings if the topic is missing, or if the user may not see it.
func readKeySettings(ctx context.Context, c *client.Client, topic string) (s keySettings, err error) {
	topics, err := c.ListTopics(ctx)
	i := slices.IndexFunc(topics, func(t client.TopicInfo) bool { return t.Name == topic })
	if err != nil || i < 0 {
		return s, err
	}
	rules, err := c.TopicRules(ctx)
	if err != nil {
		return s, err
	}
	return keySettings{time.Duration(topics[i].UniqueKeyMs) * time.Millisecond, client.UniqueUntil(rules[topics[i].ID].UniqueUntil.String())}, nil
}
