package declare

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

const ownTopicHint = "to run a task on workers of its own, give it a topic: topic= in Python, a queue in Django, task.Topic in Go"

// CheckFilter returns an error if a worker would make its group skip the jobs of one of its tasks. That happens if the
// tags that it asks for omit the task, or if it asks for none and the group's filter omits it.
// It waits for a broker that is down until ctx ends.
func CheckFilter(ctx context.Context, c *client.Client, log *slog.Logger, group, topic string, tasks, asked []string) error {
	if task, ok := firstMissing(tasks, asked); ok && len(asked) > 0 {
		return fmt.Errorf("the tag filter omits the task %q, so the group %s would skip its jobs for all workers; %s",
			task, group, ownTopicHint)
	}
	if len(asked) > 0 { // the consumer adds them to the filter, or waits for it
		return nil
	}
	var matched []string
	var filterSize int
	err := untilAnswered(ctx, log.With("group", group), "cannot read a group's filter; retrying", func() (err error) {
		matched, filterSize, err = clienthook.Of(c).MatchFilter(ctx, group, topic, tasks...)
		if errors.Is(err, client.ErrGroupNotFound) || errors.Is(err, client.ErrTopicNotFound) {
			return nil
		}
		return err
	})
	// A user who may not look at the group may still consume from it.
	if task, ok := firstMissing(tasks, matched); ok && err == nil && filterSize > 0 {
		return fmt.Errorf("the group %s has a tag filter that omits the task %q, so it would skip its jobs; "+
			"remove the filter with leasemq group filter %[1]s --topic %[3]s --all; %s", group, task, topic, ownTopicHint)
	}
	return nil
}

func firstMissing(wanted, have []string) (string, bool) {
	if i := slices.IndexFunc(wanted, func(x string) bool { return !slices.Contains(have, x) }); i >= 0 {
		return wanted[i], true
	}
	return "", false
}
