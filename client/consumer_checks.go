package client

import (
	"context"
	"log/slog"
	"strings"
	"sync"

	"github.com/leasemq/leasemq/protocol"
)

// Order by key needs both an ordered group and messages with an order key. With only one of them, messages run out of
// order without any error, so Run logs one warning for each of the two mistakes.

// ruleChecks warns if the rules of a group do not suit its consumer or its messages. It is not safe for concurrent use.
type ruleChecks struct {
	k          *Consumer
	log        *slog.Logger
	background *sync.WaitGroup // counts the goroutines that ask the broker and log

	hasCheckedGroup, hasCheckedKey bool
}

// checkOrder looks for messages whose keys do not give them the order that their sender probably expects.
func (c *ruleChecks) checkOrder(ctx context.Context, s *Session, deliveries []*Delivery) {
	byKey := s.byKey.Load()
	for _, d := range deliveries {
		switch {
		case d.hasOrderKey && !byKey:
			c.checkGroupIsOrdered(ctx)
		case !d.hasOrderKey && byKey && d.hasKey && !c.hasCheckedKey:
			c.hasCheckedKey = true
			c.warnIf(ctx, func(rules *protocol.GroupRules) bool { return rules.Ordered },
				"a message has a Key but no OrderKey, so the ordered group does not keep it in order",
				"send it with an order key: Message.OrderKey in Go, order_key in Python, or leasemq send --order-key")
		}
	}
}

// checkGroupIsOrdered warns if the group has no order. A group that is fair or limits its keys is a mistake only for a
// consumer that has asked for order. A consumer that has asked for fairness is warned about that rule instead.
func (c *ruleChecks) checkGroupIsOrdered(ctx context.Context) {
	// The copies of dead letters have order keys only because their originals had.
	hasCopies := strings.HasPrefix(c.k.topic, protocol.DeadLetterPrefix)
	if c.hasCheckedGroup || !c.k.opts.Ordered && !c.k.opts.Fair && hasCopies {
		return
	}
	c.hasCheckedGroup = true
	if c.k.opts.Fair {
		c.warnIf(ctx, func(rules *protocol.GroupRules) bool { return !rules.Fair },
			"the group is not fair, so the backlog of one OrderKey can delay the others",
			"run leasemq group update "+c.k.group+" --fair")
		return
	}
	unordered := func(rules *protocol.GroupRules) bool {
		return !rules.Ordered && (c.k.opts.Ordered || !rules.Fair && rules.MaxPerKey == 0 && rules.MaxKeyRate == 0)
	}
	c.warnIf(ctx, unordered, "the group is not ordered, so messages with the same OrderKey can run out of order",
		"run leasemq group update "+c.k.group+" --ordered")
}

// checkProfile warns if the consumer has a profile, but the group was created without one, as by a first pop. A client
// checks each group once, because "leasemq work" starts a consumer for each of its processes.
func (c *ruleChecks) checkProfile(ctx context.Context) {
	profile, err := protocol.ProfileNamed(c.k.opts.Profile)
	if err != nil { // the consumer has no profile
		return
	}
	if _, checked := c.k.client.checkedProfiles.LoadOrStore(c.k.group, true); checked {
		return
	}
	c.warnIf(ctx, func(rules *protocol.GroupRules) bool { return !rules.Assigned && hasOnlyDefaults(rules, profile) },
		"the group was created without the profile "+profile.Name+", so a job that keeps failing is retried forever",
		"run leasemq group update "+c.k.group+" --profile "+profile.Name+"; a worker's profile fills only a group that version 0.12 or later has created, and needs the right to consume all of its topics")
}

// hasOnlyDefaults reports whether each rule that profile would set has its default value. Applying the profile then
// overrides no choice of an operator.
func hasOnlyDefaults(rules *protocol.GroupRules, profile *protocol.Profile) bool {
	defaults := protocol.GroupRules{}.WithDefaults()
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Get(&profile.Rules) != 0 && x.Get(rules) != x.Get(&defaults) {
			return false
		}
	}
	return true
}

// warnIf logs a warning if the rules of the group confirm a mistake. It asks the broker in the background, because the
// rules may have changed since the session last heard of them.
func (c *ruleChecks) warnIf(ctx context.Context, mistaken func(*protocol.GroupRules) bool, what, hint string) {
	c.background.Go(func() {
		ctx, stop := outlast(ctx, outcomeGrace) // a short run is warned, too
		defer stop()
		ctx, cancel := context.WithTimeout(ctx, answerTimeout)
		defer cancel()
		switch g, err := c.k.client.showGroup(ctx, c.k.group); {
		case err == nil && mistaken(&g.Rules):
			c.log.Warn(what, "hint", hint)
		case err != nil:
			c.log.Debug("cannot check the rules of the group", "error", err)
		}
	})
}
