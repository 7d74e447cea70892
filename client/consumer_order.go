package client

import (
	"context"
	"strings"

	"github.com/leasemq/leasemq/protocol"
)

// Order by key needs both an ordered group and messages with an order key. With only one of them, messages run out of
// order without any error, so Run logs one warning for each of the two mistakes.

// onlyNewGroups ends a hint. It names no option, because "leasemq work" and Python workers log these hints too.
const onlyNewGroups = "; a consumer's own settings apply only to a group that it creates"

// orderChecks records which mistakes a run has looked into. Only the goroutine of Run uses it.
type orderChecks struct{ group, key bool }

// checkOrder looks for messages whose keys do not give them the order that their sender probably expects.
func (r *consumerRun) checkOrder(ctx context.Context, s *Session, deliveries []*Delivery) {
	byKey := s.byKey.Load()
	for _, d := range deliveries {
		switch {
		case d.hasOrderKey && !byKey:
			r.checkGroupIsOrdered(ctx)
		case !d.hasOrderKey && byKey && d.hasKey && !r.orderChecks.key:
			r.orderChecks.key = true
			r.warnIf(ctx, func(rules *GroupRules) bool { return rules.Ordered },
				"a message has a Key but no OrderKey, so the ordered group does not keep it in order",
				"send it with an order key: Message.OrderKey in Go, order_key in Python, or leasemq send --order-key")
		}
	}
}

// checkGroupIsOrdered warns if the group has no order. A group that is fair or limits its keys is a mistake only for a
// consumer that has asked for order. A consumer that has asked for fairness is warned about that rule instead.
func (r *consumerRun) checkGroupIsOrdered(ctx context.Context) {
	// The copies of dead letters have order keys only because their originals had.
	if r.orderChecks.group || !r.opts.Ordered && !r.opts.Fair && strings.HasPrefix(r.k.topic, protocol.DeadLetterPrefix) {
		return
	}
	r.orderChecks.group = true
	if r.opts.Fair {
		r.warnIf(ctx, func(rules *GroupRules) bool { return !rules.Fair },
			"the group is not fair, so the backlog of one OrderKey can delay the others",
			"run leasemq group update "+r.k.group+" --fair"+onlyNewGroups)
		return
	}
	unordered := func(rules *GroupRules) bool {
		return !rules.Ordered && (r.opts.Ordered || !rules.Fair && rules.MaxPerKey == 0 && rules.MaxKeyRate == 0)
	}
	r.warnIf(ctx, unordered, "the group is not ordered, so messages with the same OrderKey can run out of order",
		"run leasemq group update "+r.k.group+" --ordered"+onlyNewGroups)
}

// warnIf logs a warning if the rules of the group confirm a mistake. It asks the broker in the background, because the
// rules may have changed since the session last heard of them.
func (r *consumerRun) warnIf(ctx context.Context, mistaken func(*GroupRules) bool, what, hint string) {
	r.logWriters.Go(func() {
		ctx, stop := outlast(ctx, outcomeGrace) // a short run is warned, too
		defer stop()
		ctx, cancel := context.WithTimeout(ctx, answerTimeout)
		defer cancel()
		switch g, err := r.k.client.ShowGroup(ctx, r.k.group); {
		case err == nil && mistaken(&g.Rules):
			r.log.Warn(what, "hint", hint)
		case err != nil:
			r.log.Debug("cannot check whether the group is ordered", "error", err)
		}
	})
}
