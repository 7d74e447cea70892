package tasktest

import (
	"cmp"
	"context"
	"errors"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/work/attempt"
)

// maxRestarts limits the restarts of one job, because each replays all earlier steps.
const maxRestarts = 100

// runWithRestarts runs what the test sees as one attempt.
func (q *Queue) runWithRestarts(ctx context.Context, e *entry) clienttest.Report {
	h := func(ctx context.Context, d *client.Delivery) error {
		clienthook.Of(d).StepSupport().Restarts = !q.NoRestarts && e.restarts < maxRestarts
		return q.handler()(ctx, d)
	}
	var bookings []clienttest.Booking
	for number, progress := e.stored.Attempts, ""; ; e.restarts++ {
		r := clienthook.Of(e.stored).Run(ctx, h, e.steps, q.maxFailures(e.stored.Topic))
		r.Progress, r.Bookings = cmp.Or(r.Progress, progress), append(bookings, r.Bookings...)
		if !errors.Is(r.Err, attempt.ErrRestart) || q.snapshot(e).State == cancelled {
			return r
		}
		e.stored.Attempts, progress, bookings = number, r.Progress, r.Bookings
	}
}
