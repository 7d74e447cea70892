package declare

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/commandtext"
	"github.com/leasemq/leasemq/protocol"
)

// Schedule is a schedule that a worker states.
type Schedule struct {
	client.Schedule
	// StatesSkipIfOpen is false if the code is silent about SkipIfOpen. The schedule then keeps its setting.
	StatesSkipIfOpen bool
}

// Put puts a schedule that belongs to no task, and creates its topic if that is missing. It waits for a broker that is down
// until ctx ends. It returns an error if the schedule is invalid, or if it is missing and the user may not put it. Other refusals
// are only logged, because the worker can still run jobs.
func (s Schedule) Put(ctx context.Context, c *client.Client, log *slog.Logger) error {
	log = log.With("schedule", s.Name)
	var put client.PutScheduleResult
	err := untilAnswered(ctx, log, "cannot put a schedule; retrying", func() (err error) {
		old, err := find(ctx, c, s.Name)
		if err != nil && !isFinal(err) {
			return err
		}
		if !s.StatesSkipIfOpen {
			s.SkipIfOpen = old.SkipIfOpen
		}
		put, err = c.PutSchedule(ctx, s.Schedule, client.PutScheduleOptions{Create: true})
		return err
	})
	switch {
	case ctx.Err() != nil:
	case errors.Is(err, client.ErrInvalid), errors.Is(err, client.ErrTooLarge):
		return fmt.Errorf("schedule %s: %v", s.Name, err) // a wrapped ErrInvalid would count as a wrong command line
	case errors.Is(err, client.ErrNotAllowed) && s.isMissing(ctx, c):
		encoded, _ := clienthook.Of(c).EncodeSchedule(&s.Schedule) // PutSchedule has encoded it too
		return fmt.Errorf("the broker lacks the schedule %s, and the worker's user needs the right \"manage topic:%s\" to store it; "+
			"grant it, or have an operator run: %s", s.Name, s.Message.Topic, commandtext.SchedulePut(encoded))
	case err != nil:
		log.Error("cannot put a schedule; it is missing or stays as it was", "error", err)
	case put.Next.IsZero():
		log.Warn("the schedule is paused", "hint", "run leasemq schedule resume "+s.Name)
	case put.Changed:
		// The answer names the next tick even if only another shard would send it.
		if stored, _ := find(ctx, c, s.Name); stored.Problem != "" {
			log.Warn("put a schedule that does not tick here", "reason", stored.Problem, "hint", "with shards, leasemq shard check tells whether the right shard has it")
		} else {
			log.Info("put a schedule", "next", put.Next)
		}
	}
	return nil
}

// isMissing reports whether the broker should tick the schedule, and is known not to have it. A user who may not see the topic
// cannot know that, and would be refused whatever an operator puts.
func (s Schedule) isMissing(ctx context.Context, c *client.Client) bool {
	if _, err := plumbing.UniqueRules(ctx, c, s.Message.Topic); err != nil && !errors.Is(err, client.ErrTopicNotFound) {
		return false
	}
	shards, err := plumbing.ShowShards(ctx, c)
	if err != nil || shards.AwaitsList || len(shards.Names) > 0 && shards.Names[protocol.ShardOfKey(shards.Names, s.Name)] != shards.Name {
		return false
	}
	stored, err := find(ctx, c, s.Name)
	return err == nil && stored.Name == ""
}

// find returns the zero value if there is no such schedule, or if the user may not see it.
func find(ctx context.Context, c *client.Client, name string) (client.ScheduleInfo, error) {
	stored, err := c.Schedules(ctx, "")
	if i := slices.IndexFunc(stored, func(x client.ScheduleInfo) bool { return x.Name == name }); i >= 0 {
		return stored[i], nil
	}
	return client.ScheduleInfo{}, err
}
