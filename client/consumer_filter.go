package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// A pop skips the messages that its group's filter rejects, for good. A client therefore does not begin to pop with a
// tag outside that filter. Once it has begun, it goes on, so that the filter can be narrowed before a deployment. The
// declaration of a Consumer adds its tags to the filter. A broker of 0.12 then also gives it jobs with the tags of others.

// filterPollInterval is how often a waiting consumer looks at the filter.
const filterPollInterval = 250 * time.Millisecond

// checkFilter returns a FILTER_CONFLICT if tags go beyond the group's filter, unless the client has passed this check before.
func (c *Client) checkFilter(ctx context.Context, group, topic string, tags []string) error {
	if len(tags) == 0 {
		return nil
	}
	key := fmt.Sprintf("%s %s %q", group, topic, tags)
	if _, passed := c.checkedFilters.Load(key); passed {
		return nil
	}
	distinct := slices.Compact(slices.Sorted(slices.Values(tags)))
	matched, all, err := c.matchFilter(ctx, group, topic, distinct...)
	switch {
	case errors.Is(err, ErrGroupNotFound), errors.Is(err, ErrTopicNotFound): // the first pop sets the filter
	case errors.Is(err, ErrInvalid), errors.Is(err, ErrNotAllowed): // the request that follows says why
		return nil
	case err != nil:
		return err
	case all > 0 && len(matched) == all && len(distinct) > all: // the broker refuses tags that both omit and add one
		outside := slices.DeleteFunc(slices.Clone(distinct), func(tag string) bool { return slices.Contains(matched, tag) })
		return &StatusError{Status: StatusFilterConflict, Op: Op(protocol.OpPop), Message: fmt.Sprintf(
			"the filter of group %s lacks %q, so a pop would skip those messages for good: "+
				"run leasemq group filter %[1]s --topic %[3]s --tag %s", group, outside, topic, strings.Join(distinct, ","))}
	}
	c.checkedFilters.Store(key, true)
	return nil
}

// awaitFilter waits until the group's filter has all of the consumer's tags. Before each look it calls announce, unless that is
// nil, which may add them. It returns the errors of announce, and all other errors of checkFilter.
func (k *Consumer) awaitFilter(ctx context.Context, announce func() error, log func(string, error)) error {
	for first := true; ; first = false {
		if announce != nil {
			if err := announce(); err != nil {
				return err
			}
		}
		err := k.client.checkFilter(ctx, k.group, k.topic, k.opts.FilterTags)
		if !isFilterConflict(err) {
			return err
		}
		if first {
			log("waiting for the group's tag filter to change; this consumer takes no job until then", err)
		}
		if !pause(ctx, filterPollInterval) {
			return ctx.Err()
		}
	}
}

// declineOtherTag postpones a popped job whose tag the consumer lacks, and reports whether it has. The caller holds r.mu.
func (r *consumerRun) declineOtherTag(j *job) bool {
	if tags := r.opts.FilterTags; len(tags) == 0 || slices.Contains(tags, j.d.Tag()) {
		return false
	}
	why := fmt.Sprintf("this worker does not run the tag %q", j.d.Tag())
	delay, _ := clienthook.DeclinedDelay(int(j.d.Attempt))
	j.state, j.outcome = jobFinished, outcome{kind: OutcomePostponed, delay: delay, reason: why}
	r.otherTagWarning.Do(func() {
		r.log.Warn("postponed a job whose tag this worker lacks", "tag", j.d.Tag(), "hint", "this is normal during a deployment; "+
			"otherwise, remove the tag with leasemq group filter, or give workers with different tags different groups")
	})
	r.settle(j)
	return true
}

// maxFilterConflicts is how often a pop is repeated after a new declaration, before a FILTER_CONFLICT ends the run. A new leader
// of 0.12 refuses a pop with fewer tags than the filter has until the session has declared them, and two pops may be in flight.
const maxFilterConflicts = 3

func isFilterConflict(err error) bool {
	e, ok := errors.AsType[*StatusError](err)
	return ok && e.Status == StatusFilterConflict
}
