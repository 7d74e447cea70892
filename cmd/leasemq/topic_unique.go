package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// uniqueRuleShown is the rule of one tag in "topic show".
type uniqueRuleShown struct {
	Tag         string `json:"tag"`
	UniqueForMs uint32 `json:"unique_for_ms,omitempty"`
	UniqueUntil string `json:"unique_until"`
	Source      string `json:"source"`

	text string
}

// uniqueRulesShown is what only LIST_UNIQUE_RULES tells about a topic.
type uniqueRulesShown struct {
	// UniqueUnlimited says that a job holds its key beyond unique_key_ms, until it has started or ended.
	UniqueUnlimited bool              `json:"unique_unlimited,omitempty"`
	UniqueRules     []uniqueRuleShown `json:"unique_rules,omitempty"`
}

// read leaves u empty if the topic has just been deleted.
func (u *uniqueRulesShown) read(ctx context.Context, c *client.Client, topic string) error {
	rules, err := plumbing.UniqueRules(ctx, c, topic)
	if errors.Is(err, client.ErrTopicNotFound) {
		return nil
	}
	*u = uniqueRulesShown{UniqueUnlimited: rules.Topic.ForMs == 0}
	for _, x := range rules.Rules {
		u.UniqueRules = append(u.UniqueRules, uniqueRuleShown{x.Tag, x.ForMs, x.Until.String(), plumbing.SourceOf(x.Declared), x.String()})
	}
	return err
}

func (u *uniqueRulesShown) showTags(w io.Writer) {
	for _, x := range u.UniqueRules {
		fmt.Fprintf(w, "unique, tag %q\t%s (%s)\n", x.Tag, x.text, x.Source)
	}
}

func (a *app) topicUnique() *cobra.Command {
	var tag string
	var window time.Duration
	var until client.UniqueUntil
	var remove, handBack bool
	cmd := &cobra.Command{
		Use:   "unique NAME",
		Short: "Set or remove the rule for the unique keys of one tag",
		Long: `Sets the rule by which the messages with a tag hold their unique keys, instead of the topic's rule.
'leasemq topic show' lists these rules.

Workers declare the rules of their tasks. A rule that you set overrides theirs until --hand-back. Use
this command also for a worker that lacks the right to manage the topic, for a tag that no task
declares, or to remove the rule of a deleted task.`,
		Args: oneName("topic"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			if handBack {
				if err := plumbing.HandBack(ctx, c, protocol.HandBackRequest{Subject: protocol.SubjectUniqueRule, Topic: args[0], Name: tag}); err != nil {
					return err
				}
				return a.done("updated", "topic", args[0])
			}
			if window < 0 || window%time.Millisecond != 0 || window.Milliseconds() > protocol.MaxUniqueForMs {
				return fmt.Errorf("%w: --unique-for must be whole milliseconds, at most 30 days", client.ErrInvalid)
			}
			value, _ := uniqueUntilRule.ParseWord(string(until)) // without the flag, this gives window
			rules, removed := []plumbing.UniqueRule{{Tag: tag, Until: protocol.UniqueUntil(value), ForMs: uint32(window.Milliseconds())}}, []string(nil)
			if remove {
				rules, removed = nil, []string{tag}
			}
			if err := plumbing.SetUniqueRules(ctx, c, args[0], rules, removed...); err != nil {
				return err
			}
			if remove {
				// The removal has succeeded, so a failure to look only costs the note.
				if left, err := plumbing.UniqueRules(ctx, c, args[0]); err == nil && left.Of(tag).Declared {
					a.note("leasemq: running workers declare a rule for the tag, so theirs applies; set another rule to override it")
				}
			}
			return a.done("updated", "topic", args[0])
		}),
	}
	cmd.Flags().StringVar(&tag, "tag", "", "the tag, which is the name of a task")
	durationVar(cmd.Flags(), &window, "unique-for", 0, "how long a key is taken (default: the topic's time, or no limit with started and ended)")
	addUniqueUntil(cmd, &until)
	cmd.Flags().BoolVar(&remove, "remove", false, "let the tag follow the topic's rule again, unless workers declare one")
	cmd.Flags().BoolVar(&handBack, "hand-back", false, "let workers decide the rule again")
	_ = cmd.MarkFlagRequired("tag") // fails only for an unknown flag
	cmd.MarkFlagsOneRequired("unique-for", "unique-until", "remove", "hand-back")
	cmd.MarkFlagsMutuallyExclusive("remove", "hand-back", "unique-for")
	cmd.MarkFlagsMutuallyExclusive("remove", "hand-back", "unique-until")
	return cmd
}
