package work

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/internal/system/worktime"
)

// This process keeps the time of an attempt, because the child may be unable to run any code. The job is then stopped
// like any cancelled job. The consumer does not see that cancellation, so it counts the job's error as a failure.

const maxTimeout = 365 * 24 * time.Hour

var errTimeout = errors.New("the attempt exceeded its timeout")

func checkTimeouts(timeoutsMs map[string]int64) error {
	for tag, ms := range timeoutsMs {
		if ms < 1 || ms > maxTimeout.Milliseconds() {
			return fmt.Errorf("the tag %.40q has a timeout of %d ms, but it must be between 1 ms and 365 days", tag, ms)
		}
	}
	return nil
}

// withTimeouts cancels the context of h after the timeout of the message's tag, if it has one.
func withTimeouts(h handler, timeoutsMs map[string]int64) handler {
	if len(timeoutsMs) == 0 {
		return h
	}
	return func(ctx context.Context, l *lease) error {
		if ms, ok := timeoutsMs[l.Tag()]; ok {
			timeout := time.Duration(ms) * time.Millisecond
			var cancel context.CancelFunc
			ctx, cancel = worktime.WithTimeout(ctx, timeout, fmt.Errorf("%w of %v", errTimeout, timeout))
			defer cancel()
		}
		return h(ctx, l)
	}
}
