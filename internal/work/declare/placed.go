package declare

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
)

// Placed lists the schedules of tasks as a worker has put them.
type Placed []client.Schedule

// sessionPollInterval is how often Keep looks at its consumer, which costs no request.
const sessionPollInterval = time.Second

// Keep puts the schedules of a topic again if they are missing when its consumer has begun a session, until ctx ends. The
// broker deletes a schedule while the workers that declare it have no session, if others run the task without it.
func (p Placed) Keep(ctx context.Context, c *client.Client, log *slog.Logger, topic string, consumer *client.Consumer) {
	own := slices.DeleteFunc(slices.Clone(p), func(s client.Schedule) bool { return s.Message.Topic != topic })
	for checked := uint64(0); len(own) > 0; {
		select {
		case <-time.After(sessionPollInterval):
		case <-ctx.Done():
			return
		}
		if sessions := consumer.Stats().Sessions; sessions != checked {
			checked = sessions
			err := untilAnswered(ctx, log, "cannot put a schedule; retrying", func() error { return own.putMissing(ctx, c, log) })
			if err != nil && ctx.Err() == nil {
				log.Error("cannot put a schedule; it is missing or stays as it was", "error", err)
			}
		}
	}
}

func (p Placed) putMissing(ctx context.Context, c *client.Client, log *slog.Logger) error {
	stored, err := c.Schedules(ctx, "")
	for _, s := range p {
		if err != nil || slices.ContainsFunc(stored, func(x client.ScheduleInfo) bool { return x.Name == s.Name }) {
			continue
		}
		var put client.PutScheduleResult
		if put, err = c.PutSchedule(ctx, s, client.PutScheduleOptions{}); err == nil {
			logPut(ctx, c, log.With("schedule", s.Name), s.Name, s.Message.Topic, put.Next)
		}
	}
	return err
}
